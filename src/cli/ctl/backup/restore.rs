//! `backup restore`: a state of the archive as a snapshot.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::{
    ARCHIVE, KEY_FILE, NO_ENCRYPTION, S3_ENDPOINT, S3_ROLE, StageProgress, length_ms, open_storage,
};
use crate::backup::shell::ScratchDir;
use crate::backup::{
    ArchiveError, ArchiveFault, BaseHead, Catalog, Plan, Scratch, Target, Timeline, exact_time,
    rough_time,
};
use crate::base::Revision;
use crate::cli::ctl::args::CtlArgs;
use crate::cli::ctl::{BAD_ARGS, Ctl, CtlCommand, CtlError};
use crate::console::flag::{ToolFlag, flag};
use crate::console::units;
use crate::offline::shell::save::SnapshotFile;
use crate::runtime::clock::Clock;

pub(super) const AGO: ToolFlag = flag("ago", "", "the state so long ago, such as 20m or 2d");
pub(super) const TIME: ToolFlag =
    flag("time", "", "the state at this time, such as 2030-01-31T14:05:00Z");
pub(super) const REVISION: ToolFlag = flag("revision", "", "the state after this revision");
pub(super) const TIMELINE: ToolFlag =
    flag("timeline", "", "the timeline, if several have that state");

pub(super) const COMMAND: CtlCommand = CtlCommand {
    name: "backup restore",
    words: "FILE",
    about: "Writes a state of the archive as a snapshot, which Ringbolt and etcd restore. Without \
            a flag it is the newest state. The snapshot has no history and no alarms. It continues \
            above all revisions that clients have seen, so they list again.",
    flags: &[
        ARCHIVE,
        KEY_FILE,
        NO_ENCRYPTION,
        AGO,
        TIME,
        REVISION,
        TIMELINE,
        flag("keep-revision", "false", "continue at the revision of the state; not for Kubernetes"),
        flag(
            "scratch-dir",
            "",
            "folder with room for a snapshot; empty: that of FILE, for two more",
        ),
        S3_ENDPOINT,
        S3_ROLE,
    ],
    run,
};

/// Revisions that a restore skips, and again for each half day that the archive has not seen.
const BUMP: i64 = 1_000_000_000;
const HALF_DAY_MS: u64 = 12 * 3_600_000;

fn run(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [path] = ctl.args.expect_texts("backup restore expects one argument <filename>")?;
    let (target, timeline) = target_of(&ctl.args)?;
    if std::path::Path::new(&path).exists() {
        return Err(CtlError::new(BAD_ARGS, format!("{path} exists: name a new file")));
    }
    let mut storage = open_storage(&ctl.args, false)?;
    if ctl.args.text("scratch-dir").is_empty() {
        storage.scratch = ScratchDir(std::path::Path::new(&path).with_file_name("."));
    }
    let (progress, now_ms) = (StageProgress::new(), Clock::unix_ms());
    let add = |bytes| progress.add(bytes);
    let (reader, mut catalog) = (storage.reader(&add), Catalog::recent(&*storage.archive, now_ms)?);
    let plan = reader.plan(&mut catalog, target, timeline).map_err(|why| why.to_string())?;
    let next =
        if ctl.args.is_on("keep-revision") { plan.revision } else { bumped(&catalog, now_ms) };
    // The base, the sorted records and the file may all be on this disk.
    let copies = if ctl.args.is_given("scratch-dir") { 1 } else { 2 };
    let mut begin = |bytes, head: &BaseHead| {
        progress.begin("reading the base", bytes);
        storage.scratch.file(head.snapshot_bytes.saturating_mul(copies)).map(drop)
    };
    let mut restore = reader.begin_restore(&mut catalog, &plan, &mut begin).map_err(with_remedy)?;
    let (mut file, mut keys) = (SnapshotFile::create(&path)?, 0);
    progress.begin("reading the changes", restore.bytes());
    let buckets = restore.finish(Revision(next), &mut |record| {
        keys += 1;
        progress.add(0);
        file.add(record)
    });
    let mut before = None;
    file.finish(buckets.map_err(with_remedy)?, &mut |bytes, all| {
        if before.is_none() {
            progress.begin("writing the snapshot", all);
        }
        progress.add(bytes - before.replace(bytes).unwrap_or(0));
    })?;
    progress.with_line(|line| line.end());
    let [revision, next] = [plan.revision, next].map(|it| units::count(it.cast_unsigned()));
    ctl.say(format!(
        "Wrote the state of revision {revision} {} to {path}, a snapshot with {} keys. It \
         continues at revision {next}.\n",
        time_of(&plan, now_ms),
        units::count(keys)
    ))?;
    plan.warnings
        .iter()
        .chain(&restore.warnings)
        .for_each(|it| ctl.warn(&format!("Warning: {it}.")));
    Ok(())
}

