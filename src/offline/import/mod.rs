//! Builds a new store from an etcd snapshot or from the data directory of a stopped etcd.
//!
//! The file holds, in the order of revisions, the versions that a compaction at revision C kept,
//! and all later changes. The import applies them like any change, with a checkpoint whenever the
//! layer in memory is full. What the versions up to C replaced is unknown, and no client can ask
//! for it. For a takeover, `migrate/` goes on with the entries of etcd's log that the file lacks.
//!
//! Invariants:
//! - Every version is byte for byte what etcd hashes.
//! - A version that is out of order, or that no change makes, is refused even if the file's
//!   checksum is right. One that only does not follow its key is taken, as a member takes it from
//!   a leader with other data.
//! - Memory use does not depend on the size of the file.
//!
//! Must not: do I/O except through `bolt::read::BoltSource`.
//!
//! Tests: offline/import/tests.rs; tests/go uses files of a real etcd.

mod cluster;
mod etcd;
mod hash;
mod live;
mod log;
mod status;
#[cfg(test)]
pub(crate) mod tests;
mod value_hashes;

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::store::{Memory, OfflineProgress, OfflineShard, OfflineWork};
use crate::base::effect::Effect;
use crate::base::format::StorageFormat;
use crate::base::limits::COUNT_MAX;
use crate::base::members::Members;
use crate::base::{ChangeId, RaftIndex, Revision, ShardId, Sub, Term};
use crate::bolt::read::{BoltError, BoltSource, BucketCursor};
use crate::node::{Input, Ownership};
use crate::router::Router;
use crate::shard::pages::{FileIdentity, HEAD_BYTES, Superblock};
use crate::shard::reshard::{ReshardError, ReshardOp, Side};
use crate::shard::store::Store;
use crate::shard::wal::ChainPoint;

pub use cluster::EtcdSnap;
pub(crate) use cluster::{checked_member, member_of};
pub(crate) use etcd::check_size;
pub use etcd::{EtcdFile, Facts, record_of_event};
pub use hash::{FileHash, hash_kv};
pub(crate) use live::{FileIndex, FileKeys};
pub use log::{EtcdEntry, EtcdLog, EtcdTail, LogFileState};
pub use status::{FileStatus, status};
pub(crate) use value_hashes::ValueHashes;

/// Changes of a foreign file that are applied before other work gets its turn.
const IMPORT_SLICE_CHANGES: usize = 1_000;

/// Why a file does not become a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportError {
    /// The file cannot be read.
    Broken(BoltError),
    /// An entry of a bucket is none that an etcd writes.
    Entry {
        /// The bucket.
        bucket: &'static str,
        /// What is wrong.
        what: &'static str,
    },
    /// A key and its value are longer than what Ringbolt holds.
    Large {
        /// The key, as far as it can be shown.
        key: String,
        /// Bytes of both.
        bytes: usize,
    },
    /// A revision is higher than any can be.
    Revision,
    /// What is asked for was compacted.
    Compacted,
    /// What is asked for is above the last revision.
    Future,
    /// The new store cannot be written.
    Store(ReshardError),
}

impl fmt::Display for ImportError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ImportError::Broken(broken) => broken.fmt(f),
            ImportError::Entry { bucket, what } => {
                write!(f, "it is damaged, or no etcd wrote it: its bucket {bucket} holds {what}")
            }
            ImportError::Large { key, bytes } => write!(
                f,
                "the key {key:?} and its value have {bytes} B, and Ringbolt holds up to {} B: make \
                 it smaller or delete it, compact, and take another snapshot",
                etcd::PAIR_BYTES_MAX
            ),
            ImportError::Revision => {
                write!(f, "its revisions end above {COUNT_MAX}: no store gets that far")
            }
            // As etcd says it.
            ImportError::Compacted => write!(f, "mvcc: required revision has been compacted"),
            ImportError::Future => write!(f, "mvcc: required revision is a future revision"),
            ImportError::Store(ReshardError::Tree { what, .. }) => {
                write!(f, "its history contradicts itself, or a new page file is damaged: {what}")
            }
            ImportError::Store(failed) => failed.fmt(f),
        }
    }
}

impl std::error::Error for ImportError {}

impl From<BoltError> for ImportError {
    fn from(broken: BoltError) -> ImportError {
        ImportError::Broken(broken)
    }
}

/// What became of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Imported {
    /// The store's revision.
    pub revision: Revision,
    /// Its compact revision; -1: there never was a compaction.
    pub compact: Revision,
    /// Live keys.
    pub keys: u64,
    /// Versions, deletions included.
    pub versions: u64,
    /// Leases.
    pub leases: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ImportStage {
    Reading,
    /// The last checkpoint is under way.
    Ending,
    Done,
}

