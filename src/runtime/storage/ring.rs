//! What the disks have in common: their operations on the ring of their core, and blocking threads
//! for what no ring does.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use io_uring::squeue;

use crate::runtime::core::reactor::{self, Ends, Reactor};
use crate::runtime::storage::segments::fault;
use crate::shard::disk::DiskFault;

/// One disk's part of the ring of its core.
pub(in crate::runtime) struct Ring {
    reactor: Rc<Reactor>,
    disk: u64,
    ends: Ends,
}

impl Ring {
    /// For a disk of the core that calls.
    pub(in crate::runtime) fn new() -> Ring {
        let reactor = Reactor::current();
        let (disk, ends) = reactor.add_disk();
        Ring { reactor, disk, ends }
    }

    /// Begins operations, which the kernel gets together at the end of the core's turn. Their
    /// numbers have 56 bits.
    ///
    /// # Safety
    /// The memory that they name has to be there until they have ended.
    // SAFETY: what is asked of the caller stands above.
    #[expect(unsafe_code, reason = "the caller knows the memory")]
    pub(in crate::runtime) unsafe fn begin(&self, entries: &mut [squeue::Entry]) {
        // SAFETY: as the caller says.
        unsafe { self.reactor.begin(self.disk, entries) };
    }

    /// What has ended: its number and the kernel's result.
    pub(in crate::runtime) fn take_ended(&self) -> Vec<(u64, i32)> {
        self.ends.take()
    }
}

/// An operation, and what became of it.
type Completion<Key> = (Key, Result<(), DiskFault>);

/// Operations that have ended and wait for their disk to be asked.
pub(in crate::runtime) struct Completions<Key> {
    list: Rc<RefCell<Vec<Completion<Key>>>>,
    reactor: Rc<Reactor>,
}

impl<Key: 'static> Completions<Key> {
    pub(in crate::runtime) fn new() -> Completions<Key> {
        Completions { list: Rc::default(), reactor: Reactor::current() }
    }

    pub(in crate::runtime) fn put(&self, key: Key, result: Result<(), DiskFault>) {
        self.list.borrow_mut().push((key, result));
        self.reactor.call_driver();
    }

    /// Runs a rare operation on a blocking thread.
    pub(in crate::runtime) fn slowly(
        &self,
        key: Key,
        work: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) {
        let ended = Completions { list: Rc::clone(&self.list), reactor: Rc::clone(&self.reactor) };
        reactor::spawn(async move {
            let result = reactor::blocking(work).await;
            ended.put(key, result.map_err(fault));
        })
        .detach();
    }

    pub(in crate::runtime) fn take(&self) -> Vec<Completion<Key>> {
        self.list.take()
    }
}
