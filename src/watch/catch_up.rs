//! Watchers that are behind the hub. Each is a revision, `next`, and goes on from the ring if the
//! ring still has it, else from the shards, a window at a time. What of a window its stream has no
//! credit for is kept: it took much of history to find.

use std::collections::{BTreeMap, VecDeque};

use super::hub::Hub;
use super::watcher::{Bundle, Cut, Handle, Watcher, WatcherState};
use super::{AskId, CatchUpAsk, Compacted, HubOutput, event};
use crate::base::answers::Reservation;
use crate::base::batch::ShardSet;
use crate::base::change::{Change, HistoryWindow};
use crate::base::effect::Effect;
use crate::base::limits::{CATCH_UP_MESSAGE_BYTES, CATCH_UP_WINDOWS_MAX, RING_BATCHES};
use crate::base::shared::{RingIndex, Shared};
use crate::base::{Revision, ShardId};

/// Values of one catch-up window of one watcher, whatever its stream has credit for.
const CATCH_UP_WINDOW_BYTES: usize = 16 << 20;
/// Bytes of windows that all hubs keep for streams without credit. A further one is dropped, and
/// read again later.
const KEPT_BYTES_MAX: usize = 128 << 20;
/// Effects that a watcher behind the hub is shown before the next one has its turn.
const WATCH_TURN: usize = 1_024;

/// Catch-up windows: those that shards are being asked for, those that wait for credit, and who
/// waits to open one.
#[derive(Debug, Default)]
pub(super) struct CatchUpWindows {
    open: BTreeMap<AskId, CatchUpWindow>,
    /// The one that has waited longest first.
    kept: VecDeque<WindowRest>,
    queue: VecDeque<Handle>,
    asked: u64,
    /// Closed windows that still count against the limit of all hubs.
    pub(super) unreleased: u64,
    /// That limit has refused a window in this round, so the core waits in line.
    is_refused: bool,
}

#[derive(Debug)]
struct CatchUpWindow {
    watcher: Handle,
    /// Slot and serial of its stream, and what is reserved there.
    stream: (usize, u64),
    reserved_bytes: usize,
    after: Revision,
    /// Shards that have yet to answer.
    missing: ShardSet,
    /// What all answers so far cover.
    reached: Revision,
    changes: Vec<Change>,
    compacted: Option<Revision>,
    memory: Reservation,
}

/// What is left of a window that all shards have answered.
#[derive(Debug)]
struct WindowRest {
    watcher: Handle,
    reached: Revision,
    /// In order; those below the watcher's next revision were sent.
    changes: Vec<Change>,
    memory: Reservation,
}

impl CatchUpWindows {
    /// Whether there is room for one more. What is kept makes way: it can be asked for again.
    fn make_way(&mut self) -> bool {
        while self.open.len() + self.kept.len() >= CATCH_UP_WINDOWS_MAX {
            if self.kept.pop_front().is_none() {
                return false;
            }
        }
        true
    }

    fn may_open(&self) -> bool {
        self.open.len() < CATCH_UP_WINDOWS_MAX && !self.is_refused
    }

    fn take_kept(&mut self, watcher: Handle) -> Option<WindowRest> {
        let at = self.kept.iter().position(|kept| kept.watcher == watcher)?;
        self.kept.remove(at)
    }

    /// Frees what is kept for this place among the watchers.
    pub(super) fn forget(&mut self, slot: usize) {
        self.kept.retain(|kept| kept.watcher.slot != slot);
    }
}

impl Hub {
    /// Lets watchers that are behind go on, one after the other, a slice of work at most. True
    /// if some are left that may.
    pub(super) fn take_turns(&mut self, shared: &Shared, out: &mut HubOutput) -> bool {
        let closed = std::mem::take(&mut self.windows.unreleased);
        if closed > 0 {
            shared.catch_up_windows.release(closed, |core| out.wakes.push(core));
        }
        let was_in_line = std::mem::take(&mut self.windows.is_refused);
        if was_in_line && let Some(handle) = self.windows.queue.pop_front() {
            self.ready.push_front(handle);
        }
        let has_more = self.run_turns(shared, out);
        if was_in_line && !self.windows.is_refused {
            shared.catch_up_windows.leave(self.cursor.core(), |core| out.wakes.push(core));
        }
        has_more
    }

