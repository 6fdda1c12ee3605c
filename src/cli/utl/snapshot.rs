//! `snapshot status`, `snapshot restore`, `snapshot save` and `import`.

use std::path::Path;

use super::print::{PrintedRow, RowField, printer};
use super::{UtlCommand, UtlError, UtlOutput, file, location, needed, no_words, set_aside};
use crate::cli::new_member;
use crate::config::{self, Exit, go};
use crate::console::args::Args;
use crate::console::flag::{ToolFlag, flag};
use crate::console::progress::ProgressLine;
use crate::console::units;
use crate::migrate::shell::back::restore_for_etcd;
use crate::offline::import::FileStatus;
use crate::offline::shell::OfflineEvent;
use crate::offline::shell::import::{
    ImportReport, ImportSource, import, saved_state, short_checksum, status,
};
use crate::offline::shell::replace::StoppedDir;
use crate::offline::shell::save::save;
use crate::offline::store::OfflineProgress;
use crate::runtime::process::machine;
use crate::runtime::storage::datadir::{DataLocation, NewMember};

const WAL_DIR: ToolFlag =
    flag("wal-dir", "", "a folder of its own for the log; the server finds it by a link");
const NAME: ToolFlag = flag("name", "default", "the member's name");
const CLUSTER: ToolFlag = flag(
    "initial-cluster",
    "",
    "names and peer URLs of all members; empty: NAME=http://localhost:2380",
);
const TOKEN: ToolFlag = flag("initial-cluster-token", "etcd-cluster", "goes into the member's IDs");
const PEER_URL: ToolFlag =
    flag("initial-advertise-peer-urls", "http://localhost:2380", "the member's peer URL");
const SHARDS: ToolFlag =
    flag("shards", "", "keyspace shards, 1 to 16; empty: one for each four cores, at most 4");

/// The flags from which a member's IDs follow.
const MEMBER_FLAGS: [&str; 4] = [NAME.name, CLUSTER.name, TOKEN.name, PEER_URL.name];

pub(super) const STATUS: UtlCommand = UtlCommand {
    name: "snapshot status",
    words: "FILE",
    about: "Verifies the checksum of a snapshot and prints its hash, its revision, the number of \
            live keys, its size and the version of its format.",
    flags: &[],
    run: run_status,
};

pub(super) const RESTORE: UtlCommand = UtlCommand {
    name: "snapshot restore",
    words: "FILE",
    about: "Creates a data directory from a snapshot of etcdctl snapshot save. It holds all keys, \
            their revisions and their history since the last compaction, leases with their TTLs, \
            users, roles and alarms. The flags name the new cluster. Restore the same file on \
            each of its members. The server does not need these flags again.",
    flags: &[
        flag("data-dir", "", "the new directory; it must be empty or not exist; default NAME.etcd"),
        flag(
            "replace",
            "false",
            "restore into the directory of a stopped member, and set its old data aside as the \
             last step; the new data gets the owner of the directory, and the old --wal-dir",
        ),
        flag(
            "expect-checksum",
            "",
            "for the commands that move-back prints: refuse another snapshot, and a store to \
             --replace that has later writes",
        ),
        flag("etcdutl", "", "with --replace: restore for etcd, with this etcdutl of etcd's own"),
        WAL_DIR,
        NAME,
        CLUSTER,
        TOKEN,
        PEER_URL,
        SHARDS,
        flag(
            "skip-hash-check",
            "false",
            "do not verify the checksum; a file copied from a data directory has none",
        ),
        flag(
            "bump-revision",
            "0",
            "number to add to the revision; for Kubernetes, more than the writes since the \
             snapshot, so that clients notice the restore",
        ),
        flag(
            "mark-compacted",
            "false",
            "required with --bump-revision: clients list all keys again",
        ),
        flag("initial-memory-map-size", "", "accepted, changes nothing"),
    ],
    run: run_restore,
};

pub(super) const SAVE: UtlCommand = UtlCommand {
    name: "snapshot save",
    words: "FILE",
    about: "Writes a snapshot of a stopped member, with all that its log holds. The data directory \
            does not change. The snapshot keeps the entries that are not known to be committed, \
            because clients may have seen them acknowledged. For a damaged store, use snapshot \
            salvage.",
    flags: &[flag("data-dir", "", "the member's directory")],
    run: run_save,
};

