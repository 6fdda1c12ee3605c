//! `watched-writes`: updates of objects that many watch.

use super::leases::{sizes, watching};
use super::mixed::{LoadPart, Mixed};
use super::objects::Objects;
use super::parts::{Order, Updates};
use super::{BenchPlan, Scenario, names};
use crate::bench::args::{BenchArgs, Common, flag};
use crate::bench::engine::Load;
use crate::bench::recorder::SeriesId;
use crate::bench::schedule::Share;
use crate::bench::values::{ValueShape, Values};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "watched-writes",
    summary: "updates of pods with many watchers",
    about: "Measures how long controllers wait for changes that others write. Pods are updated at \
            random by compare and swap. Watchers of the whole prefix receive each change with the \
            previous value.",
    flags: &[
        flag("objects", "10000", "pods"),
        flag("watchers", "10", "watchers of all of them"),
        flag("val-min", "2068", "bytes of the smallest pod"),
        flag("val-max", "2068", "bytes of the largest pod"),
    ],
    defaults: &[("rate", "1000"), ("connections", "11"), ("streams", "100")],
    short: &[("duration", "5s"), ("warmup", "1s"), ("objects", "1000"), ("rate", "500")],
    plan,
};

fn plan(args: &BenchArgs, common: &Common) -> Result<BenchPlan, String> {
    let (objects, watchers) = (args.count("objects")? as u64, args.count("watchers")?);
    let sizes = sizes(args)?;
    let common = common.clone();
    let phases = Mixed::phases(&common, "update");
    let load = move |share: Share| -> Box<dyn Load> {
        let seed = common.seed + share.worker as u64;
        let values = Values::new(ValueShape::Object("Pod"), sizes, seed, common.run);
        let update: Box<dyn LoadPart> = Box::new(Updates {
            objects: Objects::new(objects, names::pod(), values, share),
            order: Order::Random,
            pace: common.pace(share),
            total: common.total.map(|total| share.of(total)),
            series: SeriesId(0),
            disturbance: None,
        });
        Mixed::load(vec![update, watching(names::PODS, watchers, SeriesId(1), (&common, share))])
    };
    Ok(BenchPlan::new(phases, vec!["update", "watch lag"], Box::new(load)).derived(&["watch lag"]))
}
