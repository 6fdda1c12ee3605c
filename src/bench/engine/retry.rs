//! Calls that outlast the loss of a server: they are sent again until their time is over.

use super::io::{BenchCallId, BenchOp, Carrier, Io};
use crate::base::Tick;
use crate::wire::client::CallStatus;

/// Between two attempts, so that a server without a leader is not asked in a tight loop.
const PAUSE_MS: u64 = 50;

/// A call that does no harm if the server carries it out twice.
#[derive(Clone, Copy, Debug)]
pub struct RetriedCall<'m> {
    /// The connection of all attempts.
    pub link: usize,
    /// The method.
    pub path: &'static str,
    /// The request.
    pub message: &'m [u8],
    /// A status that says that nothing is left to do, and so counts as success.
    pub harmless: Option<u32>,
}

impl<'m> RetriedCall<'m> {
    /// A call for which no error is harmless.
    #[must_use]
    pub fn new(link: usize, path: &'static str, message: &'m [u8]) -> RetriedCall<'m> {
        RetriedCall { link, path, message, harmless: None }
    }
}

#[derive(Debug)]
pub(super) struct KeptRequest {
    link: usize,
    path: &'static str,
    message: Vec<u8>,
    harmless: Option<u32>,
    /// The load has put another message in place of the one that was sent.
    is_replaced: bool,
}

impl Io {
    /// A call that is sent again while the server is unavailable. All attempts are one operation.
    pub fn call_retried(&mut self, op: BenchOp, request: RetriedCall<'_>) -> BenchCallId {
        let RetriedCall { link, path, message, harmless } = request;
        let call = self.begin(op, Carrier::Waiting);
        self.recorder.start(op.series, op.intended);
        let message = message.to_vec();
        self.active[call.0].kept =
            Some(KeptRequest { link, path, message, harmless, is_replaced: false });
        self.attempt(call.0);
        call
    }

    /// A retried call goes on with this request, once the answer that is being read has ended.
    pub fn go_on_with(&mut self, call: BenchCallId, message: &[u8]) {
        if let Some(kept) = &mut self.active[call.0].kept {
            message.clone_into(&mut kept.message);
            kept.is_replaced = true;
        }
    }

    fn attempt(&mut self, call: usize) {
        let active = &mut self.active[call];
        let Some(kept) = &mut active.kept else { return };
        kept.is_replaced = false;
        let link = &mut self.links[kept.link];
        if link.is_ready()
            && let Ok(stream) = link.connection.unary(kept.path, call as u64, &kept.message)
        {
            active.carrier = Carrier::Unary { link: kept.link, stream };
            self.dirty.push(kept.link);
        } else {
            self.postpone(call);
        }
    }

    fn postpone(&mut self, call: usize) {
        self.active[call].carrier = Carrier::Waiting;
        self.retries.push_back((self.now.plus_ms(PAUSE_MS), call));
    }

    /// An attempt has ended. Gives the status of the operation, unless that goes on.
    pub(super) fn retry_or_end(&mut self, call: usize, status: CallStatus) -> Option<CallStatus> {
        let Some(kept) = &self.active.get(call)?.kept else { return Some(status) };
        match status.code {
            CallStatus::UNAVAILABLE => self.postpone(call),
            _ if status.is_ok() && kept.is_replaced => self.attempt(call),
            code if Some(code) == kept.harmless => return Some(CallStatus::OK),
            _ => return Some(status),
        }
        None
    }

    /// Sends the calls whose pause is over. Gives when the next pause is.
    pub(super) fn send_retries(&mut self) -> Option<Tick> {
        loop {
            let (at, call) = *self.retries.front()?;
            if at > self.now {
                return Some(at);
            }
            self.retries.pop_front();
            self.attempt(call);
        }
    }
}
