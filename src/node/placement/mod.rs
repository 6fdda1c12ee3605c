//! Decides where each connection runs. [`Placer::place`] has all the rules.
//!
//! To wake a second core costs more than a request does. So all connections gather on core 0 while
//! that core could do all the work. Under load each one runs on its **home** core, which at first
//! is the core with the fewest connections. But two or three of an API server's dozens of
//! connections carry nearly all of its load. So a busy connection takes an idler core as its new
//! home, and a very busy one leaves its TLS to a second core.
//!
//! Invariants:
//! - Under a steady load the connections stop moving.
//!
//! Tests: tests.rs.

#[cfg(test)]
mod tests;

use super::Topology;
use crate::base::{CoreId, Tick};

/// The load is measured in periods of this length.
const PERIOD_MS: u64 = 250;
/// Connections spread when the cores together use this part of one processor for a period. Above
/// it, queues on core 0 grow quickly. A shorter burst is not worth the wake-ups that follow.
const SPREAD_PERCENT: u64 = 75;
/// They gather when the cores together use less than this part of one processor, for so many
/// periods in a row. The same load costs less on one core, so it will not spread them again.
const GATHER_PERCENT: u64 = 60;
const GATHER_AFTER_PERIODS: u32 = 2;
/// Both parts are divided by this on a machine so large that core 0 is no one's home. There, short
/// queues are worth more than the CPU time of a few wake-ups.
const LARGE_MACHINE_DIVISOR: u64 = 2;
/// For the same reason, gathered connections spread there after so short a time.
const LARGE_MACHINE_SPREAD_MS: u64 = 50;

/// A connection whose home is core 0 counts as so many, because that core has the log too.
const ORDERER_WEIGHT: u32 = 2;
/// With fewer cores, none is left over for a busy connection. There, a client's connection only
/// leaves its first home if that is awake for more than `FULL_PERCENT`, for a core below
/// `IDLE_PERCENT`. It returns as soon as that makes the work more even, or the connections gather.
const SPARE_CORES_FROM: usize = 4;
const FULL_PERCENT: u64 = 90;
const IDLE_PERCENT: u64 = 50;
/// A connection is busy if its turns take so much of a period. Less is not worth a move.
const BUSY_NS: u64 = PERIOD_MS * 1_000_000 / 100;
/// Core 0 limits the whole member, so there even the followers' acknowledgements are worth it.
const ORDERER_BUSY_NS: u64 = BUSY_NS / 4;
/// A connection's TLS gets a second core at 10 MB a second, and returns below a quarter of that.
const OFFLOAD_BYTES: u64 = PERIOD_MS * 10_000;
const RECALL_BYTES: u64 = OFFLOAD_BYTES / 4;

/// Who is at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionKind {
    /// A client without TLS.
    Plain,
    /// A client with TLS.
    Secure,
    /// Another member.
    Member,
}

/// Where a connection should run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The core at which it has arrived.
    pub first_home: CoreId,
    /// Its core under load.
    pub home: CoreId,
    /// Its core now.
    pub core: CoreId,
    /// Another core that does its TLS and its system calls.
    pub tls_core: Option<CoreId>,
}

impl Place {
    /// Of a new connection.
    #[must_use]
    pub fn new(home: CoreId) -> Place {
        Place { first_home: home, home, core: home, tls_core: None }
    }

    /// The whole connection runs at this home.
    fn at(self, home: CoreId) -> Place {
        Place { first_home: self.first_home, ..Place::new(home) }
    }
}

/// What a connection has done since it was last placed.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionUsage {
    /// The period in which it was placed; 0 if it is new.
    pub period: u64,
    /// The core that it runs on. Some calls keep a connection from going to its place.
    pub core: CoreId,
    /// The time of its turns.
    pub busy_ns: u64,
    /// What it has sent and received.
    pub bytes: u64,
}

