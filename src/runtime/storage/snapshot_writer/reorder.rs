//! The large values of a snapshot, which come while its file is made.
//!
//! They come checkpoint by checkpoint, so nearly in the order of their revisions. Each waits here
//! for its turn. What memory does not hold waits in the scratch file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;

use super::runs::{RunFile, RunMerge, entry_of};
use crate::base::ChangeId;
use crate::base::record::Record;

pub(super) struct ReorderBuffer {
    kept: BTreeMap<ChangeId, Record>,
    kept_bytes: usize,
    /// It asks for so many bytes, and takes those of one run more.
    window_bytes: usize,
    run_bytes: usize,
    spilled: RunMerge,
}

impl ReorderBuffer {
    pub(super) fn new(window_bytes: usize, run_bytes: usize) -> ReorderBuffer {
        let (kept, spilled) = Default::default();
        ReorderBuffer { kept, kept_bytes: 0, window_bytes, run_bytes, spilled }
    }

    pub(super) fn resize(&mut self, window_bytes: usize, run_bytes: usize) {
        (self.window_bytes, self.run_bytes) = (window_bytes, run_bytes);
    }

    pub(super) fn has_room(&self) -> bool {
        self.kept_bytes < self.window_bytes
    }

    /// Takes a record. True if that wrote to the file.
    pub(super) fn add(&mut self, record: Record, scratch: &mut RunFile) -> io::Result<bool> {
        self.kept_bytes += record.log().len();
        self.kept.insert(record.at(), record);
        if self.kept_bytes < self.window_bytes + self.run_bytes {
            return Ok(false);
        }
        let mut latest = Vec::new();
        while self.kept_bytes > self.window_bytes
            && let Some((_, record)) = self.kept.pop_last()
        {
            self.kept_bytes -= record.log().len();
            latest.push(record);
        }
        let run = scratch.append(latest.iter().rev().map(entry_of))?;
        self.spilled.add(&scratch.file, run).map(|()| true)
    }

    /// Hands the value of the oldest version to `write`. False if that has not come yet.
    pub(super) fn take(
        &mut self,
        at: ChangeId,
        file: &File,
        write: impl FnOnce(&[u8]),
    ) -> io::Result<bool> {
        if let Some(record) = self.kept.remove(&at) {
            self.kept_bytes -= record.log().len();
            write(record.hashed_value());
            return Ok(true);
        }
        if self.spilled.first().is_none_or(|(head, _)| head.at != at) {
            return Ok(false);
        }
        write(&self.spilled.next(file)?);
        Ok(true)
    }
}
