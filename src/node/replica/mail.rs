//! Mail of the cores to the replica, and the questions that it answers by itself.

use super::Replica;
use crate::base::effect::MOVE_BACK_ALARM;
use crate::base::format::StorageFormat;
use crate::base::reject::Reject;
use crate::node::mail::{LeaseAsk, Origin, Submission, ToCore, ToOrderer};
use crate::node::{Mark, Mismatch, Outbox, StepContext, Stop};
use crate::orderer::Proposal;
use crate::wire::call::{Answer, FormatAnswer, ReplyTo, Request, StatusAnswer};

impl Replica {
    /// Takes mail.
    pub(in crate::node) fn mail(
        &mut self,
        ctx: &mut StepContext,
        mail: ToOrderer,
        out: &mut Outbox,
    ) {
        match mail {
            ToOrderer::Submit(submission) => self.submit(ctx, submission, out),
            ToOrderer::Confirm(core, number) => self.rounds.wait(core, number, self.is_open()),
            ToOrderer::AnswerPeer(call, reply) => self.callers.answer(ctx, call, reply, out),
            ToOrderer::ReturnToPeer(call) => self.callers.send_back(call, out),
            ToOrderer::AnswerInternal(call, reply) => {
                self.hash_checks.answered(self.state.own, call, reply, out);
            }
            ToOrderer::ShareToken(origin, token) => self.logins.share(origin, token, ctx.now, out),
            ToOrderer::Ask(origin, request) => self.ask(ctx, origin, &request, out),
            ToOrderer::Propose(proposal) => self.offer(proposal),
            ToOrderer::Gathered(id) => {
                if let Some(leadership) = self.role.leadership_mut() {
                    leadership.gathered(ctx, id, out);
                }
            }
            ToOrderer::Latched(id, share) => {
                if let Some(leadership) = self.role.leadership_mut() {
                    leadership.latched(&mut self.state, ctx, id, *share, out);
                }
            }
            ToOrderer::NoSpace(submission) => match self.role.leadership_mut() {
                Some(leadership) => leadership.meet_quota(ctx, submission, out),
                None => ctx.send_back(Some(self.terms.closed), submission, out),
            },
            ToOrderer::Closed(core) => self.terms.closed_on(core),
            ToOrderer::ReadersReleased(core, below) => {
                self.pruning.readers_released(ctx, core, below, &mut self.log.checkpoints, out);
            }
            ToOrderer::Pruned(shard, below) => {
                self.pruning.pruned(ctx, (shard, below), &self.state.metrics, out);
            }
            ToOrderer::DiskFull => {
                self.log_space.checkpoint_failed();
                self.lacks_space(ctx, out);
            }
            ToOrderer::SnapshotNeedsSpace => {
                self.full_disks.release_held_log(ctx.now, &mut self.log.wal, out);
            }
            ToOrderer::Mismatch(revision) => self.state.mismatch = Some(Mismatch::Key(revision)),
            ToOrderer::Audited(found) => self.summed_up(ctx, found.map(|found| *found), out),
            ToOrderer::WantsCheckpoint => self.log.checkpoints.want(),
            ToOrderer::Defragment(origin) => self.defragmenting.begin(ctx, origin, out),
            ToOrderer::Defragmented(shard) => self.defragmenting.ended(ctx, shard, out),
            ToOrderer::Reclaimed(shard) => {
                self.state.metrics.reclaims.add(self.reclaiming.ended(shard).into());
            }
            ToOrderer::Holds(pages) => self.lending.holds(ctx, *pages, out),
            ToOrderer::Checkpointed { shard, index, written_bytes } => {
                if self.log.checkpoints.ended(shard, written_bytes) {
                    self.log.wal.release(index, &mut out.disk);
                    self.state.metrics.checkpoints.one();
                }
            }
            ToOrderer::Copy(number, event) => self.copying.on_event(number, *event, ctx.now, out),
            ToOrderer::Marked(mark, result) => self.marked(ctx, &mark, result, out),
            other => unreachable!("{other:?} is for the snapshots of this core"),
        }
    }

