//! The sums of a member's state besides its keys, after each of the last entries that changed it.

use std::collections::VecDeque;

use crate::base::RaftIndex;
use crate::base::audit::{AuditPart, AuditSums, hash_entry, hash_numbers};
use crate::base::members::Members;
use crate::node::member_state::MemberState;

/// Changes that are remembered. A question about an earlier entry gets no answer.
const CHANGES_MAX: usize = 4_096;

#[derive(Debug)]
pub(in crate::node) struct StateSums {
    /// Each holds from its entry up to the next. Never empty.
    changes: VecDeque<(RaftIndex, AuditSums)>,
    /// Before this entry, the state is a mix of the checkpoints that the start has found.
    whole_from: RaftIndex,
}

impl StateSums {
    /// Of a state that the log is about to be applied to.
    pub(in crate::node) fn new(state: &MemberState, whole_from: RaftIndex) -> StateSums {
        let sums = sums_of(state, sum_members(&state.members));
        StateSums { changes: VecDeque::from([(RaftIndex(0), sums)]), whole_from }
    }

    /// An entry may have changed the state.
    pub(in crate::node) fn note(
        &mut self,
        index: RaftIndex,
        state: &MemberState,
        has_members: bool,
    ) {
        let (_, last) = *self.changes.back().expect("there is always a state");
        let members = match has_members {
            true => sum_members(&state.members),
            false => last[AuditPart::Members as usize],
        };
        if self.changes.len() == CHANGES_MAX {
            self.changes.pop_front();
        }
        self.changes.push_back((index, sums_of(state, members)));
    }

    /// The sums after an entry that is applied, if they are still known. That of the keys is 0.
    pub(in crate::node) fn at(&self, index: RaftIndex) -> Option<AuditSums> {
        let later = self.changes.partition_point(|(from, _)| *from <= index);
        let (_, sums) = self.changes.get(later.checked_sub(1)?)?;
        (index >= self.whole_from).then_some(*sums)
    }
}

fn sums_of(state: &MemberState, members: u64) -> AuditSums {
    // Earlier releases do not keep the cause of an alarm.
    let alarms = state.alarms.iter().map(|(id, kind)| hash_numbers([id.0, kind.tag().into()]));
    let alarms = alarms.fold(0, u64::wrapping_add);
    AuditPart::ALL.map(|part| match part {
        AuditPart::Keys => 0,
        AuditPart::Leases => state.leases.sum(),
        AuditPart::Access => state.directory.sum(),
        AuditPart::Members => members,
        AuditPart::Alarms => alarms,
        AuditPart::Compaction => state.compact.0.cast_unsigned(),
    })
}

/// Until the log names the members, each member has them from its own flags.
fn sum_members(members: &Members) -> u64 {
    let recorded = members.changes().filter(|_| members.is_recorded());
    recorded.map(|change| hash_entry(&change.key(), &change.value())).fold(0, u64::wrapping_add)
}