    fn run_turns(&mut self, shared: &Shared, out: &mut HubOutput) -> bool {
        let mut budget = self.settings.slice;
        loop {
            // The watcher that got a free window may have been cancelled or compacted since.
            if self.ready.is_empty() && self.windows.may_open() {
                self.ready.extend(self.windows.queue.pop_front());
            }
            if budget == 0 {
                return !self.ready.is_empty();
            }
            let Some(handle) = self.ready.pop_front() else {
                return false;
            };
            let spent = self.take_turn(handle, shared, out);
            budget = budget.saturating_sub(1 + spent);
        }
    }

    /// One watcher's turn. How many effects it was shown comes back.
    fn take_turn(&mut self, handle: Handle, shared: &Shared, out: &mut HubOutput) -> usize {
        let Some(watcher) = self.watcher(handle) else {
            return 0;
        };
        let (stream, next) = (watcher.stream, watcher.next);
        assert!(watcher.standing == WatcherState::Behind, "a turn is for who is behind");
        if next > self.revision {
            self.go_live(handle.slot);
            return 0;
        }
        if !self.streams.has_credit(stream) {
            self.stall_in_turn(handle);
            return 0;
        }
        // A compaction may have taken the start away, or what the next change replaced.
        let kept = self.windows.take_kept(handle);
        if let Some(kept) = kept.filter(|_| next > shared.ring.visible().compact) {
            return self.hand_out(kept, out);
        }
        match self.ring_position(shared, &self.watchers[handle.slot]) {
            Some(from) => self.replay(handle, from, shared, out),
            None => {
                self.want_window(handle, shared, out);
                0
            }
        }
    }

    /// Where in the ring a watcher's next revision is, if it is still there with all that the
    /// watcher needs.
    fn ring_position(&self, shared: &Shared, watcher: &Watcher) -> Option<RingIndex> {
        let next = watcher.next;
        let last = self.cursor.position() + RingIndex::from(self.offset > 0);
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
        (batch.before < next && watcher.can_replay(&batch)).then_some(low)
    }

