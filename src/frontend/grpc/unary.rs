//! The one request and the one answer of a plain call. Large ones are converted by an errand.

use bytes::Bytes;

use super::connection::Connection;
use crate::base::limits::CONVERTED_ON_CORE_ITEMS_MAX;
use crate::frontend::message::GrpcMessage;
use crate::frontend::methods::{METHODS, Serve, TXN};
use crate::frontend::services::answer;
use crate::frontend::settings::FrontendSettings;
use crate::frontend::slow::{RequestSummary, SlowCall};
use crate::frontend::status::Status;
use crate::wire::call::{Answer, Request};

/// The largest transaction that a core decodes and checks itself. Other requests have few fields.
const TXN_ON_CORE_BYTES_MAX: usize = 256 << 10;

/// A request that has passed its checks.
struct CheckedRequest {
    summary: RequestSummary,
    request: Request,
}

fn decode(
    method: usize,
    message: Bytes,
    settings: &FrontendSettings,
) -> Result<CheckedRequest, Status> {
    let Serve::Unary(decode) = METHODS[method].serve else {
        unreachable!("a unary role comes from a unary method");
    };
    let request = decode(message.clone(), settings)?;
    Ok(CheckedRequest { summary: RequestSummary::keep(message, &request), request })
}

impl Connection {
    /// Takes the request of a call.
    pub(in crate::frontend) fn begin_unary(&mut self, index: usize, method: usize, message: Bytes) {
        if method != TXN || message.len() <= TXN_ON_CORE_BYTES_MAX {
            return self.ask_checked(index, decode(method, message, &self.ctx.settings));
        }
        let (bytes, settings) = (message.len(), self.ctx.settings.clone());
        let work = move || decode(method, message, &settings);
        self.send_errand(index, bytes, work, move |this, checked| this.ask_checked(index, checked));
    }

    fn ask_checked(&mut self, index: usize, checked: Result<CheckedRequest, Status>) {
        let Some(stream) = self.slots.stream(index) else { return };
        match checked {
            Ok(CheckedRequest { summary, request }) => {
                stream.asked = summary;
                self.ask_unary(index, request);
            }
            Err(status) => self.end(index, status),
        }
    }

    /// Ends a call with its answer.
    pub(in crate::frontend) fn answer_unary(
        &mut self,
        index: usize,
        method: usize,
        answer: Answer,
        slow: Option<SlowCall>,
    ) {
        let header = self.header();
        if answer.items() <= CONVERTED_ON_CORE_ITEMS_MAX {
            return self.send_answer(index, answer::encode(method, &header, answer), slow);
        }
        let bytes = answer.item_bytes();
        let work = move || answer::encode(method, &header, answer);
        let send = move |this: &mut Connection, message| this.send_answer(index, message, slow);
        self.send_errand(index, bytes, work, send);
    }

    fn send_answer(&mut self, index: usize, message: GrpcMessage, slow: Option<SlowCall>) {
        if let Some(mut call) = slow {
            call.answered(message.remaining());
            self.report_slow(index, call, false);
        }
        self.respond(index, message, None);
        self.end(index, Status::OK);
    }
}
