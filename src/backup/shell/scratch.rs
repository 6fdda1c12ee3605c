//! Files without a name, which go with the process: for bases, and for segments that wait.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::backup::{Object, Scratch, ScratchFile};
use crate::bolt::read::{BoltError, BoltSource};
use crate::runtime::process::signals::random_seed;
use crate::runtime::storage::file::let_go;
use crate::runtime::storage::snapshot_writer::{free_bytes, nameless};
use crate::runtime::storage::write_back::WriteBack;

/// Space that scratch files leave to others. A server's log may be on the same disk.
const RESERVE_BYTES: u64 = 256 << 20;
/// After so many bytes a file looks at the free space.
const CHECK_EVERY_BYTES: u64 = 16 << 20;
/// Bytes of waiting segments that stay in memory, and that go to a file beyond those.
const SPOOL_BYTES_MAX: (u64, u64) = (32 << 20, 4 << 30);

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
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, BoltError> {
        let mut bytes = vec![0; len];
        let read = self.file.read_exact_at(&mut bytes, offset);
        read.map(|()| bytes).map_err(|why| BoltError::Unreadable(why.to_string()))
    }
}

/// Sealed segments on their way to the archive. Kubernetes keeps only minutes of history, so the
/// runner goes on reading while the archive is down.
#[derive(Debug)]
pub(super) struct Spool {
    file: File,
    state: Mutex<SpoolState>,
}

#[derive(Debug, Default)]
struct SpoolState {
    in_memory: BTreeMap<Object, Bytes>,
    memory_bytes: u64,
    /// The offset and the length of each.
    in_file: BTreeMap<Object, (u64, u64)>,
    file_bytes: u64,
}

impl Spool {
    pub(super) fn new(folder: &ScratchDir) -> Result<Spool, String> {
        Ok(Spool { file: folder.open(0)?, state: Mutex::default() })
    }

    fn lock(&self) -> MutexGuard<'_, SpoolState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a segment. False if there is no room for more.
    pub(super) fn push(&self, segment: Object, sealed: Vec<u8>) -> bool {
        let (mut state, bytes) = (self.lock(), sealed.len() as u64);
        let (fits, at) = (state.memory_bytes < SPOOL_BYTES_MAX.0, state.file_bytes);
        let write =
            || check_room(&self.file, bytes).and_then(|()| self.file.write_all_at(&sealed, at));
        if !fits && at + bytes <= SPOOL_BYTES_MAX.1 && write().is_ok() {
            state.in_file.insert(segment, (at, bytes));
            state.file_bytes += bytes;
            return true;
        }
        state.in_memory.insert(segment, sealed.into());
        state.memory_bytes += bytes;
        fits
    }

    pub(super) fn read(&self, segment: &Object) -> io::Result<Bytes> {
        let state = self.lock();
        let Some((at, len)) = state.in_file.get(segment).copied() else {
            return Ok(state.in_memory[segment].clone());
        };
        drop(state);
        let mut sealed = vec![0; len as usize];
        self.file.read_exact_at(&mut sealed, at).map(|()| sealed.into())
    }

    /// The segment is stored.
    pub(super) fn remove(&self, segment: &Object) {
        let mut state = self.lock();
        state.memory_bytes -= state.in_memory.remove(segment).map_or(0, |it| it.len() as u64);
        if state.in_file.remove(segment).is_some() && state.in_file.is_empty() {
            state.file_bytes = 0;
            // The next segments use the space again in any case.
            let _ = self.file.set_len(0);
        }
    }

    /// Bytes that wait.
    pub(super) fn bytes(&self) -> u64 {
        let state = self.lock();
        state.memory_bytes + state.in_file.values().map(|(_, len)| len).sum::<u64>()
    }
}