pub(super) fn time_of(Plan { between_ms: (from_ms, until_ms), .. }: &Plan, now_ms: u64) -> String {
    match until_ms - from_ms {
        ..=15_000 => {
            format!(
                "at {} ({} ago)",
                exact_time(*until_ms),
                rough_time(now_ms.saturating_sub(*until_ms))
            )
        }
        _ => format!("at a time between {} and {}", exact_time(*from_ms), exact_time(*until_ms)),
    }
}

pub(super) fn with_remedy(why: ArchiveError) -> String {
    match why.fault {
        ArchiveFault::Missing => format!("{why}: `backup status` shows what can be restored"),
        ArchiveFault::Damaged => format!(
            "{why}. The archive has no other copy. A name begins with its first revision: ask for \
             an earlier one with --revision, or for one after the next base"
        ),
        ArchiveFault::NoKey | ArchiveFault::Unavailable => why.text,
    }
}

/// A revision above all that the cluster can have reached, if it writes a billion a day.
fn bumped(catalog: &Catalog, now_ms: u64) -> i64 {
    let end = catalog.end();
    end.revision + BUMP * (1 + (now_ms.saturating_sub(end.time_ms) / HALF_DAY_MS).cast_signed())
}

/// RFC 3339, and what `date` and `kubectl` print: a space before the time, and a zone without a
/// colon.
fn parse_time(text: &str) -> Option<u64> {
    let text = text.trim().trim_end_matches(" UTC").to_owned()
        + if text.trim().ends_with(" UTC") { " Z" } else { "" };
    let mut text = text.replace("+0000 Z", "Z").replace("+00:00 Z", "Z");
    if text.get(10..11) == Some(" ") {
        text.replace_range(10..11, "T");
    }
    let mut text = text.replace(' ', "");
    match text.rfind(['+', '-']).filter(|at| *at > 10).map(|at| (at, text.len() - at)) {
        Some((at, 5)) if text.is_ascii() => text.insert(at + 3, ':'),
        Some((_, 3)) => text.push_str(":00"),
        _ => {}
    }
    let time = OffsetDateTime::parse(&text, &Rfc3339).ok()?;
    u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok()
}

pub(super) fn target_of(args: &CtlArgs) -> Result<(Target, Option<Timeline>), CtlError> {
    let wrong = |text: &str| CtlError::new(BAD_ARGS, text);
    let target =
        match ["ago", "time", "revision"].map(|name| args.is_given(name)) {
            [false, false, false] => Target::Newest,
            [true, false, false] => {
                Target::Time(Clock::unix_ms().saturating_sub(length_ms(args, "ago")?))
            }
            [false, true, false] => {
                let time_ms = parse_time(args.text("time"));
                Target::Time(time_ms.ok_or_else(|| {
                    wrong("--time needs seconds and a zone: 2030-01-31T14:05:00Z")
                })?)
            }
            [false, false, true] => {
                // It may be copied from what these commands print.
                let revision = args.text("revision").replace(',', "").parse();
                Target::Revision(revision.map_err(|_| wrong("--revision is a number"))?)
            }
            _ => return Err(wrong("give only one of --ago, --time and --revision")),
        };
    let timeline = args.is_given("timeline").then(|| Timeline::parse(args.text("timeline")));
    let timeline =
        timeline.map(|it| it.ok_or_else(|| wrong("--timeline is one that `backup status` shows")));
    Ok((target, timeline.transpose()?))
}

#[cfg(test)]
mod tests {
    use super::parse_time;

    #[test]
    fn a_time_is_taken_as_tools_print_it() {
        for text in [
            "1970-01-01T01:00:00Z",
            "1970-01-01 01:00:00 UTC",
            "1970-01-01T01:00:00+0000",
            "1970-01-01 01:00:00.000 +0000 UTC",
            "1970-01-01 03:30:00 +0230",
            "1970-01-01T00:00:00-01",
            "1970-01-01 02:00:00+01:00",
        ] {
            assert_eq!(parse_time(text), Some(3_600_000), "{text}");
        }
        assert_eq!(
            ["1970-01-01T01:00:00", "", "1970-01-01T01:00:00+0é0"].map(parse_time),
            [None; 3]
        );
    }
}
