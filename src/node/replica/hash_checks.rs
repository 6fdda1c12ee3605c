//! Members compare their HashKV: at a start, periodically, and after compactions.
//!
//! One member asks all that are connected for the hash at its own revision. Two hashes can only be
//! compared if they have the same compact revision. A difference raises the CORRUPT alarm, or keeps
//! a starting member from serving. Nothing is repaired: the majority may be wrong.
//!
//! Members of release 0.2.0 know no audit, but answer these questions. So while one is connected, a
//! comparison stands in for the audit. It only warns.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::audit::AuditPart;
use crate::base::kv_hashes::KvHash;
use crate::base::{MemberId, Revision, Tick};
use crate::node::PeerMessage;
use crate::node::audit::{AuditAnswer, AuditFinding, Standpoint, judge};
use crate::node::mail::{Origin, Submission, ToCore};
use crate::node::member_state::MemberState;
use crate::node::reports::notice::{HashCheck, Notice};
use crate::node::{HashCheckSettings, Outbox, StepContext, Stop};
use crate::wire::call::{Answer, InternalCall, Reply, ReplyTo, Request};
use crate::wire::etcdserverpb as pb;

/// A starting member serves after this time, and goes on comparing.
const INITIAL_CHECK_MS: u64 = 10_000;
/// Time for all answers. The hash of a large store takes minutes.
const ANSWERS_MS: u64 = 600_000;
/// Time for a member to reach the revision that it is asked about.
const CATCH_UP_MS: u64 = 2_000;

/// After a comparison that stands in for the audit, a member rests so many times as long for each
/// member that may ask too.
const AUDIT_REST_FACTOR: u64 = 60;

/// A comparison of this member that is under way.
#[derive(Debug)]
struct Comparison {
    kind: HashCheck,
    revision: Revision,
    begun: Tick,
    awaited: BTreeSet<MemberId>,
    hashes: BTreeMap<MemberId, KvHash>,
}

#[derive(Debug, Default)]
pub(super) struct HashChecks {
    /// The member does not serve before the initial comparison.
    holds_start: bool,
    has_failed_start: bool,
    comparison: Option<Comparison>,
    last_periodic: Tick,
    /// When the leader last looked for a compaction, and the compact revision that it compared.
    last_compaction: (Tick, Revision),
    /// The newest question of each member, and when it came.
    asked: BTreeMap<MemberId, (Revision, Tick)>,
    /// The revision that this member hashes. It hashes one at a time.
    hashing: Option<Revision>,
    /// The starts of the connected members that know no audit.
    earlier: Vec<u64>,
    /// The revision at which all have agreed last, and those starts at that time.
    audited: Option<(Revision, Vec<u64>)>,
    /// When the next comparison may stand in for the audit; `None`: no member has needed one yet.
    audit_at: Option<Tick>,
    finding: Option<(AuditFinding, Revision)>,
}

impl HashChecks {
    pub(super) fn new(settings: HashCheckSettings) -> HashChecks {
        HashChecks { holds_start: settings.at_start, ..HashChecks::default() }
    }

    /// Whether the member must not serve yet.
    pub(super) fn holds_start(&self) -> bool {
        self.holds_start
    }

    /// These starts of members that know no audit are connected.
    pub(super) fn note_earlier(&mut self, lives: impl Iterator<Item = u64>) {
        self.earlier = lives.collect();
    }

    /// What the last comparison has found that stood in for the audit, and at which revision.
    pub(super) fn take_finding(&mut self) -> Option<(AuditFinding, Revision)> {
        self.finding.take()
    }

    /// Begins a comparison if one is due, and ends one that has all its answers. Returns the alarms
    /// to raise. `takes_part`: this member has caught up with a leader, or `leads`.
    pub(super) fn poll(
        &mut self,
        ctx: &mut StepContext,
        state: &MemberState,
        leads: bool,
        takes_part: bool,
        out: &mut Outbox,
    ) -> Vec<Submission> {
        if self.comparison.is_none()
            && let Some(kind) = self.due(ctx, state, leads, takes_part)
        {
            let revision = ctx.shared.ring.visible().revision;
            let mut awaited: BTreeSet<MemberId> = state.connected.keys().copied().collect();
            out.peers.extend(awaited.iter().map(|to| (*to, PeerMessage::AskHash(revision))));
            awaited.insert(ctx.config.member);
            self.asked.insert(ctx.config.member, (revision, ctx.now));
            let (begun, hashes) = (ctx.now, BTreeMap::new());
            self.comparison = Some(Comparison { kind, revision, begun, awaited, hashes });
        }
        self.hash_next(ctx, out);
        let Some(comparison) = &mut self.comparison else { return Vec::new() };
        self.holds_start &= comparison.begun.plus_ms(INITIAL_CHECK_MS) > ctx.now;
        comparison.awaited.retain(|id| state.reaches(*id));
        let is_over = |one: &mut Comparison| {
            one.awaited.is_empty() || one.begun.plus_ms(ANSWERS_MS) < ctx.now
        };
        let over = self.comparison.take_if(is_over);
        over.map_or_else(Vec::new, |comparison| self.conclude(ctx, state, &comparison, out))
    }

