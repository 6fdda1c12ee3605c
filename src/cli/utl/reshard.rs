//! `reshard`: another number of shards for a store.

use std::path::Path;

use super::{UtlCommand, UtlError, UtlOutput, needed, no_words};
use crate::base::limits::SHARDS_MAX;
use crate::config::go;
use crate::console::args::Args;
use crate::console::flag::flag;
use crate::console::progress::ProgressLine;
use crate::console::units;
use crate::offline::shell::OfflineEvent;
use crate::offline::shell::reshard::{ReshardReport, reshard};
use crate::offline::store::OfflineProgress;

pub(super) const COMMAND: UtlCommand = UtlCommand {
    name: "reshard",
    words: "",
    about: "Changes the number of keyspace shards. Each shard has a core and a part of the log; \
            the usual number is one for every four cores. Keys, history, leases, alarms, revisions \
            and the member do not change. Entries of the log that are not known to be committed \
            are neither applied nor discarded: the cluster decides them after the next start.\n\
            The command writes new page files and then removes the old ones, so it needs as much \
            free space as they take. If it is interrupted or finds no space, the store is intact. \
            The next run, or the next start of the server, removes incomplete files.",
    flags: &[
        flag("data-dir", "", "the server's data directory"),
        flag("shards", "", "shards from now on, 1 to 16"),
    ],
    run,
};

/// Between two lines of progress, for a person who watches and for a file.
const INTERVALS_MS: [u64; 2] = [200, 5_000];

fn run(args: &Args, streams: &mut UtlOutput<'_>) -> Result<String, UtlError> {
    no_words(args)?;
    let text = needed(args, "shards").map_err(UtlError::of_words)?;
    let shards = go::parse_uint(text, SHARDS_MAX.into()).ok().filter(|shards| *shards > 0);
    let shards = shards.and_then(|shards| u16::try_from(shards).ok());
    let wrong = || format!("--shards is a number from 1 to {SHARDS_MAX}, not {text:?}");
    let shards = shards.ok_or_else(|| UtlError::of_words(wrong()))?;
    let dir = needed(args, "data-dir").map_err(UtlError::of_words)?;
    let is_terminal = streams.is_terminal;
    let mut progress = ProgressLine { out: &mut *streams.err, is_terminal, is_quiet: false };
    let interval_ms = INTERVALS_MS[usize::from(!is_terminal)];
    let done = reshard(Path::new(dir), shards, interval_ms, &mut |told| match told {
        OfflineEvent::Note(text) => progress.note(text),
        OfflineEvent::Progress(done, ns) => progress.line(&line(done, ns)),
    });
    progress.end();
    Ok(match done? {
        Some(report) => said(dir, shards, &report),
        None => format!("{dir} has {shards} shards already: nothing to do\n"),
    })
}

fn line(done: OfflineProgress, ns: u64) -> String {
    let OfflineProgress { bytes, bytes_total } = done;
    let time = units::time(ns as f64);
    let Some(total) = bytes_total else { return format!("applying the end of the log, {time}") };
    let percent = (100 * bytes).checked_div(total).unwrap_or(100);
    let (bytes, total) = (units::bytes(bytes as f64), units::bytes(total as f64));
    format!("{percent:>3} %  {bytes} of {total}, {time}")
}

fn said(dir: &str, shards: u16, report: &ReshardReport) -> String {
    let ReshardReport { before, written, file_bytes: (was, is), ns } = *report;
    let shards_of =
        |count| if count == 1 { "1 shard".to_owned() } else { format!("{count} shards") };
    format!(
        "{dir} has {} now, where it had {}: {} keys, {} changes of history, {}; page files of \
         {}, before {}; in {}\n",
        shards_of(shards),
        shards_of(before),
        units::count(written.keys),
        units::count(written.changes),
        units::bytes(written.bytes as f64),
        units::bytes(is as f64),
        units::bytes(was as f64),
        units::time(ns as f64),
    )
}

const _: () = assert!(SHARDS_MAX == 16, "as the help says");

#[cfg(test)]
mod tests {
    use super::super::tests::called;
    use super::*;

    #[test]
    fn what_makes_no_sense_is_refused_before_anything_is_touched() {
        let scratch = tempfile::tempdir().expect("a folder");
        let dir = scratch.path().join("data");
        let dir = dir.to_str().expect("text");
        let see = "(see etcdutl reshard --help)";
        let cases: [(&[&str], i32, String); 6] = [
            (&[], 128, format!("required flag(s) \"shards\" not set {see}")),
            (&["--shards", "4"], 128, format!("required flag(s) \"data-dir\" not set {see}")),
            (
                &["--shards=17", "--data-dir", dir],
                128,
                format!("--shards is a number from 1 to 16, not \"17\" {see}"),
            ),
            (
                &["--shards=0", "--data-dir", dir],
                128,
                format!("--shards is a number from 1 to 16, not \"0\" {see}"),
            ),
            (&["--cores=2"], 1, "unknown flag: --cores".to_owned()),
            (
                &["--shards=2", "--data-dir", dir],
                1,
                format!("{dir} holds no store: --data-dir names the server's"),
            ),
        ];
        for (words, expect, why) in cases {
            let words: Vec<&str> = ["reshard"].iter().chain(words).copied().collect();
            let (code, out, err) = called(&words);
            assert_eq!((code, &*out, err), (expect, "", format!("Error: {why}\n")), "{words:?}");
        }
        assert!(!Path::new(dir).exists());
    }

    #[test]
    fn progress_and_results_are_sentences() {
        let second = 1_000_000_000;
        let all = [
            (0, None, "applying the end of the log, 1.50 s"),
            (0, Some(0), "100 %  0 B of 0 B, 1.50 s"),
            (1 << 20, Some(3 << 20), " 33 %  1.00 MiB of 3.00 MiB, 1.50 s"),
        ];
        for (bytes, bytes_total, expect) in all {
            assert_eq!(line(OfflineProgress { bytes, bytes_total }, 3 * second / 2), expect);
        }
        let written =
            crate::offline::reshard::ReshardTotals { keys: 1_234, changes: 5, bytes: 1 << 30 };
        let report =
            ReshardReport { before: 1, written, file_bytes: (3 << 20, 4 << 20), ns: 7 * second };
        assert_eq!(
            said("dir", 4, &report),
            "dir has 4 shards now, where it had 1 shard: 1,234 keys, 5 changes of history, \
             1.00 GiB; page files of 4.00 MiB, before 3.00 MiB; in 7.00 s\n"
        );
    }
}
