//! Connections with watch streams move between the cores, at any moment and to any core. Their
//! clients must notice nothing.

use std::collections::BTreeMap;

use super::{MS, US, World, WorldEvent};
use crate::base::CoreId;
use crate::base::prng::Prng;
use crate::node::{Input, MovingWatches};
use crate::wire::call::CallId;

/// Chosen so that it concerns no seed that the tests keep for an earlier fault.
const MOVES_SALT: u64 = 0x80_8327_0000_0000;
/// The number of the first connection with watch streams.
const FIRST_CONNECTION: u32 = 1_000_000;
/// Few enough that most connections have several streams.
const CONNECTIONS: u64 = 3;

/// The moves of one seed.
#[derive(Debug)]
pub(super) struct Moves {
    prng: Prng,
    /// The core of each connection in this life, or the one that it is on its way to.
    cores: BTreeMap<u32, CoreId>,
    in_transit: BTreeMap<u32, Transit>,
}

#[derive(Debug)]
struct Transit {
    watches: MovingWatches,
    /// What the client says meanwhile. The new core reads it.
    unread: Vec<Input>,
}

impl Moves {
    /// A third of the seeds move connections, by draws of their own.
    pub(super) fn drawn(seed: u64) -> Option<Moves> {
        let mut prng = Prng::new(seed ^ MOVES_SALT);
        let has_moves = prng.percent(33);
        has_moves.then(|| Moves { prng, cores: BTreeMap::new(), in_transit: BTreeMap::new() })
    }

    /// All connections have ended with the member.
    pub(super) fn clear(&mut self) {
        self.cores.clear();
        self.in_transit.clear();
    }
}

impl World {
    /// The connection and the core of a new stream. A new connection begins at `core`.
    pub(super) fn connect(&mut self, core: CoreId) -> (u32, CoreId) {
        let Some(moves) = &mut self.moves else { return (FIRST_CONNECTION, core) };
        let connection = FIRST_CONNECTION + moves.prng.below(CONNECTIONS) as u32;
        (connection, *moves.cores.entry(connection).or_insert(core))
    }

    /// Lays the input of a watch stream before its core, as soon as its connection is there.
    pub(super) fn give_watched(&mut self, core: CoreId, call: CallId, input: Input) {
        match self.moves.as_mut().and_then(|moves| moves.in_transit.get_mut(&call.connection)) {
            Some(transit) => transit.unread.push(input),
            None => {
                self.machine.give(core, input);
                self.wake_soon(core);
            }
        }
    }

    /// A connection leaves its core.
    pub(super) fn move_out(&mut self) {
        let Some(moves) = self.moves.as_mut().filter(|_| self.is_busy) else { return };
        let longest_ns = [MS, 5 * MS, 200 * MS][moves.prng.below(3) as usize];
        self.clock.after_ns(moves.prng.below(longest_ns), WorldEvent::MoveOut);
        let connection = FIRST_CONNECTION + moves.prng.below(CONNECTIONS) as u32;
        let to = CoreId(moves.prng.below(u64::from(self.plan.cores)) as u16);
        let Some(core) = moves.cores.get_mut(&connection) else { return };
        if *core == to || moves.in_transit.contains_key(&connection) {
            return;
        }
        let from = std::mem::replace(core, to);
        let watches = self.machine.detach_watches(from, connection);
        moves.in_transit.insert(connection, Transit { watches, unread: Vec::new() });
        let slowest_ns = if moves.prng.percent(30) { 10 * MS } else { 100 * US };
        self.clock.after_ns(moves.prng.below(slowest_ns), WorldEvent::MoveIn(connection));
        for stream in self.streams.values_mut().filter(|it| it.call.connection == connection) {
            stream.core = to;
            self.report.moved_watchers += stream.ids().len();
        }
        self.note(|_| format!("connection {connection} moves from {from} to {to}"));
        self.wake_soon(from);
    }

    /// A connection reaches its new core.
    pub(super) fn move_in(&mut self, connection: u32) {
        let moves = self.moves.as_mut().expect("a connection has left its core");
        let transit = moves.in_transit.remove(&connection).expect("a connection arrives once");
        let core = moves.cores[&connection];
        self.machine.attach_watches(core, self.clock.now(), transit.watches);
        transit.unread.into_iter().for_each(|input| self.machine.give(core, input));
        self.note(|_| format!("connection {connection} arrives at {core}"));
        self.wake_soon(core);
    }
}
