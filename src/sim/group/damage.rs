//! What happens to the data directory of a member while it does not run.

use super::directory::SimDirectory;
use super::faults::Relief;
use super::member::SimMember;
use super::{Group, GroupEvent, founders, member_at};
use crate::base::ShardId;
use crate::base::members::Members;
use crate::base::prng::Prng;
use crate::node::{Damage, StoreState};
use crate::peers::Lineage;
use crate::shard::pages::{SUPERBLOCK_UNITS, StoredRoot, UNIT_BYTES};
use crate::sim::disk::CrashKind;

impl Group {
    /// Whether a member may forget all that it has. With a second bad disk, or with fewer voters, a
    /// quorum might forget.
    pub(super) fn may_lose(&self) -> bool {
        self.voters_min != Some(1)
            && self.members.iter().all(SimMember::is_whole)
            && self.are_addresses_known()
    }

    /// Whether a member may lose its pages: some other store can be brought up to date by the logs
    /// of all damaged members.
    fn may_damage(&self, at: usize) -> bool {
        let others =
            || self.present().filter(move |other| *other != at).map(|at| &self.members[at]);
        let damaged = || others().filter(|one| !one.is_whole()).chain([&self.members[at]]);
        let is_source = |one: &&SimMember| {
            let votes = self.ledger.members.voters().any(|id| id == one.id());
            let is_reached = damaged().all(|damaged| damaged.unheld < one.committed());
            one.is_whole() && votes && !self.dismissed.contains(&one.id()) && is_reached
        };
        let keeps_log = |one: &SimMember| {
            one.keeps_log() && one.dir.marks.roster.as_ref().is_some_and(|it| it.as_of.is_some())
        };
        self.voters_min != Some(1)
            && self.are_addresses_known()
            && damaged().all(keeps_log)
            && others().any(|one| is_source(&one))
    }

    /// Perhaps does something to the directory of a member that has just crashed.
    pub(super) fn afflict(&mut self, at: usize) {
        if self.forks.is_some() {
            return;
        }
        let (may_lose, may_damage) = (self.may_lose(), self.may_damage(at));
        // A second fault during a repair is what operators fear.
        let is_repairing = self.members.iter().any(|one| one.store == StoreState::Damaged);
        match self.prng.below(if is_repairing { 8 } else { 24 }) {
            0..3 if may_lose || may_damage => {
                self.members[at].dir.marks.damage = Some(Damage::default())
            }
            3 if may_lose || may_damage => self.spoil_root(at, |roots| roots.meta),
            4 if may_lose => self.spoil_root(at, |roots| roots.current),
            5 if may_lose => self.spoil_superblocks(at),
            6..8 if may_lose => self.spoil_log(at),
            8..10 if may_lose => self.wipe(at),
            10 if may_lose && !self.members[at].is_full => self.found_alone(at),
            11 if may_lose && !self.members[at].has_joined => {
                self.restore_earlier_cluster(at);
                self.within_ms(5_000, GroupEvent::Relief(Relief::Wipe(at)));
            }
            12..14 if may_lose => self.move_away(at),
            14..16 if may_lose => self.clone_member(at),
            _ => return,
        }
        self.members[at].look_at_disks();
        self.report.damaged += usize::from(self.members[at].store == StoreState::Damaged);
    }

    pub(super) fn wipe(&mut self, at: usize) {
        self.note(|| format!("member {at} gets empty disks"));
        // The operator gives it flags with today's addresses.
        let address =
            |id| self.place_of(id).map(|at| (id, member_at(id, &self.members[at].address)));
        let named = self.members[at].plan.node.founders.iter().filter_map(|(id, _)| address(id));
        self.members[at].plan.node.founders = Members::founding(named.collect::<Vec<_>>());
        self.members[at].wipe();
        self.forgets(at);
    }

    fn forgets(&mut self, at: usize) {
        self.ledger.votes.remove(&at);
        self.report.wiped += 1;
    }

    /// The member gets empty disks, and flags that name only itself.
    pub(super) fn found_alone(&mut self, at: usize) {
        let member = &mut self.members[at];
        let own = (member.id(), member_at(member.id(), &member.address));
        (member.plan.node.founders, member.has_joined) = (Members::founding([own]), false);
        self.wipe(at);
        self.members[at].dir.is_foreign = true;
        self.members[at].dir.lineage = Lineage { id: 2, since_ms: 2, ..Lineage::default() };
    }