/// A store in the making.
#[derive(Debug)]
pub struct Import<S> {
    file: EtcdFile<S>,
    changes: BucketCursor,
    shards: Vec<OfflineShard>,
    router: Router,
    /// The new log begins after it.
    start: ChainPoint,
    data_dir: u128,
    stage: ImportStage,
    /// That of the next checkpoint.
    format: StorageFormat,
    /// Added to the last revision, and all up to there compacted.
    bump: Option<u64>,
    bytes: u64,
    /// The last change.
    last: ChangeId,
    /// A hash of all that was applied so far.
    digest: u64,
    imported: Imported,
    /// Kept only for a translation.
    large: Option<ValueHashes>,
    restore_marks: Vec<ChangeId>,
}

/// What a translation goes on from.
pub(crate) struct ImportedStore<S> {
    pub(crate) file: EtcdFile<S>,
    pub(crate) shards: Vec<OfflineShard>,
    pub(crate) router: Router,
    pub(crate) start: ChainPoint,
    pub(crate) data_dir: u128,
    pub(crate) imported: Imported,
    pub(crate) large: ValueHashes,
    /// The marks of `etcdutl snapshot restore --bump-revision`, which the store leaves out.
    pub(crate) restore_marks: Vec<ChangeId>,
}

impl<S: BoltSource> Import<S> {
    /// Begins. The page files are made already, with the space of their superblocks.
    ///
    /// `bump` is added to the last revision, which is then the compact revision, too: so that no
    /// client that saw later revisions takes the store for the one that it knew.
    ///
    /// # Errors
    /// [`ImportError`]: the file's leases, alarms or revisions are none.
    pub fn new(
        file: EtcdFile<S>,
        whose: &Ownership,
        memory: Memory,
        bump: Option<u64>,
    ) -> Result<Import<S>, ImportError> {
        let Ownership { data_dir, cluster, member, shards, hash_seed, .. } = *whose;
        let compact = file.facts().compact;
        let shard = |shard| {
            let identity = FileIdentity { data_dir, cluster, member, shard, shards, hash_seed };
            let fresh = Superblock::fresh(identity);
            let settings = memory.settings(hash_seed);
            let store = Store::open(fresh, HEAD_BYTES as u64, BTreeSet::new(), settings);
            let mut store = store.expect("a superblock without trees");
            store.upgrade(StorageFormat::Separated);
            store.compact(compact);
            store.cut(compact);
            OfflineShard::new(shard, Side::New, store)
        };
        let mut import = Import {
            changes: file.changes()?,
            shards: (0..shards).map(ShardId).map(shard).collect(),
            router: Router::new(hash_seed, shards),
            start: ChainPoint::start(data_dir),
            data_dir,
            stage: ImportStage::Reading,
            format: StorageFormat::NEWEST,
            bump,
            bytes: 0,
            last: (Revision(0), Sub(0)),
            digest: 0,
            imported: Imported {
                revision: compact.max(Revision::EMPTY),
                compact,
                keys: 0,
                versions: 0,
                leases: 0,
            },
            large: None,
            restore_marks: Vec::new(),
            file,
        };
        import.take_member_state()?;
        Ok(import)
    }

    /// Makes the store that of a member whose log goes on after `base`. Another member may run the
    /// previous release, so the store has format 2 until a leader knows better.
    #[must_use]
    pub fn continuing(mut self, (index, term): (RaftIndex, Term), members: &Members) -> Import<S> {
        self.start = ChainPoint::made(self.data_dir, index, term, 0);
        members.changes().for_each(|change| self.apply_to_all(&Effect::Member(Arc::new(change))));
        (self.large, self.format) = (Some(ValueHashes::default()), StorageFormat::Separated);
        self
    }

    pub(crate) fn into_store(self) -> ImportedStore<S> {
        assert!(self.stage == ImportStage::Done, "an import is continued before its end");
        let Import { file, shards, router, start, data_dir, imported, restore_marks, .. } = self;
        let large = self.large.expect("the import was told to continue");
        ImportedStore { file, shards, router, start, data_dir, imported, large, restore_marks }
    }

    /// What it came to, once it is done.
    #[must_use]
    pub fn imported(&self) -> Imported {
        let keys = self.shards.iter().map(|shard| shard.store.live_keys()).sum();
        Imported { keys, ..self.imported }
    }

