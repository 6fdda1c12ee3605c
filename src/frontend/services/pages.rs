//! A range that is read page by page, all pages as of one revision. Each is an ordinary Range, so a
//! client that takes its time holds no more than its next pages.

use bytes::{Bytes, BytesMut};

use crate::wire::call::RangeAnswer;
use crate::wire::etcdserverpb as pb;
use pb::range_request::SortTarget;

/// How far a range is read, from its lowest key up.
#[derive(Clone, Debug, Default)]
pub(in crate::frontend) struct RangePager {
    /// What is still to be read; its limit is the client's, 0 for none.
    rest: pb::RangeRequest,
    /// Keys of the next page.
    keys: i64,
}

impl RangePager {
    /// The whole of `request`, whose first page has so many keys.
    pub(in crate::frontend) fn new(request: pb::RangeRequest, keys: i64) -> RangePager {
        RangePager { rest: request, keys }
    }

    /// Begins again with `request`, in pages of the length that was found.
    pub(in crate::frontend) fn restart(&mut self, request: pb::RangeRequest) {
        self.rest = request;
    }

    /// Asks for the next page.
    pub(in crate::frontend) fn request(&self) -> pb::RangeRequest {
        let mut request = self.rest.clone();
        // What is sorted by something else than its key comes whole: each page would be sorted for
        // itself.
        if !request.count_only && request.sort_target() == SortTarget::Key {
            let limit = request.limit;
            request.limit = if limit == 0 { self.keys } else { self.keys.min(limit) };
        }
        request
    }

    /// A page has come, in the order of its keys. True if it was the last.
    pub(in crate::frontend) fn pass(&mut self, page: &RangeAnswer) -> bool {
        let rest = &mut self.rest;
        let keys = i64::try_from(page.keys()).unwrap_or(i64::MAX);
        let is_complete = rest.limit > 0 && rest.limit <= keys;
        let Some(last) = page.records.last().filter(|_| page.more && !is_complete) else {
            return true;
        };
        if rest.limit > 0 {
            rest.limit -= keys;
        }
        rest.key = successor(last.key());
        if rest.revision <= 0 {
            rest.revision = page.revision.0;
        }
        // What was read at the first page's revision stays true: no further round is needed.
        rest.serializable = true;
        false
    }

    /// The next page grows or shrinks towards `target` bytes; the last one had `bytes`.
    pub(in crate::frontend) fn resize(&mut self, bytes: usize, target: usize) {
        if bytes < target / 2 {
            self.keys = self.keys.saturating_mul(2);
        } else if bytes > target.saturating_mul(2) {
            self.keys = (self.keys / 2).max(1);
        }
    }

    /// Halves the next page. False if it is a single key.
    pub(in crate::frontend) fn shrink(&mut self) -> bool {
        let is_several = self.keys > 1;
        self.keys = (self.keys / 2).max(1);
        is_several
    }
}

/// The key right after `key`.
fn successor(key: &[u8]) -> Bytes {
    let mut next = BytesMut::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.extend_from_slice(&[0]);
    next.freeze()
}
