//! `cluster`: the load of a Kubernetes cluster of 100,000 nodes, and whether a store carries it.
//!
//! Five API servers have one connection for each resource. docs/large-cluster.md has the figures.
//!
//! Invariants:
//! - One thread has all objects, connections and watches of a resource.
//! - Every write is a compare and swap, so it may be sent again after the loss of a member.
//! - The verdict leaves out five seconds after the first loss of a leader, and nothing else.
//!
//! Tests: here, judgement.rs, tests/server/bench.rs.

mod cached;
mod caches;
mod compactions;
mod deliveries;
mod event_leases;
mod events;
mod journal;
mod judgement;
mod leader;
mod model;
mod object_values;
mod periodic_lists;
mod pod_lives;
mod rows;

use std::sync::Arc;

use super::mixed::{LoadPart, Mixed};
use super::resources::{KubeResource, NODES};
use super::{BenchPlan, Scenario, figure};
use crate::bench::args::{BenchArgs, Common, flag};
use crate::bench::engine::link::LinkRoute;
use crate::bench::engine::{Load, Phase};
use crate::bench::schedule::Share;
use journal::ClusterJournal;
use model::{API_SERVERS, ClusterModel, ResourceContext, series};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "cluster",
    summary: "a whole Kubernetes cluster, and whether the store carries it",
    about: "Fills the store with the objects of a large cluster. Then five API servers renew \
            leases, replace pods, write events that expire, watch, list and compact, and one of \
            them restarts. The objective is that no renewal fails, writes and watch events have a \
            p99 below 100 ms, and no watch is 3 s behind, apart from five seconds after the leader \
            is killed. The exit code is 3 if it is missed.",
    flags: &[
        flag("scale", "0.05", "size and rates as a fraction of 100,000 nodes"),
        flag("model", "1.37", "the load of Kubernetes 1.37 or 1.38, or the light one of 0.2.0"),
        flag("encrypted", "false", "values that do not compress, as with encryption at rest"),
        flag("list-every", "5m", "least time between two lists of a resource by an API server"),
        flag("compact-every", "5m", "time between two compactions"),
        flag(
            "restart-at",
            "",
            "when an API server restarts, or never; by default after a third of --duration",
        ),
        flag("fill-only", "false", "only write the objects; the events then last for a week"),
    ],
    defaults: &[("connections", "20"), ("streams", "10000"), ("warmup", "5s"), ("duration", "20m")],
    short: &[
        ("duration", "10s"),
        ("warmup", "1s"),
        ("scale", "0.002"),
        ("compact-every", "3s"),
        ("list-every", "3s"),
    ],
    plan,
};

const UNREADABLE: &str = "an answer that cannot be read";

fn plan(args: &BenchArgs, common: &Common) -> Result<BenchPlan, String> {
    let model = Arc::new(ClusterModel::read(args, common)?);
    let objects = model.resources().iter().map(|resource| model.held(*resource)).sum();
    let journal = Arc::new(ClusterJournal::new(objects));
    let fill = |name| Phase { name, is_measured: model.is_fill_only, is_timed: false };
    let phases = vec![fill("fill"), fill("fill events")];
    let make = {
        let (model, journal) = (model.clone(), journal.clone());
        move |share| load(&model, &journal, share)
    };
    let mut plan = BenchPlan::new(phases, vec!["fill"], Box::new(make));
    plan.model =
        format!("{}{}", args.text("model"), if model.is_encrypted { ", encrypted" } else { "" });
    let resources = model.resources();
    plan.routes = Box::new(move |common, share| {
        let routes = (0..API_SERVERS).map(|server| route(server, common.endpoints.len()));
        share_of(resources, share).flat_map(|_| routes.clone()).collect()
    });
    if !model.is_fill_only {
        plan.phases.push(common.measured("cluster"));
        (plan.series, plan.derived) = (series::NAMES.to_vec(), series::DERIVED);
        let journal = journal.clone();
        plan.judge = Box::new(move |run| journal.judge(run));
    }
    plan.progress = Some(Box::new(move || journal.progress()));
    let nodes = (NODES * model.scale).round();
    Ok(plan.figures(move |_| {
        vec![figure("cluster", nodes, "nodes"), figure("filled", objects as f64, "objects")]
    }))
}

fn share_of(resources: &[KubeResource], share: Share) -> impl Iterator<Item = KubeResource> {
    resources.iter().copied().skip(share.worker).step_by(share.workers)
}

/// API servers take the members in turn. Those of a lost member go to different ones.
fn route(server: usize, members: usize) -> LinkRoute {
    let mut route: LinkRoute = (0..members).map(|step| (server + step) % members).collect();
    route[1..].rotate_left(server / members % (members - 1).max(1));
    route
}

fn load(model: &Arc<ClusterModel>, journal: &Arc<ClusterJournal>, share: Share) -> Box<dyn Load> {
    let mut parts: Vec<Box<dyn LoadPart>> = Vec::new();
    for (at, resource) in share_of(model.resources(), share).enumerate() {
        let (model, journal) = (model.clone(), journal.clone());
        let context = ResourceContext { model, journal, resource, first_link: at * API_SERVERS };
        if resource == KubeResource::Leases {
            // These connections are the busiest, so they tell best when a member fell silent.
            parts.push(Box::new(leader::LeaderProbe::new(context.clone())));
            parts.push(Box::new(compactions::KubeCompactor::new(context.clone())));
        }
        if resource != KubeResource::Events && !context.model.is_light() {
            parts.push(Box::new(periodic_lists::PeriodicLists::new(context.clone())));
        }
        parts.push(match resource {
            KubeResource::Events => Box::new(events::ExpiringEvents::new(context)),
            _ => Box::new(cached::CachedResource::new(context)),
        });
    }
    Mixed::load(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_servers_of_a_lost_member_part_ways() {
        let routes: Vec<_> = (0..API_SERVERS).map(|server| route(server, 3)).collect();
        assert_eq!(routes, [[0, 1, 2], [1, 2, 0], [2, 0, 1], [0, 2, 1], [1, 0, 2]]);
        assert_eq!(route(4, 1), [0]);
    }

    #[test]
    fn a_refusal_names_its_flag() {
        let words = "--scale=0 --rate=5 --total=5 --connections=8 --threads=5 --compact-every=0 \
                     --restart-at=20m --restart-at=soon --model=1.12 --list-every=0";
        for word in words.split(' ') {
            let args = SCENARIO.parse(&[word.to_owned()]).expect("a known flag");
            let why = SCENARIO.read(&args).err().expect(word);
            assert!(why.contains(word.split('=').next().expect("a name")), "{word}: {why}");
        }
    }
}
