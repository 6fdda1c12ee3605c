//! The key ranges that the hubs watch, so that the orderer can tell which cores a batch concerns.
//!
//! Invariant: the cores for a batch include every core that watches one of its keys.

use std::collections::BTreeMap;

use crate::base::batch::Batch;
use crate::base::effect::Effect;
use crate::base::prng::Prng;
use crate::base::range::KeyRange;
use crate::base::watcher_index::WatcherIndex;
use crate::base::{CoreId, Revision};

/// Matching ranges that the orderer goes through for one batch, and for each of its keys besides.
/// If thousands of ranges overlap, the batch goes to all cores that have watchers instead.
const BATCH_MATCHES_MAX: usize = 32_768;
const KEY_MATCHES_MAX: usize = 32;
/// So does a batch with more effects than this. The hubs match it in slices; the orderer cannot.
const BATCH_EFFECTS_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    /// The cores by range. The first hub that subscribes seeds it.
    index: Option<WatcherIndex>,
    /// How many ranges each core has.
    ranges: BTreeMap<CoreId, usize>,
    // Buffers that are reused for each batch.
    hits: Vec<usize>,
    cores: Vec<CoreId>,
}

impl Subscriptions {
    /// Adds a range that the core does not have yet.
    pub(super) fn insert(&mut self, core: CoreId, range: &KeyRange, seed: u64) {
        let index = self.index.get_or_insert_with(|| WatcherIndex::new(Prng::new(seed)));
        index.insert(range, core.0.into());
        *self.ranges.entry(core).or_default() += 1;
    }

    pub(super) fn remove(&mut self, core: CoreId, range: &KeyRange) {
        let known = self.index.as_mut().zip(self.ranges.get_mut(&core));
        let (index, count) = known.expect("a core unsubscribes from its own ranges");
        index.remove(range, core.0.into());
        *count -= 1;
        if *count == 0 {
            self.ranges.remove(&core);
        }
    }

    /// The cores that have to read a batch. `revision` is that of the batch before it.
    pub(super) fn cores_for(&mut self, batch: &Batch, revision: Revision) -> &[CoreId] {
        self.cores.clear();
        // If revisions are missing from the ring, all hubs have to notice.
        if batch.before > revision || !self.match_keys(batch) {
            self.cores.clear();
            self.cores.extend(self.ranges.keys());
        }
        &self.cores
    }

    /// Collects the cores that watch a key of the batch. Returns false if that takes too long.
    fn match_keys(&mut self, batch: &Batch) -> bool {
        let Some(index) = &self.index else { return true };
        if batch.effects.len() > BATCH_EFFECTS_MAX {
            return false;
        }
        let mut excess = 0;
        for placed in batch.effects.iter() {
            if self.cores.len() == self.ranges.len() {
                break;
            }
            let Effect::Record(record) = &placed.effect else { continue };
            self.hits.clear();
            index.stab(record.key(), &mut self.hits);
            excess += self.hits.len().saturating_sub(KEY_MATCHES_MAX);
            if excess > BATCH_MATCHES_MAX {
                return false;
            }
            for core in self.hits.iter().map(|hit| CoreId(*hit as u16)) {
                if let Err(at) = self.cores.binary_search(&core) {
                    self.cores.insert(at, core);
                }
            }
        }
        true
    }
}
