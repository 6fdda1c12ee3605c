//! What a flag is: its name, the kind of its value, its default, and how far it is built.

use std::rc::Rc;

use super::document::{Scalar, YamlNode};
use super::gates::Gates;
use super::go;
use super::url::Url;

/// The value that a flag takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FlagKind {
    /// A switch: bare, `=true` or `=false`.
    Bool,
    /// Any text.
    Text,
    /// Unsigned, up to `u64::MAX`.
    Uint,
    /// Unsigned, up to `u32::MAX`.
    Uint32,
    /// The same, or this word.
    Uint32Or(&'static str),
    /// Bytes, with or without a unit; of Ringbolt's own flags alone.
    Size,
    /// Signed.
    Int,
    /// Nanoseconds; `1h30m` on the command line, an integer in a file.
    Duration,
    /// Comma-separated URLs.
    Urls,
    /// Comma-separated URLs, or `*`.
    Origins,
    /// Comma-separated texts.
    List,
    /// One of these.
    Choice(&'static [&'static str]),
    /// Several of these, comma-separated.
    Choices(&'static [&'static str]),
    /// A boolean, or this word.
    BoolOr(&'static str),
    /// Feature gates, `Name=bool`, comma-separated.
    Gates,
    /// Takes anything and does nothing, as in etcd.
    Dropped,
}

/// A value that was read.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum FlagValue {
    /// Of a switch.
    Bool(bool),
    /// Of a text or a choice.
    Text(String),
    /// Of an unsigned number.
    Uint(u64),
    /// Of a signed number.
    Int(i64),
    /// Of a duration, in nanoseconds.
    Duration(i64),
    /// Of a URL list.
    Urls(Vec<Url>),
    /// Of a list of texts.
    List(Vec<String>),
    /// Of feature gates.
    Gates(Gates),
}

/// How far a flag is built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Support {
    /// It does what it says.
    Built,
    /// It is accepted and changes nothing; the sentence says why and becomes a warning.
    Ignored(&'static str),
    /// Ringbolt's own.
    Own,
    /// Ringbolt's own, for tests: not in the help.
    Hidden,
}

/// One flag.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flag {
    /// Name, without dashes.
    pub(super) name: &'static str,
    /// The kind of its value.
    pub(super) kind: FlagKind,
    /// Default, as it would be given.
    pub(super) default: &'static str,
    /// How far it is built.
    pub(super) support: Support,
    /// One or two lines for people.
    pub(super) help: &'static str,
}

impl Flag {
    /// A row of the table.
    pub(super) const fn new(
        name: &'static str,
        kind: FlagKind,
        default: &'static str,
        support: Support,
        help: &'static str,
    ) -> Flag {
        Flag { name, kind, default, support, help }
    }

    /// Its default value.
    pub(super) fn default_value(&self) -> FlagValue {
        match self.kind.parse(self.default) {
            Ok(value) => value,
            Err(why) => unreachable!("the default of --{} is no value of it: {why}", self.name),
        }
    }
}

impl FlagKind {
    /// Whether the flag may stand alone, without a value.
    pub(super) fn is_switch(self) -> bool {
        matches!(self, FlagKind::Bool | FlagKind::BoolOr(_) | FlagKind::Dropped)
    }

    /// Reads a value from the command line or the environment.
    pub(super) fn parse(self, text: &str) -> Result<FlagValue, String> {
        match self {
            FlagKind::BoolOr(word) | FlagKind::Uint32Or(word) if text == word => {
                Ok(FlagValue::Text(text.to_owned()))
            }
            FlagKind::Bool | FlagKind::BoolOr(_) => {
                let value = go::parse_bool(text).ok_or_else(|| go::PARSE_ERROR.to_owned())?;
                Ok(FlagValue::Bool(value))
            }
            FlagKind::Text | FlagKind::Dropped => Ok(FlagValue::Text(text.to_owned())),
            FlagKind::Uint => Ok(FlagValue::Uint(go::parse_uint(text, u64::MAX)?)),
            FlagKind::Uint32 | FlagKind::Uint32Or(_) => {
                match go::parse_uint(text, u64::from(u32::MAX)) {
                    Ok(value) => Ok(FlagValue::Uint(value)),
                    // This kind is etcd's own, so its words are not those of Go's flag package.
                    Err(go::PARSE_ERROR) => {
                        Err(format!("strconv.ParseUint: parsing {text:?}: invalid syntax"))
                    }
                    Err(why) => Err(format!("strconv.ParseUint: parsing {text:?}: {why}")),
                }
            }
            FlagKind::Size => {
                let bytes = go::parse_size(text).ok_or_else(|| go::SIZE_FORM.to_owned())?;
                Ok(FlagValue::Uint(bytes))
            }
            FlagKind::Int => Ok(FlagValue::Int(go::parse_int(text)?)),
            FlagKind::Duration => {
                let ns = go::parse_duration(text).ok_or_else(|| go::PARSE_ERROR.to_owned())?;
                Ok(FlagValue::Duration(ns))
            }
            FlagKind::Urls => Ok(FlagValue::Urls(Url::parse_list(text)?)),
            FlagKind::Origins => {
                if text != "*" {
                    Url::parse_list(text)?;
                }
                Ok(FlagValue::List(split(text)))
            }
            FlagKind::List => Ok(FlagValue::List(split(text))),
            FlagKind::Choice(choices) if choices.contains(&text) => {
                Ok(FlagValue::Text(text.to_owned()))
            }
            FlagKind::Choice(_) => Err("invalid value".to_owned()),
            FlagKind::Choices(choices) => {
                match text.split(',').find(|part| !choices.contains(part)) {
                    Some(part) => Err(format!("invalid value \"{part}\"")),
                    None => Ok(FlagValue::Text(text.to_owned())),
                }
            }
            FlagKind::Gates => Ok(FlagValue::Gates(Gates::parse(text)?)),
        }
    }

