//! The sizes and rates of each resource at scale 1. docs/large-cluster.md compares them with what
//! the census has counted.

use super::model::series::{
    EVENT, GET, NODE_STATUS, POD_CREATE, POD_DELETE, POD_UPDATE, RENEW, WORKLOAD_UPDATE,
};
use super::object_values::ObjectForm;
use crate::bench::recorder::SeriesId;
use crate::bench::scenarios::resources::{KubeResource, NODES};

/// Our assumptions: the pods, the workloads that they belong to, and the pods that are replaced
/// each second.
const PODS: f64 = 1_500_000.0;
const WORKLOADS: f64 = 50_000.0;
const REPLACED: f64 = 500.0;
const EVENTS_PER_S: f64 = 8.1 * REPLACED;
/// The default of kube-apiserver's `--event-ttl`.
const EVENT_TTL_S: f64 = 3_600.0;

pub(super) struct ResourceRow {
    pub(super) held: f64,
    pub(super) per_second: Vec<(SeriesId, f64)>,
    pub(super) form: ObjectForm,
    /// So many writes in a row go to the same object.
    pub(super) burst: u32,
}

/// The parts of a value are fitted to the compressed sizes of the real ones.
fn form(bytes: usize, [common, workload, own, changing]: [usize; 4]) -> ObjectForm {
    ObjectForm { bytes, common, workload, own, changing, suffix: 0 }
}

/// As Kubernetes 1.37 does it.
pub(super) fn counted(resource: KubeResource) -> ResourceRow {
    let row = |held, per_second, form| ResourceRow { held, per_second, form, burst: 1 };
    let of_workloads = |burst: u32, form| {
        let per_second = vec![(WORKLOAD_UPDATE, f64::from(burst) * REPLACED)];
        ResourceRow { held: WORKLOADS, per_second, form, burst }
    };
    match resource {
        KubeResource::Leases => {
            row(NODES, vec![(RENEW, NODES / 10.0)], form(563, [273, 0, 113, 11]))
        }
        KubeResource::Nodes => {
            row(NODES, vec![(NODE_STATUS, NODES / 300.0)], form(7_475, [2_350, 1_390, 100, 14]))
        }
        KubeResource::Pods => {
            let each = [(POD_CREATE, 1.0), (POD_UPDATE, 8.0), (POD_DELETE, 1.0), (GET, 9.0)];
            let per_second = each.map(|(series, calls)| (series, calls * REPLACED)).to_vec();
            row(PODS, per_second, ObjectForm { suffix: 5, ..form(8_450, [1_170, 900, 230, 120]) })
        }
        KubeResource::Events => {
            let form = ObjectForm { suffix: 17, ..form(710, [274, 60, 78, 0]) };
            row(EVENTS_PER_S * EVENT_TTL_S, vec![(EVENT, EVENTS_PER_S)], form)
        }
        KubeResource::ReplicaSets => of_workloads(4, form(6_920, [0, 1_315, 130, 0])),
        KubeResource::Deployments => of_workloads(4, form(7_150, [140, 1_330, 130, 12])),
        KubeResource::EndpointSlices => of_workloads(4, form(6_310, [0, 0, 2_150, 112])),
        KubeResource::Endpoints => of_workloads(3, form(5_420, [0, 0, 2_050, 90])),
    }
}

/// As release 0.2.0 has assumed it. Of the form, it takes only the size.
pub(super) fn assumed(resource: KubeResource) -> ResourceRow {
    let (held, bytes, per_second) = match resource {
        KubeResource::Leases => (NODES, 870, vec![(RENEW, 10_000.0)]),
        KubeResource::Nodes => (NODES, 10_000, vec![(NODE_STATUS, 490.0)]),
        KubeResource::Pods => {
            let writes = [(POD_CREATE, 500.0), (POD_UPDATE, 3_000.0), (POD_DELETE, 500.0)];
            (PODS, 10_000, [&writes[..], &[(GET, 200.0)]].concat())
        }
        KubeResource::Events => (8_300_000.0, 700, vec![(EVENT, 4_500.0)]),
        other => unreachable!("that load has no {other:?}"),
    };
    ResourceRow { held, per_second, form: form(bytes, [0; 4]), burst: 1 }
}
