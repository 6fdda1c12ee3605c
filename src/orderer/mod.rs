//! The member's part in the raft group: puts all writes into one order.
//!
//! Invariants:
//! - The log is sorted by revision, without gaps.
//! - A batch carries its term and the revision before its first one.
//! - Nothing is committed before it is durable on a quorum, and handed out before it is durable on
//!   this member.
//! - An operation that spans several entries takes effect with the last one.
//! - An answer of an entry that another one replaced waits until that entry can no longer commit.
//!
//! Must not: read a record's payload or a clock.
//!
//! Tests: here and in the files below; tests/sim/member.rs.

mod descriptor;
mod digests;
mod driver;
mod election;
mod guard;
mod message;
mod proposals;
mod revisions;
mod sequencer;
mod tail;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use crate::base::batch::{Batch, Effects, Placed, ShardSet};
use crate::base::canary::{Canary, is_planted};
use crate::base::crc::crc32c;
use crate::base::effect::Effect;
use crate::base::limits::{ENTRY_BYTES_MAX, ENTRY_EFFECTS_MAX};
use crate::base::log::{Entry, HardState, Unwritten};
use crate::base::members::Members;
use crate::base::record::Malformed;
use crate::base::reject::Reject;
use crate::base::{MemberId, RaftIndex, Revision, ShardId, Term};
use crate::wire::call::{Reply, ReplyTo};

pub use descriptor::Descriptor;
pub use digests::{LogDigests, LogPoint, MILESTONES_MAX, proven_equal};
pub use guard::{Fork, RAFT_NUMBER_MAX};
pub use message::{Message, MessageKind};
pub use proposals::{EntryDraft, Proposals};
pub use sequencer::{LogOrder, Proposal};

use driver::{Driver, Fetched};
use guard::Contradiction;
use revisions::RevisionCursor;
use tail::{EntryAnswers, EntryBody, Tail, TailEntry};

/// Messages that wait for the disk. Further ones are dropped, and raft sends them again.
const INCOMING_MAX: usize = 256;
/// Committed batches that wait for slow shards. Then appends are dropped.
const UNPUBLISHED_MAX: usize = 1_024;

/// An answer that leaves when everything before it is visible.
#[derive(Debug)]
pub struct Prepared {
    /// Who gets it.
    pub reply_to: ReplyTo,
    /// The answer.
    pub reply: Reply,
    /// It waits further, until every shard has pruned its history up to here.
    pub pruned: Option<Revision>,
}

/// A committed batch and the answers that rest on it.
#[derive(Debug)]
pub struct Committed {
    /// The batch, complete.
    pub batch: Arc<Batch>,
    /// Released when the batch is visible.
    pub answers: Vec<Prepared>,
    /// Room in the queue to be given back then.
    pub credit: usize,
}

/// What the group has brought about. The owner takes it out.
#[derive(Debug, Default)]
pub struct OrdererOutput {
    /// Committed batches, in order.
    pub committed: VecDeque<Committed>,
    /// Refusals of calls whose operations never take effect.
    pub refused: Vec<Prepared>,
    /// Room in the queue that they took.
    pub credit: usize,
    /// Messages to other members.
    pub messages: Vec<Message>,
    /// Rounds that the leader has confirmed, by context, and what it had committed.
    pub confirmed: Vec<(u64, RaftIndex)>,
    /// The log of another member has forked. No message is taken until the owner has seen this.
    pub fork: Option<Fork>,
    /// A committed entry that cannot be applied. Neither it nor any later one is handed out.
    pub invalid_entry: Option<(RaftIndex, Malformed)>,
    /// This member has acknowledged entries that its log no longer holds.
    pub has_forgotten: bool,
    /// Members that lack entries which the tail no longer has.
    pub out_of_reach: Vec<MemberId>,
}

impl OrdererOutput {
    /// Refuses calls: the leader that evaluated them leads no more.
    pub fn refuse(&mut self, answers: impl IntoIterator<Item = Prepared>) {
        let refused = answers.into_iter().map(|prepared| Prepared {
            reply: Err(Reject::LeaderChanged),
            pruned: None,
            ..prepared
        });
        self.refused.extend(refused);
    }
}

/// How large entries get.
#[derive(Clone, Copy, Debug)]
pub struct EntrySizes {
    /// Bytes of effects.
    pub entry_bytes_max: usize,
    /// Their number.
    pub entry_effects_max: usize,
}

