//! The check of each watch cache: its API server lists the resource from the store again and again.
//!
//! It asks for pages at one revision. After a list it waits for the interval, and for up to half of
//! that again.

use super::caches::LIST_TIMEOUT_MS;
use super::model::{API_SERVERS, RESTARTED, ResourceContext, series, uncounted};
use crate::base::Tick;
use crate::bench::engine::{BenchCallId, BenchOp, Io, LoadSource};
use crate::bench::scenarios::lists::{LIST, Lists, Way};
use crate::bench::scenarios::mixed::LoadPart;
use crate::wire::client::CallStatus;

const PAGE_KEYS: i64 = 10_000;
/// A list that is due while its API server has no connection waits so long.
const RETRY_MS: u64 = 100;

pub(super) struct PeriodicLists {
    context: ResourceContext,
    lists: Lists,
    way: Way,
    until: Tick,
}

impl PeriodicLists {
    pub(super) fn new(context: ResourceContext) -> PeriodicLists {
        let lists = Lists::of_changing(context.resource.prefix(), LIST_TIMEOUT_MS);
        PeriodicLists { context, lists, way: Way::StreamedPages(PAGE_KEYS), until: Tick(0) }
    }

    fn pause_ms(&self, io: &mut Io) -> u64 {
        let every_ms = self.context.model.list_every_ms;
        every_ms + io.prng().below(every_ms / 2 + 1)
    }

    fn list_later(&self, server: usize, io: &mut Io) {
        let at = io.now().plus_ms(self.pause_ms(io));
        io.after(at, server as u32);
    }
}

impl LoadPart for PeriodicLists {
    /// The API servers have run for long, so each is anywhere in its pause.
    fn source(&mut self, io: &mut Io) -> Option<LoadSource> {
        self.until = io.until();
        for server in 0..API_SERVERS {
            let pause_ms = self.pause_ms(io);
            let left_ms = self.context.model.common.warmup_ms + io.prng().below(pause_ms);
            io.after(io.now().plus_ms(left_ms), server as u32);
        }
        None
    }

    fn timer(&mut self, token: u32, io: &mut Io) {
        let server = token as usize;
        let link = self.context.first_link + server;
        if io.now() >= self.until {
            return;
        }
        if server == RESTARTED && self.context.journal.is_restarting(io.now()) {
            self.list_later(server, io);
        } else if io.is_link_ready(link) {
            let revision = self.context.journal.revision();
            self.lists.begin_at(revision, self.way, Some(link), uncounted(LIST, io), io);
        } else {
            io.after(io.now().plus_ms(RETRY_MS), token);
        }
    }

    fn message(
        &mut self,
        _call: BenchCallId,
        op: BenchOp,
        message: &[u8],
        io: &mut Io,
    ) -> Result<(), &'static str> {
        self.lists.message(op, message, io)
    }

    fn ended(&mut self, _call: BenchCallId, op: BenchOp, status: &CallStatus, io: &mut Io) {
        let link = self.lists.link_and_revision(op).filter(|_| op.kind == LIST);
        self.lists.ended(op, status, io);
        let Some((link, _)) = link else { return };
        let server = link - self.context.first_link;
        match status.code {
            _ if status.is_ok() => io.record(series::PERIODIC_LIST, op.intended, 0),
            CallStatus::UNIMPLEMENTED if self.way != Way::Pages(PAGE_KEYS) => {
                self.way = Way::Pages(PAGE_KEYS);
                return io.after(io.now(), server as u32);
            }
            // Its member was killed, or its API server has restarted.
            CallStatus::UNAVAILABLE | CallStatus::UNIMPLEMENTED => {}
            _ => io.fail(series::PERIODIC_LIST, op.intended, &status.to_string()),
        }
        self.list_later(server, io);
    }
}
