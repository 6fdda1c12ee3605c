//! Every message that crosses cores. Mail between two cores arrives in the order it was sent.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;

use super::copy::CopyEvent;
use super::start::marks::Mark;
use crate::auth::Rights;
use crate::base::answers::Reservation;
use crate::base::audit::{AuditSpan, SpanSum};
use crate::base::change::{HistoryFilter, HistoryWindow};
use crate::base::effect::Effect;
use crate::base::record::Record;
use crate::base::reject::Reject;
use crate::base::secret::Secret;
use crate::base::shared::RingIndex;
use crate::base::usage::{UsageQuery, UsageTable};
use crate::base::{ChangeId, CoreId, LeaseId, RaftIndex, Revision, ShardId, Term, Tick};
use crate::lease::SharedDeadline;
use crate::orderer::{Prepared, Proposal};
use crate::shard::eval::{DeletedRanges, GatheredKeys, ReadKey, ReadValue};
use crate::shard::mvcc::hash::{HashOf, HashedVersion};
use crate::shard::mvcc::run::{ShardAsk, ShardRun};
use crate::shard::pages::HeldPages;
use crate::shard::store::{LargeValue, LivePortion, OldVersions};
use crate::shard::wal::ChainPoint;
use crate::wire::auth::Caller;
use crate::wire::call::{CallId, InternalCall, PeerCall, Reply, ReplyTo, Request, SnapshotTicket};

/// Rights that a call's leases have to be held against, if any.
pub(super) type Guard = Option<Arc<Rights>>;

/// What came of work on a snapshot.
pub type Saved = Result<super::SaveReport, Reject>;

/// Where a call comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    /// Who gets the answer.
    pub reply_to: ReplyTo,
    /// The auth revision that let it in; 0: no permission was needed.
    pub access: u64,
}

impl Origin {
    /// An answer that waits until what it rests on is visible.
    #[must_use]
    pub fn prepared(self, reply: Reply) -> Prepared {
        Prepared { reply_to: self.reply_to, reply, pruned: None }
    }

    /// The call, if a client has made it on this core.
    #[must_use]
    pub fn call_on(self, core: CoreId) -> Option<CallId> {
        match self.reply_to {
            ReplyTo::Client { core: taker, call } if taker == core => Some(call),
            _ => None,
        }
    }
}

/// The simple token of a login, for other members.
#[derive(Clone, Debug)]
pub struct SharedToken {
    /// What the client shows.
    pub token: Secret,
    /// Whose it is.
    pub user: Arc<str>,
    /// The auth revision of the login.
    pub revision: u64,
    /// Milliseconds until it expires, if it is not new.
    pub left_ms: Option<u64>,
}

/// A read under way: the core that assembles it and its number there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadId {
    /// The core.
    pub core: CoreId,
    /// Its number.
    pub number: u64,
}

/// An operation over several shards, numbered by the coordinator.
pub type OperationId = u64;

/// What a shard is asked to read at a fixed revision.
#[derive(Clone, Debug)]
pub struct ReadAsk {
    /// The read that assembles the answer.
    pub id: ReadId,
    /// Position in the ring to have applied before reading.
    pub position: RingIndex,
    /// Revision that asks for the newest state read at.
    pub at: Revision,
    /// What to read.
    pub what: ReadWhat,
    /// Set when its client has left. The shard then answers that it has no room.
    pub is_gone: Option<Arc<AtomicBool>>,
}

/// The kinds of reads that shards carry out.
#[derive(Clone, Debug)]
pub enum ReadWhat {
    /// Keys, ranges and leases.
    Asks(Vec<ReadKey>),
    /// One shard's part of a Range, and whether the client could be answered page by page.
    Range(ShardAsk, bool),
    /// What a hash sums up.
    Hash(HashOf),
    /// The sum of a span for an audit.
    Audit(Box<AuditAsk>),
    /// Keys and bytes by prefix.
    Usage(UsageQuery),
    /// For a snapshot: records of keys after `after` that are live at a revision.
    Live {
        /// The revision.
        at: Revision,
        /// The last key that is known.
        after: Option<Bytes>,
    },
    /// For a snapshot: the old versions that changes have left.
    History {
        /// The compact revision that the snapshot holds.
        compact: Revision,
        /// After this place.
        after: ChangeId,
        /// Up to and including this revision.
        upto: Revision,
    },
    /// For a snapshot: values that `Live` has left out.
    LargeValues(Vec<LargeValue>),
}

