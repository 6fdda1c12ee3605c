//! What a member starts from: its page files' superblocks and the log after them.

use std::fmt;
use std::sync::Arc;

use super::marks::Marks;
use super::read_pages::ReadPages;
use crate::base::access::Directory;
use crate::base::alarms::Alarms;
use crate::base::effect::Effect;
use crate::base::log::Entry as LogEntry;
use crate::base::members::MemberChange;
use crate::base::record::Malformed;
use crate::base::{LeaseId, MemberId, RaftIndex, ShardId};
use crate::orderer::{LogDigests, LogPoint};
use crate::shard::disk::{DiskFault, NO_START, REMEDY};
use crate::shard::pages::{
    self, Extent, FileId, FileIdentity, HEAD_BYTES, PageFileRefusal, PageMedium, SUPERBLOCK_UNITS,
    Superblock,
};
use crate::shard::store::meta::{self, MetaEntry};
use crate::shard::tree::{ReadStop, Root, TreeKind, TreeReader};
use crate::shard::wal::{self, Corrupt, Layout, LogExpectation, Medium, Recovered};

/// The member that the files must belong to.
#[derive(Clone, Copy, Debug)]
pub struct Ownership {
    /// The data directory's id: its log has it.
    pub data_dir: u128,
    /// The store's id. Another one only if the store was copied from a member.
    pub store: u128,
    /// The cluster.
    pub cluster: u64,
    /// The member.
    pub member: MemberId,
    /// Shards of the member.
    pub shards: u16,
    /// Seed of the hash that places keys on shards.
    pub hash_seed: u64,
    /// Whether the log was ever written to: an empty one is then a loss, not a beginning.
    pub is_used: bool,
}

impl Ownership {
    /// What a shard's page file has to say of itself.
    pub(in crate::node) fn file(&self, shard: ShardId) -> FileIdentity {
        let Ownership { store, cluster, member, shards, hash_seed, .. } = *self;
        FileIdentity { data_dir: store, cluster, member, shard, shards, hash_seed }
    }
}

/// What a shard starts from.
#[derive(Clone, Debug)]
pub struct ShardStart {
    /// Its newest checkpoint.
    pub superblock: Superblock,
    /// Bytes of its page file.
    pub file_bytes: u64,
    /// Leases, alarms, users and roles as of the first shard's checkpoint.
    pub meta: Arc<[MetaEntry]>,
    /// The last entry that these cover.
    pub meta_index: RaftIndex,
    /// The last entry of the log.
    pub log_index: RaftIndex,
}

/// The last entries that a shard's state covers when a life begins.
#[derive(Clone, Copy, Debug)]
pub struct Covered {
    /// Its own checkpoint's.
    pub own: RaftIndex,
    /// The first shard's, in which the member's own matters stand.
    pub meta: RaftIndex,
    /// The last entry of the log that the start found.
    pub log: RaftIndex,
}

impl Covered {
    /// Whether an effect of this entry was applied in an earlier life.
    #[must_use]
    pub fn has(self, index: RaftIndex, effect: &Effect) -> bool {
        let known_to = match effect {
            Effect::Record(_) | Effect::Compact { .. } | Effect::Upgrade(_) => self.own,
            Effect::Grant { .. }
            | Effect::Revoke { .. }
            | Effect::Alarm { .. }
            | Effect::Access(_)
            | Effect::Member(_) => self.meta,
        };
        index <= known_to
    }

    /// Whether an earlier life has written this entry.
    #[must_use]
    pub fn was_found(self, index: RaftIndex) -> bool {
        index <= self.log
    }
}

impl ShardStart {
    /// What it holds of the log.
    #[must_use]
    pub fn covered(&self) -> Covered {
        let own = self.superblock.state.applied.index;
        Covered { own, meta: self.meta_index, log: self.log_index }
    }

    /// Leases that exist.
    pub fn leases(&self) -> impl Iterator<Item = LeaseId> {
        self.lease_ttls().map(|(id, _)| id)
    }

    /// The same with their TTLs in seconds.
    pub fn lease_ttls(&self) -> impl Iterator<Item = (LeaseId, i64)> {
        self.meta.iter().filter_map(|entry| match entry {
            MetaEntry::Lease { id, ttl_s } => Some((*id, *ttl_s)),
            _ => None,
        })
    }

