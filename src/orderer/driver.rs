//! The only file that names the raft crate.
//!
//! The crate sees entries of 32 bytes: descriptors. What they describe stays in the tail. A message
//! to another member gets its payload when it leaves the crate.
//!
//! A `Ready` of the crate is done when all earlier ones are, and its term, vote and entries are
//! durable. The crate hears of that first; only then do the messages leave that promise it.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use raft::prelude::{
    ConfChange, ConfChangeType, ConfState, Entry as RaftEntry, HardState as RaftHardState,
    Message as RaftMessage, MessageType, Snapshot,
};
use raft::{
    GetEntriesContext, ProgressState, RaftState, RawNode, ReadOnlyOption, StateRole, Storage,
    StorageError,
};

use super::election::{ElectionTimer, ElectionWait};
use super::message::{Message, MessageKind};
use super::tail::{Tail, TailEntry};
use super::{GroupConfig, RAFT_NUMBER_MAX};
use crate::base::canary::{Canary, is_planted};
use crate::base::log::{Entry, HardState};
use crate::base::record::Malformed;
use crate::base::{MemberId, RaftIndex, Term};

/// Entries of one append. Payloads are large, so each travels alone.
const APPEND_BYTES_MAX: u64 = 0;
/// Appends under way to one member.
const APPENDS_IN_FLIGHT_MAX: usize = 4_096;

/// Ticks after which the crate would begin an election by itself: never. It draws from randomness
/// of its own, and does not know whether this member may lead.
const NEVER: usize = usize::MAX / 2;
/// Entries that a member may lack and be in sync. Once it votes, writes may wait for these.
const IN_SYNC_ENTRIES_MAX: u64 = 500;

/// The tail as raft sees it: indexes, terms and descriptors.
struct RaftLog {
    tail: Tail,
    hard_state: RaftHardState,
    voters: BTreeSet<MemberId>,
    learners: BTreeSet<MemberId>,
    /// Members that raft wants to send a snapshot, because the tail does not reach back to them.
    out_of_reach: RefCell<BTreeSet<MemberId>>,
}

impl Storage for RaftLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let conf_state = ConfState {
            voters: self.voters.iter().map(|id| id.0).collect(),
            learners: self.learners.iter().map(|id| id.0).collect(),
            ..ConfState::default()
        };
        Ok(RaftState { hard_state: self.hard_state.clone(), conf_state })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<RaftEntry>> {
        // One that can be async is on its way to another member.
        let gone = match context.can_async() {
            true => self.tail.unsendable(),
            false => self.tail.base().0,
        };
        if low <= gone.0 {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        let max_size = max_size.into().unwrap_or(u64::MAX);
        let mut size = 0;
        let mut found = Vec::new();
        for index in low..high {
            let logged = self.tail.get(RaftIndex(index));
            let logged = logged.ok_or(raft::Error::Store(StorageError::Unavailable))?;
            // At least one entry goes, however large.
            size += logged.descriptor.len() as u64;
            if size > max_size && !found.is_empty() {
                break;
            }
            found.push(raft_entry(logged));
        }
        Ok(found)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index < self.tail.base().0.0 {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        let term = self.tail.term(RaftIndex(index));
        term.map(|term| term.0).ok_or(raft::Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.tail.base().0.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.tail.last().0.0)
    }

    fn snapshot(&self, _request_index: u64, to: u64) -> raft::Result<Snapshot> {
        self.out_of_reach.borrow_mut().insert(MemberId(to));
        Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}

fn raft_entry(logged: &TailEntry) -> RaftEntry {
    let Entry { index, term, .. } = logged.entry;
    let mut entry = RaftEntry { index: index.0, term: term.0, ..RaftEntry::default() };
    entry.data = logged.descriptor.clone();
    entry
}

/// What raft has handed out and is not done.
struct Unfinished {
    number: u64,
    /// Its last entry.
    last: Option<RaftIndex>,
    hard_state: HardState,
    messages: Vec<RaftMessage>,
}

/// What raft yields in one go.
#[derive(Debug, Default)]
pub(super) struct Fetched {
    pub(super) committed: Vec<(RaftIndex, Term)>,
    /// Entries that others have taken the place of.
    pub(super) replaced: Vec<TailEntry>,
    pub(super) messages: Vec<Message>,
    pub(super) confirmed: Vec<(u64, RaftIndex)>,
    pub(super) out_of_reach: Vec<MemberId>,
}

/// The raft node.
pub(super) struct Driver {
    raft: RawNode<RaftLog>,
    unfinished: VecDeque<Unfinished>,
    hard_state: HardState,
    election: ElectionTimer,
    /// Term, role and leader for which that timer was set.
    role: (u64, StateRole, u64),
    /// The leader's word that this member is to take over.
    take_over: Option<RaftMessage>,
    /// A member is not in sync before it holds this entry: it may still be lost.
    sync_floor: u64,
    /// Random, another one for each life of the member.
    life: u64,
    /// Term and index of the newest acknowledgement.
    acknowledged: (u64, u64),
}

impl std::fmt::Debug for Driver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Driver({:?}, {} readys unfinished)", self.hard_state, self.unfinished.len())
    }
}

