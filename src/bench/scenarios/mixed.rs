//! Mixed loads: clients renew leases while others watch and read.

use crate::bench::args::Common;
use crate::bench::engine::{BenchCallId, BenchOp, Io, Load, LoadSource, Phase};
use crate::wire::client::CallStatus;

/// One of several loads. As [`Load`], with two preparations that all parts begin together.
pub(super) trait LoadPart: Send {
    /// What it does in the preparation of this number.
    fn prepare(&mut self, _number: usize, _io: &mut Io) -> Option<LoadSource> {
        None
    }

    /// What it does while it counts. Without a source it is driven by timers, or by others.
    fn source(&mut self, _io: &mut Io) -> Option<LoadSource> {
        None
    }

    /// The same for a part with several sources. It tells their operations by the series.
    fn sources(&mut self, io: &mut Io) -> Vec<LoadSource> {
        self.source(io).into_iter().collect()
    }

    /// The next operation, of a preparation or not.
    fn start(&mut self, _is_preparing: bool, _op: BenchOp, _io: &mut Io) -> bool {
        false
    }

    /// A message of one of its operations.
    fn message(
        &mut self,
        _call: BenchCallId,
        _op: BenchOp,
        _message: &[u8],
        _io: &mut Io,
    ) -> Result<(), &'static str> {
        Ok(())
    }

    /// One of its operations is over.
    fn ended(&mut self, _call: BenchCallId, _op: BenchOp, _status: &CallStatus, _io: &mut Io) {}

    /// One of its timers.
    fn timer(&mut self, _token: u32, _io: &mut Io) {}

    /// A connection broke.
    fn link_lost(&mut self, _link: usize, _io: &mut Io) {}

    /// A connection is there.
    fn link_ready(&mut self, _link: usize, _io: &mut Io) {}
}

/// Several parts as one load.
pub(super) struct Mixed {
    parts: Vec<Box<dyn LoadPart>>,
    /// The part for each source of the phase.
    sources: Vec<usize>,
    is_preparing: bool,
}

/// Preparations before what counts: first data, then watches.
const PREPARATIONS: usize = 2;

impl Mixed {
    pub(super) fn load(parts: Vec<Box<dyn LoadPart>>) -> Box<dyn Load> {
        Box::new(Mixed { parts, sources: Vec::new(), is_preparing: true })
    }

    /// The phases of every such load.
    pub(super) fn phases(common: &Common, name: &'static str) -> Vec<Phase> {
        vec![Phase::setup("prepare"), Phase::setup("open the watches"), common.measured(name)]
    }

    /// The part of an operation, and the operation as that part knows it.
    fn of(&mut self, op: BenchOp, io: &mut Io) -> (&mut dyn LoadPart, BenchOp) {
        let (part, kind) = Io::lane_of(op.kind);
        io.set_lane(part);
        (&mut *self.parts[part as usize], BenchOp { kind, ..op })
    }
}

impl Load for Mixed {
    fn sources(&mut self, phase: usize, io: &mut Io) -> Vec<LoadSource> {
        self.is_preparing = phase < PREPARATIONS;
        self.sources.clear();
        let mut sources = Vec::new();
        for (number, part) in self.parts.iter_mut().enumerate() {
            io.set_lane(number as u32);
            let own = if self.is_preparing {
                Vec::from_iter(part.prepare(phase, io))
            } else {
                part.sources(io)
            };
            for source in own {
                self.sources.push(number);
                sources.push(source);
            }
        }
        sources
    }

    fn start(&mut self, source: usize, op: BenchOp, io: &mut Io) -> bool {
        let part = self.sources[source];
        io.set_lane(part as u32);
        self.parts[part].start(self.is_preparing, op, io)
    }

    fn message(
        &mut self,
        call: BenchCallId,
        op: BenchOp,
        message: &[u8],
        io: &mut Io,
    ) -> Result<(), &'static str> {
        let (part, op) = self.of(op, io);
        part.message(call, op, message, io)
    }

    fn ended(&mut self, call: BenchCallId, op: BenchOp, status: &CallStatus, io: &mut Io) {
        let (part, op) = self.of(op, io);
        part.ended(call, op, status, io);
    }

    fn timer(&mut self, token: u64, io: &mut Io) {
        let part = (token >> 32) as u32;
        io.set_lane(part);
        self.parts[part as usize].timer(token as u32, io);
    }

    fn link_lost(&mut self, link: usize, io: &mut Io) {
        for (number, part) in self.parts.iter_mut().enumerate() {
            io.set_lane(number as u32);
            part.link_lost(link, io);
        }
    }

    fn link_ready(&mut self, link: usize, io: &mut Io) {
        for (number, part) in self.parts.iter_mut().enumerate() {
            io.set_lane(number as u32);
            part.link_ready(link, io);
        }
    }
}
