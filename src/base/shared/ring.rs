//! The ring of committed batches, and its two positions K (committed) and V (visible).
//!
//! ```text
//!   evicted | kept for slow watchers | claimed by a hub | not applied yet | free
//!                                                       V                 K
//! ```
//!
//! Invariants:
//! - K and V each move in a single store. The revision and the other values of a position are
//!   written before K reaches it, so no thread sees one without the others.
//! - V never passes K, or a batch that one of its shards has not applied.
//! - A batch stays until V has passed it and no hub claims it. Nothing else holds the ring back.

use std::collections::VecDeque;
use std::sync::Arc;

use crossbeam::utils::CachePadded;

use super::claims::HubClaims;
use super::subscriptions::Subscriptions;
use crate::base::batch::Batch;
use crate::base::canary::{Canary, is_planted};
use crate::base::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use crate::base::sync::{Mutex, lock};
use crate::base::{CoreId, RaftIndex, Revision};

/// A batch's place in the ring: 1 for the first published since the process began.
pub type RingIndex = u64;

/// The state of the store after the batch at one position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RingPoint {
    /// The position.
    pub position: RingIndex,
    /// The store's revision.
    pub revision: Revision,
    /// The last raft entry.
    pub index: RaftIndex,
    /// The compact revision; -1 if there never was a compaction.
    pub compact: Revision,
}

/// One step of a shard through the ring.
#[derive(Debug)]
pub struct ShardStep {
    /// The shard's position after the step.
    pub position: RingIndex,
    /// The store's revision there.
    pub revision: Revision,
    /// The batch at that position, unless it is skipped.
    pub batch: Option<Arc<Batch>>,
}

#[derive(Debug)]
struct RingSlot {
    batch: Mutex<Option<(RingIndex, Arc<Batch>)>>,
    // The slot's point, which outlives an evicted batch.
    revision: AtomicI64,
    index: AtomicU64,
    compact: AtomicI64,
}

/// The batches that the ring holds. Once the cores run, only the orderer's uses this.
#[derive(Debug, Default)]
struct RingUsage {
    has_begun: bool,
    /// The last position that was evicted.
    evicted: RingIndex,
    /// The size of each later batch, and their sum.
    sizes: VecDeque<u64>,
    bytes: u64,
    /// The newest batch may exceed it. Above it the oldest batches are evicted, and the orderer
    /// waits if they are still needed.
    bytes_max: u64,
}

/// The latest committed batches. The orderer writes, and all cores read.
///
/// Locks are taken in the order of the fields.
#[derive(Debug)]
pub struct BatchRing {
    usage: Mutex<RingUsage>,
    pub(super) subscriptions: Mutex<Subscriptions>,
    pub(super) claims: CachePadded<Mutex<HubClaims>>,
    slots: Vec<RingSlot>,
    committed: CachePadded<AtomicU64>,
    /// Changes only while `claims` is locked.
    visible: CachePadded<AtomicU64>,
}

impl BatchRing {
    pub(super) fn new(slots: usize, bytes_max: u64) -> BatchRing {
        assert!(slots >= 2 && slots.is_power_of_two(), "a ring of {slots} slots");
        let slot = |_| RingSlot {
            batch: Mutex::default(),
            revision: AtomicI64::new(Revision::EMPTY.0),
            index: AtomicU64::new(0),
            compact: AtomicI64::new(-1),
        };
        BatchRing {
            usage: Mutex::new(RingUsage { bytes_max, ..RingUsage::default() }),
            subscriptions: Mutex::default(),
            claims: CachePadded::default(),
            slots: (0..slots).map(slot).collect(),
            committed: CachePadded::default(),
            visible: CachePadded::default(),
        }
    }

    /// Sets the state before the first batch. Each core calls this before its first step, with the
    /// same values.
    pub(super) fn begin_at(&self, revision: Revision, compact: Revision, index: RaftIndex) {
        let mut usage = lock(&self.usage);
        if !std::mem::replace(&mut usage.has_begun, true) {
            self.set_point(RingPoint { position: 0, revision, index, compact });
        }
    }

