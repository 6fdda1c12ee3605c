//! Full disks in a cluster: one full member does not stop the others.
//!
//! A member first releases the log that it holds for others. If that does not help, it is full: it
//! acknowledges what its log still takes, and catches up when it has space again. A full leader
//! hands over. The leader raises the NOSPACE alarm only if full voters leave no quorum. Voters that
//! are away do not count, since the alarm would outlast their absence.
//!
//! A hand-over and an alarm need room in the log, and clients can fill its last segment within one
//! tick. So members report a full disk and act on it at once, and again with each tick.

use std::collections::BTreeMap;

use crate::base::members::Members;
use crate::base::{MemberId, RaftIndex, Tick};
use crate::node::member_state::MemberState;
use crate::node::{Notice, Outbox, PeerMessage};
use crate::shard::wal::{Retention, Wal};

/// A disk counts as full for so long after an operation found no space. The log and checkpoints
/// try again sooner than that.
const FULL_MS: u64 = 3_000;
/// Time for the release of the held log to bring space.
const RELEASE_MS: u64 = 1_500;
/// Time after a want of space in which no log is held.
const UNHELD_MS: u64 = 600_000;

#[derive(Debug, Default)]
pub(super) struct FullDisks {
    /// Members whose disks are full, this one included, and until when each counts as full.
    until: BTreeMap<MemberId, Tick>,
    releases_until: Tick,
    unheld_until: Tick,
    /// How many voters there were last, and when the alarm may follow the removal of one.
    voters: usize,
    alarms_at: Tick,
}

impl FullDisks {
    pub(super) fn contains(&self, member: MemberId) -> bool {
        self.until.contains_key(&member)
    }

    /// Counts a member as full until a time. True if it was not full before.
    pub(super) fn insert(&mut self, member: MemberId, until: Tick) -> bool {
        self.until.insert(member, until).is_none()
    }

    /// What the log holds for others, of what they need and what the operator allows.
    pub(super) fn retention(&self, now: Tick, after: RaftIndex, bytes_max: u64) -> Retention {
        let bytes_max = if now < self.unheld_until { 0 } else { bytes_max };
        Retention { after, bytes_max, frees_space: now < self.releases_until }
    }

    /// Frees the log that only other members need, and holds none for a while.
    pub(super) fn release_held_log(&mut self, now: Tick, wal: &mut Wal, out: &mut Outbox) {
        self.unheld_until = now.plus_ms(UNHELD_MS);
        if wal.held_bytes() > 0 {
            self.releases_until = now.plus_ms(RELEASE_MS);
            out.notices.push(Notice::HeldLogReleased(wal.held_bytes()));
        }
        wal.retain(self.retention(now, RaftIndex(0), 0), &mut out.disk);
    }

    /// An operation of this member found no space. True if its disk counts as full from now on.
    pub(super) fn lacks_space(
        &mut self,
        now: Tick,
        state: &MemberState,
        wal: &mut Wal,
        out: &mut Outbox,
    ) -> bool {
        self.release_held_log(now, wal, out);
        let is_new = now >= self.releases_until && self.insert(state.own, now.plus_ms(FULL_MS));
        if is_new {
            state.metrics.is_disk_full.set(1);
            out.notices.push(Notice::DiskFull(true));
            report(state, out);
        }
        is_new
    }

    /// Forgets disks that have space again, and tells the others if this one has none.
    pub(super) fn tick(&mut self, now: Tick, state: &MemberState, wal: &Wal, out: &mut Outbox) {
        let was_full = self.contains(state.own);
        self.until.retain(|id, until| *until > now || *id == state.own && wal.is_out_of_space());
        if self.contains(state.own) {
            report(state, out);
        } else if was_full {
            state.metrics.is_disk_full.set(0);
            out.notices.push(Notice::DiskFull(false));
        }
    }

    /// A full voter, if the voters with space are no quorum.
    pub(super) fn blocking(
        &mut self,
        members: &Members,
        now: Tick,
        election_ms: u64,
    ) -> Option<MemberId> {
        let voters = members.voters().count();
        if std::mem::replace(&mut self.voters, voters) > voters {
            // A disk with space again counts as full for a while, and the alarm would last.
            self.alarms_at = now.plus_ms(FULL_MS + 2 * election_ms);
        }
        let with_space = members.voters().filter(|id| !self.contains(*id)).count();
        members
            .voters()
            .find(|id| self.contains(*id))
            .filter(|_| with_space < members.quorum() && self.alarms_at <= now)
    }
}

fn report(state: &MemberState, out: &mut Outbox) {
    out.peers.extend(state.connected.keys().map(|to| (*to, PeerMessage::DiskFull)));
}
