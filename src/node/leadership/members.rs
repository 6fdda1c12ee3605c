//! Changes of members: one at a time, since each counts for the next.
//!
//! If the vote of a new member raises the quorum, it first follows without one, whatever its
//! request says. This leader promotes it when it has caught up, so that the cluster never waits for
//! a copy. Otherwise its vote can only help, and it has it at once.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use sha1::{Digest, Sha1};

use super::{Leadership, Outbox};
use crate::base::MemberId;
use crate::base::canary::{Canary, is_planted};
use crate::base::effect::Effect;
use crate::base::members::{Member, MemberChange, MemberRole, Members};
use crate::base::prng::Prng;
use crate::base::reject::Reject;
use crate::node::StepContext;
use crate::node::mail::{DependsOn, Origin, Submission};
use crate::node::member_state::MemberState;
use crate::node::members::described;
use crate::orderer::{LogOrder, Prepared, Proposal};
use crate::wire::call::{Answer, MemberRequest, Request};

/// Changes that wait for the one before. One more is refused.
const MEMBER_CHANGES_MAX: usize = 1_000;
/// A member is connected if it has been for so long.
const CONNECTED_MS: u64 = 5_000;

/// Changes of this term.
#[derive(Debug, Default)]
pub(super) struct MemberDecisions {
    /// Effects that are decided and not committed.
    in_flight: usize,
    waiting: VecDeque<(Origin, MemberRequest)>,
    /// The next one removes this member, so another one has to lead first.
    removes_leader: bool,
    /// Something has changed since the last check.
    is_unseen: bool,
}

impl MemberDecisions {
    /// Of a new term: what members are like may have changed before it.
    pub(super) fn begin() -> MemberDecisions {
        MemberDecisions { is_unseen: true, ..MemberDecisions::default() }
    }

    /// Calls that were not decided.
    pub(super) fn abandon(self) -> impl Iterator<Item = Submission> {
        let back =
            |(origin, request)| Submission::Coordinate(origin, Request::ChangeMembers(request));
        self.waiting.into_iter().map(back)
    }
}

impl Leadership {
    /// Whether another member has to lead before the next change.
    pub(in crate::node) fn leaves(&self) -> bool {
        self.members.removes_leader
    }

    /// Whether a change of members is decided and not committed.
    pub(in crate::node) fn changes_members(&self) -> bool {
        self.members.in_flight > 0
    }

    /// A member has said something of itself, or has caught up.
    pub(in crate::node) fn look_at_members(&mut self) {
        self.members.is_unseen = true;
    }

    /// A client wants to change the members.
    pub(super) fn change_members(
        &mut self,
        state: &MemberState,
        ctx: &mut StepContext,
        (origin, request): (Origin, MemberRequest),
        out: &mut Outbox,
    ) {
        if self.members.waiting.len() >= MEMBER_CHANGES_MAX {
            return ctx.answer(origin, Err(Reject::TooManyRequests), out);
        }
        self.members.waiting.push_back((origin, request));
        self.next_member_change(state, ctx, out);
    }

    /// Decides the next change, if none is on its way.
    fn next_member_change(&mut self, state: &MemberState, ctx: &mut StepContext, out: &mut Outbox) {
        while self.members.in_flight == 0 || is_planted(Canary::TwoMemberChanges) {
            // Another member removes this one: it leads by then.
            let removes_own = |(_, request): &(Origin, MemberRequest)| {
                *request == MemberRequest::Remove(ctx.config.member)
                    && ctx.shared.status.has_others()
            };
            let Some((origin, request)) = self.members.waiting.front().cloned() else { return };
            let decided =
                self.check_not_moving().and_then(|()| decide(state, ctx, request.clone()));
            if matches!(request, MemberRequest::Promote(_)) {
                state.metrics.count_promotion(decided.as_ref().err().copied());
            }
            if let (Ok(_), MemberRequest::Remove(id)) = (&decided, &request)
                && let Some(change) = demotion(&state.members, *id)
            {
                return self.propose_members(ctx, vec![change], None);
            }
            if decided.is_ok() && removes_own(&(origin, request)) {
                self.members.removes_leader = true;
                return;
            }
            self.members.waiting.pop_front();
            match decided {
                Ok(change) => {
                    let mut members = (*state.members).clone();
                    members.apply(&change);
                    assert!(members.voters().next().is_some(), "a change leaves no voter");
                    let is_new = state.members.get(change.id).is_none();
                    let shown = described(&members);
                    let answer = match is_new {
                        true => Answer::MemberAdded(change.id, shown),
                        false => Answer::MemberList(shown),
                    };
                    let changes = [recorded(state), vec![change]].concat();
                    self.propose_members(ctx, changes, Some(origin.prepared(Ok(answer))));
                }
                Err(reject) => {
                    self.answer(ctx, origin, Err(reject), DependsOn::default(), out);
                }
            }
        }
    }

