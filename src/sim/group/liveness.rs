//! The check that writes resume: if a quorum of members that are not lost can talk and write to
//! their disks, a write succeeds within five election timeouts. All faults stay as they are
//! meanwhile.

use bytes::Bytes;

use super::{Group, GroupEvent, MS};
use crate::base::members::Members;
use crate::base::reject::Reject;
use crate::node::{Replica, StoreState};
use crate::peers::Channel;
use crate::wire::auth::Caller;
use crate::wire::call::Request;
use crate::wire::etcdserverpb as pb;

const RESUME_MS: u64 = 5_000;
/// Time between two writes at each member.
const PROBE_MS: u64 = 250;

impl Group {
    /// Keeps all faults as they are until a write succeeds.
    pub(super) fn expect_writes(&mut self) {
        self.wants_check = false;
        let able = self.able_quorums();
        if able.is_empty() {
            return;
        }
        self.note(|| format!("all faults stay; quorums that can write: {able:?}"));
        let had_faults = std::mem::replace(&mut self.has_faults, false);
        self.postponed = Some(Vec::new());
        let mut calls = Vec::new();
        let has_resumed = (0..RESUME_MS / PROBE_MS).any(|_| {
            for at in (0..self.members.len())
                .filter(|at| self.members[*at].takes_calls())
                .collect::<Vec<_>>()
            {
                let value = Bytes::from(format!("probe {}", self.calls));
                let put = pb::PutRequest { key: "probe".into(), value, ..Default::default() };
                calls.push((at, self.call(at, Caller::Anonymous, Request::Put(put))));
            }
            self.clock.after_ns(PROBE_MS * MS, GroupEvent::Nothing);
            self.turn_until(PROBE_MS, |group| {
                // An alarm is an answer too. Clients of the group disarm it.
                calls.iter().any(|(at, call)| {
                    matches!(
                        group.members[*at].replies.get(call),
                        Some(Ok(_) | Err(Reject::NoSpace))
                    )
                })
            })
        });
        // A change of members, or damage that came to light, may have ended a quorum.
        if !has_resumed && self.able_quorums().iter().any(|quorum| able.contains(quorum)) {
            panic!("writes do not resume with {able:?}: {:?}", self.describe());
        }
        self.report.resumed += usize::from(has_resumed);
        self.has_faults = had_faults;
        for event in self.postponed.take().unwrap_or_default() {
            self.within_ms(300, event);
        }
    }

    /// Whether a copy makes no headway now. The cluster must not need a damaged member's store as
    /// long as the others' logs reach that member.
    pub(super) fn is_copy_slow(&self, at: usize) -> bool {
        let member = &self.members[at];
        let is_reached = self.members.iter().all(|other| other.unheld < member.committed());
        member.is_copy_held
            || self.postponed.is_some() && member.store == StoreState::Damaged && is_reached
    }

    /// All sets of members that can write by themselves.
    fn able_quorums(&self) -> Vec<Vec<usize>> {
        let is_able = |at: &usize| {
            let member = &self.members[*at];
            let is_well = !(member.is_paused || member.is_full || member.dir.is_foreign);
            let can_write = !(member.is_log_stalled || member.are_pages_stalled);
            is_well && can_write && member.log().is_some_and(|log| !log.is_unadmitted())
        };
        let able: Vec<usize> = self.present().filter(is_able).collect();
        let subset = |bits: usize| {
            let chosen = able.iter().enumerate().filter(move |(place, _)| bits >> place & 1 == 1);
            chosen.map(|(_, at)| *at).collect::<Vec<usize>>()
        };
        (1..1 << able.len()).map(subset).filter(|set| self.can_write(set)).collect()
    }

    fn can_write(&self, set: &[usize]) -> bool {
        let members = || set.iter().map(|at| &self.members[*at]);
        let is_quorum = |of: &Members| {
            of.voters().filter(|id| members().any(|one| one.id() == *id)).count() >= of.quorum()
        };
        let talks = |from: usize, to: usize| {
            let is_held = |channel| self.network.held.contains(&(from, to, channel));
            let is_open = self.reaches(from, to) && !Channel::ALL.into_iter().any(is_held);
            from == to || is_open && self.network.dialed.contains(&(from, to))
        };
        // One of them needs a store that the logs of the damaged ones can bring up to date.
        let storeless = || members().filter(|one| one.store != StoreState::Whole);
        let has_source = members().any(|one| {
            let is_voter = self.ledger.members.voters().any(|id| id == one.id());
            is_voter
                && one.log().is_some_and(Replica::has_store)
                && !one.dir.has_latent_damage
                && storeless().all(|damaged| damaged.unheld <= one.committed())
        });
        has_source
            && is_quorum(&self.ledger.members)
            && members().all(|one| one.store == StoreState::Missing || is_quorum(&one.told))
            && set.iter().all(|from| set.iter().all(|to| talks(*from, *to)))
    }
}
