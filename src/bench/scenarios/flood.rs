//! `flood`: what node leases feel while another load takes all that the server has.

use super::leases::{NODES_FLAG, Renewals, watching};
use super::mixed::{LoadPart, Mixed};
use super::objects::Objects;
use super::parts::{Order, StampedPuts, Updates, WatchPart};
use super::watchers::{WatchOptions, Watchers};
use super::{BenchPlan, Scenario, names, prefix_end};
use crate::bench::args::{BenchArgs, Common, flag};
use crate::bench::engine::{BenchCallId, BenchOp, Io, Load, LoadSource, Pace};
use crate::bench::recorder::SeriesId;
use crate::bench::schedule::Share;
use crate::bench::values::{SizeRange, ValueShape, Values};
use crate::wire::client::message::{Range, RangeSummary, path};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "flood",
    summary: "node leases and health checks beside a flood",
    about: "A cluster loses its nodes if their leases are not renewed in time. In this scenario \
            one thread renews and watches node leases, checks the server's health and writes to a \
            quiet namespace. The other threads flood the server, as fast as it answers or at \
            --rate.",
    flags: &[
        flag(
            "with",
            "events",
            "events: new events; large: values of 100 KiB; pods: updates of pods by compare and \
             swap; lists: lists of 500 pods; keys: lists of the keys of all pods; none",
        ),
        flag("clients", "0", "concurrent calls of the flood; 0: as many as suit its kind"),
        flag("pods", "10000", "pods that are written first, for the floods that need them"),
        flag("val-size", "10000", "bytes of a pod"),
        flag("encrypted", "false", "pods are random bytes, as if the API server encrypted them"),
        flag("watchers", "1", "API servers that watch the updated pods"),
        flag("prevkv", "true", "they ask for previous values, as Kubernetes did before 1.38"),
        NODES_FLAG,
    ],
    defaults: &[("threads", "2"), ("connections", "60"), ("streams", "250")],
    short: &[("duration", "5s"), ("warmup", "1s"), ("pods", "1000")],
    plan,
};

const SERIES: [&str; 6] = ["flood", "renew", "lease event", "health", "quiet write", "pod event"];
const FLOOD: SeriesId = SeriesId(0);
/// Health checks per second, and as many writes to the quiet namespace.
const PROBES_PER_S: f64 = 50.0;
const RENEW_EVERY_MS: u64 = 10_000;
const LARGE_BYTES: usize = 100 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FloodKind {
    Events,
    Large,
    Pods,
    Lists,
    Keys,
    None,
}

/// Each kind with its name and its clients.
const KINDS: [(&str, FloodKind, usize); 6] = [
    ("events", FloodKind::Events, 7_500),
    ("large", FloodKind::Large, 1_000),
    ("pods", FloodKind::Pods, 180),
    ("lists", FloodKind::Lists, 500),
    ("keys", FloodKind::Keys, 1),
    ("none", FloodKind::None, 0),
];

struct FloodLoad {
    kind: FloodKind,
    clients: usize,
    pods: u64,
    pod: (ValueShape, SizeRange),
    watch: WatchOptions,
    common: Common,
}

fn plan(args: &BenchArgs, common: &Common) -> Result<BenchPlan, String> {
    if common.threads < 2 || common.total.is_some() {
        return Err(
            "flood takes at least 2 --threads, and --duration instead of --total".to_owned()
        );
    }
    let with = args.text("with");
    let Some((_, kind, clients)) = KINDS.into_iter().find(|(name, ..)| *name == with) else {
        return Err(format!("--with is events, large, pods, lists, keys or none, not {with:?}"));
    };
    let shape =
        if args.is_on("encrypted")? { ValueShape::Random } else { ValueShape::Object("Pod") };
    let flood = FloodLoad {
        kind,
        clients: Some(args.number("clients")?).filter(|given| *given > 0).unwrap_or(clients),
        pods: args.count("pods")? as u64,
        pod: (shape, SizeRange::fixed(args.bytes("val-size")?)),
        watch: WatchOptions {
            prefix: names::PODS.as_bytes().to_vec(),
            prev_kv: args.is_on("prevkv")?,
            progress: true,
            streams: args.number("watchers")?,
            per_stream: 1,
        },
        common: common.clone(),
    };
    let renewals =
        Renewals::new(args.count("nodes")?, SizeRange { min: 450, max: 650 }, 0.0, RENEW_EVERY_MS);
    let phases = Mixed::phases(common, "flood");
    let load = move |Share { worker, workers }: Share| -> Box<dyn Load> {
        Mixed::load(match worker.checked_sub(1) {
            None => probes(&renewals, &flood.common),
            Some(worker) => flood.parts(Share { worker, workers: workers - 1 }),
        })
    };
    let plan = BenchPlan::new(phases, SERIES.to_vec(), Box::new(load));
    Ok(plan.derived(&["lease event", "pod event"]))
}

