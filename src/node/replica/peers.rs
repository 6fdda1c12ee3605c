//! What this member knows of the others from their greetings and messages.
//!
//! A clone of a member's machine has that member's ID and certificate. Only the address tells the
//! two apart. So a member counts for the quorum only after this start of it has answered at its
//! peer URL, or has called from there. Until then it may follow and serve, as a member does that
//! has moved.

use std::collections::BTreeMap;

use crate::base::canary::{Canary, is_planted};
use crate::base::{MemberId, RaftIndex, Revision, Term, Tick};
use crate::node::{FollowerReport, Greeting};
use crate::orderer::{Message, MessageKind};

/// Another member, in its present run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Peer {
    pub(super) life: u64,
    /// It runs at its peer URL.
    pub(super) is_verified: bool,
    /// It has acknowledged entries before that. Another start of it may not have them.
    has_stood_in: bool,
    /// Ticks for which it has been connected without being verified.
    unverified_ticks: usize,
    /// Whether it sends and takes reports.
    pub(super) has_reports: bool,
    /// Whether it compares logs.
    pub(super) has_digests: bool,
    /// Whether it takes part in audits.
    pub(super) audits: bool,
    /// The newest committed entry of this member that it was told of.
    told: Option<RaftIndex>,
    /// Its cluster's history ID; 0: not known.
    pub(super) history: u64,
    /// Its revision at its greeting; 0: not known.
    pub(super) revision: Revision,
    /// Its live keys at that time.
    pub(super) keys: u64,
    /// When its last message of raft came.
    heard: Option<Tick>,
    /// When it last asked to be admitted.
    lost_at: Option<Tick>,
    /// The last entry that it knows to be committed.
    pub(super) commit: RaftIndex,
    /// Its newest report in this member's present term.
    pub(super) report: Option<FollowerReport>,
    /// The last source that it has reported as failed. Its reports forget that during the next try.
    pub(super) failed_source: Option<MemberId>,
}

impl Peer {
    pub(super) fn report(&self) -> FollowerReport {
        self.report.unwrap_or_default()
    }

    /// Whether it has taken part in raft within so many milliseconds.
    pub(super) fn is_heard(&self, now: Tick, ms: u64) -> bool {
        self.heard.is_some_and(|heard| heard.plus_ms(ms) >= now)
    }

    /// Whether it has asked to be admitted within so many milliseconds. It has no vote then.
    pub(super) fn is_lost(&self, now: Tick, ms: u64) -> bool {
        self.lost_at.is_some_and(|asked| asked.plus_ms(ms) >= now)
    }
}

#[derive(Debug, Default)]
pub(super) struct PeerTable(BTreeMap<MemberId, Peer>);

impl PeerTable {
    pub(super) fn get(&self, member: MemberId) -> Peer {
        self.0.get(&member).copied().unwrap_or_default()
    }

    /// Returns whether what the member has acknowledged so far has to be forgotten.
    pub(super) fn greeted(&mut self, greeting: &Greeting) -> bool {
        let Greeting { member, life, has_called, has_reports, has_digests, history, .. } =
            *greeting;
        let before = self.get(member);
        let known = Some(before).filter(|known| known.life == life).unwrap_or_default();
        let is_verified = known.is_verified || !has_called || is_planted(Canary::CloneCounts);
        let peer = Peer {
            life,
            is_verified,
            has_reports,
            has_digests,
            audits: greeting.audits,
            told: None,
            history,
            revision: greeting.revision,
            keys: greeting.keys,
            ..known
        };
        self.0.insert(member, peer);
        before.life != life && before.has_stood_in && !before.is_verified
    }

    /// A start of a member runs at its peer URL.
    pub(super) fn verify(&mut self, member: MemberId, life: u64) {
        if let Some(peer) = self.0.get_mut(&member).filter(|peer| peer.life == life) {
            peer.is_verified = true;
        }
    }

    /// What raft may see of a message. Nothing of an unverified member counts for a quorum.
    /// `committed` is this member's commit index.
    pub(super) fn discount(
        &mut self,
        mut message: Message,
        committed: RaftIndex,
    ) -> Option<Message> {
        let Some(peer) = self.0.get_mut(&message.from).filter(|peer| !peer.is_verified) else {
            return Some(message);
        };
        match message.kind {
            MessageKind::Vote
            | MessageKind::VoteResponse
            | MessageKind::PreVote
            | MessageKind::PreVoteResponse => return None,
            MessageKind::AppendResponse if !message.reject => {
                peer.has_stood_in = true;
                if message.index > committed {
                    (message.index, message.digest) = (committed, 0);
                }
            }
            // These would confirm a read.
            MessageKind::HeartbeatResponse => message.context.clear(),
            MessageKind::ReadIndex => message.log_term = Term(0),
            _ => {}
        }
        Some(message)
    }

    /// Counts a tick for a connected member. Returns for how many it has been unverified.
    pub(super) fn tick_unverified(&mut self, member: MemberId) -> usize {
        let Some(peer) = self.0.get_mut(&member).filter(|peer| !peer.is_verified) else { return 0 };
        peer.unverified_ticks += 1;
        peer.unverified_ticks
    }

    /// Returns whether a member has to be told that this one has committed an entry.
    pub(super) fn tell(&mut self, member: MemberId, committed: RaftIndex, repeats: bool) -> bool {
        let peer = self.0.get_mut(&member).filter(|peer| peer.has_digests);
        peer.is_some_and(|peer| peer.told.replace(committed) != Some(committed) || repeats)
    }

    pub(super) fn heard(&mut self, message: &Message, now: Tick) {
        let Some(peer) = self.0.get_mut(&message.from) else { return };
        // A member that asks for votes hears no leader.
        if !matches!(message.kind, MessageKind::Vote | MessageKind::PreVote) {
            peer.heard = Some(now);
        }
        if matches!(message.kind, MessageKind::AppendResponse | MessageKind::HeartbeatResponse) {
            peer.commit = peer.commit.max(message.commit);
        }
    }

    pub(super) fn reported(&mut self, member: MemberId, report: FollowerReport) {
        let Some(peer) = self.0.get_mut(&member) else { return };
        peer.report = Some(report);
        peer.failed_source = report.failed_source.or(peer.failed_source);
    }

    pub(super) fn asked_admission(&mut self, member: MemberId, now: Tick) {
        if let Some(peer) = self.0.get_mut(&member) {
            peer.lost_at = Some(now);
        }
    }

    /// The member is lost, and silent until it is admitted.
    pub(super) fn forget(&mut self, member: MemberId) {
        if let Some(peer) = self.0.get_mut(&member) {
            (peer.heard, peer.commit, peer.report) = (None, RaftIndex(0), None);
        }
    }

    /// This member's term has ended.
    pub(super) fn forget_reports(&mut self) {
        self.0.values_mut().for_each(|peer| peer.report = None);
    }
}
