//! Decides how a member starts from what its disks hold. The server and the simulator both call it.
//!
//! | the start finds | alone | with other voters |
//! |---|---|---|
//! | a whole store and log | boots | boots |
//! | a damaged log | refuses | boots with the intact part, as a lost member |
//! | another folder in the place of its log | refuses | refuses |
//! | damaged pages | refuses | boots without a store; it votes and takes entries |
//! | pages that it has deleted for a copy | refuses | the same, but this counts as no repair |
//! | no superblock, or no store yet | refuses | boots without store and entries, as a lost member |
//! | a finished copy | | switches, unless the copy is older than its own store |
//!
//! A start deletes no log. It gives up its own pages only for a store that covers as much, and it
//! sets them aside unless that store is proven to continue them.

use std::sync::Arc;

use super::boot::{Boot, Ownership, Refused, ShardStart, StoreState, read_meta, start_of};
use super::marks::{Damage, Loss, Marks, SavedDigests, StoreCopy};
use crate::base::canary::{Canary, is_planted};
use crate::base::{MemberId, RaftIndex, ShardId};
use crate::orderer::{LogDigests, LogPoint};
use crate::shard::pages::{
    Codec, FileId, HEAD_BYTES, PageFileRefusal, PageMedium, PageOwner, Superblock,
};
use crate::shard::store::meta::MetaEntry;
use crate::shard::tree;
use crate::shard::wal::{self, ChainPoint, Corrupt, Layout, LogExpectation, Medium, Recovered};

/// Repairs within a day. With more damage than that, the member refuses to start.
pub const REPAIRS_MAX: usize = 3;

/// What a start does next.
#[derive(Debug)]
pub enum StartupPlan {
    /// The member runs.
    Boot(Box<Boot>),
    /// The copied page files get these superblocks and replace the member's own. Then the start
    /// begins again.
    Switch {
        /// By shard.
        superblocks: Vec<Superblock>,
        /// Whether the own store was damaged.
        is_repair: bool,
        /// Whether the own store is set aside. It may have writes that the copy lacks.
        keeps_own: bool,
        /// The digests of the entries that the copy covers.
        digests: SavedDigests,
    },
    /// The own page files are cut to their superblocks. Then the start begins again.
    MakeRoom {
        /// Whether the own store was damaged. No later start can tell.
        is_repair: bool,
    },
}

/// The disks of a member.
#[derive(Clone, Copy)]
pub struct Disks<'a> {
    /// The log's segments.
    pub log: &'a dyn Medium,
    /// The page files.
    pub files: &'a dyn PageMedium,
}

impl std::fmt::Debug for Disks<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Disks")
    }
}

/// Looks at the disks. `is_forced`: the operator says that this member goes on alone.
///
/// # Errors
/// [`Refused`]: the member must not start.
pub fn startup_plan(
    disks: Disks<'_>,
    whose: &Ownership,
    layout: Layout,
    mut marks: Marks,
    is_forced: bool,
) -> Result<StartupPlan, Refused> {
    if !marks.has_peers && !marks.lacks_store {
        let boot = Boot::recover(disks.log, disks.files, whose, layout)?;
        return Ok(StartupPlan::Boot(Box::new(Boot { marks, ..boot })));
    }
    let mut store = FoundStore::default();
    if !marks.lacks_store {
        store = FoundStore::read(disks.files, whose)?;
        let marked = marks.damage.filter(|_| !is_forced);
        let marked = marked.filter(|one| marks.is_restarted || !is_gone(disks.files, whose, *one));
        store.damage = store.damage.or(marked.map(|_| Refused::Marked));
    }
    let (recovered, log_damage) = store.log_after(disks.log, whose, marks.lacks_store)?;
    if log_damage == Some(Refused::Log(Corrupt::Empty)) && !marks.owns_log {
        return Err(Refused::LogAbsent);
    }
    if is_forced && store.state() != StoreState::Whole {
        return Err(store.damage.unwrap_or(Refused::NoStore));
    }
    if let Some(copy) = marks.copy.take().filter(|copy| copy.index() >= store.covered()) {
        let is_repair = store.real_damage().is_some();
        if copy.fetched.is_none() {
            return Ok(StartupPlan::MakeRoom { is_repair });
        }
        let keeps_own = !marks.lacks_store
            && !store.is_continued_by(&copy, &recovered, marks.suspicion.is_some());
        let superblocks = own(copy.superblocks, whose, &recovered);
        let digests = digests_of_copy(copy.digests, copy.source, &superblocks[0]);
        return Ok(StartupPlan::Switch { superblocks, is_repair, keeps_own, digests });
    }
    let is_repaired = is_forced || matches!(marks.loss, Loss::Admitted(..));
    let unrepaired = store.real_damage().or(log_damage.as_ref().filter(|_| !is_repaired));
    if let Some(damage) = unrepaired.filter(|_| marks.repairs >= REPAIRS_MAX) {
        return Err(Refused::Worn(Box::new(damage.clone())));
    }
    let (state, covered, starts) =
        (store.state(), store.covered(), store.starts(whose, &recovered));
    let boot = Boot::of(recovered, starts, layout, whose);
    let store_damage = store.damage;
    let boot = Boot { store: state, covered, store_damage, log_damage, marks, ..boot };
    Ok(StartupPlan::Boot(Box::new(boot)))
}

