//! Shares the [`Placer`] between the cores and the acceptors, and collects the times that it needs.
//!
//! A connection takes its lock once in each period. The times only steer the placement, so a race
//! between two of them does no harm.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crossbeam::queue::SegQueue;
use crossbeam::utils::CachePadded;

use crate::base::{CoreId, Tick};
use crate::node::Topology;
use crate::node::placement::{ConnectionKind, ConnectionUsage, CoreTimes, Place, Placer};

/// Names a connection on all cores. Calls are numbered on from one connection of a slot to the
/// next, so that a late answer finds no call of a later connection.
#[derive(Clone, Copy, Debug)]
pub(in crate::runtime) struct FreeSlot {
    pub(in crate::runtime) slot: u32,
    pub(in crate::runtime) next_call: u32,
}

/// A connection's place, and what it has done there.
#[derive(Debug)]
pub(in crate::runtime) struct PlacedConnection {
    kind: ConnectionKind,
    place: Cell<Place>,
    /// The period in which it got its place, and the bytes that it had carried by then.
    period: Cell<u64>,
    bytes_before: Cell<u64>,
    busy_ns: Cell<u64>,
}

impl PlacedConnection {
    pub(in crate::runtime) fn new(kind: ConnectionKind, home: CoreId) -> PlacedConnection {
        PlacedConnection {
            kind,
            place: Cell::new(Place::new(home)),
            period: Cell::new(0),
            bytes_before: Cell::new(0),
            busy_ns: Cell::new(0),
        }
    }

    pub(in crate::runtime) fn place(&self) -> Place {
        self.place.get()
    }
}

/// The [`CoreTimes`] of one core, which alone writes them.
#[derive(Debug, Default)]
struct SharedTimes {
    awake_ns: AtomicU64,
    connections_ns: AtomicU64,
}

/// What all cores and the acceptors know of connections.
#[derive(Debug)]
pub(in crate::runtime) struct Placement {
    placer: Mutex<Placer>,
    /// Copies of the placer's figures, for use without the lock.
    period: AtomicU64,
    due: AtomicU64,
    times: Vec<CachePadded<SharedTimes>>,
    free: SegQueue<FreeSlot>,
    slots_made: AtomicU32,
}

impl Placement {
    /// `beside_orderer` names the cores that share a physical core with the orderer.
    pub(in crate::runtime) fn new(topology: &Topology, beside_orderer: &[CoreId]) -> Placement {
        let placer = Placer::new(topology, beside_orderer);
        Placement {
            period: AtomicU64::new(placer.period()),
            due: AtomicU64::new(placer.due().0),
            placer: Mutex::new(placer),
            times: topology.all_cores().map(|_| CachePadded::default()).collect(),
            free: SegQueue::new(),
            slots_made: AtomicU32::new(0),
        }
    }

    /// Open connections of clients.
    pub(in crate::runtime) fn connections(&self) -> usize {
        self.placer().connections()
    }

    /// Counts a new connection of a client, and chooses its first home.
    pub(in crate::runtime) fn open(&self) -> CoreId {
        self.placer().open()
    }

    /// A connection of a client has ended, which had this first home.
    pub(in crate::runtime) fn close(&self, home: CoreId) {
        self.placer().close(home);
    }

    pub(in crate::runtime) fn take_slot(&self) -> FreeSlot {
        let new = || FreeSlot { slot: self.slots_made.fetch_add(1, Relaxed), next_call: 0 };
        self.free.pop().unwrap_or_else(new)
    }

    pub(in crate::runtime) fn free_slot(&self, slot: FreeSlot) {
        self.free.push(slot);
    }

    /// A core has been awake for so long since its start. Core 0 also measures the load of all.
    pub(in crate::runtime) fn report(&self, core: CoreId, now: Tick, awake_ns: u64) {
        self.times[usize::from(core.0)].awake_ns.store(awake_ns, Relaxed);
        if core != Topology::ORDERER || now < Tick(self.due.load(Relaxed)) {
            return;
        }
        let times = self.times.iter().map(|times| CoreTimes {
            awake_ns: times.awake_ns.load(Relaxed),
            connections_ns: times.connections_ns.load(Relaxed),
        });
        let mut placer = self.placer();
        placer.measure(now, times);
        self.period.store(placer.period(), Relaxed);
        self.due.store(placer.due().0, Relaxed);
    }

    /// Counts a turn of a connection on the calling core.
    pub(in crate::runtime) fn charge(&self, placed: &PlacedConnection, core: CoreId, turn_ns: u64) {
        placed.busy_ns.update(|ns| ns + turn_ns);
        self.count(core, turn_ns);
    }

    /// Counts a turn of offloaded TLS on the calling core.
    pub(in crate::runtime) fn count(&self, core: CoreId, turn_ns: u64) {
        let total = &self.times[usize::from(core.0)].connections_ns;
        total.store(total.load(Relaxed) + turn_ns, Relaxed);
    }

    /// Places a connection again if a new period has begun, and returns whether it has. The
    /// connection runs on `core`, and has carried so many bytes in all.
    pub(in crate::runtime) fn review(
        &self,
        placed: &PlacedConnection,
        core: CoreId,
        bytes: u64,
    ) -> bool {
        if placed.period.get() >= self.period.load(Relaxed) {
            return false;
        }
        let mut placer = self.placer();
        let usage = ConnectionUsage {
            period: placed.period.replace(placer.period()),
            core,
            busy_ns: placed.busy_ns.take(),
            bytes: bytes - placed.bytes_before.replace(bytes),
        };
        placed.place.set(placer.place(placed.kind, placed.place(), usage));
        true
    }

    fn placer(&self) -> MutexGuard<'_, Placer> {
        self.placer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
