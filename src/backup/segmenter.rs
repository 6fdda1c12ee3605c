//! Makes segments of the revisions that a watch yields, and notices when they do not continue.

use std::collections::{BTreeMap, VecDeque};

use prost::Message as _;

use super::contents::{EVENTS, Segment, records_of, revision_of};
use super::name::{Object, ObjectKind, TimeMark, Timeline};
use crate::base::{Revision, Tick};
use crate::wire::mvccpb::Event;

/// A segment ends with so many bytes, with the next mark, or after so long without one.
const SEGMENT_BYTES: usize = 16 << 20;
const SEGMENT_MS: u64 = 1_500;
/// While nothing changes, a segment without changes shows that the archive is current.
const IDLE_SEGMENT_MS: u64 = 10_000;
/// Marks that wait for their revisions. With more, the oldest one is dropped.
const MARKS_MAX: usize = 4_096;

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
    /// Bytes of all changes of the timeline.
    pub changed_bytes: u64,
    /// The newest mark up to that revision.
    pub mark: TimeMark,
}

/// The open segment.
#[derive(Debug)]
pub struct Segmenter {
    head: Head,
    writer: u32,
    /// The revision and the mark with which the last segment has ended, and when.
    closed: (i64, TimeMark, Tick),
    events: Vec<u8>,
    leases: BTreeMap<i64, i64>,
    marks: VecDeque<TimeMark>,
    /// The watch has yet to repeat the last revision.
    is_unconfirmed: bool,
}

impl Segmenter {
    /// Goes on after a head.
    #[must_use]
    pub fn new(head: Head, writer: u32, now: Tick) -> Segmenter {
        let (events, leases, marks) = Default::default();
        let closed = (head.revision, head.mark, now);
        Segmenter { head, writer, closed, events, leases, marks, is_unconfirmed: false }
    }

    /// The end of what it has taken.
    #[must_use]
    pub fn head(&self) -> Head {
        self.head
    }

    /// Whether the cluster is known to have this history.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        !self.is_unconfirmed
    }

    /// A base of this timeline may know the changes of a revision that no watch has shown.
    pub fn learn(&mut self, base: &Object, digest: Option<u64>) {
        if (base.timeline, base.mark.revision) == (self.head.timeline, self.head.revision) {
            self.head.digest = self.head.digest.or(digest);
        }
    }

    /// The revision at which a new watch begins. A restore keeps the ID of a cluster, so the watch
    /// repeats the last revision to show that this is still the same history.
    ///
    /// # Errors
    /// Why the timeline ends.
    pub fn resume(&mut self, cluster: u64, newest: i64) -> Result<i64, String> {
        if newest < self.head.revision {
            return Err(format!("the cluster is back at revision {newest}"));
        }
        self.marks.clear();
        self.is_unconfirmed = self.head.digest.is_some();
        if !self.is_unconfirmed && cluster != self.head.cluster {
            return Err("the cluster has another ID".to_owned());
        }
        // All histories begin alike.
        if !self.is_unconfirmed && self.head.revision > Revision::EMPTY.0 {
            return Err("no change is known by which to recognise the history".to_owned());
        }
        Ok(self.head.revision + i64::from(!self.is_unconfirmed))
    }

    /// Takes the events of one revision from this cluster, and the TTLs of their leases.
    ///
    /// # Errors
    /// Why the timeline ends.
    pub fn add(
        &mut self,
        cluster: u64,
        events: &[Event],
        leases: BTreeMap<i64, i64>,
    ) -> Result<(), String> {
        let revision = events.first().map_or(0, revision_of);
        let (_, digest) = records_of(events).ok_or(format!("revision {revision} is malformed"))?;
        let last = self.head.revision;
        if self.is_unconfirmed {
            if (revision, Some(digest)) != (last, self.head.digest) {
                return Err(format!("revision {last} has other changes now"));
            }
            (self.is_unconfirmed, self.head.cluster) = (false, cluster);
            return Ok(());
        }
        if revision != last + 1 {
            return Err(format!("revision {revision} follows revision {last}"));
        }
        let before = self.events.len();
        events.iter().for_each(|it| prost::encoding::message::encode(EVENTS, it, &mut self.events));
        self.leases.extend(leases);
        self.head.changed_bytes += (self.events.len() - before) as u64;
        (self.head.revision, self.head.digest) = (revision, Some(digest));
        self.pass_marks();
        Ok(())
    }

    /// Takes the answer to a linearizable read on the connection of the watch.
    pub fn mark(&mut self, mark: TimeMark) {
        if self.marks.len() == MARKS_MAX {
            self.marks.pop_front();
        }
        self.marks.push_back(mark);
        self.pass_marks();
    }

    fn pass_marks(&mut self) {
        while self
            .marks
            .front()
            .is_some_and(|it| it.revision <= self.head.revision && !self.is_unconfirmed)
        {
            self.head.mark = self.marks.pop_front().expect("it was looked at");
        }
    }

    /// Whether the segments so far hold all that the newest mark names.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.head.mark.revision <= self.closed.0
    }

    /// The name and the contents of the open segment, if it is due. With `is_urgent` it is due as
    /// soon as it has anything new.
    pub fn close(&mut self, now: Tick, is_urgent: bool) -> Option<(Object, Vec<u8>)> {
        let (before, mark_before, since) = self.closed;
        let Head { timeline, cluster, revision, digest, changed_bytes, mark } = self.head;
        let is_due = match (revision > before, mark != mark_before) {
            (false, false) => false,
            (true, true) => true,
            (true, false) => {
                self.events.len() >= SEGMENT_BYTES || now >= since.plus_ms(SEGMENT_MS) || is_urgent
            }
            (false, true) => {
                is_urgent
                    || mark.revision > mark_before.revision
                    || now >= since.plus_ms(IDLE_SEGMENT_MS)
            }
        };
        if !is_due {
            return None;
        }
        self.closed = (revision, mark, now);
        let (leases, mut contents) =
            (std::mem::take(&mut self.leases), std::mem::take(&mut self.events));
        contents.extend(
            Segment { cluster, digest, changed_bytes, leases, events: Vec::new() }.encode_to_vec(),
        );
        let kind = ObjectKind::Segment { first: before + 1, last: revision };
        Some((Object { timeline, kind, mark, writer: self.writer, bytes: 0 }, contents))
    }
}