/// What an audit sums up.
#[derive(Clone, Debug)]
pub struct AuditAsk {
    /// The span.
    pub span: AuditSpan,
    /// The keys are read at this revision.
    pub revision: Revision,
    /// The span ends early after about so much work. `None`: it is read whole.
    pub work_ns_max: Option<u64>,
}

/// A shard's share of a read.
#[derive(Clone, Debug)]
pub enum ReadShare {
    /// To `Asks`, in their order, with what the account of answers holds for it if it is much.
    Values(Vec<(ReadKey, ReadValue)>, Option<Arc<Reservation>>),
    /// To `Range`, with the same.
    Run(ShardRun, Option<Arc<Reservation>>),
    /// To `Asks` and `Range`: there is no room for all that was asked.
    NoRoom,
    /// To `Hash`: what counts, in order.
    Hash(Vec<HashedVersion>),
    /// To `Audit`.
    Audit(Box<SpanSum>),
    /// To `Usage`.
    Usage(Box<UsageTable>),
    /// To `Live`: the next versions.
    Live(LivePortion),
    /// To `LargeValues`: their versions.
    LargeValues(Vec<Arc<Record>>),
    /// To `History`: the next window of it.
    History(OldVersions),
}

/// The keys that each shard gathers for an operation before it is latched.
#[derive(Debug)]
pub struct GatherAsk {
    /// The ranges that the operation may delete.
    pub ranges: DeletedRanges,
    /// The leases that it ends, or puts keys on.
    pub leases: Vec<LeaseId>,
    /// The rights that have to cover the keys on these leases, if any.
    pub guard: Guard,
    /// A shard leaves out the remaining leases when it has found so many keys.
    pub lease_keys_max: usize,
}

/// What a latched shard has read for an operation.
#[derive(Debug, Default)]
pub struct LatchedShare {
    /// The answers to the asks.
    pub given: Vec<(ReadKey, ReadValue)>,
    /// The keys that it has gathered, with its first answer.
    pub gathered: Option<GatheredKeys>,
    /// What the account of answers holds for the ranges, if they are large.
    pub held: Option<Reservation>,
    /// That account is full, so the shard has not read all that was asked.
    pub lacks_room: bool,
    /// The writes in flight that all this depends on.
    pub rests: DependsOn,
}

/// The release of a latch: what the operation did to the shard.
#[derive(Clone, Debug, Default)]
pub struct Release {
    /// Its records on this shard, for the overlay.
    pub records: Vec<Arc<Record>>,
    /// The records were too many for the overlay, so the shard waits until it has applied this.
    pub awaits: Option<Revision>,
    /// What else it changed: leases that are gone, a compaction, an alarm.
    pub effects: Vec<Effect>,
}

/// What the keys of leases are read for.
#[derive(Clone, Debug)]
pub enum LeaseAsk {
    /// A TimeToLive.
    Left(LeaseLeft),
    /// A renewal, if the caller may write them.
    Renewal(LeaseId),
    /// A list of leases in the order of these deadlines, if the caller may read the keys.
    List(Vec<(Tick, LeaseId)>),
}

/// A lease as its table knows it, waiting for its keys.
#[derive(Clone, Copy, Debug)]
pub struct LeaseLeft {
    /// Its name.
    pub id: LeaseId,
    /// Seconds left.
    pub ttl_s: i64,
    /// The TTL as granted.
    pub granted_s: i64,
}

/// A question to a shard for watchers that are behind.
#[derive(Clone, Debug)]
pub struct CatchUp {
    /// The hub that asks.
    pub core: CoreId,
    /// Its number for the question.
    pub number: u64,
    /// What its watchers want.
    pub filter: Arc<HistoryFilter>,
    /// Changes after this place.
    pub after: ChangeId,
    /// Up to and including this revision.
    pub upto: Revision,
    /// Bytes after which the shard ends the window early.
    pub bytes_max: usize,
}

