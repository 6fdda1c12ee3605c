//! The sizes, rates and times of the cluster, and what the parts of its load have in common.

use std::sync::Arc;

use super::journal::ClusterJournal;
use super::judgement::JudgedKind;
use crate::base::Tick;
use crate::bench::args::{BenchArgs, Common};
use crate::bench::engine::{BenchOp, Io, LoadSource, Pace, RetriedCall};
use crate::bench::recorder::SeriesId;
use crate::bench::scenarios::resources::{KubeResource, NODES, read_scale};
use crate::bench::schedule::{Schedule, Share};
use crate::bench::values::{SizeRange, Values};
use crate::wire::client::CallStatus;

pub(super) const API_SERVERS: usize = 5;
/// The API server that restarts. It is the last, so the others are those below it.
pub(super) const RESTARTED: usize = API_SERVERS - 1;
/// It takes no new calls for so long before it closes its connections.
const DRAIN_MS: u64 = 500;
pub(super) const EVENTS_PER_S: f64 = 4_500.0;
/// A thread shares no resource with another.
pub(super) const WHOLE: Share = Share { worker: 0, workers: 1 };
/// Transactions of a resource under way during the fill, and the time that each may take.
const FILLERS: usize = 8;
const FILL_TIMEOUT_MS: u64 = 120_000;

pub(super) mod series {
    use super::SeriesId;

    pub const NAMES: [&str; 13] = [
        "renew",
        "node status",
        "pod create",
        "pod update",
        "pod delete",
        "event",
        "get",
        "count events",
        "compact",
        "list",
        "all writes",
        "watch lag",
        "watch behind",
    ];
    pub const DERIVED: &[&str] = NAMES.split_at(WRITES.0).1;
    pub const RENEW: SeriesId = SeriesId(0);
    pub const NODE_STATUS: SeriesId = SeriesId(1);
    pub const POD_CREATE: SeriesId = SeriesId(2);
    pub const POD_UPDATE: SeriesId = SeriesId(3);
    pub const POD_DELETE: SeriesId = SeriesId(4);
    pub const EVENT: SeriesId = SeriesId(5);
    pub const GET: SeriesId = SeriesId(6);
    pub const COUNT: SeriesId = SeriesId(7);
    pub const COMPACT: SeriesId = SeriesId(8);
    pub const LIST: SeriesId = SeriesId(9);
    pub const WRITES: SeriesId = SeriesId(10);
    pub const WATCH_LAG: SeriesId = SeriesId(11);
    pub const WATCH_BEHIND: SeriesId = SeriesId(12);
}

/// A resource at scale 1.
struct ResourceRow {
    held: f64,
    bytes: usize,
    per_second: &'static [(SeriesId, f64)],
}

fn row(resource: KubeResource) -> ResourceRow {
    use series::{EVENT, GET, NODE_STATUS, POD_CREATE, POD_DELETE, POD_UPDATE, RENEW};
    match resource {
        KubeResource::Leases => {
            ResourceRow { held: NODES, bytes: 870, per_second: &[(RENEW, 10_000.0)] }
        }
        KubeResource::Nodes => {
            ResourceRow { held: NODES, bytes: 10_000, per_second: &[(NODE_STATUS, 490.0)] }
        }
        KubeResource::Pods => ResourceRow {
            held: 1_500_000.0,
            bytes: 10_000,
            per_second: &[
                (POD_CREATE, 500.0),
                (POD_UPDATE, 3_000.0),
                (POD_DELETE, 500.0),
                (GET, 200.0),
            ],
        },
        KubeResource::Events => {
            ResourceRow { held: 8_300_000.0, bytes: 700, per_second: &[(EVENT, EVENTS_PER_S)] }
        }
    }
}

/// The flags of a run, checked.
pub(super) struct ClusterModel {
    pub(super) common: Common,
    pub(super) scale: f64,
    pub(super) compact_every_ms: u64,
    pub(super) is_fill_only: bool,
    restart_at_ms: Option<u64>,
}

impl ClusterModel {
    pub(super) fn read(args: &BenchArgs, common: &Common) -> Result<ClusterModel, String> {
        let model = ClusterModel {
            common: common.clone(),
            scale: read_scale(args)?,
            compact_every_ms: args.ms("compact-every")?,
            is_fill_only: args.is_on("fill-only")?,
            restart_at_ms: match args.text("restart-at") {
                "" => Some(common.duration_ms / 3),
                "never" => None,
                _ => Some(args.ms("restart-at")?),
            },
        };
        let why = if common.rate > 0.0 || common.total.is_some() {
            "cluster takes --scale and --duration in place of --rate and --total"
        } else if common.connections != API_SERVERS * KubeResource::ALL.len() {
            "five API servers have four connections each: leave out --connections"
        } else if common.threads > KubeResource::ALL.len() {
            "--threads is at most 4 here, one for each resource"
        } else if model.compact_every_ms == 0 {
            "--compact-every must be above 0"
        } else if model.restart_at_ms >= Some(common.duration_ms) {
            "--restart-at must be below --duration, or never"
        } else {
            return Ok(model);
        };
        Err(why.to_owned())
    }

