//! Gives changes their times, folds away routine deletions, and sums up bursts.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::causes::ExplainedChange;
use crate::backup::run::STEADY_MS;
use crate::backup::undo::KeySelection;
use crate::backup::undo::registry::{DEFINITIONS, NAMESPACES};
use crate::backup::{TimeMark, Timeline};

/// So many deletions are a burst.
const BURST_KEYS_MIN: usize = 5;
/// The longest pause between two deletions of a burst: if they have different causes, and if they
/// have the same.
const BURST_PAUSE_MS: (u64, u64) = (2_500, 10_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeKind {
    Created,
    Updated,
    /// The update that has begun the deletion of a Kubernetes object.
    Terminating,
    Deleted,
}

/// The state from which an undelete brings back what was deleted, or why none is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suggestion {
    /// The revision before the deletion began.
    Exact(Timeline, i64),
    /// The last revision before the gap in which the deletion began.
    LastKnown(Timeline, i64),
    /// Encryption hides which update has begun the deletion.
    Encrypted,
    /// The deletion has begun before the first base that was read.
    BeganEarlier,
    /// No owner of the object is there, and the deletion of none was seen.
    OwnerUnseen,
}

impl Suggestion {
    pub(super) fn is_exact(self) -> bool {
        matches!(self, Suggestion::Exact(..))
    }
}

/// One change, or a burst of deletions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalLine {
    /// The first change had happened by then.
    pub time_ms: u64,
    /// It may have happened much earlier, while no runner was watching.
    pub is_untimed: bool,
    pub timeline: Timeline,
    /// Of the first change and of the last. For changes in a gap both are the one after it.
    pub revisions: (i64, i64),
    pub suggestion: Option<Suggestion>,
    pub kind: ChangeKind,
    /// The first key.
    pub key: Bytes,
    /// The other key whose deletion has taken all of the line's keys along.
    pub cause: Option<Bytes>,
    /// The namespace of all of the line's keys, or else empty.
    pub namespace: String,
    pub value_bytes: usize,
    /// Of a burst, by resource: the number of keys, and the first one.
    pub burst: BTreeMap<String, (usize, Bytes)>,
}

/// A line before it is known whether it is a part of a burst.
struct PendingLine {
    line: JournalLine,
    resource: String,
    /// Only lines of one group can be a burst: their kind, whether they are routine, and the
    /// namespace of their cause.
    group: (ChangeKind, bool, String),
    onset: i64,
    specified: i64,
    is_folded: bool,
}

struct OpenBurst {
    /// The first few, each with its place among all lines.
    first: Vec<(u64, JournalLine)>,
    sum: JournalLine,
    onset: i64,
    last_ms: u64,
}

pub(super) struct OpenLines {
    since_ms: u64,
    pub(super) only_deletions: bool,
    is_brief: bool,
    timeline: Timeline,
    mark: TimeMark,
    untimed: Vec<PendingLine>,
    bursts: BTreeMap<(ChangeKind, bool, String), OpenBurst>,
    /// By their places. They wait for the bursts that have begun before them.
    finished: BTreeMap<u64, JournalLine>,
    places: u64,
    /// The routine deletions, by resource.
    pub(super) folded: BTreeMap<String, usize>,
}

impl OpenLines {
    pub(super) fn new(since_ms: u64, only_deletions: bool, is_brief: bool) -> OpenLines {
        let (timeline, mark, untimed, bursts, finished, places, folded) = Default::default();
        OpenLines {
            since_ms,
            only_deletions,
            is_brief,
            timeline,
            mark,
            untimed,
            bursts,
            finished,
            places,
            folded,
        }
    }

    /// The next changes follow this state.
    pub(super) fn begin(&mut self, timeline: Timeline, mark: TimeMark) {
        (self.timeline, self.mark) = (timeline, mark);
    }

    /// Takes the change of a selected key.
    pub(super) fn add(&mut self, selection: &KeySelection, change: ExplainedChange) {
        let ExplainedChange { key, revision, kind, onset, is_routine, .. } = change;
        let (it, is_narrow) = (selection.registry.parse(&key), selection.is_narrow());
        let cause = onset.as_ref().map(|it| it.root.clone()).filter(|root| *root != key);
        let is_hidden = is_routine && self.is_brief && !is_narrow;
        let is_shown = match kind {
            _ if !self.only_deletions => true,
            ChangeKind::Created => false,
            ChangeKind::Updated => {
                onset.is_some() && (is_narrow || [DEFINITIONS, NAMESPACES].contains(&it.resource))
            }
            // The line of its cause says enough.
            ChangeKind::Terminating => {
                !is_hidden && cause.as_ref().is_none_or(|it| !selection.has(it))
            }
            ChangeKind::Deleted => true,
        };
        if !is_shown {
            return;
        }
        let suggestion = onset.as_ref().map(|onset| onset.suggestion);
        let home = selection.registry.parse(cause.as_ref().unwrap_or(&key)).home().to_owned();
        let line = JournalLine {
            time_ms: 0,
            is_untimed: change.is_in_gap,
            timeline: self.timeline,
            revisions: (revision, revision),
            suggestion,
            kind,
            key: key.clone(),
            cause,
            namespace: it.home().to_owned(),
            value_bytes: change.value_bytes,
            burst: BTreeMap::new(),
        };
        self.untimed.push(PendingLine {
            line,
            resource: it.resource.to_owned(),
            group: (kind, is_routine, home),
            onset: onset.map_or(revision, |onset| onset.revision),
            specified: change.specified,
            is_folded: is_hidden && self.only_deletions,
        });
    }

