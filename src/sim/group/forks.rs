//! One seed in which members come to disagree: any of them are rolled back to images, or one
//! applies an entry wrongly. The usual faults of the network and of processes go on meanwhile.
//!
//! What is checked, against the true histories of `history.rs`:
//! - No two members whose histories have forked shake hands or follow each other, and no write
//!   stands on two histories.
//! - A client of one member never sees that member's revision fall.
//! - No copy deletes a store that it does not continue (`starts.rs`).
//! - Only a member that really differs is suspected. It sets its data aside only with room for
//!   that, once, and not while its leader sees another member rejoin.
//! - In the end writes succeed and all members that serve agree. Or there is no quorum that agrees,
//!   and the members say so.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::clients::GroupClient;
use super::images::SimImage;
use super::member::SimMember;
use super::{Group, GroupEvent, GroupReport, StoreHash, draw_founders};
use crate::base::batch::Batch;
use crate::base::canary::ApplyBug;
use crate::base::effect::Effect;
use crate::base::prng::Prng;
use crate::base::{Revision, Term};
use crate::node::{Damage, Replica, Stop, StoreState};
use crate::sim::disk::CrashKind;
use crate::wire::call::{Answer, MemberRequest, Reply, Request};
use crate::wire::etcdserverpb as pb;

/// The members get so many pauses of this length to come to an agreement.
const PAUSES: usize = 30;
const PAUSE_MS: u64 = 2_000;

#[derive(Debug, Default)]
pub(super) struct Forks {
    /// Members may disagree from now on, so the ledger knows nothing more.
    has_begun: bool,
    /// For each value, the hash of the history that it was written on.
    written_on: BTreeMap<Bytes, u64>,
    /// The members that have led each term, each with its life.
    leaders: BTreeMap<Term, BTreeSet<(usize, u32)>>,
    /// The newest revision that the clients of each member have seen in its present life.
    seen: BTreeMap<usize, Revision>,
}

/// Runs a seed to its end.
///
/// # Panics
/// If anything is not as it has to be; the message says what.
#[must_use]
pub fn run(seed: u64, sink: Option<fn(&str)>) -> GroupReport {
    let mut prng = Prng::new(seed);
    let mut plans = draw_founders(seed, &mut prng);
    for plan in &mut plans {
        // These checks of etcd answer a difference with CORRUPT.
        plan.node.hash_checks = Default::default();
    }
    let mut group = Group { sink, forks: Some(Forks::default()), ..Group::new(plans, prng) };
    group.found();
    for _ in 0..=group.prng.below(3) {
        match group.prng.percent(70) {
            true => group.roll_back(),
            false => group.misapply(),
        }
    }
    group.has_faults = false;
    group.relieve_all();
    group.pass_ms(2_000);
    group.is_busy = false;
    group.expect_agreement();
    group.report
}

impl Group {
    /// Starts the members, perhaps with a learner, and then the clients and the faults.
    fn found(&mut self) {
        for member in &mut self.members {
            member.has_room = self.prng.percent(85);
        }
        self.relieve_all();
        self.compare();
        if self.prng.percent(25) {
            let peer_urls = vec!["http://learner:2380".to_owned()];
            let add = MemberRequest::Add { peer_urls, is_learner: true };
            self.ask(0, Request::ChangeMembers(add)).expect("a learner");
            self.compare();
        }
        self.add_clients(3);
        self.pass_up_to(2_000);
        self.has_faults = self.prng.percent(50);
        self.within_ms(2_000, GroupEvent::Fault);
    }

