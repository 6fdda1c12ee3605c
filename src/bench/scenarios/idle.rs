//! `idle`: connections and watches with nothing to do.

use super::mixed::Mixed;
use super::parts::WatchPart;
use super::watchers::{WatchOptions, Watchers};
use super::{BenchPlan, Scenario, figure};
use crate::bench::args::{BenchArgs, Common, flag};
use crate::bench::engine::{Load, Phase};
use crate::bench::recorder::SeriesId;
use crate::bench::result::{BenchRun, Figure};
use crate::bench::schedule::Share;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "idle",
    summary: "connections and watches with nothing to do",
    about: "Many servers mostly wait. This scenario opens connections and watches and then sends \
            nothing. It measures the CPU time of the server.",
    flags: &[
        flag("watches", "100", "watches in all"),
        flag("watch-streams", "10", "streams that they share"),
    ],
    defaults: &[("connections", "100"), ("duration", "10s")],
    short: &[("duration", "5s"), ("warmup", "1s")],
    plan,
};

fn plan(args: &BenchArgs, common: &Common) -> Result<BenchPlan, String> {
    let (watches, streams) = (args.count("watches")?, args.count("watch-streams")?);
    if watches % streams != 0 {
        return Err(format!(
            "--watches must be a multiple of --watch-streams: {watches}, {streams}"
        ));
    }
    if common.total.is_some() {
        return Err("--total makes no sense where nothing is sent".to_owned());
    }
    let want = WatchOptions {
        prefix: b"/registry/idle/".to_vec(),
        prev_kv: true,
        progress: false,
        streams,
        per_stream: watches / streams,
    };
    let common = common.clone();
    let phases: Vec<Phase> = Mixed::phases(&common, "idle");
    let load = move |share: Share| -> Box<dyn Load> {
        let watchers = Watchers::new(want.clone(), SeriesId(0), common.run, share);
        Mixed::load(vec![Box::new(WatchPart(watchers))])
    };
    Ok(BenchPlan::new(phases, vec!["event"], Box::new(load)).derived(&["event"]).figures(figures))
}

fn figures(run: &BenchRun) -> Vec<Figure> {
    let cpu_us = run.server_cpu_us().map(|us| us as f64 / run.measured_seconds.max(1e-9) / 1e6);
    cpu_us.map(|share| figure("server CPU", share * 100.0, "% of one core")).into_iter().collect()
}
