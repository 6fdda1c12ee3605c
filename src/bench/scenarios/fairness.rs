//! `fairness`: large reads and a watch on one connection.

use super::lists::{Lists, Way};
use super::mixed::{LoadPart, Mixed};
use super::parts::{DATA, StampedPuts, WatchPart};
use super::watchers::{WatchOptions, Watchers};
use super::{BenchPlan, Scenario, names};
use crate::bench::args::{BenchArgs, Common, flag};
use crate::bench::engine::{BenchCallId, BenchOp, Io, Load, LoadSource, Pace};
use crate::bench::recorder::SeriesId;
use crate::bench::schedule::Share;
use crate::bench::values::{SizeRange, ValueShape, Values};
use crate::wire::client::CallStatus;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "fairness",
    summary: "large reads and a watch on the same connection",
    about: "An API server uses one connection for the lists and watches of a resource. In this \
            scenario readers fetch about ten megabytes repeatedly, while a watch on the same \
            connection waits for small events. It measures the delay of the events.",
    flags: &[
        flag("readers", "10", "concurrent readers"),
        flag("objects", "1000", "objects in each read"),
        flag("val-size", "10KiB", "bytes of each object"),
        flag("events", "100", "events per second for the watch"),
    ],
    defaults: &[("connections", "2"), ("streams", "100")],
    short: &[("duration", "5s"), ("warmup", "1s")],
    plan,
};

const LISTED: &str = "/registry/fairness/listed/";
const WATCHED: &str = "/registry/fairness/watched/";
/// The connection of the readers and of the watch; puts have the other.
const SHARED: usize = 0;

fn plan(args: &BenchArgs, common: &Common) -> Result<BenchPlan, String> {
    if common.threads != 1 || common.connections != 2 {
        return Err(
            "fairness is about one connection: it takes 1 thread and 2 connections".to_owned()
        );
    }
    let (readers, objects) = (args.count("readers")?, args.count("objects")? as u64);
    let sizes = SizeRange::fixed(args.bytes("val-size")?);
    let events = args.count("events")? as f64;
    let common = common.clone();
    let phases = Mixed::phases(&common, "read and watch");
    let load = move |share: Share| -> Box<dyn Load> {
        let listed = Values::new(ValueShape::Object("Pod"), sizes, common.seed, common.run);
        let small = Values::new(
            ValueShape::Object("Lease"),
            SizeRange::fixed(500),
            common.seed,
            common.run,
        );
        let keys = (names::plain(LISTED), objects);
        let read = BigReads {
            puts: StampedPuts::new(keys, listed, Pace::Closed(32), SeriesId(0)),
            objects,
            lists: Lists::new(LISTED, objects, SeriesId(3)),
            readers,
        };
        let pace = common.open(events, share);
        let mut puts = StampedPuts::new((names::plain(WATCHED), 10), small, pace, SeriesId(1));
        puts.link = Some(1);
        let want = WatchOptions {
            prefix: WATCHED.as_bytes().to_vec(),
            prev_kv: true,
            progress: false,
            streams: 1,
            per_stream: 1,
        };
        let watchers = Watchers::new(want, SeriesId(2), common.run, share).on_link(SHARED);
        Mixed::load(vec![Box::new(read), Box::new(puts), Box::new(WatchPart(watchers))])
    };
    let names = vec!["read", "put", "watch lag", "requests"];
    Ok(BenchPlan::new(phases, names, Box::new(load)).derived(&["watch lag", "requests"]))
}

/// Reads of everything on the shared connection, in a loop.
struct BigReads {
    puts: StampedPuts,
    objects: u64,
    lists: Lists,
    readers: usize,
}

impl LoadPart for BigReads {
    fn prepare(&mut self, number: usize, _io: &mut Io) -> Option<LoadSource> {
        let (pace, total) = (Pace::Closed(32), Some(self.objects));
        (number == DATA).then_some(LoadSource { pace, total, series: SeriesId(0) })
    }

    fn source(&mut self, _io: &mut Io) -> Option<LoadSource> {
        Some(LoadSource { pace: Pace::Closed(self.readers), total: None, series: SeriesId(0) })
    }

    fn start(&mut self, is_preparing: bool, op: BenchOp, io: &mut Io) -> bool {
        if is_preparing {
            return self.puts.start(true, op, io);
        }
        self.lists.begin(Way::Unary, Some(SHARED), op, io);
        true
    }

    fn message(
        &mut self,
        _call: BenchCallId,
        op: BenchOp,
        message: &[u8],
        io: &mut Io,
    ) -> Result<(), &'static str> {
        // Those of the puts name no list.
        self.lists.message(op, message, io)
    }

    fn ended(&mut self, _call: BenchCallId, op: BenchOp, status: &CallStatus, io: &mut Io) {
        if op.kind != 0 {
            self.lists.ended(op, status, io);
        }
    }
}