/// The first thread's load: what has to stay quick.
fn probes(renewals: &Renewals, common: &Common) -> Vec<Box<dyn LoadPart>> {
    let all = Share { worker: 0, workers: 1 };
    let pace = || common.open(PROBES_PER_S, all);
    let values = Values::new(
        ValueShape::Object("ConfigMap"),
        SizeRange::fixed(1_000),
        common.seed,
        common.run,
    );
    let quiet = (names::plain("/registry/configmaps/quiet/"), 100);
    vec![
        Box::new(renewals.part(common, all, SeriesId(1))),
        watching(names::LEASES, 1, SeriesId(2), (common, all)),
        Box::new(SameRange::new(
            &Range { key: b"/registry/health", ..Range::default() },
            pace(),
            SeriesId(3),
        )),
        Box::new(StampedPuts::new(quiet, values, pace(), SeriesId(4))),
    ]
}

impl FloodLoad {
    /// One thread's share of it.
    fn parts(&self, share: Share) -> Vec<Box<dyn LoadPart>> {
        let FloodLoad { kind, common, .. } = self;
        let values = |(shape, sizes)| {
            Values::new(shape, sizes, common.seed + share.worker as u64, common.run)
        };
        let pace = match common.rate > 0.0 {
            true => common.open(common.rate, share),
            false => Pace::Closed(share.of(self.clients as u64) as usize),
        };
        let puts = |keys, shape, bytes| -> Vec<Box<dyn LoadPart>> {
            let values = values((shape, SizeRange::fixed(bytes)));
            vec![Box::new(StampedPuts::new(keys, values, pace.clone(), FLOOD))]
        };
        let pods = |pace| -> Box<dyn LoadPart> {
            let objects = Objects::new(self.pods, names::pod(), values(self.pod), share);
            let (order, series) = (Order::Random, FLOOD);
            Box::new(Updates { objects, order, pace, total: None, series, disturbance: None })
        };
        let lists = |limit, keys_only| -> Vec<Box<dyn LoadPart>> {
            let (key, end) = (names::PODS.as_bytes(), prefix_end(names::PODS.as_bytes()));
            let range = Range { key, range_end: &end, limit, keys_only, ..Range::default() };
            vec![pods(Pace::Closed(0)), Box::new(SameRange::new(&range, pace.clone(), FLOOD))]
        };
        match kind {
            FloodKind::Events => puts(
                (names::plain("/registry/events/ci/"), u64::MAX),
                ValueShape::Object("Event"),
                700,
            ),
            FloodKind::Large => puts(
                (names::plain("/registry/secrets/ci/"), 1_000),
                ValueShape::Random,
                LARGE_BYTES,
            ),
            FloodKind::Pods => {
                let watchers = Watchers::new(self.watch.clone(), SeriesId(5), common.run, share);
                vec![pods(pace.clone()), Box::new(WatchPart(watchers))]
            }
            FloodKind::Lists => lists(500, false),
            FloodKind::Keys => lists(0, true),
            FloodKind::None => Vec::new(),
        }
    }
}

/// One linearizable Range, again and again.
struct SameRange {
    request: Vec<u8>,
    pace: Pace,
    series: SeriesId,
}

impl SameRange {
    fn new(range: &Range<'_>, pace: Pace, series: SeriesId) -> SameRange {
        let mut request = Vec::new();
        range.write(&mut request);
        SameRange { request, pace, series }
    }
}

impl LoadPart for SameRange {
    fn source(&mut self, _io: &mut Io) -> Option<LoadSource> {
        Some(LoadSource { pace: self.pace.clone(), total: None, series: self.series })
    }

    fn start(&mut self, _is_preparing: bool, op: BenchOp, io: &mut Io) -> bool {
        io.call(op, path::RANGE, &self.request);
        true
    }

    fn message(
        &mut self,
        _call: BenchCallId,
        _op: BenchOp,
        answer: &[u8],
        _io: &mut Io,
    ) -> Result<(), &'static str> {
        RangeSummary::read(answer).map(drop).map_err(|_| "an answer that cannot be read")
    }
}
