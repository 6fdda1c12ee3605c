//! Which processors suit a member's cores, given the machine's hyperthreads and NUMA nodes.
//!
//! Cores exchange messages for every write, which is slower between NUMA nodes. Hyperthreads of one
//! physical core, called siblings, slow each other down. That matters most for the orderer, which
//! limits the rate of writes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::runtime::process::machine::Processor;

/// The processors that the process may use.
#[derive(Debug, Default)]
pub(super) struct CpuLayout {
    by_id: BTreeMap<usize, Processor>,
}

/// What speaks against moving a core to a processor. Earlier fields weigh more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Drawbacks {
    has_own_core: bool,
    is_beside_orderer: bool,
    is_on_other_node: bool,
    is_beside_own_core: bool,
}

/// A processor's position within its NUMA node.
#[derive(Clone, Copy)]
struct NodePosition {
    processor: Processor,
    /// Which of the node's physical cores it belongs to, from 0.
    physical: usize,
    /// Which hyperthread of that physical core it is, from 0.
    thread: usize,
    node_physical_cores: usize,
    node_processors: usize,
}

impl CpuLayout {
    pub(super) fn new(processors: impl IntoIterator<Item = Processor>) -> CpuLayout {
        CpuLayout { by_id: processors.into_iter().map(|it| (it.id, it)).collect() }
    }

    /// A processor for each core, the orderer's first. `server` counts the machine's earlier
    /// servers. There must be a processor for each core.
    pub(super) fn assign(&self, cores: usize, server: usize) -> Vec<usize> {
        let mut positions = self.positions();
        // Each server's orderer gets another processor: in a node that holds all cores, and far
        // enough from the previous orderer to leave room for that server's other cores.
        positions.sort_by_key(|it| {
            let step = if it.node_physical_cores >= 2 * cores { cores } else { 1 };
            let missing = cores.saturating_sub(it.node_processors);
            (missing, it.thread, it.physical % step, it.physical / step)
        });
        let orderer = positions[server % positions.len()];
        positions.sort_by_key(|it| {
            let (node, count) = (it.processor.node, it.node_physical_cores);
            let is_sibling = self.are_siblings(it.processor.id, orderer.processor.id);
            let is_remote = node != orderer.processor.node;
            // The orderer's sibling is used only to stay within one node, or if nothing is left.
            let is_last = is_sibling && cores > orderer.node_processors;
            let node_rank = (is_remote, Reverse(it.node_processors), node);
            // The first cores have the shards, so their siblings are taken last.
            let distance = (it.physical + count - orderer.physical % count) % count;
            let thread = it.thread ^ orderer.thread;
            let place = if thread == 0 { distance } else { count - distance };
            (is_last, node_rank, is_sibling, thread, place)
        });
        positions[..cores].iter().map(|it| it.processor.id).collect()
    }

    fn positions(&self) -> Vec<NodePosition> {
        let mut nodes = BTreeMap::<usize, BTreeMap<usize, Vec<Processor>>>::new();
        for it in self.by_id.values() {
            nodes.entry(it.node).or_default().entry(it.physical_core).or_default().push(*it);
        }
        let mut positions = Vec::new();
        for node in nodes.values() {
            let node_processors = node.values().map(Vec::len).sum();
            for (physical, siblings) in node.values().enumerate() {
                positions.extend(siblings.iter().enumerate().map(|(thread, it)| NodePosition {
                    processor: *it,
                    physical,
                    thread,
                    node_physical_cores: node.len(),
                    node_processors,
                }));
            }
        }
        positions
    }

    /// Whether two different processors are hyperthreads of one physical core.
    pub(super) fn are_siblings(&self, one: usize, other: usize) -> bool {
        one != other && self.get(one).physical_core == self.get(other).physical_core
    }

    /// Judges a move of `core` to `target`. `current` has each core's processor, the orderer's
    /// first.
    pub(super) fn drawbacks(&self, current: &[usize], core: usize, target: usize) -> Drawbacks {
        let others = || current.iter().enumerate().filter(|it| it.0 != core).map(|it| *it.1);
        // The orderer stays near core 1, and all other cores stay near the orderer.
        let anchor = others().next().unwrap_or(current[core]);
        Drawbacks {
            has_own_core: others().any(|other| other == target),
            is_beside_orderer: core != 0 && self.are_siblings(current[0], target),
            is_on_other_node: self.get(anchor).node != self.get(target).node,
            is_beside_own_core: others().any(|other| self.are_siblings(other, target)),
        }
    }

    /// The cpuset may have grown since the start. A new processor counts as far from all others.
    fn get(&self, id: usize) -> Processor {
        self.by_id.get(&id).copied().unwrap_or(Processor {
            id,
            physical_core: id,
            node: usize::MAX,
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Two nodes with four physical cores each. Processors `n` and `n + 8` are siblings.
    pub(in super::super) fn two_nodes(allowed: impl IntoIterator<Item = usize>) -> CpuLayout {
        let processor = |id| Processor { id, physical_core: id % 8, node: id % 8 / 4 };
        CpuLayout::new(allowed.into_iter().map(processor))
    }

    /// One node whose siblings have adjacent numbers, as in many virtual machines.
    fn one_node(processors: usize, threads: usize) -> CpuLayout {
        let processor = |id| Processor { id, physical_core: id - id % threads, node: 0 };
        CpuLayout::new((0..processors).map(processor))
    }

    #[test]
    fn cores_fill_one_node_and_take_the_orderers_sibling_last() {
        let cases: [(CpuLayout, usize, &[usize]); 13] = [
            (one_node(2, 1), 0, &[0, 1]),
            (one_node(2, 1), 1, &[1, 0]),
            (one_node(2, 2), 1, &[1, 0]),
            (one_node(8, 1), 1, &[4, 5, 6, 7]),
            (one_node(8, 2), 0, &[0, 2, 4, 6]),
            (one_node(8, 2), 0, &[0, 2, 4, 6, 7, 5, 3, 1]),
            (one_node(8, 4), 0, &[0, 4, 5, 6, 7, 1]),
            (two_nodes(0..16), 0, &[0, 1, 2, 3, 11, 10, 9, 8]),
            (two_nodes(0..16), 0, &[0, 1, 2, 3, 11, 10, 9, 4, 5]),
            (two_nodes(0..16), 1, &[4, 5, 6, 7, 15]),
            (two_nodes(0..16), 2, &[2, 3]),
            (two_nodes([3, 4, 5, 12, 14]), 0, &[4, 5, 14]),
            (two_nodes([3, 4, 5, 12, 14]), 0, &[4, 5, 14, 3, 12]),
        ];
        for (layout, server, expected) in cases {
            assert_eq!(layout.assign(expected.len(), server), expected, "server {server}");
        }
    }

    #[test]
    fn the_orderers_of_several_servers_begin_apart() {
        for layout in [one_node(16, 1), one_node(16, 2), two_nodes(0..16)] {
            for cores in 1..=16 {
                let orderers: Vec<_> = (0..16).map(|it| layout.assign(cores, it)[0]).collect();
                for (server, own) in orderers.iter().enumerate() {
                    let earlier = &orderers[..server];
                    assert!(!earlier.contains(own), "{cores} cores: {orderers:?}");
                    let is_beside = earlier.iter().any(|other| layout.are_siblings(*own, *other));
                    assert!(server >= 8 || !is_beside, "{cores} cores: {orderers:?}");
                }
            }
        }
    }
}
