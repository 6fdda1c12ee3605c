//! The changes of some keys with their times, and the revision before each deletion.
//!
//! A deletion's record does not say what was deleted, or why. So the journal begins with a base,
//! and reads every change after it. Where the archive has a gap or damage, it goes on with the next
//! base, and compares the keys on both sides.
//!
//! Invariants:
//! - A line never has a value.
//! - A suggested revision can be restored, and has the spec that each key of its line last had.
//!
//! Tests: tests.rs.

mod causes;
mod lines;
mod releases;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::VecDeque;

use causes::{DeletionCauses, ExplainedChange};
use lines::OpenLines;
pub use lines::{ChangeKind, JournalLine, Suggestion};

use super::KeySelection;
use super::hints::SelectionHints;
use crate::backup::replay::ReplayVisitor;
use crate::backup::{ArchiveError, ArchiveReader, Catalog, Object, Span, TimeMark, Timeline};
use crate::base::record::Record;

/// The journal begins at least so long before its period, to see the start of deletions in it.
const LOOK_BACK_MS: u64 = 600_000;

/// Changes that wait until a suspicion is settled. With more, it counts as refuted.
const HELD_MAX: usize = 200_000;

enum HeldEvent {
    Change(ExplainedChange),
    Mark(TimeMark),
}

/// What the operator is told.
#[derive(Debug)]
pub enum JournalEvent {
    /// The lines that follow are of this span.
    Span(Span),
    Line(JournalLine),
    /// An object cannot be read.
    Damage(ArchiveError),
    /// The changes between a state and a later time are missing.
    Gap(Timeline, TimeMark, u64),
}

/// Gets each event with the selection, which has the names of keys. False stops the journal.
type JournalListener<'l> = dyn FnMut(&KeySelection, JournalEvent) -> bool + 'l;

pub struct Journal<'j> {
    selection: KeySelection,
    since_ms: u64,
    tell: &'j mut JournalListener<'j>,
    is_stopped: bool,
    hints: SelectionHints,
    held: VecDeque<HeldEvent>,
    lines: OpenLines,
    /// What is known at the end of the changes so far.
    causes: Option<DeletionCauses>,
}

