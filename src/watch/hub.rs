//! The hub: its streams and watchers, and the inputs it takes.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use slab::Slab;

use super::bundle::EventPacker;
use super::catch_up::BehindWatchers;
use super::interests::HubInterests;
use super::request::WaitingRequest;
use super::watcher::{
    ArrivalStage, Handle, ProgressRound, WatchStream, WatchStreams, Watcher, WatcherState,
};
use super::{HubOutput, HubSettings, More, WatchMetrics};
use crate::base::change::{end_of, last_complete};
use crate::base::limits::CATCH_UP_MESSAGE_BYTES;
use crate::base::prng::Prng;
use crate::base::shared::{HubCursor, Shared};
use crate::base::watcher_index::WatcherIndex;
use crate::base::{ChangeId, CoreId, Revision, Tick};
use crate::wire::call::{CallId, WatchBody, WatchMessage};

/// Watchers that one step takes out of streams that have ended, or looks at for progress.
const WATCHERS_PER_STEP: usize = 1_000;
/// A stream with up to so many watchers is closed at once.
const CLOSED_AT_ONCE_MAX: usize = 64;

/// The watch streams of one core.
///
/// Give it requests ([`Hub::on_request`]), ends of streams ([`Hub::on_gone`]), bytes that left
/// ([`Hub::on_drained`]) and shards' answers ([`Hub::on_window`]); after any of them, when the ring
/// wakes it, and when [`Hub::wake_at`] has come, call [`Hub::advance`] until it says
/// [`More::No`]. Time must not go backwards.
#[derive(Debug)]
pub struct Hub {
    pub(super) settings: HubSettings,
    pub(super) metrics: Arc<WatchMetrics>,
    pub(super) prng: Prng,
    /// The last batch that was matched whole.
    pub(super) cursor: HubCursor,
    /// How many effects of the batch after it were matched too.
    pub(super) offset: usize,
    /// Everything up to here was matched and nothing above.
    pub(super) seen: ChangeId,
    pub(super) streams: WatchStreams,
    /// Streams that have ended and still have watchers.
    closing: Vec<usize>,
    pub(super) watchers: Slab<Watcher>,
    pub(super) interests: HubInterests,
    pub(super) watchers_made: u64,
    pub(super) index: WatcherIndex,
    /// Requests that wait until the hub is where K was, in the order of their positions.
    pub(super) waiting: VecDeque<WaitingRequest>,
    pub(super) ticks: BTreeSet<(Tick, CallId)>,
    pub(super) behind: BehindWatchers,
    pub(super) packer: EventPacker,
    /// Live watchers with events in their bundles.
    pub(super) touched: Vec<Handle>,
    /// Watchers that the record at hand concerns.
    pub(super) hits: Vec<usize>,
}

impl Hub {
    /// The hub of a core, without streams. The ring begins at `revision`.
    #[must_use]
    pub fn new(
        core: CoreId,
        settings: HubSettings,
        mut prng: Prng,
        revision: Revision,
        metrics: Arc<WatchMetrics>,
    ) -> Hub {
        assert!(settings.slice > 0 && settings.shards > 0, "a hub without work or shards");
        let seed = prng.next_u64();
        // A message of several revisions is no larger, so that fragments are of one revision.
        let unfragmented = settings.fragment_bytes.saturating_sub(WatchMessage::OVERHEAD_BYTES + 1);
        Hub {
            packer: EventPacker::new(
                settings.pack_events,
                CATCH_UP_MESSAGE_BYTES.min(unfragmented),
            ),
            index: WatcherIndex::new(Prng::new(seed)),
            streams: WatchStreams::new(settings.stream_bytes, settings.fragment_bytes),
            settings,
            metrics,
            prng,
            cursor: HubCursor::new(core, seed),
            offset: 0,
            seen: end_of(revision),
            watchers: Slab::new(),
            closing: Vec::new(),
            interests: HubInterests::default(),
            watchers_made: 0,
            waiting: VecDeque::new(),
            ticks: BTreeSet::new(),
            behind: BehindWatchers::default(),
            touched: Vec::new(),
            hits: Vec::new(),
        }
    }

    /// The revision up to which everything was matched.
    #[must_use]
    pub fn revision(&self) -> Revision {
        last_complete(self.seen)
    }

    /// When [`Hub::advance`] has to be called though nothing came in.
    #[must_use]
    pub fn wake_at(&self) -> Option<Tick> {
        self.ticks.first().map(|(tick, _)| *tick).into_iter().chain(self.behind.wake_at()).min()
    }

    /// Whether watchers may go on at once: [`Hub::advance`] lets them, though nothing came in.
    #[must_use]
    pub fn has_turns(&self) -> bool {
        self.behind.has_work()
    }

