//! `backup status` and `backup verify`: what an archive can restore, by its names and by its bytes.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;

use super::{
    ARCHIVE, KEY_FILE, NO_ENCRYPTION, S3_ENDPOINT, S3_ROLE, SCRATCH, StageProgress, open_archive,
    open_storage,
};
use crate::backup::{Archive, ArchiveError, ArchiveFault, Catalog, Span, exact_time, rough_time};
use crate::cli::ctl::insight::{escaped, wants_json};
use crate::cli::ctl::{Ctl, CtlCommand, CtlError, ERROR};
use crate::console::flag::flag;
use crate::console::table::columns;
use crate::console::units;
use crate::runtime::clock::{Clock, pause};

pub(super) const STATUS: CtlCommand = CtlCommand {
    name: "backup status",
    words: "",
    about: "Shows which revisions and times the archive holds, and its gaps. It reads only names, \
            and so needs no key.",
    flags: &[
        ARCHIVE,
        KEY_FILE,
        NO_ENCRYPTION,
        flag("all", "false", "list all segments, however long that takes"),
        S3_ENDPOINT,
        S3_ROLE,
    ],
    run: status,
};

pub(super) const VERIFY: CtlCommand = CtlCommand {
    name: "backup verify",
    words: "",
    about: "Reads the whole archive, and names what cannot be restored. Each base and the changes \
            after it have to give exactly the next base.",
    flags: &[ARCHIVE, KEY_FILE, NO_ENCRYPTION, SCRATCH, S3_ENDPOINT, S3_ROLE],
    run: verify,
};

/// After this time `status` lists no older segments.
const STATUS_MS: u64 = 4_000;
/// Time for a segment to arrive that a later one has overtaken.
const UPLOAD_TIME: Duration = Duration::from_secs(3);
/// An archive that has ended for longer gets a warning.
const FRESH_MS: u64 = 60_000;

fn status(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = ctl.args.expect::<0>("backup status accepts no arguments")?;
    let (is_json, (archive, place)) = (wants_json(ctl)?, open_archive(&ctl.args, false)?);
    let (clock, now_ms) = (Clock::new(), Clock::unix_ms());
    let mut catalog = Catalog::recent(&*archive, now_ms)?;
    let has_time = || ctl.args.is_on("all") || clock.now().0 / 1_000_000 < STATUS_MS;
    while has_time() && catalog.list_older(&*archive)? {}
    let holes = lasting_holes(&*archive, &mut catalog)?;
    let (spans, gaps, untimed) = (catalog.spans(), gaps(&catalog), untimed(&catalog));
    let unlisted = catalog.unlisted_before_ms().map(exact_time);
    if is_json {
        let spans: Vec<_> = spans.iter().map(json_of).collect();
        let all = json!({"archive": place, "spans": spans, "gaps": gaps, "missing": holes,
                         "untimed": untimed, "unlisted_before": unlisted});
        ctl.say(format!("{all}\n"))?;
    } else if !spans.is_empty() {
        let head =
            ["TIMELINE", "REVISIONS", "FROM", "TO", "SIZE", "VERIFIED"].map(String::from).into();
        let rows: Vec<_> =
            [head].into_iter().chain(spans.iter().map(|it| cells(it, now_ms))).collect();
        let mut lines = columns(&rows, &|_| true);
        lines.extend(gaps.iter().map(|gap| format!("Gap: {gap}")));
        lines.extend(untimed.iter().map(|stretch| format!("No times: {stretch}")));
        lines.extend(holes.iter().map(|hole| format!("Damage: {hole}")));
        ctl.say(lines.join("\n") + "\n")?;
    }
    if let Some(time) = unlisted {
        ctl.warn(&format!(
            "The segments before {time} were not listed, and count as complete: give --all to list \
             them"
        ));
    }
    warn(ctl, &catalog, now_ms);
    match (spans.is_empty(), holes.is_empty()) {
        (true, _) => Err(no_base(&place)),
        (false, false) => Err(CtlError::new(ERROR, "")),
        (false, true) => Ok(()),
    }
}

fn no_base(place: &str) -> CtlError {
    let remedy = format!("check --archive, which is {place}, and the log of `backup run`");
    format!("the archive has no base yet: {remedy}").into()
}

/// The holes that a second listing shows too. Segments arrive out of order, and are deleted or
/// merged during a listing. The catalog becomes that listing.
fn lasting_holes(
    archive: &dyn Archive,
    catalog: &mut Catalog,
) -> Result<Vec<String>, ArchiveError> {
    let seen = catalog.holes();
    if seen.is_empty() {
        return Ok(Vec::new());
    }
    let is_written = Clock::unix_ms().saturating_sub(catalog.end().time_ms) < FRESH_MS;
    pause(if is_written { UPLOAD_TIME } else { Duration::ZERO });
    *catalog = catalog.list_again(archive, Clock::unix_ms())?;
    let lasting =
        catalog.holes().into_iter().filter(|hole| seen.iter().any(|it| it.before == hole.before));
    Ok(lasting.map(|hole| hole.to_string()).collect())
}

