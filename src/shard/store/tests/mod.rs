//! A store whose page file lies in memory, for tests of everything that reads one.

mod allocator_scan;
mod audits;
mod base;
mod chains;
mod deletions;
mod hostile;
mod leases;
mod mismatches;
mod space;
mod usage;
mod values;

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{LeaseKeysAt, ScrubSettings, Store, StoreSettings, WorkError};
use crate::base::prng::Prng;
use crate::base::{LeaseId, MemberId, RaftIndex, Revision, ShardId, Term, Tick};
use crate::shard::PageSizes;
use crate::shard::mvcc::source::ReadStop;
use crate::shard::pages::{FileIdentity, PageAction, PageOp, PageRef, Superblock, UNIT_BYTES};
use crate::shard::wal::ChainPoint;
use crate::sim::page_disk::extend_with_zeros;

/// A store, its file's bytes and the operations under way.
#[derive(Debug)]
pub(in crate::shard) struct Paged {
    pub(in crate::shard) store: Store,
    file: Vec<u8>,
    pending: Vec<PageOp>,
    index: u64,
    /// A slice of work takes a millisecond.
    now: Tick,
    /// Bytes that were read from the file, and written to it.
    read_bytes: u64,
    written_bytes: u64,
}

impl Paged {
    /// An empty one with a cache of so many bytes.
    pub(in crate::shard) fn new(seed: u64, cache_bytes: usize) -> Paged {
        let identity = FileIdentity {
            data_dir: 5,
            cluster: 6,
            member: MemberId(7),
            shard: ShardId(0),
            shards: 1,
            hash_seed: seed,
        };
        let scrub = ScrubSettings::OFF;
        let settings = StoreSettings {
            cache_bytes,
            cache_pages: 0,
            memtable_bytes: 1 << 30,
            seed,
            scrub,
            sizes: PageSizes::default(),
        };
        let store = Store::open(Superblock::fresh(identity), 16 << 10, BTreeSet::new(), settings);
        let store = store.expect("an empty superblock");
        Paged {
            store,
            file: vec![0; 16 << 10],
            pending: Vec::new(),
            index: 0,
            now: Tick(0),
            read_bytes: 0,
            written_bytes: 0,
        }
    }

    /// The same in storage format 2, in which values of so many bytes are large.
    pub(in crate::shard) fn separating(mut self, bytes_min: usize) -> Paged {
        self.store.upgrade(crate::base::format::StorageFormat::Separated);
        self.store.settings.sizes.separated_bytes_min = bytes_min;
        self
    }

    /// Reads until nothing is missing.
    pub(in crate::shard) fn read<T>(
        &mut self,
        mut read: impl FnMut(&Store) -> Result<T, ReadStop>,
    ) -> T {
        for _ in 0..10_000 {
            match read(&self.store) {
                Ok(found) => return found,
                Err(stop) => self.bring(stop),
            }
        }
        panic!("a read that never ends");
    }

    /// The keys that were on a lease at a revision, found in small slices.
    pub(in crate::shard) fn lease_keys(&mut self, id: LeaseId, at: Revision) -> Vec<Bytes> {
        let mut finder = LeaseKeysAt::new(&self.store, id, at);
        loop {
            if let Some(keys) = self.read(|store| finder.step(store, &mut 3)) {
                return keys;
            }
        }
    }

    /// Brings what a read lacks.
    pub(in crate::shard) fn bring(&mut self, stop: ReadStop) {
        let ReadStop::Wanted(pages) = stop else { panic!("{stop:?}") };
        self.request_pages(&pages);
        while self.pending.iter().any(is_read) {
            let at = self.pending.iter().position(is_read).expect("a read under way");
            self.finish(at);
        }
    }

    fn request_pages(&mut self, pages: &[PageRef]) {
        self.store.request_pages(pages, &mut self.pending);
    }

    /// Freezes what was applied up to a revision, if no checkpoint is under way.
    pub(in crate::shard) fn begin(&mut self, revision: Revision) {
        if !self.store.has_checkpoint() {
            self.index += 1;
            self.store.freeze(revision);
            self.store.begin_checkpoint(ChainPoint {
                index: RaftIndex(self.index),
                term: Term(1),
                checksum: 0,
                sequence: self.index,
            });
        }
    }

    /// A slice of the checkpoint, or an operation that ends. False when nothing is left to do.
    pub(in crate::shard) fn work(&mut self, prng: &mut Prng) -> bool {
        if !self.pending.is_empty() && prng.percent(50) {
            let at = prng.below(self.pending.len() as u64) as usize;
            self.finish(at);
            return true;
        }
        self.now = self.now.plus_ms(1);
        match self.store.work(self.now, &mut self.pending) {
            Ok(more) => more || !self.pending.is_empty(),
            Err(WorkError::Stop(stop)) => {
                self.bring(stop);
                true
            }
            Err(WorkError::Fault(fault)) => panic!("{fault}"),
        }
    }

    /// A whole checkpoint.
    pub(in crate::shard) fn checkpoint(&mut self, revision: Revision) {
        let mut prng = Prng::new(1);
        self.begin(revision);
        while self.work(&mut prng) {}
        assert!(!self.store.has_checkpoint(), "a checkpoint that never ends");
    }

    fn finish(&mut self, at: usize) {
        let PageOp { token, action } = self.pending.swap_remove(at);
        let unit = usize::try_from(UNIT_BYTES).expect("a small unit");
        let read = match action {
            PageAction::Read { extent, .. } => {
                self.read_bytes += extent.bytes();
                let start = extent.unit as usize * unit;
                let end = (start + extent.units as usize * unit).min(self.file.len());
                Some(Bytes::copy_from_slice(&self.file[start.min(end)..end]))
            }
            PageAction::Write { unit: first, blocks } => {
                self.written_bytes += blocks.padded_len() as u64;
                let start = first as usize * unit;
                extend_with_zeros(&mut self.file, start + blocks.padded_len());
                for (place, block) in blocks.iter().enumerate() {
                    let at = start + place * unit;
                    self.file[at..at + unit].copy_from_slice(block);
                }
                None
            }
            PageAction::Sync => None,
            PageAction::Cut { units } => {
                self.file.truncate(units as usize * unit);
                None
            }
            PageAction::Punch { extent } => {
                let start = extent.unit as usize * unit;
                self.file[start..start + extent.units as usize * unit].fill(0);
                None
            }
        };
        match read {
            Some(bytes) => {
                let read = self.store.on_read(token, Ok(bytes), &mut self.pending);
                read.map(drop).unwrap_or_else(|fault| panic!("{fault}"));
            }
            None => {
                let done = self.store.on_done(token, Ok(()), &mut self.pending);
                done.map(drop).unwrap_or_else(|fault| panic!("{fault}"));
            }
        }
    }
}

fn is_read(op: &PageOp) -> bool {
    matches!(op.action, PageAction::Read { .. })
}
