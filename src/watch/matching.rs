//! Matching batches against the live watchers.

use super::hub::Hub;
use super::{HubOutput, event};
use crate::base::Revision;
use crate::base::Tick;
use crate::base::batch::Batch;
use crate::base::effect::Effect;
use crate::base::shared::{HubStep, Shared};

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
                Some(HubStep::Batch(batch)) if batch.before <= self.revision => {
                    self.match_batch(&batch, shared.ring.visible().compact, &mut budget, out);
                    self.flush(out);
                }
                // The next revisions are not in the ring.
                Some(HubStep::Batch(_) | HubStep::Gap) => self.demote_all(),
                Some(HubStep::Skipped(revision)) => {
                    self.offset = 0;
                    self.revision = self.revision.max(revision);
                }
                None => {
                    let awaited = self.waiting.back().map_or(0, |request| request.target.position);
                    if !self.cursor.claim_upto(&shared.ring, awaited) {
                        return false;
                    }
                }
            }
            self.serve_waiting(now, shared, out);
        }
    }

    /// Matches whole revisions of the batch after the cursor until the budget is used up.
    fn match_batch(
        &mut self,
        batch: &Batch,
        compact: Revision,
        budget: &mut usize,
        out: &mut HubOutput,
    ) {
        let mut hits = std::mem::take(&mut self.hits);
        let mut matching = self.revision;
        for (at, placed) in (self.offset..).zip(batch.effects.iter_from(self.offset)) {
            let Effect::Record(record) = &placed.effect else {
                continue;
            };
            if record.revision > matching {
                self.revision = matching;
                if *budget == 0 {
                    self.offset = at;
                    self.hits = hits;
                    return;
                }
                matching = record.revision;
            }
            hits.clear();
            self.index.stab(record.key(), &mut hits);
            *budget = budget.saturating_sub(1 + hits.len());
            for &slot in &hits {
                let watcher = &mut self.watchers[slot];
                if !watcher.wants(record) {
                    continue;
                }
                if watcher.with_previous && !placed.knows_previous() {
                    // The shards look it up.
                    let next = watcher.bundle.first().unwrap_or(record.revision);
                    self.fall_behind(slot, next);
                    continue;
                }
                let event = event::shared(placed, record, watcher.with_previous, compact);
                if watcher.bundle.is_empty() {
                    self.touched.push(slot);
                }
                let cut = watcher.bundle.push(record.revision, event, self.streams.bundle_bytes);
                if let Some(cut) = cut {
                    let cut = (cut.last, cut);
                    let sent = self.streams.deliver(watcher, cut, &self.metrics, out);
                    if let Err(unsent) = sent {
                        self.fall_behind(slot, unsent);
                    }
                }
            }
        }
        self.hits = hits;
        self.offset = 0;
        self.cursor.pass_batch();
        self.revision = self.revision.max(batch.last);
    }

    /// Sends what gathered in bundles. From here on the hub's revision may be told.
    fn flush(&mut self, out: &mut HubOutput) {
        let mut touched = std::mem::take(&mut self.touched);
        for slot in touched.drain(..) {
            let watcher = &mut self.watchers[slot];
            // A watcher that fell behind meanwhile has nothing left here.
            if let Some(cut) = watcher.bundle.take() {
                let cut = (cut.last, cut);
                let sent = self.streams.deliver(watcher, cut, &self.metrics, out);
                if let Err(unsent) = sent {
                    self.fall_behind(slot, unsent);
                }
            }
        }
        self.touched = touched;
    }

    /// Sends every live watcher its own way: the hub is about to jump.
    pub(super) fn demote_all(&mut self) {
        let next = self.revision.next();
        let live: Vec<usize> = self
            .watchers
            .iter()
            .filter(|(_, watcher)| watcher.standing == super::watcher::WatcherState::Live)
            .map(|(slot, _)| slot)
            .collect();
        for slot in live {
            self.fall_behind(slot, next);
        }
    }
}
