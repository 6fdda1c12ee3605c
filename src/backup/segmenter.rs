//! Makes segments of the revisions that a watch yields, and notices when they do not continue.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::contents::{AccessState, EVENTS, RecentChanges, Segment, records_of, revision_of};
use super::name::{Object, ObjectKind, TimeMark, Timeline};
use crate::base::canary::{Canary, is_planted};
use crate::base::{Revision, Tick};
use crate::wire::mvccpb::Event;

/// A segment ends with so many bytes, with the next mark, or after so long without one.
const SEGMENT_BYTES: usize = 16 << 20;
const SEGMENT_MS: u64 = 1_500;
/// While nothing changes, a segment without changes shows that the archive is current.
const IDLE_SEGMENT_MS: u64 = 10_000;
/// Marks that wait for their revisions. With more, the oldest one is dropped.
const MARKS_MAX: usize = 4_096;
/// Revisions that a new watch repeats, to show that this is still the same history.
const RECENT_REVISIONS: usize = 64;

/// The end of a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The timeline.
    pub timeline: Timeline,
    /// The ID of the cluster.
    pub cluster: u64,
    /// The last revision.
    pub revision: i64,
    /// Of its changes, if they are known.
    pub digest: Option<u64>,
    /// The revisions up to it.
    pub recent: Option<RecentChanges>,
    /// The first revision of a segment that a runner died before it stored, while a later one was.
    pub refill_from: Option<i64>,
    /// Bytes of all changes of the timeline.
    pub changed_bytes: u64,
    /// The newest mark up to that revision.
    pub mark: TimeMark,
}

/// What a watch does not show.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    /// The cluster's revision at about that time.
    pub revision: i64,
    /// Users and roles.
    pub access: AccessState,
    /// The granted TTL of each lease.
    pub leases: BTreeMap<i64, i64>,
}

/// Changes on their way into a segment.
#[derive(Debug, Default)]
struct OpenChanges {
    events: Vec<u8>,
    leases: BTreeMap<i64, i64>,
}

impl OpenChanges {
    fn add(&mut self, events: &[Event], leases: BTreeMap<i64, i64>) {
        events.iter().for_each(|it| prost::encoding::message::encode(EVENTS, it, &mut self.events));
        self.leases.extend(leases);
    }
}

/// A watch that repeats the last revisions.
#[derive(Debug)]
struct Repetition {
    from: i64,
    digests: Vec<u64>,
    refill: OpenChanges,
}

/// The open segment.
#[derive(Debug)]
pub struct Segmenter {
    head: Head,
    writer: u32,
    /// The head with which the last segment has ended, and when.
    closed: (Head, Tick),
    changes: OpenChanges,
    /// What else the open segment has to say.
    notes: Segment,
    /// Of the last revisions.
    digests: VecDeque<u64>,
    /// Each with the time at which it was asked for.
    marks: VecDeque<(TimeMark, Tick)>,
    marked_at: Option<Tick>,
    observation: Option<Observation>,
    access: Option<AccessState>,
    leases: Option<BTreeSet<i64>>,
    repetition: Option<Repetition>,
}

fn recent_of<'d>(last: i64, digests: impl ExactSizeIterator<Item = &'d u64>) -> RecentChanges {
    let first = last + 1 - digests.len() as i64;
    let digest = digests.fold(0, |sum, digest| xxh3_64_with_seed(&digest.to_le_bytes(), sum));
    RecentChanges { first, digest }
}

impl Segmenter {
    /// Goes on after a head.
    #[must_use]
    pub fn new(head: Head, writer: u32, now: Tick) -> Segmenter {
        Segmenter {
            head,
            writer,
            closed: (head, now),
            changes: OpenChanges::default(),
            notes: Segment::default(),
            digests: VecDeque::new(),
            marks: VecDeque::new(),
            marked_at: None,
            observation: None,
            access: None,
            leases: None,
            repetition: None,
        }
    }

    /// The end of what it has taken.
    #[must_use]
    pub fn head(&self) -> Head {
        self.head
    }

