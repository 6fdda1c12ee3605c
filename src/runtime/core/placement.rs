//! Which core serves a connection.
//!
//! To wake a second core costs more than a request does. So all connections gather on the core of
//! the log while that core could do all the work. When it gets busy, each connection goes back to
//! its home. At first that is the core with the fewest connections, and later the [`Balancer`] may
//! choose another. If large values fill the core of the log all the same, another core **relieves**
//! it of its connections.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use crossbeam::queue::SegQueue;
use crossbeam::utils::CachePadded;

use super::balancer::Balancer;
use crate::base::{CoreId, Tick};
use crate::node::Topology;

/// A connection whose home is the orderer's core counts as so many: that core has the log too.
const ORDERER_WEIGHT: u32 = 2;
/// Connections spread when the cores together were awake for this part of so short a time.
const SPREAD_PERCENT: u64 = 75;
const SPREAD_WINDOW_MS: u64 = 50;
/// They gather when the cores together were awake for less than this part of so long a time.
const GATHER_PERCENT: u64 = 60;
const GATHER_WINDOW_MS: u64 = 500;
/// Both parts are divided by this on a machine so large that the core of the log is no one's home.
/// There, short queues are worth more than the CPU time of a few wake-ups.
const LARGE_MACHINE_DIVISOR: u64 = 2;
/// Relief begins when the core of the log was awake for more than the first part of that time, and
/// its reliever for less than the second. It ends when the reliever is the busier one.
const RELIEF_PERCENTS: (u64, u64) = (90, 50);

/// Names a connection on all cores. Calls are numbered on from one connection of a slot to the
/// next, so that a late answer finds no call of a later connection.
#[derive(Clone, Copy, Debug)]
pub(in crate::runtime) struct FreeSlot {
    pub(in crate::runtime) slot: u32,
    pub(in crate::runtime) next_call: u32,
}

#[derive(Debug, Default)]
struct CoreLoad {
    /// Open connections of clients whose home it is.
    connections: AtomicU32,
    awake_ns: AtomicU64,
}

/// A core that can be the home of connections.
#[derive(Debug)]
struct HomeCore {
    core: CoreId,
    /// Each of its connections counts as so many.
    weight: u32,
}

/// The cores that take connections, those with the least other work first. Work on a hyperthread
/// beside the orderer slows the orderer down, so such a core is spared like the orderer's own.
fn home_cores(topology: &Topology, beside_orderer: &[CoreId]) -> Vec<HomeCore> {
    let has_distant_core = beside_orderer.len() + 1 < usize::from(topology.cores());
    let is_spared =
        |core| core == Topology::ORDERER || has_distant_core && beside_orderer.contains(&core);
    let serves = |core: &CoreId| !is_spared(*core) || topology.serves(Topology::ORDERER);
    let mut cores: Vec<CoreId> = topology.all_cores().filter(serves).collect();
    // With two cores the first connection stays with the orderer, which saves wake-ups.
    if cores.len() > 2 {
        cores.sort_by_key(|core| (is_spared(*core), topology.shards_on(*core).len()));
    }
    let home = |core| HomeCore { core, weight: if is_spared(core) { ORDERER_WEIGHT } else { 1 } };
    cores.into_iter().map(home).collect()
}

/// What all cores and the acceptors know of connections.
#[derive(Debug)]
pub(in crate::runtime) struct Placement {
    cores: Vec<CachePadded<CoreLoad>>,
    homes: Vec<HomeCore>,
    pub(in crate::runtime) balancer: Balancer,
    /// The orderer's own core if there is no other.
    reliever: CoreId,
    divisor: u64,
    is_gathered: AtomicBool,
    is_relieved: AtomicBool,
    free: SegQueue<FreeSlot>,
    slots_made: AtomicU32,
}

/// The start of the time in which load is measured.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::runtime) struct LoadWindow {
    since: Tick,
    /// Of all cores together, of the core of the log, and of its reliever.
    awake_ns: [u64; 3],
}

impl Placement {
    /// `beside_orderer` names the cores that share a physical core with the orderer.
    pub(in crate::runtime) fn new(topology: &Topology, beside_orderer: &[CoreId]) -> Placement {
        let homes = home_cores(topology, beside_orderer);
        let reliever = homes.iter().map(|home| home.core).find(|core| *core != Topology::ORDERER);
        Placement {
            cores: topology.all_cores().map(|_| CachePadded::default()).collect(),
            balancer: Balancer::new(topology, homes.iter().map(|home| home.core)),
            homes,
            reliever: reliever.unwrap_or(Topology::ORDERER),
            divisor: if topology.serves(Topology::ORDERER) { 1 } else { LARGE_MACHINE_DIVISOR },
            is_gathered: AtomicBool::new(true),
            is_relieved: AtomicBool::new(false),
            free: SegQueue::new(),
            slots_made: AtomicU32::new(0),
        }
    }

    /// Open connections of clients.
    pub(in crate::runtime) fn connections(&self) -> usize {
        self.cores.iter().map(|core| core.connections.load(Relaxed) as usize).sum()
    }

    /// Counts a new connection of a client, and chooses its home.
    pub(in crate::runtime) fn open(&self) -> CoreId {
        let load = |home: &&HomeCore| self.of(home.core).connections.load(Relaxed) * home.weight;
        let home = self.homes.iter().min_by_key(load).expect("a core serves").core;
        self.of(home).connections.fetch_add(1, Relaxed);
        home
    }

    /// A connection of a client has ended.
    pub(in crate::runtime) fn close(&self, home: CoreId) {
        self.of(home).connections.fetch_sub(1, Relaxed);
    }

