//! What a snapshot needs besides the live keys: the versions that were replaced after the compact
//! revision, and the tombstones from that revision on.
//!
//! `undo` holds just these, so most of them take no look-up. Only a delta needs the next version of
//! its key. A large value is not read here; the snapshot reads it while it sends its file.

use super::{HistoryCursor, LivePortion, Store};
use crate::base::change::Change;
use crate::base::{ChangeId, Revision};
use crate::shard::mvcc::source::ReadStop;

/// The old versions of a window of history, in no particular order.
#[derive(Clone, Debug)]
pub struct OldVersions {
    /// The next window begins after this place.
    pub reached: ChangeId,
    /// The versions.
    pub portion: LivePortion,
}

/// Reads one window.
#[derive(Debug)]
pub struct OldVersionCursor {
    history: HistoryCursor,
    compact: Revision,
}

impl OldVersionCursor {
    /// `history` must want all keys with their previous versions. The caller holds `compact`
    /// against later compactions.
    #[must_use]
    pub fn new(history: HistoryCursor, compact: Revision) -> OldVersionCursor {
        OldVersionCursor { history: history.for_old_versions(), compact }
    }

    /// Goes on for a slice. Returns the window's versions once all are there.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged; what was found until then is kept.
    pub fn step(&mut self, store: &Store) -> Result<Option<OldVersions>, ReadStop> {
        let Some(window) = self.history.step(store)? else { return Ok(None) };
        let mut portion = LivePortion::default();
        for Change { record, previous } in window.changes {
            portion.records.extend(previous.filter(|_| record.revision > self.compact));
            portion.records.extend(Some(record).filter(|record| record.is_tombstone()));
        }
        for (place, version) in self.history.take_stored_versions() {
            if place <= window.reached && (place.0 > self.compact || version.record.is_tombstone())
            {
                portion.add(&version.record.into(), version.separated);
            }
        }
        Ok(Some(OldVersions { reached: window.reached, portion }))
    }
}