    /// The stream has ended; nothing more may be sent to it.
    pub fn on_gone(&mut self, call: CallId) {
        let Some(&slot) = self.streams.by_call.get(&call) else { return };
        if self.streams.all[slot].watchers.len() <= CLOSED_AT_ONCE_MAX {
            self.close_stream(slot);
        } else {
            self.disconnect(slot);
            self.closing.push(slot);
        }
    }

    /// From here on a stream takes no request, has no tick and gets no message.
    fn disconnect(&mut self, slot: usize) {
        let stream = &mut self.streams.all[slot];
        if std::mem::replace(&mut stream.is_gone, true) {
            return;
        }
        self.streams.by_call.remove(&stream.call);
        if let Some(tick) = stream.tick {
            self.ticks.remove(&(tick, stream.call));
        }
    }

    /// Takes a slice of watchers out of the streams that have ended.
    fn close_slice(&mut self) {
        for _ in 0..WATCHERS_PER_STEP {
            let Some(&slot) = self.closing.last() else { return };
            if let Some((_, watcher)) = self.streams.all[slot].watchers.pop_first() {
                self.remove(watcher);
            } else {
                self.close_stream(slot);
                self.closing.pop();
            }
        }
    }

    /// Takes a stream and its watchers out.
    pub(super) fn close_stream(&mut self, slot: usize) -> (WatchStream, Vec<Watcher>) {
        let watchers = std::mem::take(&mut self.streams.all[slot].watchers);
        let watchers = watchers.into_values().map(|watcher| self.remove(watcher)).collect();
        self.disconnect(slot);
        let stream = self.streams.all.remove(slot);
        self.metrics.pending_events.add(-(stream.queued_events as i64));
        self.metrics.streams.add(-1);
        (stream, watchers)
    }

    /// Messages of the stream with `bytes` in all, as [`WatchMessage::bytes`] counts, have left.
    pub fn on_drained(&mut self, call: CallId, bytes: usize) {
        let Some(&slot) = self.streams.by_call.get(&call) else {
            return;
        };
        let stream = &mut self.streams.all[slot];
        assert!(bytes <= stream.queued_bytes, "a stream drains what was sent to it");
        stream.queued_bytes -= bytes;
        if stream.queued_bytes == 0 {
            // What left in part still counts as pending: bytes are told, events are not.
            self.metrics.pending_events.add(-(stream.queued_events as i64));
            stream.queued_events = 0;
        }
        self.wake_stalled(slot);
    }

    /// Matches what became visible, answers requests whose turn has come, sends progress, lets
    /// watchers that are behind go on. Work per call is bounded.
    pub fn advance(&mut self, now: Tick, shared: &Shared, out: &mut HubOutput) -> More {
        self.close_slice();
        let unmatched = self.match_visible(now, shared, out);
        let has_ticks = self.send_progress(now, out);
        let behind = self.take_turns(now, shared, out);
        let after = self.cursor.release(&shared.ring);
        out.wakes_orderer |= after.wakes_orderer;
        if unmatched || behind || after.reads_again || has_ticks || !self.closing.is_empty() {
            return More::Yes;
        }
        self.packer.forget();
        More::No
    }

    /// Sends a slice of progress to the streams whose tick has come. True if some is left.
    fn send_progress(&mut self, now: Tick, out: &mut HubOutput) -> bool {
        let mut budget = WATCHERS_PER_STEP;
        while let Some(&(_, call)) = self.ticks.first().filter(|(tick, _)| *tick <= now) {
            let slot = self.streams.by_call[&call];
            let stream = &mut self.streams.all[slot];
            let first = ProgressRound { next: i64::MIN, is_wanted: false };
            let ProgressRound { next, mut is_wanted } = stream.round.take().unwrap_or(first);
            let watchers = stream.watchers.range(next..).take(budget + 1);
            for (next, watcher) in Vec::from_iter(watchers.map(|(id, watcher)| (*id, *watcher))) {
                if budget == 0 {
                    self.streams.all[slot].round = Some(ProgressRound { next, is_wanted });
                    return true;
                }
                budget -= 1;
                if self.watchers[watcher].progress {
                    is_wanted = true;
                    self.notify_if_quiet(watcher, out);
                }
            }
            self.ticks.pop_first();
            self.streams.all[slot].tick = None;
            if is_wanted {
                self.start_ticking(slot, now);
            }
        }
        false
    }

    /// Sends progress to a watcher that has seen everything, and got no event since the last tick.
    fn notify_if_quiet(&mut self, slot: usize, out: &mut HubOutput) {
        let is_quiet = std::mem::replace(&mut self.watchers[slot].quiet, true);
        let Watcher { id, stream, standing, start, .. } = self.watchers[slot];
        let is_synced = standing == WatcherState::Live && start <= self.revision();
        if is_quiet && is_synced && self.streams.has_credit(stream) {
            let message = self.message(id, WatchBody::Progress);
            self.streams.send(stream, message, out);
        }
    }