impl<'j> Journal<'j> {
    /// With `is_brief`, bursts are summed up and routine deletions are only counted.
    pub fn new(
        selection: KeySelection,
        since_ms: u64,
        only_deletions: bool,
        is_brief: bool,
        tell: &'j mut JournalListener<'j>,
    ) -> Journal<'j> {
        let lines = OpenLines::new(since_ms, only_deletions, is_brief);
        let (hints, held) = Default::default();
        Journal { selection, since_ms, tell, is_stopped: false, hints, held, lines, causes: None }
    }

    /// The spans that a journal reads. If its period begins in a gap, the first is the one before.
    #[must_use]
    pub fn spans(catalog: &Catalog, since_ms: u64) -> Vec<Span> {
        let mut spans = catalog.spans();
        let first = spans.iter().position(|span| span.to.time_ms >= since_ms);
        let begins_in_gap = |at: usize| spans[at..].iter().all(|span| span.from.time_ms > since_ms);
        let first = first.map(|at| at.saturating_sub(usize::from(begins_in_gap(at))));
        spans.split_off(first.unwrap_or(spans.len()))
    }

    /// Tells the changes of the period.
    ///
    /// # Errors
    /// The archive is unavailable, its last changes cannot be read, or the listener has stopped.
    pub fn read(
        &mut self,
        reader: &ArchiveReader<'_>,
        catalog: &mut Catalog,
    ) -> Result<(), ArchiveError> {
        let mut outcome = Ok(());
        for span in Journal::spans(catalog, self.since_ms) {
            self.say(JournalEvent::Span(span));
            let within = |base: &&Object| (span.from..=span.to).contains(&base.mark);
            let mut bases =
                Vec::from_iter(catalog.bases(span.timeline).iter().filter(within).copied());
            // If the best base is damaged, the earlier ones are tried before the later ones.
            let best = bases.iter().rposition(|it| it.mark.time_ms + LOOK_BACK_MS < self.since_ms);
            bases[..best.map_or(0, |at| at + 1)].reverse();
            for base in bases {
                let known = self.causes.as_ref().filter(|it| it.timeline == span.timeline);
                if known.is_some_and(|it| it.reached.revision >= base.mark.revision) {
                    continue;
                }
                outcome = self.read_from(reader, catalog, &base, span.to);
                match &outcome {
                    Ok(()) => break,
                    Err(why) if why.is_of_object() => self.say(JournalEvent::Damage(why.clone())),
                    Err(_) => return outcome,
                }
            }
        }
        outcome
    }

    fn read_from(
        &mut self,
        reader: &ArchiveReader<'_>,
        catalog: &mut Catalog,
        base: &Object,
        end: TimeMark,
    ) -> Result<(), ArchiveError> {
        let mut causes = DeletionCauses::new(base.timeline, base.mark);
        reader.each_of_base(base, &reader.base(base)?, &mut |record| {
            self.load(&mut causes, record);
            Ok(())
        })?;
        self.begin(causes);
        let route = reader.route(catalog, base, end.revision, u64::MAX)?;
        let idle_ms = self.since_ms.saturating_sub(LOOK_BACK_MS)..u64::MAX;
        let this = RefCell::new(&mut *self);
        let segment = &mut |segment: &Object, _| this.borrow_mut().pass(segment.mark);
        let record = &mut |record: &Record| {
            this.borrow_mut().add(record);
            if this.borrow().is_stopped { Err("the output is closed".to_owned()) } else { Ok(()) }
        };
        let visitor = &mut ReplayVisitor { is_wanted: &|_| true, idle_ms, segment, record };
        let outcome = reader.replay_after(base.mark.revision, &route, visitor);
        self.end(outcome.is_ok().then_some(end));
        outcome
    }

    /// Whether a key is selected, and whether its changes may explain those of one that is.
    fn see(&mut self, key: &[u8]) -> (bool, bool) {
        let (is_selected, it) = (self.selection.has(key), self.selection.registry.parse(key));
        self.hints.see(&self.selection, key, is_selected);
        (is_selected, is_selected || self.selection.is_related(it) || it.release_record().is_some())
    }

    fn load(&mut self, causes: &mut DeletionCauses, record: &Record) {
        if let (_, true) = self.see(record.key()) {
            causes.load(&mut self.selection.registry, record);
        }
    }

    /// Goes on from a base.
    fn begin(&mut self, mut causes: DeletionCauses) {
        let base = causes.reached;
        // Two backup processes may have kept timelines side by side.
        let earlier = self.causes.take().filter(|it| it.reached.time_ms <= base.time_ms);
        if let Some(earlier) = earlier.as_ref().filter(|_| base.time_ms >= self.since_ms) {
            self.say(JournalEvent::Gap(earlier.timeline, earlier.reached, base.time_ms));
        }
        self.lines.begin(causes.timeline, base);
        for change in causes.continue_after(&self.selection.registry, earlier.as_ref()) {
            if self.selection.has(&change.key) {
                self.lines.add(&self.selection, change);
            }
        }
        self.causes = Some(causes);
        self.pass(base);
    }

    fn add(&mut self, record: &Record) {
        let (is_selected, is_tracked) = self.see(record.key());
        let causes = self.causes.as_mut().expect("a base was read");
        causes.reached.revision = record.revision.0;
        if is_tracked {
            let change = causes.apply(&mut self.selection.registry, record);
            if is_selected && (change.onset.is_some() || !self.lines.only_deletions) {
                self.held.push_back(HeldEvent::Change(change));
            }
        }
    }

    /// The cluster had reached a revision by a time.
    fn pass(&mut self, mark: TimeMark) {
        let causes = self.causes.as_mut().expect("a base was read");
        causes.reached.time_ms = mark.time_ms;
        causes.releases.pass(mark.time_ms);
        self.held.push_back(HeldEvent::Mark(mark));
        self.flush(HELD_MAX);
    }

    /// `end` is the end of the span, if it was reached.
    fn end(&mut self, end: Option<TimeMark>) {
        let reached = self.causes.as_ref().expect("a base was read").reached;
        self.pass(end.unwrap_or(reached));
        self.flush(0);
        self.lines.close_bursts();
        self.flush(0);
    }

    /// Tells the lines that are ready. No more than so many events go on waiting.
    fn flush(&mut self, held_max: usize) {
        let causes = self.causes.as_ref().expect("a base was read");
        while let Some(event) = self.held.pop_front() {
            match event {
                HeldEvent::Mark(mark) => self.lines.pass(mark),
                HeldEvent::Change(mut change) => {
                    let suspicion = change.onset.as_ref().and_then(|onset| onset.suspicion);
                    let is_open = |it| causes.releases.is_open(it, causes.reached.time_ms);
                    if suspicion.is_some_and(is_open) && self.held.len() < held_max {
                        self.held.push_front(HeldEvent::Change(change));
                        break;
                    }
                    let confirmed = suspicion.and_then(|it| causes.releases.confirmed(it));
                    change.onset = confirmed.cloned().or(change.onset);
                    self.lines.add(&self.selection, change);
                }
            }
        }
        while let Some(line) = self.lines.take_line() {
            self.say(JournalEvent::Line(line));
        }
    }

    fn say(&mut self, event: JournalEvent) {
        self.is_stopped = self.is_stopped || !(self.tell)(&self.selection, event);
    }

    /// The routine deletions that have no line. For each resource: their number, also in words.
    #[must_use]
    pub fn folded(&self) -> Vec<(usize, String)> {
        let (folded, registry) = (self.lines.folded.iter(), &self.selection.registry);
        folded.map(|(resource, count)| (*count, registry.counted(resource, *count))).collect()
    }

    /// What the operator may have meant instead of the selection.
    #[must_use]
    pub fn hints(&self) -> Vec<String> {
        self.causes.iter().flat_map(|_| self.hints.texts(&self.selection)).collect()
    }

    /// The last state that was read.
    #[must_use]
    pub fn reached(&self) -> Option<(Timeline, TimeMark)> {
        self.causes.as_ref().map(|causes| (causes.timeline, causes.reached))
    }
}