    /// The member can go on without any mark but that of its loss.
    fn marked(
        &mut self,
        ctx: &mut StepContext,
        mark: &Mark,
        result: Result<(), String>,
        out: &mut Outbox,
    ) {
        match (mark, result) {
            (Mark::Loss(loss), Ok(())) => self.admission.marked(*loss),
            (Mark::Loss(_), Err(why)) => out.stop(Stop::Fault(why)),
            (Mark::Roster(_), _) => {
                assert!(self.unsaved_rosters > 0, "a roster was saved without a request");
                self.unsaved_rosters -= 1;
            }
            (Mark::Digests(_), _) => self.log.checkpoints.digests_saved(ctx, out),
            (Mark::Repair | Mark::Scrubbed | Mark::Suspicion(_), _) => {}
        }
    }

    pub(super) fn submit(
        &mut self,
        ctx: &mut StepContext,
        submission: Submission,
        out: &mut Outbox,
    ) {
        let is_forwarded = matches!(submission.origin().reply_to, ReplyTo::Peer(_));
        // A core may send a write here before it hears that this member leads.
        let is_write = matches!(submission, Submission::Write(..));
        if let Some(leadership) = self.role.leadership_mut().filter(|_| !is_write) {
            return leadership.submit(&mut self.state, ctx, submission, out);
        }
        if let Some(leader) = self.role.followed().filter(|_| !is_forwarded) {
            // An earlier release would hang up on these calls, or name no remedy.
            let (request, readable) = (submission.request(), self.state.readable_by(leader));
            if matches!(request, Request::UpgradeFormat) && readable < StorageFormat::NEWEST {
                return ctx.answer(submission.origin(), Err(Reject::UpgradeUnready), out);
            }
            if !request.fits(readable) {
                return ctx.answer(submission.origin(), Err(Reject::UpgradeNeeded), out);
            }
            return self.forwarded.forward(ctx, leader, submission, out);
        }
        ctx.send_back(Some(self.terms.closed), submission, out);
    }

    /// Takes an evaluated operation. One of a term that has ended never takes effect.
    fn offer(&mut self, proposal: Proposal) {
        if let Some(proposals) = self.role.proposals() {
            return proposals.offer(proposal);
        }
        assert!(!self.terms.is_closed(), "a shard proposes a write after its term has closed");
        self.log.group.credit += proposal.credit;
        self.log.group.refuse(proposal.answer);
    }

    /// Answers what any member can say by itself.
    fn ask(&mut self, ctx: &mut StepContext, origin: Origin, request: &Request, out: &mut Outbox) {
        let answer = match request {
            Request::LeaseLeases => {
                let list = LeaseAsk::List(self.state.leases.deadlines());
                return ctx.send_core(ctx.core, ToCore::LeaseKeys(origin, list, None), out);
            }
            Request::Status => Answer::Status(self.status(ctx)),
            Request::Format => Answer::Format(FormatAnswer {
                revision: ctx.shared.ring.visible().revision,
                format: self.state.format,
                unready: self.state.unready_for(StorageFormat::NEWEST).collect(),
                settings: ctx.config.settings.clone(),
            }),
            Request::MoveLeader(target) => return self.move_leader(ctx, origin, *target, out),
            other => unreachable!("{other:?} is a matter of the leader"),
        };
        ctx.answer(origin, Ok(answer), out);
    }

    fn status(&self, ctx: &StepContext) -> StatusAnswer {
        let quota = ctx.config.quota_bytes.unwrap_or(0);
        StatusAnswer {
            revision: ctx.shared.ring.visible().revision,
            db_bytes: ctx.shared.store.file_bytes(),
            db_bytes_in_use: ctx.shared.store.bytes_in_use(),
            quota_bytes: i64::try_from(quota).unwrap_or(i64::MAX),
            leader: self.log.orderer.leader(),
            index: self.log.committed(),
            applied: ctx.shared.ring.visible().index,
            term: self.log.orderer.term(),
            alarms: self.state.alarms.iter().filter(|it| *it != MOVE_BACK_ALARM).collect(),
            is_learner: ctx.shared.status.is_learner(),
            is_disk_full: !ctx.is_alone() && self.full_disks.contains(self.state.own),
        }
    }
}
