//! One pass through the ring or through a window, for a group of watchers that are behind.
//!
//! It costs as much as the changes that it passes and the events that it finds, however many
//! watchers take part. Each event is encoded once.

use std::sync::Arc;

use slab::Slab;

use super::HubOutput;
use super::event::Event;
use super::hub::Hub;
use super::watcher::{ArrivalStage, Handle, WatchObstacle};
use super::windows::{MergedWindow, WindowLane};
use crate::base::batch::{Effects, Placed};
use crate::base::change::{end_of, just_before, last_complete};
use crate::base::effect::Effect;
use crate::base::limits::RING_BATCHES;
use crate::base::prng::Prng;
use crate::base::range::KeyRange;
use crate::base::shared::{RingIndex, Shared};
use crate::base::watcher_index::WatcherIndex;
use crate::base::{ChangeId, Tick};

/// Slices for which a replay of the ring follows the hub, once it is where the hub stood at its
/// beginning. Then it ends, so that the watchers that wait get their turn.
const CHASE_SLICES: usize = 8;

#[derive(Debug)]
pub(super) struct Replay {
    source: Source,
    /// Its place among the effects of the batch, or among the changes of the window.
    offset: usize,
    /// It has passed everything up to here.
    seen: ChangeId,
    members: Slab<ReplayMember>,
    /// The members by their keys.
    index: WatcherIndex,
    /// Members with events in their bundles.
    touched: Vec<usize>,
    /// When the pass began, if it is for new watchers.
    began: Option<Tick>,
}

#[derive(Clone, Debug)]
enum Source {
    Ring {
        position: RingIndex,
        goal: ChangeId,
        slices_left: usize,
    },
    /// The lane is that which has read the window, unless the window was kept.
    Window(Arc<MergedWindow>, Option<WindowLane>),
}

#[derive(Debug)]
struct ReplayMember {
    handle: Handle,
    range: KeyRange,
    /// Where it stood when it joined. A window lacks its earlier changes.
    joined: ChangeId,
}

impl Replay {
    pub(super) fn is_of_ring(&self) -> bool {
        matches!(self.source, Source::Ring { .. })
    }

    pub(super) fn watchers(&self) -> usize {
        self.members.len()
    }

    fn leave(&mut self, number: usize) -> ReplayMember {
        let member = self.members.remove(number);
        self.index.remove(&member.range, number);
        member
    }
}

/// The batch up to `last` with the first change after a place, if the ring still has it.
pub(super) fn ring_position(shared: &Shared, last: RingIndex, seen: ChangeId) -> Option<RingIndex> {
    let next = last_complete(seen).next();
    let mut low = (last + 1).saturating_sub(RING_BATCHES as u64).max(1);
    let mut high = last + 1;
    // Batches that are overwritten meanwhile are the oldest ones.
    while low < high {
        let middle = low + (high - low) / 2;
        match shared.ring.batch(middle) {
            Some(batch) if batch.last >= next => high = middle,
            _ => low = middle + 1,
        }
    }
    let batch = shared.ring.batch(low).filter(|_| low <= last)?;
    (batch.before < next).then_some(low)
}

/// How many effects come before the first record after a place.
fn offset_after(effects: &Effects, seen: ChangeId) -> usize {
    let place_of = |placed: &Placed| match &placed.effect {
        Effect::Record(record) => Some(record.at()),
        _ => None,
    };
    let (mut low, mut high) = (0, effects.len());
    while low < high {
        let middle = low.midpoint(high);
        match effects.iter_from(middle).take(high - middle).find_map(place_of) {
            Some(place) if place <= seen => low = middle + 1,
            _ => high = middle,
        }
    }
    low
}

impl Hub {
    /// A replay of the ring from where the first of these watchers stands.
    pub(super) fn replay_of_ring(
        &mut self,
        now: Tick,
        group: &[Handle],
        shared: &Shared,
    ) -> Replay {
        let source =
            |position| Source::Ring { position, goal: self.seen, slices_left: CHASE_SLICES };
        let seen = group.iter().filter_map(|it| self.watcher(*it)).map(|it| it.seen).min();
        // No batch is at position 0. If the first is gone by now, the replay ends at once.
        let position = seen.and_then(|seen| ring_position(shared, self.last_position(), seen));
        let batch = position.and_then(|position| shared.ring.batch(position));
        let mut replay = self.new_replay(now, source(position.unwrap_or(0)), group);
        replay.offset = batch.map_or(0, |batch| offset_after(&batch.effects, replay.seen));
        replay
    }

    /// A replay of a window that was read for these watchers, beginning at `began`.
    pub(super) fn replay_of_window(
        &mut self,
        began: Tick,
        window: Arc<MergedWindow>,
        group: &[Handle],
        lane: Option<WindowLane>,
    ) -> Replay {
        let mut replay = self.new_replay(began, Source::Window(Arc::clone(&window), lane), group);
        replay.offset = window.changes.partition_point(|it| it.record.at() <= replay.seen);
        replay
    }

    fn new_replay(&mut self, began: Tick, source: Source, group: &[Handle]) -> Replay {
        let mut replay = Replay {
            source,
            offset: 0,
            seen: self.seen,
            members: Slab::with_capacity(group.len()),
            index: WatcherIndex::new(Prng::new(self.prng.next_u64())),
            touched: Vec::new(),
            began: None,
        };
        for &handle in group {
            let Some(watcher) = self.watcher(handle) else { continue };
            let member =
                ReplayMember { handle, range: watcher.range.clone(), joined: watcher.seen };
            let number = replay.members.insert(member);
            replay.index.insert(&watcher.range, number);
            replay.seen = replay.seen.min(watcher.seen);
            replay.touched.extend(Some(number).filter(|_| !watcher.bundle.is_empty()));
            if watcher.arrival == ArrivalStage::Admitted {
                replay.began = Some(began);
            }
        }
        replay
    }

