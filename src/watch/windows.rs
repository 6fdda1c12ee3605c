//! Windows of history that the shards read for watchers which the ring does not serve.
//!
//! A window begins where one watcher stands, and is read for all watchers that wait there or
//! further on. A hub reads two at a time, each in its own lane:
//!
//! - The **sweep** goes once through history and takes along each watcher that it passes. Then
//!   it starts again with the oldest. So many watchers cost one pass, and none waits for ever.
//! - The other lane serves the watcher that is least behind, so that it does not wait for a sweep.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::catch_up::GROUP_WATCHERS_MAX;
use super::hub::Hub;
use super::watcher::Handle;
use super::{AskId, CatchUpAsk, Compacted, HubOutput};
use crate::base::answers::Reservation;
use crate::base::batch::ShardSet;
use crate::base::change::{Change, HistoryFilter, HistoryWindow, end_of};
use crate::base::limits::RECORD_OVERHEAD_BYTES;
use crate::base::record::Record;
use crate::base::shared::Shared;
use crate::base::{ChangeId, Revision, ShardId, Tick};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WindowLane {
    Newest,
    Sweep,
}

/// A window holds about so many times what a stream may have queued.
const WINDOW_STREAMS: usize = 4;
const LANES: [WindowLane; 2] = [WindowLane::Newest, WindowLane::Sweep];

/// The windows of one hub, and who waits for one.
#[derive(Debug, Default)]
pub(super) struct Windows {
    /// The place and the slot of each watcher that waits.
    waiting: BTreeSet<(ChangeId, usize)>,
    lanes: [LaneState; 2],
    /// Where the sweep stands, and where it ends.
    sweep: (ChangeId, ChangeId),
    asked: u64,
    /// The limit of all hubs has refused a window, so the core waits in line.
    is_in_line: bool,
}

#[derive(Debug, Default)]
enum LaneState {
    #[default]
    Free,
    Asking(OpenWindow),
    Replaying,
}

#[derive(Debug)]
struct OpenWindow {
    id: AskId,
    began: Tick,
    group: Vec<Handle>,
    after: ChangeId,
    /// Shards that have yet to answer.
    missing: ShardSet,
    /// What all answers so far cover.
    reached: ChangeId,
    changes: Vec<Change>,
    compacted: Option<Revision>,
}

/// A window that all shards have answered.
#[derive(Debug)]
pub(super) struct MergedWindow {
    pub(super) reached: ChangeId,
    /// In order.
    pub(super) changes: Vec<Change>,
    /// Its part of the memory for kept windows, if there was room.
    memory: Option<Reservation>,
}

impl MergedWindow {
    /// Whether watchers without credit may hold on to it. If not, it is read again for them.
    pub(super) fn may_be_kept(&self) -> bool {
        self.memory.is_some()
    }
}

impl Windows {
    pub(super) fn enqueue(&mut self, seen: ChangeId, slot: usize) {
        self.waiting.insert((seen, slot));
    }

    /// A watcher has gone, which may have waited.
    pub(super) fn forget(&mut self, seen: ChangeId, slot: usize) {
        self.waiting.remove(&(seen, slot));
    }

    pub(super) fn has_answers(&self) -> bool {
        self.lanes.iter().any(LaneState::is_answered)
    }

    /// Where the next window of a lane begins, if the lane is free and a watcher waits below `end`.
    fn next_start(&mut self, lane: WindowLane, end: ChangeId) -> Option<ChangeId> {
        if !matches!(self.lanes[lane as usize], LaneState::Free) {
            return None;
        }
        let mut below = self.waiting.range(..(end, 0)).map(|(seen, _)| *seen);
        if lane == WindowLane::Newest {
            return below.next_back();
        }
        let ahead = self.waiting.range((self.sweep.0, 0)..).next().map(|(seen, _)| *seen);
        match ahead.filter(|seen| *seen < self.sweep.1) {
            Some(seen) => self.sweep.0 = seen,
            None => self.sweep = (below.next()?, end),
        }
        Some(self.sweep.0)
    }
}

impl LaneState {
    fn is_answered(&self) -> bool {
        matches!(self, LaneState::Asking(window) if window.missing.is_empty())
    }
}

impl Hub {
    /// Asks the shards for a window in each lane that is free.
    pub(super) fn open_windows(&mut self, now: Tick, shared: &Shared, out: &mut HubOutput) {
        let (core, end) = (self.cursor.core(), end_of(self.revision()));
        for lane in LANES {
            let Some(start) = self.behind.windows.next_start(lane, end) else { continue };
            let has_room = shared.catch_up_windows.try_acquire(core, 1, |it| out.wakes.push(it));
            self.behind.windows.is_in_line = !has_room;
            if !has_room {
                return;
            }
            let group = self.take_group(start, shared, out);
            self.ask(now, lane, group, out);
        }
        if std::mem::take(&mut self.behind.windows.is_in_line) {
            shared.catch_up_windows.leave(core, |it| out.wakes.push(it));
        }
    }