/// The page files, as far as they can be read.
#[derive(Debug, Default)]
struct FoundStore {
    /// The shards that have a superblock.
    starts: Vec<ShardStart>,
    /// What the first shard keeps for the member, and the last entry that this covers.
    meta: Option<(Arc<[MetaEntry]>, RaftIndex)>,
    damage: Option<Refused>,
}

impl FoundStore {
    fn read(files: &dyn PageMedium, whose: &Ownership) -> Result<FoundStore, Refused> {
        let mut store = FoundStore::default();
        for shard in (0..whose.shards).map(ShardId) {
            let start = start_of(files, whose, shard, None);
            // The superblock of a file that is cut off still says where the log begins.
            let is_cut = matches!(start, Err(Refused::Pages(PageFileRefusal::Cut { .. })));
            let mut start = store.keep(start)?;
            if is_cut {
                start = store.keep(start_of(files, whose, shard, Some(u64::MAX)))?;
            }
            // Only a member that makes room cuts a file right after its superblocks.
            if is_cut && files.settle(FileId(shard)) == Ok(HEAD_BYTES as u64) {
                store.damage = Some(Refused::MadeRoom);
            }
            store.starts.extend(start);
        }
        let first = store.starts.first().map(|start| start.superblock);
        if let Some(first) = first.filter(|first| first.identity.shard == ShardId(0)) {
            let meta = store.keep(read_meta(files, &first))?;
            store.meta = meta.map(|meta| (meta.into(), first.state.applied.index));
        }
        Ok(store)
    }