    /// A number that imports of the same backup have in common, once they are done.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let Imported { revision, compact, .. } = self.imported;
        let end = [revision.0.to_le_bytes(), compact.0.to_le_bytes()];
        xxh3_64_with_seed(end.as_flattened(), self.digest)
    }

    /// Leases, alarms, users and roles: all shards know of them.
    fn take_member_state(&mut self) -> Result<(), ImportError> {
        let mut leases = self.file.leases()?;
        while let Some(effect) = self.file.next_lease(&mut leases)? {
            self.imported.leases += 1;
            self.apply_to_all(&effect);
        }
        for effect in self.file.alarms()?.into_iter().chain(self.file.access()?) {
            self.apply_to_all(&effect);
        }
        Ok(())
    }

    fn apply_to_all(&mut self, effect: &Effect) {
        self.digest = xxh3_64_with_seed(&effect.log().0, self.digest);
        self.shards.iter_mut().for_each(|shard| shard.apply(effect));
    }

    /// Applies a slice of the changes, and begins a checkpoint where a layer is full or they end.
    fn read(&mut self) -> Result<(), ImportError> {
        for _ in 0..IMPORT_SLICE_CHANGES {
            let Some(change) = self.file.next_change(&mut self.changes)? else {
                return self.end();
            };
            self.bytes += change.bytes as u64;
            self.imported.revision = self.imported.revision.max(change.at.0);
            // A deletion may stand beside a version of the same place.
            let is_next = std::mem::replace(&mut self.last, change.at) < change.at;
            let Some(record) = change.record else {
                self.restore_marks.extend(self.large.is_some().then_some(change.at));
                continue;
            };
            let shard = &mut self.shards[usize::from(self.router.shard_of(record.key()).0)];
            if !is_next || !shard.store.accepts(&record) {
                let what = "a version that is out of order";
                return Err(ImportError::Entry { bucket: "key", what });
            }
            self.imported.versions += 1;
            self.digest = xxh3_64_with_seed(record.log(), self.digest);
            if let Some(large) = &mut self.large {
                large.replace(&record, ValueHashes::hash(&record));
            }
            shard.apply(&Effect::Record(record));
            if shard.store.wants_checkpoint() {
                self.begin_checkpoint();
                return Ok(());
            }
        }
        Ok(())
    }

    fn end(&mut self) -> Result<(), ImportError> {
        let Imported { revision, compact, .. } = &mut self.imported;
        if let Some(bump) = self.bump {
            let bumped = revision.0.checked_add_unsigned(bump).map(Revision);
            *revision = bumped.ok_or(ImportError::Revision)?;
            *compact = *revision;
        }
        if revision.0.cast_unsigned() > COUNT_MAX {
            return Err(ImportError::Revision);
        }
        let compact = *compact;
        self.shards.iter_mut().for_each(|shard| shard.store.compact(compact));
        self.begin_checkpoint();
        self.stage = ImportStage::Ending;
        Ok(())
    }

    fn begin_checkpoint(&mut self) {
        self.shards.iter_mut().for_each(|shard| shard.store.upgrade(self.format));
        for shard in &mut self.shards {
            shard.store.freeze(self.imported.revision);
            shard.store.begin_checkpoint(self.start);
        }
    }
}

impl<S: BoltSource> OfflineWork for Import<S> {
    type Failed = ImportError;

    fn step(
        &mut self,
        inputs: &mut VecDeque<(Side, Input)>,
        out: &mut Vec<ReshardOp>,
    ) -> Result<bool, ImportError> {
        let more = take_inputs(&mut self.shards, inputs, out)?;
        if more || self.shards.iter().any(OfflineShard::is_busy) {
            return Ok(more);
        }
        match self.stage {
            ImportStage::Reading => self.read()?,
            ImportStage::Ending => self.stage = ImportStage::Done,
            ImportStage::Done => return Ok(false),
        }
        Ok(true)
    }

    fn is_done(&self) -> bool {
        self.stage == ImportStage::Done
    }

    fn progress(&self) -> OfflineProgress {
        OfflineProgress { bytes: self.bytes, bytes_total: Some(self.file.bytes()) }
    }
}

/// Gives the shards what the disk has done, and a slice of work. True if they have more of it now.
pub(crate) fn take_inputs(
    shards: &mut [OfflineShard],
    inputs: &mut VecDeque<(Side, Input)>,
    out: &mut Vec<ReshardOp>,
) -> Result<bool, ImportError> {
    while let Some((_, input)) = inputs.pop_front() {
        let taken = match input {
            Input::PageRead(of, token, read) => shards[usize::from(of.0)].on_read(token, read, out),
            Input::PageDone(of, token, done) => shards[usize::from(of.0)].on_done(token, done, out),
            other => unreachable!("{other:?} was not asked for"),
        };
        taken.map_err(ImportError::Store)?;
    }
    let mut more = false;
    for shard in shards {
        more |= shard.work(out).map_err(ImportError::Store)?;
    }
    Ok(more)
}
