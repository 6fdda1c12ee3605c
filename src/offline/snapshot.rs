//! Reads all that a snapshot holds from the files of a stopped member, and writes nothing.
//!
//! The whole log counts, as with `--force-new-cluster`: the last member of a cluster may hold
//! acknowledged entries without knowing that they are committed.
//!
//! Tests: tests/server/operator.rs.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::reshard::{ReplayedShard, ReshardError, Side, log_end};
use super::store::Memory;
use crate::base::access::Directory;
use crate::base::alarms::Alarms;
use crate::base::batch::Batch;
use crate::base::change::{HistoryFilter, HistoryWindow, end_of};
use crate::base::effect::Effect;
use crate::base::members::Members;
use crate::base::range::KeyRange;
use crate::base::record::Record;
use crate::base::{LeaseId, RaftIndex, Revision, Term};
use crate::node::member_state::SnapshotMeta;
use crate::node::members::described;
use crate::node::{Boot, Contents, Ownership, ShardStart};
use crate::router::Router;
use crate::shard::disk::REMEDY;
use crate::shard::mvcc::cursor::Budget;
use crate::shard::mvcc::source::ReadStop;
use crate::shard::pages::{FileId, PageAction, PageMedium, PageOp};
use crate::shard::store::{HistoryCursor, LiveRecords, Store};

/// Each shard's pages in memory. The log's end stays in memory as a whole, as at a start.
const MEMORY: Memory = Memory { cache_bytes: 32 << 20, memtable_bytes: u64::MAX / 1_024 };
/// What is read before it is handed on.
pub(super) const SLICE: Budget = Budget { keys: 10_000, bytes: 2 << 20 };

/// Takes records, in no order. An error ends the reading.
pub type RecordSink<'a> = dyn FnMut(&[Arc<Record>]) -> Result<(), String> + 'a;

/// Hands all records to `sink`. Returns the rest of the snapshot, and its revision. `founders`
/// count if the log names no members.
///
/// # Errors
/// A sentence: the files cannot be read, or the sink has failed.
pub fn read_snapshot(
    boot: Boot,
    (whose, founders): (&Ownership, Members),
    files: &dyn PageMedium,
    sink: &mut RecordSink<'_>,
) -> Result<(Contents, Revision), String> {
    let last = boot.recovered.last();
    let StoppedStore { shards, batches, revision, meta } =
        StoppedStore::open(boot, whose).map_err(|why| why.to_string())?;
    let mut compact = Revision(-1);
    for shard in shards {
        compact = read_shard(shard, (&batches, revision), files, sink)?;
    }
    Ok((meta.into_contents((last.index, last.term), &founders, compact), revision))
}

/// The store of a stopped member, with its whole log.
pub(super) struct StoppedStore {
    /// As of their checkpoints.
    pub(super) shards: Vec<ReplayedShard>,
    /// What the shards still have to apply.
    pub(super) batches: Vec<Arc<Batch>>,
    /// The revision after the log.
    pub(super) revision: Revision,
    /// As of the end of the log.
    pub(super) meta: ReplayedMeta,
}

impl StoppedStore {
    pub(super) fn open(boot: Boot, whose: &Ownership) -> Result<StoppedStore, ReshardError> {
        let shards = ReplayedShard::open_all(&boot, MEMORY.settings(whose.hash_seed))?;
        let router = Router::new(whose.hash_seed, whose.shards);
        let oldest = boot.oldest().state.revision;
        let last = boot.recovered.last().index;
        let mut meta = ReplayedMeta::of(&boot.starts[0]);
        let batches = Vec::from(log_end(boot, last, whose.member, router)?);
        let revision = batches.last().map_or(oldest, |batch| batch.last);
        meta.apply(&batches);
        Ok(StoppedStore { shards, batches, revision, meta })
    }
}

/// Leases, alarms, users, roles and members, as a checkpoint and the log after it have them.
pub(super) struct ReplayedMeta {
    leases: BTreeMap<LeaseId, i64>,
    alarms: Alarms,
    /// `None`: the checkpoint's users and members are lost, so later changes mean nothing.
    accounts: Option<(Directory, Members)>,
    /// The last entry that is applied.
    index: RaftIndex,
}

impl ReplayedMeta {
    /// As of the checkpoint of the first shard.
    pub(super) fn of(first: &ShardStart) -> ReplayedMeta {
        let mut members = Members::default();
        first.members().for_each(|change| members.apply(change));
        ReplayedMeta {
            leases: first.lease_ttls().collect(),
            alarms: first.alarms(),
            accounts: Some((first.directory(), members)),
            index: first.meta_index,
        }
    }

    /// In place of a checkpoint that cannot be read.
    pub(super) fn lost() -> ReplayedMeta {
        let (leases, alarms, index) = Default::default();
        ReplayedMeta { leases, alarms, accounts: None, index }
    }

