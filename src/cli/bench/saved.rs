//! Runs that were saved as JSON, shown again: side by side in the tables, overlaid in the charts.

use std::io::Write;
use std::path::Path;

use super::{fail, refuse, show};
use crate::bench::args::{BenchArgs, ToolFlag, flag};
use crate::bench::json;
use crate::bench::result::BenchRun;
use crate::console::args as line;
use crate::runtime::storage::file;

/// How `show` is used.
pub const HELP: &str = "
Usage: ringbolt bench show FILE... [flags]

Compares runs that --json saved, from one file or several.

Flags:
  --label              name for the runs of a file; once for each file, in their order
                       (default: their own label, or the name of their file)
  --report             file for an HTML page that overlays all runs
  --hdr                file for the histograms as a HdrHistogram log
  --json               file for all runs as one JSON document
";

/// What a command line may name here.
pub(super) const FLAGS: [ToolFlag; 4] =
    [flag("label", "", ""), flag("report", "", ""), flag("hdr", "", ""), flag("json", "", "")];

/// Shows the files and gives the exit code.
pub fn main(args: &line::Args, (out, err): (&mut dyn Write, &mut dyn Write)) -> i32 {
    let paths: Vec<String> =
        args.words.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
    let labels = args.flags.all("label");
    let why = match () {
        () if paths.is_empty() => "show needs at least one file that --json wrote",
        () if labels.len() > paths.len() => "there are more --label than files",
        () => "",
    };
    if !why.is_empty() {
        return refuse(err, &format!("{why} (see ringbolt bench show --help)"));
    }
    let mut files = Vec::new();
    for path in &paths {
        let read = file::read(path)
            .and_then(|text| json::read(&text).map_err(|why| format!("cannot show {path}: {why}")));
        match read {
            Ok(runs) => files.push(runs),
            Err(why) => return fail(err, &why),
        }
    }
    let args = BenchArgs::new(args.flags.clone(), (&[], &[]));
    show(&labelled(files, &paths, labels), &args, out).map_or_else(|why| fail(err, &why), |()| 0)
}

/// All runs, each with a label of its own: the user's, else the one that it was saved with if no
/// other run has it, else its file's name.
fn labelled(files: Vec<Vec<BenchRun>>, paths: &[String], labels: &[String]) -> Vec<BenchRun> {
    let saved: Vec<String> = files.iter().flatten().map(|run| run.label.clone()).collect();
    let is_alone = |label: &String| saved.iter().filter(|other| *other == label).count() == 1;
    let names = file_names(paths);
    let mut all = Vec::new();
    for (at, runs) in files.into_iter().enumerate() {
        let has_several = runs.len() > 1;
        for mut run in runs {
            let own = if run.label.is_empty() { &run.scenario } else { &run.label };
            let is_plain = !has_several && run.label.is_empty();
            run.label = match labels.get(at) {
                Some(label) if has_several => format!("{label}: {own}"),
                Some(label) => label.clone(),
                None if !run.label.is_empty() && is_alone(&run.label) => run.label.clone(),
                None if is_plain => names[at].clone(),
                None => format!("{}: {own}", names[at]),
            };
            all.push(run);
        }
    }
    all
}

/// What tells files apart: their names without folder and ending, or else their paths.
fn file_names(paths: &[String]) -> Vec<String> {
    let stem = |path: &String| {
        let stem = Path::new(path).file_stem().map(|stem| stem.to_string_lossy().into_owned());
        stem.unwrap_or_else(|| path.clone())
    };
    let stems: Vec<String> = paths.iter().map(stem).collect();
    let is_alone = |stem: &String| stems.iter().filter(|other| *other == stem).count() == 1;
    paths
        .iter()
        .zip(&stems)
        .map(|(path, stem)| if is_alone(stem) { stem } else { path }.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::samples;

    fn shown(words: &[&str]) -> (i32, String, String) {
        let words = ["show"].iter().chain(words).map(std::ffi::OsString::from);
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let code = crate::cli::bench::main(words, (&mut out, &mut err), false);
        let text = |bytes| String::from_utf8(bytes).expect("text");
        (code, text(out), text(err))
    }

    #[test]
    fn runs_are_called_by_the_user_by_themselves_or_by_their_files() {
        let run = |label: &str| samples::run(label, 1);
        let called = |files: Vec<Vec<BenchRun>>, paths: &[&str], labels: &[&str]| -> Vec<String> {
            let owned = |all: &[&str]| all.iter().map(|one| (*one).to_owned()).collect::<Vec<_>>();
            let runs = labelled(files, &owned(paths), &owned(labels));
            runs.into_iter().map(|run| run.label).collect()
        };
        let two = || vec![vec![run("")], vec![run("")]];
        assert_eq!(called(two(), &["x/etcd.json", "ours.json"], &[]), ["etcd", "ours"]);
        assert_eq!(called(two(), &["a/run.json", "b/run.json"], &[]), ["a/run.json", "b/run.json"]);
        assert_eq!(called(two(), &["etcd.json", "ours.json"], &["before"]), ["before", "ours"]);
        let same = vec![vec![run("best")], vec![run("best"), run("")]];
        assert_eq!(called(same, &["a", "b"], &[]), ["a: best", "b: best", "b: put"]);
        assert_eq!(
            called(vec![vec![run("one")], vec![run("two")]], &["a", "b"], &[]),
            ["one", "two"]
        );
    }

    #[test]
    fn files_are_shown_beside_each_other() {
        let scratch = tempfile::tempdir().expect("a folder");
        let name = |what: &str| scratch.path().join(what).display().to_string();
        let (a, b, page) = (name("a"), name("b"), name("page"));
        file::write(&a, &json::write(&[samples::run("ours", 1)])).expect("room");
        file::write(&b, &json::write(&[samples::run("theirs", 3)])).expect("room");
        let (code, out, err) = shown(&[&a, "--report", &page, &b]);
        assert_eq!((code, &*err), (0, ""));
        assert!(out.contains("\n  ours ") && out.contains("\n  theirs "), "{out}");
        let text = file::read(&page).expect("a page");
        assert!(text.contains("line solid c0") && text.contains("line solid c1"));
        file::write(&b, "{}").expect("room");
        let (code, out, err) = shown(&[&a, &b]);
        assert_eq!((code, &*out), (1, ""));
        assert!(err.contains(&format!("cannot show {b}: this is no result")), "{err}");
    }

    #[test]
    fn what_makes_no_sense_is_said() {
        let cases: [(&[&str], i32, &str); 6] = [
            (&[], 2, "show needs at least one file"),
            (&["--report=x"], 2, "show needs at least one file"),
            (&["a", "--label=b", "--label=c"], 2, "there are more --label than files"),
            (&["a", "--rate", "5"], 2, "unknown flag: --rate"),
            (&["a", "--json"], 2, "flag needs an argument: --json"),
            (&["/nosuch/file"], 1, "cannot read /nosuch/file: "),
        ];
        for (words, expect, why) in cases {
            let (code, out, err) = shown(words);
            assert_eq!((code, &*out), (expect, ""), "{words:?}: {err}");
            assert!(err.starts_with(&format!("ringbolt bench: {why}")), "{words:?}: {err}");
        }
    }
}