    /// Takes the watchers that wait from a place on, and can still use a window.
    fn take_group(&mut self, start: ChangeId, shared: &Shared, out: &mut HubOutput) -> Vec<Handle> {
        let (end, compact) = (end_of(self.revision()), shared.ring.visible().compact);
        let waiting = self.behind.windows.waiting.range((start, 0)..(end, 0));
        let taken: Vec<(ChangeId, usize)> = waiting.take(GROUP_WATCHERS_MAX).copied().collect();
        let mut group = Vec::with_capacity(taken.len());
        for (seen, slot) in taken {
            self.behind.windows.forget(seen, slot);
            let handle = Handle { slot, serial: self.watchers[slot].serial };
            if self.watchers[slot].next_revision() < compact {
                self.compact_away(slot, compact, out);
            } else if !self.stall_without_credit(handle) {
                group.push(handle);
            }
        }
        group
    }

    /// Opens a window. One for no watcher needs no answer, and closes with the next step.
    fn ask(&mut self, now: Tick, lane: WindowLane, group: Vec<Handle>, out: &mut HubOutput) {
        self.behind.windows.asked += 1;
        let (id, upto) = (AskId(self.behind.windows.asked), self.revision());
        let mut watchers = group.iter().map(|handle| &self.watchers[handle.slot]).peekable();
        let (mut missing, mut after) = (ShardSet::default(), end_of(upto));
        if let Some(first) = watchers.peek() {
            (missing, after) = (ShardSet::all(self.settings.shards), first.seen);
            let interests = watchers.map(|it| (&it.range, it.seen, it.with_previous));
            let filter = HistoryFilter::for_watchers(interests, self.prng.next_u64());
            let bytes = self.settings.stream_bytes.saturating_mul(WINDOW_STREAMS);
            let bytes_max = bytes.div_ceil(self.settings.shards.into());
            out.asks.push(CatchUpAsk { id, filter, after, upto, bytes_max });
        }
        let (reached, changes, compacted) = (end_of(upto), Vec::new(), None);
        let window =
            OpenWindow { id, began: now, group, after, missing, reached, changes, compacted };
        self.behind.windows.lanes[lane as usize] = LaneState::Asking(window);
    }

    /// A shard's answer to a catch-up ask.
    pub fn on_window(
        &mut self,
        ask: AskId,
        shard: ShardId,
        answer: Result<HistoryWindow, Compacted>,
    ) {
        let window = self.behind.windows.lanes.iter_mut().find_map(|lane| match lane {
            LaneState::Asking(window) if window.id == ask => Some(window),
            _ => None,
        });
        let window = window.expect("a window answers an open ask");
        assert!(window.missing.contains(shard), "a shard answers an ask once");
        window.missing.remove(shard);
        match answer {
            Ok(part) => {
                assert!(part.reached > window.after, "a window reaches beyond its start");
                window.reached = window.reached.min(part.reached);
                window.changes.extend(part.changes);
            }
            Err(Compacted(at)) => window.compacted = window.compacted.max(Some(at)),
        }
    }

    /// Begins the replay of each window that all shards have answered.
    pub(super) fn close_windows(&mut self, shared: &Shared, out: &mut HubOutput) {
        for lane in LANES {
            let state = &mut self.behind.windows.lanes[lane as usize];
            if state.is_answered()
                && let LaneState::Asking(window) = std::mem::replace(state, LaneState::Replaying)
            {
                self.close_window(lane, window, shared, out);
            }
        }
    }

    fn close_window(
        &mut self,
        lane: WindowLane,
        open: OpenWindow,
        shared: &Shared,
        out: &mut HubOutput,
    ) {
        let OpenWindow { began, mut group, reached, mut changes, compacted, .. } = open;
        group.retain(|handle| self.watcher(*handle).is_some());
        if compacted.is_some() || group.is_empty() {
            for handle in group {
                match compacted.filter(|at| self.watchers[handle.slot].next_revision() < *at) {
                    Some(at) => self.compact_away(handle.slot, at, out),
                    None => self.behind.ready.push_back(handle),
                }
            }
            return self.free_lane(lane, shared, out);
        }
        if lane == WindowLane::Sweep {
            self.behind.windows.sweep.0 = reached;
        }
        let ahead = group.extract_if(.., |handle| self.watchers[handle.slot].seen >= reached);
        self.behind.ready.extend(ahead);
        // Each shard's run is in order; what lies beyond the shortest is asked for again.
        changes.retain(|change| change.record.at() <= reached);
        changes.sort_by_key(|change| change.record.at());
        let mut memory = Reservation::new(&shared.catch_up_memory);
        let fits = memory.try_set(changes.iter().map(change_bytes).sum(), self.settings.kept_bytes);
        let window = Arc::new(MergedWindow { reached, changes, memory: fits.then_some(memory) });
        let replay = self.replay_of_window(began, window, &group, Some(lane));
        self.behind.replays.push_back(replay);
    }

    pub(super) fn free_lane(&mut self, lane: WindowLane, shared: &Shared, out: &mut HubOutput) {
        self.behind.windows.lanes[lane as usize] = LaneState::Free;
        shared.catch_up_windows.release(1, |core| out.wakes.push(core));
    }
}

fn change_bytes(Change { record, previous }: &Change) -> usize {
    let bytes = |record: &Record| record.log().len() + RECORD_OVERHEAD_BYTES as usize;
    bytes(record) + previous.as_deref().map_or(0, bytes)
}
