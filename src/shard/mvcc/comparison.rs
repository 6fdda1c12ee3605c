//! The condition that a compare of a transaction sets for each of its keys.

use std::cmp::Ordering;

use bytes::Bytes;

use crate::base::record::Record;
use crate::wire::etcdserverpb::Compare;
use crate::wire::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};

/// A compare without its keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyComparison {
    /// `None` in either: the request has a number that means nothing.
    target: Option<CompareTarget>,
    result: Option<CompareResult>,
    /// What the target is compared with. An operand of another target counts as zero, or as empty.
    number: i64,
    value: Bytes,
}

impl KeyComparison {
    /// The condition of a compare.
    #[must_use]
    pub fn of(compare: &Compare) -> KeyComparison {
        let target = CompareTarget::try_from(compare.target).ok();
        let (number, value) = match (target, &compare.target_union) {
            (Some(CompareTarget::Value), Some(TargetUnion::Value(value))) => (0, value.clone()),
            (Some(CompareTarget::Version), Some(TargetUnion::Version(number)))
            | (Some(CompareTarget::Create), Some(TargetUnion::CreateRevision(number)))
            | (Some(CompareTarget::Mod), Some(TargetUnion::ModRevision(number)))
            | (Some(CompareTarget::Lease), Some(TargetUnion::Lease(number))) => {
                (*number, Bytes::new())
            }
            _ => (0, Bytes::new()),
        };
        KeyComparison {
            target,
            result: CompareResult::try_from(compare.result).ok(),
            number,
            value,
        }
    }

    /// Whether it looks at values.
    #[must_use]
    pub fn needs_value(&self) -> bool {
        self.target == Some(CompareTarget::Value)
    }

    /// Whether it holds for a key's live version. An absent key compares as zeros, but for its
    /// value, for which no compare holds.
    #[must_use]
    pub fn holds(&self, record: Option<&Record>) -> bool {
        // As in etcd, an unknown result always holds, and an unknown target is always equal.
        let Some(result) = self.result else { return true };
        let by = |field: fn(&Record) -> i64| record.map_or(0, field).cmp(&self.number);
        let ordering = match self.target {
            Some(CompareTarget::Value) => {
                let Some(record) = record else { return false };
                record.value().cmp(&self.value)
            }
            Some(CompareTarget::Version) => by(|record| record.version),
            Some(CompareTarget::Create) => by(|record| record.create.0),
            Some(CompareTarget::Mod) => by(|record| record.revision.0),
            Some(CompareTarget::Lease) => by(|record| record.lease.0),
            None => Ordering::Equal,
        };
        match result {
            CompareResult::Equal => ordering.is_eq(),
            CompareResult::NotEqual => ordering.is_ne(),
            CompareResult::Greater => ordering.is_gt(),
            CompareResult::Less => ordering.is_lt(),
        }
    }
}