impl Default for EntrySizes {
    fn default() -> EntrySizes {
        EntrySizes { entry_bytes_max: ENTRY_BYTES_MAX, entry_effects_max: ENTRY_EFFECTS_MAX }
    }
}

/// How this member takes part.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// This member's ID; not 0.
    pub member: MemberId,
    /// All voters, this member among them.
    pub voters: Vec<MemberId>,
    /// Members that follow without a vote.
    pub learners: Vec<MemberId>,
    /// Ticks without a leader until an election.
    pub election_ticks: usize,
    /// Ticks between heartbeats.
    pub heartbeat_ticks: usize,
    /// All shards of this member.
    pub shards: ShardSet,
    /// Bytes of applied entries that are kept for other members.
    pub tail_bytes: usize,
    /// Bytes of entries beyond these that wait for a slow disk. Then appends are dropped.
    pub excess_bytes: usize,
    /// Seed of the times between elections.
    pub seed: u64,
}

/// What the log's first entry follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base {
    /// Index of the last entry that the shards hold already.
    pub index: RaftIndex,
    /// Its term.
    pub term: Term,
    /// The store's revision after it.
    pub revision: Revision,
    /// The digests of the log up to that entry or a later one, if they are known.
    pub digests: Option<LogDigests>,
}

impl Base {
    /// Of a log that holds everything.
    pub const START: Base =
        Base { index: RaftIndex(0), term: Term(0), revision: Revision::EMPTY, digests: None };
}

/// Builds batches of committed entries.
#[derive(Debug)]
struct Assembly {
    /// Effects of an operation whose last entry is not committed yet.
    unfinished: Effects,
    cursor: RevisionCursor,
    shards: ShardSet,
}

/// Names the shard of a key.
type ShardOf = Box<dyn Fn(&[u8]) -> ShardId>;

/// The group's member.
pub struct Orderer {
    driver: Driver,
    assembly: Assembly,
    digests: LogDigests,
    place: ShardOf,
    /// Messages that replace entries, and those after them, wait until raft is settled.
    incoming: VecDeque<Message>,
    /// Answers of replaced entries, each with its entry's term, by index.
    replaced: BTreeMap<RaftIndex, Vec<(Term, Vec<Prepared>)>>,
    /// The last entry that was handed out as committed.
    committed: RaftIndex,
    /// Empty but during `fetch`, which fills it again and again.
    fetched: Fetched,
    /// Bytes of entries that are kept for other members, once there are any.
    tail_bytes: usize,
    excess_bytes: usize,
}

impl std::fmt::Debug for Orderer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Orderer({:?}, committed up to {})", self.driver, self.committed)
    }
}

impl Orderer {
    /// A member over what recovery found: entries after a base, the store's revision there.
    /// `place` names the shard of a key.
    ///
    /// # Errors
    /// [`Malformed`] if an entry cannot be decoded, if the committed entries are not sorted by
    /// revision, or if raft cannot start from this state.
    pub fn recover(
        config: &GroupConfig,
        hard_state: HardState,
        base: Base,
        entries: Vec<Entry>,
        place: impl Fn(&[u8]) -> ShardId + 'static,
    ) -> Result<Orderer, Malformed> {
        let place: ShardOf = Box::new(place);
        let logged = entries.into_iter().map(|entry| logged_of(entry, &place));
        let mut logged = logged.collect::<Result<VecDeque<TailEntry>, Malformed>>()?;
        let unknown = LogPoint::unknown(base.index, base.term);
        let digests = base.digests.unwrap_or_else(|| LogDigests::new(unknown));
        let first = digests.at(base.index).unwrap_or(unknown);
        logged.iter_mut().fold(first, |before, next| {
            next.point = before.then(&next.entry);
            next.point.digest = digests.at(next.entry.index).unwrap_or(next.point).digest;
            next.point
        });
        let cursor = RevisionCursor::new(base.revision);
        let mut replayed = cursor;
        for committed in logged.iter().take_while(|one| one.entry.index <= hard_state.commit) {
            replayed.advance(&committed.body)?;
        }
        let is_alone = config.voters.len() + config.learners.len() == 1;
        let kept_bytes_max = if is_alone { 0 } else { config.tail_bytes };
        let tail = Tail::new(first, logged, kept_bytes_max);
        let assembly = Assembly { unfinished: Effects::default(), cursor, shards: config.shards };
        Ok(Orderer {
            driver: Driver::new(config, hard_state, tail)?,
            assembly,
            digests,
            place,
            incoming: VecDeque::new(),
            replaced: BTreeMap::new(),
            committed: base.index,
            fetched: Fetched::default(),
            tail_bytes: config.tail_bytes,
            excess_bytes: config.excess_bytes,
        })
    }