    /// Alarms in force.
    #[must_use]
    pub fn alarms(&self) -> Alarms {
        let alarms = self.meta.iter().filter_map(|entry| match entry {
            MetaEntry::Alarm { member, kind, cause } => Some(((*member, *kind), *cause)),
            _ => None,
        });
        alarms.collect()
    }

    /// Users and roles.
    #[must_use]
    pub fn directory(&self) -> Directory {
        Directory::of(self.meta.iter().filter_map(|entry| match entry {
            MetaEntry::Access(change) => Some(change),
            _ => None,
        }))
    }

    /// What the log has said of members.
    pub fn members(&self) -> impl Iterator<Item = &MemberChange> {
        self.meta.iter().filter_map(|entry| match entry {
            MetaEntry::Member(change) => Some(change),
            _ => None,
        })
    }
}

/// Whether a member has a store. Without one it serves no clients, and copies another member's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreState {
    /// It has one.
    Whole,
    /// Its pages cannot be used. Its log follows their checkpoint, so it still takes entries.
    Damaged,
    /// It has no checkpoint that a log could follow.
    Missing,
}

/// What a member starts from.
#[derive(Debug)]
pub struct Boot {
    /// What recovery found of the log.
    pub recovered: Recovered,
    /// Its entries after the oldest checkpoint of any shard.
    pub entries: Vec<LogEntry>,
    /// How the log is laid out from now on.
    pub layout: Layout,
    /// The shards, by number.
    pub starts: Vec<ShardStart>,
    /// Whether the member has served from this log.
    pub is_used: bool,
    /// Whether the shards have a store.
    pub store: StoreState,
    /// The last entry that any of the member's own checkpoints covers.
    pub covered: RaftIndex,
    /// Why the pages cannot be used.
    pub store_damage: Option<Refused>,
    /// Why the log may lack entries that the member has acknowledged.
    pub log_damage: Option<Refused>,
    /// What else the data directory says.
    pub marks: Marks,
}

/// Why a member must not start from what it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The log is not what this member left.
    Log(Corrupt),
    /// A page file has no superblock to start from.
    Pages(PageFileRefusal),
    /// A page file cannot be read.
    Unreadable {
        /// The file.
        file: FileId,
        /// Why.
        cause: DiskFault,
    },
    /// A page that the start needs is damaged.
    Damaged {
        /// The file.
        file: FileId,
        /// What is wrong with it.
        what: String,
    },
    /// The log ends before a checkpoint does.
    Short {
        /// The checkpoint's file.
        file: FileId,
        /// What it covers.
        applied: RaftIndex,
        /// Where the log ends.
        last: RaftIndex,
    },
    /// The log's folder has nothing of this member.
    LogAbsent,
    /// An earlier run has found damaged pages.
    Marked,
    /// The member has deleted its pages to make room for a copy. Nothing is damaged.
    MadeRoom,
    /// The member is to go on alone, and has never had a store.
    NoStore,
    /// The member was repaired too often, and has this damage.
    Worn(Box<Refused>),
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refused::Log(corrupt) => corrupt.fmt(f),
            Refused::Pages(refusal) => refusal.fmt(f),
            Refused::Unreadable { file, cause } => {
                write!(f, "{file} cannot be read: {cause}; see to the disk; {NO_START}; {REMEDY}")
            }
            Refused::Damaged { file, what } => {
                write!(f, "{file} is damaged: {what}; see to the disk; {NO_START}; {REMEDY}")
            }
            Refused::Short { file, applied, last } => write!(
                f,
                "the log ends at entry {last}, though {file} holds the store as of entry \
                 {applied}; put the log's files back if they were moved; else {NO_START}; {REMEDY}"
            ),
            Refused::LogAbsent => write!(
                f,
                "ringbolt/wal has nothing of this member's log: mount the disk of --wal-dir; the \
                 rest applies only if that disk is lost: {REMEDY}"
            ),
            Refused::Marked => write!(f, "this member has found a damaged page"),
            Refused::MadeRoom => write!(
                f,
                "this member has deleted its pages to make room for a copy of a newer store; give \
                 --force-new-cluster to a member that has a store"
            ),
            Refused::NoStore => write!(
                f,
                "this member has not copied a store yet; give --force-new-cluster to a member \
                 that has served"
            ),
            Refused::Worn(damage) => write!(
                f,
                "it was repaired too often within a day and is damaged again: replace the disk, or \
                 remove the file ringbolt/repairs to repair it once more; the damage: {damage}"
            ),
        }
    }
}

