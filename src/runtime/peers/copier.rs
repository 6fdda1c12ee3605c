//! Copies the store of another member before this one starts: it is new, far behind or damaged.
//!
//! The copy goes in passes. Each pass brings the files up to a new checkpoint of the other member
//! and fetches only what they lack. So the last pass is short, and the leader still has the entries
//! that follow it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::thread;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

use super::call::{BlockingPipe, call};
use super::greeting::{Setup, check};
use crate::base::limits::SHARDS_MAX;
use crate::base::{RaftIndex, ShardId, Tick};
use crate::log;
use crate::node::copy::{CopiedFile, CopyError, copy_pages, point_of_copy};
use crate::peers::{FrameDecoder, Hello, PeerFrame, Store, encode};
use crate::runtime::clock::Clock;
use crate::runtime::process::notify;
use crate::runtime::storage::datadir::{CopiedStore, CopyFolder, DataDir};
use crate::runtime::storage::direct::{self, Aligned};
use crate::shard::pages::{Extent, PageRef, Superblock, UNIT_BYTES};
use crate::shard::wal::{ChainPoint, Recovered};

/// Pause after a failed attempt.
const RETRY_MS: u64 = 500;
/// Failed attempts after which a member that has sent pages is given up for another one.
const ATTEMPTS_MAX: u32 = 20;
/// A pass that fetches its pages within this time is the last one.
const LAST_PASS_MS: u64 = 2_000;
/// Passes after which the copy ends in any case.
const PASSES_MAX: u32 = 6;
/// Time between two lines of the log that say how far the copy is.
const PROGRESS_MS: u64 = 5_000;
/// Bytes that are read at once.
const READ_BYTES: usize = 256 << 10;

/// How a copy has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::runtime) enum CopyEnd {
    /// The store is in place.
    Adopted,
    /// This member does not belong to the cluster any more.
    Removed,
}

/// Copies the store of any other member. It goes on until it has one. `log` is this member's own,
/// unless that is damaged.
///
/// # Errors
/// A sentence: this member's own disk refuses the copy.
pub(in crate::runtime) fn copy_store(
    setup: &Setup,
    data_dir: &mut DataDir,
    log: Option<&Recovered>,
) -> Result<CopyEnd, String> {
    log!(Info, "copying the store of another member");
    let log = log.filter(|log| log.last().index > RaftIndex(0));
    let mut copier = Copier {
        setup,
        log,
        log_id: data_dir.identity.data_dir_id,
        folder: data_dir.begin_copy()?,
        sources: data_dir.peers(),
        known: Vec::new(),
        progress: CopyProgress { clock: Clock::new(), told: Tick(0), fetched: 0, bytes: 0 },
    };
    let (member, store) = match copier.run() {
        Ok(Some(copied)) => copied,
        Ok(None) => return Ok(CopyEnd::Removed),
        Err(why) => {
            // After a failed write or sync, what reads back right may not be on the disk.
            data_dir.discard_copy()?;
            return Err(format!("cannot copy a store into {}: {why}", data_dir.root.display()));
        }
    };
    if log.is_none() {
        data_dir.forget_log()?;
    }
    data_dir.adopt_copy(&copier.folder, store)?;
    let CopyProgress { clock, fetched, bytes, .. } = copier.progress;
    setup.metrics.of(member).copies_received.end(Some(clock.now().0));
    log!(Info, "applied snapshot", "remote-peer-id" => format!("{member:x}"),
        "fetched-bytes" => fetched, "store-bytes" => bytes);
    Ok(CopyEnd::Adopted)
}

struct Copier<'a> {
    setup: &'a Setup,
    log: Option<&'a Recovered>,
    log_id: u128,
    folder: CopyFolder,
    /// Members that may lend a store, with their peer URLs.
    sources: BTreeMap<u64, Vec<String>>,
    /// The pages of each shard as the last pass has left them.
    known: Vec<BTreeSet<PageRef>>,
    progress: CopyProgress,
}

struct CopyProgress {
    clock: Clock,
    told: Tick,
    fetched: u64,
    /// Of the whole store.
    bytes: u64,
}

fn theirs(why: impl ToString) -> CopyError {
    CopyError::Source(why.to_string())
}

fn own(why: io::Error) -> CopyError {
    CopyError::Own(format!("{why}: the disk needs room for the copy beside the present store"))
}

