//! Finds a deletion in the archive, and decides which objects go back into a running cluster.
//!
//! ```text
//! what is meant     selection, registry, hints
//! what a value is   field, kube_object, kinds
//! `log`             journal/
//! `undelete`        state + live ──▶ plan ──▶ writing;  overwrite
//! parts of a plan   readability, hazards, needs, forecast, order
//! ```
//!
//! Invariants:
//! - No key is deleted. Only `overwrite` replaces a value.
//! - A value is written as it was. It is read only to decide whether and when.
//! - No revision has two keys of one resource, since a watcher could miss the second.
//!
//! Tests: tests/, journal/tests.rs; tests/go/undelete_test.go, and undelete_kube_test.go with
//! Kubernetes; tests/kubernetes/cluster/undelete.py with kubelets.

mod field;
mod forecast;
mod hazards;
mod hints;
mod journal;
mod kinds;
mod kube_object;
mod live;
mod needs;
mod order;
mod overwrite;
mod plan;
mod readability;
mod registry;
mod selection;
mod state;
#[cfg(test)]
mod tests;
mod writing;

pub use journal::{ChangeKind, Journal, JournalEvent, JournalLine, Suggestion};
pub use live::{GuardedPut, LiveCluster, LiveKey};
pub use overwrite::OverwritePlan;
pub use plan::UndeletePlan;
pub use selection::{KeySelection, SelectionFlags};
pub use state::SelectedState;
pub use writing::WriteEvent;

use super::ArchiveError;

/// Why an undelete does not go on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UndeleteError {
    /// The archive or the scratch file cannot be read.
    Archive(ArchiveError),
    /// A call to the cluster has failed. A write may have happened nevertheless.
    Cluster(String),
    /// What the operator asks for is not done, or has not lasted. The text has the remedy.
    Failed(String),
}

impl From<ArchiveError> for UndeleteError {
    fn from(why: ArchiveError) -> UndeleteError {
        UndeleteError::Archive(why)
    }
}
