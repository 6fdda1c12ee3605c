//! All versions that are live at one revision, in portions of a bounded size. Snapshots read them.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::Store;
use super::values::LargeValue;
use crate::base::Revision;
use crate::base::range::{Direction, KeyRange};
use crate::base::record::Record;
use crate::shard::memtable::size_of_version;
use crate::shard::mvcc::cursor::Budget;
use crate::shard::mvcc::run::own;
use crate::shard::mvcc::source::{AsOf, Content, ReadStop, Walk};
use crate::shard::tree::ValueRef;

/// The versions of some keys that follow each other.
#[derive(Clone, Debug, Default)]
pub struct LivePortion {
    /// Those that were read whole.
    pub records: Vec<Arc<Record>>,
    /// Those whose values were not read.
    pub large: Vec<LargeValue>,
    /// The next portion begins after this key. `None`: this is the last one.
    pub more_after: Option<Bytes>,
}

/// How far the versions are read.
#[derive(Debug)]
pub struct LiveRecords {
    wanted: (AsOf, Content),
    after: Option<Bytes>,
    portion: LivePortion,
    bytes: usize,
    bytes_max: usize,
}

impl LiveRecords {
    /// Of the keys after `after`. The last record of a portion may pass `bytes_max`.
    #[must_use]
    pub fn new(at: Revision, after: Option<Bytes>, bytes_max: usize) -> LiveRecords {
        let wanted = (AsOf::At(at), Content::Values);
        LiveRecords { wanted, after, portion: LivePortion::default(), bytes: 0, bytes_max }
    }

    /// Leaves the values in the tree `values` unread, and only says where they are.
    #[must_use]
    pub fn without_large_values(self) -> LiveRecords {
        LiveRecords { wanted: (self.wanted.0, Content::Keys), ..self }
    }

    /// Goes on for a slice. Returns the next portion if that is complete.
    ///
    /// # Errors
    /// [`ReadStop`]. The records of this slice are kept.
    pub fn step(&mut self, store: &Store, budget: Budget) -> Result<Option<LivePortion>, ReadStop> {
        let LiveRecords { wanted, after, portion, bytes, bytes_max } = self;
        // The budget is no bound: in a cold store each slice ends early, at a missing page.
        let slice_end = bytes.saturating_add(budget.bytes).min(*bytes_max);
        let (mut keys_left, mut reached) = (budget.keys, Vec::new());
        let visit = |key: &[u8], live: Option<&Arc<Record>>, value: Option<ValueRef>| {
            if let Some(record) = live {
                *bytes += size_of_version(record) as usize;
                portion.add(record, value);
            }
            key.clone_into(&mut reached);
            keys_left = keys_left.saturating_sub(1);
            match keys_left == 0 || *bytes >= slice_end {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        };
        let all = KeyRange::all();
        let walk = store.walk_stored(&all, Direction::Ascending, after.as_deref(), *wanted, visit);
        if keys_left < budget.keys {
            *after = Some(reached.into());
        }
        if walk? == Walk::Broken {
            if bytes < bytes_max {
                return Ok(None);
            }
            portion.more_after.clone_from(after);
        }
        *bytes = 0;
        Ok(Some(std::mem::take(portion)))
    }
}

impl LivePortion {
    pub(super) fn add(&mut self, record: &Arc<Record>, value: Option<ValueRef>) {
        if let Some(value) = value {
            return self.large.push(LargeValue { at: record.at(), value });
        }
        let mut record = Arc::clone(record);
        own(&mut record);
        self.records.push(record);
    }
}
