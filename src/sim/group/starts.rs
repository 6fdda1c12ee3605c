//! What the runtime does for a member of a group: it carries out the plan of a start, and what a
//! step leaves to it.

use super::member::SimMember;
use super::{Group, GroupEvent, Internal, MS, US};
use crate::base::members::{Member, Members};
use crate::base::{CoreId, MemberId, RaftIndex};
use crate::node::{Boot, Marks, Notice, RejoinCause, StartupPlan, Stop, StoreCopy, StoreState};
use crate::sim::disk::CrashKind;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

impl Group {
    /// Starts a member, unless it runs or has left.
    pub(super) fn start(&mut self, at: usize) {
        if !self.members[at].runs() && !self.members[at].has_left {
            self.boot(at, false, None);
        }
    }

    fn boot(&mut self, at: usize, is_restarted: bool, copy: Option<StoreCopy>) {
        let before = self.acknowledged_on(at);
        let boot = self.carry_out_plans(at, is_restarted, copy);
        let member = &mut self.members[at];
        if boot.store == StoreState::Whole {
            member.dir.marks.damage = None;
        }
        member.stored = Some(boot);
        let after = self.acknowledged_on(at);
        assert!(after >= before, "the start of member {at} deletes acknowledged entry {before}");
        self.disconnect(at);
        self.forget_clients_of(at);
        let (now, seed, seen) =
            (self.clock.now(), self.prng.next_u64(), self.seen_by_clients_of(at));
        self.members[at].start(now, seed, seen);
        self.note(|| format!("member {at} starts"));
        (0..self.members[at].plan.cores).for_each(|core| self.wake(at, CoreId(core), 0));
    }

    fn carry_out_plans(
        &mut self,
        at: usize,
        is_restarted: bool,
        mut copy: Option<StoreCopy>,
    ) -> Box<Boot> {
        loop {
            let SimMember { dir, plan, has_room, .. } = &mut self.members[at];
            let (copy, free_bytes) = (copy.take(), (!*has_room).then_some(0));
            let marks = Marks { is_restarted, copy, free_bytes, ..dir.marks.clone() };
            match dir.plan(plan, marks) {
                Ok(StartupPlan::Boot(boot)) => return boot,
                Ok(StartupPlan::Switch { superblocks, keeps_own, digests, .. }) => {
                    let is_lost = !keeps_own && dir.history.has_forked_from(&dir.copied_history);
                    assert!(
                        !is_lost,
                        "member {at} deletes a store that its copy does not continue"
                    );
                    dir.adopt(&superblocks);
                    dir.marks.digests = Some(digests);
                    self.report.set_aside += usize::from(keeps_own);
                    plan.reshard(superblocks[0].identity.shards);
                    self.report.copies += 1;
                    let index = superblocks[0].state.applied.index;
                    self.note(|| format!("member {at} takes a store as of entry {index}"));
                }
                Ok(StartupPlan::MakeRoom { .. }) => {
                    assert!(dir.marks.suspicion.is_none(), "a suspect deletes its store");
                    dir.cut_pages(plan.shards);
                    self.members[at].has_room = true;
                    self.report.cut += 1;
                }
                Err(refused) => panic!("a start was refused: {refused}"),
            }
        }
    }

    /// The newest acknowledged entry that the disks of a member hold, while it does not run.
    fn acknowledged_on(&self, at: usize) -> RaftIndex {
        let member = &self.members[at];
        let mut newest_first = self.ledger.acknowledged().filter(|_| !member.dir.is_foreign);
        newest_first.find(|(index, term)| member.stores(*index, *term)).unwrap_or_default().0
    }

    /// The log names a new member, which starts soon.
    pub(super) fn add_member(&mut self, id: MemberId) {
        let like = self.prng.below(self.members.len() as u64) as usize;
        let mut plan = self.members[like].plan.clone();
        let voter =
            |(id, member): (MemberId, &Member)| (id, super::member_at(id, &member.peer_urls[0]));
        plan.node.member = id;
        plan.node.founders = Members::founding(self.ledger.members.iter().map(voter));
        self.within_ms(500, GroupEvent::Start(self.members.len()));
        self.members.push(SimMember::new(plan, true));
        self.report.added += 1;
    }

