//! Calls that are more than a question and an answer: streams, and operations made of several
//! requests. Each is a state machine that is told what happened and says what to do.
//!
//! ```text
//!   client ──message, end, cancel──▶ ┌─────────┐ ──respond, end──▶ client
//!                                    │ Machine │
//!     node ──reply, watch message──▶ └─────────┘ ──submit, give up──▶ node
//! ```
//!
//! A machine names its requests by a [`SubcallId`] of its own choice. A `SubcallId` that was
//! answered may be used again. A watch keeps its name until it is given up; all messages of one
//! watch stream go under the same one.

use bytes::Bytes;

use super::header::Header;
use super::message::GrpcMessage;
use super::settings::FrontendSettings;
use super::status::Status;
use crate::base::Revision;
use crate::wire::call::{Reply, Request, WatchMessage};

/// A machine's name for one of its requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SubcallId(pub u32);

/// What a machine wants done.
#[derive(Debug)]
pub enum MachineAction {
    /// Ask the node.
    Submit(SubcallId, Request),
    /// The answer is not wanted any more; ends a watch.
    GiveUp(SubcallId),
    /// Write a message. Once it has left, so many bytes of events are drained for the watch.
    Respond(GrpcMessage, Option<(SubcallId, usize)>),
    /// Write a part of a message. More of it follows, and the last part is a `Respond`.
    RespondPart(GrpcMessage),
    /// So many bytes of a watch's events were used up here.
    Drained(SubcallId, usize),
    /// End the call once everything is written. Running requests are given up.
    End(Status),
}

/// Where a machine puts what it wants done, with what it needs to know for it.
#[derive(Debug)]
pub struct MachineActions<'a> {
    /// The member's settings.
    pub settings: &'a FrontendSettings,
    /// For answers.
    pub header: Header,
    list: &'a mut Vec<MachineAction>,
}

impl<'a> MachineActions<'a> {
    /// Collects into `list`.
    #[must_use]
    pub fn new(
        settings: &'a FrontendSettings,
        header: Header,
        list: &'a mut Vec<MachineAction>,
    ) -> MachineActions<'a> {
        MachineActions { settings, header, list }
    }

    /// Asks the node.
    pub fn submit(&mut self, sub: SubcallId, request: Request) {
        self.list.push(MachineAction::Submit(sub, request));
    }

    /// The answer is not wanted any more.
    pub fn give_up(&mut self, sub: SubcallId) {
        self.list.push(MachineAction::GiveUp(sub));
    }

    /// Writes a message.
    pub fn respond(&mut self, message: GrpcMessage) {
        self.list.push(MachineAction::Respond(message, None));
    }

    /// Writes a part of a message, but for its last.
    pub fn respond_part(&mut self, part: GrpcMessage) {
        self.list.push(MachineAction::RespondPart(part));
    }

    /// Writes a message that passes a watch's events on.
    pub fn respond_draining(&mut self, message: GrpcMessage, sub: SubcallId, bytes: usize) {
        self.list.push(MachineAction::Respond(message, Some((sub, bytes))));
    }

    /// A watch's events were used up here.
    pub fn drained(&mut self, sub: SubcallId, bytes: usize) {
        self.list.push(MachineAction::Drained(sub, bytes));
    }

    /// Ends the call.
    pub fn end(&mut self, status: Status) {
        self.list.push(MachineAction::End(status));
    }

    /// Ends the call as soon as what was to be answered is written.
    pub fn finish(&mut self, message: GrpcMessage) {
        self.respond(message);
        self.end(Status::OK);
    }

    /// The generated header at `revision`.
    #[must_use]
    pub fn header_message(
        &self,
        revision: Revision,
    ) -> Option<crate::wire::etcdserverpb::ResponseHeader> {
        self.header.message(revision)
    }
}

/// One call that is more than a question and an answer.
pub trait CallMachine: Send {
    /// A message of the client. A call that takes one message gets no second one.
    fn on_message(&mut self, message: Bytes, out: &mut MachineActions<'_>);

    /// The client will send no more.
    fn on_end(&mut self, _out: &mut MachineActions<'_>) {}

    /// The answer to a request.
    fn on_reply(&mut self, sub: SubcallId, reply: Reply, out: &mut MachineActions<'_>);

    /// A message of a watch.
    fn on_watch(&mut self, _sub: SubcallId, _message: WatchMessage, _out: &mut MachineActions<'_>) {
    }

    /// Everything that was to be written has left.
    fn on_drained(&mut self, _out: &mut MachineActions<'_>) {}

    /// The client is gone, or the call took too long. Requests submitted now are carried out
    /// and their answers dropped; running ones are given up afterwards.
    fn on_cancel(&mut self, _out: &mut MachineActions<'_>) {}

    /// Whether its connection may move to another core. Then a request may overtake an earlier one
    /// that is still under way.
    fn may_move(&self) -> bool {
        false
    }

    /// Whether the machine takes another message now. Else the stream is not read.
    fn wants_message(&self) -> bool {
        true
    }
}
