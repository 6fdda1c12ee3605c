//! Matching batches against the live watchers. A slice may end anywhere, also within a revision.

use super::HubOutput;
use super::event::Event;
use super::hub::Hub;
use super::watcher::{Handle, WatcherState};
use crate::base::batch::Batch;
use crate::base::change::{end_of, just_before};
use crate::base::effect::Effect;
use crate::base::shared::{HubStep, RingIndex, Shared};
use crate::base::{Revision, Tick};

impl Hub {
    /// Matches batches up to V, a slice of work at most. True if some are left.
    pub(super) fn match_visible(
        &mut self,
        now: Tick,
        shared: &Shared,
        out: &mut HubOutput,
    ) -> bool {
        let mut budget = self.settings.slice;
        loop {
            self.interests.announce(&mut self.cursor, shared);
            let step = match self.index.is_empty() {
                true => self.cursor.skip_all(&shared.ring),
                false => self.cursor.next(&shared.ring, self.waiting.front().map(|it| it.target)),
            };
            match step {
                Some(HubStep::Batch(_)) if budget == 0 => return true,
                Some(HubStep::Batch(batch)) if batch.before <= self.revision() => {
                    self.match_batch(&batch, shared.ring.visible().compact, &mut budget, out);
                }
                // The next revisions are not in the ring.
                Some(HubStep::Batch(_) | HubStep::Gap) => self.demote_all(),
                Some(HubStep::Skipped(revision)) => {
                    self.offset = 0;
                    self.seen = self.seen.max(end_of(revision));
                }
                None => {
                    let awaited = self.waiting.back().map_or(0, |request| request.target.position);
                    if !self.cursor.claim_upto(&shared.ring, awaited) {
                        return false;
                    }
                }
            }
            self.flush(out);
            self.serve_waiting(now, shared, out);
        }
    }

    /// The last batch of which anything was matched.
    pub(super) fn last_position(&self) -> RingIndex {
        self.cursor.position() + RingIndex::from(self.offset > 0)
    }

    /// Matches the batch after the cursor until the budget is used up.
    fn match_batch(
        &mut self,
        batch: &Batch,
        compact: Revision,
        budget: &mut usize,
        out: &mut HubOutput,
    ) {
        let mut hits = std::mem::take(&mut self.hits);
        for (at, placed) in (self.offset..).zip(batch.effects.iter_from(self.offset)) {
            let Effect::Record(record) = &placed.effect else {
                continue;
            };
            if *budget == 0 {
                self.seen = self.seen.max(just_before(record.at()));
                (self.offset, self.hits) = (at, hits);
                return;
            }
            hits.clear();
            self.index.stab(record.key(), &mut hits);
            if hits.is_empty() {
                *budget -= 1;
                continue;
            }
            let event = Event::of_batch(batch, placed, record, compact);
            *budget = budget.saturating_sub(event.cost() + hits.len());
            for &slot in &hits {
                match self.show(slot, &event, out) {
                    Ok(false) => {}
                    Ok(true) => self.touched.push(self.handle(slot)),
                    Err(_) => self.fall_behind(slot),
                }
            }
        }
        (self.offset, self.hits) = (0, hits);
        self.cursor.pass_batch();
        self.seen = self.seen.max(end_of(batch.last));
    }

    /// Sends the complete revisions that gathered in bundles. From here on the hub's revision may
    /// be told.
    fn flush(&mut self, out: &mut HubOutput) {
        let (mut touched, revision) = (std::mem::take(&mut self.touched), self.revision());
        touched.retain(|handle: &Handle| {
            if self.watcher(*handle).is_none_or(|it| it.standing != WatcherState::Live) {
                return false;
            }
            if self.send_upto(handle.slot, revision, out).is_err() {
                self.fall_behind(handle.slot);
            }
            !self.watchers[handle.slot].bundle.is_empty()
        });
        self.touched = touched;
    }

    /// Sends every live watcher its own way: the hub is about to jump.
    pub(super) fn demote_all(&mut self) {
        let live = self.watchers.iter().filter(|(_, it)| it.standing == WatcherState::Live);
        for slot in live.map(|(slot, _)| slot).collect::<Vec<_>>() {
            let watcher = &mut self.watchers[slot];
            watcher.seen = watcher.seen.max(self.seen);
            self.fall_behind(slot);
        }
    }
}