    /// Does what a member's step has asked of its runtime.
    pub(super) fn serve_runtime(&mut self, at: usize) {
        let out = std::mem::take(self.members[at].running().first_outbox());
        out.notices.into_iter().for_each(|notice| self.see_notice(at, notice));
        self.report.tokens_shared += out.token_receivers.len();
        out.hang_up.into_iter().for_each(|member| self.hang_up(at, member));
        for mark in out.marks {
            self.members[at].marks.push_back(mark);
            let delay_ns = 100 * US + self.delay_ns(20, 300 * MS);
            self.after_ns(delay_ns, at, Internal::Mark);
        }
        for read in out.log_reads {
            self.members[at].log_reads.push_back(read);
            let delay_ns = 100 * US + self.delay_ns(10, 100 * MS);
            self.after_ns(delay_ns, at, Internal::LogRead);
        }
        out.lent.into_iter().for_each(|(copy, held)| self.lent(at, copy, held));
        out.copy.into_iter().for_each(|op| self.begin_copy(at, op));
        if let Some(members) = out.members {
            self.members[at].told = members;
            self.redial(at);
        }
        if let Some(stop) = self.members[at].running().stop.take() {
            self.stop(at, stop);
        }
    }

    fn see_notice(&mut self, at: usize, notice: Notice) {
        if !matches!(notice, Notice::Compacted(_)) {
            self.note(|| format!("member {at}: {notice:?}"));
        }
        let is_foreign = |at: usize| self.members[at].dir.is_foreign;
        match notice {
            Notice::Forked(id, _)
                if is_foreign(at) || self.place_of(id).is_some_and(is_foreign) => {}
            Notice::DiskFull(true) => self.report.full += 1,
            Notice::HashesCompared(_, _, others) => self.report.compared += others,
            Notice::NoProgress(_) => self.report.stalled_leaders += 1,
            Notice::Admitted(leader) => self.admitted_by(leader),
            Notice::LastStoreDamaged(_) | Notice::NoSource => self.report.salvage_advised += 1,
            Notice::Forked(..) if self.has_forked() => self.report.forks_found += 1,
            Notice::AuditDiffers(..) if self.has_forked() => self.report.audits_differed += 1,
            Notice::Mismatch(_) if self.has_forked() => {}
            Notice::Cleared => self.report.cleared += 1,
            Notice::HashDiffers(..)
            | Notice::Mismatch(_)
            | Notice::Forked(..)
            | Notice::AuditDiffers(..) => panic!("{notice:?}"),
            _ => {}
        }
    }

    /// Ends a member's run, and begins the next one if the server would.
    fn stop(&mut self, at: usize, stop: Stop) {
        self.note(|| format!("member {at} stops: {:.80}", format!("{stop:?}")));
        self.crash(at, CrashKind::Killed);
        if self.has_forked() {
            self.see_verdict(at, &stop);
        }
        let (has_forked, member) = (self.has_forked(), &mut self.members[at]);
        let copy = match stop {
            Stop::Removed => {
                assert!(self.ledger.members.is_removed(member.id()), "a member leaves unremoved");
                member.has_left = true;
                return self.report.removed += 1;
            }
            Stop::Damaged(why, damage) => {
                assert!(std::mem::take(&mut member.dir.has_latent_damage), "undamaged: {why}");
                member.dir.marks.damage = Some(damage);
                None
            }
            Stop::Switch(copy) => Some(*copy),
            Stop::Rejoin(rejoin) => {
                let is_odd = member.dir.is_foreign || has_forked;
                assert!(is_odd, "a member of the cluster sets its store aside");
                let own = (member.id(), super::member_at(member.id(), &member.address));
                let caller = (rejoin.member, super::member_at(rejoin.member, &rejoin.peer_urls[0]));
                member.plan.node.founders = Members::founding([own, caller]);
                member.has_joined = true;
                member.wipe();
                if rejoin.cause == RejoinCause::Diverged {
                    member.dir.marks.rejoin_wait_ms = DAY_MS;
                }
                self.ledger.votes.remove(&at);
                self.report.rejoined += 1;
                None
            }
            Stop::Suspect(suspicion) if has_forked => {
                member.dir.marks.suspicion = Some(suspicion);
                self.report.suspects += 1;
                None
            }
            Stop::Diverged(_) if has_forked => {
                member.has_left = true;
                return self.report.stayed_stopped += 1;
            }
            Stop::Fault(_)
            | Stop::Differs(_)
            | Stop::Split(_)
            | Stop::Suspect(_)
            | Stop::Diverged(_) => {
                panic!("a member stops without a fault: {stop:?}")
            }
        };
        self.boot(at, true, copy);
    }
}
