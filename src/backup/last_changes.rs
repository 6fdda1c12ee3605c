//! Finds the last change of each key among any number of changes, in bounded memory. A short note
//! of each change goes to a scratch file, which is then read once for each part of the keys.

use std::io::Write;

use bytes::Buf;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::{Scratch, ScratchFile};
use crate::base::record::Record;
use crate::base::{ChangeId, Revision, Sub};

/// Scratch files, each for a part of the keys.
const FILES: usize = 16;
/// Notes that are sorted at a time: 24 MiB.
const NOTES_MAX: usize = if cfg!(test) { 8 } else { 1 << 19 };
const NOTE_BYTES: usize = 36;
/// Bytes that are written and read at a time.
const BUFFER_BYTES: usize = 2_048 * NOTE_BYTES;

/// The hash of a key, the place of a change, and the hash of its version: 0 for a deletion.
type ChangeNote = (u128, ChangeId, u64);

struct NoteFile {
    file: Box<dyn ScratchFile>,
    buffer: Vec<u8>,
    bytes: u64,
}

pub(super) struct LastChanges(Vec<NoteFile>);

fn failed(why: impl std::fmt::Display) -> String {
    format!("cannot use a scratch file: {why}; make room, or name another --scratch-dir")
}

impl LastChanges {
    pub(super) fn new(scratch: &dyn Scratch) -> Result<LastChanges, String> {
        let file = |_| Ok(NoteFile { file: scratch.file(0)?, buffer: Vec::new(), bytes: 0 });
        (0..FILES).map(file).collect::<Result<_, _>>().map(LastChanges)
    }

    pub(super) fn add(&mut self, record: &Record) -> Result<(), String> {
        let (key, (revision, sub)) = (xxh3_128(record.key()), record.at());
        let version = if record.is_tombstone() { 0 } else { xxh3_64(record.kv()) | 1 };
        let part = &mut self.0[key as usize % FILES];
        part.buffer.extend(key.to_le_bytes());
        part.buffer.extend(revision.0.to_le_bytes());
        part.buffer.extend(sub.0.to_le_bytes());
        part.buffer.extend(version.to_le_bytes());
        if part.buffer.len() == BUFFER_BYTES { part.flush() } else { Ok(()) }
    }

    /// Visits the place and the hash of each version that is live at the end.
    pub(super) fn each_live(self, visit: &mut dyn FnMut(ChangeId, u64)) -> Result<(), String> {
        let mut notes: Vec<ChangeNote> = Vec::new();
        for mut part in self.0 {
            part.flush()?;
            // Half of the room is for keys, and half for their further changes.
            let passes = (2 * part.bytes).div_ceil((NOTE_BYTES * NOTES_MAX) as u64);
            for pass in 0..passes {
                part.gather(&mut notes, &|key| (key >> 64) as u64 % passes == pass)?;
                notes.drain(..).filter(|note| note.2 != 0).for_each(|note| visit(note.1, note.2));
            }
        }
        Ok(())
    }
}

impl NoteFile {
    fn flush(&mut self) -> Result<(), String> {
        self.file.write_all(&self.buffer).map_err(failed)?;
        self.bytes += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Adds the last note of each key that is wanted.
    fn gather(
        &self,
        notes: &mut Vec<ChangeNote>,
        is_wanted: &dyn Fn(u128) -> bool,
    ) -> Result<(), String> {
        let keep_last = |notes: &mut Vec<ChangeNote>| {
            notes.sort_unstable_by(|one, other| other.cmp(one));
            notes.dedup_by_key(|note| note.0);
        };
        for at in (0..self.bytes).step_by(BUFFER_BYTES) {
            let len = BUFFER_BYTES.min((self.bytes - at) as usize);
            for mut note in self.file.read(at, len).map_err(failed)?.chunks_exact(NOTE_BYTES) {
                let (key, place) =
                    (note.get_u128_le(), (Revision(note.get_i64_le()), Sub(note.get_u32_le())));
                notes.extend(is_wanted(key).then(|| (key, place, note.get_u64_le())));
                if notes.len() == NOTES_MAX {
                    keep_last(notes);
                }
            }
        }
        keep_last(notes);
        Ok(())
    }
}
