//! `backup status` and `backup verify`: what an archive can restore, by its names and by its bytes.

use std::collections::BTreeSet;

use serde_json::json;

use super::{
    ARCHIVE, KEY_FILE, NO_ENCRYPTION, S3_ENDPOINT, S3_ROLE, SCRATCH, StageProgress, Storage,
    exact_time, open_archive,
};
use crate::backup::{Catalog, Object, ObjectKind, Replayer, Span};
use crate::cli::ctl::insight::{columns, escaped, wants_json};
use crate::cli::ctl::{Ctl, CtlCommand, CtlError, ERROR};
use crate::cli::units;
use crate::runtime::clock::Clock;

pub(super) const STATUS: CtlCommand = CtlCommand {
    name: "backup status",
    words: "",
    about: "Shows which revisions and times the archive holds, and its gaps. It reads only names, \
            and so needs no key.",
    flags: &[ARCHIVE, KEY_FILE, NO_ENCRYPTION, S3_ENDPOINT, S3_ROLE],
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

const NO_BASE: &str = "the archive has no base yet: check --archive, and the log of `backup run`";

fn status(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = ctl.args.expect::<0>("backup status accepts no arguments")?;
    let (is_json, catalog) = (wants_json(ctl)?, Catalog::read(&*open_archive(&ctl.args, false)?)?);
    let (spans, now_ms) = (catalog.spans(), Clock::unix_ms());
    let (gaps, holes) = (gaps(&catalog, &spans), catalog.holes());
    if is_json {
        let spans: Vec<_> = spans.iter().map(json_of).collect();
        ctl.say(format!("{}\n", json!({"spans": spans, "gaps": gaps, "missing": holes})))?;
    } else if !spans.is_empty() {
        let head =
            ["TIMELINE", "REVISIONS", "FROM", "TO", "SIZE", "VERIFIED"].map(String::from).into();
        let rows: Vec<_> =
            [head].into_iter().chain(spans.iter().map(|it| cells(it, now_ms))).collect();
        let mut lines = columns(&rows, &|_| true);
        lines.extend(gaps.iter().map(|gap| format!("Gap: {gap}")));
        lines.extend(holes.iter().map(|hole| format!("Damage: {hole}")));
        ctl.say(lines.join("\n") + "\n")?;
    }
    warn_of_foreign(ctl, &catalog);
    match (spans.is_empty(), holes.is_empty()) {
        (true, _) => Err(NO_BASE.to_owned().into()),
        (false, false) => Err(CtlError::new(ERROR, "")),
        (false, true) => Ok(()),
    }
}

fn warn_of_foreign(ctl: &mut Ctl<'_>, catalog: &Catalog) {
    if let Some((count, name)) = &catalog.foreign {
        let name = escaped(name.as_bytes());
        ctl.warn(&format!("Names that are no part of the backup: {count}, such as {name}"));
    }
}

/// From when to when no state can be restored.
pub(super) fn gaps_between(spans: &[Span]) -> Vec<(u64, u64)> {
    let (mut gaps, mut reached_ms) = (Vec::new(), None);
    for Span { from, to, .. } in spans {
        gaps.extend(reached_ms.map(|since_ms| (since_ms, from.time_ms)).filter(|it| it.0 < it.1));
        reached_ms = reached_ms.max(Some(to.time_ms));
    }
    gaps
}

/// A sentence for each gap, also for one that has not ended.
fn gaps(catalog: &Catalog, spans: &[Span]) -> Vec<String> {
    let tell = |(from, to)| format!("nothing between {} and {}", exact_time(from), exact_time(to));
    let mut gaps: Vec<String> = gaps_between(spans).into_iter().map(tell).collect();
    let reached_ms = spans.iter().map(|span| span.to.time_ms).max();
    let newest =
        catalog.newest().filter(|last| catalog.bases(last.timeline).is_empty()).zip(reached_ms);
    gaps.extend(newest.map(|(last, since_ms)| {
        format!(
            "nothing after {}: timeline {} has no base yet",
            exact_time(since_ms),
            last.timeline
        )
    }));
    gaps
}

fn cells(span: &Span, now_ms: u64) -> Vec<String> {
    let ago = |time_ms: u64| match now_ms.saturating_sub(time_ms) / 1_000 {
        seconds @ ..120 => format!("{seconds} s ago"),
        seconds @ ..7_200 => format!("{} minutes ago", seconds / 60),
        seconds @ ..172_800 => format!("{} hours ago", seconds / 3_600),
        seconds => format!("{} days ago", seconds / 86_400),
    };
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

/// Reads a base, and compares it with the one before it and the changes between them.
pub(super) fn verify_base(
    replayer: &Replayer<'_>,
    catalog: &Catalog,
    base: &Object,
) -> Result<(), String> {
    let (bases, revision) = (catalog.bases(base.timeline), base.mark.revision);
    let place =
        bases.iter().position(|it| it == base).ok_or_else(|| format!("{base} is missing"))?;
    let own = replayer.digest(&catalog.plan_from(base, revision)?)?;
    let Some(before) = bases[..place].last() else { return Ok(()) };
    match replayer.digest(&catalog.plan_from(before, revision)?)? {
        replayed if replayed == own => Ok(()),
        (keys, _) => Err(format!(
            "{base} has {} keys, and {before} with its changes gives {keys} others",
            own.0
        )),
    }
}

fn verify(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = ctl.args.expect::<0>("backup verify accepts no arguments")?;
    let (storage, progress) = (Storage::open(&ctl.args, false)?, StageProgress::new());
    let (catalog, add) = (storage.catalog()?, |bytes| progress.add(bytes));
    let (spans, replayer) = (catalog.spans(), storage.replayer(&add));
    let mut problems: BTreeSet<String> = catalog.holes().into_iter().collect();
    let bases = || catalog.objects().filter(|object| object.kind == ObjectKind::Base);
    let bytes =
        |objects: &mut dyn Iterator<Item = &Object>| objects.map(|it| it.bytes).sum::<u64>();
    // A replay ends at its first problem. This pass finds them all.
    progress.begin("reading all objects", bytes(&mut catalog.objects()));
    problems.extend(catalog.objects().filter_map(|object| replayer.check(object).err()));
    progress.begin("replaying the changes", bytes(&mut catalog.objects().chain(bases())));
    problems.extend(bases().filter_map(|base| verify_base(&replayer, &catalog, base).err()));
    for Span { timeline, to, .. } in &spans {
        let last = catalog.bases(*timeline).iter().rfind(|base| base.mark.revision <= to.revision);
        let plan = catalog.plan_from(last.expect("a span has a base"), to.revision);
        problems.extend(plan.and_then(|plan| replayer.digest(&plan)).err());
    }
    progress.with_line(|line| line.end());
    warn_of_foreign(ctl, &catalog);
    if spans.is_empty() {
        return Err(NO_BASE.to_owned().into());
    }
    let gaps = gaps(&catalog, &spans).into_iter().map(|gap| format!("Gap: {gap}\n"));
    ctl.say(gaps.chain(problems.iter().map(|it| format!("Damage: {it}\n"))).collect::<String>())?;
    if !problems.is_empty() {
        return Err("the revisions from each damaged place up to the next base cannot be restored"
            .to_owned()
            .into());
    }
    let (objects, bytes) = (catalog.objects().count() as u64, bytes(&mut catalog.objects()));
    ctl.say(format!(
        "{} objects of {} are intact\n",
        units::count(objects),
        units::bytes(bytes as f64)
    ))
}