    fn propose_members(
        &mut self,
        ctx: &StepContext,
        changes: Vec<MemberChange>,
        answer: Option<Prepared>,
    ) {
        assert!(
            !self.changes_members() || is_planted(Canary::TwoMemberChanges),
            "a membership change is proposed before the previous one is committed"
        );
        self.members.in_flight = changes.len();
        let effects = changes.into_iter().map(|change| Effect::Member(Arc::new(change)));
        let effects: Vec<_> =
            effects.map(|effect| crate::base::batch::Placed::new(None, effect)).collect();
        let bytes = effects.iter().map(|placed| placed.effect.log_len()).sum();
        let place = LogOrder::After(ctx.shared.writes.newest_taken());
        self.proposals.offer(Proposal { place, effects, bytes, credit: 0, answer });
    }

    /// A change of members is committed.
    pub(super) fn member_changed(
        &mut self,
        state: &MemberState,
        ctx: &mut StepContext,
        change: &MemberChange,
        out: &mut Outbox,
    ) {
        assert!(
            self.changes_members() || is_planted(Canary::TwoMemberChanges),
            "a membership change is committed but not decided"
        );
        self.members.in_flight = self.members.in_flight.saturating_sub(1);
        self.members.is_unseen = true;
        if change.is_removal() {
            // Once this is committed, the others know that the member is gone.
            self.proposals.want_barrier();
        }
        self.next_member_change(state, ctx, out);
    }

    /// Notes what members say of themselves, and lets those vote that have caught up. A member
    /// that is alone and was never asked to change that writes nothing.
    pub(super) fn keep_members(&mut self, state: &MemberState, ctx: &StepContext) -> bool {
        if !std::mem::take(&mut self.members.is_unseen) {
            return false;
        }
        let is_alone = state.members.len() <= 1 && !state.members.is_recorded();
        let is_alone = is_alone && state.forced_out.is_empty();
        if self.members.in_flight > 0 || is_alone {
            return false;
        }
        let mut changes = recorded(state);
        if !state.forced_out.is_empty() {
            // The log may name this member as a learner.
            let (id, member) = (state.own, state.members.get(state.own).cloned());
            changes = vec![MemberChange { id, member }];
        }
        let lost = state.forced_out.iter().map(|id| MemberChange { id: *id, member: None });
        changes.extend(lost);
        for (id, (name, client_urls)) in &state.introduced {
            let Some(known) = state.members.get(*id) else { continue };
            if (&known.name, &known.client_urls) != (name, client_urls) {
                let (name, client_urls) = (name.clone(), client_urls.clone());
                let member = Member { name, client_urls, ..known.clone() };
                changes.retain(|change| change.id != *id);
                changes.insert(0, MemberChange { id: *id, member: Some(member) });
            }
        }
        if changes.is_empty() {
            changes.extend(promotion(state));
        }
        if state.members.history() == 0 {
            let random = Prng::new(ctx.config.seed ^ self.term.0).next_u64();
            changes.push(MemberChange::history(random as u32));
        }
        if changes.is_empty() {
            return false;
        }
        self.propose_members(ctx, changes, None);
        true
    }
}

/// Gives its vote to a member that has joined, if its time has come.
fn promotion(state: &MemberState) -> Option<MemberChange> {
    let present = state.present.iter().filter(|_| state.members.has_free_vote());
    state.in_sync.iter().chain(present).find_map(|id| {
        let member = state.members.get(*id).filter(|one| one.role == MemberRole::Joining)?;
        let member = Member { role: MemberRole::Voter, ..member.clone() };
        Some(MemberChange { id: *id, member: Some(member) })
    })
}

/// Takes the vote from a member that has never started, if no quorum could admit it after the
/// removal of another one.
fn demotion(members: &Members, removed: MemberId) -> Option<MemberChange> {
    let rest = || members.voters().filter(|id| *id != removed);
    let has_started =
        |id: &MemberId| members.get(*id).is_some_and(|member| !member.name.is_empty());
    let started = rest().filter(has_started).count();
    let is_short = members.is_recorded() && started > 0 && started <= rest().count() / 2;
    let id = rest().find(|id| is_short && !has_started(id))?;
    let member = Member { role: MemberRole::Joining, ..members.get(id)?.clone() };
    Some(MemberChange { id, member: Some(member) })
}

/// All members as entries, if the log does not name them yet.
fn recorded(state: &MemberState) -> Vec<MemberChange> {
    if state.members.is_recorded() {
        return Vec::new();
    }
    let all = state.members.iter();
    all.map(|(id, member)| MemberChange { id, member: Some(member.clone()) }).collect()
}

