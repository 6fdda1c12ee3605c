//! What is left of lists that are read page by page.
//!
//! Kubernetes reads a long list at one revision and takes from each page how much is left. To count
//! that again for every page costs what changed since the list began, page for page. It is known: a
//! page has the count of its range, so that of the range after it follows. What was counted at a
//! revision stays true.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::range::is_page;
use crate::base::Revision;
use crate::wire::call::RangeAnswer;
use crate::wire::etcdserverpb::RangeRequest;

/// Places of lists on each core of which the count of what is left is remembered. The oldest one is
/// forgotten, and counted again when it is asked for.
const REMAINING_MAX: usize = 1_024;
/// Bytes of the two keys of such a place. A longer one is not remembered.
const REMAINING_KEY_BYTES_MAX: usize = 4 << 10;

/// Revision, end of the range, and where it goes on.
type Remainder = (Revision, Bytes, Bytes);

/// Counts of ranges that may be asked for next.
#[derive(Debug, Default)]
pub struct Remaining {
    counts: BTreeMap<Remainder, u64>,
    /// The oldest first.
    order: VecDeque<Remainder>,
}

impl Remaining {
    /// Live keys of the range that is asked for at a revision, if a page before it told.
    #[must_use]
    pub fn of(&self, at: Revision, request: &RangeRequest) -> Option<u64> {
        if self.counts.is_empty() || request.range_end.is_empty() {
            return None;
        }
        self.counts.get(&(at, request.range_end.clone(), request.key.clone())).copied()
    }

    /// Notes what is left after a page.
    pub fn note(&mut self, at: Revision, request: &RangeRequest, answer: &RangeAnswer) {
        let last = answer.records.last().filter(|_| answer.more && is_page(request));
        let Some(last) = last else { return };
        let left = answer.count.checked_sub(answer.keys());
        let key_bytes = last.key().len() + request.range_end.len();
        let Some(left) = left.filter(|_| key_bytes < REMAINING_KEY_BYTES_MAX) else { return };
        let next = [last.key(), &[0]].concat();
        // Copies: what is kept must not keep a message or a page.
        let place = (at, Bytes::copy_from_slice(&request.range_end), Bytes::from(next));
        if self.counts.insert(place.clone(), left).is_some() {
            return;
        }
        self.order.push_back(place);
        if self.order.len() > REMAINING_MAX {
            let oldest = self.order.pop_front().expect("more than none");
            self.counts.remove(&oldest);
        }
    }
}