    /// The member gets its directory of an earlier cluster with the same flags.
    pub(super) fn restore_earlier_cluster(&mut self, at: usize) {
        self.note(|| format!("member {at} gets its directory of an earlier cluster"));
        let mut prng = Prng::new(self.prng.next_u64());
        let mut plans = founders(self.members[at].plan.node.founders.len() as u64, &mut prng);
        plans[at].reshard(self.members[at].plan.shards);
        plans[at].layout = self.members[at].plan.layout;
        let mut earlier = Group::new(plans, prng);
        earlier.relieve_all();
        earlier.add_clients(1);
        let is_done = |group: &Group| group.report.written > 5 && group.members[at].is_whole();
        assert!(earlier.turn_until(20_000, is_done), "the earlier cluster serves");
        earlier.crash(at, CrashKind::Killed);
        let dir = earlier.members.swap_remove(at).dir;
        self.members[at].dir = SimDirectory { is_foreign: true, ..dir };
        self.forgets(at);
    }

    /// Spoils the root of a tree of the first shard.
    pub(super) fn spoil_root(
        &mut self,
        at: usize,
        tree: fn(crate::shard::pages::Roots) -> Option<StoredRoot>,
    ) {
        let member = &mut self.members[at];
        let boot = member.stored.as_ref().filter(|boot| boot.store == StoreState::Whole);
        let Some(root) = boot.and_then(|boot| tree(boot.starts[0].superblock.state.roots)) else {
            return;
        };
        member.dir.pages.spoil(ShardId(0), root.page.extent().offset());
        // A start reads the meta tree. Any other page is found by a client or by the scrub.
        member.plan.node.scrub.rest_ms = Some(500);
        member.look_at_disks();
        member.dir.has_latent_damage = member.store == StoreState::Whole;
        self.note(|| format!("a page of member {at} is damaged"));
    }

    fn spoil_superblocks(&mut self, at: usize) {
        self.note(|| format!("the superblocks of member {at} are damaged"));
        let member = &mut self.members[at];
        let shards = 1 + self.prng.below(member.plan.shards.into()) as u16;
        for (shard, unit) in
            (0..shards).flat_map(|shard| (0..SUPERBLOCK_UNITS).map(move |unit| (shard, unit)))
        {
            member.dir.pages.spoil(ShardId(shard), u64::from(unit) * UNIT_BYTES);
        }
        self.forgets(at);
    }

    /// Spoils the first byte of a frame. Damage to the newest one looks like a torn write, which no
    /// member can tell, so that is taken back.
    pub(super) fn spoil_log(&mut self, at: usize) {
        let member = &mut self.members[at];
        let state = |member: &SimMember| {
            member.stored.as_ref().map(|boot| (boot.recovered.last(), boot.recovered.hard_state))
        };
        let (before, frames) = (state(member), member.dir.log.frames());
        let reach = if self.prng.percent(70) { 12 } else { frames.len() as u64 };
        let Some(frame) = frames.iter().rev().nth(self.prng.below(reach.max(1)) as usize) else {
            return;
        };
        member.dir.log.spoil(*frame);
        member.look_at_disks();
        if member.stored.as_ref().is_some_and(|boot| boot.log_damage.is_some()) {
            self.note(|| format!("the log of member {at} is damaged at {frame}"));
            self.report.damaged_logs += 1;
            self.forgets(at);
        } else if state(member) == before {
            member.has_spoiled_log = true;
        } else {
            member.dir.log.spoil(*frame);
        }
    }

    /// Whether all members know where the others are. One that has moved counts for no quorum
    /// before that.
    pub(super) fn are_addresses_known(&self) -> bool {
        let is_right = |members: &Members| {
            self.present().all(|at| {
                let member = &self.members[at];
                members.get(member.id()).is_some_and(|one| one.peer_urls.contains(&member.address))
            })
        };
        is_right(&self.ledger.members) && self.present().all(|at| is_right(&self.members[at].told))
    }

    /// The member gets another address. A client tells the cluster later.
    pub(super) fn move_away(&mut self, at: usize) {
        self.report.moved += 1;
        let member = &mut self.members[at];
        member.address = format!("http://moved-{}:2380", self.report.moved);
        self.note(|| format!("member {at} gets another address"));
    }
}
