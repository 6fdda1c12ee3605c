//! Files without a name, which go with the process: for bases, and for segments that wait.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use crate::backup::{Object, Scratch, ScratchFile};
use crate::bolt::read::BoltSource;
use crate::runtime::process::signals::random_seed;
use crate::runtime::storage::file::let_go;
use crate::runtime::storage::snapshot_writer::{free_bytes, nameless};
use crate::runtime::storage::write_back::WriteBack;

/// Space that scratch files leave to others. A server's log may be on the same disk.
const RESERVE_BYTES: u64 = 256 << 20;
/// After so many bytes a file looks at the free space.
const CHECK_EVERY_BYTES: u64 = 16 << 20;
/// With so many bytes of segments waiting, the next one waits until all are stored.
const SPOOL_BYTES_MAX: u64 = 4 << 30;

/// The folder of scratch files.
#[derive(Debug)]
pub struct ScratchDir(pub PathBuf);

impl ScratchDir {
    fn open(&self, bytes: u64) -> Result<File, String> {
        let file = nameless(&self.0.join(format!(".ringbolt-{:x}.scratch", random_seed())));
        let file = file.and_then(|file| check_room(&file, bytes).map(|()| file));
        let folder = self.0.display();
        file.map_err(|why| {
            format!("cannot use {folder}: {why}; make room, or name another --scratch-dir")
        })
    }
}

fn check_room(file: &File, bytes: u64) -> io::Result<()> {
    let (free, needed) = (free_bytes(file)?, bytes.saturating_add(RESERVE_BYTES));
    let text = || {
        format!("{} MiB are free for scratch files, and {} are needed", free >> 20, needed >> 20)
    };
    if free < needed { Err(io::Error::new(io::ErrorKind::StorageFull, text())) } else { Ok(()) }
}

struct Nameless {
    file: File,
    unchecked: u64,
    write_back: WriteBack,
}

impl Scratch for ScratchDir {
    fn file(&self, bytes: u64) -> Result<Box<dyn ScratchFile>, String> {
        let file = self.open(bytes)?;
        Ok(Box::new(Nameless { file, unchecked: 0, write_back: WriteBack::default() }))
    }
}

impl ScratchFile for Nameless {}

impl Drop for Nameless {
    fn drop(&mut self) {
        self.file.try_clone().into_iter().for_each(let_go);
    }
}

impl Write for Nameless {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unchecked >= CHECK_EVERY_BYTES {
            self.unchecked = 0;
            check_room(&self.file, 0)?;
        }
        let len = self.file.write(bytes)?;
        self.unchecked += len as u64;
        self.write_back.appended(&self.file, len).map(|()| len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl BoltSource for Nameless {
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, String> {
        let mut bytes = vec![0; len];
        self.file.read_exact_at(&mut bytes, offset).map(|()| bytes).map_err(|why| why.to_string())
    }
}

/// Sealed segments on their way to the archive, in their order. Kubernetes keeps only minutes of
/// history, so the runner goes on reading while the archive is down.
#[derive(Debug)]
pub struct Spool {
    file: File,
    /// Each with its offset in the file.
    waiting: Mutex<VecDeque<(Object, u64)>>,
    changed: Condvar,
}

impl Spool {
    /// An empty one.
    ///
    /// # Errors
    /// A sentence.
    pub fn new(folder: &ScratchDir) -> Result<Spool, String> {
        Ok(Spool { file: folder.open(0)?, waiting: Mutex::default(), changed: Condvar::new() })
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(Object, u64)>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a segment. Without room, it waits until all others are stored.
    ///
    /// # Errors
    /// There is no room even then.
    pub fn push(&self, object: Object, sealed: &[u8]) -> io::Result<()> {
        let (mut waiting, bytes) = (self.lock(), sealed.len() as u64);
        let mut at = waiting.back().map_or(0, |(last, at)| at + last.bytes);
        if at > 0 && (at + bytes > SPOOL_BYTES_MAX || check_room(&self.file, bytes).is_err()) {
            let drained = self.changed.wait_while(waiting, |waiting| !waiting.is_empty());
            (waiting, at) = (drained.unwrap_or_else(PoisonError::into_inner), 0);
        }
        self.file.write_all_at(sealed, at)?;
        waiting.push_back((Object { bytes, ..object }, at));
        self.changed.notify_all();
        Ok(())
    }

    /// Waits for the oldest segment.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn first(&self) -> io::Result<(Object, Vec<u8>)> {
        let waiting = self.changed.wait_while(self.lock(), |waiting| waiting.is_empty());
        let (object, at) = waiting.unwrap_or_else(PoisonError::into_inner)[0];
        let mut sealed = vec![0; object.bytes as usize];
        self.file.read_exact_at(&mut sealed, at).map(|()| (object, sealed))
    }

    /// The oldest segment is stored.
    pub fn pop(&self) {
        let mut waiting = self.lock();
        waiting.pop_front();
        if waiting.is_empty() {
            // The next segments use the space again in any case.
            let _ = self.file.set_len(0);
            self.changed.notify_all();
        }
    }

    /// Bytes that wait.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.lock().iter().map(|(object, _)| object.bytes).sum()
    }
}
