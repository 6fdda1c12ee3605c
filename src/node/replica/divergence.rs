//! What a member does if it disagrees with others. Two members whose logs have forked do not talk,
//! and only a quorum of voters can say which of them is the odd one.
//!
//! ```text
//!       a quorum contradicts it         again            the leader gives it its turn
//! serving --------------------> suspect -----> expelled -----------------------------> rejoins
//!    ^     restarts in place       |              |  talks to no member
//!    '--- agrees with a quorum ----'              '------- too soon, or no room -----> exits
//! ```
//!
//! A suspect votes and stores entries, but it serves no client, evaluates nothing and lends no
//! store. Its restart closes all connections of clients, and rebuilds its state from the disk. The
//! data directory keeps the suspicion, so a member is expelled only on what it finds in one run.

use std::collections::BTreeMap;

use super::Replica;
use crate::base::members::Members;
use crate::base::{MemberId, RaftIndex, Term, Tick};
use crate::node::copy::ROOM_LEFT_BYTES;
use crate::node::{
    Dispute, Mark, Marks, Notice, Outbox, RejoinObstacle, StepContext, Stop, Suspicion,
};

/// What a member has said in a failed handshake counts for so long. It is dialed every second.
/// After so long without new proof of a fork, the two may talk again: the entries that differed may
/// have been uncommitted, and replaced since.
const DISPUTE_MS: u64 = 5_000;
/// A turn to rejoin lasts so long after the member's last request. By then it has restarted, and
/// reports that it has no store. A new leader waits half as long before it gives any turn.
const TURN_MS: u64 = 10_000;
/// A member that is ahead of a leader asks so often whom the others follow. That ends their
/// connections, so it has to leave time for an election over slow links.
const ASK_OTHERS_MS: u64 = 10_000;

/// A member whose log has forked from this member's.
#[derive(Clone, Copy, Debug)]
struct ForkedPeer {
    /// The fork is known of this start of the member. Its next one is compared anew.
    life: u64,
    /// When the fork was last proven.
    heard: Tick,
    /// The leader and the term that it has named when it was last dialed, and when that was.
    follows: Option<((MemberId, Term), Tick)>,
    /// It led then, and its log ended before this entry, which this member has committed.
    lacks: Option<RaftIndex>,
}

#[derive(Debug)]
pub(super) struct Divergence {
    suspicion: Option<Suspicion>,
    is_expelled: bool,
    forks: BTreeMap<MemberId, ForkedPeer>,
    /// The leader, its term, and the index of its entry that does not continue this member's
    /// revisions. The others may no longer know their revision at the end of this member's log.
    pub(super) misfit: Option<(MemberId, Term, RaftIndex)>,
    may_ask_others_at: Tick,
    /// Before then this member does not set its data aside.
    may_rejoin_at: Tick,
    free_bytes: Option<u64>,
    /// Since when this member's term is open.
    leads_since: Option<Tick>,
    /// The member whose turn it is to rejoin, and when it has last asked.
    turn: Option<(MemberId, Tick)>,
}

impl Divergence {
    pub(super) fn new(marks: &Marks, now: Tick) -> Divergence {
        Divergence {
            suspicion: marks.suspicion.clone(),
            is_expelled: false,
            forks: BTreeMap::new(),
            misfit: None,
            may_ask_others_at: now,
            may_rejoin_at: now.plus_ms(marks.rejoin_wait_ms),
            free_bytes: marks.free_bytes,
            leads_since: None,
            turn: None,
        }
    }

    /// Why this member does not serve, if a quorum has contradicted it.
    pub(super) fn suspicion(&self) -> Option<&Suspicion> {
        self.suspicion.as_ref()
    }

    /// Whether this member only waits for its turn to rejoin.
    pub(super) fn is_expelled(&self) -> bool {
        self.is_expelled
    }

