//! `backup restore`: a state of the archive as a snapshot.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::{
    ARCHIVE, KEY_FILE, NO_ENCRYPTION, S3_ENDPOINT, S3_ROLE, StageProgress, Storage, exact_time,
    length_ms,
};
use crate::backup::{Catalog, Outside, Scratch, Target, Timeline};
use crate::base::Revision;
use crate::cli::ctl::args::CtlArgs;
use crate::cli::ctl::{BAD_ARGS, Ctl, CtlCommand, CtlError};
use crate::cli::flag::flag;
use crate::cli::units;
use crate::runtime::archive::ScratchDir;
use crate::runtime::clock::Clock;
use crate::runtime::offline::save::SnapshotFile;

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
        flag("ago", "", "the state so long ago, such as 20m or 2d"),
        flag("time", "", "the state at this time, such as 2030-01-31T14:05:00Z"),
        flag("revision", "", "the state after this revision"),
        flag("timeline", "", "the timeline, if several have that state"),
        flag("keep-revision", "false", "continue at the revision of the state; not for Kubernetes"),
        flag("scratch-dir", "", "folder with room for a snapshot; empty: that of FILE"),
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
    let mut storage = Storage::open(&ctl.args, false)?;
    if ctl.args.text("scratch-dir").is_empty() {
        storage.scratch = ScratchDir(std::path::Path::new(&path).with_file_name("."));
    }
    let catalog = storage.catalog()?;
    let plan = catalog.plan(target, timeline).map_err(describe)?;
    let next = if ctl.args.is_on("keep-revision") {
        plan.revision
    } else {
        bumped(&catalog, Clock::unix_ms())
    };
    // The base, the sorted records and the file may all be on this disk.
    let base_bytes = storage.replayer(&|_| ()).base_head(&plan.base)?.snapshot_bytes;
    storage.scratch.file(base_bytes.saturating_mul(if ctl.args.is_given("scratch-dir") {
        1
    } else {
        2
    }))?;

    let (mut file, progress, mut keys) = (SnapshotFile::create(&path)?, StageProgress::new(), 0);
    let changes: u64 = plan.segments.iter().map(|segment| segment.bytes).sum();
    progress.begin("reading the archive", plan.base.bytes + 2 * changes);
    let buckets = storage.replayer(&|bytes| progress.add(bytes)).restore(
        &plan,
        Revision(next),
        &mut |record| {
            keys += 1;
            progress.add(0);
            file.add(record)
        },
    )?;
    let mut before = None;
    file.finish(buckets, &mut |bytes, all| {
        if before.is_none() {
            progress.begin("writing the snapshot", all);
        }
        progress.add(bytes - before.replace(bytes).unwrap_or(0));
    })?;
    drop(progress);
    let time =
        plan.time_ms.map(|time_ms| format!(" at {}", exact_time(time_ms))).unwrap_or_default();
    let [revision, next] = [plan.revision, next].map(|it| units::count(it.cast_unsigned()));
    ctl.say(format!(
        "Wrote the state of revision {revision}{time} to {path}, a snapshot with {} keys. It \
         continues at revision {next}.\n",
        units::count(keys)
    ))
}

/// A revision above all that the cluster can have reached, if it writes a billion a day.
fn bumped(catalog: &Catalog, now_ms: u64) -> i64 {
    let unseen_ms =
        now_ms.saturating_sub(catalog.newest().map_or(now_ms, |last| last.mark.time_ms));
    catalog.highest_revision() + BUMP * (1 + (unseen_ms / HALF_DAY_MS).cast_signed())
}

fn target_of(args: &CtlArgs) -> Result<(Target, Option<Timeline>), CtlError> {
    let wrong = |text: &str| CtlError::new(BAD_ARGS, text);
    let target =
        match ["ago", "time", "revision"].map(|name| args.is_given(name)) {
            [false, false, false] => Target::Newest,
            [true, false, false] => {
                Target::Time(Clock::unix_ms().saturating_sub(length_ms(args, "ago")?))
            }
            [false, true, false] => {
                let text = args.text("time").replace(" UTC", "Z").replacen(' ', "T", 1);
                let time = OffsetDateTime::parse(&text, &Rfc3339).ok();
                let time_ms =
                    time.and_then(|it| u64::try_from(it.unix_timestamp_nanos() / 1_000_000).ok());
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

fn describe(why: Outside) -> String {
    match why {
        Outside::Missing(what) => format!("{what}: `backup status` shows what can be restored"),
        Outside::Beyond(None) => {
            "the archive has no base: check --archive and --timeline".to_owned()
        }
        Outside::Beyond(Some((timeline, mark))) => format!(
            "the archive does not have that state; the nearest one is --timeline={timeline} \
             --revision={}, of {}",
            mark.revision,
            exact_time(mark.time_ms)
        ),
        Outside::Ambiguous(timelines) => {
            let names: Vec<String> = timelines.iter().map(Timeline::to_string).collect();
            format!(
                "several timelines have that state: name one of {} in --timeline",
                names.join(", ")
            )
        }
    }
}
