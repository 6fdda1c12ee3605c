//! The I/O that only the orderer's core does: the log, files of the data directory, other members.

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use super::event_loop::EventLoop;
use crate::node::{Outbox, PeerMessage};
use crate::runtime::auth::logins::Logins;
use crate::runtime::peers::Links;
use crate::runtime::storage::disk::LogDisk;
use crate::runtime::storage::mark_writer::MarkWriter;
use crate::runtime::storage::snapshot_writer::SnapshotWriter;

/// The disks, threads and connections of the orderer's core.
pub(in crate::runtime) struct OrdererIo {
    pub(in crate::runtime) disk: RefCell<LogDisk>,
    pub(in crate::runtime) snapshot_writer: SnapshotWriter,
    pub(in crate::runtime) mark_writer: MarkWriter,
    /// `None`: the member is alone, and cannot serve its peer port.
    pub(in crate::runtime) links: Option<Rc<Links>>,
}

impl OrdererIo {
    /// Starts a step's work on the data directory. True if the log has new operations.
    pub(super) fn write(&self, out: &mut Outbox) -> bool {
        let has_log_ops = !out.disk.is_empty();
        out.disk.drain(..).for_each(|op| self.disk.borrow_mut().begin(op));
        out.saves.drain(..).for_each(|op| self.snapshot_writer.begin(op));
        out.marks.drain(..).for_each(|mark| self.mark_writer.begin(mark));
        has_log_ops
    }

    /// Starts a step's work for other members.
    pub(super) fn send(&self, out: &mut Outbox, logins: &Logins, event_loop: &Weak<EventLoop>) {
        out.tokens.drain(..).for_each(|token| logins.learn(token));
        let Some(links) = &self.links else { return out.peers.clear() };
        out.hang_up.drain(..).for_each(|member| links.hang_up(member));
        for member in out.token_receivers.drain(..) {
            let tokens = logins.live().into_iter();
            tokens.for_each(|token| links.send(member, PeerMessage::Token(token)));
        }
        out.peers.drain(..).for_each(|(member, message)| links.send(member, message));
        out.lent.drain(..).for_each(|(copy, pages)| links.lent(copy, pages));
        out.members.take().iter().for_each(|members| links.set_members(members));
        out.copy.drain(..).for_each(|op| links.copy(op));
        for read in out.log_reads.drain(..) {
            let event_loop = Weak::clone(event_loop);
            self.disk.borrow().read(read, move |input| {
                if let Some(event_loop) = event_loop.upgrade() {
                    event_loop.take(input);
                }
            });
        }
    }
}
