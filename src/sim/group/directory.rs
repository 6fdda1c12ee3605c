//! The data directory of a simulated member: its disks and its marks.

use std::collections::BTreeMap;

use super::history::CommittedHistory;
use crate::base::{MemberId, ShardId};
use crate::node::{Disks, Mark, Marks, Refused, StartupPlan, startup_plan};
use crate::peers::Lineage;
use crate::shard::pages::{FileId, HEAD_BYTES, PageMedium, Superblock, UNIT_BYTES};
use crate::sim::disk::SimLogDisk;
use crate::sim::machine::MachinePlan;
use crate::sim::page_disk::SimPageDisk;

pub(super) struct SimDirectory {
    pub(super) log: SimLogDisk,
    pub(super) pages: SimPageDisk,
    /// Whether the member has ever served: from then on an empty log is a lost one.
    pub(super) is_used: bool,
    pub(super) marks: Marks,
    /// The page files of an unfinished copy.
    pub(super) copy: BTreeMap<ShardId, Vec<u8>>,
    /// A page is damaged, and the member has not noticed.
    pub(super) has_latent_damage: bool,
    pub(super) lineage: Lineage,
    /// Its history is not that of the cluster.
    pub(super) is_foreign: bool,
    /// What it has committed, and what the source of its copy had.
    pub(super) history: CommittedHistory,
    pub(super) copied_history: CommittedHistory,
}

impl SimDirectory {
    /// An empty directory. `has_joined`: the member's first store is a copy.
    pub(super) fn new(plan: &MachinePlan, has_joined: bool) -> SimDirectory {
        let has_peers = plan.node.founders.len() > 1;
        SimDirectory {
            log: SimLogDisk::default(),
            pages: SimPageDisk::new(plan.shards),
            is_used: false,
            marks: Marks { lacks_store: has_joined, has_peers, owns_log: true, ..Marks::default() },
            copy: BTreeMap::new(),
            has_latent_damage: false,
            lineage: Lineage { id: 1, since_ms: 1, ..Lineage::default() },
            is_foreign: false,
            history: CommittedHistory::default(),
            copied_history: CommittedHistory::default(),
        }
    }

    /// What a snapshot of the volume holds.
    pub(super) fn image(&self) -> SimDirectory {
        SimDirectory {
            log: self.log.image(),
            pages: self.pages.image(),
            marks: self.marks.clone(),
            copy: self.copy.clone(),
            history: self.history.clone(),
            copied_history: self.copied_history.clone(),
            ..*self
        }
    }

    /// What a start would do with these marks.
    pub(super) fn plan(&self, plan: &MachinePlan, marks: Marks) -> Result<StartupPlan, Refused> {
        let disks = Disks { log: &self.log, files: &self.pages };
        let marks = Marks { has_partial_copy: !self.copy.is_empty(), ..marks };
        let is_forced = plan.node.membership.is_forced;
        startup_plan(disks, &plan.whose(self.is_used), plan.layout, marks, is_forced)
    }

    /// A mark of the member `own` becomes durable.
    pub(super) fn save(&mut self, mark: &Mark, own: MemberId) {
        match mark {
            Mark::Loss(loss) => self.marks.loss = *loss,
            Mark::Roster(roster) => {
                self.marks.has_peers = roster.members.voters().any(|id| id != own);
                self.marks.roster = Some(roster.clone());
            }
            Mark::Digests(saved) => self.marks.digests = Some(saved.clone()),
            Mark::Suspicion(suspicion) => self.marks.suspicion.clone_from(suspicion),
            // Seeds damage a member more often than a real one may be repaired.
            Mark::Repair | Mark::Scrubbed => {}
        }
    }

    /// The copied files get their superblocks and become the store.
    pub(super) fn adopt(&mut self, superblocks: &[Superblock]) {
        let mut files = std::mem::take(&mut self.copy);
        self.pages = SimPageDisk::holding(superblocks.iter().map(|superblock| {
            let mut bytes = files.remove(&superblock.identity.shard).expect("a copied file");
            bytes[..HEAD_BYTES].copy_from_slice(&superblock.head());
            bytes
        }));
        (self.marks.lacks_store, self.marks.damage, self.has_latent_damage) = (false, None, false);
        self.marks.roster.iter_mut().for_each(|roster| roster.as_of = None);
        self.history = std::mem::take(&mut self.copied_history);
    }

    /// Only the superblocks stay.
    pub(super) fn cut_pages(&mut self, shards: u16) {
        let head = |shard| self.pages.read(FileId(ShardId(shard)), HEAD).expect("a page file");
        self.pages = SimPageDisk::holding((0..shards).map(head));
        self.history = CommittedHistory::default();
    }
}

const HEAD: crate::shard::pages::Extent =
    crate::shard::pages::Extent { unit: 0, units: (HEAD_BYTES as u64 / UNIT_BYTES) as u32 };
