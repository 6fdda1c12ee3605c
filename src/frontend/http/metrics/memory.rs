//! The families that show where the memory is.

use super::{Exposition, MetricKind, Sample};

/// What a scrape shows of the memory.
#[derive(Clone, Debug, Default)]
pub struct MemorySample {
    /// Bytes that the member plans with.
    pub usable_bytes: i64,
    /// Bytes of the process that the kernel cannot drop.
    pub anonymous_bytes: u64,
    /// The name and the bytes of each cache and buffer.
    pub parts: Vec<(&'static str, i64)>,
    /// Bytes that the page cache may hold at the moment.
    pub cache_target_bytes: i64,
    /// Times that a page was found there.
    pub cache_hits: i64,
    /// Pages that had to be read.
    pub cache_misses: i64,
}

pub(super) fn write(sample: &Sample, text: &mut Exposition) {
    let Some(memory) = &sample.memory else { return };
    let name = "ringbolt_memory_bytes";
    text.head(name, MetricKind::Gauge, "Memory of each part. Recent writes count in several.");
    memory.parts.iter().for_each(|(part, bytes)| text.row(name, &[("part", part)], bytes));
    let mut single = |name, kind, value: i64, help| {
        text.head(name, kind, help);
        text.row(name, &[], value);
    };
    single(
        "ringbolt_memory_anonymous_bytes",
        MetricKind::Gauge,
        memory.anonymous_bytes.cast_signed(),
        "Memory of the process that the kernel cannot drop.",
    );
    single(
        "ringbolt_memory_usable_bytes",
        MetricKind::Gauge,
        memory.usable_bytes,
        "Memory that the member plans with: its limit, or less if the machine is short.",
    );
    single(
        "ringbolt_page_cache_target_bytes",
        MetricKind::Gauge,
        memory.cache_target_bytes,
        "Size that the page cache may have at the moment.",
    );
    single(
        "ringbolt_page_cache_hits_total",
        MetricKind::Counter,
        memory.cache_hits,
        "Times that a page was found in the page cache.",
    );
    single(
        "ringbolt_page_cache_misses_total",
        MetricKind::Counter,
        memory.cache_misses,
        "Pages that were read from the kernel's cache or from the disk.",
    );
}
