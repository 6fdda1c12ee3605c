//! Planted bugs: each is one line of the server that a test switches on, to show that the simulator
//! would find it.
//!
//! They exist only in builds with debug assertions. Elsewhere the compiler removes them.

use std::cell::Cell;
use std::sync::Arc;

use super::record::{PutFields, Record};

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Canary {
    /// Writes are acknowledged before they are on disk.
    AcknowledgedBeforeSync,
    /// A superblock is written before its pages are durable.
    SuperblockBeforePages,
    /// The log is released when a checkpoint begins, not when it is durable.
    LogReleasedEarly,
    /// An operation that a change of term has voided takes effect with the next one.
    VoidOperationKept,
    /// A segment of the log is used under a new name that is not durable.
    DirectoryNotSynced,
    /// What one shard has not applied is visible.
    VisibleBeforeLastShard,
    /// A lease expires though it was renewed while its shards were latched.
    ExpiryUnchecked,
    /// Keys that were gathered without the latch are not checked against the writes in flight.
    GatheredKeysUnchecked,
    /// Reads of one key do not look at the patch of its leaf.
    PatchIgnored,
    /// A start believes the commit index of a torn frame.
    TornCommitBelieved,
    /// A member acknowledges entries that are not on its disk.
    AcknowledgementOvertakesEntry,
    /// A member gives its vote before that is on its disk.
    VoteBeforeDurable,
    /// The client of an entry that another one replaced is told that it took effect.
    ReplacedEntryAnswered,
    /// The client of a replaced entry is refused before another entry commits in its place.
    ReplacedEntryRefusedEarly,
    /// An append without entries takes the connection for short messages.
    EmptyAppendOvertakes,
    /// A member counts the voters before it has applied its log.
    VotersOfCheckpoint,
    /// Rights let calls in before they are committed.
    DecidedRightsLetIn,
    /// The rights from before a round let its read in.
    RightsBeforeRound,
    /// The answer to an earlier round ends a later one.
    OldAnswerEndsRound,
    /// An answer that changes nothing waits for no round.
    UnchangedWithoutRound,
    /// A leader reads without a round.
    LeaderReadsWithoutRound,
    /// A follower's question confirms its own round although the two members are no quorum.
    QuestionOfAnyMemberConfirms,
    /// A follower answers before it has applied what the leader had.
    AnswerBeforeApply,
    /// A member with an empty log votes though others have entries.
    LostMemberVotes,
    /// A leader admits a lost member without a barrier entry.
    AdmittedWithoutBarrier,
    /// A barrier entry may stand within an operation.
    BarrierWithinOperation,
    /// A member that copies a store drops the entries after it.
    CopyDropsLog,
    /// A change of members is decided before the one before is applied.
    TwoMemberChanges,
    /// A removed member is told so before the others know.
    RemovedAtOnce,
    /// A member without a store does not vote.
    CopyingMemberDoesNotVote,
    /// The handshake does not compare history IDs.
    HistoriesMix,
    /// A member that serves alone gives its store up to a cluster that bootstrapped after it.
    OlderStoreYields,
    /// A member that was restored or forced alone gives its store up to the members that are left.
    LeftoverStopsRestored,
    /// A member does not notice that its directory is an old copy.
    RollbackUnnoticed,
    /// An admitted member does not vote before it holds its barrier entry.
    AdmittedMemberDoesNotVote,
    /// An admitted member votes for a candidate that lacks its barrier entry.
    AdmittedMemberVotesForAny,
    /// A leader that makes no progress goes on leading.
    StalledLeaderStays,
    /// A leaf of large values is freed when a compaction has passed its last mark, not its newest.
    ValueFreedEarly,
    /// A shard evaluates writes though its window is full.
    WindowIgnored,
    /// K's position moves before its revision does.
    PositionBeforeRevision,
    /// A hub goes to sleep although V has moved since it last looked.
    HubMissesV,
    /// A core's flag may become visible only after its read has loaded the compact revision.
    ReadWithoutFence,
    /// A core goes to sleep although it was notified after its last look for input.
    SleepsThoughNotified,
    /// The digest of an entry depends only on its index and its term.
    DigestIgnoresEffects,
    /// A member counts for the quorum although it has not answered at its peer URL.
    CloneCounts,
    /// An audit compares only the places and the lengths of versions.
    AuditIgnoresValues,
    /// A watcher that has moved to a core which is further goes on from there.
    MovedWatcherSkipsAhead,
    /// A switch is ordered although the operator has withdrawn the request.
    WithdrawnSwitchGoesOn,
    /// After a failed switch the new store is discarded, even if etcd is fenced already.
    FencedStoreDiscarded,
    /// A backup continues its timeline although the cluster has other changes at its end.
    ForkUnnoticed,
    /// A backup deletes what is old by the wall clock alone.
    RetentionTrustsTheClock,
}

/// A planted bug that strikes once, in one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyBug {
    /// A put is stored with another value of the same length.
    WrongValue,
    /// A put is not stored.
    LostPut,
}

thread_local! {
    static PLANTED: Cell<Option<Canary>> = const { Cell::new(None) };
    static APPLY_BUG: Cell<Option<ApplyBug>> = const { Cell::new(None) };
}

/// Whether this bug is there.
#[must_use]
pub fn is_planted(canary: Canary) -> bool {
    cfg!(debug_assertions) && PLANTED.get() == Some(canary)
}

/// Plants a bug for everything that this thread runs from now on, or none.
pub fn plant(canary: Option<Canary>) {
    PLANTED.set(canary);
}

/// Plants a bug for the next put that this thread applies. Returns the one that has not struck yet.
pub fn swap_apply_bug(bug: Option<ApplyBug>) -> Option<ApplyBug> {
    APPLY_BUG.replace(bug)
}

/// What a shard stores for a committed record: the record itself, unless a bug strikes.
#[must_use]
pub fn as_applied(record: &Arc<Record>) -> Option<Arc<Record>> {
    let may_strike = cfg!(debug_assertions) && !record.value().is_empty();
    match may_strike.then(|| APPLY_BUG.take()).flatten() {
        None => Some(Arc::clone(record)),
        Some(ApplyBug::LostPut) => None,
        Some(ApplyBug::WrongValue) => {
            let Record { revision, sub, create, version, lease, .. } = **record;
            let (key, value) = (record.key(), &vec![b'?'; record.value().len()]);
            let fields = PutFields { key, value, revision, sub, create, version, lease };
            Some(Arc::new(Record::put(fields)))
        }
    }
}