/// How a core has spent its time since its start.
#[derive(Clone, Copy, Debug, Default)]
pub struct CoreTimes {
    /// All the time that it has not slept.
    pub awake_ns: u64,
    /// The part of that in the turns of connections.
    pub connections_ns: u64,
}

#[derive(Debug, Default)]
struct CoreLoad {
    /// It has a shard or the log, so all the time that it is awake counts as work.
    has_own_work: bool,
    /// Open connections of clients that have arrived here.
    connections: u32,
    /// At the end of the last measurement.
    times: CoreTimes,
    /// Its work in the last period, as if the connections had been at their new places already.
    work_ns: u64,
    awake_percent: u64,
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

/// Knows the recent load of a member's cores, and places connections by it.
#[derive(Debug)]
pub struct Placer {
    cores: Vec<CoreLoad>,
    homes: Vec<HomeCore>,
    is_large: bool,
    measured_at: Tick,
    period: u64,
    is_spread: bool,
    /// The latest periods in a row in which core 0 could have done all the work.
    quiet_periods: u32,
}

impl Placer {
    /// `beside_orderer` names the cores that share a physical core with core 0.
    #[must_use]
    pub fn new(topology: &Topology, beside_orderer: &[CoreId]) -> Placer {
        let load = |core| CoreLoad {
            has_own_work: core == Topology::ORDERER || !topology.shards_on(core).is_empty(),
            ..CoreLoad::default()
        };
        Placer {
            cores: topology.all_cores().map(load).collect(),
            homes: home_cores(topology, beside_orderer),
            is_large: !topology.serves(Topology::ORDERER),
            measured_at: Tick(0),
            period: 1,
            is_spread: false,
            quiet_periods: 0,
        }
    }

    /// Open connections of clients.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.cores.iter().map(|core| core.connections as usize).sum()
    }

    /// Counts a new connection of a client, and chooses its first home.
    pub fn open(&mut self) -> CoreId {
        let load = |home: &&HomeCore| self.load(home.core).connections * home.weight;
        let home = self.homes.iter().min_by_key(load).expect("a core serves").core;
        self.load_mut(home).connections += 1;
        home
    }

    /// A connection of a client has ended, which had this first home.
    pub fn close(&mut self, home: CoreId) {
        self.load_mut(home).connections -= 1;
    }

    /// Each connection has to be placed again when this number changes. It stands still while they
    /// are gathered.
    #[must_use]
    pub fn period(&self) -> u64 {
        self.period
    }

    /// When the load has to be measured next.
    #[must_use]
    pub fn due(&self) -> Tick {
        let is_eager = self.is_large && !self.is_spread;
        self.measured_at.plus_ms(if is_eager { LARGE_MACHINE_SPREAD_MS } else { PERIOD_MS })
    }

    /// Takes the times of all cores, when that is due.
    pub fn measure(&mut self, now: Tick, times: impl IntoIterator<Item = CoreTimes>) {
        assert!(now >= self.due(), "the load is measured for too short a time");
        let percent_ns = now.since(self.measured_at) / 100;
        self.measured_at = now;
        for (load, times) in self.cores.iter_mut().zip(times) {
            let awake_ns = times.awake_ns.saturating_sub(load.times.awake_ns);
            let connections_ns = times.connections_ns.saturating_sub(load.times.connections_ns);
            load.work_ns = if load.has_own_work { awake_ns } else { connections_ns };
            load.awake_percent = awake_ns / percent_ns;
            load.times = times;
        }
        let percent: u64 = self.cores.iter().map(|load| load.awake_percent).sum();
        let divisor = if self.is_large { LARGE_MACHINE_DIVISOR } else { 1 };
        if self.is_spread {
            let is_quiet = percent < GATHER_PERCENT / divisor;
            self.quiet_periods = if is_quiet { self.quiet_periods + 1 } else { 0 };
            self.is_spread = self.quiet_periods < GATHER_AFTER_PERIODS;
            self.period += 1;
        } else if percent >= SPREAD_PERCENT / divisor {
            self.is_spread = true;
            self.quiet_periods = 0;
            // A number is skipped, because the usage of gathered connections is not of one period.
            self.period += 2;
        }
    }

