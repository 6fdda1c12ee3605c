//! Health means progress: whether this member's disks, links and store go on.
//!
//! All times are counted in ticks, so a paused process blames no disk.

use std::collections::VecDeque;

use super::log::MemberLog;
use crate::base::RaftIndex;
use crate::base::shared::Shared;
use crate::node::{FollowerReport, LeaderReport, Obstacle};
use crate::shard::disk::Token;

/// Election timeouts for which a stall of a disk is remembered.
const STALL_MEMORY_TIMEOUTS: usize = 10;
/// Election timeouts that a member may take to apply a committed entry. Then it lags.
const LAG_TIMEOUTS: usize = 2;
/// A follower's disk counts as quicker if the leader's takes so many times as long.
const QUICKER_FACTOR: usize = 3;

/// Counts the ticks for which something has waited in the same state.
#[derive(Clone, Copy, Debug, Default)]
struct Standstill<State> {
    state: Option<State>,
    ticks: usize,
}

impl<State: PartialEq> Standstill<State> {
    /// `None`: nothing waits.
    fn tick(&mut self, state: Option<State>) {
        self.ticks = if state.is_some() && state == self.state { self.ticks + 1 } else { 0 };
        self.state = state;
    }
}

/// What a leader sees of the other voters.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct VoterCounts {
    /// How many voters are a quorum.
    pub(super) quorum: usize,

    /// Those that report no stall of their disks. One that is not heard may still reach the others.
    pub(super) writing: usize,
    /// Those that report no recent stall either.
    pub(super) steady: usize,
    /// Those that answer heartbeats, and that entries do not reach.
    pub(super) starved: usize,
    /// Those that answer heartbeats, get entries and can store them.
    pub(super) storing: usize,
    /// Those that only a follower reaches.
    pub(super) hidden: usize,
    /// The last entry that any of them has acknowledged.
    pub(super) matched: RaftIndex,
}

#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Ticks of an election timeout.
    timeout: usize,
    /// Waits for its oldest write, or for the next step of making a segment.
    log: Standstill<(Option<Token>, u64)>,
    /// Operations of the log that have ended, and the durable entry at the last tick.
    log_ops: u64,
    durable: RaftIndex,
    /// By core.
    pages: Vec<Standstill<u64>>,
    /// A checkpoint waits for a file on the disk of the pages.
    digests: Standstill<u64>,
    commit: Standstill<RaftIndex>,
    /// Ticks until the last stall of the log is forgotten, and that of the pages.
    log_memory: usize,
    pages_memory: usize,
    /// An entry that the followers are timed with, and the ticks since it was sent.
    timed: (RaftIndex, Option<usize>),
    /// Ticks that the quickest follower took for the entry before that.
    follower_ticks: usize,
    /// What the leader has said last.
    leader: LeaderReport,
    /// The leader's commit index.
    leader_commit: Standstill<RaftIndex>,
    /// Ticks for which the leader has been ahead, and no append has come.
    starved_ticks: usize,
    /// The commit index at the latest ticks, as far as it is not applied.
    unapplied: VecDeque<RaftIndex>,
}

impl Progress {
    pub(super) fn new(timeout: usize) -> Progress {
        Progress { timeout, ..Progress::default() }
    }

    /// An operation of the log has ended.
    pub(super) fn disk_ended(&mut self) {
        self.log_ops += 1;
    }

