//! The thread that compresses and expands pages for the shards of one core. It has a low priority,
//! and yields its processor after each page. No core waits for its results, or for its lock.

use std::io;
use std::sync::{Arc, Weak};

use crate::base::sync::thread::{self, Thread};
use crate::base::sync::{Mutex, lock};
use crate::runtime::process::{affinity, signals};
use crate::shard::pages::{JobRunner, PageJob};

/// A shard is done with a smaller page in about the time that it takes to wake the thread.
const JOB_BYTES_MIN: usize = 16 << 10;

/// Jobs that wait for the thread, the newest last. Each shard has only a few dozen at a time.
type Jobs = Mutex<Vec<PageJob>>;

/// The way to the thread, which ends when this is dropped.
pub(in crate::runtime) struct CodecThread {
    jobs: Arc<Jobs>,
    thread: Unpark,
}

/// Wakes the thread a last time, after its jobs are gone.
struct Unpark(Thread);

impl Drop for Unpark {
    fn drop(&mut self) {
        self.0.unpark();
    }
}

impl CodecThread {
    pub(in crate::runtime) fn start() -> io::Result<CodecThread> {
        let jobs = Arc::default();
        let shared = Arc::downgrade(&jobs);
        let thread = thread::Builder::new().name("ringbolt-codec".to_owned()).spawn(move || {
            affinity::unpin();
            signals::run_in_background();
            work(&shared);
        })?;
        Ok(CodecThread { jobs, thread: Unpark(thread.thread().clone()) })
    }

    /// Empties `new`. If the thread holds the lock, it may have lost its processor for long. Then
    /// these jobs are left to their shards.
    pub(in crate::runtime) fn offer(&self, new: &mut Vec<PageJob>) {
        new.retain(|job| job.bytes() >= JOB_BYTES_MIN);
        if new.is_empty() {
            return;
        }
        if let Ok(mut jobs) = self.jobs.try_lock() {
            jobs.retain(|job| !job.is_over());
            jobs.append(new);
        }
        new.clear();
        self.thread.0.unpark();
    }
}

fn work(jobs: &Weak<Jobs>) {
    let mut runner = JobRunner::default();
    let take = |jobs: Arc<Jobs>| lock(&jobs).pop();
    while let Some(newest) = jobs.upgrade().map(take) {
        match newest {
            Some(job) => {
                runner.run(&job);
                thread::yield_now();
            }
            None => thread::park(),
        }
    }
}