    /// Shows a watcher the ring from `from` on, up to where the hub stands or its turn ends.
    fn replay(
        &mut self,
        handle: Handle,
        from: RingIndex,
        shared: &Shared,
        out: &mut HubOutput,
    ) -> usize {
        let watcher = &mut self.watchers[handle.slot];
        let mut bundle = Bundle::default();
        let compact = shared.ring.visible().compact;
        let (mut shown, mut seen, mut unsent) = (0, watcher.next.before(), None);
        let last = self.cursor.position() + RingIndex::from(self.offset > 0);
        let turn = WATCH_TURN.min(self.settings.slice);
        'ring: for position in from..=last {
            let Some(batch) = shared
                .ring
                .batch(position)
                .filter(|batch| batch.before <= seen && watcher.can_replay(batch))
            else {
                break;
            };
            shown += 1;
            for placed in batch.effects.iter() {
                let Effect::Record(record) = &placed.effect else {
                    continue;
                };
                if record.revision > self.revision {
                    break 'ring;
                }
                if record.revision > seen {
                    // What it has seen before does not count, so every turn moves on.
                    if shown > turn {
                        seen = record.revision.before();
                        break 'ring;
                    }
                    seen = record.revision;
                }
                shown += usize::from(record.revision >= watcher.next);
                if watcher.wants(record) && watcher.range.contains(record.key()) {
                    let event = event::shared(placed, record, watcher.with_previous, compact);
                    let cut = bundle.push(record.revision, event, self.streams.bundle_bytes);
                    let Some(cut) = cut else { continue };
                    let cut = (self.revision, cut);
                    if let Err(first) = self.streams.deliver(watcher, cut, &self.metrics, out) {
                        unsent = Some(first);
                        break 'ring;
                    }
                }
            }
            seen = seen.max(batch.last.min(self.revision));
        }
        if let (None, Some(cut)) = (unsent, bundle.take()) {
            let cut = (self.revision, cut);
            unsent = self.streams.deliver(watcher, cut, &self.metrics, out).err();
        }
        self.end_turn(handle, seen, unsent);
        shown
    }

    /// The watcher has seen everything up to `seen`, or what lies before `unsent` for lack of
    /// credit.
    fn end_turn(&mut self, handle: Handle, seen: Revision, unsent: Option<Revision>) {
        let watcher = &mut self.watchers[handle.slot];
        watcher.next = unsent.unwrap_or(seen.next());
        if unsent.is_some() {
            self.stall(handle);
        } else if watcher.next > self.revision {
            self.go_live(handle.slot);
        } else {
            self.ready.push_back(handle);
        }
    }

    /// Asks the shards for a watcher's next window, now or when there is room for one.
    fn want_window(&mut self, handle: Handle, shared: &Shared, out: &mut HubOutput) {
        let watcher = &self.watchers[handle.slot];
        let (next, slot) = (watcher.next, watcher.stream);
        let compact = shared.ring.visible().compact;
        if next < compact {
            self.compact_away(handle.slot, compact, out);
            return;
        }
        let stream = &self.streams.all[slot];
        let taken = stream.queued_bytes + stream.reserved_bytes;
        let credit = self.settings.stream_bytes.saturating_sub(taken);
        if credit == 0 {
            self.stall_in_turn(handle);
            return;
        }
        if self.windows.is_refused || !self.windows.make_way() {
            self.queue_for_window(handle);
            return;
        }
        let wake = |core| out.wakes.push(core);
        self.windows.is_refused = !shared.catch_up_windows.try_acquire(self.cursor.core(), 1, wake);
        if self.windows.is_refused {
            self.windows.queue.push_front(handle);
            return;
        }
        let reserved_bytes = credit.clamp(CATCH_UP_MESSAGE_BYTES, CATCH_UP_WINDOW_BYTES);
        self.windows.asked += 1;
        let id = AskId(self.windows.asked);
        let window = CatchUpWindow {
            watcher: handle,
            stream: (slot, stream.serial),
            reserved_bytes,
            after: next.before(),
            missing: ShardSet::all(self.settings.shards),
            reached: self.revision,
            changes: Vec::new(),
            compacted: None,
            memory: Reservation::new(&shared.catch_up_memory),
        };
        out.asks.push(CatchUpAsk {
            id,
            range: watcher.range.clone(),
            after: window.after,
            upto: window.reached,
            bytes_max: CATCH_UP_WINDOW_BYTES.div_ceil(usize::from(self.settings.shards)),
        });
        self.streams.all[slot].reserved_bytes += reserved_bytes;
        self.windows.open.insert(id, window);
    }

    /// A watcher has no credit in its turn. It may have been resumed for a window that is free
    /// now: that is for the next one in the queue, which nothing else might wake.
    fn stall_in_turn(&mut self, handle: Handle) {
        self.stall(handle);
        if self.windows.may_open() {
            self.ready.extend(self.windows.queue.pop_front());
        }
    }

    fn queue_for_window(&mut self, handle: Handle) {
        // Watchers that were cancelled meanwhile must not pile up.
        if self.windows.queue.len() > 2 * self.watchers.len() + 64 {
            let mut queue = std::mem::take(&mut self.windows.queue);
            queue.retain(|handle| self.watcher(*handle).is_some());
            self.windows.queue = queue;
        }
        self.windows.queue.push_back(handle);
    }

    /// A shard's answer to a catch-up ask.
    pub fn on_window(
        &mut self,
        ask: AskId,
        shard: ShardId,
        answer: Result<HistoryWindow, Compacted>,
        out: &mut HubOutput,
    ) {
        let window = self.windows.open.get_mut(&ask);
        let window = window.expect("a window answers an open ask");
        assert!(window.missing.contains(shard), "a shard answers an ask once");
        window.missing.remove(shard);
        match answer {
            Ok(stretch) => {
                assert!(stretch.reached > window.after, "a window reaches beyond its start");
                window.reached = window.reached.min(stretch.reached);
                window.changes.extend(stretch.changes);
            }
            Err(Compacted(at)) => window.compacted = window.compacted.max(Some(at)),
        }
        if window.missing.is_empty()
            && let Some(window) = self.windows.open.remove(&ask)
        {
            self.close_window(window, out);
        }
    }

    /// All shards have answered: the watcher gets what all of them cover.
    fn close_window(&mut self, mut window: CatchUpWindow, out: &mut HubOutput) {
        self.windows.unreleased += 1;
        let (slot, serial) = window.stream;
        if self.streams.all.get(slot).is_some_and(|stream| stream.serial == serial) {
            self.streams.all[slot].reserved_bytes -= window.reserved_bytes;
            self.wake_stalled(slot);
        }
        self.ready.extend(self.windows.queue.pop_front());
        if self.watcher(window.watcher).is_none() {
            return;
        }
        if let Some(compact) = window.compacted {
            self.compact_away(window.watcher.slot, compact, out);
            return;
        }
        // Each shard's run is in order; what lies beyond the shortest is asked for again.
        window.changes.retain(|change| change.record.revision <= window.reached);
        window.changes.sort_by_key(|change| change.record.at());
        let CatchUpWindow { watcher, reached, changes, memory, .. } = window;
        self.hand_out(WindowRest { watcher, reached, changes, memory }, out);
    }

    /// Sends a watcher what its stream has credit for, and keeps the rest. How many changes were
    /// looked at comes back.
    fn hand_out(&mut self, mut kept: WindowRest, out: &mut HubOutput) -> usize {
        let WindowRest { watcher, reached, changes, .. } = &kept;
        let below = |next| changes.partition_point(|change| change.record.revision < next);
        let from = below(self.watchers[watcher.slot].next);
        let unsent = self.show(*watcher, &changes[from..], out);
        let upto = unsent.map_or(changes.len(), below);
        self.end_turn(*watcher, *reached, unsent);
        let bytes = || changes.iter().map(change_bytes).sum();
        if unsent.is_some() && kept.memory.try_set(bytes(), KEPT_BYTES_MAX) {
            self.windows.kept.push_back(kept);
        }
        upto - from
    }

    /// Sends a watcher the changes that it wants. The first revision for which there was no
    /// credit comes back.
    fn show(&mut self, to: Handle, changes: &[Change], out: &mut HubOutput) -> Option<Revision> {
        let watcher = &mut self.watchers[to.slot];
        let mut bundle = Bundle::default();
        for Change { record, previous } in changes {
            if !watcher.wants(record) || !watcher.range.contains(record.key()) {
                continue;
            }
            let previous = previous.as_deref().filter(|_| watcher.with_previous);
            let event = event::encode(record, previous);
            let cut = bundle.push(record.revision, event, self.streams.bundle_bytes);
            if let Some(cut) = cut {
                let cut = (self.revision, cut);
                let sent = self.streams.deliver(watcher, cut, &self.metrics, out);
                if sent.is_err() {
                    return sent.err();
                }
            }
        }
        let rest: Option<Cut> = bundle.take();
        let cut = (self.revision, rest?);
        self.streams.deliver(watcher, cut, &self.metrics, out).err()
    }
}

fn change_bytes(Change { record, previous }: &Change) -> usize {
    record.log().len() + previous.as_ref().map_or(0, |previous| previous.log().len())
}