    /// The members have changed. Called for each committed change, in order.
    ///
    /// # Errors
    /// Returns [`Malformed`] if the change leaves no voter.
    pub fn set_members(&mut self, members: &Members) -> Result<(), Malformed> {
        self.driver.set_members(members.voters().collect(), members.learners().collect())?;
        let kept_bytes_max = if members.len() > 1 { self.tail_bytes } else { 0 };
        self.driver.tail_mut().keep(kept_bytes_max);
        Ok(())
    }

    /// Changes [`GroupConfig::tail_bytes`] and [`GroupConfig::excess_bytes`].
    pub fn resize(&mut self, tail_bytes: usize, excess_bytes: usize) {
        (self.tail_bytes, self.excess_bytes) = (tail_bytes, excess_bytes);
        self.driver.tail_mut().resize(tail_bytes);
    }

    /// Entries up to this one are old, and need not stay in memory for other members.
    pub fn expire(&mut self, upto: RaftIndex) {
        self.driver.tail_mut().expire(upto);
    }

    /// Bytes of the entries that are in memory for other members.
    #[must_use]
    pub fn kept_bytes(&self) -> usize {
        self.driver.tail().kept_bytes()
    }

    /// Whether this member leads and another one has nearly all of its log.
    #[must_use]
    pub fn is_in_sync(&self, member: MemberId) -> bool {
        self.driver.is_in_sync(member)
    }

    /// Hands out what recovery found to be committed. No term begins, and no entry is made.
    pub fn replay(&mut self, out: &mut OrdererOutput) {
        self.fetch(None, out);
    }

    // --- raft -----------------------------------------------------------------------------

    /// Starts an election. A lone voter wins it at once.
    pub fn campaign(&mut self, out: &mut OrdererOutput) {
        self.driver.campaign();
        self.fetch(None, out);
    }

    /// One tick of raft's clock.
    pub fn tick(&mut self, out: &mut OrdererOutput) {
        self.driver.tick();
        self.fetch(None, out);
    }

    /// Starts an election if its time has come, or if the leader has handed over to this member.
    /// `is_leader_gone`: no connection to the leader is left, so the timeout need not pass.
    pub fn campaign_if_due(&mut self, is_leader_gone: bool, out: &mut OrdererOutput) {
        // Until it has applied what is committed, this member does not know who votes.
        let has_applied = out.committed.is_empty() && self.committed == self.commit_index();
        if has_applied && self.driver.campaign_if_due(is_leader_gone) {
            self.fetch(None, out);
        }
    }

    /// The last entry that is committed and durable here.
    #[must_use]
    pub fn handed_out(&self) -> RaftIndex {
        self.committed
    }

    /// Tells the leader how far this member is. The leader looks for the place where the logs agree
    /// in its own log, and finds none if this member has copied a newer store.
    pub fn acknowledge_committed(&mut self, out: &mut OrdererOutput) {
        assert!(self.leader().is_some(), "there is no leader to send an acknowledgement to");
        out.messages.push(self.driver.acknowledgement(self.committed));
    }

    /// The last entry that a member has acknowledged to this leader. `None`: it is no member.
    #[must_use]
    pub fn matched(&self, member: MemberId) -> Option<RaftIndex> {
        self.driver.matched(member)
    }

    /// The term of an entry in memory, or of the one before them.
    #[must_use]
    pub fn term_of(&self, index: RaftIndex) -> Option<Term> {
        self.driver.tail().term(index)
    }

    /// An append of this leader that raft has not made: committed entries after this one.
    #[must_use]
    pub fn append(&self, to: MemberId, after: (RaftIndex, Term), entries: Vec<Entry>) -> Message {
        self.driver.append(to, after, entries)
    }

    /// Raft sends a member no entries while it gets such appends. Raft would send all that it has
    /// at once, which is more than a link queues.
    pub fn pause_appends(&mut self, member: MemberId) {
        self.driver.pause_appends(member);
    }

