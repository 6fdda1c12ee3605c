//! Faults of disks and directories that a [`Script`] can cause, and what it can see of them.

use bytes::Bytes;

use super::ledger::Ledger;
use super::{Internal, Script};
use crate::base::{CoreId, MemberId, RaftIndex, Term};
use crate::node::{Input, PeerMessage, REPAIRS_MAX, Replica, Stop, StoreState};
use crate::orderer::{Message, MessageKind};
use crate::sim::machine::MachinePlan;

impl Script {
    /// No write of a member's log ends. Its page files are on another disk.
    pub fn stall_log(&mut self, at: usize) {
        self.0.members[at].is_log_stalled = true;
    }

    /// No operation of a member's page files ends. Its log is on another disk.
    pub fn stall_pages(&mut self, at: usize) {
        self.0.members[at].are_pages_stalled = true;
    }

    /// Each operation of a member's disks takes so long.
    pub fn slow_disk(&mut self, at: usize, ms: u64) {
        self.0.members[at].disk_ms = ms;
    }

    /// A member's copy gets pages and does not end, or it goes on.
    pub fn hold_copy(&mut self, at: usize, is_held: bool) {
        self.0.members[at].is_copy_held = is_held;
    }

    /// No copy of a member's store succeeds, and the member does not learn why.
    pub fn refuse_copies(&mut self, at: usize) {
        self.0.members[at].refuses_copies = true;
    }

    /// The disk of a member has no room for two stores.
    pub fn narrow_disk(&mut self, at: usize) {
        self.0.members[at].has_room = false;
    }

    /// A member was repaired as often as it may be within a day.
    pub fn use_up_repairs(&mut self, at: usize) {
        self.0.members[at].dir.marks.repairs = REPAIRS_MAX;
    }

    /// Inverts a byte in the root of the meta tree of a member that does not run.
    pub fn spoil_meta(&mut self, at: usize) {
        self.0.spoil_root(at, |roots| roots.meta);
        assert!(self.0.members[at].store == StoreState::Damaged, "no checkpoint has a meta tree");
    }

    /// Inverts a byte in the keys of a member that does not run. Only a copy finds that.
    pub fn spoil_keys(&mut self, at: usize) {
        self.0.spoil_root(at, |roots| roots.current);
        self.0.members[at].plan.node.scrub.rest_ms = None;
        assert!(self.0.members[at].dir.has_latent_damage, "no checkpoint has keys");
    }

    /// Inverts a byte of a log frame of a member that does not run. So many frames follow it.
    pub fn spoil_log(&mut self, at: usize, later: usize) {
        let member = &mut self.0.members[at];
        let frames = member.dir.log.frames();
        member.dir.log.spoil(frames[frames.len() - 1 - later]);
        member.look_at_disks();
        self.0.report.wiped += 1;
    }

    /// A member that does not run gets empty disks, and flags that name only itself.
    pub fn found_alone(&mut self, at: usize) {
        self.0.found_alone(at);
    }

    /// A member that does not run gets its directory of an earlier cluster with the same flags.
    pub fn restore_earlier_cluster(&mut self, at: usize) {
        self.0.restore_earlier_cluster(at);
    }

    /// A member gets another address. Its connections stay until it ends.
    pub fn move_away(&mut self, at: usize) -> String {
        self.0.move_away(at);
        self.0.members[at].address.clone()
    }

    /// Changes the flags of a member for its next start.
    pub fn change_plan(&mut self, at: usize, change: fn(&mut MachinePlan)) {
        change(&mut self.0.members[at].plan);
    }

