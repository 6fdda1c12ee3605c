//! The command line of `ringbolt bench`: one run, a search for the highest rate, or saved runs.
//!
//! Invariants:
//! - All flags are checked before the load begins.
//!
//! Tests: in its files; tests/server/bench.rs.

mod saved;
mod search;

use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::Write;
use std::sync::atomic::Ordering;

use crate::bench::args::{self, BenchArgs};
use crate::bench::result::{BenchRun, Parameter};
use crate::bench::run;
use crate::bench::scenarios::{self, Scenario};
use crate::bench::{hdrlog, html, json, table};
use crate::console::args::Invocation;
use crate::console::program::{Program, Verb};
use crate::console::progress::ProgressLine;
use crate::runtime::process::signals::{self, ProcessEnd};
use crate::runtime::storage::file;

/// The search for the highest rate, as it is called in place of a scenario.
const SEARCH: &str = "max";
/// Saved runs, as they are called in place of a scenario.
const SAVED: &str = "show";

/// Runs what the words after `bench` ask for and gives the exit code: 0 for a result, 1 when there
/// is none, 2 when the words make no sense, 3 for a result that misses its objective.
pub fn main(
    words: impl Iterator<Item = OsString>,
    (out, err): (&mut dyn Write, &mut dyn Write),
    is_terminal: bool,
) -> i32 {
    let words = words.map(|word| if word == "-help" { "--help".into() } else { word });
    let words: Vec<Vec<u8>> = words.map(OsString::into_encoded_bytes).collect();
    if words.is_empty() {
        // A closed stream does not change the exit code, here and below.
        let _ = err.write_all(overview().as_bytes());
        return 2;
    }
    let is_help = words.iter().any(|word| [&b"--help"[..], b"-h", b"help"].contains(&&word[..]));
    let program = program();
    let (place, args) = match program.parse(words) {
        Ok(Invocation::Run(place, args)) => (place, args),
        Ok(Invocation::Help(verbs, path)) => {
            let _ = out.write_all(help(&verbs, &path).as_bytes());
            return if is_help { 0 } else { 2 };
        }
        Err(why) => return refuse(err, &why),
    };
    let verb = program.verbs().nth(place);
    let (group, name) = verb.map_or(("", ""), |verb| (verb.group, verb.name));
    let Some(scenario) = scenarios::find(name) else { return saved::main(&args, (out, err)) };
    let args = match scenario.args(args) {
        Ok(args) => args,
        Err(why) => return refuse(err, &why),
    };
    if group == SEARCH {
        search::main(scenario, &args, (out, err), is_terminal)
    } else {
        one(scenario, &args, (out, err), is_terminal)
    }
}

/// Scenarios, the search with each of them, and saved runs.
fn program() -> Program {
    let one = scenarios::ALL.iter().map(|scenario| scenario.verb("", &[])).collect();
    let most = scenarios::ALL.iter().map(|scenario| scenario.verb(SEARCH, &search::FLAGS));
    let show = Verb {
        group: "",
        name: SAVED,
        words: "FILE...",
        about: saved::HELP,
        flags: [&saved::FLAGS, &[], &[]],
    };
    let chapters = vec![("", one), ("", most.collect()), ("", vec![show])];
    Program { name: "ringbolt bench", about: "", chapters, common: &[], moved: &[] }
}

fn help(verbs: &[Verb], path: &str) -> String {
    let scenario = verbs.first().and_then(|verb| scenarios::find(verb.name));
    match scenario {
        _ if path.is_empty() => overview(),
        None => saved::HELP.to_owned(),
        Some(_) if path == SEARCH => search::HELP.to_owned(),
        Some(Scenario { name, about, flags, defaults, .. }) => {
            let text = args::help(name, about, flags, defaults);
            if path == *name { text } else { text + search::HELP }
        }
    }
}

fn refuse(err: &mut dyn Write, why: &str) -> i32 {
    let _ = writeln!(err, "ringbolt bench: {why}");
    2
}

fn fail(err: &mut dyn Write, why: &str) -> i32 {
    let _ = writeln!(err, "ringbolt bench: {why}");
    1
}

/// One run of one scenario.
fn one(
    scenario: &Scenario,
    args: &BenchArgs,
    (out, err): (&mut dyn Write, &mut dyn Write),
    is_terminal: bool,
) -> i32 {
    let (common, plan) = match scenario.read(args) {
        Ok(made) => made,
        Err(why) => {
            return refuse(err, &format!("{why} (see ringbolt bench {} --help)", scenario.name));
        }
    };
    // Not after a long run.
    if let Err(why) = outputs(args).try_for_each(file::check_writable) {
        return fail(err, &why);
    }
    let heard = signals::on_interrupt(|signal| run::INTERRUPT.store(signal, Ordering::Relaxed));
    if let Err(why) = heard {
        return fail(err, &format!("cannot wait for signals: {why}"));
    }
    let is_quiet = args.is_on("quiet").unwrap_or(false);
    let run = run::run(&plan, &common, &mut ProgressLine { out: err, is_terminal, is_quiet });
    let outcome = run.as_ref().ok().and_then(|run| run.objective.as_ref());
    let code = if outcome.is_some_and(|outcome| !outcome.held) { 3 } else { 0 };
    let shown = run.and_then(|run| show(&[described(run, scenario, args)], args, out));
    let code = shown.map_or_else(|why| fail(err, &why), |()| code);
    match run::INTERRUPT.load(Ordering::Relaxed) {
        0 => code,
        // A shell ends its script only if the signal has ended the command.
        signal => {
            let _ = out.flush();
            ProcessEnd::Signal(signal).exit()
        }
    }
}

