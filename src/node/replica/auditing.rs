//! This member's part in audits: it leads them, answers, and acts on the results. `node/audit/`
//! describes them.

use std::collections::{BTreeSet, VecDeque};

use super::Replica;
use crate::base::audit::{AuditPart, AuditSpan, SpanSum};
use crate::base::change::end_of;
use crate::base::prng::Prng;
use crate::base::{MemberId, RaftIndex, Revision, Tick};
use crate::node::audit::{
    AuditAnswer, AuditFinding, AuditMessage, AuditQuestion, Lives, Passes, Standpoint, StateSums,
    judge, prevail,
};
use crate::node::mail::{AuditAsk, ToCore};
use crate::node::member_state::MemberState;
use crate::node::{Mismatch, Notice, Outbox, PeerMessage, StepContext, Suspicion};

/// The leader rests so many times as long as a span took the slowest member: 2 % of a core.
const REST_FACTOR: u64 = 50;
/// The same while a suspect waits for a whole pass.
const HURRIED_REST_FACTOR: u64 = 5;
/// A suspect that so many passes have not cleared waits at the usual pace.
const HURRIED_PASSES_MAX: u32 = 3;
/// What the messages of one question cost besides.
const QUESTION_NS: u64 = 1_000_000;
/// A higher cost counts as this one, so that no answer stops the audit for more than an hour.
const COST_NS_MAX: u64 = 60_000_000_000;
/// Election timeouts that the leader waits for answers, and after a question without a quorum.
const ANSWER_TIMEOUTS: u64 = 60;
const RETRY_TIMEOUTS: u64 = 5;
/// A span of history ends after so many revisions for each millisecond of its work. The first shard
/// chooses the end, and the changes may be those of a busy key in another one.
const REVISIONS_PER_MS: u64 = 400;
/// Requests that wait at the leader. The pass comes to the spans of further ones.
const REQUESTS_MAX: usize = 4;
/// The same difference is logged again after this time.
const LOG_REPEAT_MS: u64 = 60_000;

/// A question that this leader has asked.
#[derive(Debug)]
struct OpenQuestion {
    question: AuditQuestion,
    awaited: BTreeSet<MemberId>,
    answers: Vec<AuditAnswer>,
    deadline: Tick,
}

#[derive(Debug)]
pub(super) struct Auditing {
    pub(super) sums: StateSums,
    passes: Passes,
    prng: Prng,
    /// The question that this member sums up, and who has asked it.
    summing: Option<(MemberId, AuditQuestion)>,
    /// The next one. It may wait for entries.
    waiting: Option<(MemberId, AuditQuestion)>,
    /// This member's newest answer.
    answered: Option<AuditAnswer>,
    /// The span that this member asks the leader for, until it has seen a result outside of a pass.
    wanted: Option<AuditSpan>,
    ticks: usize,
    /// The difference that was logged last, and when.
    logged: Option<(AuditFinding, Tick)>,

    open: Option<OpenQuestion>,
    requests: VecDeque<AuditSpan>,
    /// The rest after the last span ends then.
    next_span_at: Tick,
    /// When the last pass began, or this member started.
    pass_begun: Tick,
    /// Passes that have begun since a member is a suspect.
    awaited_passes: u32,
    /// The last question was of a request. Requests must not keep the pass from going on.
    was_requested: bool,
}

impl Auditing {
    pub(super) fn new(
        state: &MemberState,
        covered: RaftIndex,
        suspicion: Option<&Suspicion>,
        seed: u64,
        now: Tick,
    ) -> Auditing {
        let wanted = match suspicion {
            Some(Suspicion::Audit(span)) => Some(span.clone()),
            Some(Suspicion::Fork) | None => None,
        };
        Auditing {
            sums: StateSums::new(state, covered),
            passes: Passes::default(),
            prng: Prng::new(seed),
            summing: None,
            waiting: None,
            answered: None,
            wanted,
            ticks: 0,
            logged: None,
            open: None,
            requests: VecDeque::new(),
            next_span_at: now,
            pass_begun: now,
            awaited_passes: 0,
            was_requested: false,
        }
    }

    /// The question to a member, or its answer, may be lost with the connection.
    pub(super) fn disconnected(&mut self, member: MemberId) {
        if let Some(open) = &mut self.open {
            open.awaited.remove(&member);
        }
    }

    fn request(&mut self, span: AuditSpan) {
        if self.requests.len() < REQUESTS_MAX && !self.requests.contains(&span) {
            self.requests.push_back(span);
        }
    }
}

