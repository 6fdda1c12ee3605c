//! What the loads of a whole Kubernetes cluster have in common: its scale and its resources.

use super::names;
use crate::bench::args::BenchArgs;
use crate::bench::values::{SizeRange, ValueShape, Values};

/// Nodes at scale 1.
pub(super) const NODES: f64 = 100_000.0;

pub(super) fn read_scale(args: &BenchArgs) -> Result<f64, String> {
    let scale = args.number("scale")?;
    if !(0.0001..=100.0).contains(&scale) {
        return Err("--scale is from 0.0001 to 100".to_owned());
    }
    Ok(scale)
}

/// The resources that make nearly all of the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KubeResource {
    Leases,
    Pods,
    Nodes,
    Events,
    ReplicaSets,
    Deployments,
    EndpointSlices,
    Endpoints,
}

impl KubeResource {
    pub(super) const ALL: [KubeResource; 8] = [
        Self::Leases,
        Self::Pods,
        Self::Nodes,
        Self::Events,
        Self::ReplicaSets,
        Self::Deployments,
        Self::EndpointSlices,
        Self::Endpoints,
    ];

    pub(super) fn kind(self) -> &'static str {
        match self {
            Self::Leases => "Lease",
            Self::Pods => "Pod",
            Self::Nodes => "Node",
            Self::Events => "Event",
            Self::ReplicaSets => "ReplicaSet",
            Self::Deployments => "Deployment",
            Self::EndpointSlices => "EndpointSlice",
            Self::Endpoints => "Endpoints",
        }
    }

    pub(super) fn prefix(self) -> &'static str {
        match self {
            Self::Leases => names::LEASES,
            Self::Pods => names::PODS,
            Self::Nodes => names::NODES,
            Self::Events => names::EVENTS,
            Self::ReplicaSets => "/registry/replicasets/",
            Self::Deployments => "/registry/deployments/",
            Self::EndpointSlices => "/registry/endpointslices/",
            Self::Endpoints => "/registry/services/endpoints/",
        }
    }

    pub(super) fn values(self, sizes: SizeRange, seed: u64, run: u64) -> Values {
        Values::new(ValueShape::Object(self.kind()), sizes, seed, run)
    }
}
