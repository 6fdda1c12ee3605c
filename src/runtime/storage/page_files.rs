//! The shards' page files, as a start reads them: past the page cache, before anything runs.

use std::fs::{File, OpenOptions};
use std::io;

use std::path::PathBuf;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use crate::runtime::storage::direct;
use crate::runtime::storage::segments::fault;
use crate::shard::disk::DiskFault;
use crate::shard::pages::{Extent, FileId, PageMedium};

/// The `shards` folder of a data directory.
#[derive(Debug)]
pub(crate) struct PageDir {
    path: PathBuf,
}

impl PageDir {
    pub(crate) fn new(path: PathBuf) -> PageDir {
        PageDir { path }
    }

    /// Opens a file past the page cache; to write to it as well if `is_written`.
    pub(in crate::runtime) fn open(&self, file: FileId, is_written: bool) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(is_written);
        direct::open(&mut options, 0, &self.path.join(file.file_name()))
    }

    /// Opens a file for reads through the kernel's cache. The kernel reads nothing ahead: the
    /// neighbours of a page are rarely needed, and may be free space that is being written.
    pub(super) fn open_cached(&self, file: FileId) -> io::Result<File> {
        let file = File::open(self.path.join(file.file_name()))?;
        // It is only advice.
        let _ = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_RANDOM);
        Ok(file)
    }
}

impl PageMedium for PageDir {
    fn settle(&self, file: FileId) -> Result<u64, DiskFault> {
        let file = File::open(self.path.join(file.file_name())).map_err(fault)?;
        file.sync_all().map_err(fault)?;
        Ok(file.metadata().map_err(fault)?.len())
    }

    fn read(&self, file: FileId, extent: Extent) -> Result<Vec<u8>, DiskFault> {
        let file = self.open(file, false).map_err(fault)?;
        let len = usize::try_from(extent.bytes()).expect("an extent fits memory");
        let read = direct::read(&file, extent.offset(), len).map_err(fault)?;
        Ok(read.as_ref().to_vec())
    }
}
