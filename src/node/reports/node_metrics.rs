//! What the shards and reads of one core count.

use crate::base::metrics::{Counter, Gauge, Histogram};

/// The writes of one class in the fair queues.
#[derive(Debug)]
pub struct ClassMetrics {
    /// Those that wait.
    pub waiting: Gauge,
    /// How long those have waited that did.
    pub waits: Histogram<14>,
}

/// The memory of one core's shards.
#[derive(Debug, Default)]
pub struct MemoryMetrics {
    /// Bytes of the pages in their caches.
    pub cache_bytes: Gauge,
    /// Bytes that the caches may hold at the moment.
    pub cache_target_bytes: Gauge,
    /// Times that a page was found there.
    pub cache_hits: Gauge,
    /// Pages that had to be read.
    pub cache_misses: Gauge,
    /// Bytes of their layers.
    pub layer_bytes: Gauge,
}

/// What one core's shards and reads count.
#[derive(Debug)]
pub struct NodeMetrics {
    /// Puts applied. What the log held at the start is not counted, here and below.
    pub puts: Counter,
    /// Bytes of their keys and values.
    pub put_bytes: Counter,
    /// Those of the puts that were applied under the NOSPACE alarm.
    pub puts_under_alarm: Counter,
    /// Keys deleted.
    pub deletes: Counter,
    /// Transactions asked for on this core.
    pub txns: Counter,
    /// Ranges asked for on this core.
    pub ranges: Counter,
    /// Leases renewed by this core.
    pub renewals: Counter,
    /// Writes that failed because a leader was lost or missing.
    pub failed_proposals: Counter,
    /// Rounds that took long.
    pub slow_rounds: Counter,
    /// Reads whose round did not end in time.
    pub unconfirmed_reads: Counter,
    /// Reads that this core has under way.
    pub reads: Gauge,
    /// Versions forgotten after compactions.
    pub forgotten: Counter,
    /// Shards that convert their pages to the storage format.
    pub converting: Gauge,
    /// Their memory.
    pub memory: MemoryMetrics,
    /// By class.
    pub classes: [ClassMetrics; 3],
    /// Time that Hash took, by the ticks of its first and last step.
    pub hashes: Histogram<15>,
    /// The same of HashKV.
    pub kv_hashes: Histogram<15>,
    /// The same of snapshots that were taken to their end.
    pub snapshots: Histogram<17>,
}

impl Default for NodeMetrics {
    fn default() -> NodeMetrics {
        NodeMetrics {
            puts: Counter::default(),
            put_bytes: Counter::default(),
            puts_under_alarm: Counter::default(),
            deletes: Counter::default(),
            txns: Counter::default(),
            ranges: Counter::default(),
            renewals: Counter::default(),
            failed_proposals: Counter::default(),
            slow_rounds: Counter::default(),
            unconfirmed_reads: Counter::default(),
            reads: Gauge::default(),
            forgotten: Counter::default(),
            converting: Gauge::default(),
            memory: MemoryMetrics::default(),
            classes: std::array::from_fn(|_| ClassMetrics {
                waiting: Gauge::default(),
                waits: Histogram::new(1_000_000),
            }),
            hashes: Histogram::new(10_000_000),
            kv_hashes: Histogram::new(10_000_000),
            snapshots: Histogram::new(10_000_000),
        }
    }
}