/// A call that only a leader can evaluate, on its way to where that is done.
#[derive(Clone, Debug)]
pub enum Submission {
    /// A write that concerns one shard alone.
    Write(Origin, ShardId, Request),
    /// What needs the coordinator or the lease table.
    Coordinate(Origin, Request),
    /// The same, if the rights cover the keys on its leases.
    Guarded(Origin, Arc<Rights>, Request),
    /// A question or a change about users and roles.
    Access(Origin, Caller, Request),
}

impl Submission {
    /// A write for the coordinator.
    pub(super) fn coordinated(origin: Origin, guard: &Guard, request: &Request) -> Submission {
        match guard.clone() {
            Some(rights) => Submission::Guarded(origin, rights, request.clone()),
            None => Submission::Coordinate(origin, request.clone()),
        }
    }

    /// The call.
    #[must_use]
    pub fn origin(&self) -> Origin {
        match self {
            Submission::Write(origin, ..)
            | Submission::Coordinate(origin, _)
            | Submission::Guarded(origin, ..)
            | Submission::Access(origin, ..) => *origin,
        }
    }

    /// What the call asks for.
    #[must_use]
    pub fn request(&self) -> &Request {
        match self {
            Submission::Write(.., request)
            | Submission::Coordinate(_, request)
            | Submission::Guarded(.., request)
            | Submission::Access(.., request) => request,
        }
    }
}

/// A message from one core to another, or to itself, by its receiver.
#[derive(Debug)]
pub enum Mail {
    /// To a shard of the core.
    Shard(ShardId, ToShard),
    /// To the core of the orderer.
    Orderer(ToOrderer),
    /// To the core itself.
    Core(ToCore),
}

/// Messages to a shard.
#[derive(Debug)]
pub enum ToShard {
    /// Evaluate a write that concerns this shard alone; the term in which it was sent.
    Evaluate(Term, Origin, Request),
    /// Read.
    Read(ReadAsk),
    /// Find these keys while writes go on, and keep them up to date until the operation's latch.
    Gather(OperationId, Arc<GatherAsk>),
    /// Stop evaluating, read these, wait for the release. Asked again of a shard that is latched
    /// already, it reads more.
    Latch(OperationId, Vec<ReadKey>),
    /// Take these effects and continue.
    Release(OperationId, Release),
    /// Read changes for a watcher that catches up.
    CatchUp(CatchUp),
    /// Forget what only reads below this revision could see.
    Prune(Revision),
    /// Make the page file as short as it can be, after one more checkpoint.
    Defragment,
    /// Free all the space that was pruned so far.
    Reclaim,
    /// What was frozen at this position is the state as of this entry: write it to pages.
    Checkpoint(RingIndex, ChainPoint),
    /// The same, and its pages stay where they are until the next message.
    HoldCheckpoint(RingIndex, ChainPoint),
    /// They need not any more.
    LetPagesGo,
    /// Write no pages for now, or go on.
    PauseCheckpoint(bool),
}

