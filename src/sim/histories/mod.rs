//! One seed of a cluster's life over years: it is restored, forced, rolled back and given empty
//! disks, while members of its earlier histories still run.
//!
//! The handshakes and the choices of empty members are the server's own. Replication is a model
//! that knows which history each store really has, and checks every decision against that.
//!
//! Invariants:
//! - Two members with stores of different histories never talk.
//! - A member gives up data only to its own later history, or to one that is older than its own
//!   bootstrap.
//!
//! Must not: run a core.
//!
//! Tests: tests/sim/histories.rs.

mod machine;
mod network;

use std::collections::BTreeSet;

use crate::base::MemberId;
use crate::base::members::{MemberChange, MemberRole};
use crate::base::prng::Prng;
use crate::peers::Lineage;
use crate::wire::peer::lineage::Kind;
use machine::{DEFAULT_TOKEN, FoundingFlags, Host, ModelDirectory, member_at};

/// Machines that may run a member.
const PLACES: usize = 5;
/// Procedures and accidents of one seed.
const EPISODES: usize = 8;

/// What became of a seed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoriesReport {
    /// Members that noticed a rollback.
    pub rolled_back: usize,
    /// Members that had bootstrapped a second cluster, and rejoined.
    pub second_clusters: usize,
    /// Empty members that joined a cluster with another ID than that of their flags.
    pub other_ids: usize,
    /// Handshakes that were refused because of the history.
    pub refused: usize,
}

/// What the simulator knows of a history, and the members do not.
#[derive(Clone, Copy, Debug)]
struct TrueHistory {
    is_on_purpose: bool,
    /// The history that was forced into this one.
    parent: Option<usize>,
}

/// The world of one seed.
struct Datacenter {
    prng: Prng,
    now_ms: u64,
    hosts: Vec<Host>,
    /// Pairs of places whose members talk, in both orders.
    links: BTreeSet<(usize, usize)>,
    /// In the order of their beginning.
    histories: Vec<TrueHistory>,
    /// The places of the cluster that the operator wants.
    wanted: Vec<usize>,
    report: HistoriesReport,
}

/// Runs a seed to its end.
///
/// # Panics
/// If the rule is broken; the message says how.
#[must_use]
pub fn run(seed: u64) -> HistoriesReport {
    let mut site = Datacenter {
        prng: Prng::new(seed),
        now_ms: 1,
        hosts: (0..PLACES).map(Host::new).collect(),
        links: BTreeSet::new(),
        histories: Vec::new(),
        wanted: Vec::new(),
        report: HistoriesReport::default(),
    };
    site.bootstrap_alone(0);
    for _ in 0..EPISODES {
        site.grow();
        match site.prng.below(7) {
            0 => site.restore(),
            1 => site.force(),
            2 => site.roll_back(),
            3 => site.replace_disk(),
            4 => site.return_of_the_real_disk(),
            5 => site.roll_back_to_before_a_force(),
            _ => site.bootstrap_with_another_token(),
        }
        site.expect_wanted_cluster();
        site.clear_leftovers();
    }
    site.report
}

impl Datacenter {
    fn bootstrap_alone(&mut self, at: usize) {
        self.set_aside(at);
        self.hosts[at].flags = FoundingFlags { initial: vec![at], token: DEFAULT_TOKEN };
        self.start(at);
        self.wanted = vec![at];
        self.settle();
        self.write(at);
    }

    /// Adds members until there are three. Each gets the flags that a deployer might leave on it.
    fn grow(&mut self) {
        while self.wanted.len() < 3 {
            self.add_voter();
        }
        let (token, names_all) = (self.hosts[self.wanted[0]].flags.token, self.prng.percent(50));
        for at in self.wanted.clone() {
            let initial = if names_all { self.wanted.clone() } else { vec![at] };
            self.hosts[at].flags = FoundingFlags { initial, token };
        }
        self.write(self.wanted[0]);
    }

    fn add_learner(&mut self) -> usize {
        let free = Vec::from_iter((0..PLACES).filter(|at| !self.wanted.contains(at)));
        let at = self.pick(&free);
        self.add_learner_at(at);
        at
    }

    fn add_learner_at(&mut self, at: usize) {
        let leader = self.leader_of(self.wanted[0]);
        let (id, member) = (MemberId(self.prng.next_u64()), member_at(at, MemberRole::Learner));
        self.change_members(leader, &MemberChange { id, member: Some(member) });
        self.set_aside(at);
        self.hosts[at].flags.token = self.hosts[leader].flags.token;
        let answer = self.ask(leader);
        self.hosts[at].directory = Some(ModelDirectory::joining(&answer, id));
        self.start(at);
        self.wanted.push(at);
        self.settle();
    }