    pub(in crate::runtime) fn take_slot(&self) -> FreeSlot {
        let new = || FreeSlot { slot: self.slots_made.fetch_add(1, Relaxed), next_call: 0 };
        self.free.pop().unwrap_or_else(new)
    }

    pub(in crate::runtime) fn free_slot(&self, slot: FreeSlot) {
        self.free.push(slot);
    }

    /// The core that should serve a connection now.
    pub(in crate::runtime) fn core_for(&self, home: CoreId) -> CoreId {
        match home {
            _ if self.is_gathered.load(Relaxed) => Topology::ORDERER,
            Topology::ORDERER if self.is_relieved.load(Relaxed) => self.reliever,
            home => home,
        }
    }

    /// The same for a connection to another member.
    pub(in crate::runtime) fn core_for_link(&self, home: CoreId) -> CoreId {
        if self.is_gathered.load(Relaxed) { Topology::ORDERER } else { home }
    }

    /// A core has been awake for so long since its start.
    pub(in crate::runtime) fn report(&self, core: CoreId, awake_ns: u64) {
        self.of(core).awake_ns.store(awake_ns, Relaxed);
    }

    /// Decides again if the window is over. For one core only.
    pub(in crate::runtime) fn decide(&self, now: Tick, window: &mut LoadWindow) {
        let is_gathered = self.is_gathered.load(Relaxed);
        self.balancer.tick(now, !is_gathered, |core| self.of(core).awake_ns.load(Relaxed));
        let (window_ms, percent) = match is_gathered {
            true => (SPREAD_WINDOW_MS, SPREAD_PERCENT / self.divisor),
            false => (GATHER_WINDOW_MS, GATHER_PERCENT / self.divisor),
        };
        if now < window.since.plus_ms(window_ms) {
            return;
        }
        // The sum of many cores may wrap within some years.
        let each = || self.cores.iter().map(|core| core.awake_ns.load(Relaxed));
        let of = |core: CoreId| each().nth(core.0.into()).unwrap_or(0);
        let awake_ns =
            [each().fold(0, u64::wrapping_add), of(Topology::ORDERER), of(self.reliever)];
        let [all, orderer, reliever] = std::array::from_fn(|at| {
            awake_ns[at].wrapping_sub(window.awake_ns[at]) / (now.since(window.since) / 100)
        });
        let is_relieved = match self.is_relieved.load(Relaxed) {
            true => orderer >= reliever && all >= percent,
            false => orderer > RELIEF_PERCENTS.0 && reliever < RELIEF_PERCENTS.1,
        };
        let was_spread = !self.is_gathered.swap(all < percent, Relaxed);
        self.is_relieved.store(is_relieved && was_spread, Relaxed);
        *window = LoadWindow { since: now, awake_ns };
    }

    fn of(&self, core: CoreId) -> &CoreLoad {
        &self.cores[usize::from(core.0)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::Router;

    #[test]
    fn connections_spread_soon_and_gather_late() {
        let placement = Placement::new(&Topology::new(2, Router::new(1, 1)), &[]);
        let mut window = LoadWindow::default();
        let (mut now, mut awake_ns) = (Tick(0), [0, 0]);
        // Milliseconds, the percent of them that each core is awake, and the core of each home.
        for (ms, percents, cores) in [
            (1_000, [70, 0], [0, 0]),
            (40, [100, 0], [0, 0]),
            (10, [100, 0], [0, 1]),
            (500, [100, 70], [0, 1]),
            (500, [100, 30], [1, 1]),
            (500, [80, 60], [1, 1]),
            (500, [70, 90], [0, 1]),
            (1_000, [35, 35], [0, 1]),
            (490, [20, 20], [0, 1]),
            (10, [20, 20], [0, 0]),
        ] {
            for _ in 0..ms {
                now = now.plus_ms(1);
                for (core, (total, percent)) in (0..).zip(awake_ns.iter_mut().zip(percents)) {
                    *total += percent * 10_000;
                    placement.report(CoreId(core), *total);
                }
                placement.decide(now, &mut window);
            }
            let found = [0, 1].map(|home| placement.core_for(CoreId(home)).0);
            assert_eq!(found, cores, "{ms} ms of {percents:?}");
        }
    }

    #[test]
    fn connections_prefer_cores_without_a_shard_and_away_from_the_orderer() {
        for (cores, shards, beside, expected, reliever) in [
            (2, 1, None, vec![0, 1, 1, 0], 1),
            (2, 1, Some(1), vec![0, 1, 1, 0], 1),
            (4, 1, Some(1), vec![2, 3, 1, 0, 2, 3, 2, 3], 2),
            (4, 2, None, vec![2, 3, 1, 0, 2, 3, 1], 2),
            (8, 2, Some(7), vec![2, 3, 4, 5, 6, 1, 2], 2),
            (16, 4, Some(15), (5..15).chain(1..6).collect(), 5),
        ] {
            let topology = Topology::new(cores, Router::new(1, shards));
            let placement = Placement::new(&topology, beside.map(CoreId).as_slice());
            let homes: Vec<u16> = expected.iter().map(|_| placement.open().0).collect();
            assert_eq!((homes, placement.reliever.0), (expected, reliever), "{cores} cores");
        }
    }

    #[test]
    fn the_core_of_the_log_is_home_to_fewer_connections() {
        for (cores, expected) in [(1, 21), (2, 7), (4, 3), (8, 0)] {
            let topology = Topology::new(cores, Router::new(1, 1));
            let placement = Placement::new(&topology, &[]);
            let homes: Vec<CoreId> = (0..21).map(|_| placement.open()).collect();
            assert_eq!(homes.iter().filter(|home| home.0 == 0).count(), expected, "{cores} cores");
            homes.into_iter().for_each(|home| placement.close(home));
            assert_eq!(placement.connections(), 0);
        }
    }
}