    /// Whether anything says that this member's data may be the only copy of some writes.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.suspicion.is_some() || !self.forks.is_empty()
    }

    /// Whether a fork with this start of a member was proven lately.
    pub(super) fn has_fork_with(&self, member: MemberId, life: u64, now: Tick) -> bool {
        let peer = self.forks.get(&member);
        peer.is_some_and(|peer| peer.life == life && peer.heard.plus_ms(DISPUTE_MS) > now)
    }

    /// An entry that this member has committed, if it was beyond the log of a leader lately.
    pub(super) fn ahead_of(&self, leader: (MemberId, Term), now: Tick) -> Option<RaftIndex> {
        let peer = self.forks.get(&leader.0)?;
        let (follows, dialed) = peer.follows?;
        peer.lacks.filter(|_| follows == leader && dialed.plus_ms(DISPUTE_MS) > now)
    }

    /// Whether nothing may pass between this member and another one.
    pub(super) fn shuns(&self, member: MemberId) -> bool {
        self.is_expelled || self.forks.contains_key(&member)
    }

    /// Whether this member leads, and lets another one rejoin now.
    pub(super) fn grants_rejoin(&self, member: MemberId) -> bool {
        self.turn.is_some_and(|(granted, _)| granted == member)
    }

    /// A start of a member has passed the handshake.
    pub(super) fn greeted(&mut self, member: MemberId, life: u64, now: Tick) {
        if !self.has_fork_with(member, life, now) {
            self.forks.remove(&member);
        }
    }

    /// The member agrees with a quorum.
    pub(super) fn clear(&mut self, out: &mut Outbox) {
        if !self.is_expelled && self.suspicion.take().is_some() {
            out.marks.push(Mark::Suspicion(None));
            out.notices.push(Notice::Cleared);
        }
    }

    /// Whether a quorum of voters has another log, and follows one leader.
    fn is_outvoted(&self, members: &Members, now: Tick) -> bool {
        let follows = |id| self.forks.get(&id)?.follows;
        let recent =
            members.voters().filter_map(follows).filter(|(_, at)| at.plus_ms(DISPUTE_MS) > now);
        let leaders: Vec<(MemberId, Term)> = recent.map(|(leader, _)| leader).collect();
        let followers = |leader| leaders.iter().filter(|other| *other == leader).count();
        leaders.iter().any(|leader| followers(leader) >= members.quorum())
    }

    /// Why this member may not make way for a store of this size.
    fn obstacle(&self, store_bytes: u64, now: Tick) -> Option<RejoinObstacle> {
        let needed_bytes = store_bytes.saturating_add(ROOM_LEFT_BYTES);
        match self.free_bytes.filter(|free_bytes| *free_bytes < needed_bytes) {
            _ if now < self.may_rejoin_at => Some(RejoinObstacle::TooSoon),
            Some(free_bytes) => Some(RejoinObstacle::NoRoom { needed_bytes, free_bytes }),
            None => None,
        }
    }
}

impl Replica {
    /// Whether this member has a store that no quorum has contradicted.
    pub(super) fn is_trusted(&self) -> bool {
        self.has_store() && self.divergence.suspicion.is_none()
    }

    /// The log of a member has forked from this one. Nothing passes between them from now on.
    pub(super) fn shun(
        &mut self,
        member: MemberId,
        life: u64,
        index: RaftIndex,
        now: Tick,
        out: &mut Outbox,
    ) {
        let known = self.divergence.forks.get(&member).filter(|peer| peer.life == life);
        let (follows, lacks) = known.map_or((None, None), |peer| (peer.follows, peer.lacks));
        if known.is_none() {
            out.notices.push(Notice::Forked(member, index));
            out.hang_up.push(member);
            out.peers.retain(|(to, _)| *to != member);
            self.copying.cancel_from(member, out);
        }
        self.divergence.forks.insert(member, ForkedPeer { life, heard: now, follows, lacks });
    }

