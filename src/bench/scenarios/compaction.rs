//! `compaction`: writes while the history is compacted.

use std::sync::Arc;

use super::leases::{NODES_FLAG, Renewals, sizes, watching};
use super::mixed::Mixed;
use super::parts::{Compactions, Disturbance, LastDisturbance};
use super::{BenchPlan, Scenario, names};
use crate::bench::args::{BenchArgs, Common, flag};
use crate::bench::engine::Load;
use crate::bench::recorder::SeriesId;
use crate::bench::schedule::Share;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "compaction",
    summary: "lease renewals while the history is compacted",
    about: "API servers compact the history every five minutes, which can raise latency. This \
            scenario renews leases during regular compactions. It shows renewals that overlap a \
            compaction separately.",
    flags: &[
        NODES_FLAG,
        flag("renew-every", "10s", "time between two renewals of a node, unless --rate is given"),
        flag("compact-every", "5s", "time between two compactions"),
        flag("settle", "500ms", "time after a compaction's answer that counts as part of it"),
        flag("watchers", "1", "API servers that watch all leases"),
        flag("val-min", "450", "bytes of the smallest lease"),
        flag("val-max", "650", "bytes of the largest lease"),
    ],
    defaults: &[("connections", "8"), ("streams", "250"), ("duration", "30s")],
    short: &[
        ("duration", "6s"),
        ("warmup", "1s"),
        ("nodes", "5000"),
        ("renew-every", "5s"),
        ("compact-every", "2s"),
    ],
    plan,
};

const DERIVED: [&str; 3] = ["renew, compacting", "renew, otherwise", "watch lag"];

fn plan(args: &BenchArgs, common: &Common) -> Result<BenchPlan, String> {
    let renewals =
        Renewals::new(args.count("nodes")?, sizes(args)?, common.rate, args.ms("renew-every")?);
    let watchers: usize = args.number("watchers")?;
    let times = (args.ms("compact-every")?, args.ms("settle")?);
    if times.0 == 0 {
        return Err("--compact-every must be above 0".to_owned());
    }
    let window = Arc::new(LastDisturbance::default());
    let common = common.clone();
    let phases = Mixed::phases(&common, "renew");
    let [inside, outside, lag] = DERIVED;
    let names = vec!["renew", inside, outside, lag, "compact", "ask revision"];
    let load = move |share: Share| -> Box<dyn Load> {
        let mut renew = renewals.part(&common, share, SeriesId(0));
        renew.disturbance =
            Some(Disturbance { window: window.clone(), inside: SeriesId(1), outside: SeriesId(2) });
        let compact = Compactions::new(times, window.clone(), (SeriesId(5), SeriesId(4)));
        let watch = watching(names::LEASES, watchers, SeriesId(3), (&common, share));
        Mixed::load(vec![Box::new(renew), Box::new(compact), watch])
    };
    Ok(BenchPlan::new(phases, names, Box::new(load)).derived(&DERIVED))
}
