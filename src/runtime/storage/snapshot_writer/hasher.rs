//! The SHA-256 at the end of a snapshot, computed on a thread of its own. On a processor without
//! instructions for it, it takes longer than all other work on the snapshot.

use std::io;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use aws_lc_rs::digest::{Context, Digest, SHA256};
use bytes::Bytes;

/// Parts of the file that wait for the thread.
const PARTS_WAITING_MAX: usize = 4;

/// The thread, until the digest is taken. It also ends when this is dropped.
pub(super) struct Hasher(Option<(SyncSender<Bytes>, JoinHandle<Digest>)>);

impl Hasher {
    pub(super) fn start() -> io::Result<Hasher> {
        let (sender, parts) = sync_channel::<Bytes>(PARTS_WAITING_MAX);
        let hash = move || {
            let mut context = Context::new(&SHA256);
            parts.iter().for_each(|part| context.update(&part));
            context.finish()
        };
        let thread = thread::Builder::new().name("ringbolt-hash".to_owned()).spawn(hash)?;
        Ok(Hasher(Some((sender, thread))))
    }

    /// Takes the next bytes of the file. Waits while the thread lags.
    pub(super) fn add(&self, part: Bytes) -> io::Result<()> {
        let (sender, _) = self.0.as_ref().ok_or_else(ended)?;
        sender.send(part).map_err(|_| ended())
    }

    /// Waits for the digest of all parts.
    pub(super) fn finish(&mut self) -> io::Result<Bytes> {
        let (sender, thread) = self.0.take().ok_or_else(ended)?;
        drop(sender);
        Ok(Bytes::copy_from_slice(thread.join().map_err(|_| ended())?.as_ref()))
    }
}

fn ended() -> io::Error {
    io::Error::other("the thread that hashes the snapshot has ended")
}