    /// Gives a connection its place for this period, and counts its work there.
    pub fn place(&mut self, kind: ConnectionKind, last: Place, usage: ConnectionUsage) -> Place {
        if !self.is_spread {
            let home = if self.has_spare_cores() { last.home } else { last.first_home };
            return Place { core: Topology::ORDERER, ..last.at(home) };
        }
        if usage.period + 1 != self.period || usage.core != last.home {
            return last.at(last.home);
        }
        if let Some(home) = self.better_home(kind, last.first_home, usage) {
            let left = self.load_mut(last.home);
            left.work_ns = left.work_ns.saturating_sub(usage.busy_ns);
            self.load_mut(home).work_ns += usage.busy_ns;
            return last.at(home);
        }
        let tls_core = match last.tls_core {
            _ if kind != ConnectionKind::Secure || usage.bytes < RECALL_BYTES => None,
            None if usage.bytes >= OFFLOAD_BYTES => self.claim_tls_core(last.home),
            unchanged => unchanged,
        };
        Place { tls_core, ..last.at(last.home) }
    }

    /// The idlest core, if the other work beside a busy connection is clearly more than all work
    /// there. So each move makes the work more even, and moves come to an end.
    fn better_home(
        &self,
        kind: ConnectionKind,
        first_home: CoreId,
        usage: ConnectionUsage,
    ) -> Option<CoreId> {
        let is_at_orderer = usage.core == Topology::ORDERER;
        if usage.busy_ns < if is_at_orderer { ORDERER_BUSY_NS } else { BUSY_NS } {
            return None;
        }
        let here = self.load(usage.core);
        let has_to_leave = kind != ConnectionKind::Member && here.awake_percent > FULL_PERCENT;
        let idlest = self.idlest(|core, there| match self.has_spare_cores() {
            true => core != Topology::ORDERER,
            false if core == first_home => true,
            false => {
                has_to_leave && core != Topology::ORDERER && there.awake_percent < IDLE_PERCENT
            }
        })?;
        // A connection causes work outside its turns, which would follow it. But any relief of
        // core 0 counts.
        let margin_ns = if is_at_orderer { BUSY_NS } else { BUSY_NS.max(usage.busy_ns / 2) };
        let others_ns = here.work_ns.saturating_sub(usage.busy_ns);
        (others_ns >= self.load(idlest).work_ns + margin_ns).then_some(idlest)
    }

    /// Finds a core without a shard that has far less work than `home`, and counts half of that
    /// work there.
    fn claim_tls_core(&mut self, home: CoreId) -> Option<CoreId> {
        let work_ns = self.load(home).work_ns;
        let is_idle =
            |load: &CoreLoad| !load.has_own_work && load.work_ns < BUSY_NS.max(work_ns / 4);
        let core =
            self.idlest(|core, load| self.has_spare_cores() && core != home && is_idle(load))?;
        self.load_mut(core).work_ns += BUSY_NS.max(work_ns / 2);
        Some(core)
    }

    fn idlest(&self, is_fit: impl Fn(CoreId, &CoreLoad) -> bool) -> Option<CoreId> {
        let cores = self.homes.iter().map(|home| home.core);
        let fit = cores.filter(|core| is_fit(*core, self.load(*core)));
        fit.min_by_key(|core| self.load(*core).work_ns)
    }

    fn has_spare_cores(&self) -> bool {
        self.cores.len() >= SPARE_CORES_FROM
    }

    fn load(&self, core: CoreId) -> &CoreLoad {
        &self.cores[usize::from(core.0)]
    }

    fn load_mut(&mut self, core: CoreId) -> &mut CoreLoad {
        &mut self.cores[usize::from(core.0)]
    }
}
