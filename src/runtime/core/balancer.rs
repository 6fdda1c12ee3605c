//! Gives each busy connection a core of its own, as far as there are cores.
//!
//! An API server has dozens of connections, and two or three of them carry nearly all of its load.
//! So an equal number of connections on each core does not balance the work. Each connection
//! measures its own turns. Once in each period, a busy one takes the idlest core as its new home,
//! if the other work on its present core is clearly more than all work there.
//!
//! The figures only steer the placement, so a race between two of them does no harm.

use std::cell::Cell;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crossbeam::utils::CachePadded;

use crate::base::{CoreId, Tick};
use crate::node::Topology;

/// With fewer cores, none is left over for a busy connection.
const CORES_MIN: u16 = 4;
/// Load is measured for so long.
const PERIOD_MS: u64 = 250;
/// A connection is busy if its turns take so much of a period. Less is not worth a move.
const BUSY_NS: u64 = PERIOD_MS * 1_000_000 / 100;
/// Core 0 limits the whole member, so there even the followers' acknowledgements are worth it.
const ORDERER_BUSY_NS: u64 = BUSY_NS / 4;
/// A connection that carries so many bytes in a period is worth a second core: 10 MB a second.
const HIGH_TRAFFIC_BYTES: u64 = PERIOD_MS * 10_000;

/// A connection's home, and its load in the present period.
#[derive(Debug)]
pub(in crate::runtime) struct ConnectionLoad {
    home: Cell<CoreId>,
    period: Cell<u64>,
    busy_ns: Cell<u64>,
}

impl ConnectionLoad {
    pub(in crate::runtime) fn new(home: CoreId) -> ConnectionLoad {
        ConnectionLoad { home: Cell::new(home), period: Cell::new(0), busy_ns: Cell::new(0) }
    }

    /// The core that serves the connection under load.
    pub(in crate::runtime) fn home(&self) -> CoreId {
        self.home.get()
    }
}

/// The bytes that a connection had carried when a period began.
#[derive(Debug, Default)]
pub(in crate::runtime) struct Traffic {
    period: Option<u64>,
    bytes: u64,
}

/// How much a connection has carried in the last period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::runtime) enum Intensity {
    /// Little, or the whole member has little to do.
    Low,
    Medium,
    /// It is worth a second core.
    High,
}

/// The work of one core.
#[derive(Debug)]
struct CoreWork {
    /// It has a shard or the log, so all the time that it is awake counts.
    has_own_work: bool,
    /// From its start to the end of the last period.
    total_ns: u64,
    /// In the last period, as if the connections had been at their new homes already.
    recent_ns: u64,
}

/// The recent load of all cores.
#[derive(Debug)]
pub(in crate::runtime) struct Balancer {
    /// The cores that may take a busy connection, the preferred ones first.
    targets: Vec<CoreId>,
    /// The time that each core has spent on connections.
    connections_ns: Vec<CachePadded<AtomicU64>>,
    /// Counts the periods. A number is skipped after one whose figures are of no use.
    period: AtomicU64,
    period_start: AtomicU64,
    cores: Mutex<Vec<CoreWork>>,
}

impl Balancer {
    /// `homes` are the cores that take connections, the preferred ones first.
    pub(super) fn new(topology: &Topology, homes: impl Iterator<Item = CoreId>) -> Balancer {
        let is_target = |core: &CoreId| *core != Topology::ORDERER && topology.cores() >= CORES_MIN;
        let work = |core| CoreWork {
            has_own_work: core == Topology::ORDERER || !topology.shards_on(core).is_empty(),
            total_ns: 0,
            recent_ns: 0,
        };
        Balancer {
            targets: homes.filter(is_target).collect(),
            connections_ns: topology.all_cores().map(|_| CachePadded::default()).collect(),
            period: AtomicU64::new(0),
            period_start: AtomicU64::new(0),
            cores: Mutex::new(topology.all_cores().map(work).collect()),
        }
    }