    /// Notes damage and goes on. Other refusals end the start.
    fn keep<T>(&mut self, read: Result<T, Refused>) -> Result<Option<T>, Refused> {
        match read {
            Err(refused) if refused.is_damage() => {
                self.damage.get_or_insert(refused);
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    /// What is wrong with the pages, unless the member has deleted them itself.
    fn real_damage(&self) -> Option<&Refused> {
        self.damage.as_ref().filter(|why| **why != Refused::MadeRoom)
    }

    /// Whether nothing is lost if a copy replaces these pages, and the log if that ends before it.
    fn is_continued_by(&self, copy: &StoreCopy, log: &Recovered, is_suspect: bool) -> bool {
        let is_empty = self.covered().max(log.last().index) == RaftIndex(0);
        let keeps_log = log.points().any(|at| is_last_of(copy, at));
        let replaced = if keeps_log { RaftIndex(0) } else { log.hard_state.commit };
        match self.state() {
            _ if self.damage == Some(Refused::MadeRoom) => true,
            StoreState::Whole if is_empty => true,
            StoreState::Missing => false,
            StoreState::Whole | StoreState::Damaged => {
                let needed = self.covered().max(replaced).max(RaftIndex(1));
                copy.agreed >= needed && !is_suspect
            }
        }
    }

    fn state(&self) -> StoreState {
        match (self.starts.is_empty(), &self.damage) {
            (true, _) => StoreState::Missing,
            (false, Some(_)) => StoreState::Damaged,
            (false, None) => StoreState::Whole,
        }
    }

    fn oldest(&self) -> Option<&Superblock> {
        let all = self.starts.iter().map(|start| &start.superblock);
        all.min_by_key(|superblock| superblock.state.applied.index)
    }

    /// The last entry that any shard covers.
    fn covered(&self) -> RaftIndex {
        let all = self.starts.iter().map(|start| start.superblock.state.applied.index);
        all.max().unwrap_or_default()
    }

    /// The intact part of the log after the oldest checkpoint, and its damage.
    fn log_after(
        &mut self,
        log: &dyn Medium,
        whose: &Ownership,
        is_new: bool,
    ) -> Result<(Recovered, Option<Refused>), Refused> {
        let start = ChainPoint::start(whose.data_dir);
        // Without a superblock no entry counts: no frame names this checksum.
        let unknown =
            if is_new { start } else { ChainPoint { checksum: !start.checksum, ..start } };
        let base = self.oldest().map_or(unknown, |oldest| oldest.state.applied);
        let known = LogExpectation { data_dir: whose.data_dir, base, is_used: whose.is_used };
        let (recovered, damage) = wal::recover_intact_part(log, &known).map_err(Refused::Log)?;
        let mut damage = damage.map(Refused::Log);
        let last = recovered.last().index;
        let mut ahead = self.starts.iter().map(|start| &start.superblock);
        let is_unlogged = |one: &&Superblock| {
            one.state.applied != base && !recovered.points().any(|at| at == one.state.applied)
        };
        if let Some(Superblock { identity, state, .. }) = ahead.find(is_unlogged) {
            let (file, applied) = (FileId(identity.shard), state.applied.index);
            let short = Refused::Short { file, applied, last };
            self.damage.get_or_insert(damage.get_or_insert(short).clone());
        }
        if damage.is_some() && last == RaftIndex(0) && !is_new {
            // A file whose superblocks were overwritten with zeros looks like an empty store.
            self.starts.clear();
            self.damage = self.damage.take().or(damage.clone());
        }
        if self.starts.is_empty() && !is_new {
            damage = damage.or(self.damage.clone());
        }
        Ok((recovered, damage))
    }

    /// What the shards start from. Without a whole store they are empty, and stay so.
    fn starts(&self, whose: &Ownership, log: &Recovered) -> Vec<ShardStart> {
        let (meta, meta_index) = self.meta.clone().unwrap_or_default();
        let start = |shard: u16| {
            let meta = Arc::clone(&meta);
            if self.state() == StoreState::Whole {
                return ShardStart { meta, meta_index, ..self.starts[usize::from(shard)].clone() };
            }
            let mut superblock = Superblock::fresh(whose.file(ShardId(shard)));
            let state = self.oldest().map_or(superblock.state, |oldest| oldest.state);
            (superblock.state.applied, superblock.state.revision) = (log.base(), state.revision);
            let (file_bytes, log_index) = (HEAD_BYTES as u64, RaftIndex(0));
            ShardStart { superblock, file_bytes, meta, meta_index, log_index }
        };
        (0..whose.shards).map(start).collect()
    }
}

/// Whether the page that an earlier run has blamed reads well now.
fn is_gone(files: &dyn PageMedium, whose: &Ownership, damage: Damage) -> bool {
    damage.page.is_some_and(|(shard, page)| {
        let mut codec = Codec::new(PageOwner { data_dir: whose.store, shard }, tree::FORM);
        let stored = files.read(FileId(shard), page.extent());
        stored.is_ok_and(|stored| codec.open(page, &stored.into()).is_ok())
    })
}

fn is_last_of(copy: &StoreCopy, at: ChainPoint) -> bool {
    let last = copy.superblocks.first().map(|first| first.state.applied);
    last.is_some_and(|last| (last.index, last.term) == (at.index, at.term))
}

/// The superblocks of a copy, as this member's own. If its log holds the copy's last entry, all
/// later entries stay: the member may have acknowledged them.
fn own(mut superblocks: Vec<Superblock>, whose: &Ownership, log: &Recovered) -> Vec<Superblock> {
    for superblock in &mut superblocks {
        let ChainPoint { index, term, .. } = superblock.state.applied;
        let mut points = log.points().chain([log.base()]);
        let logged = points.find(|point| (point.index, point.term) == (index, term));
        let logged = logged.filter(|_| !is_planted(Canary::CopyDropsLog));
        let made = || ChainPoint::made(log.data_dir(), index, term, log.next_sequence());
        superblock.identity.member = whose.member;
        superblock.state.applied = logged.unwrap_or_else(made);
    }
    superblocks
}

/// The digests with which a member starts on a copy. A source of an earlier release sends none.
fn digests_of_copy(sent: Option<LogDigests>, source: MemberId, own: &Superblock) -> SavedDigests {
    let ChainPoint { index, term, checksum, .. } = own.state.applied;
    let last = LogPoint { revision: Some(own.state.revision), ..LogPoint::unknown(index, term) };
    let mut digests = sent.unwrap_or_else(|| LogDigests::new(last));
    digests.copy_of.get_or_insert(source);
    SavedDigests { digests, frame_checksum: checksum }
}