    /// What a member waits for before it serves.
    #[must_use]
    pub fn awaited(&self, at: usize) -> Option<&'static str> {
        self.0.members[at].log().expect("a member that runs").awaited()
    }

    /// Whether a member sends its clients away.
    pub fn lags(&mut self, at: usize) -> bool {
        self.0.members[at].running().shared.status.is_lagging()
    }

    /// The last entry that the page files of a member cover, while it does not run.
    #[must_use]
    pub fn covered(&self, at: usize) -> RaftIndex {
        self.0.members[at].stored.as_ref().expect("a member that does not run").covered
    }

    /// Bytes of log that a member holds only for others.
    #[must_use]
    pub fn held_log_bytes(&self, at: usize) -> i64 {
        self.0.members[at].log().expect("a member that runs").metrics().held_log_bytes.value()
    }

    /// Whether a member would vote for a candidate of the next term whose log ends at `last`.
    pub fn grants_vote(&mut self, at: usize, candidate: usize, last: RaftIndex) -> bool {
        let (_, term) = self.0.members[at].log().expect("a member that runs").leader();
        let (from, to) = (self.id(candidate), self.id(at));
        let vote = Message {
            kind: MessageKind::Vote,
            from,
            to,
            term: Term(term.0 + 1),
            log_term: term,
            index: last,
            digest: 0,
            commit: RaftIndex(0),
            commit_term: Term(0),
            reject: false,
            reject_hint: RaftIndex(0),
            context: Bytes::from_static(b"CampaignTransfer"),
            entries: Vec::new(),
        };
        self.0.tell(at, Input::Peer(from, PeerMessage::Raft(vote)));
        self.run(50);
        self.0
            .ledger
            .votes
            .get(&at)
            .is_some_and(|given| (given.term.0, given.vote) == (term.0 + 1, from.0))
    }

    /// A running member's replica.
    #[must_use]
    pub fn replica(&self, at: usize) -> &Replica {
        self.0.members[at].log().expect("a member that runs")
    }

    /// Takes a member with one core out of the simulation and its checks, so that the test can play
    /// its peers. From now on only [`Script::feed`] runs it.
    pub fn detach(&mut self, at: usize) {
        assert_eq!(self.0.members[at].plan.cores, 1, "mail between cores is not delivered");
        self.silence(at);
        self.freeze(at);
        // This parks the disk operations that are in flight.
        self.run(50);
        self.0.members[at].is_log_stalled = false;
    }

    /// Advances a detached member's clock by `ms`, gives it messages, and runs it until it is idle.
    /// Returns the messages that it sends. A stall of its log lasts for this one call.
    ///
    /// # Errors
    /// Returns the reason if the member stops.
    pub fn feed(
        &mut self,
        at: usize,
        messages: Vec<(MemberId, PeerMessage)>,
        ms: u64,
    ) -> Result<Vec<(MemberId, PeerMessage)>, Stop> {
        let (member, prng) = (&mut self.0.members[at], &mut self.0.prng);
        member.clock.jump(ms);
        for (from, message) in messages {
            member.running().give(CoreId(0), Input::Peer(from, message));
        }
        let is_stalled = std::mem::take(&mut member.is_log_stalled);
        let is_due = |op: &Internal| !(is_stalled && matches!(op, Internal::Disk(_)));
        for _ in 0..super::EVENTS_MAX {
            for op in member.parked.extract_if(.., |op| is_due(op)).collect::<Vec<_>>() {
                match op {
                    Internal::Disk(token) => member.disk_done(token, prng),
                    Internal::Page(shard, token) => member.page_done(shard, token, prng),
                    Internal::Mark => member.mark_done(),
                    Internal::LogRead => member.log_read_done(),
                    _ => continue,
                };
            }
            let again = member.step(CoreId(0), self.0.clock.now());
            if let Some(stop) = member.running().stop.take() {
                return Err(stop);
            }
            let out = std::mem::take(member.running().first_outbox());
            let (disk, pages) = (member.begin_disk(), member.begin_pages());
            member.parked.extend(disk.into_iter().map(Internal::Disk));
            member.parked.extend(pages.into_iter().map(|(shard, op)| Internal::Page(shard, op)));
            member.parked.extend(out.marks.iter().map(|_| Internal::Mark));
            member.parked.extend(out.log_reads.iter().map(|_| Internal::LogRead));
            member.marks.extend(out.marks);
            member.log_reads.extend(out.log_reads);
            if !again.more && !member.parked.iter().any(is_due) {
                return Ok(std::mem::take(&mut member.running().peers));
            }
        }
        panic!("member {at} never becomes idle")
    }

    /// A member's disk has space again.
    pub fn free_disk(&mut self, at: usize) {
        self.0.members[at].is_full = false;
    }

    /// The disk of a member's log has no space for another segment. Its page files are on another.
    pub fn fill_log_disk(&mut self, at: usize) {
        self.0.members[at].is_log_full = true;
    }

    /// The checks forget the entries that are committed: the operator gives some of them up.
    pub fn forget_history(&mut self) {
        self.0.ledger = Ledger::new(self.0.ledger.members.clone());
    }

    /// Counts all committed entries as answered, for the check that no start deletes one.
    pub fn acknowledge_all(&mut self) {
        let newest = self.0.ledger.newest();
        self.0.ledger.answered.insert(newest);
    }

    /// Keeps all faults as they are. A write has to succeed within five election timeouts.
    pub fn expect_writes(&mut self) {
        // Members that have just started shake hands.
        self.run(10);
        let before = self.0.report.resumed;
        self.0.expect_writes();
        assert!(self.0.report.resumed > before, "no quorum can write: {self:#?}");
    }
}
