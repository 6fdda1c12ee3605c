//! Full disks in a cluster: one full member does not stop the others.
//!
//! A full member acknowledges what its log still takes, and catches up when it has space again. A
//! full leader hands over. The leader raises the NOSPACE alarm only if the voters with space are no
//! quorum.
//!
//! A hand-over and an alarm need room in the log, and clients can fill its last segment within one
//! tick. So members report a full disk and act on it at once, and again with each tick.

use std::collections::BTreeMap;

use super::Replica;
use crate::base::Tick;
use crate::node::PeerMessage;
use crate::node::notice::Notice;
use crate::node::{Outbox, StepContext};

/// A disk counts as full for so long after an operation found no space. The log and checkpoints
/// try again sooner than that.
const FULL_MS: u64 = 3_000;

/// Members whose disks are full, this one included, and until when each counts as full.
#[derive(Debug, Default)]
pub(super) struct FullDisks(BTreeMap<u64, Tick>);

impl FullDisks {
    pub(super) fn contains(&self, member: u64) -> bool {
        self.0.contains_key(&member)
    }

    /// Counts a member as full until a time. True if it was not full before.
    fn insert(&mut self, member: u64, until: Tick) -> bool {
        self.0.insert(member, until).is_none()
    }
}

impl Replica {
    /// An operation of this member found no space.
    pub(super) fn lacks_space(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let own = self.state.own;
        if self.full_disks.insert(own, ctx.now.plus_ms(FULL_MS)) {
            self.state.metrics.is_disk_full.set(1);
            out.notices.push(Notice::DiskFull(true));
            self.report_full_disk(out);
            self.act_on_full_disks(ctx, out);
        }
        if let Some(leadership) = self.leadership.as_mut().filter(|_| ctx.is_alone()) {
            leadership.raise_for_space(ctx, own, out);
        }
    }

    /// Another member says that its disk is full.
    pub(super) fn peer_lacks_space(
        &mut self,
        ctx: &mut StepContext,
        member: u64,
        out: &mut Outbox,
    ) {
        if self.full_disks.insert(member, ctx.now.plus_ms(ctx.config.election_ms())) {
            self.act_on_full_disks(ctx, out);
        }
    }

    /// Other voters that are connected and have space: those that could take over.
    pub(super) fn able_voters(&self) -> Vec<u64> {
        let is_able =
            |id: &u64| self.state.connected.contains_key(id) && !self.full_disks.contains(*id);
        self.state.members.voters().filter(is_able).collect()
    }

    /// With each tick: tells the others of a full disk, and lets the leader act on full disks.
    pub(super) fn look_at_disks(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let own = self.state.own;
        let was_full = self.full_disks.contains(own);
        let stays = |id: u64| id == own && self.wal.is_out_of_space();
        self.full_disks.0.retain(|id, until| *until > ctx.now || stays(*id));
        if self.full_disks.contains(own) {
            self.report_full_disk(out);
        } else if was_full {
            self.state.metrics.is_disk_full.set(0);
            out.notices.push(Notice::DiskFull(false));
        }
        self.act_on_full_disks(ctx, out);
    }

    fn report_full_disk(&self, out: &mut Outbox) {
        out.peers.extend(self.state.connected.keys().map(|to| (*to, PeerMessage::DiskFull)));
    }

    /// Hands over or raises the alarm, if this member leads and full disks call for it.
    pub(super) fn act_on_full_disks(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let is_full = self.full_disks.contains(self.state.own);
        let full = self.state.members.voters().find(|id| self.full_disks.contains(*id));
        let Some(full) = full.filter(|_| !ctx.is_alone()) else { return };
        let with_space = self.able_voters().len() + usize::from(!is_full);
        if with_space > self.state.members.voters().count() / 2 {
            if is_full {
                self.hand_over();
            }
        } else if let Some(leadership) = &mut self.leadership {
            leadership.raise_for_space(ctx, full, out);
        }
    }
}
