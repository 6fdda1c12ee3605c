//! How this member compares its log with the others: in handshakes, in raft's messages, and with
//! each tick. `orderer/digests.rs` has the digests, and `divergence.rs` what follows from a fork.

use super::Replica;
use crate::base::effect::{AlarmKind, Effect};
use crate::base::shared::Shared;
use crate::base::shell::SET_ASIDE;
use crate::base::{MemberId, RaftIndex, Revision, Term};
use crate::node::{Mark, Outbox, PeerMessage, SavedDigests, StepContext, Stop};
use crate::orderer::{Fork, LogPoint, proven_equal};
use crate::wire::peer::Standing;

impl Replica {
    /// What this member tells another one in a handshake.
    pub(in crate::node) fn standing(&self, to: MemberId, shared: &Shared) -> Standing {
        let orderer = &self.log.orderer;
        let leader =
            if self.role.term().is_some() { Some(self.state.own) } else { self.role.followed() };
        Standing {
            committed: orderer.digests().milestones().map(LogPoint::encode).collect(),
            last: orderer.point(self.log.last()).map(LogPoint::encode),
            leader: MemberId::to_field(leader),
            term: orderer.term().0,
            wants_rejoin: self.divergence.is_expelled(),
            grants_rejoin: self.divergence.grants_rejoin(to),
            store_bytes: shared.store.bytes_in_use(),
            audited: orderer.digests().audited.map(|index| index.0),
            is_lost: self.admission.is_lost(),
            is_suspect: self.divergence.suspicion().is_some() || self.waits_under_alarm(),
            ..Standing::default()
        }
    }

    /// Shows in the metrics what decides which survivor a cluster is recovered from. They need
    /// neither a login nor a quorum.
    pub(super) fn show_standing(&self) {
        let metrics = &self.state.metrics;
        metrics.last_index.set(self.log.last().0.cast_signed());
        metrics.last_term.set(self.last_term().0.cast_signed());
        metrics.history.set(self.state.history.cast_signed());
        metrics.has_store.set(self.has_store().into());
        metrics.is_disputed.set((self.is_disputed() || self.waits_under_alarm()).into());
    }

    /// Whether this member has no leader, and the alarm CORRUPT would name it after a forced start.
    /// After a restart it does not know that the newest alarms are committed.
    fn waits_under_alarm(&self) -> bool {
        if self.role.term().is_some() || self.role.followed().is_some() {
            return false;
        }
        let mut alarms = self.state.alarms.clone();
        for effect in self.log.orderer.uncommitted_effects() {
            if let Effect::Alarm { member, kind, raised } = effect {
                alarms.set((*member, *kind), *raised);
            }
        }
        let names = |id| alarms.cause((id, AlarmKind::Corrupt)).is_some();
        names(self.state.own) || names(MemberId(0))
    }

    /// An entry at which the log of a member differs from this one's, if either of them knows one.
    #[must_use]
    pub fn fork_with(&self, member: MemberId, theirs: &Standing) -> Option<RaftIndex> {
        let orderer = &self.log.orderer;
        let mut committed = theirs.committed.iter().map(LogPoint::decode);
        let last = theirs.last.as_ref().map(LogPoint::decode);
        let found = committed
            .find(|point| orderer.contradicts(*point) || self.has_lost(point.index, point.term));
        let found = found.or(last.filter(|last| orderer.differs_at(*last)));
        let found = found.map(|point| point.index).or_else(|| self.has_taken_misfit(theirs));
        let found = found.or_else(|| self.follows_shorter_log(member, theirs));
        found.or(theirs.forked_at.map(RaftIndex))
    }

    /// A committed entry that the leader of another member lacks. Only that leader can see such a
    /// fork, but its followers will have the entries that it writes there.
    fn follows_shorter_log(&self, member: MemberId, theirs: &Standing) -> Option<RaftIndex> {
        let leader = MemberId::from_field(theirs.leader).filter(|leader| *leader != member)?;
        let index = self.divergence.ahead_of((leader, Term(theirs.term)), self.stepped)?;
        let has_committed = theirs.committed.last()?.term == theirs.term;
        (has_committed && theirs.last.as_ref()?.index < index.0).then_some(index)
    }

    /// The entry that does not continue this member's revisions, if another member has committed
    /// it under the leader that has sent it.
    fn has_taken_misfit(&self, theirs: &Standing) -> Option<RaftIndex> {
        let (leader, term, index) = self.divergence.misfit?;
        let head = LogPoint::decode(theirs.committed.last()?);
        let follows = MemberId::from_field(theirs.leader) == Some(leader) && theirs.term == term.0;
        (follows && head.term == term && head.index >= index).then_some(index)
    }

    /// Whether this member leads a term, and another one has committed more in it than this log
    /// has. Then this member was rolled back, and was elected for the same term again.
    pub(super) fn has_lost(&self, committed: RaftIndex, term: Term) -> bool {
        self.role.term() == Some(term) && committed > self.log.last()
    }