    /// How many objects of a resource the store holds.
    pub(super) fn held(&self, resource: KubeResource) -> u64 {
        (row(resource).held * self.scale).round() as u64
    }

    /// When the API server restarts. Only the measured phase can tell.
    pub(super) fn restart_at(&self, io: &Io) -> Option<Tick> {
        let opens = Tick(io.until().0 - self.common.duration_ms * 1_000_000);
        self.restart_at_ms.map(|ms| opens.plus_ms(ms))
    }
}

/// A resource on its thread.
#[derive(Clone)]
pub(super) struct ResourceContext {
    pub(super) model: Arc<ClusterModel>,
    pub(super) journal: Arc<ClusterJournal>,
    pub(super) resource: KubeResource,
    /// The connection of the first API server. Those of the others follow.
    pub(super) first_link: usize,
}

impl ResourceContext {
    pub(super) fn values(&self) -> Values {
        let Common { seed, run, .. } = self.model.common;
        self.resource.values(SizeRange::fixed(row(self.resource).bytes), seed, run)
    }

    /// Objects in one transaction of the fill. etcd takes 128 operations and 1.5 MiB by default.
    pub(super) fn batch(&self) -> usize {
        (500_000 / row(self.resource).bytes).min(125)
    }

    /// The source of so many calls that fill the store.
    pub(super) fn fill_source(&self, calls: u64) -> LoadSource {
        let series = if self.model.is_fill_only { SeriesId(0) } else { SeriesId::NONE };
        LoadSource { pace: Pace::Closed(FILLERS), total: Some(calls), series }
    }

    /// One of those calls.
    pub(super) fn fill(&self, op: BenchOp, request: RetriedCall<'_>, io: &mut Io) {
        let call = io.call_retried(op, request);
        io.set_timeout(call, Some(FILL_TIMEOUT_MS.max(self.model.common.timeout_ms)));
    }

    /// It has ended. A store that cannot be filled ends the run.
    pub(super) fn filled(&self, objects: u64, status: &CallStatus, io: &mut Io) {
        if status.is_ok() {
            return self.journal.add_filled(objects);
        }
        let is_full = status.message.contains("space exceeded");
        let remedy = if is_full {
            "; raise the server's --quota-backend-bytes, or lower --scale"
        } else {
            ""
        };
        io.give_up(format!("cannot fill {}: {status}{remedy}", self.resource.prefix()));
    }

    /// The open loops of the resource.
    pub(super) fn sources(&self) -> Vec<LoadSource> {
        let ClusterModel { common, scale, .. } = &*self.model;
        let sources = row(self.resource).per_second.iter().map(|&(series, rate)| {
            let seed = common.seed.wrapping_add(series.0 as u64);
            let pace = Pace::Open(Schedule::new(rate * scale, common.arrivals, seed, WHOLE));
            LoadSource { pace, total: None, series }
        });
        sources.collect()
    }

    /// The connection for a call. A load balancer passes over the API server that restarts.
    pub(super) fn any_link(&self, io: &mut Io) -> usize {
        let is_away = self.journal.is_restarting(io.now().plus_ms(DRAIN_MS));
        let servers = if is_away { RESTARTED } else { API_SERVERS };
        self.first_link + io.prng().below(servers as u64) as usize
    }

    /// A write has ended.
    pub(super) fn written(&self, op: BenchOp, status: &CallStatus, io: &mut Io) {
        if status.is_ok() {
            io.record(series::WRITES, op.intended, 0);
        }
        let kind = if status.is_ok() { JudgedKind::Write } else { JudgedKind::FailedWrite };
        self.count(kind, op.intended, io);
    }

    /// A wait that the objective is about has ended.
    pub(super) fn count(&self, kind: JudgedKind, due: Tick, io: &Io) {
        if let Some(due_ns) = io.measured_ns(due) {
            self.journal.count(self.resource, kind, due_ns..due_ns + io.now().since(due));
        }
    }
}

/// An operation of this kind that is due now and in no series.
pub(super) fn uncounted(kind: u32, io: &Io) -> BenchOp {
    BenchOp { series: SeriesId::NONE, intended: io.now(), kind, key: 0 }
}
