//! Watchers that are behind the hub, and where each goes on from.
//!
//! ```text
//!                    ┌─▶ the window that was kept for it ───────────────┐
//!   new ─▶ ready ────┼─▶ the ring, if that reaches back far enough ─────┼─▶ replay ─▶ live
//!            ▲       └─▶ a window that the shards read (windows.rs) ────┘     │
//!            └──────────────── at its end, or when credit is back ────────────┘
//! ```
//!
//! Watchers that wait for the same source share one replay. A watcher without credit leaves it, and
//! the others go on.

use std::collections::VecDeque;
use std::sync::Arc;

use super::HubOutput;
use super::hub::Hub;
use super::replay::{Replay, ring_position};
use super::watcher::{ArrivalStage, Handle, WatcherState};
use super::windows::{MergedWindow, Windows};
use crate::base::Tick;
use crate::base::shared::{RingIndex, Shared};

/// Watchers that share one replay or window. Further ones wait for the next.
pub(super) const GROUP_WATCHERS_MAX: usize = 4_096;
/// After a pass for new watchers, further new ones gather for so many times its duration, for each
/// core. So watchers that arrive one by one keep only a quarter of one core busy.
const GATHER_FACTOR: u64 = 4;
/// The longest time for which they gather.
const GATHER_MS_MAX: u64 = 400;
/// A new watcher that is no more batches behind than this goes on at once.
const RECENT_BATCHES: RingIndex = 32;

/// The watchers that are behind and have credit. The lists may name some that are gone.
#[derive(Debug, Default)]
pub(super) struct BehindWatchers {
    /// Their source has to be chosen.
    pub(super) ready: VecDeque<Handle>,
    /// New watchers that gather, and when they are let in.
    arrivals: Option<(Tick, Vec<Handle>)>,
    gather_until: Tick,
    /// They wait for the next replay of the ring. One is under way at a time.
    for_ring: VecDeque<Handle>,
    pub(super) replays: VecDeque<Replay>,
    pub(super) windows: Windows,
}

impl BehindWatchers {
    pub(super) fn wake_at(&self) -> Option<Tick> {
        self.arrivals.as_ref().map(|(due, _)| *due)
    }

    pub(super) fn has_work(&self) -> bool {
        !self.ready.is_empty() || !self.replays.is_empty() || self.windows.has_answers()
    }
}

impl Hub {
    /// Lets watchers that are behind go on, a slice of work at most. True if more can be done.
    pub(super) fn take_turns(&mut self, now: Tick, shared: &Shared, out: &mut HubOutput) -> bool {
        if let Some((_, arrivals)) = self.behind.arrivals.take_if(|(due, _)| *due <= now) {
            self.behind.ready.extend(arrivals);
        }
        self.close_windows(shared, out);
        let (mut turns, mut budget) = (self.settings.slice, self.settings.slice);
        loop {
            self.choose_sources(now, &mut turns, shared, out);
            self.begin_ring_replay(now, shared);
            if budget == 0 {
                break;
            }
            let Some(mut replay) = self.behind.replays.pop_front() else { break };
            if self.replay(&mut replay, &mut budget, shared, out) {
                self.behind.replays.push_back(replay);
            } else {
                budget = budget.saturating_sub(replay.watchers());
                self.end_replay(now, replay, shared, out);
            }
        }
        // Those who have shared a window are to share the next one, too.
        if self.behind.ready.is_empty() {
            self.open_windows(now, shared, out);
        }
        self.behind.has_work()
    }

    /// A pass for new watchers has taken so long.
    pub(super) fn delay_arrivals(&mut self, now: Tick, took_ns: u64) {
        let delay_ns = took_ns.saturating_mul(GATHER_FACTOR * self.settings.cores as u64);
        let until = self.behind.gather_until.max(now).plus_ns(delay_ns);
        self.behind.gather_until = until.min(now.plus_ms(GATHER_MS_MAX));
    }

    fn choose_sources(
        &mut self,
        now: Tick,
        turns: &mut usize,
        shared: &Shared,
        out: &mut HubOutput,
    ) {
        let mut groups: Vec<(Arc<MergedWindow>, Vec<Handle>)> = Vec::new();
        while *turns > 0
            && let Some(handle) = self.behind.ready.pop_front()
        {
            *turns -= 1;
            if !self.has_to_replay(handle, out) {
                continue;
            }
            let watcher = &mut self.watchers[handle.slot];
            let is_readable = watcher.next_revision() >= shared.ring.visible().compact;
            match watcher.kept.take().filter(|kept| is_readable && watcher.seen < kept.reached) {
                Some(kept) => match groups.iter_mut().find(|(it, _)| Arc::ptr_eq(it, &kept)) {
                    Some((_, group)) => group.push(handle),
                    None => groups.push((kept, vec![handle])),
                },
                None => self.queue_for_source(now, handle, shared),
            }
        }
        for (window, group) in groups {
            let replay = self.replay_of_window(now, window, &group, None);
            self.behind.replays.push_back(replay);
        }
    }

    /// False if the watcher is gone, has caught up, or has to wait for credit.
    fn has_to_replay(&mut self, handle: Handle, out: &mut HubOutput) -> bool {
        let Some(watcher) = self.watcher(handle) else { return false };
        assert!(watcher.standing == WatcherState::Behind, "a turn is for who is behind");
        if let Some(held) = self.watchers[handle.slot].held.take()
            && self.deliver(handle.slot, *held, out).is_err()
        {
            self.stall(handle);
            return false;
        }
        if self.watchers[handle.slot].seen >= self.seen {
            self.go_live(handle.slot);
            return false;
        }
        !self.stall_without_credit(handle)
    }

    /// Stalls a watcher whose stream is full, unless it is in the middle of a revision.
    pub(super) fn stall_without_credit(&mut self, handle: Handle) -> bool {
        let watcher = &self.watchers[handle.slot];
        let stalls = watcher.bundle.is_empty() && !self.streams.has_credit(watcher.stream);
        if stalls {
            self.stall(handle);
        }
        stalls
    }

    fn queue_for_source(&mut self, now: Tick, handle: Handle, shared: &Shared) {
        let last = self.last_position();
        let watcher = &mut self.watchers[handle.slot];
        let position = ring_position(shared, last, watcher.seen);
        if watcher.arrival == ArrivalStage::New {
            watcher.arrival = ArrivalStage::Admitted;
            let is_recent = position.is_some_and(|position| position + RECENT_BATCHES > last);
            let until = self.behind.gather_until;
            if now < until && !is_recent {
                self.behind.arrivals.get_or_insert((until, Vec::new())).1.push(handle);
                return;
            }
        }
        match position {
            Some(_) => self.behind.for_ring.push_back(handle),
            None => self.behind.windows.enqueue(watcher.seen, handle.slot),
        }
    }

    fn begin_ring_replay(&mut self, now: Tick, shared: &Shared) {
        if self.behind.for_ring.is_empty() || self.behind.replays.iter().any(Replay::is_of_ring) {
            return;
        }
        let count = self.behind.for_ring.len().min(GROUP_WATCHERS_MAX);
        let group: Vec<Handle> = self.behind.for_ring.drain(..count).collect();
        let replay = self.replay_of_ring(now, &group, shared);
        self.behind.replays.push_back(replay);
    }
}
