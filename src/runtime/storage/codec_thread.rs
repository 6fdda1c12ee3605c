//! The thread that compresses and expands pages for the shards of one core. It runs only on a
//! processor that has nothing else to do. No core waits for it, or for a lock that it holds.

use std::io;
use std::sync::{Arc, Weak};
use std::thread::{self, Thread};

use crossbeam::queue::ArrayQueue;

use crate::runtime::process::{affinity, signals};
use crate::shard::pages::{JobRunner, PageJob};

/// Jobs that wait for the thread. With one more, the oldest is left to its shard.
const JOBS_WAITING_MAX: usize = 128;
/// A shard is done with a smaller page in about the time that it takes to wake the thread.
const JOB_BYTES_MIN: usize = 16 << 10;

/// The way to the thread, which ends when this is dropped.
pub(in crate::runtime) struct CodecThread {
    jobs: Arc<ArrayQueue<PageJob>>,
    thread: Unpark,
}

/// Wakes the thread a last time, after its queue is gone.
struct Unpark(Thread);

impl Drop for Unpark {
    fn drop(&mut self) {
        self.0.unpark();
    }
}

impl CodecThread {
    pub(in crate::runtime) fn start() -> io::Result<CodecThread> {
        let jobs = Arc::new(ArrayQueue::new(JOBS_WAITING_MAX));
        let queue = Arc::downgrade(&jobs);
        let thread = thread::Builder::new().name("ringbolt-codec".to_owned()).spawn(move || {
            affinity::unpin();
            signals::run_only_when_idle();
            work(&queue);
        })?;
        Ok(CodecThread { jobs, thread: Unpark(thread.thread().clone()) })
    }

    pub(in crate::runtime) fn offer(&self, jobs: impl Iterator<Item = PageJob>) {
        let jobs = jobs.filter(|job| job.bytes() >= JOB_BYTES_MIN);
        if jobs.map(|job| self.jobs.force_push(job)).count() > 0 {
            self.thread.0.unpark();
        }
    }
}

fn work(queue: &Weak<ArrayQueue<PageJob>>) {
    let (mut runner, mut jobs) = (JobRunner::default(), Vec::new());
    while let Some(queue) = queue.upgrade() {
        jobs.extend(std::iter::from_fn(|| queue.pop()).take(JOBS_WAITING_MAX));
        drop(queue);
        jobs.retain(|job| !job.is_over());
        match jobs.pop() {
            Some(newest) => runner.run(&newest),
            None => thread::park(),
        }
    }
}
