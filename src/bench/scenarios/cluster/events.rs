//! Events: created on shared leases, counted now and then, and never watched.
//!
//! The server ends the leases. But a new leader may give each its whole time again, which would
//! spare it this work for the rest of a run. So the load revokes every lease that is overdue.

use prost::Message as _;

use super::UNREADABLE;
use super::event_leases::{EVENTS_PER_LEASE, EventLeases};
use super::judgement::JudgedKind;
use super::model::{RESTARTED, ResourceContext, series, uncounted};
use crate::base::Tick;
use crate::bench::engine::{BenchCallId, BenchOp, Io, LoadSource, RetriedCall};
use crate::bench::scenarios::mixed::LoadPart;
use crate::bench::scenarios::objects::KeyOf;
use crate::bench::scenarios::parts::DATA;
use crate::bench::scenarios::put::revision_of;
use crate::bench::scenarios::{names, prefix_end};
use crate::bench::values::ValueSource;
use crate::wire::client::CallStatus;
use crate::wire::client::message::{Put, Range, cas_put, lease_and_ttl, path, txn_of_puts};
use crate::wire::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};

/// Each of five API servers counts for two API groups, every 96 s on average.
const COUNT_EVERY_MS: u64 = 9_600;
const LIGHT_COUNT_EVERY_MS: u64 = 60_000;
const COUNT_TIMEOUT_MS: u64 = 60_000;
const TEND_EVERY_MS: u64 = 100;
/// Added to the life of the events when no load follows the fill.
const FILL_ONLY_S: f64 = 7.0 * 86_400.0;

/// Kinds of operations, and timers.
const FILL: u32 = 1;
const FILL_GRANT: u32 = 2;
const GRANT: u32 = 3;
const REVOKE: u32 = 4;
const CREATE: u32 = 5;
const COUNT: u32 = 6;
const TEND: u32 = 7;
const RESTART: u32 = 8;

pub(super) struct ExpiringEvents {
    context: ResourceContext,
    leases: EventLeases,
    key_of: KeyOf,
    values: Box<dyn ValueSource>,
    /// Events so far.
    sent: u64,
    fill_began: Tick,
    fill_grants: u64,
    until: Tick,
    key: Vec<u8>,
    scratch: Vec<u8>,
}

fn grant_request(ttl_s: f64) -> Vec<u8> {
    LeaseGrantRequest { id: 0, ttl: (ttl_s.ceil() as i64).max(1) }.encode_to_vec()
}

impl ExpiringEvents {
    pub(super) fn new(context: ResourceContext) -> ExpiringEvents {
        let held = context.model.held(context.resource);
        let (_, per_second) = context.row().per_second[0];
        ExpiringEvents {
            leases: EventLeases::new(held, per_second * context.model.scale),
            key_of: context.keys(0),
            values: context.values(),
            context,
            sent: 0,
            fill_began: Tick(0),
            fill_grants: 0,
            until: Tick(0),
            key: Vec::new(),
            scratch: Vec::new(),
        }
    }

    fn next_key(&mut self) {
        self.key.clear();
        (self.key_of)(self.sent, &mut self.key);
        self.sent += 1;
    }

    fn fill_grant(&mut self, op: BenchOp, io: &mut Io) {
        let model = &self.context.model;
        let first_s =
            if model.is_fill_only { FILL_ONLY_S } else { model.common.warmup_ms as f64 / 1e3 };
        let elapsed_s = io.now().since(self.fill_began) as f64 / 1e9;
        let request = grant_request(first_s + self.leases.fill_ttl_s(self.fill_grants, elapsed_s));
        self.fill_grants += 1;
        self.leases.asked += 1;
        let request = RetriedCall::new(self.context.first_link, path::LEASE_GRANT, &request);
        self.context.fill(BenchOp { kind: FILL_GRANT, ..op }, request, io);
    }

    fn fill(&mut self, op: BenchOp, io: &mut Io) -> bool {
        if self.fill_grants < self.leases.held() && self.leases.room() <= EVENTS_PER_LEASE {
            self.fill_grant(op, io);
            return true;
        }
        let left = self.context.model.held(self.context.resource) - self.sent;
        let events = left.min(self.context.batch() as u64);
        let Some(lease) = self.leases.take(events) else { return false };
        self.scratch.clear();
        for _ in 0..events {
            self.next_key();
            let put = Put { key: &self.key, value: self.values.of(&self.key, op.intended), lease };
            txn_of_puts(&mut self.scratch, [put].into_iter());
        }
        let mut request = RetriedCall::new(self.context.any_link(io), path::TXN, &self.scratch);
        // The last leases are short. Their events may expire before they are written.
        request.harmless = Some(CallStatus::NOT_FOUND);
        self.context.fill(BenchOp { kind: FILL, key: events, ..op }, request, io);
        true
    }