pub(super) const IMPORT: UtlCommand = UtlCommand {
    name: "import",
    words: "",
    about: "Creates a data directory from that of a stopped etcd, which does not change. Contents \
            and flags are those of snapshot restore. If etcd was killed, its log may hold more \
            than its store. The import does not decide whether those entries are committed, and \
            refuses: start etcd once and stop it again before the import.",
    flags: &[
        flag("from-data-dir", "", "etcd's directory, in which member/snap/db lies"),
        flag("data-dir", "", "the new directory; it must be empty or not exist"),
        WAL_DIR,
        NAME,
        CLUSTER,
        TOKEN,
        PEER_URL,
        SHARDS,
    ],
    run: run_import,
};

/// Between two lines of progress, for a person who watches and for a file.
pub(super) const INTERVALS_MS: [u64; 2] = [200, 5_000];

fn run_status(args: &Args, _: &mut UtlOutput<'_>) -> Result<String, UtlError> {
    let one = || UtlError::of_words("snapshot status requires exactly one argument");
    let file = file(args).ok_or_else(one)?;
    let print = printer(args)?;
    Ok(print(&shown(&status(Path::new(&file))?)))
}

fn run_restore(args: &Args, streams: &mut UtlOutput<'_>) -> Result<String, UtlError> {
    let one = || UtlError::of_words("snapshot restore requires exactly one argument");
    let file = file(args).ok_or_else(one)?;
    let bump = bump(args)?;
    let (path, skips_hash) = (Path::new(&file), args.flags.is_on("skip-hash-check"));
    let source = ImportSource::Snapshot { path, skips_hash };
    if args.flags.is_given("expect-checksum") {
        short_checksum(path, Some(args.flags.text("expect-checksum")))
            .map_err(|why| why.to_string())?;
    }
    if args.flags.is_on("replace") {
        return replace(&file, source, bump, args, streams);
    }
    if args.flags.is_given("etcdutl") {
        return Err(UtlError::of_words("--etcdutl needs --replace"));
    }
    let dir = match args.flags.text("data-dir") {
        "" => format!("{}.etcd", args.flags.text("name")),
        dir => dir.to_owned(),
    };
    Ok(said(&dir, &make(source, location(&dir, args), bump, args, streams)?))
}

fn replace(
    file: &str,
    source: ImportSource<'_>,
    bump: Option<u64>,
    args: &Args,
    streams: &mut UtlOutput<'_>,
) -> Result<String, UtlError> {
    let dir = needed(args, "data-dir").map_err(UtlError::of_words)?;
    let stopped = StoppedDir::lock(location(dir, args))?;
    stopped.refuse_other_member(args.flags.text("name"))?;
    if args.flags.is_given("expect-checksum") {
        stopped.refuse_later_writes(&saved_state(Path::new(file))?)?;
    }
    let new = stopped.new_folder()?;
    let done = if args.flags.is_given("etcdutl") {
        stopped.refuse_etcd()?;
        let names =
            MEMBER_FLAGS.iter().chain(&["bump-revision", "mark-compacted", "skip-hash-check"]);
        let restored =
            restore_for_etcd(args.flags.text("etcdutl"), file, &new, &given(names, args));
        restored.map_err(|why| format!("{why}; nothing was changed"))?;
        format!("{dir} holds the store for etcd\n")
    } else {
        said(dir, &make(source, DataLocation::from(&new), bump, args, streams)?)
    };
    let aside = stopped.replace()?;
    Ok(aside.as_deref().map(set_aside::said).unwrap_or_default() + &done)
}

fn run_save(args: &Args, streams: &mut UtlOutput<'_>) -> Result<String, UtlError> {
    let one = || UtlError::of_words("snapshot save requires exactly one argument");
    let file = file(args).ok_or_else(one)?;
    let dir = needed(args, "data-dir").map_err(UtlError::of_words)?;
    let revision = with_progress(streams, "reading the store", |interval_ms, told| {
        save(Path::new(dir), &file, interval_ms, told)
    })?;
    Ok(format!("Snapshot saved at {file}; revision {revision}\n"))
}