    /// Ends that pause. Entries up to `sent` are on their way; `None`: that is not known.
    pub fn resume_appends(
        &mut self,
        member: MemberId,
        sent: Option<RaftIndex>,
        out: &mut OrdererOutput,
    ) {
        self.driver.resume_appends(member, sent);
        self.fetch(None, out);
    }

    /// Tells the one of these members that has most of the log to ask for votes, and gives up the
    /// lead. Entries that the member lacks may be lost.
    pub fn abdicate(&mut self, candidates: &[MemberId], out: &mut OrdererOutput) {
        out.messages.extend(self.driver.timeout_now(candidates));
        self.step_down(out);
    }

    /// What was sent to a member may be lost.
    pub fn unreachable(&mut self, member: MemberId) {
        self.driver.unreachable(member);
    }

    /// Takes a message of another member.
    pub fn receive(&mut self, message: Message, out: &mut OrdererOutput) {
        let is_behind = out.committed.len() > UNPUBLISHED_MAX
            || !self.driver.is_settled() && self.driver.tail().excess_bytes() > self.excess_bytes;
        if self.incoming.len() >= INCOMING_MAX || is_behind && message.kind == MessageKind::Append {
            return;
        }
        self.incoming.push_back(message);
        self.step(out);
    }

    /// Asks whether the leader leads, and what it has committed. Raft may drop the question.
    pub fn read_index(&mut self, context: u64, out: &mut OrdererOutput) {
        self.driver.read_index(context);
        self.fetch(None, out);
    }

    /// Lets the one of these members take over that has most of the log.
    pub fn hand_over(&mut self, candidates: &[MemberId], out: &mut OrdererOutput) {
        self.driver.hand_over(candidates);
        self.fetch(None, out);
    }

    /// The last entry that is no longer kept for others.
    #[must_use]
    pub fn base(&self) -> RaftIndex {
        self.driver.tail().unsendable()
    }

    /// Whether this member has ever voted.
    #[must_use]
    pub fn has_voted(&self) -> bool {
        // A higher term has erased the vote of a lower one.
        let hard_state = self.driver.hard_state();
        hard_state.vote != 0 || hard_state.term > Term(1)
    }

    /// Forgets what another member has acknowledged: it may have lost it.
    pub fn forget(&mut self, member: MemberId) {
        self.driver.forget(member);
    }

    /// Takes part from a leader's term on, as if this member had voted for it.
    pub fn join(&mut self, term: Term, leader: MemberId, out: &mut OrdererOutput) {
        self.driver.join(term, leader);
        self.fetch(None, out);
    }

    /// Gives up the lead, in the same term. Another election follows.
    pub fn step_down(&mut self, out: &mut OrdererOutput) {
        self.driver.step_down();
        self.fetch(None, out);
    }

    /// The log is durable here up to `index`, and this hard state is.
    pub fn persisted(&mut self, index: RaftIndex, hard_state: &HardState, out: &mut OrdererOutput) {
        if !self.driver.is_settled() {
            self.driver.persisted(index, hard_state, &mut out.messages);
            self.fetch(None, out);
        }
        self.step(out);
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.driver.term()
    }

    /// The leader, if one is known.
    #[must_use]
    pub fn leader(&self) -> Option<MemberId> {
        self.driver.leader()
    }

    /// The term that this member leads, if it does.
    #[must_use]
    pub fn leading(&self) -> Option<Term> {
        self.driver.leading()
    }

    /// Whether this member is the only voter.
    #[must_use]
    pub fn is_lone(&self) -> bool {
        self.driver.is_lone()
    }

    /// The newest index in the log.
    #[must_use]
    pub fn last_index(&self) -> RaftIndex {
        self.driver.last_index()
    }

    /// The newest index that raft knows to be committed.
    #[must_use]
    pub fn commit_index(&self) -> RaftIndex {
        self.driver.committed_index()
    }

