//! A watcher, and the stream it is on.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use slab::Slab;

use super::bundle::{Bundle, Cut};
use super::windows::MergedWindow;
use super::{HubOutput, WatchMetrics};
use crate::base::change::last_complete;
use crate::base::previous::KeyGroup;
use crate::base::range::KeyRange;
use crate::base::record::Record;
use crate::base::{ChangeId, Revision, Tick};
use crate::wire::call::{CallId, WatchBody, WatchMessage};

/// Names a watcher for as long as it lives; its place may be taken by another afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Handle {
    pub(super) slot: usize,
    pub(super) serial: u64,
}

/// How a watcher stands to the hub.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatcherState {
    /// In the index: it has seen what the hub has matched.
    Live,
    /// It has yet to see changes that the hub has matched already.
    Behind,
    /// Its next revision was compacted away. It stays until the client cancels it.
    Compacted,
}

#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) serial: u64,
    /// Slot of its stream.
    pub(super) stream: usize,
    pub(super) id: i64,
    pub(super) range: KeyRange,
    pub(super) puts: bool,
    pub(super) deletes: bool,
    pub(super) with_previous: bool,
    pub(super) progress: bool,
    pub(super) fragment: bool,
    /// The start that was asked for; 0 for "from now on".
    pub(super) start: Revision,
    /// Its events up to here were sent, or wait in `bundle` or `held`. While it is live or part of
    /// a replay, it may have seen more.
    pub(super) seen: ChangeId,
    pub(super) standing: WatcherState,
    pub(super) arrival: ArrivalStage,
    /// Whether no event went out since the last progress tick.
    pub(super) quiet: bool,
    /// Between two slices, it holds only events of an incomplete revision.
    pub(super) bundle: Bundle,
    /// A large revision that was complete when the stream had no credit.
    pub(super) held: Option<Box<Cut>>,
    /// The window within which it ran out of credit.
    pub(super) kept: Option<Arc<MergedWindow>>,
}

/// How far a watcher has come that starts in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ArrivalStage {
    /// It may have to wait for other new watchers, to share their pass through history.
    New,
    /// It is on that pass.
    Admitted,
    /// It has caught up once, or its client sets the pace.
    Settled,
}

/// Why a watcher cannot take an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatchObstacle {
    /// Its stream is full.
    NoCredit,
    /// It wants the previous version, which only the shards know.
    NoPrevious,
}

impl Watcher {
    /// The first revision of which it still needs changes.
    pub(super) fn next_revision(&self) -> Revision {
        last_complete(self.seen).next()
    }

    /// The keys of which it wants previous versions.
    pub(super) fn previous_group(&self) -> Option<KeyGroup> {
        self.with_previous.then(|| KeyGroup::around(&self.range))
    }

    /// Whether a change of a key in its range is for it.
    pub(super) fn wants(&self, record: &Record) -> bool {
        let kind = if record.is_tombstone() { self.deletes } else { self.puts };
        kind && record.at() > self.seen
    }
}

#[derive(Debug)]
pub(super) struct WatchStream {
    pub(super) call: CallId,
    pub(super) serial: u64,
    pub(super) watchers: BTreeMap<i64, usize>,
    pub(super) next_id: i64,
    /// Requests of it that wait for the hub.
    pub(super) waiting: usize,
    /// Bytes and events sent and not yet reported as drained.
    pub(super) queued_bytes: usize,
    pub(super) queued_events: usize,
    /// Its watchers that are not live.
    pub(super) unsynced: usize,
    /// Starts that lay ahead of the hub when they were asked for, with their number.
    pub(super) starts: BTreeMap<Revision, usize>,
    /// Watchers that wait for credit; some may be gone.
    pub(super) stalled: Vec<Handle>,
    /// Its next progress tick, once it has a watcher that asked for one.
    pub(super) tick: Option<Tick>,
    /// How far the tick that is due has come.
    pub(super) round: Option<ProgressRound>,
    /// It has ended, and stays only until its watchers are taken out.
    pub(super) is_gone: bool,
}

/// A progress tick that takes several slices.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProgressRound {
    /// The ID of the next watcher.
    pub(super) next: i64,
    /// Whether a watcher before that one wants progress.
    pub(super) is_wanted: bool,
}

impl WatchStream {
    fn new(call: CallId, serial: u64) -> WatchStream {
        WatchStream {
            call,
            serial,
            watchers: BTreeMap::new(),
            next_id: 0,
            waiting: 0,
            queued_bytes: 0,
            queued_events: 0,
            unsynced: 0,
            starts: BTreeMap::new(),
            stalled: Vec::new(),
            tick: None,
            round: None,
            is_gone: false,
        }
    }

    /// The ID for a new watcher: the one asked for, or the next free one.
    pub(super) fn choose_id(&mut self, asked: i64) -> Option<i64> {
        if asked != 0 {
            return (!self.watchers.contains_key(&asked)).then_some(asked);
        }
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Some(self.next_id - 1)
    }