impl Replica {
    /// With each tick.
    pub(super) fn audit(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let mismatch = self.state.mismatch.take();
        if let Some(mismatch) = mismatch {
            out.notices.push(Notice::Mismatch(mismatch));
            // Counts of keys are wrong until the changes are in the trees.
            self.log.checkpoints.want();
        }
        let is_on = ctx.config.audit.interval_ms > 0;
        self.state.metrics.is_auditing.set((is_on && self.state.members.len() > 1).into());
        if !is_on {
            return;
        }
        let span = mismatch.map(|mismatch| match mismatch {
            Mismatch::Key(revision) => AuditSpan::of_revision(revision),
            Mismatch::Lease(_) => AuditSpan::Nothing,
        });
        self.auditing.wanted = self.auditing.wanted.take().or(span);
        self.auditing.ticks += 1;
        let peers = self.state.connected.keys().map(|id| self.peers.get(*id));
        self.hash_checks.note_earlier(peers.filter(|peer| !peer.has_digests).map(|peer| peer.life));
        if let Some(leader) = self.role.followed().filter(|id| self.peers.get(*id).audits)
            && self.takes_part()
            && (mismatch.is_some() || self.auditing.ticks.is_multiple_of(ctx.config.election_ticks))
        {
            let request = self.auditing.wanted.clone().map(AuditMessage::Request);
            out.peers
                .extend(request.map(|request| (leader, PeerMessage::Audit(Box::new(request)))));
        }
        self.sum_up_next(ctx, out);
        if self.is_open() {
            self.lead_audit(ctx, out);
        } else {
            self.auditing.open = None;
        }
    }

    /// Takes a message of an audit.
    pub(super) fn audit_message(
        &mut self,
        ctx: &mut StepContext,
        from: MemberId,
        message: AuditMessage,
        out: &mut Outbox,
    ) {
        if ctx.config.audit.interval_ms == 0 {
            return;
        }
        match message {
            AuditMessage::Question(question) => {
                self.auditing.waiting = Some((from, question));
                self.sum_up_next(ctx, out);
            }
            AuditMessage::Answer(answer) => {
                let life = self.peers.get(from).life;
                self.take_answer(ctx, AuditAnswer { member: from, life, ..answer }, out);
            }
            AuditMessage::Result(question, answers) => self.conclude(ctx, &question, &answers, out),
            AuditMessage::Request(span) if self.is_open() => self.auditing.request(span),
            AuditMessage::Request(_) => {}
        }
    }

    /// The other members that can answer now. A clone must not make a quorum.
    fn auditors(&self, ctx: &StepContext) -> impl Iterator<Item = MemberId> {
        let (now, election_ms) = (ctx.now, ctx.config.election_ms());
        self.state.connected.keys().copied().filter(move |id| {
            let peer = self.peers.get(*id);
            peer.audits
                && peer.is_verified
                && peer.is_heard(now, election_ms)
                && peer.report.is_some_and(|report| !report.lacks_store)
                && self.log.orderer.is_in_sync(*id)
        })
    }

    /// Ends the open question if its time is up, and begins the next one if that is due.
    fn lead_audit(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        if let Some(span) = self.auditing.wanted.clone() {
            self.auditing.request(span);
        }
        self.close_question(ctx, out);
        let Auditing { open, summing, next_span_at, .. } = &self.auditing;
        if open.is_some() || summing.is_some() || ctx.now < *next_span_at {
            return;
        }
        let mut members: Lives =
            self.auditors(ctx).map(|id| (id, self.peers.get(id).life)).collect();
        members.insert(self.state.own, ctx.config.audit.life);
        let voters = self.state.members.voters().filter(|id| members.contains_key(id)).count();
        if members.len() < 2 || voters < self.state.members.quorum() {
            return;
        }
        let visible = ctx.shared.ring.visible();
        let Some((span, pass)) = self.next_span(ctx, &members) else { return };
        let span = match span {
            AuditSpan::History { after, upto } => {
                let newest = end_of(visible.revision);
                let after = after.max(end_of(self.state.compact)).min(newest);
                let revisions = (ctx.config.audit.span_ns * REVISIONS_PER_MS).div_ceil(1_000_000);
                let furthest = end_of(Revision(after.0.0.saturating_add_unsigned(revisions)));
                AuditSpan::History { after, upto: upto.min(furthest).clamp(after, newest) }
            }
            span => span,
        };
        let number = self.auditing.prng.next_u64();
        let (index, revision) = (visible.index, visible.revision);
        let question = AuditQuestion { number, index, revision, span, pass };
        self.auditing.waiting = Some((self.state.own, question));
        self.sum_up_next(ctx, out);
    }