    /// What has to be durable beside the entries.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.driver.hard_state()
    }

    /// Entries that wait for the disk.
    pub fn unwritten(&mut self) -> &mut dyn Unwritten {
        self.driver.tail_mut()
    }

    /// Whether an entry waits for the disk.
    #[must_use]
    pub fn has_unwritten(&self) -> bool {
        self.driver.tail().peek().is_some()
    }

    /// Entries in the log that are not committed.
    #[must_use]
    pub fn uncommitted(&self) -> usize {
        let count = self.driver.tail().last().0.0 - self.committed.0;
        usize::try_from(count).unwrap_or(usize::MAX)
    }

    /// The last entry that was handed out, if it belongs to a large operation that goes on. None of
    /// that can be applied before its end.
    #[must_use]
    pub fn within_large_operation(&self) -> Option<RaftIndex> {
        (self.assembly.unfinished.len() > ENTRY_EFFECTS_MAX).then_some(self.committed)
    }

    /// Replaced entries whose answers wait for what commits in their place.
    #[must_use]
    pub fn replaced(&self) -> usize {
        self.replaced.len()
    }

    // --- digests --------------------------------------------------------------------------

    /// What this member remembers of its committed entries.
    #[must_use]
    pub fn digests(&self) -> &LogDigests {
        &self.digests
    }

    /// The same, to note where the other members are.
    pub fn digests_mut(&mut self) -> &mut LogDigests {
        &mut self.digests
    }

    /// An entry of the log, committed or not, if it is in memory or its digest is kept.
    #[must_use]
    pub fn point(&self, index: RaftIndex) -> Option<LogPoint> {
        self.driver.tail().point(index).or_else(|| self.digests.at(index))
    }

    /// The effects of the entries that are not known to be committed, in order.
    pub fn uncommitted_effects(&self) -> impl Iterator<Item = &Effect> {
        let tail = self.driver.tail();
        let entries = (self.committed.0 + 1..).map_while(|index| tail.get(RaftIndex(index)));
        let effects = entries.flat_map(|logged| match &logged.body {
            EntryBody::Effects { effects, .. } => &effects[..],
            EntryBody::Void => &[],
        });
        effects.map(|placed| &placed.effect)
    }

    /// Whether the log of a member that has committed this entry has forked from this one.
    #[must_use]
    pub fn contradicts(&self, committed: LogPoint) -> bool {
        self.digests.contradicts(committed) || self.differs_at(committed)
    }

    /// Whether this log has another entry of the same index and term.
    #[must_use]
    pub fn differs_at(&self, theirs: LogPoint) -> bool {
        self.point(theirs.index).is_some_and(|own| own.differs_from(theirs))
    }

    /// Gives a message the digest of the entry that it names, unless that entry may have been
    /// replaced since the message was made.
    pub fn add_digest(&self, message: &mut Message) {
        let is_named = |own: &LogPoint| match message.kind {
            MessageKind::Append | MessageKind::Vote | MessageKind::PreVote => {
                own.term == message.log_term
            }
            MessageKind::AppendResponse => !message.reject && message.term == self.term(),
            _ => false,
        };
        message.digest = self.point(message.index).filter(is_named).map_or(0, |own| own.digest);
    }

    // --- a term of this member ------------------------------------------------------------

    /// Appends an entry to the log.
    ///
    /// # Errors
    /// Raft takes none now: the same entry has to be offered again.
    pub fn propose(
        &mut self,
        draft: EntryDraft,
        out: &mut OrdererOutput,
    ) -> Result<(), EntryDraft> {
        let EntryDraft { before, last, more, effects, answers, unchanged, credit } = draft;
        assert!(before <= last, "an entry goes back from revision {before} to {last}");
        assert!(before >= self.assembly.cursor.revision(), "an entry reuses committed revisions");
        let term = self.driver.term();
        let count = u32::try_from(effects.len()).expect("bounded by the sizes of entries");
        let descriptor = Descriptor { term, before, last, more, count }.encode();
        if !self.driver.propose(&descriptor) {
            return Err(EntryDraft { before, last, more, effects, answers, unchanged, credit });
        }
        let mut chunks = Vec::with_capacity(effects.len() + 1);
        chunks.push((descriptor.clone(), crc32c(&descriptor)));
        chunks.extend(effects.iter().map(|placed| placed.effect.log()));
        let logged = TailEntry {
            entry: Entry { index: self.driver.last_index(), term, chunks },
            descriptor,
            point: LogPoint::default(),
            body: EntryBody::Effects { before, last, more, effects },
            answers: EntryAnswers { written: answers, unchanged, credit },
        };
        self.fetch(Some(logged), out);
        Ok(())
    }

    /// Has answers that change nothing wait for the newest entry that is not committed. They come
    /// back if there is none.
    pub fn attach(&mut self, unchanged: Vec<Prepared>) -> Vec<Prepared> {
        let last = self.driver.tail().last().0;
        if last == self.committed {
            return unchanged;
        }
        let newest = self.driver.tail_mut().get_mut(last).expect("the last entry is there");
        newest.answers.unchanged.extend(unchanged);
        Vec::new()
    }

    /// The term has ended. Answers that changed nothing rest on a state that others may have moved
    /// on from.
    pub fn abandon_unchanged(&mut self, out: &mut OrdererOutput) {
        for logged in self.driver.tail_mut().after(self.committed) {
            out.refuse(std::mem::take(&mut logged.answers.unchanged));
        }
    }

    // --- within ---------------------------------------------------------------------------

    /// Gives raft the messages that came in. One that replaces entries waits until everything that
    /// raft handed out is durable, and so do those after it: an acknowledgement would speak of
    /// entries that are gone.
    fn step(&mut self, out: &mut OrdererOutput) {
        while let Some(message) = self.incoming.front() {
            if !self.driver.is_settled() && self.replaces(message) {
                return;
            }
            let Some(message) = self.incoming.pop_front() else { return };
            match self.driver.contradiction(&message, &self.digests) {
                None if out.fork.is_none() => {
                    self.driver.step(&message);
                    self.fetch_from(message.entries, out);
                }
                None | Some(Contradiction::Stale | Contradiction::BeyondLog) => {}
                Some(Contradiction::Forgotten) => out.has_forgotten = true,
                Some(Contradiction::Forked(fork)) => {
                    self.incoming.retain(|later| later.from != fork.member);
                    out.fork.get_or_insert(fork);
                }
            }
        }
    }

    fn replaces(&self, message: &Message) -> bool {
        let tail = self.driver.tail();
        let differs = |entry: &Entry| tail.term(entry.index).is_some_and(|term| term != entry.term);
        message.entries.iter().any(differs)
    }

    fn fetch(&mut self, own: Option<TailEntry>, out: &mut OrdererOutput) {
        let mut own = own;
        self.fetch_with(
            &mut |index, term| {
                // Raft's own entry, the first of its term, has no payload.
                let own = own.take_if(|own| own.entry.index == index);
                own.unwrap_or_else(|| TailEntry::void(index, term))
            },
            out,
        );
        assert!(own.is_none(), "raft took a proposal and did not hand it out");
    }

    fn fetch_from(&mut self, entries: Vec<Entry>, out: &mut OrdererOutput) {
        let mut entries: BTreeMap<RaftIndex, Entry> =
            entries.into_iter().map(|entry| (entry.index, entry)).collect();
        let place = std::mem::replace(&mut self.place, Box::new(|_| ShardId(0)));
        self.fetch_with(
            &mut |index, term| match entries.remove(&index) {
                Some(entry) => {
                    logged_of(entry, &place).expect("a message was checked when it came")
                }
                None => TailEntry::void(index, term),
            },
            out,
        );
        self.place = place;
    }

    /// Takes from raft what is ready.
    fn fetch_with(
        &mut self,
        logged: &mut dyn FnMut(RaftIndex, Term) -> TailEntry,
        out: &mut OrdererOutput,
    ) {
        let mut fetched = std::mem::take(&mut self.fetched);
        self.driver.fetch(logged, &mut fetched);
        out.messages.append(&mut fetched.messages);
        out.confirmed.append(&mut fetched.confirmed);
        out.out_of_reach.append(&mut fetched.out_of_reach);
        for TailEntry { entry, answers, .. } in fetched.replaced.drain(..) {
            assert!(entry.index > self.committed, "committed entry {} was replaced", entry.index);
            out.refuse(answers.unchanged);
            out.credit += answers.credit;
            if is_planted(Canary::ReplacedEntryRefusedEarly) {
                out.refuse(answers.written);
            } else if !answers.written.is_empty() {
                let there = self.replaced.entry(entry.index).or_default();
                there.push((entry.term, answers.written));
            }
        }
        let newest = fetched.committed.last().copied();
        for (index, term) in fetched.committed.drain(..) {
            self.commit(index, term, out);
        }
        if let Some((index, _)) = newest {
            self.driver.applied(index);
        }
        self.fetched = fetched;
    }

    fn commit(&mut self, index: RaftIndex, term: Term, out: &mut OrdererOutput) {
        assert_eq!(index, self.committed.next(), "raft committed out of order");
        assert!(self.driver.tail().is_written(index), "entry {index} is handed out unwritten");
        let logged = self.driver.tail_mut().get_mut(index);
        let logged = logged.expect("raft committed an entry that it was not given");
        assert_eq!(logged.entry.term, term, "raft committed another entry at {index}");
        self.digests.push(logged.point);
        let body = std::mem::take(&mut logged.body);
        let EntryAnswers { written, unchanged, credit } = std::mem::take(&mut logged.answers);
        let mut answers = written;
        let continues = matches!(body, EntryBody::Effects { more: true, .. });
        assert!(
            !continues || answers.is_empty() && unchanged.is_empty(),
            "an operation was answered before its last entry"
        );
        for (of, waited) in self.replaced.remove(&index).unwrap_or_default() {
            // The very entry may have come back.
            let has_committed = of == term || is_planted(Canary::ReplacedEntryAnswered);
            if has_committed { answers.extend(waited) } else { out.refuse(waited) }
        }
        // No entry of an earlier term can follow this one.
        self.replaced.retain(|_, waiting| {
            waiting.extract_if(.., |(of, _)| *of < term).for_each(|(_, lost)| out.refuse(lost));
            !waiting.is_empty()
        });
        answers.extend(unchanged);
        self.committed = index;
        if out.invalid_entry.is_some() {
            return;
        }
        match self.assembly.take(index, term, body) {
            Ok(Some(batch)) => {
                out.committed.push_back(Committed { batch: Arc::new(batch), answers, credit });
            }
            Ok(None) => {}
            Err(what) => out.invalid_entry = Some((index, what)),
        }
    }
}