/// Shows the progress of some work. `first` names the part of it whose size is not known.
pub(super) fn with_progress<T>(
    streams: &mut UtlOutput<'_>,
    first: &str,
    work: impl FnOnce(u64, &mut dyn FnMut(OfflineEvent<'_>)) -> T,
) -> T {
    let is_terminal = streams.is_terminal;
    let mut progress = ProgressLine { out: &mut *streams.err, is_terminal, is_quiet: false };
    let done = work(INTERVALS_MS[usize::from(!is_terminal)], &mut |told| match told {
        OfflineEvent::Note(text) => progress.note(text),
        OfflineEvent::Progress(done, ns) => progress.line(&line(first, done, ns)),
    });
    progress.end();
    done
}

fn run_import(args: &Args, streams: &mut UtlOutput<'_>) -> Result<String, UtlError> {
    no_words(args)?;
    let from = needed(args, "from-data-dir").map_err(UtlError::of_words)?;
    let dir = needed(args, "data-dir").map_err(UtlError::of_words)?;
    let source = ImportSource::DataDir(Path::new(from));
    Ok(said(dir, &make(source, location(dir, args), None, args, streams)?))
}

fn make(
    origin: ImportSource<'_>,
    location: DataLocation<'_>,
    bump: Option<u64>,
    args: &Args,
    streams: &mut UtlOutput<'_>,
) -> Result<ImportReport, UtlError> {
    let member = member(args)?;
    let done = with_progress(streams, "comparing the checksum", |interval_ms, told| {
        import(origin, (location, member), bump, interval_ms, told)
    });
    Ok(done?)
}

/// Those of these flags that are given, as words.
fn given<'n>(names: impl Iterator<Item = &'n &'static str>, args: &Args) -> Vec<String> {
    let given = names.filter(|name| args.flags.is_given(name));
    given.map(|name| format!("--{name}={}", args.flags.text(name))).collect()
}

/// What is added to the revision. Both flags or none: one without the other would not help.
fn bump(args: &Args) -> Result<Option<u64>, UtlError> {
    let text = args.flags.text("bump-revision");
    let wrong = |_| UtlError::from(format!("--bump-revision={text} is no number"));
    let bump = go::parse_uint(text, u64::MAX).map_err(wrong)?;
    if (bump > 0) != args.flags.is_on("mark-compacted") {
        return Err(UtlError::of_words("--bump-revision and --mark-compacted go together"));
    }
    Ok(Some(bump).filter(|bump| *bump > 0))
}

/// The member as a server with the same flags would make it, or the server's refusal.
fn member(args: &Args) -> Result<NewMember, String> {
    let given = given(MEMBER_FLAGS.iter().chain(&["shards"]), args);
    let unread = |path: &str| Err(std::io::Error::other(format!("{path} is not asked for")));
    let (config, _) =
        config::load(&given, std::iter::empty(), &unread).map_err(|exit| match exit {
            Exit::Refuse { message, .. } => message,
            Exit::Print { text, .. } => text.trim_end().to_owned(),
        })?;
    new_member::from_flags(&config, config.cores.choose(machine::size(), config.shards).cores)
}

pub(super) fn line(first: &str, done: OfflineProgress, ns: u64) -> String {
    let (bytes, time) = (units::bytes(done.bytes as f64), units::time(ns as f64));
    let Some(total) = done.bytes_total else {
        return format!("{first}, {bytes}, {time}");
    };
    let total = units::bytes(total as f64);
    format!("{bytes} of up to {total}, {time}")
}

fn said(dir: &str, report: &ImportReport) -> String {
    let ImportReport { imported, shards, ns } = report;
    let compact = match imported.compact.0 {
        -1 => "never compacted".to_owned(),
        compact => format!("compacted up to {compact}"),
    };
    format!(
        "{dir} holds the store at revision {}, {compact}; keys: {}, versions: {}, leases: {}, \
         shards: {shards}; made in {}\n",
        imported.revision,
        units::count(imported.keys),
        units::count(imported.versions),
        units::count(imported.leases),
        units::time(*ns as f64),
    )
}

fn shown(status: &FileStatus) -> PrintedRow {
    let FileStatus { hash, revision, keys, bytes, version } = status;
    let shown = |name, key, head, cell, value| RowField { name, key, head, cell, value };
    let number = |number: u64| number.to_string();
    let text = serde_json::Value::from(&**version).to_string();
    vec![
        shown("Hash", "hash", "HASH", format!("{hash:x}"), hash.to_string()),
        shown("Revision", "revision", "REVISION", revision.to_string(), revision.to_string()),
        shown("Keys", "totalKey", "TOTAL KEYS", number(*keys), number(*keys)),
        shown("Size", "totalSize", "TOTAL SIZE", rounded(*bytes), number(*bytes)),
        shown("Version", "version", "VERSION", version.clone(), text),
    ]
}

/// Bytes as etcd's tables show them: powers of 1000, two digits below 10.
fn rounded(bytes: u64) -> String {
    let units = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let (mut value, mut unit) = (bytes as f64, 0);
    while value >= 1_000.0 {
        value /= 1_000.0;
        unit += 1;
    }
    let value = (value * 10.0 + 0.5).floor() / 10.0;
    let digits = usize::from(value < 10.0);
    format!("{value:.digits$} {}", units[unit])
}

#[cfg(test)]
mod tests {
    use super::super::print::{fields, json, simple, table};
    use super::super::tests::called;
    use super::*;
    use crate::base::Revision;

    #[test]
    fn status_is_printed_as_etcdutl_does() {
        let version = "3.7.0".to_owned();
        let (hash, revision) = (340_852_729, Revision(8));
        let status = shown(&FileStatus { hash, revision, keys: 4, bytes: 20_480, version });
        assert_eq!(simple(&status), "1450fff9, 8, 4, 20 kB, 3.7.0\n");
        let expect = "{\"hash\":340852729,\"revision\":8,\"totalKey\":4,\"totalSize\":20480,\
                      \"version\":\"3.7.0\"}\n";
        assert_eq!(json(&status), expect);
        let expect = "\"Hash\" : 340852729\n\"Revision\" : 8\n\"Keys\" : 4\n\"Size\" : 20480\n\
                      \"Version\" : 3.7.0\n";
        assert_eq!(fields(&status), expect);
        let expect = "\
            ┌──────────┬──────────┬────────────┬────────────┬─────────┐\n\
            │   HASH   │ REVISION │ TOTAL KEYS │ TOTAL SIZE │ VERSION │\n\
            ├──────────┼──────────┼────────────┼────────────┼─────────┤\n\
            │ 1450fff9 │        8 │          4 │      20 kB │   3.7.0 │\n\
            └──────────┴──────────┴────────────┴────────────┴─────────┘\n";
        assert_eq!(table(&status), expect);
        let sizes = [(9, "9 B"), (999, "999 B"), (1_000, "1.0 kB"), (82_854_982, "83 MB")];
        for (bytes, text) in sizes {
            assert_eq!(rounded(bytes), text);
        }
    }

    #[test]
    fn what_makes_no_sense_is_refused_before_anything_is_touched() {
        let scratch = tempfile::tempdir().expect("a folder");
        let dir = scratch.path().join("data");
        let dir = dir.to_str().expect("text");
        let file = format!("{dir}.db");
        let see = "(see etcdutl snapshot restore --help)";
        let together = || format!("--bump-revision and --mark-compacted go together {see}");
        let cases: [(&[&str], i32, String); 5] = [
            (&[], 128, format!("snapshot restore requires exactly one argument {see}")),
            (&[&file, "--data-dir", dir, "--bump-revision=7"], 128, together()),
            (&[&file, "--data-dir", dir, "--mark-compacted"], 128, together()),
            (
                &[&file, "--data-dir", dir, "--initial-cluster=a=http://a:1"],
                1,
                "couldn't find local name \"default\" in the initial cluster configuration"
                    .to_owned(),
            ),
            (
                // Without --data-dir it is the member's name.
                &[&file],
                1,
                format!("cannot open {file}: No such file or directory (os error 2)"),
            ),
        ];
        for (words, expect, why) in cases {
            let words: Vec<&str> = ["snapshot", "restore"].iter().chain(words).copied().collect();
            let (code, out, err) = called(&words);
            assert_eq!((code, &*out, err), (expect, "", format!("Error: {why}\n")), "{words:?}");
        }
        assert!(!Path::new(dir).exists());
    }
}
