//! What a member at rest has given back, and how much it keeps.

use super::World;
use crate::base::CoreId;
use crate::base::limits::WAL_SEGMENTS_SPARE;
use crate::sim::model::Accounts;
use crate::wire::call::Request;

/// Segments of a lane beside the spare ones: the one that is written, one ahead, and the last full
/// one, which may have the newest hard state.
const SEGMENTS_IN_USE: usize = 3;

impl World {
    /// Nothing is under way: nothing may be held for it, and the sizes are those of the model.
    pub(super) fn give_back(&mut self) {
        let deadline = self.clock.now().plus_ms(10_000);
        while !self.machine.held().is_empty() {
            self.turn();
            let held = self.machine.held();
            assert!(self.clock.now() < deadline, "a member at rest holds {held:?}");
        }
        self.judge_all();
        let (keys, live) = (self.machine.shared.store.keys(), self.checker.model().live_keys());
        assert_eq!(keys, live, "live keys by the shards, and by the model");
        let accounts = Accounts::of(&self.machine.shared.access.directory());
        assert_eq!(accounts, *self.checker.model().accounts(), "users and roles");
        let (used, bytes) =
            (self.machine.shared.store.bytes_in_use(), self.machine.shared.store.file_bytes());
        assert!(used <= bytes, "{used} B are in use of {bytes} B");
        if self.hazards.is_some() {
            self.shrink_log();
        }
    }

    /// The smallest window lets a shard have one write in flight.
    pub(super) fn check_window(&self) {
        if self.plan.node.write_window_bytes == 1 {
            let held = self.machine.held();
            let is_over =
                |(what, count): &(&str, usize)| *what == "writes in a window" && *count > 1;
            assert!(!held.iter().any(is_over), "a window of one write holds {held:?}");
        }
    }

    /// Once a checkpoint holds everything, the log is no longer than it may be.
    fn shrink_log(&mut self) {
        self.ask(CoreId(0), Request::Defragment);
        let most = usize::from(self.disk.lanes()) * (WAL_SEGMENTS_SPARE + SEGMENTS_IN_USE);
        let deadline = self.clock.now().plus_ms(60_000);
        while self.checker.waiting() > 0 || self.disk.segment_count() > most {
            self.turn();
            let count = self.disk.segment_count();
            assert!(self.clock.now() < deadline, "the log keeps {count} segments");
        }
        self.judge_all();
    }
}