    /// Removes a member, and adds another one on its machine.
    fn replace_member(&mut self, at: usize) {
        let id = self.hosts[at].open().member;
        self.stop(at);
        self.wanted.retain(|other| *other != at);
        self.settle();
        self.change_members(self.leader_of(self.wanted[0]), &MemberChange { id, member: None });
        self.add_learner_at(at);
        self.promote(at);
    }

    fn promote(&mut self, at: usize) {
        let (id, member) = (self.hosts[at].open().member, member_at(at, MemberRole::Voter));
        self.change_members(self.leader_of(at), &MemberChange { id, member: Some(member) });
    }

    fn add_voter(&mut self) {
        let at = self.add_learner();
        self.promote(at);
    }

    /// Leaves one member, by removing the others or by forcing it.
    fn shrink(&mut self) -> usize {
        match self.prng.below(3) {
            0 => self.force(),
            1 => self.restore_on(1),
            _ => {
                let kept = self.leader_of(self.wanted[0]);
                for at in std::mem::replace(&mut self.wanted, vec![kept]) {
                    if at != kept {
                        let id = self.hosts[at].open().member;
                        self.change_members(kept, &MemberChange { id, member: None });
                    }
                }
            }
        }
        self.clear_leftovers();
        self.wanted[0]
    }

    fn restore(&mut self) {
        let count = if self.prng.percent(70) { 3 } else { 1 };
        self.restore_on(count);
    }

    /// Restores a snapshot on any machines. The members on the others go on running. The operator
    /// may do it twice, and miss a machine the second time.
    fn restore_on(&mut self, count: usize) {
        let revision = self.hosts[self.wanted[0]].open().store.revision;
        let mut places = Vec::from_iter(0..PLACES);
        self.shuffle(&mut places);
        places.truncate(count);
        let token = if self.prng.percent(50) { DEFAULT_TOKEN } else { self.prng.next_u64() | 1 };
        let (flags, birth) =
            (FoundingFlags { initial: places.clone(), token }, self.prng.next_u64() | 1);
        let running_token = self.hosts[self.wanted[0]].flags.token;
        for attempt in 0..1 + self.prng.below(2) {
            places.truncate(if attempt == 0 { count } else { count.div_ceil(2) });
            let history = self.begin_history(TrueHistory { is_on_purpose: true, parent: None });
            places.iter().for_each(|at| self.set_aside(*at));
            self.settle();
            for at in places.clone() {
                let mut directory =
                    ModelDirectory::bootstrapped(at, &flags, self.lineage(Kind::Restored));
                (directory.birth, directory.store.revision) = (birth, revision);
                directory.store.history = Some(history);
                self.hosts[at].directory = Some(directory);
                self.hosts[at].flags.token = running_token;
                self.start(at);
                self.stir();
            }
            self.settle();
            self.write(places[0]);
        }
        self.wanted = places;
    }

    /// Forces one member. The others may have gone on without it, and go on running.
    fn force(&mut self) {
        let at = self.pick(&self.wanted.clone());
        self.stop(at);
        self.wanted.retain(|other| *other != at);
        self.settle();
        if self.prng.percent(60) {
            self.wanted.push(at);
            self.add_voter();
        }
        self.force_member(at);
        // It grows while the leftovers run, and restarts meanwhile.
        if self.prng.percent(50) {
            self.add_voter();
            self.stop(at);
            self.start(at);
            self.settle();
            let added = self.wanted.pop().expect("it was added just now");
            let (id, leader) = (self.hosts[added].open().member, self.leader_of(at));
            if leader == at {
                self.change_members(at, &MemberChange { id, member: None });
            } else {
                self.wanted.push(added);
                self.force_member(at);
            }
        }
    }

    fn force_member(&mut self, at: usize) {
        self.stop(at);
        let parent = self.hosts[at].open().store.history;
        let history = self.begin_history(TrueHistory { is_on_purpose: true, parent });
        let now_ms = self.tick();
        self.hosts[at].open_mut().force(history, now_ms);
        self.start(at);
        self.wanted = vec![at];
        self.settle();
        self.write(at);
    }

