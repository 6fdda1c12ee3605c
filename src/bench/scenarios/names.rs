//! Keys as Kubernetes names its objects.

use std::io::Write as _;

use super::objects::KeyOf;
use crate::base::prng::Prng;

/// Namespaces that pods are spread over.
const NAMESPACES: u64 = 100;

/// `/registry/leases/kube-node-lease/node-000042`
pub(super) const LEASES: &str = "/registry/leases/kube-node-lease/";
/// `/registry/minions/node-000042`
pub(super) const NODES: &str = "/registry/minions/";
/// `/registry/pods/namespace-042/workload-000042-00002a`
pub(super) const PODS: &str = "/registry/pods/";
/// `/registry/events/namespace-042/workload-000042.17b2c4e1000002a3`
pub(super) const EVENTS: &str = "/registry/events/";

fn writes(write: impl Fn(u64, &mut Vec<u8>) -> std::io::Result<()> + Send + 'static) -> KeyOf {
    Box::new(move |number, out| {
        // Memory takes every byte.
        let _ = write(number, out);
    })
}

pub(super) fn lease() -> KeyOf {
    writes(|number, out| write!(out, "{LEASES}node-{number:06}"))
}

pub(super) fn node() -> KeyOf {
    writes(|number, out| write!(out, "{NODES}node-{number:06}"))
}

pub(super) fn pod() -> KeyOf {
    writes(|number, out| {
        write!(out, "{PODS}namespace-{:03}/workload-{number:06}-{number:06x}", number % NAMESPACES)
    })
}

/// Events about the pods from this number on, seven about each.
pub(super) fn event(first_pod: u64) -> KeyOf {
    Box::new(move |number, out| write_event(first_pod + number / 7, number % 7, out))
}

/// The event of this number about the pod of that number.
pub(super) fn write_event(pod: u64, event: u64, out: &mut Vec<u8>) {
    let hash = pod.wrapping_mul(16).wrapping_add(event) | 0x17b2_0000_0000_0000;
    // Memory takes every byte.
    let _ = write!(out, "{EVENTS}namespace-{:03}/workload-{pod:06}.{hash:016x}", pod % NAMESPACES);
}

/// `PREFIX/namespace-0004/workload-000042`, with ten workloads in a namespace.
pub(super) fn workload(prefix: &'static str) -> KeyOf {
    writes(move |number, out| write_workload(prefix, number, out))
}

fn write_workload(prefix: &str, number: u64, out: &mut Vec<u8>) -> std::io::Result<()> {
    write!(out, "{prefix}namespace-{:04}/workload-{number:06}", number / 10)
}

/// `/registry/pods/namespace-0004/workload-000042-6d4b75cb6d-x7k2p`: each pod belongs to any of so
/// many workloads, so the keys do not ascend.
pub(super) fn replica(workloads: u64) -> KeyOf {
    writes(move |number, out| write_replica(PODS, number, workloads, out))
}

/// Events about such pods from this number on. Three in a row are about the same one.
pub(super) fn replica_event(first_pod: u64, workloads: u64) -> KeyOf {
    writes(move |number, out| {
        write_replica(EVENTS, first_pod + number / 3, workloads, out)?;
        write!(out, ".{:016x}", (3 * first_pod + number) | 0x17b2_0000_0000_0000)
    })
}

fn write_replica(prefix: &str, pod: u64, workloads: u64, out: &mut Vec<u8>) -> std::io::Result<()> {
    const LETTERS: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
    const SUFFIXES: u64 = 27_u64.pow(5);
    let workload = Prng::new(pod).below(workloads);
    write_workload(prefix, workload, out)?;
    write!(out, "-{:010x}-", Prng::new(!workload).next_u64() >> 24)?;
    // The factor is no multiple of 3, so each number has a suffix of its own.
    let suffix = pod % SUFFIXES * 9_999_991 % SUFFIXES;
    out.extend((0..5).map(|place| LETTERS[(suffix / 27_u64.pow(place) % 27) as usize]));
    Ok(())
}

/// Keys of no kind in particular below a prefix.
pub(super) fn plain(prefix: &str) -> KeyOf {
    let prefix = prefix.to_owned();
    writes(move |number, out| write!(out, "{prefix}object-{number:08}"))
}
