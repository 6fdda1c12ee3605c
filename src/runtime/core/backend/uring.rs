//! The default backend: a core's sockets, disks, timers and bell end in one io_uring.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use io_uring::squeue::{Entry, Flags};
use io_uring::types::{Fd, FsyncFlags, Timespec};
use io_uring::{IoUring, opcode};
use smallvec::SmallVec;

use super::poller::SocketPoller;
use super::{Backend, FileCall, FileOp, IoEnd, SocketSide, SocketWait};
use crate::base::Tick;
use crate::runtime::core::bell::Bell;

/// The top byte of an operation's number says whose it is; the others are its owner's.
const OWNER_SHIFT: u32 = 56;
const NUMBER: u64 = (1 << OWNER_SHIFT) - 1;
/// The task that waits for it, by its place.
const OF_TASK: u64 = 0;
/// A timer, by its end.
const OF_TIMER: u64 = 1;
/// Timers end at multiples of so many nanoseconds, so that a number holds their ends.
const TIMER_STEP_NS: u64 = 256;
const OF_BELL: u64 = 2;
/// The poller of half-closed sockets.
const OF_POLLER: u64 = 3;
/// No task waits for it.
const UNOWNED: u64 = 4;
/// The first disk.
const OF_DISK: u64 = 5;

/// Flags of io_uring_enter. Kernels before 6.15 refuse the second.
const ENTER_GETEVENTS: u32 = 1;
const ENTER_NO_IOWAIT: u32 = 1 << 7;

pub(super) struct Uring {
    ring: IoUring,
    /// The kernel can be told that a sleep in the ring is no wait for a disk.
    has_no_iowait: bool,
    /// Taken from the ring, and not looked at yet.
    results: Vec<(u64, i32)>,
    ended: Vec<IoEnd>,
    /// Timers that the kernel has, by their ends in steps, and how long they take.
    alarms: BTreeMap<u64, Box<Timespec>>,
    bell: Fd,
    /// The kernel waits for the bell, and for the poller.
    hears_bell: bool,
    hears_poller: bool,
    /// Sockets that wait in the ring for room, by place.
    writers: HashMap<usize, RawFd>,
    /// The ring ends each wait for a half-closed socket at once. Such sockets wait here for room.
    poller: SocketPoller,
    file_ops: usize,
}

impl Uring {
    pub(super) fn new(entries: usize, bell: &Bell) -> io::Result<Uring> {
        let entries = u32::try_from(entries).map_err(io::Error::other)?;
        // Operations end when the thread asks, and do not interrupt it. They do not end a poll(2)
        // of the ring either, in which an idle core sleeps on older kernels.
        let mut builder = IoUring::builder();
        let deferring = builder.setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag();
        let ring = deferring.build(entries).ok();
        let ring = ring.filter(|ring| enter(ring, 0, 0, ENTER_NO_IOWAIT).is_ok());
        let has_no_iowait = ring.is_some();
        let cooperative =
            || IoUring::builder().setup_coop_taskrun().setup_taskrun_flag().build(entries);
        let ring = ring.map_or_else(|| cooperative().or_else(|_| IoUring::new(entries)), Ok)?;
        Ok(Uring {
            ring,
            has_no_iowait,
            results: Vec::new(),
            ended: Vec::new(),
            alarms: BTreeMap::new(),
            bell: Fd(bell.open()?),
            hears_bell: false,
            hears_poller: false,
            writers: HashMap::new(),
            poller: SocketPoller::new()?,
            file_ops: 0,
        })
    }

    fn take_results(&mut self) {
        self.results.extend(self.ring.completion().map(|end| (end.user_data(), end.result())));
    }

    fn end(&mut self, number: u64, result: i32) {
        let (owner, number) = (number >> OWNER_SHIFT, number & NUMBER);
        match owner {
            OF_TASK => self.end_wait(number as usize, result),
            UNOWNED => {}
            OF_TIMER => drop(self.alarms.remove(&number)),
            OF_BELL => self.hears_bell = false,
            OF_POLLER => {
                self.hears_poller = false;
                self.poller.poll(0, &mut self.ended);
                self.hear_poller();
            }
            disk => {
                self.file_ops -= 1;
                self.ended.push(IoEnd::File { disk: (disk - OF_DISK) as usize, number, result });
            }
        }
    }

    fn end_wait(&mut self, place: usize, events: i32) {
        let writer = if self.writers.is_empty() { None } else { self.writers.remove(&place) };
        match writer.filter(|_| events == i32::from(libc::POLLRDHUP)) {
            Some(socket) => {
                let wait = SocketWait { place, socket, side: SocketSide::Write };
                self.poller.begin(wait, &mut self.ended);
                self.hear_poller();
            }
            None => self.ended.push(IoEnd::Wait(place)),
        }
    }

