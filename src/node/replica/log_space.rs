//! A log that finds no space for its next segment.
//!
//! It goes on within the segments that it has. The alarm refuses what would add to the store, and a
//! checkpoint makes the segments free to be used again. While that is under way the log looks for
//! no space itself, since it could take what the pages need.

use super::Replica;
use crate::base::Tick;
use crate::base::limits::LOG_SPACE_RETRY_MS;
use crate::node::{Outbox, StepContext};

/// Times that nothing could be done while an entry waited, before the member stops.
const LOG_SPACE_TRIES: u32 = 3;

const NO_ROOM: &str = "the log is full: there is no space for another segment, nor for the \
     checkpoint that would make one free; everything acknowledged is kept; free some space for the \
     data directory, or lift the limit on the length of files (ulimit -f), then start this member \
     again";

/// What was done about it.
#[derive(Debug)]
pub(super) struct LogSpace {
    look_at: Tick,
    /// The alarm was raised for this want of space. An operator who disarms it knows: it is raised
    /// again if what is done about it does not help, or if space came and went.
    is_told: bool,
    /// A checkpoint was begun for it. One that was under way already may cover too little.
    has_begun: bool,
    /// A checkpoint has found no space since the last look.
    has_failed: bool,
    /// Times that nothing helped while no entry could be written.
    tries: u32,
}

impl LogSpace {
    pub(super) fn new(now: Tick) -> LogSpace {
        LogSpace { look_at: now, is_told: false, has_begun: false, has_failed: false, tries: 0 }
    }
}

impl Replica {
    /// A shard's checkpoint found no space. The shard tries again.
    pub(super) fn checkpoint_failed(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        self.log_space.has_failed = true;
        self.lacks_space(ctx, out);
    }

    /// Looks for room in the log if there is none ahead. Ends a lone member if there is none to be
    /// had and a write needs it.
    pub(super) fn make_room(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        if self.log_space.tries > 0 && self.wal.has_free_lane() {
            self.log_space.tries = 0;
        }
        if !self.wal.is_out_of_space() {
            (self.log_space.is_told, self.log_space.has_begun) = (false, false);
            return;
        }
        if ctx.now < self.log_space.look_at {
            return;
        }
        self.log_space.look_at = ctx.now.plus_ms(LOG_SPACE_RETRY_MS);
        let has_failed = std::mem::take(&mut self.log_space.has_failed);
        let is_under_way = self.checkpoints.is_under_way();
        // One that made none free would not do so the second time either: what fills the log is not
        // whole yet, such as a large operation.
        let wants_one = !is_under_way && self.wal.wants_release();
        let begins = wants_one && !std::mem::replace(&mut self.log_space.has_begun, true);
        if wants_one && !begins {
            self.log_space.is_told = false;
        }
        if !self.log_space.is_told {
            self.lacks_space(ctx, out);
            // Only an open term can raise the alarm.
            self.log_space.is_told = self.is_open();
        }
        if begins {
            return self.checkpoints.want();
        }
        let is_stuck = self.is_stuck();
        if is_under_way && !(has_failed && is_stuck) {
            return;
        }
        // Other members go on meanwhile, so a member of a cluster waits for space.
        self.log_space.tries += u32::from(is_stuck && ctx.is_alone());
        if self.log_space.tries > LOG_SPACE_TRIES {
            out.halt.get_or_insert_with(|| NO_ROOM.to_owned());
            return;
        }
        self.log_space.is_told = false;
        self.wal.retry_space(&mut out.disk);
    }

    /// Whether an entry waits that no segment has room for.
    fn is_stuck(&self) -> bool {
        let is_wanted = self.leadership.as_ref().is_none_or(|one| !one.proposals.is_empty())
            || self.orderer.has_unwritten();
        is_wanted && self.wal.is_idle() && !self.wal.has_free_lane()
    }
}
