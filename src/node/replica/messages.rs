//! What other members say to this one, and connections to them that come and go.

use super::Replica;
use super::hand_over::HandOver;
use crate::base::{RaftIndex, Tick};
use crate::node::PeerMessage;
use crate::node::mail::Submission;
use crate::node::{Outbox, StepContext};

impl Replica {
    /// Takes what another member says. A call of its clients comes back: this core sends it on as
    /// those of its own clients.
    pub(in crate::node) fn receive(
        &mut self,
        ctx: &mut StepContext,
        member: u64,
        message: PeerMessage,
        out: &mut Outbox,
    ) -> Option<Submission> {
        let evaluates = self.leading.is_some() && matches!(self.hand_over, HandOver::None);
        match message {
            PeerMessage::Raft(message) => {
                if self.admission.lets_in(&message) {
                    self.orderer.receive(message, &mut self.group);
                }
                if std::mem::take(&mut self.group.has_forgotten) {
                    self.admission.lose();
                }
            }
            PeerMessage::Admit => self.asked_admission(member),
            PeerMessage::Admitted(term, barrier) => self.admitted(member, term, barrier),
            PeerMessage::OutOfReach(gone) => self.out_of_reach(member, gone, out),
            PeerMessage::Call(number, submission) if evaluates => {
                let origin = self.callers.origin_of(member, number, submission.origin().access)?;
                return Some(submission.with_origin(origin));
            }
            PeerMessage::Call(number, _) => {
                out.peers.push((member, PeerMessage::Unevaluated(number)));
            }
            PeerMessage::Answer(number, reply, index) => {
                self.forwarded.answered(ctx, member, (number, reply, index), out);
            }
            PeerMessage::Unevaluated(number) => {
                self.forwarded.unevaluated(member, number);
                if self.followed != Some(member) {
                    self.forwarded.send_again(ctx, out);
                }
            }
            PeerMessage::DiskFull => self.peer_lacks_space(ctx, member, out),
            PeerMessage::AskHash(revision) => self.asked_hash(member, revision, ctx.now),
            PeerMessage::Hash(revision, hash) => self.hashed(member, revision, hash),
            PeerMessage::Token(shared) => {
                out.peers.push((member, PeerMessage::TokenKnown(shared.token.clone())));
                out.tokens.push(shared);
            }
            PeerMessage::TokenKnown(token) => self.token_confirmed(member, &token),
        }
        None
    }

    /// The leader no longer keeps entries up to `gone`, and believes that this member lacks some.
    fn out_of_reach(&mut self, leader: u64, gone: RaftIndex, out: &mut Outbox) {
        if self.admission.is_silent() || self.orderer.leader() != leader {
            return;
        }
        if self.orderer.indexes().1 >= gone {
            self.orderer.acknowledge_committed(&mut self.group);
        } else {
            // A full disk has no room for a copy either.
            out.lacks_entries |= !self.full_disks.contains(self.state.own);
        }
    }

    /// A connection to a member is made.
    pub(in crate::node) fn connected(&mut self, member: u64, now: Tick) {
        self.state.connected.entry(member).or_insert(now);
    }

    /// The connection to a member broke.
    pub(in crate::node) fn disconnected(
        &mut self,
        ctx: &mut StepContext,
        member: u64,
        out: &mut Outbox,
    ) {
        self.state.connected.remove(&member);
        self.admission.disconnected(member);
        self.orderer.unreachable(member);
        self.forwarded.disconnected(ctx, member, out);
        // A call of this same step must not be sent to it.
        self.follow_term(ctx, out);
    }
}
