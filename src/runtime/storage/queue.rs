//! What the disks have in common: their operations in the reactor of their core, and blocking
//! threads for the rare ones.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use crate::runtime::core::backend::FileOp;
use crate::runtime::core::reactor::{self, Ends, Reactor};
use crate::runtime::storage::segments::fault;
use crate::shard::disk::DiskFault;

/// One disk's part of the reactor of its core.
pub(in crate::runtime) struct DiskQueue {
    reactor: Rc<Reactor>,
    disk: usize,
    ends: Ends,
}

impl DiskQueue {
    /// For a disk of the core that calls.
    pub(in crate::runtime) fn new() -> io::Result<DiskQueue> {
        let reactor = Reactor::current();
        let (disk, ends) = reactor.add_disk()?;
        Ok(DiskQueue { reactor, disk, ends })
    }

    /// Begins operations on a file. Each of them starts after the one before it has ended.
    ///
    /// # Safety
    /// The memory that they name has to be there until they have ended.
    // SAFETY: what is asked of the caller stands above.
    #[expect(unsafe_code, reason = "the caller knows the memory")]
    pub(in crate::runtime) unsafe fn begin(&self, file: &Arc<File>, ops: &[FileOp]) {
        // SAFETY: as the caller says.
        unsafe { self.reactor.begin(self.disk, file, ops) };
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