    pub(super) fn tick(&mut self, log: &MemberLog, shared: &Shared) {
        let wal = &log.wal;
        let is_waiting = !wal.is_idle() || !wal.has_free_lane();
        if std::mem::replace(&mut self.durable, wal.durable()) < wal.durable()
            && self.log.ticks == 0
        {
            // An entry was written within a tick or two.
            self.log_memory = 0;
        }
        let write = wal.oldest_write();
        self.log
            .tick(is_waiting.then_some((write, if write.is_some() { 0 } else { self.log_ops })));
        self.commit.tick((log.last() > log.committed()).then(|| log.committed()));
        self.pages.resize(shared.store.page_waits().count(), Standstill::default());
        for (core, number) in self.pages.iter_mut().zip(shared.store.page_waits()) {
            core.tick((number != 0).then_some(number));
        }
        self.digests.tick(log.checkpoints.awaited_digests());
        let remember = |memory: usize, ticks: usize| match self.is_stall(ticks) {
            true => STALL_MEMORY_TIMEOUTS * self.timeout,
            false => memory.saturating_sub(1),
        };
        (self.log_memory, self.pages_memory) = (
            remember(self.log_memory, self.log.ticks),
            remember(self.pages_memory, self.page_ticks()),
        );
        self.leader_commit.tick(Some(self.leader.commit));
        self.starved_ticks = if self.leader.is_ahead { self.starved_ticks + 1 } else { 0 };
        if shared.store.take_large_slice() {
            return;
        }
        if self.unapplied.len() >= LAG_TIMEOUTS * self.timeout {
            self.unapplied.pop_front();
        }
        self.unapplied.push_back(log.committed().max(self.leader.commit));
        let reached = log.orderer.within_large_operation().unwrap_or(shared.ring.visible().index);
        self.unapplied.retain(|index| *index > reached);
    }

    fn is_stall(&self, ticks: usize) -> bool {
        2 * ticks >= self.timeout
    }

    fn page_ticks(&self) -> usize {
        self.pages.iter().map(|core| core.ticks).fold(self.digests.ticks, usize::max)
    }

    /// Whether a write of the log has lasted for more than two ticks.
    pub(super) fn is_log_slow(&self) -> bool {
        self.log.ticks >= 2
    }

    /// Whether an operation of a disk has lasted for half an election timeout.
    pub(super) fn is_stalled(&self) -> bool {
        self.is_stall(self.log.ticks.max(self.page_ticks()))
    }

    // --- a follower -----------------------------------------------------------------------

    pub(super) fn leader_reported(&mut self, report: LeaderReport) {
        self.leader = report;
    }

    /// Another member leads, or none does. What was committed stays so.
    pub(super) fn leader_changed(&mut self) {
        self.leader.is_ahead = false;
        // A new leader is not to blame for the time that entries have waited before.
        self.commit.ticks = 0;
    }

    /// An append has come from the leader, or a part of one.
    pub(super) fn fed(&mut self) {
        self.starved_ticks = 0;
    }

    /// Whether the leader has committed nothing for half an election timeout.
    pub(super) fn is_cluster_still(&self) -> bool {
        self.is_stall(self.leader_commit.ticks)
    }

    /// Whether an entry that was committed two election timeouts ago is still not applied.
    pub(super) fn lags(&self) -> bool {
        self.unapplied.len() >= LAG_TIMEOUTS * self.timeout
    }

    /// The part of a follower's report that concerns disks and links.
    pub(super) fn report(&self) -> FollowerReport {
        FollowerReport {
            is_stalled: self.is_stalled(),
            was_stalled: self.log_memory + self.pages_memory > 0,
            is_starved: self.is_stall(self.starved_ticks),
            ..FollowerReport::default()
        }
    }

    // --- a leader -------------------------------------------------------------------------

    fn time_followers(&mut self, matched: RaftIndex, last: RaftIndex) {
        if self.timed.1.is_none() && self.timed.0 != last {
            self.timed = (last, Some(0));
        }
        match &mut self.timed {
            (entry, Some(ticks)) if matched < (*entry).min(last) => *ticks += 1,
            (_, ticks) => self.follower_ticks = ticks.take().unwrap_or(self.follower_ticks),
        }
    }

