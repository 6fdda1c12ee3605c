//! A log that finds no space for its next segment.
//!
//! It goes on within the segments that it has. The alarm refuses what would add to the store, and a
//! checkpoint makes the segments free to be used again. While that is under way the log looks for
//! no space itself, since it could take what the pages need.

use super::log::MemberLog;
use crate::base::Tick;
use crate::base::limits::LOG_SPACE_RETRY_MS;
use crate::node::{Outbox, StepContext, Stop};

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

    /// A shard's checkpoint found no space. The shard tries again.
    pub(super) fn checkpoint_failed(&mut self) {
        self.has_failed = true;
    }

    /// Looks for room in the log if there is none ahead. True if the want of space has to be told.
    /// Ends a lone member if there is no room to be had and a write needs it.
    ///
    /// `is_wanted`: an entry is about to be written. `is_open`: this member can raise the alarm.
    pub(super) fn poll(
        &mut self,
        ctx: &StepContext,
        log: &mut MemberLog,
        is_wanted: bool,
        is_open: bool,
        out: &mut Outbox,
    ) -> bool {
        if self.tries > 0 && log.wal.has_free_lane() {
            self.tries = 0;
        }
        if !log.wal.is_out_of_space() {
            (self.is_told, self.has_begun) = (false, false);
            return false;
        }
        if ctx.now < self.look_at {
            return false;
        }
        self.look_at = ctx.now.plus_ms(LOG_SPACE_RETRY_MS);
        let has_failed = std::mem::take(&mut self.has_failed);
        let is_under_way = log.checkpoints.is_under_way();
        // One that made none free would not do so the second time either: what fills the log is not
        // whole yet, such as a large operation.
        let wants_one = !is_under_way && log.wal.wants_release();
        let begins = wants_one && !std::mem::replace(&mut self.has_begun, true);
        let tells = !self.is_told || wants_one && !begins;
        self.is_told = is_open || !tells;
        if begins {
            log.checkpoints.want();
            return tells;
        }
        let is_wanted = is_wanted || log.orderer.has_unwritten();
        let is_stuck = is_wanted && log.wal.is_idle() && !log.wal.has_free_lane();
        if is_under_way && !(has_failed && is_stuck) {
            return tells;
        }
        // Other members go on meanwhile, so a member of a cluster waits for space.
        self.tries += u32::from(is_stuck && ctx.is_alone());
        if self.tries > LOG_SPACE_TRIES {
            out.stop(Stop::Fault(NO_ROOM.to_owned()));
        } else {
            self.is_told = false;
            log.wal.retry_space(&mut out.disk);
        }
        tells
    }
}