    fn roll_back(&mut self) {
        let all = 0..self.members.len();
        // After a cold start from the same images, two histories have the same terms.
        if self.prng.percent(50) {
            all.clone().for_each(|at| self.halt(at));
        }
        let (spread_ms, mut images) = ([1, 1, 1_000][self.prng.below(3) as usize], Vec::new());
        for at in all.clone() {
            images.push(self.take_image(at));
            self.pass_up_to(spread_ms);
        }
        all.clone().for_each(|at| self.start(at));
        self.pass_up_to(5_000);
        self.begin_fork();
        let (percent, others_wait) = (30 + self.prng.below(50), self.prng.percent(75));
        let mut waiting = Vec::new();
        for (at, image) in images.into_iter().enumerate() {
            if self.prng.percent(percent) {
                self.roll_back_to(at, image);
            } else if others_wait {
                waiting.push(at);
                self.keep_away(at);
            }
        }
        self.pass_up_to(8_000);
        // The only store with some writes may need a repair, too.
        for at in waiting {
            let are_whole = self.members.iter().all(SimMember::is_whole);
            if are_whole && !self.members[at].runs() && self.prng.percent(15) {
                self.members[at].dir.marks.damage = Some(Damage::default());
                self.members[at].look_at_disks();
            }
            self.start(at);
        }
        self.pass_up_to(10_000);
    }

    fn roll_back_to(&mut self, at: usize, image: SimImage) {
        self.restore_image(at, image);
        self.members[at].has_left = false;
        self.report.rollbacks += 1;
        self.within_ms(300, GroupEvent::Start(at));
    }

    fn keep_away(&mut self, at: usize) {
        match self.prng.percent(70) {
            true => self.halt(at),
            false => self.isolate_for(at, 8_000),
        }
    }

    fn halt(&mut self, at: usize) {
        if self.members[at].runs() {
            self.crash(at, CrashKind::Killed);
        }
    }

    fn misapply(&mut self) {
        self.begin_fork();
        let any = self.prng.below(self.members.len() as u64) as usize;
        let at = self.leader().filter(|_| self.prng.percent(40)).unwrap_or(any);
        let bug = [ApplyBug::WrongValue, ApplyBug::LostPut][self.prng.below(2) as usize];
        self.note(|| format!("member {at} will apply a put wrongly: {bug:?}"));
        self.members[at].apply_bug = Some(bug);
        self.pass_up_to(4_000);
    }

    fn begin_fork(&mut self) {
        self.forks.as_mut().expect("a seed with forks").has_begun = true;
        // What the clients have seen at other members no longer binds the member that they call.
        self.clients.iter_mut().for_each(GroupClient::forget_calls);
        for owed in self.members.iter_mut().filter_map(|member| member.owed.as_mut()) {
            *owed = Revision(0);
        }
    }

    fn pass_up_to(&mut self, ms: u64) {
        let ms = self.prng.below(ms);
        self.pass_ms(ms);
    }

    /// Whether members may disagree by now.
    pub(super) fn has_forked(&self) -> bool {
        self.forks.as_ref().is_some_and(|forks| forks.has_begun)
    }

    /// The newest revision that a member has to show.
    pub(super) fn seen_by_clients_of(&self, at: usize) -> Revision {
        match self.forks.as_ref().filter(|forks| forks.has_begun) {
            Some(forks) => forks.seen.get(&at).copied().unwrap_or_default(),
            None => self.ledger.seen,
        }
    }

    /// A member starts, perhaps with another history.
    pub(super) fn forget_clients_of(&mut self, at: usize) {
        self.forks.iter_mut().for_each(|forks| forks.seen.retain(|other, _| *other != at));
    }

    /// Judges an answer of a member. Its clients had seen the revision `seen` before the call.
    pub(super) fn judge_after_fork(&mut self, at: usize, seen: Revision, reply: Reply) {
        let revision = match reply {
            Ok(Answer::Txn(txn)) => txn.revision,
            Ok(Answer::Range(range)) => range.revision,
            _ => return,
        };
        assert!(revision >= seen, "member {at} has shown revision {seen}, and shows {revision}");
        let newest = self.forks.as_mut().expect("a seed with forks").seen.entry(at).or_default();
        *newest = revision.max(*newest);
        self.ledger.seen = revision;
    }