    /// How many batches the ring holds at most. One more slot keeps the point before the oldest.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.slots.len() - 1
    }

    /// K: what is committed. Shards may not have applied it yet.
    #[must_use]
    pub fn committed(&self) -> RingPoint {
        self.point_of(&self.committed)
    }

    /// V: what all shards have applied.
    #[must_use]
    pub fn visible(&self) -> RingPoint {
        self.point_of(&self.visible)
    }

    /// The batch at `position`, while the ring still holds it.
    #[must_use]
    pub fn batch(&self, position: RingIndex) -> Option<Arc<Batch>> {
        let slot = lock(&self.slot(position).batch);
        slot.as_ref().filter(|(held, _)| *held == position).map(|(_, batch)| Arc::clone(batch))
    }

    /// The next step of a shard that has applied everything up to a position below K.
    ///
    /// Visible batches are skipped: they cannot concern this shard, or V would have waited for it.
    #[must_use]
    pub fn next_for_shard(&self, applied: RingIndex) -> ShardStep {
        if self.visible.load(Ordering::Acquire) <= applied
            && let Some(batch) = self.batch(applied + 1)
        {
            return ShardStep { position: applied + 1, revision: batch.last, batch: Some(batch) };
        }
        let RingPoint { position, revision, .. } = self.visible();
        assert!(position > applied, "a batch was evicted before it was visible");
        ShardStep { position, revision, batch: None }
    }

    /// Evicts old batches until another one fits. If that is not possible yet, it returns false,
    /// and the orderer is woken when V or a hub has moved on.
    pub fn make_room(&self) -> bool {
        self.make_room_with(drop)
    }

    /// The same, but the evicted batches go to `dispose`, which must not use the ring.
    pub fn make_room_with(&self, mut dispose: impl FnMut(Arc<Batch>)) -> bool {
        let mut usage = lock(&self.usage);
        let mut unneeded = usage.evicted;
        while usage.sizes.len() >= self.capacity() || usage.bytes > usage.bytes_max {
            if unneeded == usage.evicted {
                let mut claims = lock(&self.claims);
                unneeded = claims.unclaimed_upto(self.visible.load(Ordering::Relaxed));
                if unneeded <= usage.evicted {
                    claims.await_room();
                    return false;
                }
            }
            self.evict(&mut usage, &mut dispose);
        }
        true
    }

    /// Evicts the batches up to a position that are not needed any more, while the ring is more
    /// than a sixteenth full. They go to `dispose`, which must not use the ring.
    pub fn expire(&self, upto: RingIndex, mut dispose: impl FnMut(Arc<Batch>)) {
        let mut usage = lock(&self.usage);
        let unneeded = lock(&self.claims).unclaimed_upto(self.visible.load(Ordering::Relaxed));
        while usage.evicted < upto.min(unneeded) && usage.bytes > usage.bytes_max / 16 {
            self.evict(&mut usage, &mut dispose);
        }
    }

    /// Changes how many bytes it holds, from the next time that the orderer makes room.
    pub fn set_bytes_max(&self, bytes_max: u64) {
        lock(&self.usage).bytes_max = bytes_max;
    }

    /// Bytes of the batches that it holds.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        lock(&self.usage).bytes
    }

    fn evict(&self, usage: &mut RingUsage, dispose: &mut impl FnMut(Arc<Batch>)) {
        usage.evicted += 1;
        usage.bytes -= usage.sizes.pop_front().expect("the ring holds a batch");
        let evicted = lock(&self.slot(usage.evicted).batch).take();
        // Freeing a batch takes long, so the slot is unlocked first.
        evicted.into_iter().for_each(|(_, batch)| dispose(batch));
    }

    /// Adds a batch and moves K. Only the orderer calls this, after it has made room.
    pub(super) fn push(&self, batch: &Arc<Batch>) -> RingIndex {
        assert!(self.make_room(), "a batch was published into a full ring");
        let mut usage = lock(&self.usage);
        usage.sizes.push_back(batch.bytes);
        usage.bytes += batch.bytes;
        let before = self.committed();
        let point = before.after(batch);
        *lock(&self.slot(point.position).batch) = Some((point.position, Arc::clone(batch)));
        if is_planted(Canary::PositionBeforeRevision) {
            self.committed.store(point.position, Ordering::SeqCst);
        }
        self.set_point(point);
        // K moves under this lock, so a new subscription is either matched here or finds K moved.
        let mut subscriptions = lock(&self.subscriptions);
        let cores = subscriptions.cores_for(batch, before.revision);
        if !cores.is_empty() {
            let mut claims = lock(&self.claims);
            cores.iter().for_each(|core| claims.add(*core, before.position, point.position));
        }
        self.committed.store(point.position, Ordering::SeqCst);
        point.position
    }

    /// Moves V over all applied batches, and passes the cores whose hubs have events now to `wake`.
    /// A core calls this after it has published or applied a batch. Returns whether V moved.
    pub fn advance_visible(&self, wake: impl FnMut(CoreId)) -> bool {
        if self.visible.load(Ordering::Acquire) == self.committed.load(Ordering::Acquire) {
            return false;
        }
        // Of two cores that get here, the second sees all that the first has published or applied.
        let mut claims = lock(&self.claims);
        let before = self.visible.load(Ordering::Relaxed);
        let is_applied = |position: &RingIndex| {
            self.batch(*position).expect("a batch stays until it is visible").is_applied()
        };
        let invisible = before + 1..=self.committed.load(Ordering::Acquire);
        let Some(visible) = invisible.take_while(is_applied).last() else { return false };
        self.visible.store(visible, Ordering::Release);
        claims.wake_due(visible, wake);
        true
    }

    /// Reads K or V without a lock. A slot is reused only after both have left it.
    fn point_of(&self, word: &AtomicU64) -> RingPoint {
        loop {
            let point = self.point(word.load(Ordering::Acquire));
            if word.load(Ordering::Acquire) == point.position {
                return point;
            }
        }
    }

    /// The point at a position. It is valid as long as the next batch is not evicted.
    pub(super) fn point(&self, position: RingIndex) -> RingPoint {
        let slot = self.slot(position);
        RingPoint {
            position,
            revision: Revision(slot.revision.load(Ordering::Acquire)),
            index: RaftIndex(slot.index.load(Ordering::Acquire)),
            compact: Revision(slot.compact.load(Ordering::Acquire)),
        }
    }

    fn set_point(&self, point: RingPoint) {
        let slot = self.slot(point.position);
        slot.revision.store(point.revision.0, Ordering::Release);
        slot.index.store(point.index.0, Ordering::Release);
        slot.compact.store(point.compact.0, Ordering::Release);
    }

    fn slot(&self, position: RingIndex) -> &RingSlot {
        &self.slots[position as usize & (self.slots.len() - 1)]
    }
}

impl RingPoint {
    /// The point that follows this one with `batch`.
    fn after(self, batch: &Batch) -> RingPoint {
        RingPoint {
            position: self.position + 1,
            revision: self.revision.max(batch.last),
            index: self.index.max(batch.index),
            compact: batch.compact.map_or(self.compact, |compact| compact.max(self.compact)),
        }
    }
}
