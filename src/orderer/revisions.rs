//! Checks that the log is sorted by revision, without gaps. Entries come from peers and from the
//! disk, so a violation is an error and not a failed assertion.

use super::tail::EntryBody;
use crate::base::effect::Effect;
use crate::base::record::Malformed;
use crate::base::{Revision, Sub};

/// A position in the sequence of revisions.
#[derive(Clone, Copy, Debug)]
pub(super) struct RevisionCursor {
    /// The revision after the last complete batch.
    revision: Revision,
    /// The newest change, while an operation continues in the next entry.
    unfinished: Option<(Revision, Sub)>,
}

impl RevisionCursor {
    pub(super) fn new(revision: Revision) -> RevisionCursor {
        RevisionCursor { revision, unfinished: None }
    }

    pub(super) fn revision(&self) -> Revision {
        self.revision
    }

    /// Moves past the next entry, if it continues the sequence.
    pub(super) fn advance(&mut self, body: &EntryBody) -> Result<(), Malformed> {
        let unfinished = self.unfinished.take();
        let EntryBody::Effects { before, last, more, effects } = body else { return Ok(()) };
        if unfinished.is_none() && *before != self.revision {
            return Err(Malformed("a batch that begins at another revision than expected"));
        }
        let mut newest = unfinished.unwrap_or((self.revision, Sub(u32::MAX)));
        for placed in effects {
            match &placed.effect {
                Effect::Record(record) => {
                    if record.at() <= newest || record.revision.0 > newest.0.0.saturating_add(1) {
                        return Err(Malformed("a record whose revision is out of order"));
                    }
                    newest = record.at();
                }
                Effect::Compact { at } if *at > newest.0 => {
                    return Err(Malformed("a compaction at a future revision"));
                }
                _ => {}
            }
        }
        if *more {
            self.unfinished = Some(newest);
        } else if *last == newest.0 {
            self.revision = *last;
        } else {
            return Err(Malformed("a batch that ends at another revision than its records"));
        }
        Ok(())
    }
}
