//! Compares of a transaction.

use super::{Missing, View};
use crate::base::range::KeyRange;
use crate::shard::mvcc::comparison::KeyComparison;
use crate::shard::mvcc::run::ShardAsk;
use crate::wire::etcdserverpb::Compare;

/// Whether the compare holds for every key of its range. An empty range counts as an absent key.
pub(super) fn holds(view: &impl View, compare: &Compare) -> Result<bool, Missing> {
    let comparison = KeyComparison::of(compare);
    if compare.range_end.is_empty() {
        let newest = super::newest_of(view, &compare.key, comparison.needs_value())?;
        return Ok(comparison.holds(newest.record.as_deref()));
    }
    // The shards compare their keys while they read them, so no one holds the whole range.
    let range = KeyRange::from_request(compare.key.clone(), compare.range_end.clone());
    let run = view.range(&ShardAsk::first_violating(range, comparison.clone()))?;
    Ok(if run.count == 0 { comparison.holds(None) } else { run.records.is_empty() })
}