    /// A member has committed a batch.
    pub(super) fn extend_history(&mut self, at: usize, batch: &Batch) {
        let Some(forks) = &mut self.forks else { return };
        let hash = self.members[at].dir.history.push(batch);
        for placed in batch.effects.iter() {
            if let Effect::Record(record) = &placed.effect
                && !record.value().is_empty()
            {
                let first = forks.written_on.entry(record.value().to_vec().into()).or_insert(hash);
                assert_eq!(
                    *first, hash,
                    "member {at} puts entry {} on another history",
                    batch.index
                );
            }
        }
        // The news that an entry of an earlier term is committed may cross the next election.
        let followed = self.members[at].log().map(Replica::leader);
        let leader = followed.filter(|(_, term)| *term == batch.term);
        let leader = leader.and_then(|(leader, _)| self.place_of(leader?));
        // After a pause, a member still takes what an earlier life of its leader has sent.
        let leaders = &self.forks.as_ref().expect("a seed with forks").leaders;
        let is_followed = |leader: &usize| {
            let life = (*leader, self.members[*leader].life);
            self.network.linked.contains(&(at, *leader))
                && leaders.get(&batch.term).is_some_and(|all| all.contains(&life))
        };
        if let Some(leader) = leader.filter(is_followed) {
            assert!(!self.have_forked(at, leader), "member {at} follows a leader across a fork");
        }
    }

    /// A member leads a term. Returns whether the term may have several leaders.
    pub(super) fn see_leader(&mut self, at: usize, term: Term) -> bool {
        let life = self.members[at].life;
        if let Some(forks) = &mut self.forks
            && forks.leaders.entry(term).or_default().insert((at, life))
        {
            self.note(|| format!("member {at} is elected for term {}", term.0));
        }
        self.has_forked()
    }

    fn have_forked(&self, one: usize, other: usize) -> bool {
        self.members[one].dir.history.has_forked_from(&self.members[other].dir.history)
    }

    /// Whether a term has had two leaders, and one member has found that it has other entries than
    /// another one. Those may have been acknowledged, even if it does not know them as committed.
    fn have_rival_entries(&self, one: usize, other: usize) -> bool {
        let forks = self.forks.as_ref().expect("a seed with forks");
        let (id, life) = (self.members[other].id(), self.members[other].life.into());
        forks.leaders.values().any(|all| all.len() > 1)
            && self.members[one].log().is_some_and(|log| log.remembers_fork(id, life))
    }

    /// Two members have shaken hands.
    pub(super) fn expect_one_history(&self, one: usize, other: usize) {
        assert!(!self.have_forked(one, other), "members {one} and {other} talk across a fork");
    }

    /// A member has stopped. Checks that it was right to.
    pub(super) fn see_verdict(&self, at: usize, stop: &Stop) {
        let member = &self.members[at];
        let leader = match stop {
            Stop::Rejoin(rejoin) => self.place_of(rejoin.member),
            Stop::Suspect(_) | Stop::Diverged(_) => None,
            _ => return,
        };
        assert!(self.may_differ(at), "member {at} agrees with all others, and stops: {stop:?}");
        let Some(leader) = leader else { return };
        assert!(member.has_room, "member {at} rejoins without room");
        assert!(member.dir.marks.rejoin_wait_ms == 0, "member {at} rejoins twice in a day");
        let rejoins = |other: &usize| {
            self.members[*other].dir.marks.lacks_store
                && self.network.linked.contains(&(leader, *other))
        };
        let other = (0..self.members.len()).find(rejoins);
        assert_eq!(other, None, "member {at} rejoins while another one does");
    }

    /// Whether a member that does not run has a store or a log that differs from another one.
    fn may_differ(&self, at: usize) -> bool {
        let forks = self.forks.as_ref().expect("a seed with forks");
        let log = &self.members[at].stored.as_ref().expect("a member that does not run").recovered;
        let had_two_leaders = |term| forks.leaders.get(&term).is_some_and(|all| all.len() > 1);
        // A leader that has lost entries of its own term writes others in their place.
        let committed = |at: usize| self.members[at].dir.history.last_index();
        let is_ahead = (0..self.members.len()).any(|other| {
            let newest_term = |log: &Replica| log.leading().or(log.stored_term(log.last_index()));
            let term = self.members[other].log().and_then(newest_term);
            term.is_some_and(had_two_leaders) && committed(other) < committed(at)
        });
        // Members that have made the same mistake outvote the others. Copies of a mistake do not.
        let mistaken: BTreeSet<_> =
            self.members.iter().filter_map(|one| one.dir.history.misapplied_by).collect();
        // A learner is no witness, so it loses even against copies of one mistake.
        let is_every_voter_mistaken = self.ledger.members.voters().all(|id| {
            self.place_of(id).is_some_and(|at| self.members[at].dir.history.misapplied_by.is_some())
        });
        // A history lacks the entries of an unfinished operation, and of a member without a store.
        committed(at) < log.hard_state.commit
            || self.members[at].dir.history.misapplied_by.is_some()
            || mistaken.len() >= self.ledger.members.quorum()
            || is_every_voter_mistaken
            || (0..self.members.len()).any(|other| self.have_forked(at, other))
            || had_two_leaders(log.last().term)
            || is_ahead
    }