    /// With each tick of a leader: what keeps it from making progress, if another leader would do
    /// better. `durable` and `last` are of its own log.
    pub(super) fn obstacle(
        &mut self,
        voters: VoterCounts,
        durable: RaftIndex,
        last: RaftIndex,
    ) -> Option<Obstacle> {
        self.time_followers(voters.matched, last);
        let (can_write, are_steady) =
            (voters.writing >= voters.quorum, voters.steady >= voters.quorum);
        // If all disks are slow, no follower is much quicker, and the lead stays where it is.
        let is_slower = match voters.matched > durable {
            true => self.log.ticks >= self.timeout.max(QUICKER_FACTOR * self.follower_ticks),
            false => are_steady && self.log.ticks >= QUICKER_FACTOR * self.timeout,
        };
        if can_write && is_slower {
            return Some(Obstacle::Log);
        }
        // Nothing compares the page files of two members, so signs of slow disks prolong the wait.
        let half_timeouts = match (self.log_memory == 0, are_steady) {
            (true, true) => 3,
            (true, false) | (false, true) => 6,
            (false, false) => usize::MAX,
        };
        if can_write && 2 * self.page_ticks() / self.timeout >= half_timeouts {
            return Some(Obstacle::Pages);
        }
        let may_help = voters.starved > 0 || voters.hidden > 0 && can_write;
        let is_cut_off = may_help && voters.storing + 1 < voters.quorum;
        // Unless the others are a quorum that only lacks entries, an election may help nothing.
        let timeouts = if voters.storing + voters.starved >= voters.quorum { 1 } else { 2 };
        (is_cut_off && self.commit.ticks >= timeouts * self.timeout).then_some(Obstacle::Links)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WELL: VoterCounts = VoterCounts {
        quorum: 2,
        writing: 2,
        steady: 2,
        starved: 0,
        storing: 2,
        hidden: 0,
        matched: RaftIndex(0),
    };

    /// The tick at which a leader gives up whose write of entry 1 takes `own` ticks, while that of
    /// its followers takes `theirs`.
    fn gives_up_at(own: usize, theirs: usize) -> Option<usize> {
        let mut health = Progress::new(10);
        (0..own).find(|tick| {
            health.log.tick(Some((Some(Token(1)), 0)));
            let voters = VoterCounts { matched: RaftIndex(u64::from(*tick >= theirs)), ..WELL };
            health.obstacle(voters, RaftIndex(0), RaftIndex(1)) == Some(Obstacle::Log)
        })
    }

    #[test]
    fn a_leader_gives_up_only_if_a_follower_is_much_quicker() {
        assert_eq!(gives_up_at(100, 0), Some(10));
        assert_eq!(gives_up_at(100, 6), Some(18));
        assert_eq!(gives_up_at(9, 0), None, "the write takes less than an election timeout");
        assert_eq!(gives_up_at(30, 12), None, "all disks are slow");
    }

    #[test]
    fn a_new_leader_gets_a_whole_election_timeout_to_commit() {
        let mut health = Progress::new(10);
        (0..=30).for_each(|_| health.commit.tick(Some(RaftIndex(0))));
        health.leader_changed();
        let starved = VoterCounts { starved: 2, storing: 0, ..WELL };
        let gives_up_at = (1..30).find(|_| {
            health.commit.tick(Some(RaftIndex(0)));
            health.obstacle(starved, RaftIndex(1), RaftIndex(1)).is_some()
        });
        assert_eq!(gives_up_at, Some(10));
    }

    #[test]
    fn a_leader_blames_its_links_only_if_entries_do_not_arrive() {
        let mut health = Progress::new(10);
        (0..=10).for_each(|_| health.commit.tick(Some(RaftIndex(0))));
        let mut obstacle = |voters| health.obstacle(voters, RaftIndex(1), RaftIndex(1));
        assert_eq!(obstacle(VoterCounts { starved: 2, storing: 0, ..WELL }), Some(Obstacle::Links));
        assert_eq!(
            obstacle(VoterCounts { starved: 1, storing: 1, ..WELL }),
            None,
            "a quorum gets the entries"
        );
        assert_eq!(
            obstacle(VoterCounts { writing: 0, storing: 0, ..WELL }),
            None,
            "their disks are slow"
        );
        assert_eq!(
            obstacle(VoterCounts { starved: 1, storing: 0, ..WELL }),
            None,
            "that takes longer"
        );
    }
}
