//! Forwarded calls and answers that would hold up a core: another thread encodes and decodes them.
//!
//! Other frames overtake them. That does no harm, since calls that are under way together have no
//! order, and an answer names the entry that it has to wait for.

use std::collections::VecDeque;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use futures_util::FutureExt as _;
use futures_util::future::{self, LocalBoxFuture};

use crate::base::limits::{CONVERTED_ON_CORE_ITEMS_MAX, REQUEST_BYTES_CEILING};
use crate::base::record::Malformed;
use crate::node::PeerMessage;
use crate::peers::{PeerFrame, RawFrame, encode};
use crate::runtime::core::reactor;
use crate::wire::call::Request;
use crate::wire::etcdserverpb::{RequestOp, TxnRequest, request_op};

/// Bytes of one connection that wait to be decoded. Beyond that the core decodes a frame itself,
/// and reads nothing meanwhile.
const UNDECODED_BYTES_MAX: usize = REQUEST_BYTES_CEILING;

/// What another thread has made of a frame.
pub(super) enum ConvertedFrame {
    ToSend(PeerFrame),
    Received(Result<PeerFrame, Malformed>),
}

/// Whether encoding a frame would hold up a core.
pub(super) fn is_long(frame: &PeerFrame) -> bool {
    let items = match frame {
        PeerFrame::Message(PeerMessage::Answer { reply: Ok(answer), .. }) => answer.items(),
        PeerFrame::Message(PeerMessage::Call(call)) => match &call.request {
            Request::Txn(txn) => items_of(txn),
            _ => 0,
        },
        _ => 0,
    };
    items > CONVERTED_ON_CORE_ITEMS_MAX
}

/// The comparisons and operations of a transaction, with the nested ones.
fn items_of(txn: &TxnRequest) -> usize {
    let items = |op: &RequestOp| match &op.request {
        Some(request_op::Request::RequestTxn(nested)) => 1 + items_of(nested),
        _ => 1,
    };
    txn.compare.len() + txn.success.iter().chain(&txn.failure).map(items).sum::<usize>()
}

/// The conversions of one connection, each with the bytes that have arrived for it.
#[derive(Default)]
pub(super) struct LongFrames(VecDeque<(usize, LocalBoxFuture<'static, ConvertedFrame>)>);

impl std::fmt::Debug for LongFrames {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LongFrames({})", self.0.len())
    }
}

impl LongFrames {
    pub(super) fn encode(&mut self, frame: PeerFrame) {
        let work = || {
            let mut bytes = BytesMut::new();
            encode(frame, &mut bytes);
            ConvertedFrame::ToSend(PeerFrame::Encoded(bytes.freeze()))
        };
        self.0.push_back((0, reactor::convert(work).boxed_local()));
    }

    pub(super) fn decode(&mut self, frame: RawFrame) {
        let waiting: usize = self.0.iter().map(|(bytes, _)| bytes).sum();
        let bytes = frame.head_bytes();
        let work = || ConvertedFrame::Received(frame.decode());
        if waiting >= UNDECODED_BYTES_MAX {
            return self.0.push_front((0, future::ready(work()).boxed_local()));
        }
        self.0.push_back((bytes, reactor::convert(work).boxed_local()));
    }

    /// The next frame that is ready. If there are none under way, the task is not woken.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ConvertedFrame> {
        let Some((_, first)) = self.0.front_mut() else { return Poll::Pending };
        let frame = ready!(first.poll_unpin(cx));
        self.0.pop_front();
        Poll::Ready(frame)
    }
}
