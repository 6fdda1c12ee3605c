//! `backup log`: the changes of some keys, and the revision before each deletion.

use std::collections::BTreeMap;

use serde_json::json;

use super::{ALL_NAMESPACES, NAMESPACE, PREFIX, REGISTRY, by_frequency, keys, selection_of};
use crate::backup::undo::{
    ChangeKind, Journal, JournalEvent, JournalLine, KeySelection, Suggestion,
};
use crate::backup::{ArchiveError, ArchiveFault, Catalog, FRESH_MS, Span, Timeline, exact_time};
use crate::cli::ctl::backup::{
    ARCHIVE, KEY_FILE, NO_ENCRYPTION, S3_ENDPOINT, S3_ROLE, SCRATCH, StageProgress, length_ms,
    open_storage,
};
use crate::cli::ctl::insight::{escaped, wants_json};
use crate::cli::ctl::{Ctl, CtlCommand, CtlError};
use crate::console::flag::flag;
use crate::runtime::clock::Clock;

const HEAD: &str = "TIME                  REVISION       CHANGE        SIZE  KEY\n";

pub(in crate::cli::ctl::backup) const LOG: CtlCommand = CtlCommand {
    name: "backup log",
    words: "[KIND[/NAME]... | KEY]",
    about: "Lists the changes of objects, a namespace, a key or a prefix, without their values. \
            With --deletions and nothing else, it lists what was deleted in the whole cluster.",
    flags: &[
        ARCHIVE,
        KEY_FILE,
        NO_ENCRYPTION,
        PREFIX,
        NAMESPACE,
        ALL_NAMESPACES,
        flag("since", "1d", "how far back to look"),
        flag("deletions", "false", "only deletions, and the updates that began them"),
        flag("each", "false", "a line for each deletion, also for bursts and routine ones"),
        REGISTRY,
        SCRATCH,
        S3_ENDPOINT,
        S3_ROLE,
    ],
    run: log,
};

/// Turns a journal's events into text.
struct JournalPrinter<'p, 's> {
    ctl: &'p mut Ctl<'s>,
    is_json: bool,
    /// All spans of the archive.
    spans: Vec<Span>,
    names_spans: bool,
    lines: usize,
    closed: Option<CtlError>,
}

fn log(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let (args, now_ms) = (ctl.args.clone(), Clock::unix_ms());
    let is_narrowed = !args.words.is_empty()
        || !args.text("namespace").is_empty()
        || args.is_on("all-namespaces")
        || args.is_on("prefix");
    let selection = match args.is_on("deletions") && !is_narrowed {
        true => KeySelection::everything(args.text("etcd-prefix")),
        false => selection_of(&args, false)?,
    };
    let (is_json, since_ms) = (wants_json(ctl)?, now_ms.saturating_sub(length_ms(&args, "since")?));
    let (storage, progress) = (open_storage(&args, false)?, StageProgress::new());
    let mut catalog = Catalog::recent(&*storage.archive, now_ms)?;
    while catalog.unlisted_before_ms() > Some(since_ms) && catalog.list_older(&*storage.archive)? {}
    let (spans, names_spans) = (catalog.spans(), Journal::spans(&catalog, since_ms).len() > 1);
    let mut printer = JournalPrinter { ctl, is_json, spans, names_spans, lines: 0, closed: None };
    let tell = &mut |selection: &KeySelection, event: JournalEvent| {
        progress.with_line(|line| line.end());
        if let JournalEvent::Span(span) = &event {
            progress.begin("reading the changes", span.bytes);
        }
        printer.print(selection, event).map_err(|why| printer.closed = Some(why)).is_ok()
    };
    let (only_deletions, is_brief) = (args.is_on("deletions"), !args.is_on("each"));
    let mut journal = Journal::new(selection, since_ms, only_deletions, is_brief, tell);
    let outcome = journal.read(&storage.reader(&|bytes| progress.add(bytes)), &mut catalog);
    let (folded, hints, reached) = (journal.folded(), journal.hints(), journal.reached());
    progress.with_line(|line| line.end());
    printer.closed.take().map_or(Ok(()), Err)?;
    if !folded.is_empty() {
        let counts = by_frequency(folded.iter().cloned());
        printer.ctl.warn(&format!("Routine deletions, which --each lists: {counts}"));
    }
    let last = reached.map(|(timeline, mark)| printer.flags(timeline, mark.revision));
    outcome.map_err(|why| with_last_state(why, last))?;
    if !printer.warn_of_last_hole(&catalog) {
        printer.conclude(since_ms, now_ms, !folded.is_empty());
    }
    hints.iter().for_each(|hint| ctl.warn(hint));
    Ok(())
}