    /// A machine returns to when its member was the only voter. That may be meant, and forced.
    fn roll_back(&mut self) {
        let at = self.shrink();
        let learner = self.prng.percent(30).then(|| self.add_learner());
        let copy = self.hosts[at].open().clone();
        if learner.is_none() && self.prng.percent(30) {
            // The flag stays on for more starts.
            (0..2).for_each(|_| self.force_member(at));
        }
        learner.into_iter().for_each(|learner| self.promote(learner));
        self.grow();
        if self.prng.percent(30) {
            self.replace_member(at);
        }
        self.stop(at);
        self.settle();
        self.hosts[at].directory = Some(copy);
        if self.prng.percent(25) {
            return self.force_member(at);
        }
        self.start(at);
        self.settle();
    }

    fn roll_back_to_before_a_force(&mut self) {
        let at = self.pick(&self.wanted.clone());
        let copy = self.hosts[at].open().clone();
        self.force_member(at);
        self.grow();
        self.stop(at);
        self.settle();
        self.hosts[at].directory = Some(copy);
        self.start(at);
        self.settle();
    }

    /// A member starts on an empty disk, while the others run or before they do.
    fn replace_disk(&mut self) {
        let at = self.pick(&self.wanted.clone());
        self.set_aside(at);
        if self.prng.percent(50) {
            self.wanted.clone().into_iter().for_each(|other| self.stop(other));
        }
        self.settle();
        self.start(at);
        self.settle();
        if self.hosts[at].leader == Some(at) && self.prng.percent(70) {
            self.write(at);
        }
        self.wanted.clone().into_iter().for_each(|other| self.start(other));
        self.settle();
    }

    /// A single member starts without its disk, and the empty cluster grows. Then the disk returns.
    fn return_of_the_real_disk(&mut self) {
        let at = self.pick(&self.wanted.clone());
        (0..PLACES).for_each(|other| self.set_aside(other));
        self.bootstrap_alone(at);
        (0..8).for_each(|_| self.write(at));
        let real = self.hosts[at].open().clone();
        self.bootstrap_alone(at);
        self.grow();
        self.stop(at);
        self.settle();
        self.hosts[at].directory = Some(real);
        self.start(at);
        self.wanted = vec![at];
        self.settle();
    }

    /// A new cluster begins on a machine that the old one still lists.
    fn bootstrap_with_another_token(&mut self) {
        let (at, old) = (self.pick(&self.wanted.clone()), self.histories.len());
        self.set_aside(at);
        self.settle();
        self.hosts[at].flags = FoundingFlags { initial: vec![at], token: self.prng.next_u64() | 1 };
        self.start(at);
        self.wanted = vec![at];
        self.settle();
        assert_eq!(self.hosts[at].open().store.history, Some(old), "it joins another token");
        self.write(at);
    }

    /// The operator's members serve one history together.
    fn expect_wanted_cluster(&mut self) {
        self.settle();
        let leader = self.leader_of(self.wanted[0]);
        for at in &self.wanted {
            assert_eq!(self.hosts[*at].leader, Some(leader), "member {at} is not in its cluster");
        }
    }

    /// Moves aside all other members' data, and lets the missing ones of the cluster join again.
    fn clear_leftovers(&mut self) {
        let leftovers = (0..PLACES).filter(|at| !self.wanted.contains(at));
        leftovers.collect::<Vec<_>>().into_iter().for_each(|at| self.set_aside(at));
        let leader = self.leader_of(self.wanted[0]);
        let (members, token) =
            (self.hosts[leader].open().store.members.clone(), self.hosts[leader].flags.token);
        for at in members.iter().map(|(_, member)| machine::place_of(member)) {
            if !self.wanted.contains(&at) {
                self.hosts[at].flags = FoundingFlags { initial: vec![at, leader], token };
                self.start(at);
                self.wanted.push(at);
            }
        }
        self.expect_wanted_cluster();
    }

    fn begin_history(&mut self, history: TrueHistory) -> usize {
        self.histories.push(history);
        self.histories.len() - 1
    }

    fn lineage(&mut self, kind: Kind) -> Lineage {
        let (id, since_ms) = (self.prng.next_u64() | 1, self.tick());
        Lineage { id, kind: kind.into(), since_ms }
    }

    fn tick(&mut self) -> u64 {
        self.now_ms += 1;
        self.now_ms
    }

    fn pick(&mut self, places: &[usize]) -> usize {
        places[self.prng.below(places.len() as u64) as usize]
    }

    fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.prng.below(last as u64 + 1) as usize);
        }
    }
}