    /// Reads a value from a configuration file. `None`: the file leaves it open.
    pub(super) fn read_yaml(self, key: &str, node: &YamlNode) -> Result<Option<FlagValue>, String> {
        let wrong = |wanted: &str| Err(format!("cannot take the value of \"{key}\" as {wanted}"));
        let (scalar, text) = match (self, node) {
            (FlagKind::List, YamlNode::List(items)) => {
                let text = |item: &Rc<YamlNode>| match &**item {
                    YamlNode::Scalar(_, text) => Some(text.clone()),
                    _ => None,
                };
                return match items.iter().map(text).collect::<Option<Vec<_>>>() {
                    Some(texts) => Ok(Some(FlagValue::List(texts))),
                    None => wrong("a list of texts"),
                };
            }
            (_, YamlNode::Scalar(scalar, text)) => (*scalar, text),
            _ => return wrong("a single value"),
        };
        let number = match scalar {
            Scalar::Int(value) => Some(value),
            Scalar::Float(value) if value.fract() == 0.0 && value.abs() < 1e21 => {
                Some(value as i128)
            }
            _ => None,
        };
        let int = number.and_then(|value| i64::try_from(value).ok());
        let uint = number.and_then(|value| u64::try_from(value).ok());
        let value = match (self, scalar) {
            (_, Scalar::Null) => return Ok(None),
            (FlagKind::Bool | FlagKind::BoolOr(_), Scalar::Bool(value)) => {
                Some(FlagValue::Bool(value))
            }
            (FlagKind::Bool, _) => return wrong("a boolean: write true or false, without quotes"),
            (FlagKind::Duration, _) => match int {
                Some(ns) => Some(FlagValue::Duration(ns)),
                None => {
                    return wrong(
                        "a duration: files hold integer nanoseconds, not text like \"5s\"",
                    );
                }
            },
            (FlagKind::Size, Scalar::Text) => go::parse_size(text).map(FlagValue::Uint),
            (FlagKind::Int, _) => int.map(FlagValue::Int),
            (FlagKind::Uint | FlagKind::Size, _) => uint.map(FlagValue::Uint),
            (FlagKind::Uint32Or(word), _) if text == word => Some(FlagValue::Text(text.clone())),
            (FlagKind::Uint32 | FlagKind::Uint32Or(_), _) => {
                uint.filter(|value| *value <= u64::from(u32::MAX)).map(FlagValue::Uint)
            }
            // Of these kinds an empty text is no value, as in etcd.
            (kind, _) if text.is_empty() && kind != FlagKind::Text => return Ok(None),
            (FlagKind::Choice(choices), _) if !choices.contains(&&text[..]) => {
                return Err(format!("{key}: {text:?} is not one of {}", choices.join(", ")));
            }
            _ => {
                let value = self.parse(text);
                Some(value.map_err(|why| format!("unexpected error setting up {key}: {why}"))?)
            }
        };
        match value {
            Some(value) => Ok(Some(value)),
            None if self == FlagKind::Size => wrong(go::SIZE_FORM),
            None => wrong("a number: write a whole one that fits, without quotes"),
        }
    }
}

fn split(text: &str) -> Vec<String> {
    if text.is_empty() {
        return Vec::new();
    }
    text.split(',').map(str::to_owned).collect()
}
