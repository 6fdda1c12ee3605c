//! What can still be read of one member: its checkpoints, its log, and its keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::{KeyGap, SalvageSource};
use crate::base::batch::Batch;
use crate::base::effect::Effect;
use crate::base::range::KeyRange;
use crate::base::record::Record;
use crate::base::{RaftIndex, Revision, ShardId, Term};
use crate::node::start::boot::{read_meta, start_of};
use crate::node::start::read_pages::ReadPages;
use crate::node::{Boot, Refused, ShardStart};
use crate::offline::reshard::log_end;
use crate::offline::snapshot::ReplayedMeta;
use crate::router::Router;
use crate::shard::pages::{CheckpointState, PageFileRefusal, StoredRoot};
use crate::shard::tree::{
    DamagedTree, Root, StoredVersion, TreeFind, TreeKind, TreeReader, UndoChain, value_key,
};
use crate::shard::wal::{self, Corrupt, Layout, LogExpectation};

pub(super) struct Remains<'a> {
    pub(super) source: &'a SalvageSource<'a>,
    pub(super) router: Router,
    /// The shards that have a superblock; at least one.
    starts: Vec<ShardStart>,
    /// The intact part of the log after the oldest checkpoint.
    pub(super) batches: Vec<Arc<Batch>>,
    /// The terms of its entries and of the checkpoints.
    terms: BTreeMap<RaftIndex, Term>,
    /// The last entry that the member knows to be committed.
    commit: RaftIndex,
    /// The member had entries after those, or may have had.
    pub(super) has_short_log: bool,
}