    /// The cluster had reached a revision by a time.
    pub(super) fn pass(&mut self, mark: TimeMark) {
        let is_untimed = mark.time_ms > std::mem::replace(&mut self.mark, mark).time_ms + STEADY_MS;
        self.close(|burst| mark.time_ms > burst.last_ms + BURST_PAUSE_MS.1);
        let passed = self.untimed.partition_point(|it| it.line.revisions.0 <= mark.revision);
        let later = self.untimed.split_off(passed);
        for mut pending in std::mem::replace(&mut self.untimed, later) {
            pending.line.time_ms = mark.time_ms;
            pending.line.is_untimed |= is_untimed;
            if mark.time_ms >= self.since_ms {
                self.place(pending);
            }
        }
    }

    fn place(&mut self, pending: PendingLine) {
        if pending.is_folded {
            *self.folded.entry(pending.resource).or_default() += 1;
            return;
        }
        self.places += 1;
        let is_deletion = pending.line.kind == ChangeKind::Deleted
            || pending.line.kind == ChangeKind::Terminating && self.only_deletions;
        if !is_deletion || !self.is_brief {
            // All changes would be too many to wait for a burst.
            let only_deletions = self.only_deletions;
            self.close(|_| !only_deletions);
            self.finished.insert(self.places, pending.line);
            return;
        }
        if self.bursts.get(&pending.group).is_some_and(|burst| !burst.takes(&pending)) {
            let ended = self.bursts.remove(&pending.group);
            self.finished.extend(ended.into_iter().flat_map(OpenBurst::lines));
        }
        let PendingLine { line, resource, group, onset, .. } = pending;
        let new = || OpenBurst { first: Vec::new(), sum: line.clone(), onset, last_ms: 0 };
        self.bursts.entry(group).or_insert_with(new).add(self.places, resource, &line);
    }

    fn close(&mut self, is_over: impl Fn(&OpenBurst) -> bool) {
        let (over, open): (BTreeMap<_, _>, _) =
            std::mem::take(&mut self.bursts).into_iter().partition(|(_, burst)| is_over(burst));
        self.bursts = open;
        self.finished.extend(over.into_values().flat_map(OpenBurst::lines));
    }

    pub(super) fn close_bursts(&mut self) {
        self.close(|_| true);
    }

    /// The next line that is ready.
    pub(super) fn take_line(&mut self) -> Option<JournalLine> {
        let next = self.finished.first_entry()?;
        let is_ready = self.bursts.values().all(|burst| burst.first[0].0 > *next.key());
        is_ready.then(|| next.remove())
    }
}

impl OpenBurst {
    /// Whether the burst's suggestion is right for another deletion too.
    fn takes(&self, next: &PendingLine) -> bool {
        let is_exact = |line: &JournalLine| line.suggestion.is_some_and(Suggestion::is_exact);
        next.line.suggestion == self.sum.suggestion
            || is_exact(&next.line)
                && is_exact(&self.sum)
                && (next.specified + 1..next.onset).contains(&self.onset)
                && next.line.time_ms <= self.last_ms + BURST_PAUSE_MS.0
    }

    fn add(&mut self, place: u64, resource: String, line: &JournalLine) {
        let sum = &mut self.sum;
        sum.burst.entry(resource).or_insert_with(|| (0, line.key.clone())).0 += 1;
        (sum.revisions.1, self.last_ms) = (line.revisions.1, line.time_ms);
        if sum.cause.as_ref() != Some(line.cause.as_ref().unwrap_or(&line.key)) {
            sum.cause = None;
        }
        if sum.namespace != line.namespace {
            sum.namespace.clear();
        }
        self.first.extend((self.first.len() < BURST_KEYS_MIN).then(|| (place, line.clone())));
    }

    fn lines(self) -> Vec<(u64, JournalLine)> {
        if self.first.len() < BURST_KEYS_MIN {
            self.first
        } else {
            vec![(self.first[0].0, self.sum)]
        }
    }
}