/// Messages to the orderer's core.
#[derive(Debug)]
pub enum ToOrderer {
    /// Evaluate what concerns several shards, or the lease table.
    Submit(Submission),
    /// Say when a round that begins from now on has ended: the core, and its own number.
    Confirm(CoreId, u64),
    /// The answer to a call that another member has forwarded.
    AnswerPeer(PeerCall, Reply),
    /// The answer to a call of this member itself.
    AnswerInternal(InternalCall, Reply),
    /// Give the token of a login to the other members, then to its client.
    ShareToken(Origin, SharedToken),
    /// A call of another member was not evaluated before the term ended.
    ReturnToPeer(PeerCall),
    /// Answer a question that any member can answer by itself.
    Ask(Origin, Request),
    /// An evaluated operation.
    Propose(Proposal),
    /// A write has met the quota while no alarm was on.
    NoSpace(Submission),
    /// The shard has gathered the keys of an operation, and is ready for its latch.
    Gathered(OperationId),
    /// The shard is latched, and this is what it read.
    Latched(OperationId, Box<LatchedShare>),
    /// The core evaluates nothing of the term that has ended.
    Closed(CoreId),
    /// No read of the core holds history below this revision any more.
    ReadersReleased(CoreId, Revision),
    /// The shard has forgotten what only reads below this revision could see.
    Pruned(ShardId, Revision),
    /// A shard has ended a checkpoint.
    Checkpointed {
        /// The shard.
        shard: ShardId,
        /// The shard needs the log only after this entry.
        index: RaftIndex,
        /// Bytes of the pages that it wrote.
        written_bytes: u64,
    },
    /// That checkpoint is held, with these pages.
    Holds(Box<HeldPages>),
    /// A checkpoint is due, however little was written. A shard's memory is full, or its file much
    /// longer than it need be.
    WantsCheckpoint,
    /// A client wants the page files to be as short as they can be.
    Defragment(Origin),
    /// That of this shard is.
    Defragmented(ShardId),
    /// The shard has freed all that it was asked to reclaim.
    Reclaimed(ShardId),
    /// A record of this revision did not follow its key's last version.
    Mismatch(Revision),
    /// The sum of a span for an audit. `None`: a compaction has taken a part of it.
    Audited(Option<Box<SpanSum>>),
    /// A page found no space, so the alarm is due.
    DiskFull,
    /// A snapshot is short of disk space. The log and the pages still have some.
    SnapshotNeedsSpace,
    /// A client wants the next part of a snapshot.
    Snapshot(Origin, Arc<SnapshotTicket>),
    /// The thread that writes snapshots has done what it was asked for the snapshot of this number.
    Saved(u64, Saved),
    /// The pass of this number has gone on, or has ended.
    Copy(u64, Box<CopyEvent>),
    /// A mark is durable, or it could not be written.
    Marked(Box<Mark>, Result<(), String>),
}

/// Messages to a core as such.
#[derive(Debug)]
pub enum ToCore {
    /// Answers to calls that it took.
    Answers(Vec<(CallId, Reply)>),
    /// A term of this member is open: shards may evaluate.
    Open(Term),
    /// The term has ended: shards evaluate nothing more of it.
    Close(Term),
    /// Another member leads, or none is known to.
    Follow(bool),
    /// A call of this core was not evaluated: the term that has ended, if one of this member did.
    Returned(Option<Term>, Submission),
    /// The round of this number has ended: the reads that wait for it may begin.
    Confirmed(u64),
    /// A shard's share of a read that this core assembles.
    Share(ReadId, ShardId, ReadShare),
    /// To the hub: changes of a shard, or the compact revision that has passed their start.
    HistoryWindow(u64, ShardId, Result<HistoryWindow, Revision>),
    /// Say when no read below this revision is held any more.
    ReleaseReaders(Revision),
    /// Read the keys of leases, for a caller with these rights.
    LeaseKeys(Origin, LeaseAsk, Guard),
    /// The lease was kept alive through this core. With this it can do so by itself.
    SharedDeadline(LeaseId, Arc<SharedDeadline>),
    /// Answer with the HashKV at a revision.
    Hash(Origin, Revision),
    /// Sum up a span for an audit, and tell the orderer.
    Audit(Box<AuditAsk>),
    /// Wakes the core, so that it reads the committed and the visible position again.
    Ring,
}

/// The writes in flight that a result depends on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DependsOn {
    /// Whether anything read was in flight, numbered or not.
    pub in_flight: bool,
    /// The highest revision in flight among what was read.
    pub revision: Revision,
}

impl DependsOn {
    /// Rests on what is in flight, up to a revision.
    #[must_use]
    pub fn on(revision: Revision) -> DependsOn {
        DependsOn { in_flight: true, revision }
    }

    /// Whether an answer that changes nothing may leave at once. With other members a round has to
    /// prove first that this state is the newest.
    #[must_use]
    pub fn is_settled(self, is_alone: bool) -> bool {
        !self.in_flight && is_alone
    }

    /// Rests on either.
    #[must_use]
    pub fn and(self, other: DependsOn) -> DependsOn {
        DependsOn {
            in_flight: self.in_flight || other.in_flight,
            revision: self.revision.max(other.revision),
        }
    }
}
