//! How the member lives: it starts, serves, ends in any way, and starts again.

use super::hazards::Hazards;
use super::snapshots::Snapshots;
use super::{MS, World, WorldEvent};
use crate::base::effect::AlarmKind;
use crate::base::{CoreId, RaftIndex, Revision, Tick};
use crate::node::Refused;
use crate::shard::wal::LogVerdict;
use crate::sim::disk::CrashKind;
use crate::sim::machine::Machine;
use crate::sim::mail::CoreMail;
use crate::sim::watched::WatchedStream;
use crate::sim::workload::everything;
use crate::wire::call::Request;

impl World {
    /// Some lives, of which all but the last may end anyhow, and then a clean stop.
    pub(super) fn live(&mut self) {
        let lives = 1 + self.prng.below(4);
        self.begin_life();
        for life in 1..=lives {
            self.open();
            let target = self.answered + 10 + self.prng.below(120) as usize;
            self.is_busy = true;
            self.begin_clients();
            if self.prng.percent(12) {
                self.fault_in = Some(self.prng.below(40));
            }
            let crash_in = self.prng.percent(50).then(|| self.prng.below(3_000));
            let mut handled = 0;
            while self.answered < target
                && self.machine.halted.is_none()
                && crash_in.is_none_or(|at| handled < at)
                && !self.is_cut()
            {
                handled += 1;
                self.upgrade();
                self.turn();
            }
            self.fault_in = None;
            self.pause();
            let is_over = self.machine.halted.is_some() || self.is_cut();
            let ends_well = !is_over && crash_in.is_none();
            if life == lives || ends_well && self.prng.percent(50) {
                if is_over {
                    self.restart();
                    self.open();
                }
                self.rest();
            }
            if life < lives {
                self.report.halts += usize::from(self.machine.halted.is_some());
                self.restart();
            }
        }
        self.expire();
        self.stop_well();
    }

    /// Clients fall silent for a while: leases expire, checkpoints end and files get shorter.
    fn pause(&mut self) {
        let is_over = self.machine.halted.is_some() || self.is_cut();
        let hazards = self.hazards.as_mut().filter(|_| !is_over);
        let pause_ms = hazards.map_or(0, Hazards::pause_ms);
        if pause_ms > 0 {
            self.is_busy = false;
            self.idle(pause_ms);
        }
    }

    /// Runs until the member serves, however often its process ends before.
    pub(super) fn open(&mut self) {
        while !self.opens() {
            self.report.cut_starts += 1;
            self.restart();
        }
        self.checker.opened(self.clock.now());
        self.note(|world| format!("open at {}", world.machine.shared.ring.visible().revision));
    }

    fn opens(&mut self) -> bool {
        self.machine.topology.all_cores().for_each(|core| self.wake(core, 0));
        let deadline = self.clock.now().plus_ms(60_000);
        while !self.machine.is_open() {
            if self.is_cut() {
                return false;
            }
            self.turn();
            assert!(self.clock.now() < deadline, "the member does not open");
            assert!(self.machine.halted.is_none(), "a fault that was not injected");
        }
        true
    }

    /// The process ends as it stands, and another begins.
    fn restart(&mut self) {
        let end = if self.prng.percent(60) { CrashKind::PowerCut } else { CrashKind::Killed };
        self.note(|_| format!("{end:?}"));
        self.begin_disk();
        self.begin_pages();
        self.is_used |= self.machine.shared.ring.visible().index > RaftIndex(0);
        self.crash(end);
        self.reshard();
        self.boot();
        self.report.crashes += 1;
    }

    fn crash(&mut self, end: CrashKind) {
        self.disk.crash(end, &mut self.prng);
        self.pages.crash(end, &mut self.prng);
    }

    pub(super) fn boot(&mut self) {
        self.checker.crashed();
        self.clock.clear();
        self.post = CoreMail::default();
        self.clients.clear();
        self.streams.clear();
        if let Some(moves) = &mut self.moves {
            moves.clear();
        }
        self.given_up.clear();
        self.snapshots = Snapshots::default();
        self.observed = 0;
        self.stepping.fill(false);
        self.waking.fill(None);
        self.is_busy = false;
        if self.prng.percent(20) {
            self.plan.layout.depth = 1 + self.prng.below(3) as usize;
            self.plan.node.seed = self.prng.next_u64();
        }
        self.clock.after_ns(5 * MS, WorldEvent::Step(CoreId(0)));
        let _ = self.clock.advance();
        let machine = self.boot_machine();
        self.machine = machine.unwrap_or_else(|refused| panic!("a start was refused: {refused}"));
        self.checker.began(self.machine.base);
        self.report.checkpointed += usize::from(self.machine.base.0 > 0);
        self.report.apart += usize::from(self.machine.is_apart);
        self.report.torn += usize::from(self.machine.verdict != LogVerdict::Clean);
        self.begin_life();
    }

