//! What a member is and allows, as its connections see it.

use std::sync::Arc;

use super::budget::BufferBudget;
use super::spans::Tracer;
use crate::base::MemberId;
use crate::base::kube_key::KUBERNETES_PREFIX;
use crate::base::limits;
use crate::base::memory::MemoryBudget;

/// Interval below which a client's ping is a strike.
const PING_INTERVAL_MIN_MS: u64 = 5_000;
/// A connection that is silent for this long is pinged by the server.
const KEEPALIVE_INTERVAL_MS: u64 = 2 * 60 * 60 * 1_000;
/// A pinged connection that stays silent for this long is closed.
const KEEPALIVE_TIMEOUT_MS: u64 = 20_000;
/// Time for the answer to a request, at the default election timeout.
const REQUEST_TIMEOUT_MS: u64 = limits::request_timeout_ms(1_000);
/// What a request in JSON may be longer than its message in base64: names and blanks.
const JSON_OVERHEAD_BYTES: usize = 64 << 10;
/// An answer in JSON may take this part of the memory for answers, or hold so many of the largest
/// messages.
const JSON_ANSWER_SHARE: usize = 16;
const JSON_ANSWER_MESSAGES: usize = 4;

/// What the member is and allows, frozen at start.
#[derive(Clone, Debug)]
pub struct FrontendSettings {
    /// For headers.
    pub cluster_id: u64,
    /// For headers.
    pub member_id: MemberId,
    /// --max-request-bytes.
    pub request_bytes_max: usize,
    /// --max-txn-ops.
    pub txn_ops_max: usize,
    /// --max-concurrent-streams.
    pub streams_max: u32,
    /// --unread-timeout.
    pub unread_timeout_ms: u64,
    /// Time for an answer.
    pub request_timeout_ms: u64,
    /// Time for preface and settings.
    pub preface_timeout_ms: u64,
    /// Interval below which a client's ping is a strike.
    pub ping_interval_min_ms: u64,
    /// A connection that is silent for this long is pinged.
    pub keepalive_interval_ms: u64,
    /// A pinged connection that stays silent for this long is closed.
    pub keepalive_timeout_ms: u64,
    /// A call with `hasleader` fails after three of these without a leader.
    pub election_timeout_ms: u64,
    /// A Range that takes longer is counted as slow.
    pub warn_apply_ns: u64,
    /// A unary call that takes longer is logged.
    pub warn_unary_ns: u64,
    /// --kubernetes-prefix.
    pub kubernetes_prefix: String,
    /// `None`: no call is traced.
    pub tracer: Option<Arc<Tracer>>,
    /// Shared by all cores.
    pub budget: Arc<BufferBudget>,
}

impl Default for FrontendSettings {
    fn default() -> FrontendSettings {
        FrontendSettings {
            cluster_id: 0,
            member_id: MemberId(0),
            request_bytes_max: limits::REQUEST_BYTES_MAX,
            txn_ops_max: limits::TXN_OPS_MAX,
            streams_max: limits::STREAMS_PER_CONNECTION,
            unread_timeout_ms: limits::ANSWER_IDLE_MS,
            request_timeout_ms: REQUEST_TIMEOUT_MS,
            preface_timeout_ms: limits::PREFACE_TIMEOUT_MS,
            ping_interval_min_ms: PING_INTERVAL_MIN_MS,
            keepalive_interval_ms: KEEPALIVE_INTERVAL_MS,
            keepalive_timeout_ms: KEEPALIVE_TIMEOUT_MS,
            election_timeout_ms: 1_000,
            warn_apply_ns: 100_000_000,
            warn_unary_ns: 300_000_000,
            kubernetes_prefix: KUBERNETES_PREFIX.to_owned(),
            tracer: None,
            budget: Arc::new(BufferBudget::new(1, MemoryBudget::AMPLE)),
        }
    }
}

impl FrontendSettings {
    /// The largest gRPC message that is taken in.
    #[must_use]
    pub fn message_bytes_max(&self) -> usize {
        self.request_bytes_max + limits::REQUEST_OVERHEAD_BYTES
    }

    /// Parts of requests, and answers in JSON, that one core holds. All cores hold twice as much.
    #[must_use]
    pub fn core_request_bytes_max(&self) -> usize {
        let requests = self.budget.memory().core_request_bytes(self.message_bytes_max());
        requests.max(self.budget.answers_bytes())
    }

    /// The largest answer that is converted to JSON as a whole.
    #[must_use]
    pub fn json_answer_bytes_max(&self) -> usize {
        let for_largest = JSON_ANSWER_MESSAGES * self.message_bytes_max();
        for_largest.max(self.budget.answers_bytes() / JSON_ANSWER_SHARE)
    }

    /// The largest body of a plain HTTP request: such a message in JSON.
    #[must_use]
    pub fn json_bytes_max(&self) -> usize {
        self.message_bytes_max().div_ceil(3) * 4 + JSON_OVERHEAD_BYTES
    }
}