    /// Sets a stream's next progress tick, if none is set.
    pub(super) fn start_ticking(&mut self, stream: usize, now: Tick) {
        let stream = &mut self.streams.all[stream];
        if stream.tick.is_none() {
            let interval = self.settings.progress_interval_ms;
            let tick = now.plus_ms(interval + self.prng.below(interval / 10 + 1));
            stream.tick = Some(tick);
            self.ticks.insert((tick, stream.call));
        }
    }

    /// A message whose header is where the hub stands.
    pub(super) fn message(&self, watch_id: i64, body: WatchBody) -> WatchMessage {
        WatchMessage { watch_id, revision: self.revision(), body }
    }

    pub(super) fn handle(&self, slot: usize) -> Handle {
        Handle { slot, serial: self.watchers[slot].serial }
    }

    /// The watcher that `handle` names, if it is still there.
    pub(super) fn watcher(&self, handle: Handle) -> Option<&Watcher> {
        self.watchers.get(handle.slot).filter(|watcher| watcher.serial == handle.serial)
    }

    /// Takes a watcher out of everything but its stream's list.
    pub(super) fn remove(&mut self, slot: usize) -> Watcher {
        let watcher = self.watchers.remove(slot);
        let stream = &mut self.streams.all[watcher.stream];
        match watcher.standing {
            WatcherState::Live => self.index.remove(&watcher.range, slot),
            WatcherState::Behind => {
                stream.unsynced -= 1;
                self.metrics.slow.add(-1);
            }
            WatcherState::Compacted => stream.unsynced -= 1,
        }
        stream.unpark(watcher.start);
        self.behind.windows.forget(watcher.seen, slot);
        self.metrics.watchers.add(-1);
        self.interests.remove(&watcher);
        watcher
    }

    /// Counts a watcher that has come.
    pub(super) fn count_watcher(&mut self, slot: usize) {
        self.interests.add(&self.watchers[slot]);
        self.metrics.watchers.add(1);
    }

    /// A live watcher cannot go on with the hub: from here on it goes at its own pace.
    pub(super) fn fall_behind(&mut self, slot: usize) {
        let watcher = &mut self.watchers[slot];
        assert!(watcher.standing == WatcherState::Live, "only a live watcher falls behind");
        watcher.standing = WatcherState::Behind;
        self.index.remove(&watcher.range, slot);
        self.streams.all[watcher.stream].unsynced += 1;
        self.metrics.slow.add(1);
        let handle = self.handle(slot);
        if !self.stall_without_credit(handle) {
            self.behind.ready.push_back(handle);
        }
    }

    /// A watcher that was behind has seen all that the hub has matched.
    pub(super) fn go_live(&mut self, slot: usize) {
        let watcher = &mut self.watchers[slot];
        assert!(
            watcher.standing == WatcherState::Behind && watcher.seen >= self.seen,
            "a watcher joins the hub where the hub stands"
        );
        (watcher.standing, watcher.arrival) = (WatcherState::Live, ArrivalStage::Settled);
        watcher.kept = None;
        if !watcher.bundle.is_empty() {
            self.touched.push(Handle { slot, serial: watcher.serial });
        }
        self.index.insert(&watcher.range, slot);
        self.streams.all[watcher.stream].unsynced -= 1;
        self.metrics.slow.add(-1);
    }

    /// The watcher waits until its stream has credit again.
    pub(super) fn stall(&mut self, handle: Handle) {
        let watcher = &mut self.watchers[handle.slot];
        watcher.arrival = ArrivalStage::Settled;
        let stream = watcher.stream;
        let mut stalled = std::mem::take(&mut self.streams.all[stream].stalled);
        // Watchers that were cancelled meanwhile must not pile up.
        if stalled.len() > 2 * self.streams.all[stream].watchers.len() + 64 {
            stalled.retain(|handle| self.watcher(*handle).is_some());
        }
        stalled.push(handle);
        self.streams.all[stream].stalled = stalled;
    }

    /// Changes [`HubSettings::stream_bytes`] and [`HubSettings::kept_bytes`].
    pub fn resize(&mut self, stream_bytes: usize, kept_bytes: usize) {
        (self.settings.stream_bytes, self.settings.kept_bytes) = (stream_bytes, kept_bytes);
        self.streams.stream_bytes = stream_bytes;
    }

    /// Lets a stream's stalled watchers go on once half of its credit is there.
    pub(super) fn wake_stalled(&mut self, stream: usize) {
        let WatchStream { queued_bytes, stalled, .. } = &mut self.streams.all[stream];
        if *queued_bytes <= self.settings.stream_bytes / 2 {
            self.behind.ready.extend(stalled.drain(..));
        }
    }
}