    /// Goes on until the budget is used up. False if the replay is over.
    pub(super) fn replay(
        &mut self,
        replay: &mut Replay,
        budget: &mut usize,
        shared: &Shared,
        out: &mut HubOutput,
    ) -> bool {
        let goes_on = match replay.source.clone() {
            Source::Ring { mut position, goal, slices_left } => {
                let goes_on = self.pass_ring(replay, &mut position, budget, shared, out);
                let slices_left = slices_left - usize::from(replay.seen >= goal);
                replay.source = Source::Ring { position, goal, slices_left };
                goes_on && slices_left > 0
            }
            Source::Window(window, _) => self.pass_window(replay, &window, budget, shared, out),
        };
        *budget = budget.saturating_sub(1);
        for number in std::mem::take(&mut replay.touched) {
            let Some(handle) = replay.members.get(number).map(|it| it.handle) else { continue };
            if self.watcher(handle).is_none() {
                continue;
            }
            match self.send_upto(handle.slot, last_complete(replay.seen), out) {
                Err(obstacle) => self.drop_member(replay, number, obstacle),
                Ok(()) if self.watchers[handle.slot].bundle.is_empty() => {}
                Ok(()) => replay.touched.push(number),
            }
        }
        goes_on && !replay.members.is_empty()
    }

    fn pass_ring(
        &mut self,
        replay: &mut Replay,
        position: &mut RingIndex,
        budget: &mut usize,
        shared: &Shared,
        out: &mut HubOutput,
    ) -> bool {
        let compact = shared.ring.visible().compact;
        while *position <= self.last_position() {
            let batch = shared.ring.batch(*position);
            let Some(batch) = batch.filter(|it| it.before <= last_complete(replay.seen)) else {
                return false;
            };
            for placed in batch.effects.iter_from(replay.offset) {
                if let Effect::Record(record) = &placed.effect {
                    replay.seen = replay.seen.max(just_before(record.at()).min(self.seen));
                    if record.at() > self.seen || replay.members.is_empty() {
                        return false;
                    }
                    if *budget == 0 {
                        return true;
                    }
                    let event = || Event::of_batch(&batch, placed, record, compact);
                    *budget =
                        budget.saturating_sub(self.show_all(replay, record.key(), event, out));
                }
                replay.offset += 1;
            }
            replay.seen = replay.seen.max(end_of(batch.last).min(self.seen));
            (*position, replay.offset) = (*position + 1, 0);
        }
        replay.seen = self.seen;
        false
    }

    fn pass_window(
        &mut self,
        replay: &mut Replay,
        window: &MergedWindow,
        budget: &mut usize,
        shared: &Shared,
        out: &mut HubOutput,
    ) -> bool {
        let compact = shared.ring.visible().compact;
        for change in &window.changes[replay.offset..] {
            if *budget == 0 || replay.members.is_empty() {
                replay.seen = just_before(change.record.at());
                return true;
            }
            let event = || Event::of_change(change, compact);
            *budget = budget.saturating_sub(self.show_all(replay, change.record.key(), event, out));
            replay.offset += 1;
        }
        replay.seen = window.reached;
        false
    }

    /// Shows a change to the members that watch its key. Returns how much work that was.
    fn show_all<'a>(
        &mut self,
        replay: &mut Replay,
        key: &[u8],
        event: impl FnOnce() -> Event<'a>,
        out: &mut HubOutput,
    ) -> usize {
        self.hits.clear();
        replay.index.stab(key, &mut self.hits);
        if self.hits.is_empty() {
            return 1;
        }
        let (hits, event) = (std::mem::take(&mut self.hits), event());
        for &number in &hits {
            let handle = replay.members[number].handle;
            if self.watcher(handle).is_none() {
                replay.leave(number);
                continue;
            }
            match self.show(handle.slot, &event, out) {
                Ok(is_first) => replay.touched.extend(is_first.then_some(number)),
                Err(obstacle) => self.drop_member(replay, number, obstacle),
            }
        }
        self.hits = hits;
        event.cost() + self.hits.len()
    }

    fn drop_member(&mut self, replay: &mut Replay, number: usize, obstacle: WatchObstacle) {
        let ReplayMember { handle, joined, .. } = replay.leave(number);
        let watcher = &mut self.watchers[handle.slot];
        match obstacle {
            WatchObstacle::NoPrevious => self.behind.windows.enqueue(watcher.seen, handle.slot),
            WatchObstacle::NoCredit => {
                if let Source::Window(window, _) = &replay.source
                    && window.may_be_kept()
                    && (joined..window.reached).contains(&watcher.seen)
                {
                    watcher.kept = Some(Arc::clone(window));
                }
                self.stall(handle);
            }
        }
    }

    /// The members that are left have seen all that the replay has passed.
    pub(super) fn end_replay(
        &mut self,
        now: Tick,
        replay: Replay,
        shared: &Shared,
        out: &mut HubOutput,
    ) {
        for (_, ReplayMember { handle, .. }) in replay.members {
            if self.watcher(handle).is_some() {
                let watcher = &mut self.watchers[handle.slot];
                watcher.seen = watcher.seen.max(replay.seen);
                self.behind.ready.push_back(handle);
            }
        }
        if let Source::Window(_, Some(lane)) = replay.source {
            self.free_lane(lane, shared, out);
        }
        if let Some(began) = replay.began {
            self.delay_arrivals(now, now.since(began));
        }
    }
}