    /// Counts a turn of a connection on the calling core. The connection may get a new home.
    pub(in crate::runtime) fn charge(&self, load: &ConnectionLoad, core: CoreId, turn_ns: u64) {
        if self.targets.is_empty() {
            return;
        }
        let period = self.period.load(Relaxed);
        let measured = load.period.replace(period);
        if measured != period {
            let busy_ns = load.busy_ns.take();
            let least_ns = if core == Topology::ORDERER { ORDERER_BUSY_NS } else { BUSY_NS };
            if measured + 1 == period && busy_ns >= least_ns && core == load.home() {
                load.home.set(self.best_core(core, busy_ns));
            }
        }
        load.busy_ns.update(|ns| ns + turn_ns);
        self.count(core, turn_ns);
    }

    /// Counts a turn of work that stays on the calling core.
    pub(in crate::runtime) fn count(&self, core: CoreId, turn_ns: u64) {
        self.connections_ns[usize::from(core.0)].fetch_add(turn_ns, Relaxed);
    }

    /// Judges a connection that has carried so many bytes in all, once in each period.
    pub(in crate::runtime) fn intensity(
        &self,
        last: &mut Traffic,
        bytes: u64,
    ) -> Option<Intensity> {
        let period = self.period.load(Relaxed);
        if last.period == Some(period) {
            return None;
        }
        let last = std::mem::replace(last, Traffic { period: Some(period), bytes });
        let is_measured = last.period? + 1 == period;
        Some(match bytes - last.bytes {
            bytes if !is_measured || bytes < HIGH_TRAFFIC_BYTES / 4 => Intensity::Low,
            ..HIGH_TRAFFIC_BYTES => Intensity::Medium,
            _ => Intensity::High,
        })
    }

    /// Finds a core without a shard that has had far less work than `busy`, and notes that it gets
    /// half of that work.
    pub(in crate::runtime) fn claim_idle_core(&self, busy: CoreId) -> Option<CoreId> {
        let mut cores = self.cores();
        let work = |core: &CoreId| &cores[usize::from(core.0)];
        let busy_ns = work(&busy).recent_ns;
        let others = self.targets.iter().filter(|core| **core != busy && !work(core).has_own_work);
        let idlest = others.min_by_key(|core| work(core).recent_ns);
        let idle = *idlest.filter(|core| work(core).recent_ns < BUSY_NS.max(busy_ns / 4))?;
        cores[usize::from(idle.0)].recent_ns += BUSY_NS.max(busy_ns / 2);
        Some(idle)
    }

    /// Chooses the core for a connection that has taken `busy_ns` of the last period at `home`.
    fn best_core(&self, home: CoreId, busy_ns: u64) -> CoreId {
        let mut cores = self.cores();
        let recent_ns = |core: CoreId| cores[usize::from(core.0)].recent_ns;
        let idlest = self.targets.iter().copied().min_by_key(|core| recent_ns(*core));
        let idlest = idlest.expect("the caller has checked that there are targets");
        let others_ns = recent_ns(home).saturating_sub(busy_ns);
        // A connection causes work outside its turns, which would follow it. But any relief of
        // core 0 counts.
        let margin_ns = if home == Topology::ORDERER { BUSY_NS } else { BUSY_NS.max(busy_ns / 2) };
        if others_ns < recent_ns(idlest) + margin_ns {
            return home;
        }
        cores[usize::from(home.0)].recent_ns = others_ns;
        cores[usize::from(idlest.0)].recent_ns += busy_ns;
        idlest
    }

    /// Ends the period if it is over. `awake_ns` tells how long a core has been awake since its
    /// start. For one core only.
    pub(super) fn tick(&self, now: Tick, is_spread: bool, awake_ns: impl Fn(CoreId) -> u64) {
        let end = Tick(self.period_start.load(Relaxed)).plus_ms(PERIOD_MS);
        if self.targets.is_empty() || now < end {
            return;
        }
        for (core, work) in (0..).zip(self.cores().iter_mut()) {
            let total_ns = match work.has_own_work {
                true => awake_ns(CoreId(core)),
                false => self.connections_ns[usize::from(core)].load(Relaxed),
            };
            work.recent_ns = total_ns.saturating_sub(work.total_ns);
            work.total_ns = total_ns;
        }
        self.period_start.store(now.0, Relaxed);
        self.period.fetch_add(if is_spread { 1 } else { 2 }, Relaxed);
    }