fn with_last_state(why: ArchiveError, last: Option<String>) -> String {
    match (why.fault, last) {
        (ArchiveFault::Damaged | ArchiveFault::Missing, Some(flags)) => {
            format!(
                "the changes after {flags} cannot be read. `backup undelete` can use that state"
            )
        }
        _ => why.text,
    }
}

impl JournalPrinter<'_, '_> {
    fn print(&mut self, selection: &KeySelection, event: JournalEvent) -> Result<(), CtlError> {
        match event {
            JournalEvent::Span(span) if self.names_spans && !self.is_json => {
                let from = exact_time(span.from.time_ms);
                self.ctl.say(format!("Timeline {}, from {from}\n", span.timeline))?;
            }
            JournalEvent::Span(_) => {}
            JournalEvent::Damage(why) => self.ctl.warn(&format!("Warning: {why}.")),
            JournalEvent::Gap(timeline, last, until_ms) => self.ctl.warn(&format!(
                "Warning: the changes from {} to {} are missing. Of this gap, the log shows only \
                 the keys that were there before it, and are gone after it. The last state before \
                 it is revision {} of timeline {timeline}.",
                exact_time(last.time_ms),
                exact_time(until_ms),
                last.revision
            )),
            JournalEvent::Line(line) => {
                let head = if self.lines == 0 && !self.is_json { HEAD } else { "" };
                let text = if self.is_json {
                    json_of(selection, &line)
                } else {
                    self.text_of(selection, &line)
                };
                self.lines += 1;
                self.ctl.say(format!("{head}{text}\n"))?;
            }
        }
        Ok(())
    }

    /// True if segments are missing after the archive's last state, and later ones are there.
    fn warn_of_last_hole(&mut self, catalog: &Catalog) -> bool {
        let Some(last) = self.spans.last().copied() else { return false };
        let end = (last.timeline, last.to.revision);
        let mut holes = catalog.holes().into_iter();
        let hole = holes.find(|it| (it.before.timeline, it.before.revisions().1) == end);
        hole.inspect(|hole| {
            let flags = self.flags(last.timeline, last.to.revision);
            self.ctl.warn(&format!(
                "Warning: {hole}. Unless it is still on its way, the log shows no later change \
                 until the next full backup. The last state before it is {flags}."
            ));
        })
        .is_some()
    }

    /// Says which part of the period the archive does not cover.
    fn conclude(&mut self, since_ms: u64, now_ms: u64, has_folded: bool) {
        let is_empty = self.lines == 0 && !has_folded;
        let begin_ms = self.spans.iter().map(|span| span.from.time_ms).min();
        if let Some(begin_ms) = begin_ms.filter(|begin_ms| is_empty && *begin_ms > since_ms) {
            let begin = exact_time(begin_ms);
            self.ctl.warn(&format!("The archive has no such change. It begins at {begin}."));
        } else if is_empty {
            let since = exact_time(since_ms);
            self.ctl.warn(&format!("The archive has no such change since {since}; see --since"));
        }
        let end_ms = self.spans.iter().map(|span| span.to.time_ms).max();
        if let Some(end_ms) = end_ms.filter(|end_ms| is_empty || end_ms + FRESH_MS < now_ms) {
            let (end, age) = (exact_time(end_ms), now_ms.saturating_sub(end_ms) / 1_000);
            self.ctl
                .warn(&format!("The archive ends at {end}, {age} s ago. It has no later changes."));
        }
    }

    /// The flags that name a state.
    fn flags(&self, timeline: Timeline, revision: i64) -> String {
        let others = || self.spans.iter().filter(|span| span.timeline != timeline);
        let is_ambiguous = others().any(|early| {
            let reaches =
                |late: &Span| late.timeline == early.timeline && late.to.revision >= revision;
            early.from.revision <= revision && others().any(reaches)
        });
        match is_ambiguous {
            true => format!("--timeline {timeline} --revision {revision}"),
            false => format!("--revision {revision}"),
        }
    }