    /// When the newest mark was asked for, if this process has done that.
    #[must_use]
    pub fn marked_at(&self) -> Option<Tick> {
        self.marked_at
    }

    /// Whether the cluster is known to have this history.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        self.repetition.is_none()
    }

    /// A base may know the changes of a revision that no watch has shown. And what is said of users
    /// and leases after it must not depend on what was said before.
    pub fn learn(&mut self, base: &Object, digest: Option<u64>) {
        if base.mark.revision == self.head.revision {
            self.head.digest = self.head.digest.or(digest);
        }
        (self.observation, self.access, self.leases) = (None, None, None);
    }

    /// The revision at which a new watch begins. A restore keeps the ID of a cluster, so the watch
    /// repeats the last revisions, as far as they are later than `compact`.
    ///
    /// # Errors
    /// Why the timeline ends.
    pub fn resume(&mut self, cluster: u64, newest: i64, compact: i64) -> Result<i64, String> {
        let Head { revision, recent, refill_from, .. } = self.head;
        if newest < revision {
            return Err(format!("the cluster is back at revision {newest}"));
        }
        (self.observation, self.repetition) = (None, None);
        self.marks.clear();
        if self.head.digest.is_none() {
            return match (cluster == self.head.cluster, revision > Revision::EMPTY.0) {
                (false, _) => Err("the cluster has another ID".to_owned()),
                (true, true) => Err("no change is known by which to recognize the history".into()),
                // All histories begin alike.
                (true, false) => Ok(revision + 1),
            };
        }
        // A compaction may have taken a part of its own revision. The watch shows whether there
        // was one by beginning a revision earlier.
        let firsts = recent.map(|it| it.first).into_iter().chain(refill_from);
        let from = firsts.filter(|first| (compact.max(1) + 1..=revision).contains(first)).min();
        let (digests, refill) = Default::default();
        self.repetition = Some(Repetition { from: from.unwrap_or(revision), digests, refill });
        Ok(from.map_or(revision, |from| from - 1))
    }

    /// Takes the events of one revision, and the TTLs of their leases.
    ///
    /// # Errors
    /// Why the timeline ends.
    pub fn add(&mut self, events: &[Event], leases: BTreeMap<i64, i64>) -> Result<(), String> {
        let revision = events.first().map_or(0, revision_of);
        let (_, digest) = records_of(events).ok_or(format!("revision {revision} is malformed"))?;
        let expected = match &self.repetition {
            Some(repetition) if revision < repetition.from => return Ok(()),
            Some(repetition) => repetition.from + repetition.digests.len() as i64,
            None => self.head.revision + 1,
        };
        if revision != expected {
            return Err(format!("revision {revision} follows revision {}", expected - 1));
        }
        if let Some(repetition) = &mut self.repetition {
            repetition.digests.push(digest);
            if self
                .head
                .refill_from
                .is_some_and(|first| (repetition.from..=revision).contains(&first))
            {
                repetition.refill.add(events, leases);
            }
            return if revision == self.head.revision { self.confirm() } else { Ok(()) };
        }
        let before = self.changes.events.len();
        self.changes.add(events, leases);
        self.head.changed_bytes += (self.changes.events.len() - before) as u64;
        (self.head.revision, self.head.digest, self.head.recent) = (revision, Some(digest), None);
        self.digests.push_back(digest);
        self.digests.drain(..self.digests.len().saturating_sub(RECENT_REVISIONS));
        self.pass_marks();
        Ok(())
    }

    fn confirm(&mut self) -> Result<(), String> {
        let repetition = self.repetition.as_ref().expect("it is unconfirmed");
        let (Head { revision, digest, recent, .. }, from) = (self.head, repetition.from);
        let since = |first: i64| repetition.digests.get(usize::try_from(first - from).ok()?..);
        let is_same = repetition.digests.last() == digest.as_ref()
            && recent.is_none_or(|known| {
                since(known.first).is_none_or(|seen| recent_of(revision, seen.iter()) == known)
            });
        if !is_same && !is_planted(Canary::ForkUnnoticed) {
            return Err(format!("the revisions up to {revision} have other changes now"));
        }
        let Repetition { digests, refill, .. } = self.repetition.take().expect("it was looked at");
        self.digests = digests[digests.len().saturating_sub(RECENT_REVISIONS)..].to_vec().into();
        if let Some(first) = self.head.refill_from.take().filter(|_| !refill.events.is_empty()) {
            (self.closed.0.revision, self.closed.0.digest) = (first - 1, None);
            self.changes = refill;
        }
        self.pass_marks();
        Ok(())
    }

    /// Takes the answer to a linearizable read on the connection of the watch.
    pub fn mark(&mut self, mark: TimeMark, asked_at: Tick) {
        if self.marks.len() == MARKS_MAX {
            self.marks.pop_front();
        }
        self.marks.push_back((mark, asked_at));
        self.pass_marks();
    }

    /// Takes what goes into the segment that reaches its revision.
    pub fn observe(&mut self, observation: Observation) {
        // While the watch is behind, a later one would always be out of reach.
        self.observation.get_or_insert(observation);
        self.pass_marks();
    }

    fn pass_marks(&mut self) {
        let reached = if self.is_confirmed() { self.head.revision } else { return };
        while let Some(&(mark, at)) = self.marks.front().filter(|(it, _)| it.revision <= reached) {
            self.marks.pop_front();
            (self.head.mark, self.marked_at) = (mark, Some(at));
        }
        let Some(Observation { access, mut leases, .. }) =
            self.observation.take_if(|it| it.revision <= reached)
        else {
            return;
        };
        let (notes, alive) = (&mut self.notes, BTreeSet::from_iter(leases.keys().copied()));
        notes.access = notes.access.or((self.access != Some(access)).then_some(access));
        match self.leases.replace(alive.clone()) {
            None => {
                (notes.lists_all_leases, notes.granted, notes.ended) = (true, leases, Vec::new())
            }
            Some(known) => {
                leases.retain(|id, _| !known.contains(id));
                notes.ended.retain(|id| !alive.contains(id));
                notes.ended.extend(known.difference(&alive));
                notes.granted.append(&mut leases);
            }
        }
        self.access = Some(access);
    }

    /// The mark of the last segment.
    #[must_use]
    pub fn closed_mark(&self) -> TimeMark {
        self.closed.0.mark
    }

    /// Whether the segments so far hold all that the newest mark names.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.head.mark.revision <= self.closed.0.revision
    }

    /// The name and the contents of the open segment, if it is due. With `is_urgent` it is due as
    /// soon as it has anything new. `unstored_from` is the first revision that is not stored yet.
    pub fn close(
        &mut self,
        now: Tick,
        is_urgent: bool,
        unstored_from: Option<i64>,
    ) -> Option<(Object, Vec<u8>)> {
        let (before, since) = self.closed;
        let Head { timeline, cluster, revision, digest, changed_bytes, mark, .. } = self.head;
        let is_due = match (revision > before.revision, mark != before.mark) {
            (false, false) => false,
            (true, true) => true,
            (true, false) => {
                let is_full = self.changes.events.len() >= SEGMENT_BYTES;
                is_urgent || is_full || now >= since.plus_ms(SEGMENT_MS)
            }
            (false, true) => {
                let has_news =
                    mark.revision > before.mark.revision || self.notes != Segment::default();
                is_urgent || has_news || now >= since.plus_ms(IDLE_SEGMENT_MS)
            }
        };
        if !is_due {
            return None;
        }
        let recent =
            Some(recent_of(revision, self.digests.iter())).filter(|it| it.first <= revision);
        self.head.recent = recent;
        self.closed = (self.head, now);
        let OpenChanges { events: mut contents, leases } = std::mem::take(&mut self.changes);
        let (access, previous) = (self.access, before.digest);
        let notes = std::mem::take(&mut self.notes);
        let segment = Segment { cluster, digest, changed_bytes, leases, access, previous, ..notes };
        contents.extend(Segment { recent, unstored_from, ..segment }.encode_to_vec());
        let kind = ObjectKind::Segment { first: before.revision + 1, last: revision };
        Some((Object { timeline, kind, mark, writer: self.writer, bytes: 0 }, contents))
    }
}