impl<'a> Remains<'a> {
    /// `None`: no shard has a checkpoint.
    ///
    /// # Errors
    /// A sentence: files are not damaged, but of another member or of a newer release.
    pub(super) fn read(source: &'a SalvageSource<'a>) -> Result<Option<Remains<'a>>, String> {
        let mut starts = Vec::new();
        for shard in (0..source.whose.shards).map(ShardId) {
            // A file that is cut off still has its first pages.
            match start_of(source.disks.files, &source.whose, shard, Some(u64::MAX)) {
                Ok(start) => starts.push(start),
                Err(Refused::Pages(
                    why @ (PageFileRefusal::Foreign { .. } | PageFileRefusal::Version { .. }),
                )) => return Err(format!("{}: {why}", source.name)),
                Err(_) => {}
            }
        }
        let found = Remains::with_log(source, starts.clone())?;
        let is_cut_off = |found: &Remains<'_>| {
            found.has_short_log && found.applied() < found.covered().max(RaftIndex(1))
        };
        if !found.as_ref().is_some_and(is_cut_off) {
            return Ok(found);
        }
        // Superblocks that were overwritten with zeros look like a shard without a checkpoint. But
        // such a shard would have the log from its first entry on.
        starts.retain(|start| start.superblock.sequence > 0);
        Remains::with_log(source, starts)
    }

    fn with_log(
        source: &'a SalvageSource<'a>,
        starts: Vec<ShardStart>,
    ) -> Result<Option<Remains<'a>>, String> {
        let (whose, points) = (&source.whose, starts.iter().map(|it| it.superblock.state.applied));
        let Some(base) = points.clone().min_by_key(|point| point.index) else { return Ok(None) };
        let terms: BTreeMap<_, _> = points.map(|point| (point.index, point.term)).collect();
        let router = Router::new(whose.hash_seed, whose.shards);
        let (commit, batches) = (base.index, Vec::new());
        let mut remains =
            Remains { source, router, starts, batches, terms, commit, has_short_log: true };
        remains.commit = remains.covered();

        let known = LogExpectation { data_dir: whose.data_dir, base, is_used: whose.is_used };
        let (log, damage) = match wal::recover_intact_part(source.disks.log, &known) {
            Ok(found) => found,
            Err(why @ Corrupt::Version { .. }) => return Err(format!("{}: {why}", source.name)),
            Err(_) => return Ok(Some(remains)),
        };
        let boot = Boot::of(log, remains.starts.clone(), Layout::new(whose.shards, 1), whose);
        let (last, commit) = (boot.recovered.last().index, boot.recovered.hard_state.commit);
        let points: Vec<_> = boot.recovered.points().map(|at| (at.index, at.term)).collect();
        if let Ok(batches) = log_end(boot, last, whose.member, router) {
            remains.terms.extend(points);
            (remains.batches, remains.commit) = (batches.into(), commit);
            remains.has_short_log = damage.is_some() || last < remains.covered();
        }
        Ok(Some(remains))
    }

    fn checkpoints(&self) -> impl Iterator<Item = &CheckpointState> {
        self.starts.iter().map(|start| &start.superblock.state)
    }

    fn start(&self, shard: ShardId) -> Option<&ShardStart> {
        self.starts.iter().find(|start| start.superblock.identity.shard == shard)
    }

    /// The last entry that any checkpoint covers.
    pub(super) fn covered(&self) -> RaftIndex {
        self.checkpoints().map(|state| state.applied.index).max().unwrap_or_default()
    }

    /// The last entry that all shards have, with the log.
    pub(super) fn applied(&self) -> RaftIndex {
        let oldest = self.checkpoints().map(|state| state.applied.index).min();
        self.batches.last().map(|batch| batch.index).or(oldest).unwrap_or_default()
    }

    /// The last entry of which the member has anything. Raft orders logs by it.
    pub(super) fn end(&self) -> (Term, RaftIndex) {
        let (index, term) = self.terms.last_key_value().expect("a shard has a checkpoint");
        (*term, *index)
    }

    /// The newest revision of which the member has anything.
    pub(super) fn revision(&self) -> Revision {
        let logged = self.batches.last().map(|batch| batch.last);
        self.checkpoints().map(|state| state.revision).chain(logged).max().unwrap_or_default()
    }

    /// Whether this member has committed an entry that a member with a newer log does not have.
    pub(super) fn contradicts(&self, newer: &Remains<'_>) -> bool {
        let differs = |(index, term)| newer.terms.get(index).is_some_and(|other| other != term);
        self.commit > newer.end().1 || self.terms.range(..=self.commit).any(differs)
    }

    /// Drops the entries at the end of the log that a member with a newer log may have replaced.
    pub(super) fn drop_entries_beyond(&mut self, newer: &Remains<'_>) {
        let is_shared = |batch: &Arc<Batch>| {
            batch.index <= self.commit || newer.terms.get(&batch.index) == Some(&batch.term)
        };
        let shared = self.batches.iter().rposition(is_shared).map_or(0, |place| place + 1);
        self.batches.truncate(shared);
    }

    /// Leases, alarms, users and roles as of the end of the log, if their pages can be read.
    pub(super) fn meta(&self) -> Option<ReplayedMeta> {
        let start = self.start(ShardId(0))?;
        let meta = read_meta(self.source.disks.files, &start.superblock).ok()?.into();
        let meta_index = start.superblock.state.applied.index;
        let mut meta = ReplayedMeta::of(&ShardStart { meta, meta_index, ..start.clone() });
        meta.apply(&self.batches);
        Some(meta)
    }

    /// The newest version of each key that the log has changed since its pages were written.
    pub(super) fn logged_records(&self) -> BTreeMap<Bytes, &Record> {
        let mut records = BTreeMap::new();
        for batch in &self.batches {
            for placed in batch.effects.iter() {
                let Effect::Record(record) = &placed.effect else { continue };
                let start = self.start(self.router.shard_of(record.key()));
                if start.is_none_or(|start| start.superblock.state.applied.index < batch.index) {
                    records.insert(record.key_bytes(), &**record);
                }
            }
        }
        records
    }

    /// Saves the live keys that a shard's pages have in these gaps, except those in `logged`.
    /// Returns the gaps that remain.
    pub(super) fn read_shard(
        &self,
        shard: ShardId,
        gaps: Vec<KeyGap>,
        logged: &BTreeSet<Bytes>,
        save: &mut dyn FnMut(&Record) -> Result<(), String>,
    ) -> Result<Vec<KeyGap>, String> {
        let Some(ShardStart { superblock, .. }) = self.start(shard) else { return Ok(gaps) };
        let pages = ReadPages::new(self.source.disks.files, &superblock.identity);
        let root = |stored: Option<StoredRoot>| {
            stored.map(|stored| Root::from_stored(&stored).expect("a start checks the roots"))
        };
        let roots = superblock.state.roots;
        let keys =
            DamagedTree { kind: TreeKind::Current, root: root(roots.current), pages: &pages };
        let values = TreeReader::new(TreeKind::Values, root(roots.values), &pages);
        let mut left = Vec::new();
        for gap in &gaps {
            keys.walk(&gap.range, &mut |found| {
                match found {
                    TreeFind::Unreadable { live_max: 0, .. } => {}
                    TreeFind::Unreadable { range, live_max } => {
                        left.push(gap.narrowed(range, live_max));
                    }
                    TreeFind::Entry(entry)
                        if logged.contains(entry.key()) || !gap.contains(entry.key()) => {}
                    TreeFind::Entry(entry) => match whole_record(&entry.value_bytes(), &values) {
                        Some(record) if record.is_tombstone() => {}
                        Some(record) => return save(&record),
                        None => {
                            let key = Bytes::copy_from_slice(entry.key());
                            left.push(gap.narrowed(KeyRange::single(key), 1));
                        }
                    },
                }
                Ok(())
            })?;
        }
        Ok(left)
    }
}

/// The version that an entry of `current` holds, if its value can be read.
fn whole_record(entry: &Bytes, values: &TreeReader<'_>) -> Option<Record> {
    let (stored, _) = UndoChain::split(entry).ok()?;
    let StoredVersion { record, separated } = StoredVersion::decode(stored).ok()?;
    let Some(value) = separated else { return Some(record) };
    value.join(record.at(), values.get(&value_key(value.number)).ok()?.as_deref()).ok()
}
