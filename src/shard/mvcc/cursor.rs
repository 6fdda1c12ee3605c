//! A place in a range at a fixed state, good across any change of the store.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::source::{AsOf, Content, ReadStop, VersionSource, Walk};
use crate::base::range::{Direction, KeyRange};
use crate::base::record::Record;

/// What one step may cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// Keys to look at, live or not.
    pub keys: usize,
    /// Encoded bytes to take; the record that passes it is still taken.
    pub bytes: usize,
}

impl Budget {
    /// No bound: for callers that bound the work otherwise.
    pub const UNBOUNDED: Budget = Budget { keys: usize::MAX, bytes: usize::MAX };

    /// What is left after so many keys and bytes.
    #[must_use]
    pub fn less(self, keys: usize, bytes: usize) -> Budget {
        Budget { keys: self.keys.saturating_sub(keys), bytes: self.bytes.saturating_sub(bytes) }
    }
}

/// How a step ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CursorStep {
    /// The range is read to its end.
    Ended,
    /// The budget is used up.
    Paused,
    /// The taker refused a record; the next step begins with it.
    Full,
}

/// Reads the live versions of a range in the order of their keys, a step at a time.
#[derive(Clone, Debug)]
pub struct RangeCursor {
    range: KeyRange,
    direction: Direction,
    as_of: AsOf,
    content: Content,
    after: Option<Bytes>,
    visited: usize,
}

impl RangeCursor {
    /// A cursor at the first key of `range` in this direction.
    #[must_use]
    pub fn new(range: KeyRange, direction: Direction, as_of: AsOf) -> RangeCursor {
        RangeCursor { range, direction, as_of, content: Content::Values, after: None, visited: 0 }
    }

    /// Says what is wanted of the versions from now on. At first it is their values.
    pub fn want(&mut self, content: Content) {
        self.content = content;
    }

    /// How many keys it has looked at.
    #[must_use]
    pub fn visited(&self) -> usize {
        self.visited
    }

    /// Goes on with the key that follows `key`.
    #[must_use]
    pub fn after(mut self, key: Bytes) -> RangeCursor {
        self.after = Some(key);
        self
    }

    /// Hands records to `take` until the range or the budget ends, or `take` refuses one.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged; the next step goes on where this one came
    /// to.
    pub fn step(
        &mut self,
        source: &dyn VersionSource,
        budget: Budget,
        mut take: impl FnMut(&Arc<Record>) -> ControlFlow<()>,
    ) -> Result<CursorStep, ReadStop> {
        let Budget { keys: mut keys_left, bytes: mut bytes_left } = budget;
        // The last key that is done with, while the walk goes on; `None` before the first.
        let mut reached: Option<Vec<u8>> = None;
        let mut is_full = false;
        let mut visit = |key: &[u8], live: Option<&Arc<Record>>| {
            if let Some(record) = live {
                if take(record).is_break() {
                    is_full = true;
                    return ControlFlow::Break(());
                }
                bytes_left = bytes_left.saturating_sub(record.kv().len());
            }
            keys_left = keys_left.saturating_sub(1);
            let reached = reached.get_or_insert_default();
            reached.clear();
            reached.extend_from_slice(key);
            match keys_left == 0 || bytes_left == 0 {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        };
        let (after, wanted) = (self.after.as_deref(), (self.as_of, self.content));
        let walk = source.walk(&self.range, self.direction, after, wanted, &mut visit);
        self.visited += budget.keys - keys_left;
        if let Some(reached) = reached {
            self.after = Some(Bytes::from(reached));
        }
        Ok(match walk? {
            Walk::Ended => CursorStep::Ended,
            Walk::Broken if is_full => CursorStep::Full,
            Walk::Broken => CursorStep::Paused,
        })
    }
}