impl Assembly {
    /// Takes a committed entry. Returns a batch if its operation is complete.
    fn take(
        &mut self,
        index: RaftIndex,
        term: Term,
        body: EntryBody,
    ) -> Result<Option<Batch>, Malformed> {
        let before = self.cursor.revision();
        self.cursor.advance(&body)?;
        let effects = match body {
            EntryBody::Void => {
                // A new term voids the unfinished operation of the old one.
                if !is_planted(Canary::VoidOperationKept) {
                    self.unfinished = Effects::default();
                }
                Effects::default()
            }
            EntryBody::Effects { more, effects, .. } => {
                self.unfinished.push(effects, more);
                if more {
                    return Ok(None);
                }
                std::mem::take(&mut self.unfinished)
            }
        };
        Ok(Some(Batch::new((index, term), (before, self.cursor.revision()), effects, self.shards)))
    }
}

impl TailEntry {
    fn void(index: RaftIndex, term: Term) -> TailEntry {
        let entry = Entry { index, term, chunks: Vec::new() };
        TailEntry { entry, ..TailEntry::default() }
    }
}

/// What raft holds of an entry.
fn descriptor_of(entry: &Entry) -> Bytes {
    entry.chunks.first().map(|(bytes, _)| bytes.clone()).unwrap_or_default()
}