/// One run of a scenario for another command, which shows by itself what came of it.
///
/// # Errors
/// A sentence, when there is no result.
pub(in crate::cli) fn measure(
    name: &str,
    words: &[String],
    progress: &mut ProgressLine<'_>,
) -> Result<BenchRun, String> {
    let scenario = scenarios::find(name).ok_or_else(|| format!("there is no scenario {name:?}"))?;
    let (common, plan) = scenario.read(&scenario.parse(words)?)?;
    run::run(&plan, &common, progress)
}

fn outputs(args: &BenchArgs) -> impl Iterator<Item = &str> {
    let files = ["json", "hdr", "report"].into_iter().filter_map(|name| args.file(name));
    files.filter(|path| *path != "-")
}

/// A run with what only the command line knows.
fn described(run: BenchRun, scenario: &Scenario, args: &BenchArgs) -> BenchRun {
    let parameter =
        |(name, value): (&str, &str)| Parameter { name: name.to_owned(), value: value.to_owned() };
    let search = if args.text("slo").is_empty() { None } else { Some(SEARCH) };
    let command = ["ringbolt", "bench"].into_iter().chain(search).chain([scenario.name]);
    // A model has its own connections.
    let is_used = |(name, _): &(&str, &str)| run.model.is_empty() || *name != "connections";
    BenchRun {
        scenario: scenario.name.to_owned(),
        label: args.text("label").to_owned(),
        command: command.map(str::to_owned).chain(args.given()).collect(),
        parameters: args.parameters().into_iter().filter(is_used).map(parameter).collect(),
        ..run
    }
}

/// The results where the flags want them: a table on the output unless JSON goes there.
fn show(runs: &[BenchRun], args: &BenchArgs, out: &mut dyn Write) -> Result<(), String> {
    let is_json_shown = args.file("json") == Some("-");
    let text = if is_json_shown { json::write(runs) } else { table::text(runs) };
    let _ = out.write_all(text.as_bytes());
    if let Some(path) = args.file("json").filter(|_| !is_json_shown) {
        file::write(path, &json::write(runs))?;
    }
    if let Some(path) = args.file("hdr") {
        file::write(path, &hdrlog::write(runs)?)?;
    }
    if let Some(path) = args.file("report") {
        file::write(path, &html::page(runs))?;
    }
    Ok(())
}

fn overview() -> String {
    let mut text = "Usage: ringbolt bench SCENARIO [flags]\n       \
        ringbolt bench max SCENARIO --slo p99=10ms [flags]\n       \
        ringbolt bench show FILE... [--report page.html]\n       \
        ringbolt bench SCENARIO --help\n\n\
        A load generator for any server of the etcd API. Latency counts from when an operation\n\
        was due, not from when it could be sent.\n\nScenarios:\n"
        .to_owned();
    for scenario in scenarios::ALL {
        let _ = writeln!(text, "  {:<16} {}", scenario.name, scenario.summary);
    }
    text += "\n  max              the highest rate of a scenario that holds an objective\n  \
        show             runs that --json saved, side by side and overlaid\n";
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn called(words: &[&str]) -> (i32, String, String) {
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let code = main(words.iter().map(OsString::from), (&mut out, &mut err), false);
        let text = |bytes| String::from_utf8(bytes).expect("text");
        (code, text(out), text(err))
    }

    #[test]
    fn help_goes_to_the_output_and_mistakes_to_the_other() {
        let (code, out, err) = called(&["--help"]);
        assert!(code == 0 && err.is_empty());
        for scenario in scenarios::ALL {
            assert!(out.contains(&format!("\n  {} ", scenario.name)), "{}", scenario.name);
            let (code, out, err) = called(&[scenario.name, "--help"]);
            assert!(code == 0 && err.is_empty() && out.contains("--endpoints"));
        }
        let cases: [(&[&str], i32, &str); 5] = [
            (&["nosuch"], 2, "unknown command \"nosuch\" for \"ringbolt bench\"\nRun "),
            (&["put", "--nosuch"], 2, "unknown flag: --nosuch"),
            (&["put", "--json=/nosuch/file"], 1, "cannot write /nosuch/file: "),
            (&["max", "nosuch"], 2, "unknown command \"nosuch\" for \"ringbolt bench max\""),
            (&["max", "put"], 2, "--slo is needed, such as --slo p99=10ms"),
        ];
        for (words, expect, why) in cases {
            let (code, out, err) = called(words);
            assert_eq!((code, &*out), (expect, ""), "{words:?}: {err}");
            assert!(err.starts_with(&format!("ringbolt bench: {why}")), "{words:?}: {err}");
        }
        assert_eq!(called(&[]).0, 2);
    }
}