    /// A handshake has failed, because the two members disagree.
    pub(super) fn disputed(&mut self, ctx: &StepContext, dispute: Dispute, out: &mut Outbox) {
        let Dispute { member, life, is_dialed, leader, .. } = dispute;
        // A clone that calls must not cut this member off from the original.
        let is_other = self.state.reaches(member) && self.peers.get(member).life != life;
        if is_other && !is_dialed {
            return;
        }
        if let Some(index) = dispute.forked_at {
            self.shun(member, life, index, ctx.now, out);
        }
        if !is_dialed {
            return;
        }
        let is_with_leader = leader.is_some_and(|(leader, _)| leader == member);
        let lacks = dispute.forked_at.filter(|index| is_with_leader && *index > dispute.last);
        if let Some(peer) = self.divergence.forks.get_mut(&member) {
            (peer.follows, peer.lacks) = (leader.map(|leader| (leader, ctx.now)), lacks);
        }
        if lacks.is_some() {
            self.ask_whom_others_follow(ctx.now, out);
        }
        if dispute.wants_rejoin {
            self.asked_for_turn(member, ctx.now);
        }
        if !self.divergence.is_expelled {
            if self.divergence.is_outvoted(&self.state.members, ctx.now) {
                self.contradicted(Suspicion::Fork, out);
            }
        } else if is_with_leader {
            match (self.divergence.obstacle(dispute.store_bytes, ctx.now), dispute.grant) {
                (Some(obstacle), _) => out.stop(Stop::Diverged(obstacle)),
                (None, Some(rejoin)) => out.stop(Stop::Rejoin(Box::new(rejoin))),
                (None, None) => {}
            }
        }
    }

    /// Hangs up, since only handshakes tell that. A member that has a leader need not know.
    fn ask_whom_others_follow(&mut self, now: Tick, out: &mut Outbox) {
        let has_leader = self.role.term().is_some() || self.role.followed().is_some();
        if !has_leader && self.divergence.may_ask_others_at <= now {
            self.divergence.may_ask_others_at = now.plus_ms(ASK_OTHERS_MS);
            let connected = self.state.connected.keys();
            out.hang_up.extend(connected.filter(|id| self.peers.get(**id).has_digests));
        }
    }

    /// A quorum of voters agrees with each other, and not with this member.
    pub(super) fn contradicted(&mut self, suspicion: Suspicion, out: &mut Outbox) {
        if self.divergence.suspicion.is_none() {
            // It evaluates nothing more while it shuts down.
            self.hand_over();
            out.stop(Stop::Suspect(suspicion));
        } else if !std::mem::replace(&mut self.divergence.is_expelled, true) {
            out.notices.push(Notice::Expelled);
            out.hang_up.extend(self.state.connected.keys());
        }
    }

    /// An expelled member asks this one, which answers if it leads. One member rejoins at a time.
    fn asked_for_turn(&mut self, member: MemberId, now: Tick) {
        let has_led = self.divergence.leads_since.is_some_and(|at| at.plus_ms(TURN_MS / 2) <= now);
        let is_whole = |id: &MemberId| {
            let peer = self.peers.get(*id);
            !peer.has_reports || peer.report.is_some_and(|report| !report.lacks_store)
        };
        let is_free = self.divergence.turn.is_none() && self.state.connected.keys().all(is_whole);
        if has_led && (is_free || self.divergence.grants_rejoin(member)) {
            self.divergence.turn = Some((member, now));
        }
    }

    /// With each tick.
    pub(super) fn watch_divergence(&mut self, ctx: &StepContext, out: &mut Outbox) {
        // Without the audit, nothing could clear a member that it has found to differ.
        let is_fork = self.divergence.suspicion == Some(Suspicion::Fork);
        if (is_fork || ctx.config.audit.interval_ms == 0) && self.takes_part() {
            self.divergence.clear(out);
        }
        let is_open = self.is_open();
        let Divergence { suspicion, forks, leads_since, turn, .. } = &mut self.divergence;
        *leads_since = is_open.then(|| leads_since.unwrap_or(ctx.now));
        turn.take_if(|(_, asked)| !is_open || asked.plus_ms(TURN_MS) < ctx.now);
        let is_recent = |peer: &ForkedPeer| peer.heard.plus_ms(DISPUTE_MS) > ctx.now;
        // A member that only this history has removed goes on calling.
        forks.retain(|id, peer| is_recent(peer) || !self.state.members.is_removed(*id));
        let recent = forks.values().filter(|peer| is_recent(peer));
        self.state.metrics.forked_members.set(recent.count() as i64);
        self.state.metrics.is_suspect.set(suspicion.is_some().into());
    }
}
