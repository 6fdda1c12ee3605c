//! The events that gather for a watcher's next message.
//!
//! Invariant: a message ends where a revision ends.

use std::collections::VecDeque;
use std::mem;

use bytes::{Bytes, BytesMut};

use crate::base::Revision;

/// A larger event is not worth copying into a pack.
const PACKED_EVENT_BYTES_MAX: usize = 1 << 10;
/// Packs that are remembered, so that watchers of the same events share them.
const RECENT_PACKS: usize = 8;

/// Events in order. Each piece is one event, or a pack of several.
#[derive(Debug, Default)]
pub(super) struct Cut {
    pub(super) pieces: Vec<Bytes>,
    pub(super) events: usize,
    pub(super) bytes: usize,
    /// First and last revision contained.
    pub(super) first: Revision,
    pub(super) last: Revision,
    /// One of its revisions has so many events that they were packed.
    pub(super) is_large: bool,
}

/// How far a bundle reached before its last revision began.
#[derive(Clone, Copy, Debug, Default)]
struct Boundary {
    pieces: usize,
    events: usize,
    bytes: usize,
    last: Revision,
    is_large: bool,
}

/// Events in order, cut at revision boundaries. The last revision may be incomplete.
#[derive(Debug, Default)]
pub(super) struct Bundle {
    all: Cut,
    boundary: Boundary,
    /// From this piece on, the events of the last revision are not packed yet.
    loose: usize,
}

/// Joins the small events of a large revision. So a message of a million events has few pieces,
/// takes no more memory than on the wire, and is not copied again when it is sent.
#[derive(Debug)]
pub(super) struct EventPacker {
    /// So many events of one revision are packed at a time.
    events: usize,
    /// The limit of a pack, and of a message of several revisions.
    bytes_max: usize,
    recent: VecDeque<Bytes>,
}

impl EventPacker {
    pub(super) fn new(events: usize, bytes_max: usize) -> EventPacker {
        EventPacker { events, bytes_max, recent: VecDeque::new() }
    }

    /// Frees the packs that only it still holds.
    pub(super) fn forget(&mut self) {
        self.recent.clear();
    }

    /// Packs the pieces from `from` on.
    fn pack(&mut self, pieces: &mut Vec<Bytes>, from: usize) {
        let loose = pieces.split_off(from);
        let mut rest = &loose[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = |event: &&Bytes| {
                bytes += event.len();
                event.len() <= PACKED_EVENT_BYTES_MAX && bytes <= self.bytes_max
            };
            let (run, later) = rest.split_at(rest.iter().take_while(fits).count().max(1));
            pieces.push(if let [event] = run { event.clone() } else { self.join(run) });
            rest = later;
        }
    }

    fn join(&mut self, run: &[Bytes]) -> Bytes {
        let mut pack = BytesMut::with_capacity(run.iter().map(Bytes::len).sum());
        run.iter().for_each(|event| pack.extend_from_slice(event));
        if let Some(same) = self.recent.iter().find(|recent| **recent == pack) {
            return same.clone();
        }
        let pack = pack.freeze();
        self.recent.truncate(RECENT_PACKS - 1);
        self.recent.push_front(pack.clone());
        pack
    }
}

impl Bundle {
    pub(super) fn is_empty(&self) -> bool {
        self.all.pieces.is_empty()
    }

    /// Adds an event. When that makes the bundle too large, the revisions before the event's
    /// come back as a message.
    pub(super) fn push(
        &mut self,
        revision: Revision,
        event: Bytes,
        packer: &mut EventPacker,
    ) -> Option<Cut> {
        let all = &mut self.all;
        if all.pieces.is_empty() {
            all.first = revision;
        } else if revision != all.last {
            assert!(revision > all.last, "events come in the order of their revisions");
            let Cut { events, bytes, last, is_large, .. } = *all;
            self.loose = all.pieces.len();
            self.boundary = Boundary { pieces: self.loose, events, bytes, last, is_large };
        }
        all.last = revision;
        all.events += 1;
        all.bytes += event.len();
        all.pieces.push(event);
        if all.pieces.len() - self.loose >= packer.events {
            packer.pack(&mut all.pieces, self.loose);
            (self.loose, all.is_large) = (all.pieces.len(), true);
        }
        if all.bytes > packer.bytes_max { self.take_upto(revision.before()) } else { None }
    }

    /// The events up to a revision, as a message. Only the last revision may lie beyond it.
    pub(super) fn take_upto(&mut self, revision: Revision) -> Option<Cut> {
        if self.all.last <= revision {
            return Some(mem::take(self).all).filter(|all| !all.pieces.is_empty());
        }
        if self.boundary.pieces == 0 {
            return None;
        }
        let Boundary { pieces, events, bytes, last, is_large } = mem::take(&mut self.boundary);
        self.loose -= pieces;
        let rest = Cut {
            pieces: self.all.pieces.split_off(pieces),
            events: self.all.events - events,
            bytes: self.all.bytes - bytes,
            first: self.all.last,
            last: self.all.last,
            is_large: self.loose > 0,
        };
        Some(Cut { events, bytes, last, is_large, ..mem::replace(&mut self.all, rest) })
    }

    pub(super) fn clear(&mut self) {
        *self = Bundle::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(len: usize) -> Bytes {
        Bytes::from(vec![1; len])
    }

    #[test]
    fn a_bundle_is_cut_between_revisions() {
        // (revision, bytes) pushed, and the message that comes out: (first, last, events, bytes).
        type Expect = Option<(i64, i64, usize, usize)>;
        let pushes: [(i64, usize, Expect); 8] = [
            (2, 40, None),
            (2, 70, None),
            (3, 10, Some((2, 2, 2, 110))),
            (4, 50, None),
            (5, 30, None),
            (5, 20, Some((3, 4, 2, 60))),
            (5, 60, None),
            (9, 1, Some((5, 5, 3, 110))),
        ];
        for pack_events in [2, 100] {
            let (mut bundle, mut packer) = (Bundle::default(), EventPacker::new(pack_events, 100));
            for (revision, len, expect) in pushes {
                let cut = bundle.push(Revision(revision), event(len), &mut packer);
                let cut = cut.map(|cut| (cut.first.0, cut.last.0, cut.events, cut.bytes));
                assert_eq!(cut, expect, "revision {revision}");
            }
            assert!(bundle.take_upto(Revision(8)).is_none(), "revision 9 may be incomplete");
            let rest = bundle.take_upto(Revision(9)).expect("the last event");
            assert_eq!((rest.first, rest.last, rest.bytes), (Revision(9), Revision(9), 1));
            assert!(bundle.take_upto(Revision(9)).is_none());
        }
    }

    #[test]
    fn watchers_share_the_packs_of_a_large_revision() {
        let mut packer = EventPacker::new(4, 1 << 20);
        let mut bundles = [Bundle::default(), Bundle::default()];
        for len in [10, 11, 12, 13, 14, 2_000, 15, 16, 17] {
            for bundle in &mut bundles {
                assert!(bundle.push(Revision(2), event(len), &mut packer).is_none());
            }
        }
        let [one, other] = bundles.map(|mut it| it.take_upto(Revision(2)).expect("a message"));
        let lens: Vec<usize> = one.pieces.iter().map(Bytes::len).collect();
        assert_eq!((lens, one.events, one.is_large), (vec![46, 14, 2_000, 31, 17], 9, true));
        assert_eq!(one.pieces[0].as_ptr(), other.pieces[0].as_ptr());
    }
}