    /// Whether everything up to `revision` was sent to every watcher, and none starts later.
    pub(super) fn is_synced_at(&self, revision: Revision) -> bool {
        let furthest = self.starts.last_key_value();
        self.unsynced == 0 && furthest.is_none_or(|(start, _)| *start <= revision)
    }

    pub(super) fn park(&mut self, start: Revision) {
        *self.starts.entry(start).or_default() += 1;
    }

    pub(super) fn unpark(&mut self, start: Revision) {
        if let Some(count) = self.starts.get_mut(&start) {
            *count -= 1;
            if *count == 0 {
                self.starts.remove(&start);
            }
        }
    }
}

/// The streams of a hub, and the one way to them.
#[derive(Debug)]
pub(super) struct WatchStreams {
    pub(super) all: Slab<WatchStream>,
    pub(super) by_call: BTreeMap<CallId, usize>,
    pub(super) stream_bytes: usize,
    fragment_bytes: usize,
    opened: u64,
}

impl WatchStreams {
    pub(super) fn new(stream_bytes: usize, fragment_bytes: usize) -> WatchStreams {
        WatchStreams {
            all: Slab::new(),
            by_call: BTreeMap::new(),
            stream_bytes,
            fragment_bytes,
            opened: 0,
        }
    }

    /// The stream of `call`, from its first request on.
    pub(super) fn open(&mut self, call: CallId) -> usize {
        *self.by_call.entry(call).or_insert_with(|| {
            self.opened += 1;
            self.all.insert(WatchStream::new(call, self.opened))
        })
    }

    pub(super) fn has_credit(&self, stream: usize) -> bool {
        self.all[stream].queued_bytes < self.stream_bytes
    }

    pub(super) fn send(&mut self, stream: usize, message: WatchMessage, out: &mut HubOutput) {
        let stream = &mut self.all[stream];
        stream.queued_bytes += message.bytes();
        if !stream.is_gone {
            out.messages.push((stream.call, message));
        }
    }

    /// Sends a cut to its watcher, with this revision in the header.
    pub(super) fn send_events(
        &mut self,
        watcher: &mut Watcher,
        (revision, cut): (Revision, Cut),
        metrics: &WatchMetrics,
        out: &mut HubOutput,
    ) {
        watcher.quiet = false;
        self.all[watcher.stream].queued_events += cut.events;
        metrics.events.add(cut.events as u64);
        metrics.pending_events.add(cut.events as i64);
        let max = self.fragment_bytes;
        let mut send = |events, fragment| {
            let body = WatchBody::Events { events, fragment };
            self.send(watcher.stream, WatchMessage { watch_id: watcher.id, revision, body }, out);
        };
        let last = match watcher.fragment && WatchMessage::OVERHEAD_BYTES + cut.bytes >= max {
            true => fragment(cut.pieces, max, |pieces| send(pieces, true)),
            false => cut.pieces,
        };
        send(last, false);
    }
}

/// Splits pieces into messages of less than `max` bytes. Passes each to `send`, but returns the
/// last. One piece goes out whole, whatever its size.
fn fragment(pieces: Vec<Bytes>, max: usize, mut send: impl FnMut(Vec<Bytes>)) -> Vec<Bytes> {
    let (mut message, mut bytes) = (Vec::new(), WatchMessage::OVERHEAD_BYTES);
    for piece in pieces {
        if !message.is_empty() && bytes + piece.len() >= max {
            send(mem::take(&mut message));
            bytes = WatchMessage::OVERHEAD_BYTES;
        }
        bytes += piece.len();
        message.push(piece);
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragments_stay_below_the_limit_but_for_single_events() {
        let over = WatchMessage::OVERHEAD_BYTES;
        for (lens, max, expect) in [
            (vec![10, 10, 10], 100, vec![3]),
            (vec![10, 10, 10], over + 21, vec![2, 1]),
            (vec![10, 10, 10], over + 20, vec![1, 1, 1]),
            (vec![500, 10, 500, 10, 10], over + 30, vec![1, 1, 1, 2]),
        ] {
            let events = lens.iter().map(|len| Bytes::from(vec![1; *len])).collect();
            let mut sizes = Vec::new();
            let last = fragment(events, max, |message| sizes.push(message.len()));
            sizes.push(last.len());
            assert_eq!(sizes, expect, "{lens:?} in {max}");
        }
    }

    #[test]
    fn automatic_ids_skip_what_is_taken() {
        let mut stream = WatchStream::new(CallId { connection: 1, call: 1 }, 1);
        let mut chosen = Vec::new();
        for asked in [0, 1, 0, 1, 7, 0, -5] {
            let id = stream.choose_id(asked);
            if let Some(id) = id {
                stream.watchers.insert(id, 0);
            }
            chosen.push(id);
        }
        let expect = [Some(0), Some(1), Some(2), None, Some(7), Some(3), Some(-5)];
        assert_eq!(chosen, expect);
    }
}