fn logged_of(entry: Entry, place: &dyn Fn(&[u8]) -> ShardId) -> Result<TailEntry, Malformed> {
    let body = decode_body(&entry, place)?;
    let descriptor = descriptor_of(&entry);
    Ok(TailEntry { entry, descriptor, body, ..TailEntry::default() })
}

fn decode_body(entry: &Entry, place: &dyn Fn(&[u8]) -> ShardId) -> Result<EntryBody, Malformed> {
    let Some(((head, _), rest)) = entry.chunks.split_first() else { return Ok(EntryBody::Void) };
    let descriptor = Descriptor::decode(head)?;
    if descriptor.term != entry.term {
        return Ok(EntryBody::Void);
    }
    if descriptor.count as usize != rest.len() {
        return Err(Malformed("an entry whose effects are not as many as it says"));
    }
    let mut effects = Vec::with_capacity(rest.len());
    for (chunk, _) in rest {
        effects.push(placed(Effect::decode(chunk.clone())?, place));
    }
    let Descriptor { before, last, more, .. } = descriptor;
    Ok(EntryBody::Effects { before, last, more, effects })
}

/// An effect with the shard it concerns.
pub fn placed(effect: Effect, place: impl Fn(&[u8]) -> ShardId) -> Placed {
    let shard = match &effect {
        Effect::Record(record) => Some(place(record.key())),
        _ => None,
    };
    Placed::new(shard, effect)
}

#[cfg(test)]
mod tests;