    fn boot_machine(&self) -> Result<Machine, Refused> {
        let now = self.clock.now();
        Machine::boot(&self.plan, &self.disk, &self.pages, self.is_used, now)
    }

    /// Clients fall silent and everything under way ends; then everything is compared.
    pub(super) fn rest(&mut self) {
        self.spare();
        self.leave_snapshot();
        self.is_busy = false;
        let deadline = self.clock.now().plus_ms(120_000);
        while self.checker.waiting() > 0 {
            self.turn();
            assert!(self.clock.now() < deadline, "answers do not come: {:?}", self.clients);
        }
        for core in self.machine.topology.all_cores() {
            for request in [Request::HashKv(Revision(0)), Request::Range(everything())] {
                self.ask(core, request);
            }
        }
        self.idle(300);
        self.await_deliveries(deadline);
        let revision = self.machine.shared.ring.visible().revision;
        // A stream that has just been told much is told no more until that has left, and one that
        // looks for old events is told when it has found them.
        for round in 0..100 {
            let is_told =
                |stream: &WatchedStream| stream.told == revision || !stream.may_progress(revision);
            if round >= 3 && self.streams.values().all(is_told) {
                break;
            }
            // The clock of an idle world stands still if its next event is far away.
            if round >= 3 && !self.is_cut() {
                self.turn();
            }
            let untold = self.streams.iter().filter(|(_, stream)| stream.told != revision);
            for call in untold.map(|(call, _)| *call).collect::<Vec<_>>() {
                self.ask_progress(call);
            }
            self.idle(100);
        }
        // A lease may have expired meanwhile.
        self.await_deliveries(deadline);
        for stream in self.streams.values_mut() {
            stream.rests(&self.checker.history);
            let told = stream.told == revision || !stream.may_progress(revision);
            assert!(told, "{:?} was not told of progress to {revision}", stream.call);
        }
        self.judge_all();
        self.give_back();
        self.note(|world| format!("rest: {} judged", world.checker.judged));
    }

    /// A long list of many pages takes its time, and so does a slow stream of many events.
    fn await_deliveries(&mut self, deadline: Tick) {
        while self.checker.waiting() > 0 || self.is_anyone_behind() {
            let before = self.clock.now();
            assert!(before < deadline, "events do not arrive");
            self.idle(50);
            if self.clock.now() == before {
                self.turn();
            }
        }
    }

    /// Judges the whole log. A lease may have expired just now, so this waits for its entry.
    pub(super) fn judge_all(&mut self) {
        while self.machine.shared.ring.visible().position
            < self.machine.shared.ring.committed().position
        {
            self.turn();
        }
        self.checker.rest();
    }

    /// Time passes until every lease has ended.
    fn expire(&mut self) {
        let leases = self.checker.model().leases();
        let Some(ttl_s) = leases.iter().map(|(_, ttl_s)| *ttl_s).max() else { return };
        self.idle(ttl_s.unsigned_abs() * 1_000 + 1_000 + 2_000);
        self.ask(CoreId(0), Request::LeaseLeases);
        self.rest();
        let model = self.checker.model();
        let may_stay = model.alarms().iter().any(|(_, kind)| *kind == AlarmKind::Corrupt);
        let left = model.leases();
        assert!(left.is_empty() || may_stay, "leases outlive their time: {left:?}");
    }

    /// A clean stop leaves a log that is whole and says so, and notices rot.
    fn stop_well(&mut self) {
        self.machine.stop();
        self.wake(CoreId(0), 0);
        let deadline = self.clock.now().plus_ms(10_000);
        while !self.machine.is_stopped() {
            self.turn();
            assert!(self.clock.now() < deadline, "the member does not stop");
        }
        self.crash(CrashKind::PowerCut);
        self.boot();
        self.spare();
        assert_eq!(self.machine.verdict, LogVerdict::Clean, "the log after a clean stop");
        self.open();
        self.rest();
        self.machine.stop();
        self.wake(CoreId(0), 0);
        while !self.machine.is_stopped() {
            self.turn();
        }
        self.crash(CrashKind::Killed);
        if !self.rot_pages() && self.disk.rot(&mut self.prng) && self.starts() {
            self.boot();
            self.spare();
            self.open();
        }
    }

    /// Whether what was spoiled lets the member start.
    pub(super) fn starts(&mut self) -> bool {
        self.clock.clear();
        match self.boot_machine() {
            Err(refused) => self.note(|_| format!("rot is noticed: {refused:?}")),
            Ok(_) => return true,
        }
        false
    }
}