    fn cores(&self) -> MutexGuard<'_, Vec<CoreWork>> {
        self.cores.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::Router;

    /// Connections start at these cores, and take these percents of a core. Core 0 has the only
    /// shard, which takes a fifth of it. Returns the homes after 20 periods, and the number of
    /// moves.
    fn settle(cores: u16, is_spread: bool, connections: &[(u16, u64)]) -> (Vec<u16>, usize) {
        let topology = Topology::new(cores, Router::new(1, 1));
        let balancer = Balancer::new(&topology, topology.all_cores());
        let loads = Vec::from_iter(connections.iter().map(|it| ConnectionLoad::new(CoreId(it.0))));
        let (mut orderer_ns, mut moves) = (0, 0);
        for ms in 1..=20 * PERIOD_MS {
            orderer_ns += 200_000;
            for (load, (_, percent)) in loads.iter().zip(connections) {
                let core = load.home();
                balancer.charge(load, core, percent * 10_000);
                orderer_ns += if core == Topology::ORDERER { percent * 10_000 } else { 0 };
                moves += usize::from(load.home() != core);
            }
            balancer.tick(Tick(0).plus_ms(ms), is_spread, |_| orderer_ns);
        }
        (loads.iter().map(|load| load.home().0).collect(), moves)
    }

    #[test]
    fn busy_connections_get_cores_of_their_own_and_stay_there() {
        assert_eq!(settle(8, true, &[(1, 30), (1, 30), (1, 30), (1, 0)]), (vec![2, 3, 1, 1], 2));
        assert_eq!(settle(8, true, &[(1, 80), (1, 10)]), (vec![1, 2], 1));
        assert_eq!(settle(8, true, &[(0, 70), (0, 0), (1, 90)]), (vec![2, 0, 1], 1));
    }

    #[test]
    fn more_connections_than_cores_share_them_evenly() {
        let (mut homes, moves) = settle(4, true, &[(1, 15); 6]);
        homes.sort_unstable();
        assert_eq!((homes, moves), (vec![1, 1, 2, 2, 3, 3], 4));
    }

    #[test]
    fn only_high_traffic_under_load_gets_a_second_core_and_only_an_idle_one() {
        let topology = Topology::new(5, Router::new(1, 2));
        let (balancer, mut traffic) =
            (Balancer::new(&topology, topology.all_cores()), Traffic::default());
        let (mut now, mut bytes) = (Tick(0), 1 << 40);
        for (mb_per_s, is_spread, expected) in [
            (0, true, None),
            (5, true, Some(Intensity::Medium)),
            (20, true, Some(Intensity::High)),
            (1, true, Some(Intensity::Low)),
            (20, false, Some(Intensity::Low)),
        ] {
            (now, bytes) = (now.plus_ms(PERIOD_MS), bytes + mb_per_s * 1_000 * PERIOD_MS);
            balancer.count(CoreId(3), BUSY_NS);
            balancer.tick(now, is_spread, |_| 0);
            assert_eq!(balancer.intensity(&mut traffic, bytes), expected);
            assert_eq!(balancer.intensity(&mut traffic, bytes), None);
        }
        assert_eq!([2, 2].map(|it| balancer.claim_idle_core(CoreId(it))), [Some(CoreId(4)), None]);
    }

    #[test]
    fn nothing_moves_without_a_gain() {
        assert_eq!(settle(4, true, &[(0, 20), (1, 90), (2, 90), (3, 90)]).1, 0, "no core is idler");
        assert_eq!(settle(2, true, &[(0, 30), (0, 30)]).1, 0, "too few cores");
        assert_eq!(settle(8, false, &[(0, 10), (0, 10)]).1, 0, "core 0 can do all the work");
    }
}