    fn text_of(&self, selection: &KeySelection, line: &JournalLine) -> String {
        let (first, last) = line.revisions;
        // Rounded up, as the change had happened by then.
        let time = format!("{}Z", &exact_time(line.time_ms + 999)[..19]);
        let revisions = if first == last { first.to_string() } else { format!("{first}-{last}") };
        let has_size = line.kind != ChangeKind::Deleted && line.burst.is_empty();
        let size = if has_size { line.value_bytes.to_string() } else { "-".to_owned() };
        let cause = line
            .cause
            .as_ref()
            .map(|key| format!("  (with {})", selection.registry.short_name(key)));
        let what = subject_of(selection, line) + &cause.unwrap_or_default();
        let advice = match line.suggestion {
            None => String::new(),
            Some(Suggestion::Exact(timeline, revision)) => {
                format!("  (before it: {})", self.flags(timeline, revision))
            }
            Some(Suggestion::LastKnown(timeline, revision)) => {
                format!(
                    "  (in a gap; the archive last has it at {})",
                    self.flags(timeline, revision)
                )
            }
            Some(doubt) => format!("  (no revision: {})", reason_of(doubt).unwrap_or_default()),
        };
        let is_in_gap = matches!(line.suggestion, Some(Suggestion::LastKnown(..)));
        let remark = if line.is_untimed && !is_in_gap {
            "  (or earlier: the backup was not running)"
        } else {
            ""
        };
        format!(
            "{time}  {revisions:<13}  {:<11}  {size:>5}  {what}{advice}{remark}",
            name_of(line.kind)
        )
    }
}

/// The key of a line, or its burst.
fn subject_of(selection: &KeySelection, line: &JournalLine) -> String {
    let total = line.burst.values().map(|(count, _)| count).sum();
    let counts = line.burst.iter().map(|(resource, (count, key))| match count {
        1 if line.namespace.is_empty() => (1, selection.registry.name(key)),
        1 => (1, selection.registry.short_name(key)),
        _ => (*count, selection.registry.counted(resource, *count)),
    });
    match (total, escaped(line.namespace.as_bytes())) {
        (0, _) => selection.label(&line.key),
        (_, name) if name.is_empty() => format!("{}: {}", keys(total), by_frequency(counts)),
        (_, name) => format!("{} in {name}: {}", keys(total), by_frequency(counts)),
    }
}

fn reason_of(suggestion: Suggestion) -> Option<&'static str> {
    match suggestion {
        Suggestion::Exact(..) | Suggestion::LastKnown(..) => None,
        Suggestion::Encrypted => Some(
            "encryption hides which update began the deletion; choose one from the log of the \
             object or its cause",
        ),
        Suggestion::OwnerUnseen => Some(
            "its owner is encrypted, or went before the changes that were read; see the owner's \
             log",
        ),
        Suggestion::BeganEarlier => {
            Some("the deletion began before the changes that were read; try a longer --since")
        }
    }
}

fn name_of(kind: ChangeKind) -> &'static str {
    match kind {
        ChangeKind::Created => "created",
        ChangeKind::Updated => "updated",
        ChangeKind::Terminating => "terminating",
        ChangeKind::Deleted => "deleted",
    }
}

fn json_of(selection: &KeySelection, line: &JournalLine) -> String {
    let burst =
        line.burst.iter().map(|(resource, (count, _))| (escaped(resource.as_bytes()), count));
    let burst = BTreeMap::from_iter(burst);
    let before = line.suggestion.and_then(|suggestion| match suggestion {
        Suggestion::Exact(timeline, revision) | Suggestion::LastKnown(timeline, revision) => {
            Some((timeline.to_string(), revision))
        }
        Suggestion::Encrypted | Suggestion::BeganEarlier | Suggestion::OwnerUnseen => None,
    });
    let (timeline_before, revision_before) = before.unzip();
    let line = json!({
        "time": exact_time(line.time_ms),
        "time_is_exact": !line.is_untimed,
        "timeline": line.timeline.to_string(),
        "revision": line.revisions.0,
        "last_revision": line.revisions.1,
        "revision_before_deletion": revision_before,
        "timeline_before_deletion": timeline_before,
        "why_no_revision": line.suggestion.and_then(reason_of),
        "change": name_of(line.kind),
        "key": escaped(&line.key),
        "namespace": Some(&line.namespace).filter(|name| !name.is_empty()),
        "object": selection.registry.short_name(&line.key),
        "cause": line.cause.as_ref().map(|key| escaped(key)),
        "size": line.value_bytes,
        "burst": (!burst.is_empty()).then_some(burst),
    });
    line.to_string()
}