    fn hear_poller(&mut self) {
        if !std::mem::replace(&mut self.hears_poller, true) {
            let poll = opcode::PollAdd::new(Fd(self.poller.fd()), libc::POLLIN as u32);
            self.push_plain(poll.build().user_data(OF_POLLER << OWNER_SHIFT));
        }
    }

    fn hear_bell(&mut self) {
        /// Where the kernel puts the count of all bells. It is never read.
        static COUNT: AtomicU64 = AtomicU64::new(0);
        if !std::mem::replace(&mut self.hears_bell, true) {
            let read = opcode::Read::new(self.bell, COUNT.as_ptr().cast(), 8).build();
            // SAFETY: the count is there as long as the process.
            #[expect(unsafe_code, reason = "the kernel writes the count")]
            unsafe {
                self.push(&[read.user_data(OF_BELL << OWNER_SHIFT)]);
            }
        }
    }

    /// Has the kernel end the sleep at that time.
    fn set_alarm(&mut self, Tick(now): Tick, Tick(at): Tick) {
        let (now_step, step) = (now / TIMER_STEP_NS, at.div_ceil(TIMER_STEP_NS));
        // One that ends earlier will do: it is cheaper to wake once for nothing.
        if self.alarms.range(now_step + 1..=step).next().is_some() {
            return;
        }
        let time = Box::new(Timespec::from(Duration::from_nanos(step * TIMER_STEP_NS - now)));
        let entry = opcode::Timeout::new(&raw const *time).build();
        self.alarms.insert(step, time);
        // SAFETY: the time is on the heap, and stays there until the timer has ended.
        #[expect(unsafe_code, reason = "the kernel reads the time")]
        unsafe {
            self.push(&[entry.user_data(OF_TIMER << OWNER_SHIFT | step)]);
        }
    }

    /// Sleeps until the ring has a result. The kernel does not count this as iowait.
    fn poll_ring(&mut self) {
        self.exchange();
        if self.ring.completion().is_empty() {
            let mut ring =
                libc::pollfd { fd: self.ring.as_raw_fd(), events: libc::POLLIN, revents: 0 };
            // SAFETY: the structure lives through the call. An error only ends the sleep early.
            #[expect(unsafe_code, reason = "std has no poll")]
            unsafe {
                libc::poll(&raw mut ring, 1, -1);
            }
        }
    }

    /// Begins an operation that names no memory.
    fn push_plain(&mut self, entry: Entry) {
        // SAFETY: the operation names no memory.
        #[expect(unsafe_code, reason = "operations may name memory")]
        unsafe {
            self.push(&[entry]);
        }
    }

    /// Begins operations, which the kernel takes over together.
    ///
    /// # Safety
    /// The memory that they name has to be there until they have ended.
    // SAFETY: what is asked of the caller stands above.
    #[expect(unsafe_code, reason = "the caller knows the memory")]
    unsafe fn push(&mut self, entries: &[Entry]) {
        // SAFETY: as the caller says.
        while unsafe { self.ring.submission().push_multiple(entries) }.is_err() {
            check(self.ring.submit());
            self.take_results();
        }
    }
}

impl Backend for Uring {
    fn exchange(&mut self) {
        let queue = self.ring.submission();
        let has_work = !queue.is_empty() || queue.taskrun() || queue.cq_overflow();
        drop(queue);
        if has_work {
            check(self.ring.submit());
        }
    }

    fn collect(&mut self, ended: &mut Vec<IoEnd>) {
        self.take_results();
        // To end one may begin another, and a full ring then brings more results.
        let mut next = 0;
        while let Some((number, result)) = self.results.get(next).copied() {
            self.end(number, result);
            next += 1;
        }
        self.results.clear();
        ended.append(&mut self.ended);
    }

    fn sleep(&mut self, now: Tick, until: Option<Tick>) {
        until.into_iter().for_each(|at| self.set_alarm(now, at));
        self.hear_bell();
        if !self.results.is_empty() || !self.ended.is_empty() {
            return;
        }
        // The kernel counts a sleep in the ring as iowait. That is true only while a disk works.
        if self.file_ops > 0 {
            check(self.ring.submit_and_wait(1));
        } else if self.has_no_iowait {
            let begun = self.ring.submission().len() as u32;
            check(enter(&self.ring, begun, 1, ENTER_GETEVENTS | ENTER_NO_IOWAIT));
        } else {
            self.poll_ring();
        }
    }

