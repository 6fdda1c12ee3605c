//! The command line and the environment, read as etcd's server reads them.

use std::collections::BTreeMap;

use super::flag::{Flag, FlagKind, FlagValue, Support};
use super::gates::Gates;
use super::{Exit, StdStream, Warning, help, table};

/// What a person or a file has said; what was not said has its default.
#[derive(Clone, Debug, Default)]
pub(super) struct GivenSettings {
    given: BTreeMap<&'static str, FlagValue>,
}

impl GivenSettings {
    /// Whether the flag was given at all.
    pub(super) fn is_given(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// The value in force.
    pub(super) fn value(&self, name: &str) -> FlagValue {
        match self.given.get(name) {
            Some(value) => value.clone(),
            None => table::find(name).map_or_else(
                || unreachable!("--{name} is read and stands in no table"),
                Flag::default_value,
            ),
        }
    }

    /// The flags given with another value than their default, in the order of their names.
    pub(super) fn changed(&self) -> impl Iterator<Item = (&'static Flag, &FlagValue)> {
        self.given.iter().filter_map(|(name, value)| {
            let flag = table::find(name)?;
            (*value != flag.default_value()).then_some((flag, value))
        })
    }

    /// Sets a value; a later one replaces it. Feature gates add up.
    pub(super) fn set(&mut self, flag: &'static Flag, value: FlagValue) {
        let value = match (self.given.remove(flag.name), value) {
            (Some(FlagValue::Gates(earlier)), FlagValue::Gates(gates)) => {
                FlagValue::Gates(gates.after(earlier))
            }
            (_, value) => value,
        };
        self.given.insert(flag.name, value);
    }

    /// Turns a feature gate on or off, leaving the others as they are.
    pub(super) fn set_gate(&mut self, gate: &str, on: bool) -> Result<(), String> {
        let Some(flag) = table::find("feature-gates") else { return Ok(()) };
        let mut gates = match self.given.remove(flag.name) {
            Some(FlagValue::Gates(gates)) => gates,
            _ => Gates::default(),
        };
        let outcome = gates.set(gate, on);
        self.given.insert(flag.name, FlagValue::Gates(gates));
        outcome
    }
}

/// What a name on the command line, in the environment or in a file stands for.
#[derive(Clone, Copy, Debug)]
pub(super) enum FlagTarget {
    /// A flag of the table.
    Flag(&'static Flag),
    /// A feature gate under the name of the switch that it once was.
    Gate(&'static str),
}

impl FlagTarget {
    /// Finds a name. The second field: it is an old `experimental-` name.
    pub(super) fn find(name: &str) -> Option<(FlagTarget, bool)> {
        if let Some(flag) = table::find(name) {
            return Some((FlagTarget::Flag(flag), false));
        }
        let rest = name.strip_prefix("experimental-")?;
        let gate = table::EXPERIMENTAL_GATES.iter().find(|(old, _)| *old == rest);
        if let Some((_, gate)) = gate {
            return Some((FlagTarget::Gate(gate), true));
        }
        table::find(rest).map(|flag| (FlagTarget::Flag(flag), true))
    }

    pub(super) fn is_own(self) -> bool {
        let FlagTarget::Flag(flag) = self else { return false };
        matches!(flag.support, Support::Own | Support::Hidden)
    }

    fn is_switch(self) -> bool {
        match self {
            FlagTarget::Flag(flag) => flag.kind.is_switch(),
            FlagTarget::Gate(_) => true,
        }
    }

    /// Reads `text` and sets the value.
    pub(super) fn set(self, text: &str, settings: &mut GivenSettings) -> Result<(), String> {
        match self {
            FlagTarget::Flag(flag) => {
                let value = match flag.kind {
                    // As in etcd, no URLs at all leave the default in place.
                    FlagKind::Urls if text.is_empty() => flag.default_value(),
                    kind => kind.parse(text)?,
                };
                if flag.kind != FlagKind::Dropped {
                    settings.set(flag, value);
                }
                Ok(())
            }
            FlagTarget::Gate(gate) => match FlagKind::Bool.parse(text)? {
                FlagValue::Bool(on) => settings.set_gate(gate, on),
                other => unreachable!("a switch was read as {other:?}"),
            },
        }
    }
}

/// The warning for an `experimental-` name.
pub(super) fn experimental(name: &str, target: FlagTarget) -> Warning {
    let now = match target {
        FlagTarget::Flag(flag) => format!("--{}", flag.name),
        FlagTarget::Gate(gate) => format!("--feature-gates={gate}=..."),
    };
    Warning::new("an experimental name was taken for the flag that replaced it")
        .field("given", name)
        .field("flag", &now)
}

/// A command line that cannot be read: one line, the usage, exit 2.
fn unreadable(line: &str) -> Exit {
    let text = format!("{line}\n{}", help::usage());
    Exit::Print { code: 2, stream: StdStream::Err, text }
}

/// Reads the arguments after the program's name.
pub(super) fn read(
    args: &[String],
    settings: &mut GivenSettings,
    warnings: &mut Vec<Warning>,
) -> Result<(), Exit> {
    let mut rest = args.iter();
    while let Some(arg) = rest.next() {
        let Some(body) = arg.strip_prefix('-').filter(|body| !body.is_empty()) else {
            return Err(positional(arg));
        };
        let body = body.strip_prefix('-').unwrap_or(body);
        if body.is_empty() {
            // "--" ends the flags; what follows would be positional.
            return rest.next().map_or(Ok(()), |next| Err(positional(next)));
        }
        if body.starts_with(['-', '=']) {
            return Err(unreadable(&format!("bad flag syntax: {arg}")));
        }
        let (name, inline) =
            body.split_once('=').map_or((body, None), |(name, value)| (name, Some(value)));
        let Some((target, old)) = FlagTarget::find(name) else {
            if matches!(name, "h" | "help") {
                return Err(Exit::Print { code: 0, stream: StdStream::Out, text: help::full() });
            }
            return Err(unreadable(&format!("flag provided but not defined: -{name}")));
        };
        if old {
            warnings.push(experimental(name, target));
        }
        let text = match inline {
            Some(text) => text,
            None if target.is_switch() => "true",
            None => match rest.next() {
                Some(next) => next,
                None => return Err(unreadable(&format!("flag needs an argument: -{name}"))),
            },
        };
        target.set(text, settings).map_err(|why| {
            unreadable(&if target.is_switch() {
                format!("invalid boolean value {text:?} for -{name}: {why}")
            } else {
                format!("invalid value {text:?} for flag -{name}: {why}")
            })
        })?;
    }
    Ok(())
}

/// One flag of a command line.
struct TypedFlag<'a> {
    name: &'a str,
    value: &'a str,
    target: Option<FlagTarget>,
    /// Its one or two arguments.
    words: &'a [String],
}

/// An unknown flag takes the next argument for its value, unless that looks like a flag.
fn flags_of(mut args: &[String]) -> impl Iterator<Item = TypedFlag<'_>> {
    std::iter::from_fn(move || {
        let body = args.first()?.trim_start_matches('-');
        let (name, inline) = body.split_once('=').map_or((body, None), |it| (it.0, Some(it.1)));
        let target = FlagTarget::find(name).map(|found| found.0);
        let is_value = |next: &&String| target.map_or(!next.starts_with('-'), |it| !it.is_switch());
        let next = args.get(1).filter(|_| inline.is_none()).filter(is_value);
        let words = args.split_off(..1 + usize::from(next.is_some()))?;
        let value = inline.or(next.map(String::as_str)).unwrap_or_default();
        Some(TypedFlag { name, value, target, words })
    })
}

/// The arguments of a command line that was read, without the flags that only Ringbolt has.
#[must_use]
pub fn args_of_etcd(args: &[String]) -> Vec<&String> {
    let kept = flags_of(args).filter(|flag| !flag.target.is_some_and(FlagTarget::is_own));
    kept.flat_map(|flag| flag.words).collect()
}

/// The arguments of etcd without the flags that Ringbolt lacks, and the names of those.
#[must_use]
pub fn split_unknown_flags(args: &[String]) -> (Vec<String>, Vec<&str>) {
    let (known, unknown): (Vec<_>, Vec<_>) =
        flags_of(args).partition(|flag| flag.target.is_some() || flag.name.is_empty());
    let known = known.iter().flat_map(|flag| flag.words).cloned();
    (known.collect(), unknown.iter().map(|flag| flag.name).collect())
}

/// See `Config::typed_flags`. No other value is kept, since some are secret.
pub(super) fn typed_flags(args: &[String]) -> Vec<String> {
    let mut names = Vec::new();
    for flag in flags_of(args).filter(|flag| flag.target.is_some()) {
        names.push(flag.name.to_owned());
        let gates = flag.value.split(',').filter(|_| flag.name == "feature-gates");
        let gates = gates.filter_map(|gate| gate.split_once('='));
        names.extend(gates.map(|(gate, _)| format!("feature-gates={}", gate.trim())));
    }
    names
}

/// Whether a variable of the environment stands for a flag that only Ringbolt has.
#[must_use]
pub fn is_own_variable(name: &str) -> bool {
    name.strip_prefix("ETCD_").and_then(target_of).is_some_and(|(target, _)| target.is_own())
}

fn positional(arg: &str) -> Exit {
    Exit::refuse(format!("\"{arg}\" is not a valid flag"))
}

/// The flag of a variable, by the variable's name without `ETCD_`.
fn target_of(tail: &str) -> Option<(FlagTarget, bool)> {
    // A name in lower case is another variable.
    let is_upper = !tail.contains(|c: char| c.is_ascii_lowercase() || c == '-');
    let name = tail.to_ascii_lowercase().replace('_', "-");
    FlagTarget::find(&name).filter(|_| is_upper)
}

/// The warning that names the flags and variables that a configuration file disables. Their values
/// may be secret.
pub(super) fn beside_file(
    settings: &GivenSettings,
    env: &BTreeMap<String, String>,
) -> Option<Warning> {
    let flags = settings.given.keys().filter(|name| **name != "config-file");
    let flags: Vec<String> = flags.map(|name| format!("--{name}")).collect();
    let counts = |(name, value): &(&String, &String)| {
        let tail = name.strip_prefix("ETCD_").filter(|tail| *tail != "CONFIG_FILE");
        !value.is_empty() && tail.is_some_and(|tail| target_of(tail).is_some())
    };
    let variables: Vec<&str> = env.iter().filter(counts).map(|(name, _)| &name[..]).collect();
    if flags.is_empty() && variables.is_empty() {
        return None;
    }
    let text = "flags and environment variables are ignored, since a configuration file is given";
    let warning = Warning::new(text).field("flags", &flags.join(" "));
    Some(warning.field("environment-variables", &variables.join(" ")))
}

/// Adds what the environment says about flags that the command line left open.
pub(super) fn read_env(
    env: &BTreeMap<String, String>,
    settings: &mut GivenSettings,
    warnings: &mut Vec<Warning>,
) -> Result<(), Exit> {
    let mut from_env = GivenSettings::default();
    for (variable, text) in env {
        let Some(tail) = variable.strip_prefix("ETCD_") else { continue };
        if matches!(tail, "UNSUPPORTED_ARCH" | "VERSION" | "VERIFY") {
            continue;
        }
        let Some((target, old)) = target_of(tail) else {
            warnings.push(unrecognized(variable));
            continue;
        };
        if let FlagTarget::Flag(flag) = target
            && settings.is_given(flag.name)
        {
            return Err(Exit::Refuse {
                message: "conflicting environment variable is shadowed by corresponding \
                          command-line flag (either unset environment variable or disable flag))"
                    .to_owned(),
                fields: vec![("environment-variable", variable.clone())],
            });
        }
        if text.is_empty() {
            warnings.push(unrecognized(variable));
            continue;
        }
        if old {
            warnings.push(experimental(variable, target));
        }
        target
            .set(text, &mut from_env)
            .map_err(|why| Exit::refuse(format!("invalid value {text:?} for {variable}: {why}")))?;
    }
    for (name, value) in from_env.given {
        settings.given.entry(name).or_insert(value);
    }
    Ok(())
}

fn unrecognized(variable: &str) -> Warning {
    Warning::new("unrecognized environment variable").field("environment-variable", variable)
}

/// One warning for each flag that was given and changes nothing; an exit for the first that is
/// not built and was given something else than its default.
pub(super) fn check_support(settings: &GivenSettings, warnings: &mut Vec<Warning>) {
    for (name, text) in table::DEPRECATED {
        if settings.is_given(name) {
            warnings.push(Warning::new(text));
        }
    }
    for (flag, _) in settings.changed() {
        match flag.support {
            Support::Built | Support::Own | Support::Hidden => {}
            Support::Ignored(why) => warnings.push(
                Warning::new("the flag is accepted and changes nothing")
                    .field("flag", &format!("--{}", flag.name))
                    .field("reason", why),
            ),
        }
    }
}