impl Copier<'_> {
    /// The member whose store was copied. `None`: this one was removed.
    fn run(&mut self) -> Result<Option<(u64, CopiedStore)>, String> {
        let (mut member, mut attempts, mut passes) = (0, 0, 0);
        let mut told = BTreeMap::new();
        loop {
            if attempts == 0 {
                let mut next =
                    self.sources.keys().filter(|id| **id > member).chain(self.sources.keys());
                (member, attempts) = (*next.next().ok_or("no other member is known")?, 1);
            }
            notify::waiting("copying the store of another member");
            let fetched = self.progress.fetched;
            match self.pass(member) {
                Ok(None) => return Ok(None),
                Ok(Some((store, is_short))) if is_short || passes == PASSES_MAX => {
                    return Ok(Some((member, store)));
                }
                Ok(Some(_)) => (passes, attempts) = (passes + 1, ATTEMPTS_MAX),
                Err(CopyError::Own(why)) => return Err(why),
                Err(CopyError::Source(why)) => {
                    self.setup.metrics.of(member).copies_received.end(None);
                    let is_new = told.insert(member, why.clone()).is_none_or(|known| known != why);
                    if is_new {
                        log!(Warn, "cannot copy the store of a member; trying on",
                            "remote-peer-id" => format!("{member:x}"), "error" => why);
                    }
                    // The pages of another member would be others, so this one gets more attempts.
                    let has_sent = is_new && self.progress.fetched > fetched;
                    attempts = if has_sent { ATTEMPTS_MAX } else { attempts - 1 };
                    thread::sleep(Duration::from_millis(RETRY_MS));
                }
            }
        }
    }

    /// Brings the files up to a new checkpoint of a member, durably. Says whether that was quick.
    fn pass(&mut self, member: u64) -> Result<Option<(CopiedStore, bool)>, CopyError> {
        let has_entries = self.log.is_some();
        let greeting =
            Hello { to: member, copies_store: true, has_entries, ..self.setup.hello.clone() };
        let address = self.setup.address(member, &self.sources[&member]).map_err(theirs)?;
        let (hello, pipe) = call(&address, &greeting).map_err(theirs)?;
        if hello.removed && hello.cluster == greeting.cluster {
            return Ok(None);
        }
        check(&greeting, &hello).map_err(theirs)?;
        for other in hello.members.into_iter().filter(|other| other.id != greeting.from) {
            self.sources.entry(other.id).or_insert(other.peer_ur_ls);
        }
        let mut loan = Loan { pipe, frames: FrameDecoder::new(member, greeting.from) };
        let PeerFrame::Store(store) = loan.next()? else { return Err(theirs("it sends no store")) };
        let superblocks = self.superblocks(&store)?;
        self.progress.bytes = store.bytes;
        let until = self.progress.clock.now().plus_ms(LAST_PASS_MS);
        let mut known = std::mem::take(&mut self.known).into_iter();
        for superblock in &superblocks {
            let shard = superblock.identity.shard;
            let file = &self.folder.page_file(shard).map_err(own)?;
            file.set_len(u64::from(superblock.file_units) * UNIT_BYTES).map_err(own)?;
            let (loan, progress) = (&mut loan, &mut self.progress);
            let mut copy = ShardCopy { shard, file, loan, progress };
            self.known.push(copy_pages(superblock, &known.next().unwrap_or_default(), &mut copy)?);
            write_at(file, &superblock.head(), 0).and_then(|()| file.sync_all()).map_err(own)?;
        }
        let identity = superblocks[0].identity;
        let store = CopiedStore {
            id: identity.data_dir,
            shards: identity.shards,
            key_hash_seed: identity.hash_seed,
            birth: hello.birth,
        };
        Ok(Some((store, self.progress.clock.now() < until)))
    }

    /// The superblocks of a store, as they will be here.
    fn superblocks(&self, store: &Store) -> Result<Vec<Superblock>, CopyError> {
        let malformed = || theirs("it sends a store that cannot be one");
        let all = store.superblocks.iter().map(|unit| Superblock::decode(unit));
        let mut all = all.collect::<Option<Vec<_>>>().ok_or_else(malformed)?;
        let Superblock { identity: mut expected, state, .. } =
            *all.first().ok_or_else(malformed)?;
        let is_whole = expected.shards <= SHARDS_MAX && usize::from(expected.shards) == all.len();
        if !is_whole || expected.cluster != self.setup.hello.cluster {
            return Err(malformed());
        }
        let ChainPoint { index, term, .. } = state.applied;
        let point = match self.log {
            Some(log) => point_of_copy(log, index, term)?,
            None => ChainPoint::made(self.log_id, index, term, 1),
        };
        for (shard, superblock) in (0..).map(ShardId).zip(&mut all) {
            expected.shard = shard;
            if superblock.identity != expected || superblock.state.applied != state.applied {
                return Err(malformed());
            }
            (superblock.identity.member, superblock.state.applied) = (self.setup.hello.from, point);
        }
        Ok(all)
    }
}

