//! `watch-latency`: from when a write was due to when watchers saw it.

use super::put::{KeyGenerator, Putter, revision_of};
use super::watchers::{WATCH, WatchOptions, Watchers};
use super::{BenchPlan, Scenario};
use crate::bench::args::{BenchArgs, Common, flag};
use crate::bench::engine::{BenchCallId, BenchOp, Io, Load, LoadSource, Pace, Phase};
use crate::bench::recorder::SeriesId;
use crate::bench::schedule::Share;
use crate::bench::values::{SizeRange, ValueShape, Values};
use crate::wire::client::CallStatus;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "watch-latency",
    summary: "time from a write to its events at watchers",
    about: "Controllers, caches and configuration react to changes. This scenario writes at a rate \
            and measures, for each watcher, the time from when a write was due until its event \
            arrived.",
    flags: &[
        flag("watch-streams", "10", "watch streams"),
        flag("watchers-per-stream", "10", "watchers on each"),
        flag("prevkv", "false", "events include the previous value"),
        flag("key-size", "32", "bytes of a key"),
        flag("val-size", "32", "bytes of a value, at least 16"),
        flag("key-space-size", "1", "different keys"),
        flag("sequential-keys", "true", "use the keys in order; false: at random"),
        flag("prefix", "watched/", "prefix of every key, and of the watches"),
    ],
    defaults: &[("rate", "100"), ("connections", "2"), ("streams", "100")],
    short: &[("duration", "3s"), ("warmup", "500ms")],
    plan,
};

fn plan(args: &BenchArgs, common: &Common) -> Result<BenchPlan, String> {
    let keys = KeyGenerator::read(args)?;
    let want = WatchOptions {
        prefix: args.text("prefix").as_bytes().to_vec(),
        prev_kv: args.is_on("prevkv")?,
        progress: false,
        streams: args.count("watch-streams")?,
        per_stream: args.count("watchers-per-stream")?,
    };
    let sizes = SizeRange::fixed(args.bytes("val-size")?);
    if sizes.min < 16 {
        return Err("--val-size must be at least 16: the value says when it was due".to_owned());
    }
    let common = common.clone();
    let phases = vec![Phase::setup("create the watchers"), common.measured("watch")];
    let load = move |share: Share| -> Box<dyn Load> {
        let run = common.run;
        Box::new(Watched {
            common: common.clone(),
            putter: Putter::new(
                keys.clone(),
                Values::new(ValueShape::Random, sizes, common.seed + share.worker as u64, run),
            ),
            watchers: Watchers::new(want.clone(), LAG, run, share),
            is_setup: true,
        })
    };
    Ok(BenchPlan::new(phases, vec!["put", "watch lag"], Box::new(load)).derived(&["watch lag"]))
}

const PUT: SeriesId = SeriesId(0);
const LAG: SeriesId = SeriesId(1);

struct Watched {
    common: Common,
    putter: Putter,
    watchers: Watchers,
    is_setup: bool,
}

impl Load for Watched {
    fn sources(&mut self, phase: usize, io: &mut Io) -> Vec<LoadSource> {
        self.is_setup = phase == 0;
        if self.is_setup {
            return vec![LoadSource { pace: Pace::Closed(1), total: Some(1), series: LAG }];
        }
        vec![self.common.source(io.share(), PUT)]
    }

    fn start(&mut self, _source: usize, op: BenchOp, io: &mut Io) -> bool {
        if self.is_setup {
            self.watchers.begin(op, io);
            return true;
        }
        self.putter.put(op, io);
        true
    }

    fn message(
        &mut self,
        _call: BenchCallId,
        op: BenchOp,
        message: &[u8],
        io: &mut Io,
    ) -> Result<(), &'static str> {
        match op.kind {
            WATCH => self.watchers.message(op, message, io),
            _ => revision_of(message).map(|_| ()),
        }
    }

    fn ended(&mut self, call: BenchCallId, op: BenchOp, status: &CallStatus, io: &mut Io) {
        if op.kind == WATCH {
            self.watchers.ended(call, op, status, io);
        }
    }

    fn link_ready(&mut self, link: usize, io: &mut Io) {
        self.watchers.link_ready(link, io);
    }
}
