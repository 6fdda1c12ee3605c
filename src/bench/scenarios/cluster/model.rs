//! The sizes, rates and times of the cluster, and what the parts of its load have in common.

use std::sync::Arc;

use super::journal::ClusterJournal;
use super::judgement::JudgedKind;
use super::object_values::{EncryptedValues, ObjectValues};
use super::rows::{self, ResourceRow};
use crate::base::Tick;
use crate::bench::args::{BenchArgs, Common};
use crate::bench::engine::{BenchOp, Io, LoadSource, Pace, RetriedCall};
use crate::bench::recorder::SeriesId;
use crate::bench::scenarios::names;
use crate::bench::scenarios::objects::KeyOf;
use crate::bench::scenarios::resources::{KubeResource, read_scale};
use crate::bench::schedule::{Schedule, Share};
use crate::bench::values::{SizeRange, ValueSource};
use crate::wire::client::CallStatus;

pub(super) const API_SERVERS: usize = 5;
/// The API server that restarts. It is the last, so the others are those below it.
pub(super) const RESTARTED: usize = API_SERVERS - 1;
/// It takes no new calls for so long before it closes its connections.
const DRAIN_MS: u64 = 500;
/// The default of `--connections`. It only gives room for calls.
const CONNECTIONS: usize = 20;
const THREADS_MAX: usize = 4;
/// A thread shares no resource with another.
pub(super) const WHOLE: Share = Share { worker: 0, workers: 1 };
/// Transactions of a resource under way during the fill, and the time that each may take.
const FILLERS: usize = 8;
const FILL_TIMEOUT_MS: u64 = 120_000;

pub(super) mod series {
    use super::SeriesId;

    pub const NAMES: [&str; 15] = [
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
        "workload update",
        "periodic list",
    ];
    pub const DERIVED: &[&str] = NAMES.split_at(WORKLOAD_UPDATE.0).0.split_at(WRITES.0).1;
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
    pub const WORKLOAD_UPDATE: SeriesId = SeriesId(13);
    pub const PERIODIC_LIST: SeriesId = SeriesId(14);
}

/// Whose load is played.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ModelKind {
    Kubernetes137,
    /// Its watches ask for no previous values.
    Kubernetes138,
    /// What release 0.2.0 has assumed. It is much lighter than Kubernetes.
    Light,
}

/// The flags of a run, checked.
pub(super) struct ClusterModel {
    pub(super) common: Common,
    pub(super) kind: ModelKind,
    pub(super) is_encrypted: bool,
    pub(super) scale: f64,
    pub(super) compact_every_ms: u64,
    pub(super) list_every_ms: u64,
    pub(super) is_fill_only: bool,
    restart_at_ms: Option<u64>,
}

impl ClusterModel {
    pub(super) fn read(args: &BenchArgs, common: &Common) -> Result<ClusterModel, String> {
        let model = ClusterModel {
            common: common.clone(),
            kind: match args.text("model") {
                "1.37" => ModelKind::Kubernetes137,
                "1.38" => ModelKind::Kubernetes138,
                "0.2.0" => ModelKind::Light,
                _ => return Err("--model is 1.37, 1.38 or 0.2.0".to_owned()),
            },
            is_encrypted: args.is_on("encrypted")?,
            scale: read_scale(args)?,
            compact_every_ms: args.ms("compact-every")?,
            list_every_ms: args.ms("list-every")?,
            is_fill_only: args.is_on("fill-only")?,
            restart_at_ms: match args.text("restart-at") {
                "" => Some(common.duration_ms / 3),
                "never" => None,
                _ => Some(args.ms("restart-at")?),
            },
        };
        let why = if common.rate > 0.0 || common.total.is_some() {
            "cluster takes --scale and --duration in place of --rate and --total"
        } else if common.connections != CONNECTIONS {
            "five API servers have a connection for each resource: leave out --connections"
        } else if common.threads > THREADS_MAX {
            "--threads is at most 4 here, since a resource stays on one thread"
        } else if model.list_every_ms == 0 {
            "--list-every must be above 0"
        } else if model.compact_every_ms == 0 {
            "--compact-every must be above 0"
        } else if model.restart_at_ms >= Some(common.duration_ms) {
            "--restart-at must be below --duration, or never"
        } else {
            return Ok(model);
        };
        Err(why.to_owned())
    }

    pub(super) fn is_light(&self) -> bool {
        self.kind == ModelKind::Light
    }

    pub(super) fn resources(&self) -> &'static [KubeResource] {
        if self.is_light() { &KubeResource::ALL[..4] } else { &KubeResource::ALL }
    }

    pub(super) fn row(&self, resource: KubeResource) -> ResourceRow {
        if self.is_light() { rows::assumed(resource) } else { rows::counted(resource) }
    }

    /// How many objects of a resource the store holds.
    pub(super) fn held(&self, resource: KubeResource) -> u64 {
        (self.row(resource).held * self.scale).round() as u64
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
    pub(super) fn row(&self) -> ResourceRow {
        self.model.row(self.resource)
    }

    pub(super) fn values(&self) -> Box<dyn ValueSource> {
        let Common { seed, run, .. } = self.model.common;
        let form = self.row().form;
        if self.model.is_encrypted {
            Box::new(EncryptedValues::new(form.bytes, run))
        } else if self.model.is_light() {
            Box::new(self.resource.values(SizeRange::fixed(form.bytes), seed, run))
        } else {
            Box::new(ObjectValues::new(form, seed, run))
        }
    }

    /// The keys of the resource. Events are about the pods from `first_pod` on.
    pub(super) fn keys(&self, first_pod: u64) -> KeyOf {
        let workloads = || self.model.held(KubeResource::Deployments);
        match self.resource {
            KubeResource::Leases => names::lease(),
            KubeResource::Nodes => names::node(),
            KubeResource::Pods if self.model.is_light() => names::pod(),
            KubeResource::Events if self.model.is_light() => names::event(first_pod),
            KubeResource::Pods => names::replica(workloads()),
            KubeResource::Events => names::replica_event(first_pod, workloads()),
            other => names::workload(other.prefix()),
        }
    }

    /// Objects in one transaction of the fill. etcd takes 128 operations and 1.5 MiB by default.
    pub(super) fn batch(&self) -> usize {
        (500_000 / self.row().form.bytes).min(125)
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
        let sources = self.row().per_second.into_iter().map(|(series, rate)| {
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