/// What a request comes to, if it is allowed.
fn decide(
    state: &MemberState,
    ctx: &StepContext,
    request: MemberRequest,
) -> Result<MemberChange, Reject> {
    let members = &state.members;
    let rules = ctx.config.membership;
    let quorum = |voters: usize| voters / 2 + 1;
    let votes = |member: &Member| member.role != MemberRole::Learner;
    let voters: Vec<MemberId> =
        members.iter().filter(|(_, member)| votes(member)).map(|(id, _)| id).collect();
    let is_started = |id: &MemberId| members.get(*id).is_some_and(|member| !member.name.is_empty());
    let started = voters.iter().copied().filter(is_started).collect::<BTreeSet<MemberId>>();
    let connected = voters.iter().filter(|id| is_connected(state, ctx, **id)).count();
    match request {
        MemberRequest::Add { peer_urls, is_learner } => {
            if rules.is_strict && voters.len() > 1 {
                if !is_learner && started.len() < quorum(voters.len() + 1) {
                    return Err(Reject::MemberNotEnoughStarted);
                }
                if connected < quorum(voters.len() + 1) {
                    return Err(Reject::Unhealthy);
                }
            }
            addition(members, ctx, peer_urls, is_learner)
        }
        MemberRequest::Remove(id) => {
            let member = members.get(id).ok_or(Reject::MemberNotFound)?;
            // Without a voter no member could ever lead again, whatever the rules are.
            if members.voters().all(|voter| voter == id) {
                return Err(Reject::MemberNotEnoughStarted);
            }
            if rules.is_strict && votes(member) {
                let rest = started.iter().filter(|other| **other != id).count();
                if rest < quorum(voters.len() - 1) {
                    return Err(Reject::MemberNotEnoughStarted);
                }
                let is_enough = connected > (voters.len() - 1) / 2 + 1;
                // One that is down does not count towards the quorum, so it can go.
                let is_up = id == ctx.config.member || state.connected.contains_key(&id);
                if is_up && !is_enough {
                    return Err(Reject::Unhealthy);
                }
            }
            Ok(MemberChange { id, member: None })
        }
        MemberRequest::Update { id, peer_urls } => {
            let member = members.get(id).ok_or(Reject::MemberNotFound)?;
            refuse_taken(members, Some(id), &peer_urls)?;
            Ok(MemberChange { id, member: Some(Member { peer_urls, ..member.clone() }) })
        }
        MemberRequest::Promote(id) => {
            let member = members.get(id).ok_or(Reject::MemberNotFound)?;
            if votes(member) {
                return Err(Reject::MemberNotLearner);
            }
            if !state.in_sync.contains(&id) {
                return Err(Reject::LearnerNotReady);
            }
            if rules.is_strict && started.len() + 1 < quorum(voters.len() + 1) {
                return Err(Reject::MemberNotEnoughStarted);
            }
            let member = Member { role: MemberRole::Voter, ..member.clone() };
            Ok(MemberChange { id, member: Some(member) })
        }
    }
}

/// Whether this is the member itself, or one that has been connected for a while.
fn is_connected(state: &MemberState, ctx: &StepContext, id: MemberId) -> bool {
    let since = state.connected.get(&id);
    id == ctx.config.member || since.is_some_and(|since| since.plus_ms(CONNECTED_MS) <= ctx.now)
}

/// A new member, if the cluster has a place for it.
fn addition(
    members: &Members,
    ctx: &StepContext,
    peer_urls: Vec<String>,
    is_learner: bool,
) -> Result<MemberChange, Reject> {
    refuse_taken(members, None, &peer_urls)?;
    let learners = members.iter().filter(|(_, member)| member.role == MemberRole::Learner).count();
    if is_learner && learners >= ctx.config.membership.learners_max {
        return Err(Reject::TooManyLearners);
    }
    let id = new_id(ctx, &peer_urls);
    if members.get(id).is_some() || members.is_removed(id) {
        return Err(Reject::MemberExists);
    }
    let role = match (is_learner, members.has_free_vote()) {
        (true, _) => MemberRole::Learner,
        (false, true) => MemberRole::Voter,
        (false, false) => MemberRole::Joining,
    };
    let member = Member { role, peer_urls, ..Member::default() };
    Ok(MemberChange { id, member: Some(member) })
}

/// No two members are reached at one address.
fn refuse_taken(
    members: &Members,
    own: Option<MemberId>,
    peer_urls: &[String],
) -> Result<(), Reject> {
    let mut others = members.iter().filter(|(id, _)| Some(*id) != own);
    let is_taken =
        others.any(|(_, member)| member.peer_urls.iter().any(|url| peer_urls.contains(url)));
    if is_taken { Err(Reject::PeerUrlExists) } else { Ok(()) }
}

/// An ID that no member has had: of the addresses and the time, as etcd makes it.
fn new_id(ctx: &StepContext, peer_urls: &[String]) -> MemberId {
    let mut hash = Sha1::new();
    peer_urls.iter().for_each(|url| hash.update(url));
    hash.update((ctx.config.seed ^ ctx.now.0).to_be_bytes());
    let sum = hash.finalize();
    MemberId(u64::from_be_bytes(sum[..8].try_into().expect("a sum of 20 bytes")) | 1)
}