impl std::error::Error for Refused {}

impl Refused {
    /// Whether stored bytes are damaged, so that another member's store would help. It would not
    /// help a disk that cannot be read, or files of another member or release.
    #[must_use]
    pub(crate) fn is_damage(&self) -> bool {
        matches!(
            self,
            Refused::Log(Corrupt::Entry { .. } | Corrupt::Gap { .. } | Corrupt::Empty)
                | Refused::Pages(PageFileRefusal::Damaged { .. } | PageFileRefusal::Cut { .. })
                | Refused::Damaged { .. }
                | Refused::Short { .. }
        )
    }
}

impl Boot {
    /// Reads the superblocks, what the first shard keeps for the member, and the log.
    ///
    /// # Errors
    /// [`Refused`]: the member must not start.
    pub fn recover(
        log: &dyn Medium,
        files: &dyn PageMedium,
        whose: &Ownership,
        layout: Layout,
    ) -> Result<Boot, Refused> {
        let mut starts = starts_of(files, whose)?;
        let first = starts.first().expect("a member has a shard").superblock;
        let meta: Arc<[MetaEntry]> = read_meta(files, &first)?.into();
        for start in &mut starts {
            start.meta = Arc::clone(&meta);
            start.meta_index = first.state.applied.index;
        }
        let recovered = log_after(log, whose, &starts)?;
        Ok(Boot::of(recovered, starts, layout, whose))
    }

    /// The start of a member with a whole store and an intact log.
    pub(crate) fn of(
        mut recovered: Recovered,
        mut starts: Vec<ShardStart>,
        layout: Layout,
        whose: &Ownership,
    ) -> Boot {
        starts.iter_mut().for_each(|start| start.log_index = recovered.last().index);
        // What a checkpoint covers is committed, though the log may not say so yet. It is applied
        // before anything else happens, as some shards have it already.
        let newest = starts.iter().map(|start| start.superblock.state.applied.index).max();
        let covered = newest.unwrap_or_default();
        recovered.hard_state.commit = recovered.hard_state.commit.max(covered);
        let entries = std::mem::take(&mut recovered.entries);
        Boot {
            recovered,
            entries,
            layout,
            starts,
            is_used: whose.is_used,
            store: StoreState::Whole,
            covered,
            store_damage: None,
            log_damage: None,
            marks: Marks::default(),
        }
    }

    /// Whether the log or the pages need a repair.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        let store_damage = self.store_damage.as_ref().filter(|why| **why != Refused::MadeRoom);
        self.log_damage.is_some() || store_damage.is_some()
    }

    /// The oldest checkpoint of any shard: the log is applied from there on.
    #[must_use]
    pub fn oldest(&self) -> &Superblock {
        let all = self.starts.iter().map(|start| &start.superblock);
        let oldest = all.min_by_key(|superblock| superblock.state.applied.index);
        oldest.expect("a member has a shard")
    }

    /// The saved digests if they belong to this log, and otherwise new ones that begin at `first`.
    #[must_use]
    pub fn digests(&self, first: LogPoint) -> LogDigests {
        match &self.marks.digests {
            Some(saved) if saved.fits(&self.recovered) => saved.digests.clone(),
            Some(saved) => saved.digests.begin_anew(first),
            None => LogDigests::new(first),
        }
    }

    /// The newest entry up to this index, or else the one that the oldest checkpoint covers.
    #[must_use]
    pub fn point_at(&self, index: RaftIndex) -> LogPoint {
        let state = self.oldest().state;
        let base = LogPoint::unknown(state.applied.index, state.applied.term);
        let entries = self.entries.iter().take_while(|entry| entry.index <= index);
        entries.fold(LogPoint { revision: Some(state.revision), ..base }, LogPoint::then)
    }

    /// Leases and their TTLs in seconds.
    pub fn leases(&self) -> impl Iterator<Item = (LeaseId, i64)> {
        self.starts[0].lease_ttls()
    }
}