fn warn(ctl: &mut Ctl<'_>, catalog: &Catalog, now_ms: u64) {
    if let Some((count, name)) = &catalog.foreign {
        let name = escaped(name.as_bytes());
        ctl.warn(&format!("Names that are no part of the backup: {count}, such as {name}"));
    }
    let age_ms = catalog.spans().last().map(|span| now_ms.saturating_sub(span.to.time_ms));
    if let Some(age) = age_ms.filter(|age_ms| *age_ms > FRESH_MS).map(rough_time) {
        ctl.warn(&format!(
            "Warning: the newest state is {age} old: see whether `backup run` runs."
        ));
    }
}

/// A sentence for each gap, also for one that has not ended.
fn gaps(catalog: &Catalog) -> Vec<String> {
    let tell = |(from, to)| format!("nothing between {} and {}", exact_time(from), exact_time(to));
    let mut gaps: Vec<String> = catalog.gaps().into_iter().map(tell).collect();
    let reached_ms = catalog.spans().last().map(|span| span.to.time_ms);
    gaps.extend(catalog.unbased().zip(reached_ms).map(|(timeline, since_ms)| {
        format!("nothing after {}: timeline {timeline} has no base yet", exact_time(since_ms))
    }));
    gaps
}

/// A sentence for each stretch that only `--revision` can restore.
fn untimed(catalog: &Catalog) -> Vec<String> {
    let stretches = catalog.spans().into_iter().flat_map(|span| catalog.untimed(&span));
    let tell = |[from, to]: [crate::backup::TimeMark; 2]| {
        let [since, until] = [from, to].map(|mark| exact_time(mark.time_ms));
        let (first, last) = (from.revision + 1, to.revision);
        format!("between {since} and {until} only --revision works, with {first} to {last}")
    };
    stretches.map(tell).collect()
}

fn cells(span: &Span, now_ms: u64) -> Vec<String> {
    let ago = |time_ms: u64| format!("{} ago", rough_time(now_ms.saturating_sub(time_ms)));
    let [from, to] = [span.from, span.to].map(|mark| units::count(mark.revision.cast_unsigned()));
    vec![
        span.timeline.to_string(),
        format!("{from}-{to}"),
        ago(span.from.time_ms),
        ago(span.to.time_ms),
        units::bytes(span.bytes as f64),
        span.verified_ms.map_or("not yet".to_owned(), ago),
    ]
}

fn json_of(span: &Span) -> serde_json::Value {
    json!({
        "timeline": span.timeline.to_string(),
        "first_revision": span.from.revision,
        "last_revision": span.to.revision,
        "from": exact_time(span.from.time_ms),
        "to": exact_time(span.to.time_ms),
        "bytes": span.bytes,
        "verified": span.verified_ms.map(exact_time),
    })
}

fn verify(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = ctl.args.expect::<0>("backup verify accepts no arguments")?;
    let (storage, progress) = (open_storage(&ctl.args, false)?, StageProgress::new());
    let (now_ms, add) = (Clock::unix_ms(), |bytes| progress.add(bytes));
    let (mut catalog, reader) = (Catalog::whole(&*storage.archive, now_ms)?, storage.reader(&add));
    let holes = lasting_holes(&*storage.archive, &mut catalog)?;
    let ((objects, bytes), unfinished) = (catalog.size(), |why| format!("cannot finish: {why}"));
    // A replay ends at its first problem. This pass finds them all.
    progress.begin("reading all objects", bytes);
    let mut found = reader.check_objects(&catalog).map_err(unfinished)?;
    progress.begin("replaying the changes", bytes.saturating_mul(2));
    found.extend(reader.check_replays(&catalog).map_err(unfinished)?);
    progress.with_line(|line| line.end());
    warn(ctl, &catalog, now_ms);
    if catalog.spans().is_empty() {
        return Err(no_base(&storage.place));
    }
    let tell = |why: &ArchiveError| match why.fault {
        ArchiveFault::NoKey => format!("Not read: {why}\n"),
        _ => format!("Damage: {why}\n"),
    };
    let holes = holes.iter().map(|hole| format!("Damage: {hole}\n"));
    let problems: BTreeSet<String> = found.iter().map(tell).chain(holes).collect();
    let gaps = gaps(&catalog).into_iter().map(|gap| format!("Gap: {gap}\n"));
    ctl.say(gaps.chain(problems.iter().cloned()).collect::<String>())?;
    if !problems.is_empty() {
        let why = "from each of these places up to the next base, a restore needs another copy";
        return Err(why.to_owned().into());
    }
    ctl.say(format!(
        "{} objects of {} are intact\n",
        units::count(objects),
        units::bytes(bytes as f64)
    ))
}
