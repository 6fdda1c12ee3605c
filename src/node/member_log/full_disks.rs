//! Full disks in a cluster: one full member does not stop the others.
//!
//! A full member says so with each tick. It acknowledges what its log still takes, and catches up
//! when it has space again. A full leader hands over. The leader raises the NOSPACE alarm only if
//! the voters with space are no quorum.

use std::collections::BTreeMap;

use super::MemberLog;
use crate::base::Tick;
use crate::node::members::PeerMessage;
use crate::node::notice::Notice;
use crate::node::{Outbox, StepContext, election_ms};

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

    /// Another member says that its disk is full.
    pub(super) fn heard(&mut self, member: u64, ctx: &StepContext) {
        self.0.insert(member, ctx.now.plus_ms(election_ms(&ctx.config)));
    }
}

impl MemberLog {
    /// An operation of this member found no space.
    pub(super) fn lacks_space(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let own = self.state.own;
        if self.full_disks.0.insert(own, ctx.now.plus_ms(FULL_MS)).is_none() {
            self.state.metrics.is_disk_full.set(1);
            out.notices.push(Notice::DiskFull(true));
        }
        if let Some(leadership) = self.leadership.as_mut().filter(|_| ctx.is_alone()) {
            leadership.raise_for_space(ctx, own, out);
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
        let is_full = self.full_disks.contains(own);
        if is_full {
            out.peers.extend(self.state.connected.keys().map(|to| (*to, PeerMessage::DiskFull)));
        } else if was_full {
            self.state.metrics.is_disk_full.set(0);
            out.notices.push(Notice::DiskFull(false));
        }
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