    fn begin_wait(&mut self, wait: SocketWait) {
        let events = match wait.side {
            SocketSide::Read => libc::POLLIN,
            SocketSide::Write => {
                self.writers.insert(wait.place, wait.socket);
                libc::POLLOUT
            }
        };
        let poll = opcode::PollAdd::new(Fd(wait.socket), events as u32);
        self.push_plain(poll.build().user_data(OF_TASK << OWNER_SHIFT | wait.place as u64));
    }

    fn cancel_wait(&mut self, wait: SocketWait) {
        self.writers.remove(&wait.place);
        if !self.poller.cancel(wait, &mut self.ended) {
            let remove = opcode::PollRemove::new(OF_TASK << OWNER_SHIFT | wait.place as u64);
            self.push_plain(remove.build().user_data(UNOWNED << OWNER_SHIFT));
        }
    }

    fn add_disk(&mut self) -> io::Result<()> {
        Ok(())
    }

    // SAFETY: the trait says what is asked of the caller.
    #[expect(unsafe_code, reason = "the caller knows the memory")]
    unsafe fn begin(&mut self, disk: usize, file: &Arc<File>, ops: &[FileOp]) {
        let mut entries = SmallVec::<[Entry; 2]>::new();
        for (at, op) in ops.iter().enumerate() {
            assert!(op.number <= NUMBER, "operations are fewer");
            let link = match ops.get(at + 1).map(|next| next.call) {
                Some(FileCall::Sync) => Flags::IO_LINK,
                Some(_) => Flags::IO_HARDLINK,
                None => Flags::empty(),
            };
            let number = (disk as u64 + OF_DISK) << OWNER_SHIFT | op.number;
            entries.push(entry(Fd(file.as_raw_fd()), op.call).flags(link).user_data(number));
        }
        self.file_ops += ops.len();
        // SAFETY: as the caller says.
        unsafe { self.push(&entries) };
    }
}

fn entry(fd: Fd, call: FileCall) -> Entry {
    match call {
        FileCall::Read { into, len, offset } => {
            opcode::Read::new(fd, into, len).offset(offset).build()
        }
        FileCall::Write { from, len, offset, is_durable } => {
            // By the kernel's own threads: where a disk takes the bytes at once, the flush after
            // them would hold up this thread, and with it every read of its core.
            let flags = if is_durable { Flags::ASYNC } else { Flags::empty() };
            opcode::Write::new(fd, from, len).offset(offset).build().flags(flags)
        }
        FileCall::Sync => opcode::Fsync::new(fd).flags(FsyncFlags::DATASYNC).build(),
        FileCall::Allocate { mode, offset, len } => {
            opcode::Fallocate::new(fd, len).offset(offset).mode(mode).build()
        }
    }
}

/// Hands over so many operations, and waits for so many results.
fn enter(ring: &IoUring, begun: u32, results: u32, flags: u32) -> io::Result<usize> {
    // SAFETY: the call has no argument in memory, and `push` vouches for the operations.
    #[expect(unsafe_code, reason = "the crate has no other way to pass flags")]
    unsafe {
        ring.submitter().enter::<libc::sigset_t>(begun, results, flags, None)
    }
}

fn check(entered: io::Result<usize>) {
    let Err(error) = entered else { return };
    // A signal; or the kernel has no memory, or too much that was not taken: it is asked again.
    let passes = [libc::EINTR, libc::EAGAIN, libc::EBUSY];
    let passes = error.raw_os_error().is_some_and(|errno| passes.contains(&errno));
    assert!(passes, "the core's io_uring fails: {error}");
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::runtime::clock::Clock;

    #[test]
    fn on_older_kernels_a_timer_and_the_bell_end_a_sleep_outside_the_ring() {
        let (bell, clock) = (Arc::new(Bell::default()), Clock::new());
        let mut backend = Uring::new(8, &bell).expect("a ring");
        (backend.ring, backend.has_no_iowait) = (IoUring::new(8).expect("a ring"), false);
        let (now, mut ended) = (clock.now(), Vec::new());
        let mut sleeps = 0;
        while clock.now() < now.plus_ms(20) {
            backend.sleep(clock.now(), Some(now.plus_ms(20)));
            backend.collect(&mut ended);
            sleeps += 1;
        }
        assert!(sleeps <= 3, "{sleeps} sleeps");
        assert!(bell.fall_asleep());
        bell.ring();
        while backend.hears_bell {
            backend.sleep(clock.now(), None);
            backend.collect(&mut ended);
        }
    }
}