    /// Applies those of these batches that are new.
    pub(super) fn apply(&mut self, batches: &[Arc<Batch>]) {
        let known = self.index;
        for batch in batches.iter().filter(|batch| batch.index > known) {
            for placed in batch.effects.iter() {
                match (&placed.effect, &mut self.accounts) {
                    (Effect::Grant { id, ttl_s }, _) => drop(self.leases.insert(*id, *ttl_s)),
                    (Effect::Revoke { id }, _) => drop(self.leases.remove(id)),
                    (Effect::Alarm { member, kind, raised }, _) => {
                        self.alarms.set((*member, *kind), *raised);
                    }
                    (Effect::Access(change), Some((directory, _))) => directory.apply(change),
                    (Effect::Member(change), Some((_, members))) => members.apply(change),
                    (Effect::Access(_) | Effect::Member(_), None)
                    | (Effect::Record(_) | Effect::Compact { .. } | Effect::Upgrade(_), _) => {}
                }
            }
            self.index = batch.index;
        }
    }

    /// The alarms and the members.
    pub(super) fn into_cluster(self) -> (Alarms, Members) {
        (self.alarms, self.accounts.unwrap_or_default().1)
    }

    /// The granted TTL of each lease.
    pub(super) fn into_lease_ttls(self) -> BTreeMap<LeaseId, i64> {
        self.leases
    }

    /// Adds a lease unless it exists. True if it was added.
    pub(super) fn grant_if_unknown(&mut self, id: LeaseId, ttl_s: i64) -> bool {
        let is_unknown = !self.leases.contains_key(&id);
        self.leases.entry(id).or_insert(ttl_s);
        is_unknown
    }

    /// The rest of a snapshot as of the entry `applied`. `founders` count if no members are known.
    pub(super) fn into_contents(
        self,
        applied: (RaftIndex, Term),
        founders: &Members,
        compact: Revision,
    ) -> Contents {
        let (directory, members) =
            self.accounts.unwrap_or_else(|| (Directory::new(), Members::default()));
        let (leases, alarms) = (self.leases.into_iter().collect(), self.alarms.iter().collect());
        let members = described(if members.is_recorded() { &members } else { founders });
        let kept = SnapshotMeta { leases, alarms, applied };
        Contents { kept, directory: Arc::new(directory), members, compact }
    }
}

/// Hands on the keys that are live at the compact revision, and the changes since. Returns that
/// revision.
fn read_shard(
    mut shard: ReplayedShard,
    (batches, revision): (&[Arc<Batch>], Revision),
    files: &dyn PageMedium,
    sink: &mut RecordSink<'_>,
) -> Result<Revision, String> {
    batches.iter().try_for_each(|batch| shard.apply(batch)).map_err(|why| why.to_string())?;
    let (file, store) = (FileId(shard.stopped.id), &mut shard.stopped.store);
    let compact = store.compact_revision();
    let after = compact.max(Revision(0));
    let mut live = LiveRecords::new(after, None, SLICE.bytes);
    let mut has_live = compact > Revision(0);
    while has_live {
        let portion = with_pages(store, (file, files), |store| live.step(store, SLICE))?;
        if let Some(portion) = portion {
            has_live = portion.more_after.is_some();
            sink(&portion.records)?;
        }
    }
    // A watch from the compact revision sees the deletions of that revision.
    let mut after = end_of(after.before().max(Revision(0)));
    let all = HistoryFilter::of(&KeyRange::all(), false);
    while after < end_of(revision) {
        let mut history = HistoryCursor::new(Arc::clone(&all), after, revision, SLICE.bytes);
        let window = loop {
            if let Some(window) = with_pages(store, (file, files), |store| history.step(store))? {
                break window;
            }
        };
        after = window.reached;
        sink(&changes_since(window, compact))?;
    }
    Ok(compact)
}

/// Repeats a step of a read until it has all of its pages.
pub(super) fn with_pages<T>(
    store: &mut Store,
    (file, files): (FileId, &dyn PageMedium),
    mut step: impl FnMut(&Store) -> Result<T, ReadStop>,
) -> Result<T, String> {
    let mut ops = Vec::new();
    loop {
        match step(store) {
            Ok(done) => return Ok(done),
            Err(ReadStop::Damaged(damaged)) => return Err(format!("{file}: {damaged}; {REMEDY}")),
            Err(ReadStop::Wanted(pages)) => drop(store.request_pages(&pages, &mut ops)),
        }
        while let Some(PageOp { token, action }) = ops.pop() {
            let PageAction::Read { extent, .. } = action else {
                unreachable!("nothing is written")
            };
            let bytes = files.read(file, extent).map(Bytes::from);
            let failed = |fault| ReshardError::Fault { side: Side::Old, fault }.to_string();
            store.on_read(token, bytes, &mut ops).map_err(failed)?;
        }
    }
}

/// What a snapshot takes of a window of history. Of the compact revision these are the deletions,
/// which a watch from there sees. Its other changes are among the live keys.
fn changes_since(window: HistoryWindow, compact: Revision) -> Vec<Arc<Record>> {
    let records = window.changes.into_iter().map(|change| change.record);
    records.filter(|record| record.revision > compact || record.is_tombstone()).collect()
}
