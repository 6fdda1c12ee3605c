//! Finds out when the leader is killed: a connection breaks whose member last said that it leads.

use prost::Message as _;

use super::UNREADABLE;
use super::model::{API_SERVERS, ResourceContext, uncounted};
use crate::base::Tick;
use crate::bench::engine::{BenchCallId, BenchOp, Io, LoadSource, RetriedCall};
use crate::bench::scenarios::mixed::LoadPart;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb::StatusResponse;

const ASK_EVERY_MS: u64 = 1_000;

pub(super) struct LeaderProbe {
    context: ResourceContext,
    /// The term in which the member of each API server leads, if it does.
    leads_in: [Option<u64>; API_SERVERS],
    /// The newest term that had a leader.
    term: Option<u64>,
    until: Tick,
}

impl LeaderProbe {
    pub(super) fn new(context: ResourceContext) -> LeaderProbe {
        LeaderProbe { context, leads_in: [None; API_SERVERS], term: None, until: Tick(0) }
    }
}

impl LoadPart for LeaderProbe {
    fn source(&mut self, io: &mut Io) -> Option<LoadSource> {
        self.until = io.until();
        io.after(io.now(), 0);
        None
    }

    fn timer(&mut self, _token: u32, io: &mut Io) {
        if io.now() >= self.until {
            return;
        }
        for server in 0..API_SERVERS {
            let request = RetriedCall::new(self.context.first_link + server, path::STATUS, &[]);
            io.call_retried(BenchOp { key: server as u64, ..uncounted(0, io) }, request);
        }
        io.after(io.now().plus_ms(ASK_EVERY_MS), 0);
    }

    fn message(
        &mut self,
        _call: BenchCallId,
        op: BenchOp,
        answer: &[u8],
        io: &mut Io,
    ) -> Result<(), &'static str> {
        let status = StatusResponse::decode(answer).map_err(|_| UNREADABLE)?;
        let leads = status.header.is_some_and(|header| header.member_id == status.leader);
        self.leads_in[op.key as usize] = leads.then_some(status.raft_term);
        let is_newer = status.leader != 0 && Some(status.raft_term) > self.term;
        if is_newer && self.term.replace(status.raft_term).is_some() {
            self.context.journal.leader_elected(io);
        }
        Ok(())
    }

    fn link_lost(&mut self, link: usize, io: &mut Io) {
        let server = link.checked_sub(self.context.first_link);
        let led_in = server.and_then(|server| self.leads_in.get_mut(server)?.take());
        // The kernel may take a while to close the sockets of a large process.
        if led_in.is_some()
            && led_in == self.term
            && let Some(at_ns) = io.measured_ns(io.last_heard(link))
        {
            self.context.journal.leader_lost(at_ns);
        }
    }
}
