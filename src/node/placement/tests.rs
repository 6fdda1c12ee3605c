use super::ConnectionKind::{Member, Plain, Secure};
use super::*;
use crate::base::prng::Prng;
use crate::router::Router;

const STEP_MS: u64 = 10;
const PERCENT_OF_STEP_NS: u64 = STEP_MS * 10_000;

/// A connection with a steady load.
#[derive(Clone, Copy, Debug)]
struct SteadyConnection {
    kind: ConnectionKind,
    /// Of a core. Half of it goes with an offload.
    percent: u64,
    mb_per_s: u64,
    place: Place,
    usage: ConnectionUsage,
}

/// A member whose connections do what the placer says.
#[derive(Debug)]
struct ModelMember {
    placer: Placer,
    now: Tick,
    times: Vec<CoreTimes>,
    /// What the log and the only shard take of core 0.
    own_percent: u64,
    /// What a connection costs in addition on another core than core 0, in percent.
    surcharge_percent: u64,
    connections: Vec<SteadyConnection>,
}

impl ModelMember {
    /// Plain connections have these homes, and take these percents of a core.
    fn new(cores: u16, own_percent: u64, connections: &[(u16, u64)]) -> ModelMember {
        let mut member = ModelMember {
            placer: Placer::new(&Topology::new(cores, Router::new(1, 1)), &[]),
            now: Tick(0),
            times: vec![CoreTimes::default(); cores.into()],
            own_percent,
            surcharge_percent: 0,
            connections: Vec::new(),
        };
        for (home, percent) in connections {
            member.add(Plain, CoreId(*home), *percent, 0);
        }
        member
    }

    fn add(&mut self, kind: ConnectionKind, home: CoreId, percent: u64, mb_per_s: u64) {
        let usage = ConnectionUsage { period: 0, core: home, busy_ns: 0, bytes: 0 };
        let place = Place::new(home);
        self.connections.push(SteadyConnection { kind, percent, mb_per_s, place, usage });
    }

    /// Returns how often a place has changed.
    fn run(&mut self, ms: u64) -> usize {
        let mut changes = 0;
        for _ in 0..ms / STEP_MS {
            self.work();
            if self.now >= self.placer.due() {
                self.placer.measure(self.now, self.times.iter().copied());
            }
            let period = self.placer.period();
            for it in self.connections.iter_mut().filter(|it| it.usage.period != period) {
                let place = self.placer.place(it.kind, it.place, it.usage);
                changes += usize::from(place != it.place);
                it.place = place;
                it.usage = ConnectionUsage { period, core: place.core, busy_ns: 0, bytes: 0 };
            }
        }
        changes
    }

    fn work(&mut self) {
        self.now = self.now.plus_ms(STEP_MS);
        self.times[0].awake_ns += self.own_percent * PERCENT_OF_STEP_NS;
        for it in &mut self.connections {
            let cores = [Some(it.place.core), it.place.tls_core];
            let parts = if it.place.tls_core.is_some() { 2 } else { 1 };
            let surcharge = if it.place.core.0 == 0 { 0 } else { self.surcharge_percent };
            let busy_ns = it.percent * PERCENT_OF_STEP_NS * (100 + surcharge) / 100 / parts;
            for core in cores.into_iter().flatten() {
                self.times[usize::from(core.0)].awake_ns += busy_ns;
                self.times[usize::from(core.0)].connections_ns += busy_ns;
            }
            it.usage.busy_ns += busy_ns;
            it.usage.bytes += it.mb_per_s * 1_000 * STEP_MS;
        }
    }

    fn cores(&self) -> Vec<u16> {
        self.connections.iter().map(|it| it.place.core.0).collect()
    }

    fn tls_cores(&self) -> Vec<Option<u16>> {
        self.connections.iter().map(|it| it.place.tls_core.map(|core| core.0)).collect()
    }

    /// The cores of the connections, once they stand still.
    fn settled(&mut self) -> Vec<u16> {
        self.run(10_000);
        assert_eq!(self.run(5_000), 0, "connections go on moving: {self:#?}");
        self.cores()
    }
}

#[test]
fn under_any_steady_load_the_connections_stop_moving() {
    for seed in 0..300 {
        let mut prng = Prng::new(seed);
        let cores = [1, 2, 3, 4, 5, 8, 16, 32][prng.below(8) as usize];
        let mut member = ModelMember::new(cores, prng.below(90), &[]);
        member.surcharge_percent = prng.below(50);
        let percent_max = [3, 20, 90][prng.below(3) as usize];
        for _ in 0..1 + prng.below(30) {
            let kind = [Plain, Secure, Secure, Member][prng.below(4) as usize];
            let home = if kind == Member { Topology::ORDERER } else { member.placer.open() };
            member.add(kind, home, prng.below(percent_max), prng.below(30));
        }
        member.settled();
        member.own_percent = prng.below(90);
        member.connections.iter_mut().for_each(|it| it.percent = prng.below(percent_max));
        member.settled();
    }
}

#[test]
fn connections_spread_after_a_period_and_gather_after_two() {
    let mut member = ModelMember::new(2, 0, &[(0, 0), (1, 0)]);
    // Milliseconds, the load of core 0, and the cores of the connections after that.
    for (ms, percent, cores) in [
        (1_000, 70, [0, 0]),
        (100, 100, [0, 0]),
        (150, 40, [0, 0]),
        (240, 100, [0, 0]),
        (10, 100, [0, 1]),
        (1_000, 65, [0, 1]),
        (250, 40, [0, 1]),
        (250, 65, [0, 1]),
        (490, 40, [0, 1]),
        (10, 40, [0, 0]),
    ] {
        member.own_percent = percent;
        member.run(ms);
        assert_eq!(member.cores(), cores, "{ms} ms of {percent} %");
    }
}