    fn tend_leases(&mut self, io: &mut Io) {
        let link = self.context.any_link(io);
        while let Some(ttl_s) = self.leases.next_ttl_s() {
            self.leases.asked += 1;
            let request = grant_request(ttl_s);
            io.call_retried(
                uncounted(GRANT, io),
                RetriedCall::new(link, path::LEASE_GRANT, &request),
            );
        }
        while let Some(id) = self.leases.take_overdue(io.now()) {
            let request = LeaseRevokeRequest { id }.encode_to_vec();
            io.call_retried(
                uncounted(REVOKE, io),
                RetriedCall::new(link, path::LEASE_REVOKE, &request),
            );
        }
        io.after(io.now().plus_ms(TEND_EVERY_MS), TEND);
    }

    fn count_every_ms(&self) -> u64 {
        if self.context.model.is_light() { LIGHT_COUNT_EVERY_MS } else { COUNT_EVERY_MS }
    }

    fn count(&self, io: &mut Io) {
        let (key, mut request) = (names::EVENTS.as_bytes(), Vec::new());
        let range_end = &prefix_end(key);
        Range { key, range_end, count_only: true, ..Range::default() }.write(&mut request);
        let request = RetriedCall::new(self.context.any_link(io), path::RANGE, &request);
        let call =
            io.call_retried(BenchOp { series: series::COUNT, ..uncounted(COUNT, io) }, request);
        io.set_timeout(call, Some(COUNT_TIMEOUT_MS));
        io.after(io.now().plus_ms(self.count_every_ms()), COUNT);
    }
}

impl LoadPart for ExpiringEvents {
    /// Events are filled last, because their time runs from then on.
    fn prepare(&mut self, number: usize, io: &mut Io) -> Option<LoadSource> {
        self.fill_began = io.now();
        let held = self.context.model.held(self.context.resource);
        let calls = self.leases.held() + held.div_ceil(self.context.batch() as u64);
        (number != DATA).then(|| self.context.fill_source(calls))
    }

    fn sources(&mut self, io: &mut Io) -> Vec<LoadSource> {
        let common = &self.context.model.common;
        // Other runs' events have other names.
        self.key_of = self.context.keys(common.run % 1_000_000 * 1_000_000);
        self.until = io.until();
        self.leases.close_all();
        io.after(io.now(), TEND);
        let first_count_ms = common.warmup_ms + common.duration_ms.min(self.count_every_ms()) / 6;
        io.after(io.now().plus_ms(first_count_ms), COUNT);
        if let Some(at) = self.context.model.restart_at(io) {
            io.after(at, RESTART);
        }
        self.context.sources()
    }

    fn start(&mut self, is_preparing: bool, op: BenchOp, io: &mut Io) -> bool {
        if is_preparing {
            return self.fill(op, io);
        }
        let Some(lease) = self.leases.take(1) else { return false };
        self.context.count(JudgedKind::Sending, op.intended, io);
        self.next_key();
        self.scratch.clear();
        let put = Put { key: &self.key, value: self.values.of(&self.key, op.intended), lease };
        // If the compare fails, an attempt whose answer was lost has created the event.
        cas_put(&mut self.scratch, &put, 0);
        let request = RetriedCall::new(self.context.any_link(io), path::TXN, &self.scratch);
        io.call_retried(BenchOp { kind: CREATE, ..op }, request);
        true
    }

    fn message(
        &mut self,
        _call: BenchCallId,
        op: BenchOp,
        answer: &[u8],
        io: &mut Io,
    ) -> Result<(), &'static str> {
        match op.kind {
            FILL_GRANT | GRANT => {
                let (lease, ttl_s) = lease_and_ttl(answer).map_err(|_| UNREADABLE)?;
                let ttl_s = u32::try_from(ttl_s).map_err(|_| UNREADABLE)?;
                self.leases.granted(lease, io.now().plus_ms(u64::from(ttl_s) * 1_000));
            }
            _ => self.context.journal.saw_revision(revision_of(answer)?),
        }
        Ok(())
    }

    fn ended(&mut self, _call: BenchCallId, op: BenchOp, status: &CallStatus, io: &mut Io) {
        self.leases.asked -= u64::from(matches!(op.kind, FILL_GRANT | GRANT));
        match op.kind {
            FILL | FILL_GRANT => self.context.filled(op.key, status, io),
            CREATE => self.context.written(op, status, io),
            _ => {}
        }
    }

    fn timer(&mut self, token: u32, io: &mut Io) {
        match token {
            _ if io.now() >= self.until => {}
            TEND => self.tend_leases(io),
            COUNT => self.count(io),
            _ => io.reconnect(self.context.first_link + RESTARTED),
        }
    }
}