/// The connection to the member that holds a checkpoint.
struct Loan {
    pipe: Box<dyn BlockingPipe>,
    frames: FrameDecoder,
}

impl Loan {
    fn next(&mut self) -> Result<PeerFrame, CopyError> {
        loop {
            if let Some(said) = self.frames.take().map_err(|malformed| theirs(malformed.0))? {
                return Ok(said);
            }
            let into = self.frames.buffer();
            let start = into.len();
            into.resize(into.capacity().min(start + READ_BYTES), 0);
            let read = self.pipe.read(&mut into[start..]);
            into.truncate(start + read.as_ref().map_or(0, |bytes| *bytes));
            match read {
                Ok(0) => return Err(theirs("it hangs up: it lends no store now")),
                Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                    return Err(theirs(error));
                }
                _ => {}
            }
        }
    }
}

struct ShardCopy<'a> {
    shard: ShardId,
    file: &'a File,
    loan: &'a mut Loan,
    progress: &'a mut CopyProgress,
}

impl CopiedFile for ShardCopy<'_> {
    fn read(&mut self, extent: Extent) -> Result<Vec<u8>, CopyError> {
        // Most pages are missing at first. Asking for holes is cheaper than reading them.
        let start = extent.offset().cast_signed();
        if lseek(self.file, start, Whence::SeekData)
            .map_or_else(|why| why == Errno::ENXIO, |data| data > start)
        {
            return Ok(Vec::new());
        }
        let bytes = direct::read(self.file, extent.offset(), extent.bytes() as usize);
        Ok(bytes.map_err(own)?.as_ref().to_vec())
    }

    fn fetch(&mut self, extents: &[Extent]) -> Result<Vec<u8>, CopyError> {
        let (mut frame, pipe) = (BytesMut::new(), &mut self.loan.pipe);
        encode(PeerFrame::Wanted(self.shard, extents.to_vec()), &mut frame);
        pipe.write_all(&frame).and_then(|()| pipe.flush()).map_err(theirs)?;
        let mut all = Vec::with_capacity(extents.iter().map(|one| one.bytes() as usize).sum());
        let mut bytes = Bytes::new();
        for extent in extents {
            let (mut at, end) = (extent.offset(), extent.offset() + extent.bytes());
            while at < end {
                if bytes.is_empty() {
                    bytes = match self.loan.next()? {
                        PeerFrame::Pages(more)
                            if (more.len() as u64).is_multiple_of(UNIT_BYTES) =>
                        {
                            more
                        }
                        _ => return Err(theirs("it sends no pages")),
                    };
                    all.extend_from_slice(&bytes);
                }
                let piece = bytes.split_to(bytes.len().min((end - at) as usize));
                write_at(self.file, &piece, at).map_err(own)?;
                at += piece.len() as u64;
                self.progress.fetched += piece.len() as u64;
            }
        }
        let CopyProgress { clock, told, fetched, bytes } = self.progress;
        if told.plus_ms(PROGRESS_MS) <= clock.now() {
            *told = clock.now();
            log!(Info, "copying a store", "fetched-bytes" => *fetched, "store-bytes" => *bytes);
            notify::waiting(&format!(
                "copying a store: {} of {} MiB",
                *fetched >> 20,
                *bytes >> 20
            ));
        }
        Ok(all)
    }
}

fn write_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    let mut aligned = Aligned::new(bytes.len());
    aligned.rest(0).copy_from_slice(bytes);
    file.write_all_at(aligned.as_ref(), offset)
}
