//! Writes translated entries to a new log.

use std::collections::VecDeque;

use super::TranslatedLog;
use crate::base::Tick;
use crate::base::log::Entry;
use crate::shard::disk::DiskFault;
use crate::shard::wal::{Layout, LogOp, Recovered, Wal};

/// A new log, and how many entries it has.
#[derive(Debug)]
pub struct LogWriter {
    wal: Wal,
    ops: Vec<LogOp>,
    written: usize,
}

impl LogWriter {
    /// Begins in an empty folder.
    #[must_use]
    pub fn open(layout: Layout, empty: &Recovered) -> LogWriter {
        let mut ops = Vec::new();
        LogWriter { wal: Wal::open(layout, empty, Tick(0), &mut ops), ops, written: 0 }
    }

    /// Writes the entries that are new, and the vote. `carry_out` does one operation to its end.
    ///
    /// # Errors
    /// What the disk has said.
    pub fn write(
        &mut self,
        log: &TranslatedLog,
        carry_out: &mut dyn FnMut(LogOp) -> Result<(), DiskFault>,
    ) -> Result<(), DiskFault> {
        let LogWriter { wal, ops, written } = self;
        let mut entries: VecDeque<Entry> = log.entries[*written..].iter().cloned().collect();
        let (now, hard_state, mut is_stamped) = (Tick(0), Some(log.hard_state), false);
        *written = log.entries.len();
        loop {
            while let Some(op) = ops.pop() {
                let token = op.token;
                carry_out(op)?;
                wal.on_done(token, Ok(()), ops).map_err(|fault| fault.cause)?;
            }
            if is_stamped {
                return Ok(());
            }
            // A large entry waits for the operations that make its segment.
            if !wal.make_room(entries.front(), ops) {
                assert!(!ops.is_empty(), "a new log has no free lane and nothing to wait for");
                continue;
            }
            is_stamped = entries.is_empty();
            match is_stamped {
                true => wal.stamp(now, hard_state, ops),
                false => wal.append(now, &mut entries, hard_state, ops),
            }
        }
    }
}
