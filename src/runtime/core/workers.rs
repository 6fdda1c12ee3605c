//! Threads for work that would hold up a core. There is one from the start. More are started while
//! all are busy, and they end after some time without work.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use crate::runtime::process::{affinity, signals};

/// A thread other than the first ends after so long without work.
const IDLE_TIME: Duration = Duration::from_secs(10);

type WorkerJob = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct WorkQueue {
    jobs: VecDeque<WorkerJob>,
    threads: usize,
    idle: usize,
    is_closed: bool,
}

#[derive(Default)]
struct WorkerPool {
    queue: Mutex<WorkQueue>,
    has_work: Condvar,
}

/// When this is dropped, jobs that have not begun never do. No one waits for the others, since a
/// disk may stall.
pub(super) struct Workers {
    name: &'static str,
    threads_max: usize,
    pool: Arc<WorkerPool>,
}

impl Workers {
    pub(super) fn start(name: &'static str, threads_max: usize) -> io::Result<Workers> {
        let workers = Workers { name, threads_max, pool: Arc::default() };
        workers.add_thread(&mut workers.pool.lock())?;
        Ok(workers)
    }

    pub(super) fn run(&self, job: impl FnOnce() + Send + 'static) {
        let mut queue = self.pool.lock();
        queue.jobs.push_back(Box::new(job));
        if queue.jobs.len() > queue.idle && queue.threads < self.threads_max {
            // If the kernel allows no more threads, the job waits for one of the others.
            let _ = self.add_thread(&mut queue);
        }
        drop(queue);
        self.pool.has_work.notify_one();
    }

    fn add_thread(&self, queue: &mut WorkQueue) -> io::Result<()> {
        let (pool, is_first) = (Arc::clone(&self.pool), queue.threads == 0);
        thread::Builder::new().name(self.name.to_owned()).spawn(move || {
            affinity::unpin();
            // This thread may outlive its reactor. It must not take a signal that the server waits
            // for later. The call fails only for an invalid signal.
            let _ = signals::block();
            pool.work(is_first);
        })?;
        (queue.threads, queue.idle) = (queue.threads + 1, queue.idle + 1);
        Ok(())
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.pool.lock().is_closed = true;
        self.pool.has_work.notify_all();
    }
}

impl WorkerPool {
    fn lock(&self) -> MutexGuard<'_, WorkQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn work(&self, is_first: bool) {
        let mut queue = self.lock();
        loop {
            let waits = |queue: &mut WorkQueue| queue.jobs.is_empty() && !queue.is_closed;
            let patience = if is_first { Duration::MAX } else { IDLE_TIME };
            let waited = self.has_work.wait_timeout_while(queue, patience, waits);
            queue = waited.unwrap_or_else(PoisonError::into_inner).0;
            queue.idle -= 1;
            let Some(job) = queue.jobs.pop_front().filter(|_| !queue.is_closed) else {
                return queue.threads -= 1;
            };
            drop(queue);
            job();
            queue = self.lock();
            queue.idle += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn jobs_run_side_by_side_up_to_the_limit() {
        let workers = Workers::start("test", 3).expect("a thread");
        let (together, (done, ended)) = (Arc::new(Barrier::new(3)), channel());
        for _ in 0..9 {
            let (together, done) = (Arc::clone(&together), done.clone());
            workers.run(move || done.send(together.wait().is_leader()).expect("the test waits"));
        }
        assert_eq!(ended.iter().take(9).filter(|is_leader| *is_leader).count(), 3);
        assert_eq!(workers.pool.lock().threads, 3);
    }

    #[test]
    fn a_worker_takes_no_signal_to_stop() {
        use nix::sys::signal::{SigSet, Signal};
        let (sender, masks) = channel();
        let workers = Workers::start("test", 1).expect("a thread");
        workers.run(move || sender.send(SigSet::thread_get_mask()).expect("a receiver"));
        assert!(masks.recv().expect("an answer").expect("a mask").contains(Signal::SIGTERM));
    }
}