fn starts_of(files: &dyn PageMedium, whose: &Ownership) -> Result<Vec<ShardStart>, Refused> {
    (0..whose.shards).map(|shard| start_of(files, whose, ShardId(shard), None)).collect()
}

/// The log after the oldest checkpoint. It has to reach the newest one.
fn log_after(
    log: &dyn Medium,
    whose: &Ownership,
    starts: &[ShardStart],
) -> Result<Recovered, Refused> {
    let points = starts.iter().map(|start| start.superblock.state.applied);
    let base = points.min_by_key(|point| point.index).expect("a member has a shard");
    let known = LogExpectation { data_dir: whose.data_dir, base, is_used: whose.is_used };
    let recovered = wal::recover(log, &known).map_err(Refused::Log)?;
    let last = recovered.last().index;
    for ShardStart { superblock, .. } in starts {
        let applied = superblock.state.applied.index;
        if applied > last {
            return Err(Refused::Short { file: FileId(superblock.identity.shard), applied, last });
        }
    }
    Ok(recovered)
}

/// Reads a shard's superblock. `assumed_bytes` takes the place of the file's length.
pub(crate) fn start_of(
    files: &dyn PageMedium,
    whose: &Ownership,
    shard: ShardId,
    assumed_bytes: Option<u64>,
) -> Result<ShardStart, Refused> {
    let file = FileId(shard);
    let unreadable = |cause| Refused::Unreadable { file, cause };
    let file_bytes = files.settle(file).map_err(unreadable)?;
    let front = Extent { unit: 0, units: SUPERBLOCK_UNITS };
    let mut head = files.read(file, front).map_err(unreadable)?;
    head.truncate(HEAD_BYTES);
    let opened = pages::open(&head, assumed_bytes.unwrap_or(file_bytes), &whose.file(shard));
    let opened = opened.map_err(Refused::Pages)?;
    check_roots(file, &opened.superblock)?;
    let (superblock, meta) = (opened.superblock, Arc::default());
    let (meta_index, log_index) = (RaftIndex(0), RaftIndex(0));
    Ok(ShardStart { superblock, file_bytes, meta, meta_index, log_index })
}

/// Whether all roots are such.
fn check_roots(file: FileId, superblock: &Superblock) -> Result<(), Refused> {
    for root in superblock.state.roots.all().iter().flatten() {
        let damaged = |what: Malformed| Refused::Damaged { file, what: what.0.to_owned() };
        Root::from_stored(root).map_err(damaged)?;
    }
    Ok(())
}

/// What the first shard keeps for the member: few pages, read before anything runs.
pub(crate) fn read_meta(
    files: &dyn PageMedium,
    superblock: &Superblock,
) -> Result<Vec<MetaEntry>, Refused> {
    let file = FileId(superblock.identity.shard);
    let Some(stored) = superblock.state.roots.meta else { return Ok(Vec::new()) };
    let damaged = |what: &str| Refused::Damaged { file, what: what.to_owned() };
    let root = Root::from_stored(&stored).map_err(|what| damaged(what.0))?;
    let pages = ReadPages::new(files, &superblock.identity);
    let mut entries = Vec::new();
    let mut wrong = None;
    let walked = TreeReader::new(TreeKind::Meta, Some(root), &pages).walk(
        &crate::base::range::KeyRange::all(),
        None,
        &mut |entry| {
            match meta::decode(entry.key(), entry.value()) {
                Ok(entry) => entries.push(entry),
                Err(what) => wrong = Some(what.0),
            }
            std::ops::ControlFlow::Continue(())
        },
    );
    match (walked, wrong) {
        (Ok(_), None) => Ok(entries),
        (Ok(_), Some(what)) => Err(damaged(what)),
        (Err(ReadStop::Damaged(what)), _) => Err(damaged(&what.to_string())),
        (Err(ReadStop::Wanted(_)), _) => {
            Err(pages.into_refusal().expect("a page is missing for a reason"))
        }
    }
}
