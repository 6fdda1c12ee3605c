//! A simulated group that a test drives by hand. All checks of the ledger still hold.

use bytes::Bytes;

use super::clients::failing_compare;
use super::faults::Relief;
use super::member::SimMember;
use super::{Group, GroupReport, founders};
use crate::base::prng::Prng;
use crate::base::{MemberId, RaftIndex, Revision};
use crate::node::Damage;
use crate::peers::Channel;
use crate::sim::disk::CrashKind;
use crate::sim::machine::MachinePlan;
use crate::wire::auth::Caller;
use crate::wire::call::{CallId, MemberRequest, Reply, Request};

/// Time for anything that has to happen.
const PATIENCE_MS: u64 = 20_000;

/// A group without faults and clients of its own. Members are named by their places, from 0 on.
pub struct Script(pub(super) Group);

impl std::fmt::Debug for Script {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.members.iter().map(|member| member.describe())).finish()
    }
}

impl Script {
    /// So many members that serve. The first one leads.
    #[must_use]
    pub fn new(count: u64) -> Script {
        Script::planned(count, |_| ())
    }

    /// The same with a change to the plan of each member.
    #[must_use]
    pub fn planned(count: u64, change: fn(&mut MachinePlan)) -> Script {
        let mut script = Script::unstarted(count, change);
        script.settle();
        script.move_leader(0);
        script
    }

    /// So many founders, of which none runs yet.
    #[must_use]
    pub fn unstarted(count: u64, change: fn(&mut MachinePlan)) -> Script {
        let mut prng = Prng::new(count);
        let mut plans = founders(count, &mut prng);
        plans.iter_mut().for_each(change);
        Script(Group::new(plans, prng))
    }

    /// Ends all faults, and waits until all members have the same store.
    pub fn settle(&mut self) {
        self.0.relieve_all();
        self.0.compare();
    }

    /// Lets time pass.
    pub fn run(&mut self, ms: u64) {
        self.0.pass_ms(ms);
    }

    /// Makes a call without waiting for its answer.
    pub fn call(&mut self, at: usize, caller: Caller, request: Request) -> CallId {
        self.0.call(at, caller, request)
    }

    /// Calls a transaction whose compare fails.
    pub fn compare(&mut self, at: usize, key: &'static str) -> CallId {
        self.call(at, Caller::Anonymous, failing_compare(&Bytes::from(key)))
    }

    /// The answer to a call, if it comes within a time.
    pub fn reply(&mut self, call: CallId, ms: u64) -> Option<Reply> {
        self.0.turn_until(ms, |group| {
            group.members.iter().any(|one| one.replies.contains_key(&call))
        });
        self.0.members.iter_mut().find_map(|member| member.replies.remove(&call))
    }

    /// Makes a call as the user root and waits for its answer.
    ///
    /// # Errors
    /// Its refusal.
    pub fn ask(&mut self, at: usize, request: Request) -> Reply {
        let root = Caller::User("root".into(), crate::wire::auth::Proof::Certificate);
        let call = self.call(at, root, request);
        self.reply(call, PATIENCE_MS).unwrap_or_else(|| panic!("no answer: {self:#?}"))
    }

    /// Waits until one of these members leads.
    pub fn leader_among(&mut self, places: &[usize]) -> Option<usize> {
        let find = |group: &Group| group.leader().filter(|at| places.contains(at));
        self.0.turn_until(PATIENCE_MS, |group| find(group).is_some());
        find(&self.0)
    }

    /// Has the leader hand over to a member.
    pub fn move_leader(&mut self, to: usize) {
        let leader = self.0.leader().expect("a leader");
        self.ask(leader, Request::MoveLeader(self.id(to))).expect("a hand-over");
        self.run(300);
    }

    /// Adds a member and waits until it votes and serves. Its place.
    pub fn add_voter(&mut self) -> usize {
        let (at, leader) = (self.0.members.len(), self.0.leader().expect("a leader"));
        let add =
            MemberRequest::Add { peer_urls: vec![format!("http://m{at}:1")], is_learner: false };
        self.ask(leader, Request::ChangeMembers(add)).expect("a new member");
        let votes = |group: &Group| {
            let serves = group.members.get(at).is_some_and(SimMember::takes_calls);
            serves && group.ledger.members.learners().next().is_none()
        };
        assert!(self.0.turn_until(PATIENCE_MS, votes), "the new member does not vote");
        self.run(300);
        at
    }

    /// From now on these members reach only each other, and so do the rest. All notice.
    pub fn partition(&mut self, side: &[usize]) {
        let all = 0..self.0.members.len();
        for (from, to) in all.clone().flat_map(|from| all.clone().map(move |to| (from, to))) {
            match side.contains(&from) == side.contains(&to) {
                true => self.0.relieve(Relief::Reconnect(from, to)),
                false => self.0.cut(from, to),
            }
        }
    }

    /// Two members reach each other across a partition.
    pub fn bridge(&mut self, one: usize, other: usize) {
        self.0.relieve(Relief::Reconnect(one, other));
        self.0.relieve(Relief::Reconnect(other, one));
    }

    /// Nothing arrives on a connection until it is released. No member notices.
    pub fn hold(&mut self, from: usize, to: usize, channel: Channel) {
        self.0.network.held.insert((from, to, channel));
    }

    /// What was held arrives.
    pub fn release(&mut self, from: usize, to: usize, channel: Channel) {
        self.0.relieve(Relief::Release((from, to, channel)));
    }

    /// Holds all connections from and to a member.
    pub fn silence(&mut self, at: usize) {
        let routes = self.0.routes_of(at);
        self.0.network.held.extend(routes);
    }

    /// A member stands still, and its clock with it.
    pub fn freeze(&mut self, at: usize) {
        self.0.pause(at, true);
    }

    /// No operation of a member's disk ends.
    pub fn stall_disk(&mut self, at: usize) {
        (self.0.members[at].is_log_stalled, self.0.members[at].are_pages_stalled) = (true, true);
    }

    /// A member and its disk go on.
    pub fn resume(&mut self, at: usize) {
        self.0.relieve(Relief::Resume(at));
    }

    /// A member's disk has no space for more.
    pub fn fill_disk(&mut self, at: usize) {
        self.0.members[at].is_full = true;
    }

    /// A member's process ends. Of log writes under way only the first sector is written.
    pub fn kill(&mut self, at: usize) {
        self.0.members[at].dir.log.tear();
        self.0.crash(at, CrashKind::Killed);
    }

    /// The same, and the member gets empty disks.
    pub fn wipe(&mut self, at: usize) {
        self.kill(at);
        self.0.wipe(at);
    }

    /// A member finds a damaged page, and starts again to copy a store.
    pub fn damage(&mut self, at: usize) {
        self.kill(at);
        self.0.members[at].dir.marks.damage = Some(Damage::default());
        self.start(at);
    }

    /// Starts a member.
    pub fn start(&mut self, at: usize) {
        self.0.start(at);
    }

    /// A member's ID.
    #[must_use]
    pub fn id(&self, at: usize) -> MemberId {
        self.0.members[at].id()
    }

    /// The end of a member's log.
    #[must_use]
    pub fn last_index(&self, at: usize) -> RaftIndex {
        self.0.members[at].last_index()
    }

    /// The revision that a member's clients see.
    pub fn revision(&mut self, at: usize) -> Revision {
        self.0.members[at].running().shared.ring.visible().revision
    }

    /// What has happened so far.
    #[must_use]
    pub fn report(&self) -> &GroupReport {
        &self.0.report
    }
}
