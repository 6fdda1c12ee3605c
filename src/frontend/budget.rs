//! The memory that the connections of all cores share. It does not grow with the number of cores.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::base::limits::CORE_REQUEST_BYTES_MAX;

/// Parts of requests gathered on all cores. Above it a call that needs more is refused.
const PROCESS_REQUEST_BYTES_MAX: usize = 2 * CORE_REQUEST_BYTES_MAX;
/// Answers handed to h2 and not written. Each core gets an equal share, and at most half. Above its
/// share, each of its connections may have one slice under way.
const PROCESS_UNSENT_BYTES_MAX: usize = 128 << 20;

/// The limits on the buffers of one process's connections.
#[derive(Debug)]
pub struct BufferBudget {
    request_bytes: AtomicUsize,
    pub(super) unsent_bytes_per_core: usize,
}

impl BufferBudget {
    /// An unused budget for this many cores.
    #[must_use]
    pub fn new(cores: u16) -> BufferBudget {
        BufferBudget {
            request_bytes: AtomicUsize::new(0),
            unsent_bytes_per_core: PROCESS_UNSENT_BYTES_MAX / usize::from(cores.max(2)),
        }
    }

    /// Records that a stream now holds `after` bytes of requests instead of `before`. Most requests
    /// arrive whole and hold nothing, so they do not touch the shared counter.
    pub(super) fn resize_request(&self, before: usize, after: usize) {
        if after > before {
            self.request_bytes.fetch_add(after - before, Ordering::Relaxed);
        } else if after < before {
            self.request_bytes.fetch_sub(before - after, Ordering::Relaxed);
        }
    }

    pub(super) fn requests_fit(&self) -> bool {
        self.request_bytes.load(Ordering::Relaxed) <= PROCESS_REQUEST_BYTES_MAX
    }
}