    /// The members come to agree, unless no quorum agrees.
    fn expect_agreement(&mut self) {
        let mut hashes = BTreeMap::new();
        for _ in 0..PAUSES {
            self.pass_ms(PAUSE_MS);
            hashes = self.hashes();
            let staying = self.members.iter().filter(|member| !member.has_left).count();
            let distinct: BTreeSet<&StoreHash> = hashes.values().collect();
            if hashes.len() == staying && distinct.len() == 1 && self.can_put() {
                return;
            }
        }
        self.report.undecided = 1;
        let agreeing = self.largest_agreement(&hashes);
        assert!(
            agreeing < self.ledger.members.quorum(),
            "a quorum agrees, but the group does not recover: {:?}",
            self.describe()
        );
        for (at, member) in self.members.iter().enumerate() {
            let Some(metrics) = member.log().map(Replica::metrics) else { continue };
            let knows = |other: usize| member.told.get(self.members[other].id()).is_some();
            let is_forked = |other: usize| {
                self.members[other].runs() && knows(other) && self.have_forked(at, other)
            };
            let is_silent = metrics.forked_members.value() == 0;
            assert!(
                !(is_silent && (0..self.members.len()).any(is_forked)),
                "member {at} is silent"
            );
        }
    }

    /// The hashes of the members that serve.
    fn hashes(&mut self) -> BTreeMap<usize, StoreHash> {
        let serves = |member: &SimMember| member.log().is_some_and(|log| log.awaited().is_none());
        let count = self.members.len();
        let hash =
            |at: usize| serves(&self.members[at]).then(|| Some((at, self.hash_of(at)?))).flatten();
        (0..count).filter_map(hash).collect()
    }

    fn can_put(&mut self) -> bool {
        let put = pb::PutRequest { key: "probe".into(), ..Default::default() };
        self.leader().is_some_and(|leader| self.ask(leader, Request::Put(put)).is_some())
    }

    /// The most voters that have a store and a vote, and agree with each other.
    fn largest_agreement(&self, hashes: &BTreeMap<usize, StoreHash>) -> usize {
        let can_vote = |at: &usize| {
            let member = &self.members[*at];
            self.ledger.members.voters().any(|id| id == member.id())
                && member.store == StoreState::Whole
                && member.log().is_some_and(|log| !log.is_unadmitted())
        };
        let voters: Vec<usize> = (0..self.members.len()).filter(can_vote).collect();
        let is_misapplied = |at: usize| self.members[at].dir.history.misapplied_by.is_some();
        let needs_audit = (0..self.members.len()).any(is_misapplied);
        let witness = |at: usize| {
            self.members[at].log().and_then(Replica::copy_of).unwrap_or(self.members[at].id())
        };
        let agree = |one: usize, other: usize| {
            let has_same_hash = hashes.get(&one).is_some_and(|own| hashes.get(&other) == Some(own));
            !self.have_forked(one, other)
                && !self.have_rival_entries(one, other)
                && (has_same_hash || !is_misapplied(one) && !is_misapplied(other))
                && !(needs_audit && one != other && witness(one) == witness(other))
        };
        let subset = |bits: usize| {
            let chosen = voters.iter().enumerate().filter(move |(place, _)| bits >> place & 1 == 1);
            chosen.map(|(_, at)| *at).collect::<Vec<usize>>()
        };
        let agrees =
            |set: &Vec<usize>| set.iter().all(|one| set.iter().all(|other| agree(*one, *other)));
        (0..1 << voters.len()).map(subset).filter(agrees).map(|set| set.len()).max().unwrap_or(0)
    }
}