    fn due(
        &mut self,
        ctx: &StepContext,
        state: &MemberState,
        leads: bool,
        takes_part: bool,
    ) -> Option<HashCheck> {
        let settings = ctx.config.hash_checks;
        if self.has_failed_start || self.holds_start && !takes_part {
            return None;
        }
        if state.connected.is_empty() {
            self.holds_start = false;
            return None;
        }
        if self.holds_start {
            return Some(HashCheck::Initial);
        }
        let has_passed = |last: &mut Tick, period_ms: u64| {
            let is_due = leads && period_ms > 0 && last.plus_ms(period_ms) <= ctx.now;
            *last = if is_due { ctx.now } else { *last };
            is_due
        };
        if has_passed(&mut self.last_periodic, settings.period_ms) {
            return Some(HashCheck::Periodic);
        }
        let ((looked, compared), compact) = (&mut self.last_compaction, state.compact);
        let is_due = has_passed(looked, settings.compaction_period_ms)
            && std::mem::replace(compared, compact) < compact;
        if is_due {
            return Some(HashCheck::Compaction);
        }
        (takes_part && self.is_audit_due(ctx)).then_some(HashCheck::Audit)
    }

    fn is_audit_due(&mut self, ctx: &StepContext) -> bool {
        if self.earlier.is_empty() {
            return false;
        }
        let next_at = ctx.now.plus_ms(ctx.config.audit.interval_ms);
        if ctx.now < *self.audit_at.get_or_insert(next_at) {
            return false;
        }
        self.audit_at = Some(next_at);
        let revision = ctx.shared.ring.visible().revision;
        let is_known =
            |(at, lives): &(Revision, Vec<u64>)| *at == revision && *lives == self.earlier;
        if self.audited.as_ref().is_some_and(is_known) {
            let standpoint = Standpoint::WithQuorum;
            let (agreeing, differing, parts) = Default::default();
            self.finding =
                Some((AuditFinding { standpoint, agreeing, differing, parts }, revision));
            return false;
        }
        true
    }

    /// Ends a comparison that stands in for the audit.
    fn conclude_audit(
        &mut self,
        ctx: &StepContext,
        state: &MemberState,
        comparison: &Comparison,
        hashes: &[(MemberId, u32)],
    ) {
        let rest_ns = ctx.now.since(comparison.begun) * AUDIT_REST_FACTOR * hashes.len() as u64;
        self.audit_at = self.audit_at.max(Some(ctx.now.plus_ns(rest_ns)));
        let answer = |(member, hash): &(MemberId, u32)| AuditAnswer {
            number: 0,
            member: *member,
            life: 0,
            // So no two members have the same.
            release: member.0,
            sums: Some(
                AuditPart::ALL.map(|part| if part == AuditPart::Keys { (*hash).into() } else { 0 }),
            ),
            cost_ns: 0,
            copy_of: None,
        };
        let answers: Vec<AuditAnswer> = hashes.iter().map(answer).collect();
        let Some(finding) = judge(state.own, &answers, &state.members) else { return };
        let is_complete = finding.standpoint == Standpoint::WithQuorum
            && finding.agreeing.len() > state.connected.len();
        self.audited = is_complete.then(|| (comparison.revision, self.earlier.clone()));
        self.finding = Some((finding, comparison.revision));
    }

