//! Assertions that relate the parts of the replica to each other. They also run in release builds.
//!
//! Each one must hold whatever peers, clients and disks say, and while other cores advance V. A
//! planted bug disables the assertion that it would trip, because its purpose is to test the
//! simulator's own checks.

use super::Replica;
use crate::base::canary::{Canary, is_planted};
use crate::base::log::HardState;
use crate::node::{StepContext, StoreState};
use crate::orderer::MessageKind;

impl Replica {
    /// Checks what holds at the end of every `advance`.
    pub(super) fn assert_invariants(&self, ctx: &StepContext) {
        self.assert_log_positions(ctx);
        self.assert_role();
        if !self.has_store() {
            assert_eq!(
                ctx.shared.ring.committed().position,
                0,
                "a member without a store published a batch"
            );
            assert!(!self.is_open(), "a member without a store evaluates writes");
            assert!(self.lending.borrower().is_none(), "a member without a store lends pages");
        }
    }

    fn assert_log_positions(&self, ctx: &StepContext) {
        let (visible, published) =
            (ctx.shared.ring.visible().index, self.log.checkpoints.newest().0);
        let (handed_out, durable) = (self.log.orderer.handed_out(), self.log.wal.durable());
        let (committed, last) = (self.log.committed(), self.log.last());
        assert!(
            [visible, published, handed_out, committed, last].is_sorted(),
            "log positions are out of order: visible {visible}, published {published}, handed out \
             {handed_out}, committed {committed}, last {last}"
        );
        assert!(
            handed_out <= durable || is_planted(Canary::AcknowledgedBeforeSync),
            "entry {handed_out} was handed out, but the log is durable only up to {durable}"
        );
        assert!(
            self.log.orderer.has_unwritten() || self.log.wal.last().index == last,
            "raft's log ends at entry {last}, but the write-ahead log does not"
        );
    }

    fn assert_role(&self) {
        assert_eq!(self.role.term(), self.log.orderer.leading(), "the role differs from raft's");
        let Some(term) = self.role.term() else {
            assert!(self.log.unconfirmed.is_empty(), "a follower holds a leader's answers");
            assert!(!self.admission.has_requests(), "a follower admits members");
            assert!(self.backfills.is_empty(), "a follower sends entries from its log's files");
            return;
        };
        assert!(self.store != StoreState::Missing, "a member leads before its first copy");
        assert_eq!(
            self.log.orderer.term_of(self.log.last()),
            Some(term),
            "the leader's log ends with an entry of another term"
        );
        assert!(
            !self.is_open() || self.terms.is_closed() && self.terms.closed < term,
            "term {term} is open before the previous one has closed"
        );
    }

    /// Checks that the messages about to leave promise only what is durable. This runs before the
    /// log is written, since that may replace entries which were rightly acknowledged.
    pub(super) fn assert_promises_are_durable(&self) {
        let (durable, stored) = (self.log.wal.durable(), self.log.wal.durable_hard_state());
        for message in &self.log.group.messages {
            assert!(
                !self.admission.is_unadmitted_since_start(),
                "a lost member sends {:?} before its admission",
                message.kind
            );
            let candidate = match message.kind {
                MessageKind::AppendResponse if !message.reject => {
                    assert!(
                        message.index <= durable
                            || is_planted(Canary::AcknowledgementOvertakesEntry),
                        "entry {} is acknowledged, but the log is durable only up to {durable}",
                        message.index
                    );
                    continue;
                }
                MessageKind::Vote => message.from,
                MessageKind::VoteResponse if !message.reject => message.to,
                _ => continue,
            };
            let vote = HardState { term: message.term, vote: candidate.0, ..stored };
            assert!(
                stored.covers(&vote) || is_planted(Canary::VoteBeforeDurable),
                "a vote is sent before it is durable: {vote}, but the disk has {stored}"
            );
        }
    }
}
