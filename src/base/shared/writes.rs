//! The revisions and the limits that the writes of all shards share.
//!
//! Invariant: within a term each revision is taken exactly once. The counter is set only while no
//! shard evaluates.

use crate::base::Revision;
use crate::base::sync::atomic::{AtomicI64, Ordering};

/// Bytes of writes that hold a revision and are not visible yet. Above it: too many requests.
const IN_FLIGHT_BYTES_MAX: i64 = 256 << 20;

/// Counts the writes that are under way.
#[derive(Debug, Default)]
pub struct WriteCounters {
    /// The newest revision taken by an evaluation.
    counter: AtomicI64,
    in_flight_bytes: AtomicI64,
    admitted: AtomicI64,
}

impl WriteCounters {
    pub(super) fn begin_at(&self, revision: Revision) {
        self.counter.fetch_max(revision.0, Ordering::SeqCst);
    }

    /// Takes the next revision. The caller must send the write it belongs to: nothing may fail
    /// or wait from here on.
    #[must_use]
    pub fn take_revision(&self) -> Revision {
        Revision(self.counter.fetch_add(1, Ordering::SeqCst) + 1)
    }

    /// The newest revision taken.
    #[must_use]
    pub fn newest_taken(&self) -> Revision {
        Revision(self.counter.load(Ordering::SeqCst))
    }

    /// Sets the counter when a term opens: no shard evaluates at that moment.
    pub fn open_counter_at(&self, revision: Revision) {
        self.counter.store(revision.0, Ordering::SeqCst);
    }

    /// Reserves room in the orderer's queue for a write of `bytes`; false if there is none. Taken
    /// before the revision, given back when the write is visible.
    #[must_use]
    pub fn take_credit(&self, bytes: usize) -> bool {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        let before = self.in_flight_bytes.fetch_add(bytes, Ordering::Relaxed);
        // One operation alone may be larger than all the room there is.
        if before == 0 || before.saturating_add(bytes) <= IN_FLIGHT_BYTES_MAX {
            return true;
        }
        self.in_flight_bytes.fetch_sub(bytes, Ordering::Relaxed);
        false
    }

    /// Bytes of room that are taken.
    #[must_use]
    pub fn credit(&self) -> i64 {
        self.in_flight_bytes.load(Ordering::Relaxed)
    }

    /// Gives room back.
    pub fn return_credit(&self, bytes: usize) {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        let before = self.in_flight_bytes.fetch_sub(bytes, Ordering::Relaxed);
        assert!(before >= bytes, "more credit was given back than taken");
    }

    /// One more write is under way; the count with it.
    pub fn admit(&self) -> i64 {
        self.admitted.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// `count` writes were answered.
    pub fn release(&self, count: i64) {
        self.admitted.fetch_sub(count, Ordering::Relaxed);
    }

    /// Writes under way.
    #[must_use]
    pub fn admitted(&self) -> i64 {
        self.admitted.load(Ordering::Relaxed)
    }
}
