//! The memory that the connections of all cores share. It does not grow with the number of cores.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use crossbeam::atomic::AtomicCell;

use crate::base::memory::{MemoryBudget, MemorySizes};

/// All cores together gather so many times the parts of requests that one may. Above it a call that
/// needs more is refused.
const PROCESS_REQUEST_SHARES: usize = 2;
/// Renewals under way on all streams, besides the first of each. Above it streams are not read. It
/// is far below what a follower may forward, so that a burst of renewals crowds out no write.
pub(super) const PIPELINED_RENEWALS_MAX: usize = 2_048;

/// The limits on the buffers of one process's connections.
#[derive(Debug)]
pub struct BufferBudget {
    request_bytes: AtomicUsize,
    loan_bytes: AtomicU32,
    pipelined_renewals: AtomicUsize,
    /// The streams that have such renewals.
    pipelines: AtomicUsize,
    cores: usize,
    memory: AtomicCell<MemoryBudget>,
    answers_bytes: AtomicUsize,
}

impl BufferBudget {
    /// An unused budget for this many cores.
    #[must_use]
    pub fn new(cores: u16, memory: MemoryBudget) -> BufferBudget {
        BufferBudget {
            request_bytes: AtomicUsize::new(0),
            loan_bytes: AtomicU32::new(0),
            pipelined_renewals: AtomicUsize::new(0),
            pipelines: AtomicUsize::new(0),
            cores: usize::from(cores.max(1)),
            memory: AtomicCell::new(memory),
            answers_bytes: AtomicUsize::new(memory.answers_bytes()),
        }
    }

    /// Changes the limits. What is held beyond them stays.
    pub fn resize(&self, sizes: MemorySizes) {
        self.memory.store(sizes.buffers);
        self.answers_bytes.store(sizes.answers_bytes, Ordering::Relaxed);
    }

    pub(super) fn memory(&self) -> MemoryBudget {
        self.memory.load()
    }

    /// --answer-buffer-bytes.
    pub(super) fn answers_bytes(&self) -> usize {
        self.answers_bytes.load(Ordering::Relaxed)
    }

    /// Answers handed to h2 and not written. Each core gets an equal share, and at most half. Above
    /// its share, each of its connections may have one slice under way.
    pub(super) fn unsent_bytes_per_core(&self) -> usize {
        self.memory().unsent_bytes() / self.cores.max(2)
    }

    /// Long messages of streams in JSON, with their text.
    pub(super) fn text_bytes_per_core(&self) -> usize {
        self.memory().answers_bytes() / self.cores
    }

    /// Records that a stream now holds `after` bytes of requests instead of `before`. Most requests
    /// arrive whole and hold nothing, so they do not touch the shared counter.
    pub(super) fn resize_request(&self, before: usize, after: usize) {
        resize(&self.request_bytes, before, after);
    }

    pub(super) fn requests_fit(&self, core_bytes_max: usize) -> bool {
        self.request_bytes.load(Ordering::Relaxed)
            <= core_bytes_max.saturating_mul(PROCESS_REQUEST_SHARES)
    }
}

fn resize(total: &AtomicUsize, before: usize, after: usize) {
    if after > before {
        total.fetch_add(after - before, Ordering::Relaxed);
    } else if after < before {
        total.fetch_sub(before - after, Ordering::Relaxed);
    }
}

/// What one connection's receive window has grown by.
#[derive(Debug)]
pub(super) struct WindowLoan {
    budget: Arc<BufferBudget>,
    bytes: u32,
}

impl WindowLoan {
    pub(super) fn new(budget: &Arc<BufferBudget>) -> WindowLoan {
        WindowLoan { budget: Arc::clone(budget), bytes: 0 }
    }

    /// Borrows `wanted` bytes in all, or as many as are left. Returns the size if it has changed.
    pub(super) fn resize(&mut self, wanted: usize) -> Option<u32> {
        let (before, wanted) = (self.bytes, u32::try_from(wanted).unwrap_or(u32::MAX));
        if wanted == before {
            return None;
        }
        let borrow = |total: u32| {
            let others = total - before;
            self.bytes =
                wanted.min(self.budget.memory().window_loan_bytes().saturating_sub(others));
            Some(others + self.bytes)
        };
        // It cannot fail, because `borrow` always returns a value.
        let _ = self.budget.loan_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, borrow);
        (self.bytes != before).then_some(self.bytes)
    }
}

impl Drop for WindowLoan {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// The renewals that one stream has under way besides its first. Most streams never have any, so
/// they do not touch the shared counters.
#[derive(Debug)]
pub(super) struct RenewalPipeline {
    budget: Arc<BufferBudget>,
    renewals: usize,
}

impl RenewalPipeline {
    pub(super) fn new(budget: &Arc<BufferBudget>) -> RenewalPipeline {
        RenewalPipeline { budget: Arc::clone(budget), renewals: 0 }
    }

    pub(super) fn set(&mut self, renewals: usize) {
        let before = std::mem::replace(&mut self.renewals, renewals);
        resize(&self.budget.pipelined_renewals, before, renewals);
        resize(&self.budget.pipelines, before.min(1), renewals.min(1));
    }

    /// Whether one more fits into the budget, and into this stream's equal share of it.
    pub(super) fn has_room(&self) -> bool {
        let pipelines = self.budget.pipelines.load(Ordering::Relaxed).max(1);
        self.renewals < PIPELINED_RENEWALS_MAX / pipelines
            && self.budget.pipelined_renewals.load(Ordering::Relaxed) < PIPELINED_RENEWALS_MAX
    }
}

impl Drop for RenewalPipeline {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_grow_until_the_budget_is_used_and_give_it_back() {
        let budget = Arc::new(BufferBudget::new(1, MemoryBudget::AMPLE));
        let (mut first, mut second) = (WindowLoan::new(&budget), WindowLoan::new(&budget));
        assert_eq!([first.resize(100), first.resize(100)], [Some(100), None]);
        assert_eq!(second.resize(usize::MAX), Some(MemoryBudget::AMPLE.window_loan_bytes() - 100));
        assert_eq!([first.resize(200), first.resize(40)], [None, Some(40)]);
        drop(second);
        assert_eq!(first.resize(usize::MAX), Some(MemoryBudget::AMPLE.window_loan_bytes()));
    }

    #[test]
    fn streams_share_the_pipelined_renewals_equally() {
        let budget = Arc::new(BufferBudget::new(1, MemoryBudget::AMPLE));
        let [mut early, mut late] = [(); 2].map(|()| RenewalPipeline::new(&budget));
        early.set(PIPELINED_RENEWALS_MAX - 1);
        assert!(early.has_room());
        late.set(1);
        assert!(!early.has_room() && !late.has_room());
        early.set(PIPELINED_RENEWALS_MAX / 2);
        assert!(!early.has_room() && late.has_room());
        drop(late);
        assert!(early.has_room());
    }
}
