//! Images of machines: a member is rolled back to one, or a clone is started from one.

use super::directory::SimDirectory;
use super::faults::Relief;
use super::{Group, GroupEvent};
use crate::base::RaftIndex;
use crate::base::log::HardState;
use crate::sim::disk::CrashKind;
use crate::sim::machine::MachinePlan;

/// A machine as it was.
pub(super) struct SimImage {
    dir: SimDirectory,
    plan: MachinePlan,
    has_joined: bool,
    address: String,
    /// The newest vote that it had sent.
    vote: Option<HardState>,
}

impl Group {
    pub(super) fn take_image(&mut self, at: usize) -> SimImage {
        let member = &self.members[at];
        let mut dir = member.dir.image();
        if member.runs() && self.prng.percent(50) {
            dir.log.crash(CrashKind::PowerCut, &mut self.prng);
            dir.pages.crash(CrashKind::PowerCut, &mut self.prng);
        }
        SimImage {
            dir,
            plan: member.plan.clone(),
            has_joined: member.has_joined,
            address: member.address.clone(),
            vote: self.ledger.votes.get(&at).copied(),
        }
    }

    /// Ends a member, and puts an image in its place.
    pub(super) fn restore_image(&mut self, at: usize, image: SimImage) {
        if self.members[at].runs() {
            self.crash(at, CrashKind::Killed);
        }
        self.note(|| format!("member {at} is replaced by an image"));
        let member = &mut self.members[at];
        (member.dir, member.plan) = (image.dir, image.plan);
        (member.has_joined, member.address) = (image.has_joined, image.address);
        member.look_at_disks();
        self.ledger.votes.remove(&at);
        self.ledger.votes.extend(image.vote.map(|vote| (at, vote)));
    }

    /// A clone at another address runs for a while, instead of a member that has just crashed. Then
    /// it is thrown away, and the original comes back.
    pub(super) fn clone_member(&mut self, at: usize) {
        self.note(|| format!("member {at} is cloned"));
        self.members[at].original = Some(Box::new(self.take_image(at)));
        self.members[at].cloned_at = self.members[at].last_index();
        self.report.clones += 1;
        self.members[at].address = format!("http://clone-{}:2380", self.report.clones);
        self.within_ms(10_000, GroupEvent::Relief(Relief::EndClone(at)));
    }

    pub(super) fn end_clone(&mut self, at: usize) {
        if let Some(original) = self.members[at].original.take() {
            self.restore_image(at, *original);
            self.start(at);
        }
    }

    /// Whether the quorum may count the disk in this place for an entry. Of a clone, only what the
    /// original has too counts.
    pub(super) fn counts_for(&self, at: usize, index: RaftIndex) -> bool {
        let member = &self.members[at];
        !member.dir.is_foreign && (member.original.is_none() || index <= member.cloned_at)
    }
}
