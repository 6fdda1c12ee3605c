//! The watch streams of a connection move to another core's hub. Their clients notice nothing.
//!
//! Two hubs rarely stand at the same revision. If the new hub is further, the watchers catch up as
//! slow ones do. If the old hub was further, the new one matches up to there first.

use super::HubOutput;
use super::hub::Hub;
use super::request::ScreenedRequest;
use super::watcher::{Handle, WatchStream, Watcher, WatcherState};
use crate::base::canary::{Canary, is_planted};
use crate::base::shared::Shared;
use crate::base::{Revision, Tick};
use crate::wire::call::{CallId, WatchMessage};

/// Slices that a hub matches at once to reach the old hub. If that is not enough, it jumps there,
/// and its own watchers catch up afterwards.
const ATTACH_SLICES_MAX: usize = 4;

/// The watch streams of one connection, between two hubs.
#[derive(Debug)]
pub struct DetachedWatches {
    /// Where the old hub stood. Clients may have seen this revision.
    revision: Revision,
    streams: Vec<DetachedStream>,
    /// Messages that the old hub has made, and that the connection has not got.
    unsent: Vec<(CallId, WatchMessage)>,
}

#[derive(Debug)]
struct DetachedStream {
    stream: WatchStream,
    watchers: Vec<Watcher>,
    requests: Vec<ScreenedRequest>,
}

impl Hub {
    /// Takes all streams of a connection out.
    pub fn detach(
        &mut self,
        now: Tick,
        connection: u32,
        shared: &Shared,
        out: &mut HubOutput,
    ) -> DetachedWatches {
        // An idle hub may have slept through a compaction, which would cancel watchers that went on
        // from its old revision.
        self.match_visible(now, shared, out);
        let calls = CallId { connection, call: 0 }..=CallId { connection, call: u32::MAX };
        let slots: Vec<usize> = self.streams.by_call.range(calls).map(|(_, slot)| *slot).collect();
        let unsent = out.messages.extract_if(.., |(call, _)| call.connection == connection);
        DetachedWatches {
            revision: self.revision(),
            unsent: unsent.collect(),
            streams: slots.into_iter().map(|slot| self.detach_stream(slot)).collect(),
        }
    }

    fn detach_stream(&mut self, slot: usize) -> DetachedStream {
        let requests = self.take_waiting(slot);
        let (stream, mut watchers) = self.close_stream(slot);
        for watcher in watchers.iter_mut().filter(|one| one.standing == WatcherState::Live) {
            watcher.seen = watcher.seen.max(self.seen);
            watcher.standing = WatcherState::Behind;
        }
        DetachedStream { stream, watchers, requests }
    }

    /// Goes on with streams of another hub.
    pub fn attach(
        &mut self,
        now: Tick,
        detached: DetachedWatches,
        shared: &Shared,
        out: &mut HubOutput,
    ) {
        // No header and no progress notification may go back.
        let mut slices = 0;
        while !detached.streams.is_empty()
            && self.match_visible(now, shared, out)
            && self.revision() < detached.revision
        {
            slices += 1;
            if slices == ATTACH_SLICES_MAX {
                self.demote_all();
            }
        }
        out.messages.extend(detached.unsent);
        let mut waiting = Vec::new();
        for DetachedStream { stream: old, watchers, requests } in detached.streams {
            let slot = self.streams.open(old.call);
            let stream = &mut self.streams.all[slot];
            (stream.next_id, stream.tick) = (old.next_id, old.tick);
            (stream.queued_bytes, stream.queued_events) = (old.queued_bytes, old.queued_events);
            self.ticks.extend(old.tick.map(|tick| (tick, old.call)));
            self.metrics.streams.add(1);
            self.metrics.pending_events.add(old.queued_events as i64);
            watchers.into_iter().for_each(|watcher| self.attach_watcher(slot, watcher));
            waiting.extend(requests.into_iter().map(|request| (old.call, request)));
        }
        // A progress request gets no answer while a watcher catches up.
        self.take_turns(now, shared, out);
        for (call, request) in waiting {
            self.take(now, call, request, shared, out);
        }
    }

    fn attach_watcher(&mut self, stream: usize, watcher: Watcher) {
        self.watchers_made += 1;
        let serial = self.watchers_made;
        let Watcher { id, start, seen, standing, .. } = watcher;
        let is_level = seen >= self.seen || is_planted(Canary::MovedWatcherSkipsAhead);
        let is_complete = watcher.held.is_none() && is_level;
        let slot = self.watchers.insert(Watcher { serial, stream, ..watcher });
        let stream = &mut self.streams.all[stream];
        stream.watchers.insert(id, slot);
        stream.unsynced += 1;
        stream.park(start);
        self.count_watcher(slot);
        if standing == WatcherState::Compacted {
            return;
        }
        self.metrics.slow.add(1);
        if is_complete {
            self.go_live(slot);
        } else {
            self.behind.ready.push_back(Handle { slot, serial });
        }
    }
}