    /// What is left to compare, and the pass that this belongs to.
    fn next_span(
        &mut self,
        ctx: &StepContext,
        members: &Lives,
    ) -> Option<(AuditSpan, Option<Revision>)> {
        let (has_suspect, is_hurried) = (self.has_suspect(), self.is_hurried());
        let auditing = &mut self.auditing;
        let may_request = !std::mem::take(&mut auditing.was_requested);
        if let Some(span) = may_request.then(|| auditing.requests.pop_front()).flatten() {
            auditing.was_requested = true;
            return Some((span, None));
        }
        if let Some((span, revision)) = auditing.passes.rest() {
            return Some((span, Some(revision)));
        }
        if !is_hurried && ctx.now < auditing.pass_begun.plus_ms(ctx.config.audit.interval_ms) {
            return None;
        }
        auditing.pass_begun = ctx.now;
        auditing.awaited_passes = if has_suspect { auditing.awaited_passes + 1 } else { 0 };
        let revision = ctx.shared.ring.visible().revision;
        Some((auditing.passes.first_span(revision, members), Some(revision)))
    }

    /// Whether a member does not serve until it has agreed on a whole pass.
    fn has_suspect(&self) -> bool {
        self.state.connected.keys().any(|id| self.peers.get(*id).report().is_suspect)
    }

    fn is_hurried(&self) -> bool {
        self.has_suspect() && self.auditing.awaited_passes <= HURRIED_PASSES_MAX
    }

    /// Has the shards sum up the span of the next question, once they have applied its entry.
    fn sum_up_next(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let is_free = self.auditing.summing.is_none() && self.has_store();
        let applied = ctx.shared.ring.visible().index;
        let is_due =
            |(_, question): &mut (MemberId, AuditQuestion)| is_free && question.index <= applied;
        let Some((asker, question)) = self.auditing.waiting.take_if(is_due) else { return };
        let work_ns_max = (asker == self.state.own).then_some(ctx.config.audit.span_ns);
        let ask =
            AuditAsk { span: question.span.clone(), revision: question.revision, work_ns_max };
        ctx.send_core(ctx.core, ToCore::Audit(Box::new(ask)), out);
        self.auditing.summing = Some((asker, question));
    }

    /// The shards have summed up a span, or cannot.
    pub(super) fn summed_up(
        &mut self,
        ctx: &mut StepContext,
        found: Option<SpanSum>,
        out: &mut Outbox,
    ) {
        let (asker, mut question) =
            self.auditing.summing.take().expect("a span that was asked for");
        let sums = found.as_ref().zip(self.auditing.sums.at(question.index));
        let sums = sums.map(|(found, mut sums)| {
            sums[AuditPart::Keys as usize] = found.sum;
            sums
        });
        let answer = AuditAnswer {
            number: question.number,
            member: self.state.own,
            life: ctx.config.audit.life,
            release: ctx.config.audit.release,
            sums,
            cost_ns: found.as_ref().map_or(0, |found| found.work_ns),
            copy_of: self.copy_of(),
        };
        self.auditing.answered = Some(answer);
        if asker != self.state.own {
            out.peers.push((asker, PeerMessage::Audit(Box::new(AuditMessage::Answer(answer)))));
        } else if let Some(found) = found.filter(|_| sums.is_some() && self.is_open()) {
            question.span = found.span;
            let awaited: BTreeSet<MemberId> = self.auditors(ctx).collect();
            tell(&awaited, &AuditMessage::Question(question.clone()), out);
            let deadline = ctx.now.plus_ms(ANSWER_TIMEOUTS * ctx.config.election_ms());
            self.auditing.open =
                Some(OpenQuestion { question, awaited, answers: vec![answer], deadline });
        }
    }

    fn take_answer(&mut self, ctx: &mut StepContext, answer: AuditAnswer, out: &mut Outbox) {
        if let Some(open) = &mut self.auditing.open
            && open.question.number == answer.number
            && open.awaited.remove(&answer.member)
        {
            open.answers.push(answer);
            self.close_question(ctx, out);
        }
    }