    fn conclude(
        &mut self,
        ctx: &mut StepContext,
        state: &MemberState,
        comparison: &Comparison,
        out: &mut Outbox,
    ) -> Vec<Submission> {
        let Comparison { kind, revision, hashes, .. } = comparison;
        let own = ctx.config.member;
        let compact = hashes.get(&own).map(|hash| hash.compact);
        let comparable = hashes.iter().filter(|(_, hash)| Some(hash.compact) == compact);
        let hashes: Vec<(MemberId, u32)> = comparable.map(|(id, hash)| (*id, hash.hash)).collect();
        if *kind == HashCheck::Audit {
            self.conclude_audit(ctx, state, comparison, &hashes);
            return Vec::new();
        }
        let differing = differing(&hashes);
        if self.holds_start && differing.iter().any(|id| [MemberId(0), own].contains(id)) {
            self.has_failed_start = true;
            out.stop(Stop::Differs(*revision));
            return Vec::new();
        }
        self.holds_start = false;
        let mut alarms = Vec::new();
        for member_id in differing {
            out.notices.push(Notice::HashDiffers(member_id, *revision));
            let request = Request::Alarm(pb::AlarmRequest {
                action: pb::alarm_request::AlarmAction::Activate.into(),
                member_id: member_id.0,
                alarm: pb::AlarmType::Corrupt.into(),
            });
            alarms.push(Submission::Coordinate(own_call(ctx, InternalCall::Alarm), request));
        }
        out.notices.push(Notice::HashesCompared(*kind, *revision, hashes.len().saturating_sub(1)));
        alarms
    }

    /// Another member asks for the hash at a revision.
    pub(super) fn asked(&mut self, member: MemberId, revision: Revision, now: Tick) {
        self.asked.insert(member, (revision, now));
    }

    /// Has the core hash the next revision that a member waits for.
    fn hash_next(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let is_due = |(revision, since): &&(Revision, Tick)| {
            *revision <= ctx.shared.ring.visible().revision || since.plus_ms(CATCH_UP_MS) <= ctx.now
        };
        if self.hashing.is_none()
            && let Some((revision, _)) = self.asked.values().find(is_due)
        {
            self.hashing = Some(*revision);
            ctx.send_core(
                ctx.core,
                ToCore::Hash(own_call(ctx, InternalCall::Hash), *revision),
                out,
            );
        }
    }

    /// A call of this member itself is answered.
    pub(super) fn answered(
        &mut self,
        own: MemberId,
        call: InternalCall,
        reply: Reply,
        out: &mut Outbox,
    ) {
        // If an alarm is not raised, the next comparison raises it.
        let Some(revision) = self.hashing.take_if(|_| call == InternalCall::Hash) else { return };
        let hash = match reply {
            Ok(Answer::HashKv { hash, compact, .. }) => Some(KvHash { revision, compact, hash }),
            _ => None,
        };
        let asked = self.asked.extract_if(.., |_, (asked, _)| *asked == revision);
        for member in asked.map(|(member, _)| member).collect::<Vec<_>>() {
            match member == own {
                true => self.hashed(member, revision, hash),
                false => out.peers.push((member, PeerMessage::Hash(revision, hash))),
            }
        }
    }

    /// A member tells its hash, or that it has none at this revision.
    pub(super) fn hashed(&mut self, member: MemberId, revision: Revision, hash: Option<KvHash>) {
        if let Some(comparison) = &mut self.comparison
            && comparison.revision == revision
            && comparison.awaited.remove(&member)
        {
            comparison.hashes.extend(hash.map(|hash| (member, hash)));
        }
    }
}

fn own_call(ctx: &StepContext, call: InternalCall) -> Origin {
    Origin { reply_to: ReplyTo::Internal(call), access: ctx.shared.access.committed() }
}

/// The members whose hash is not that of most. Member 0 stands for all if no majority agrees.
fn differing(hashes: &[(MemberId, u32)]) -> Vec<MemberId> {
    let count = |hash: u32| hashes.iter().filter(|(_, other)| *other == hash).count();
    let odd = hashes.iter().filter(|(_, hash)| 2 * count(*hash) <= hashes.len());
    let odd: Vec<MemberId> = odd.map(|(member, _)| *member).collect();
    if !odd.is_empty() && odd.len() == hashes.len() { vec![MemberId(0)] } else { odd }
}

#[cfg(test)]
mod tests {
    use crate::base::MemberId;

    fn differing(hashes: &[u32]) -> Vec<u64> {
        let hashes: Vec<_> = (1..).map(MemberId).zip(hashes.iter().copied()).collect();
        super::differing(&hashes).iter().map(|member| member.0).collect()
    }

    #[test]
    fn the_minority_is_named() {
        assert!(differing(&[]).is_empty() && differing(&[7, 7]).is_empty());
        assert_eq!(differing(&[8, 7, 7]), [1]);
        assert_eq!(differing(&[7, 8]), [0]);
        assert_eq!(differing(&[7, 8, 9]), [0]);
    }
}