#[test]
fn on_a_large_machine_a_short_burst_spreads_them() {
    let mut member = ModelMember::new(8, 0, &[(1, 0)]);
    member.run(1_000);
    member.own_percent = 40;
    member.run(50);
    assert_eq!(member.cores(), [1]);
}

#[test]
fn gathered_connections_are_not_placed_again() {
    let mut member = ModelMember::new(8, 10, &[(1, 10), (2, 10)]);
    assert_eq!((member.settled(), member.placer.period()), (vec![0, 0], 1));
}

#[test]
fn busy_connections_get_cores_of_their_own() {
    let settled = |connections| ModelMember::new(8, 20, connections).settled();
    assert_eq!(settled(&[(1, 30), (1, 30), (1, 30), (1, 0)]), [2, 3, 1, 1]);
    assert_eq!(settled(&[(1, 80), (1, 10)]), [1, 2]);
    assert_eq!(settled(&[(0, 70), (0, 0), (1, 90)]), [2, 0, 1]);
}

#[test]
fn more_connections_than_cores_share_them_evenly() {
    let mut cores = ModelMember::new(4, 20, &[(1, 15); 6]).settled();
    cores.sort_unstable();
    assert_eq!(cores, [1, 1, 2, 2, 3, 3]);
}

#[test]
fn nothing_moves_if_no_core_is_idler() {
    let connections = [(0, 20), (1, 90), (2, 90), (3, 90)];
    assert_eq!(ModelMember::new(4, 20, &connections).settled(), [0, 1, 2, 3]);
}

#[test]
fn with_two_cores_only_clients_move_and_only_from_a_full_core_to_an_idle_one() {
    let settled = |own, connections| ModelMember::new(2, own, connections).settled();
    assert_eq!(settled(20, &[(0, 30), (0, 30)]), [0, 0]);
    assert_eq!(settled(20, &[(0, 75)]), [1]);
    assert_eq!(settled(70, &[(0, 25), (1, 55)]), [0, 1]);
    assert_eq!(settled(5, &[(1, 50), (1, 45)]), [1, 1]);
    let mut member = ModelMember::new(2, 70, &[]);
    member.add(Member, Topology::ORDERER, 25, 0);
    assert_eq!(member.settled(), [0]);
}

#[test]
fn with_two_cores_a_connection_returns_to_its_first_home() {
    let mut member = ModelMember::new(2, 0, &[(0, 25), (1, 0)]);
    // The load of core 0 itself and of the second connection, and the core of the first one.
    for (own_percent, other_percent, core) in
        [(70, 0, 1), (50, 0, 1), (50, 70, 0), (70, 0, 1), (0, 0, 0), (55, 0, 0)]
    {
        member.own_percent = own_percent;
        member.connections[1].percent = other_percent;
        assert_eq!(member.settled()[0], core, "beside {own_percent} % and {other_percent} %");
    }
}

#[test]
fn a_connection_that_cannot_go_to_its_home_gets_no_other() {
    let mut member = ModelMember::new(8, 80, &[(1, 0)]);
    member.settled();
    let place = member.connections[0].place;
    let period = member.placer.period() - 1;
    let usage = ConnectionUsage { period, core: CoreId(0), busy_ns: BUSY_NS, bytes: OFFLOAD_BYTES };
    assert_eq!(member.placer.place(Secure, place, usage), place);
}

#[test]
fn only_tls_with_high_traffic_gets_a_second_core_and_only_an_idle_one() {
    let mut member = ModelMember::new(5, 20, &[]);
    for (kind, home) in [(Plain, 1), (Secure, 2), (Secure, 3)] {
        member.add(kind, CoreId(home), 40, 0);
    }
    for (mb_per_s, tls_core) in [(5, None), (20, Some(4)), (5, Some(4)), (1, None)] {
        member.connections.iter_mut().for_each(|it| it.mb_per_s = mb_per_s);
        assert_eq!(member.settled(), [1, 2, 3]);
        assert_eq!(member.tls_cores(), [None, tls_core, None], "{mb_per_s} MB a second");
    }
}

#[test]
fn connections_prefer_cores_without_a_shard_and_away_from_the_orderer() {
    for (cores, shards, beside, expected) in [
        (2, 1, None, vec![0, 1, 1, 0]),
        (2, 1, Some(1), vec![0, 1, 1, 0]),
        (4, 1, Some(1), vec![2, 3, 1, 0, 2, 3, 2, 3]),
        (4, 2, None, vec![2, 3, 1, 0, 2, 3, 1]),
        (8, 2, Some(7), vec![2, 3, 4, 5, 6, 1, 2]),
        (16, 4, Some(15), (5..15).chain(1..6).collect()),
    ] {
        let topology = Topology::new(cores, Router::new(1, shards));
        let mut placer = Placer::new(&topology, beside.map(CoreId).as_slice());
        let homes: Vec<u16> = expected.iter().map(|_| placer.open().0).collect();
        assert_eq!(homes, expected, "{cores} cores");
    }
}

#[test]
fn the_core_of_the_log_is_home_to_fewer_connections() {
    for (cores, expected) in [(1, 21), (2, 7), (4, 3), (8, 0)] {
        let mut placer = Placer::new(&Topology::new(cores, Router::new(1, 1)), &[]);
        let homes: Vec<CoreId> = (0..21).map(|_| placer.open()).collect();
        assert_eq!(homes.iter().filter(|home| home.0 == 0).count(), expected, "{cores} cores");
        homes.into_iter().for_each(|home| placer.close(home));
        assert_eq!(placer.connections(), 0);
    }
}