    /// Tells all answers to the members, once there are no more to wait for.
    fn close_question(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let auditors: BTreeSet<MemberId> = self.auditors(ctx).collect();
        let is_over = |open: &mut OpenQuestion| {
            open.awaited.retain(|id| auditors.contains(id));
            open.awaited.is_empty() || open.deadline <= ctx.now
        };
        let Some(OpenQuestion { question, answers, .. }) = self.auditing.open.take_if(is_over)
        else {
            return;
        };
        let cost_ns = answers.iter().map(|answer| answer.cost_ns).max().unwrap_or(0);
        let cost_ns = cost_ns.min(COST_NS_MAX) + QUESTION_NS;
        let factor = if self.is_hurried() { HURRIED_REST_FACTOR } else { REST_FACTOR };
        self.auditing.next_span_at = ctx.now.plus_ns(cost_ns * factor);
        let has_told =
            |id: &MemberId| answers.iter().any(|it| it.member == *id && it.sums.is_some());
        if self.state.members.voters().filter(has_told).count() < self.state.members.quorum() {
            let retry_at = ctx.now.plus_ms(RETRY_TIMEOUTS * ctx.config.election_ms());
            self.auditing.next_span_at = self.auditing.next_span_at.max(retry_at);
            return;
        }
        self.conclude(ctx, &question, &answers, out);
        tell(&auditors, &AuditMessage::Result(question, answers), out);
    }

    /// Judges this member by all answers to a question.
    fn conclude(
        &mut self,
        ctx: &StepContext,
        question: &AuditQuestion,
        answers: &[AuditAnswer],
        out: &mut Outbox,
    ) {
        let own = self.auditing.answered.filter(|own| own.number == question.number);
        let is_listed = |own: AuditAnswer| {
            let listed = answers.iter().find(|answer| answer.member == own.member);
            listed.is_some_and(|listed| listed.sums == own.sums)
        };
        let finding = judge(self.state.own, answers, &self.state.members);
        let finding = finding.filter(|_| own.is_some_and(is_listed));
        let with_quorum = finding.as_ref().filter(|it| it.standpoint == Standpoint::WithQuorum);
        let agrees =
            |it: &&AuditAnswer| with_quorum.is_some_and(|all| all.agreeing.contains(&it.member));
        let agreeing = answers.iter().filter(agrees).map(|it| (it.member, it.life)).collect();
        let is_unanimous = finding.as_ref().is_some_and(|finding| finding.differing.is_empty());
        let end = self.auditing.passes.note(question, agreeing, is_unanimous, self.state.compact);
        self.state.metrics.audited_spans.add(finding.is_some().into());
        if let Some(end) = end {
            // A new leader does not begin the next pass before its time.
            if !self.is_open() {
                self.auditing.pass_begun = ctx.now;
            }
            self.count_audit(ctx.now, end.has_agreed, end.is_unanimous);
            if end.has_agreed {
                self.divergence.clear(out);
                self.note_audit(true, out);
            }
            if prevail(|id| self.auditing.passes.has_agreed(id), answers, &self.state.members) {
                self.confirm_copy(out);
            }
        }
        let Some(finding) = finding else { return };
        self.auditing.wanted.take_if(|_| question.pass.is_none());
        let is_contradicted = finding.standpoint == Standpoint::Contradicted;
        self.note_difference(finding, question.revision, ctx.now, out);
        if is_contradicted {
            self.contradicted(Suspicion::Audit(question.span.clone()), out);
        }
    }

    /// Shows the end of an audit in the metrics.
    pub(super) fn count_audit(&self, now: Tick, has_agreed: bool, is_unanimous: bool) {
        let metrics = &self.state.metrics;
        if is_unanimous {
            metrics.audit_differs.set(0);
        }
        if has_agreed {
            metrics.last_audit.set(i64::try_from(now.0).unwrap_or(i64::MAX));
        }
    }

    /// Tells the operator if members differ, unless that was said a moment ago.
    pub(super) fn note_difference(
        &mut self,
        finding: AuditFinding,
        revision: Revision,
        now: Tick,
        out: &mut Outbox,
    ) {
        if finding.differing.is_empty() {
            return;
        }
        self.state.metrics.audit_differs.set(1);
        if matches!(finding.standpoint, Standpoint::Undecided | Standpoint::AgainstOtherRelease) {
            self.note_audit(false, out);
        }
        let is_said = |(logged, at): &(AuditFinding, Tick)| {
            *logged == finding && now < at.plus_ms(LOG_REPEAT_MS)
        };
        if !self.auditing.logged.as_ref().is_some_and(is_said) {
            self.auditing.logged = Some((finding.clone(), now));
            // The odd member may have led, and its changes may have spoiled the counts of keys. The
            // odd member itself must not write down what a restart could heal.
            if finding.standpoint == Standpoint::WithQuorum {
                self.log.checkpoints.want();
            }
            out.notices.push(Notice::AuditDiffers(Box::new(finding), revision));
        }
    }
}

fn tell(members: &BTreeSet<MemberId>, message: &AuditMessage, out: &mut Outbox) {
    out.peers.extend(members.iter().map(|id| (*id, PeerMessage::Audit(Box::new(message.clone())))));
}