impl Driver {
    /// A member over a log whose entries are all on disk.
    pub(super) fn new(
        config: &GroupConfig,
        hard_state: HardState,
        tail: Tail,
    ) -> Result<Driver, Malformed> {
        let (base, last) = (tail.base(), tail.last());
        // A fresh group begins with term 1, so that its first leader has term 2, as with etcd.
        let term = hard_state.term.max(last.1).max(Term(1));
        if term.0.max(last.0.0) > RAFT_NUMBER_MAX {
            return Err(Malformed("a term or an index that is out of range"));
        }
        let vote = if term == hard_state.term { hard_state.vote } else { 0 };
        let commit = hard_state.commit.clamp(base.0, last.0);
        let hard_state = HardState { term, vote, commit };
        let stored = RaftHardState { term: term.0, vote, commit: commit.0, ..Default::default() };
        let log = RaftLog {
            tail,
            hard_state: stored,
            voters: config.voters.iter().copied().collect(),
            learners: config.learners.iter().copied().collect(),
            out_of_reach: RefCell::default(),
        };
        let raft_config = raft::Config {
            id: config.member.0,
            election_tick: config.election_ticks,
            min_election_tick: NEVER,
            max_election_tick: NEVER + 1,
            heartbeat_tick: config.heartbeat_ticks,
            applied: base.0.0,
            max_size_per_msg: APPEND_BYTES_MAX,
            max_inflight_msgs: APPENDS_IN_FLIGHT_MAX,
            check_quorum: true,
            pre_vote: true,
            max_uncommitted_size: 64 << 20,
            max_committed_size_per_ready: 1 << 20,
            ..raft::Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raft = RawNode::new(&raft_config, log, &logger)
            .map_err(|_| Malformed("an invalid list of members"))?;
        Ok(Driver {
            raft,
            unfinished: VecDeque::new(),
            hard_state,
            election: ElectionTimer::new(config.election_ticks, config.seed),
            role: (term.0, StateRole::Follower, 0),
            take_over: None,
            sync_floor: 0,
            life: config.seed,
            acknowledged: (0, 0),
        })
    }

    // --- what raft is asked ---------------------------------------------------------------

    /// Starts an election. A lone voter wins it at once, so it needs a durable log.
    pub(super) fn campaign(&mut self) {
        if self.is_lone() && !self.is_log_durable() {
            return;
        }
        self.raft.campaign().expect("a campaign is a local message");
        self.raft.raft.election_elapsed = 0;
        self.election.set(ElectionWait::PreVotes);
        self.set_election();
    }

    /// Starts an election if one is due. True if it did.
    pub(super) fn campaign_if_due(&mut self, is_leader_gone: bool) -> bool {
        let raft = &self.raft.raft;
        if raft.state == StateRole::Leader || !raft.promotable() || !self.is_log_durable() {
            return false;
        }
        if let Some(take_over) = self.take_over.take() {
            // The crate ignores one of an earlier term.
            let _ = self.raft.step(take_over);
            self.set_election();
        } else if is_leader_gone || self.election.is_due(raft.election_elapsed) {
            self.campaign();
        } else {
            return false;
        }
        true
    }

    /// One tick of raft's clock.
    pub(super) fn tick(&mut self) {
        self.raft.tick();
        self.set_election();
    }

    /// Takes a message of another member.
    pub(super) fn step(&mut self, message: &Message) {
        if message.kind == MessageKind::TimeoutNow {
            self.take_over = Some(to_raft(message));
            return;
        }
        let (committed, sent) = (self.committed_index(), self.raft.raft.msgs.len());
        // The crate has one way to answer without heartbeats, which it names after leases.
        self.raft.raft.read_only.option = match self.is_confirmed_by(message) {
            true => ReadOnlyOption::LeaseBased,
            false => ReadOnlyOption::Safe,
        };
        // What the crate refuses is a message that came too late.
        let _ = self.raft.step(to_raft(message));
        self.raft.raft.read_only.option = ReadOnlyOption::Safe;
        // Two members that ask at the same moment would split the vote. The lower ID gives way.
        let raft = &mut self.raft.raft;
        if (message.kind, raft.state) == (MessageKind::PreVote, StateRole::PreCandidate)
            && message.from.0 > raft.id
            && raft.msgs.get(sent).is_some_and(|answer| !answer.reject)
        {
            raft.become_follower(raft.term, 0);
        }
        self.set_election();
        // An append that only tells of a commit needs no answer. If the leader has missed the
        // acknowledgement before, its next append brings no news and is answered.
        let is_commit = message.entries.is_empty() && self.committed_index() > committed;
        if let [answer] = &self.raft.raft.msgs[sent..]
            && answer.get_msg_type() == MessageType::MsgAppendResponse
            && !answer.reject
        {
            let now = (answer.term, answer.index);
            if std::mem::replace(&mut self.acknowledged, now) == now && is_commit {
                self.raft.raft.msgs.pop();
            }
        }
    }

    /// Whether a follower's ReadIndex is a whole round by itself. It shows what a heartbeat would:
    /// the follower was still in this term after its reads began. The two must be a quorum.
    fn is_confirmed_by(&self, message: &Message) -> bool {
        let voters = &self.raft.store().voters;
        let both = [message.from, MemberId(self.raft.raft.id)];
        let is_quorum = || {
            voters.iter().filter(|voter| both.contains(voter)).count() > voters.len() / 2
                || is_planted(Canary::QuestionOfAnyMemberConfirms)
        };
        message.kind == MessageKind::ReadIndex
            && self.leading() == Some(message.log_term)
            && is_quorum()
    }

    /// Says to the leader that this member holds the log up to a committed entry.
    pub(super) fn acknowledgement(&self, index: RaftIndex) -> Message {
        let (to, term) = (MemberId::to_field(self.leader()), self.term().0);
        let raft = RaftMessage { to, term, index: index.0, commit: index.0, ..Default::default() };
        self.plain(MessageKind::AppendResponse, &raft, Bytes::new(), Vec::new())
    }

    /// The leader sends a member no more entries until it answers.
    pub(super) fn unreachable(&mut self, member: MemberId) {
        self.raft.report_unreachable(member.0);
    }

    /// Asks what the leader has committed while it leads. The context is never used again, by any
    /// member in any life: an answer to an earlier question proves nothing.
    pub(super) fn read_index(&mut self, context: u64) {
        let words = [self.raft.raft.id, self.life, context];
        self.raft.read_index(words.map(u64::to_le_bytes).concat());
    }

    /// The number in a context of this life.
    fn context_of(&self, context: &[u8]) -> Option<u64> {
        let (asked, number) = context.split_last_chunk()?;
        let words = [self.raft.raft.id, self.life];
        (asked == words.map(u64::to_le_bytes).concat()).then(|| u64::from_le_bytes(*number))
    }

    /// Leads no more, in the same term.
    pub(super) fn step_down(&mut self) {
        let term = self.raft.raft.term;
        self.raft.raft.become_follower(term, 0);
        self.set_election();
    }

    /// Hands the lead to the one of these members that has most of the log.
    pub(super) fn hand_over(&mut self, candidates: &[MemberId]) {
        if let Some(target) = self.successor(candidates) {
            self.raft.transfer_leader(target.0);
        }
    }

    /// Tells that member to take over, without waiting until it has the whole log.
    pub(super) fn timeout_now(&self, candidates: &[MemberId]) -> Option<Message> {
        let raft = RaftMessage {
            to: self.successor(candidates)?.0,
            term: self.term().0,
            ..Default::default()
        };
        Some(self.plain(MessageKind::TimeoutNow, &raft, Bytes::new(), Vec::new()))
    }

    fn successor(&self, candidates: &[MemberId]) -> Option<MemberId> {
        let able =
            self.raft.raft.prs().iter().filter(|(id, _)| candidates.contains(&MemberId(**id)));
        let best = able.max_by_key(|(id, one)| (one.matched, one.recent_active, **id));
        best.map(|(id, _)| MemberId(*id)).filter(|_| self.leading().is_some())
    }

    pub(super) fn matched(&self, member: MemberId) -> Option<RaftIndex> {
        self.raft.raft.prs().get(member.0).map(|progress| RaftIndex(progress.matched))
    }

    /// An append with entries that the tail no longer has.
    pub(super) fn append(
        &self,
        to: MemberId,
        after: (RaftIndex, Term),
        entries: Vec<Entry>,
    ) -> Message {
        assert!(self.leading().is_some(), "a member that does not lead sends an append");
        assert!(
            entries.last().is_none_or(|last| last.index <= self.committed_index()),
            "an uncommitted entry is sent from the log's files"
        );
        let (RaftIndex(index), Term(log_term)) = after;
        let (term, commit) = (self.term().0, self.committed_index().0);
        let raft = RaftMessage { to: to.0, term, index, log_term, commit, ..Default::default() };
        self.plain(MessageKind::Append, &raft, Bytes::new(), entries)
    }

    /// Forgets what a member has acknowledged.
    pub(super) fn forget(&mut self, member: MemberId) {
        self.sync_floor = self.last_index().0 + 1;
        if let Some(progress) = self.raft.raft.mut_prs().get_mut(member.0) {
            (progress.matched, progress.pending_snapshot) = (0, 0);
            progress.become_probe();
        }
    }

    /// Raft sends a member no entries, and still counts its acknowledgements.
    pub(super) fn pause_appends(&mut self, member: MemberId) {
        assert!(self.leading().is_some(), "a member that does not lead pauses appends");
        if let Some(progress) = self.raft.raft.mut_prs().get_mut(member.0) {
            progress.become_snapshot(NEVER as u64);
        }
    }

    /// Ends that pause. Entries up to `sent` are on their way; `None`: raft has to probe.
    pub(super) fn resume_appends(&mut self, member: MemberId, sent: Option<RaftIndex>) {
        assert!(self.leading().is_some(), "a member that does not lead resumes appends");
        assert!(sent <= Some(self.last_index()), "entries beyond the end of the log were sent");
        let progress = self.raft.raft.mut_prs().get_mut(member.0);
        let Some(progress) = progress.filter(|one| one.state == ProgressState::Snapshot) else {
            return;
        };
        progress.pending_snapshot = 0;
        progress.become_probe();
        if let Some(sent) = sent {
            progress.become_replicate();
            progress.optimistic_update(sent.0.max(progress.matched));
        }
        self.raft.raft.send_append(member.0);
    }

    /// Sets voters and learners, as of the newest committed change.
    pub(super) fn set_members(
        &mut self,
        voters: BTreeSet<MemberId>,
        learners: BTreeSet<MemberId>,
    ) -> Result<(), Malformed> {
        let log = self.raft.store();
        let known: BTreeSet<MemberId> = log.voters.union(&log.learners).copied().collect();
        let gone = known.iter().filter(|id| !voters.contains(id) && !learners.contains(id));
        let new_learners = learners.difference(&log.learners);
        let new_voters = voters.difference(&log.voters);
        // The crate refuses a group without a voter, so new voters come first.
        let changes: Vec<(ConfChangeType, u64)> = new_voters
            .map(|id| (ConfChangeType::AddNode, id.0))
            .chain(new_learners.map(|id| (ConfChangeType::AddLearnerNode, id.0)))
            .chain(gone.map(|id| (ConfChangeType::RemoveNode, id.0)))
            .collect();
        for (kind, node_id) in changes {
            let mut change = ConfChange { node_id, ..ConfChange::default() };
            change.set_change_type(kind);
            self.raft
                .apply_conf_change(&change)
                .map_err(|_| Malformed("a membership change that leaves no voter"))?;
        }
        // Its votes were counted for other voters. The crate does this only for its own changes.
        let state = self.raft.raft.state;
        let has_stale_votes = state == StateRole::Candidate && self.raft.store().voters != voters;
        // The crate panics if a removed member wins, or stores or commits an entry as the leader.
        // With nothing left to store or commit, a removed leader can still hand over.
        let is_removed = self.matched(MemberId(self.raft.raft.id)).is_none();
        let is_busy = match state {
            StateRole::Follower => false,
            StateRole::PreCandidate | StateRole::Candidate => true,
            StateRole::Leader => {
                !self.is_log_durable() || self.committed_index() < self.last_index()
            }
        };
        if has_stale_votes || is_removed && is_busy {
            self.step_down();
        }
        let log = self.raft.mut_store();
        (log.voters, log.learners) = (voters, learners);
        self.set_election();
        Ok(())
    }

    /// Whether this member leads and another one has nearly all of its log.
    pub(super) fn is_in_sync(&self, member: MemberId) -> bool {
        let raft = &self.raft.raft;
        let least =
            raft.raft_log.committed.saturating_sub(IN_SYNC_ENTRIES_MAX).max(self.sync_floor);
        raft.state == StateRole::Leader
            && raft.prs().get(member.0).is_some_and(|one| one.matched >= least)
    }

    /// Follows a leader, with its vote given to it.
    pub(super) fn join(&mut self, term: Term, leader: MemberId) {
        let raft = &mut self.raft.raft;
        if raft.term < term.0 {
            raft.become_follower(term.0, leader.0);
        }
        if raft.term == term.0 && raft.vote == 0 {
            raft.vote = leader.0;
        }
        self.set_election();
    }

    /// Appends a descriptor. False if raft takes none now: it hands its leadership over, or too
    /// much is uncommitted.
    pub(super) fn propose(&mut self, descriptor: &Bytes) -> bool {
        assert!(self.leading().is_some(), "a member that does not lead proposes an entry");
        self.raft.propose(Vec::new(), descriptor.to_vec()).is_ok()
    }

    // --- what raft says -------------------------------------------------------------------

    pub(super) fn tail(&self) -> &Tail {
        &self.raft.store().tail
    }

    pub(super) fn tail_mut(&mut self) -> &mut Tail {
        &mut self.raft.mut_store().tail
    }

    pub(super) fn hard_state(&self) -> HardState {
        self.hard_state
    }

    pub(super) fn term(&self) -> Term {
        Term(self.raft.raft.term)
    }

    pub(super) fn leader(&self) -> Option<MemberId> {
        MemberId::from_field(self.raft.raft.leader_id)
    }

    /// The same, unless it has been silent for an election timeout. A member that cannot campaign,
    /// such as a learner, never forgets its leader.
    pub(super) fn live_leader(&self) -> Option<MemberId> {
        let is_silent = self.election.is_due(self.raft.raft.election_elapsed);
        self.leader().filter(|_| self.leading().is_some() || !is_silent)
    }

    pub(super) fn leading(&self) -> Option<Term> {
        (self.raft.raft.state == StateRole::Leader).then(|| self.term())
    }

    pub(super) fn last_index(&self) -> RaftIndex {
        RaftIndex(self.raft.raft.raft_log.last_index())
    }

    pub(super) fn committed_index(&self) -> RaftIndex {
        RaftIndex(self.raft.raft.raft_log.committed)
    }

    /// Whether everything that raft handed out is durable.
    pub(super) fn is_settled(&self) -> bool {
        self.unfinished.is_empty()
    }

    /// Whether all entries are durable. The crate aborts if a member wins an election before that.
    /// A Ready that only holds a message does not count: waiting reads make one with every tick.
    fn is_log_durable(&self) -> bool {
        self.unfinished.iter().all(|ready| ready.last.is_none())
    }

    /// Whether this member is the only voter.
    pub(super) fn is_lone(&self) -> bool {
        let voters = &self.raft.store().voters;
        voters.len() == 1 && voters.contains(&MemberId(self.raft.raft.id))
    }

    /// The log is on disk up to `index`, and this hard state is. Tells raft which of its Readys are
    /// done, and gives out the messages that waited for them.
    pub(super) fn persisted(
        &mut self,
        index: RaftIndex,
        hard_state: &HardState,
        out: &mut Vec<Message>,
    ) {
        let mut done = None;
        let mut messages = Vec::new();
        while let Some(front) = self.unfinished.front() {
            let has = |last| last <= index && self.raft.store().tail.is_written(last);
            if !front.last.is_none_or(has) || !hard_state.covers(&front.hard_state) {
                break;
            }
            done = Some(front.number);
            messages.extend(self.unfinished.pop_front().into_iter().flat_map(|one| one.messages));
        }
        if let Some(number) = done {
            self.raft.on_persist_ready(number);
            out.extend(messages.into_iter().filter_map(|message| self.to_member(message)));
        }
    }

    /// Takes everything that is ready. `logged` gives an entry that raft appends its payload.
    pub(super) fn fetch(
        &mut self,
        mut logged: impl FnMut(RaftIndex, Term) -> TailEntry,
        out: &mut Fetched,
    ) {
        while self.raft.has_ready() {
            let mut ready = self.raft.ready();
            if let Some(hard_state) = ready.hs() {
                let before = self.hard_state;
                self.hard_state = HardState {
                    term: Term(hard_state.term),
                    vote: hard_state.vote,
                    commit: RaftIndex(hard_state.commit),
                };
                assert!(
                    self.hard_state.covers(&before) && self.hard_state.commit >= before.commit,
                    "the term, vote or commit index went back from {before} to {}",
                    self.hard_state
                );
                self.raft.mut_store().hard_state = hard_state.clone();
            }
            for state in ready.take_read_states() {
                let context = self.context_of(&state.request_ctx);
                out.confirmed.extend(context.map(|context| (context, RaftIndex(state.index))));
            }
            let tail = &mut self.raft.mut_store().tail;
            let mut last = None;
            for entry in ready.take_entries() {
                let index = RaftIndex(entry.index);
                assert!(
                    index > tail.last().0 || self.unfinished.is_empty(),
                    "entry {index} is replaced while acknowledgements wait for the disk"
                );
                out.replaced.append(&mut tail.append(logged(index, Term(entry.term))));
                last = Some(index);
            }
            let now = ready.take_messages();
            out.messages.extend(now.into_iter().filter_map(|message| self.to_member(message)));
            let mut messages = ready.take_persisted_messages();
            let early = messages.extract_if(.., |message| is_early(message));
            out.messages.extend(early.filter_map(|message| self.to_member(message)));
            let (number, hard_state) = (ready.number(), self.hard_state);
            match self.unfinished.back_mut() {
                // Heartbeats go on while a disk stands still. Their Readys take no room.
                Some(back) if last.is_none() && back.hard_state.covers(&hard_state) => {
                    back.number = number;
                    back.messages.append(&mut messages);
                    back.messages.truncate(APPENDS_IN_FLIGHT_MAX);
                }
                _ => self.unfinished.push_back(Unfinished { number, last, hard_state, messages }),
            }
            let committed = ready.take_committed_entries();
            let committed = committed.iter().map(|one| (RaftIndex(one.index), Term(one.term)));
            out.committed.extend(committed);
            self.raft.advance_append_async(ready);
        }
        out.out_of_reach.extend(self.raft.mut_store().out_of_reach.take());
    }

    /// Everything up to `index` was handed out as committed and is taken care of.
    pub(super) fn applied(&mut self, index: RaftIndex) {
        self.raft.advance_apply_to(index.0);
        self.raft.mut_store().tail.release(index);
    }

    // --- within ---------------------------------------------------------------------------

    /// Draws when the next election is due, once for each role.
    fn set_election(&mut self) {
        let raft = &self.raft.raft;
        let role = (raft.term, raft.state, raft.leader_id);
        let before = std::mem::replace(&mut self.role, role);
        if before == role {
            return;
        }
        let has_lost = matches!(before.1, StateRole::PreCandidate | StateRole::Candidate)
            && (raft.term, raft.leader_id) == (before.0, 0);
        if raft.leader_id != 0 {
            self.election.reset_attempts();
        }
        match raft.state {
            StateRole::Follower if has_lost => self.election.set(ElectionWait::Retry),
            StateRole::Follower => self.election.set(ElectionWait::Heartbeat),
            StateRole::PreCandidate => self.election.set(ElectionWait::PreVotes),
            StateRole::Candidate => self.election.set(ElectionWait::Votes),
            StateRole::Leader => self.sync_floor = raft.raft_log.last_index(),
        }
    }

    /// A message of raft's with the payload of its entries. `None`: the tail does not have them any
    /// more, so raft has to look again.
    fn to_member(&self, mut message: RaftMessage) -> Option<Message> {
        let kind = kind_of(message.get_msg_type())?;
        if kind == MessageKind::ReadIndex {
            message.log_term = self.raft.raft.term;
        }
        let is_round = matches!(kind, MessageKind::ReadIndex | MessageKind::ReadIndexResponse);
        if is_round {
            // The crate carries the context of a round as an entry.
            let context = message.entries.first().map(|entry| entry.data.clone())?;
            return Some(self.plain(kind, &message, context, Vec::new()));
        }
        let entry = |entry: &RaftEntry| {
            let logged = self.tail().get(RaftIndex(entry.index))?;
            (logged.entry.term == Term(entry.term)).then(|| logged.entry.clone())
        };
        let entries = message.entries.iter().map(entry).collect::<Option<Vec<Entry>>>()?;
        let context = message.context.clone();
        Some(self.plain(kind, &message, context, entries))
    }

    fn plain(
        &self,
        kind: MessageKind,
        message: &RaftMessage,
        context: Bytes,
        entries: Vec<Entry>,
    ) -> Message {
        Message {
            kind,
            from: MemberId(self.raft.raft.id),
            to: MemberId(message.to),
            term: Term(message.term),
            log_term: Term(message.log_term),
            index: RaftIndex(message.index),
            digest: 0,
            commit: RaftIndex(message.commit),
            commit_term: Term(message.commit_term),
            reject: message.reject,
            reject_hint: RaftIndex(message.reject_hint),
            context,
            entries,
        }
    }
}

const KINDS: [(MessageKind, MessageType); 11] = [
    (MessageKind::Append, MessageType::MsgAppend),
    (MessageKind::AppendResponse, MessageType::MsgAppendResponse),
    (MessageKind::Vote, MessageType::MsgRequestVote),
    (MessageKind::VoteResponse, MessageType::MsgRequestVoteResponse),
    (MessageKind::PreVote, MessageType::MsgRequestPreVote),
    (MessageKind::PreVoteResponse, MessageType::MsgRequestPreVoteResponse),
    (MessageKind::Heartbeat, MessageType::MsgHeartbeat),
    (MessageKind::HeartbeatResponse, MessageType::MsgHeartbeatResponse),
    (MessageKind::TimeoutNow, MessageType::MsgTimeoutNow),
    (MessageKind::ReadIndex, MessageType::MsgReadIndex),
    (MessageKind::ReadIndexResponse, MessageType::MsgReadIndexResp),
];

/// Whether a message leaves without waiting for the disk: it promises nothing that is stored.
fn is_early(message: &RaftMessage) -> bool {
    match message.get_msg_type() {
        MessageType::MsgHeartbeatResponse | MessageType::MsgReadIndex => true,
        MessageType::MsgAppendResponse => is_planted(Canary::AcknowledgementOvertakesEntry),
        MessageType::MsgRequestVote | MessageType::MsgRequestVoteResponse => {
            is_planted(Canary::VoteBeforeDurable)
        }
        _ => false,
    }
}

/// `None`: members do not say this to each other.
fn kind_of(raft: MessageType) -> Option<MessageKind> {
    KINDS.iter().find(|(_, theirs)| *theirs == raft).map(|(kind, _)| *kind)
}

fn to_raft(message: &Message) -> RaftMessage {
    let (_, kind) = KINDS.iter().find(|(kind, _)| *kind == message.kind).expect("every kind");
    let entry = |entry: &Entry| {
        let mut raft =
            RaftEntry { index: entry.index.0, term: entry.term.0, ..RaftEntry::default() };
        raft.data = super::descriptor_of(entry);
        raft
    };
    let mut raft = RaftMessage {
        from: message.from.0,
        to: message.to.0,
        term: message.term.0,
        log_term: message.log_term.0,
        index: message.index.0,
        commit: message.commit.0,
        commit_term: message.commit_term.0,
        reject: message.reject,
        reject_hint: message.reject_hint.0,
        context: message.context.clone(),
        ..RaftMessage::default()
    };
    raft.set_msg_type(*kind);
    raft.entries = message.entries.iter().map(entry).collect::<Vec<_>>().into();
    if matches!(message.kind, MessageKind::ReadIndex | MessageKind::ReadIndexResponse) {
        let mut context = RaftEntry::default();
        context.data = std::mem::take(&mut raft.context);
        raft.entries = vec![context].into();
    }
    raft
}