    /// Whether a fork with a member was proven lately. `life` names the start of that member.
    #[must_use]
    pub fn remembers_fork(&self, member: MemberId, life: u64) -> bool {
        self.divergence.has_fork_with(member, life, self.stepped)
    }

    /// The newest committed entry of another member that this member's log provably has. A store
    /// that may be wrong continues no other.
    #[must_use]
    pub fn agreed_with(&self, theirs: &Standing) -> RaftIndex {
        let audited = theirs.audited.filter(|_| !self.is_disputed());
        let Some(audited) = audited.map(RaftIndex) else { return RaftIndex(0) };
        let committed: Vec<LogPoint> = theirs.committed.iter().map(LogPoint::decode).collect();
        proven_equal(&committed, audited, |index| self.log.orderer.point(index))
    }

    /// Tells the other members how far this one has committed, if that has changed. A member in
    /// doubt repeats it: another one that was behind could not compare it the first time.
    pub(super) fn tell_committed(&mut self, out: &mut Outbox) {
        let head = self.log.orderer.digests().head();
        let repeats = self.divergence.is_in_doubt();
        for id in self.state.connected.keys() {
            if self.peers.tell(*id, head.index, repeats) {
                out.peers.push((*id, PeerMessage::Committed(head)));
            }
        }
        let members = &self.state.members;
        self.log.orderer.digests_mut().keep_positions(|id| members.get(id).is_some());
    }

    /// Another member has committed an entry.
    pub(super) fn heard_committed(
        &mut self,
        ctx: &StepContext,
        member: MemberId,
        point: LogPoint,
        out: &mut Outbox,
    ) {
        if self.log.orderer.contradicts(point) {
            let why = "another member has committed other entries than this one";
            let fork = Fork { member, index: point.index, why, is_misfit: false };
            return self.forked(ctx, fork, out);
        }
        if self.peers.get(member).is_verified {
            self.log.orderer.digests_mut().note_position(member, point.index);
        }
    }

    /// A message has shown a fork. A member of an earlier release would never tell who is right.
    pub(super) fn forked(&mut self, ctx: &StepContext, fork: Fork, out: &mut Outbox) {
        let Fork { member, index, why, is_misfit } = fork;
        let peer = self.peers.get(member);
        if peer.has_digests {
            if is_misfit {
                self.divergence.misfit = Some((member, self.log.orderer.term(), index));
                // New handshakes show which members have taken that entry.
                out.hang_up.extend(self.state.connected.keys().filter(|id| **id != member));
            }
            return self.shun(member, peer.life, index, ctx.now, out);
        }
        let (revision, keys) = (ctx.shared.ring.visible().revision, ctx.shared.store.keys());
        let theirs = match peer.revision {
            Revision(0) => "has not told its revision".to_owned(),
            revision => format!("had revision {revision} with {} keys at its greeting", peer.keys),
        };
        out.stop(Stop::Fault(format!(
            "{why}: this member or another one has lost data, or runs on an old copy of its \
             directory. This member has revision {revision} with {keys} keys, and member \
             {member:x} {theirs}. This member may have writes that the cluster lacks, so save them \
             with `ringbolt utl snapshot save FILE --data-dir DATA_DIR`. To rejoin, then run \
             {SET_ASIDE}"
        )));
    }

    /// Notes whether a quorum has confirmed this member's state. Without that, no copy deletes it.
    pub(super) fn note_audit(&mut self, has_agreed: bool, out: &mut Outbox) {
        let digests = self.log.orderer.digests_mut();
        let audited = has_agreed.then_some(digests.head().index);
        let before = std::mem::replace(&mut digests.audited, audited);
        // A later index can wait for the next checkpoint.
        if before.map(|index| index.0 > 0) != audited.map(|index| index.0 > 0) {
            self.save_digests(out);
        }
    }

    /// The member whose store this one has copied, until an audit confirms that copy.
    #[must_use]
    pub fn copy_of(&self) -> Option<MemberId> {
        self.log.orderer.digests().copy_of
    }

    /// Most witnesses have this member's state, so it has no error of the store that it has copied.
    pub(super) fn confirm_copy(&mut self, out: &mut Outbox) {
        if self.log.orderer.digests_mut().copy_of.take().is_some() {
            self.save_digests(out);
        }
    }

    /// Whether an audit has found a difference, and no quorum on this member's side.
    pub(super) fn is_disputed(&self) -> bool {
        self.log.orderer.digests().audited.is_none()
    }

    /// Saves the digests for the next start. A lone member begins a new term with each start, so it
    /// has no use for them.
    pub(super) fn save_digests(&mut self, out: &mut Outbox) {
        let digests = self.log.orderer.digests();
        let frame = self.log.wal.point(digests.head().index);
        if let Some(frame) = frame.filter(|_| self.state.members.len() > 1) {
            let saved = SavedDigests { digests: digests.clone(), frame_checksum: frame.checksum };
            out.marks.push(Mark::Digests(saved));
            self.log.checkpoints.await_digests();
        }
    }
}
