//! The audit: members compare their state, without a pause of writes and at a small cost.
//!
//! ```text
//! leader                                       each other member
//!   sums up the next span of its store
//!   |--- Question(entry, span) ---------------->|  applies the log up to that entry
//!   |<-- Answer(sums) --------------------------|  sums up the span
//!   |--- Result(all answers) ------------------>|  judges itself
//!   rests 50 times as long as that took
//! ```
//!
//! A **pass** goes through all keys, and then through their history. Each span is compared at the
//! entry that is the newest by then, so no compaction waits for a pass. The rest of the state is
//! compared with every span.
//!
//! Invariants:
//! - A member is contradicted only by a quorum of voters that agree with each other, and run its
//!   release.
//! - A store and its copies are one **witness**, since an error is copied too. A copy becomes a
//!   witness of its own when most witnesses have agreed with it on a whole pass.
//! - A member that cannot tell, for example after a compaction, neither agrees nor differs.
//!
//! Must not: raise an alarm, or trust the leader more than any other member.
//!
//! Tests: in its files; tests/sim/group/forks.rs; tests/cluster/divergence.rs.

mod judgement;
mod pass;
mod state_sums;

use bytes::Bytes;

use crate::base::audit::{AuditSpan, AuditSums};
use crate::base::record::Malformed;
use crate::base::{MemberId, RaftIndex, Revision, Sub};
use crate::orderer::RAFT_NUMBER_MAX;
use crate::wire::peer as pb;

pub use judgement::{AuditFinding, Standpoint};
pub(super) use judgement::{judge, prevail};
pub(super) use pass::{Lives, Passes};
pub(super) use state_sums::StateSums;

/// How a member audits.
#[derive(Clone, Copy, Debug, Default)]
pub struct AuditSettings {
    /// The least time from the beginning of one pass to the next; 0: it takes no part.
    pub interval_ms: u64,
    /// The work of one span, by the estimates of the shards.
    pub span_ns: u64,
    /// A hash of its release.
    pub release: u64,
    /// Random, another one for each of its starts.
    pub life: u64,
}

/// What the leader asks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditQuestion {
    /// Random.
    pub number: u64,
    /// The state after this entry is compared.
    pub index: RaftIndex,
    /// The revision after that entry.
    pub revision: Revision,
    /// The part of the store.
    pub span: AuditSpan,
    /// The revision at which the pass began. `None`: a member has asked for this span.
    pub pass: Option<Revision>,
}

/// What one member has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuditAnswer {
    /// The number of the question.
    pub number: u64,
    /// The member.
    pub member: MemberId,
    /// Names its start.
    pub life: u64,
    /// A hash of its release.
    pub release: u64,
    /// `None`: it cannot tell.
    pub sums: Option<AuditSums>,
    /// The CPU time that it took, at most.
    pub cost_ns: u64,
    /// Its store goes back to a copy of this member's, and no audit has confirmed it since.
    pub copy_of: Option<MemberId>,
}

/// A message of an audit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuditMessage {
    /// From the leader.
    Question(AuditQuestion),
    /// To the leader.
    Answer(AuditAnswer),
    /// From the leader: all answers to a question, its own among them.
    Result(AuditQuestion, Vec<AuditAnswer>),
    /// To the leader: this span should be next.
    Request(AuditSpan),
}

/// A span for another member, or for a file.
#[must_use]
pub fn encode_span(span: &AuditSpan) -> pb::AuditSpan {
    use pb::audit_span::{History, Keys, Span};
    let span = match span.clone() {
        AuditSpan::Keys { after, upto } => Some(Span::Keys(Keys { after, upto })),
        AuditSpan::History { after, upto } => Some(Span::History(History {
            after_revision: after.0.0,
            after_sub: after.1.0,
            upto_revision: upto.0.0,
            upto_sub: upto.1.0,
        })),
        AuditSpan::Nothing => None,
    };
    pb::AuditSpan { span }
}

/// Reads a span back.
///
/// # Errors
/// [`Malformed`]: a revision is out of range.
pub fn decode_span(span: pb::AuditSpan) -> Result<AuditSpan, Malformed> {
    use pb::audit_span::Span;
    Ok(match span.span {
        // The span is kept, and the buffer that it came in is not.
        Some(Span::Keys(keys)) => AuditSpan::Keys {
            after: Bytes::copy_from_slice(&keys.after),
            upto: Bytes::copy_from_slice(&keys.upto),
        },
        Some(Span::History(span)) => AuditSpan::History {
            after: (decode_revision(span.after_revision)?, Sub(span.after_sub)),
            upto: (decode_revision(span.upto_revision)?, Sub(span.upto_sub)),
        },
        None => AuditSpan::Nothing,
    })
}

/// Checks a revision that another member names.
///
/// # Errors
/// [`Malformed`]: it is out of range.
pub fn decode_revision(revision: i64) -> Result<Revision, Malformed> {
    let is_valid = u64::try_from(revision).is_ok_and(|revision| revision <= RAFT_NUMBER_MAX);
    is_valid.then_some(Revision(revision)).ok_or(Malformed("an audit of an impossible revision"))
}
