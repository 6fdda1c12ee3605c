//! Reads etcd's write-ahead log.
//!
//! ```text
//! file    <sequence>-<index>.wal, 16 hex digits each: the first index that may stand in it
//! frame   length u64, little-endian: bytes of the record in the low 56 bits, of its padding in the
//!         three above them; the record, walpb.Record; the padding. After the last one: zeros
//! record  type, CRC-32C of the data of all records so far, data
//! ```
//!
//! A crash can tear the last record. It is dropped only if nothing follows it.

use std::ops::Range;

use bytes::{Buf, Bytes};
use prost::Message;
use prost::encoding::decode_varint;

use crate::base::crc::crc32c_append;
use crate::base::limits::{BOLT_PAGE_BYTES_MAX, COUNT_MAX};
use crate::base::log::HardState;
use crate::base::{MemberId, RaftIndex, Term};
use crate::bolt::read::BoltSource;

// The types of records.
const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const STATE: i64 = 3;
/// Carries the checksum over from the file before.
const CHECKSUM: i64 = 4;
const SNAPSHOT: i64 = 5;

const LENGTH_BITS: u32 = 56;
const HEAD_BYTES: u64 = 8;
const SECTOR_BYTES: u64 = 512;
/// Bytes that are read at once to see that they are zeros.
const ZEROS_BYTES: u64 = 64 << 10;
/// Memory of the entries that etcd's store lacks. A log with more is refused.
const TAIL_BYTES_MAX: usize = 1 << 30;
/// What an entry takes of that beside its data: a block of our log.
const ENTRY_COST_BYTES: usize = 4 << 10;

#[derive(Clone, PartialEq, Message)]
struct WalRecord {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    checksum: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

/// The data of each type of record begins with numbers.
///
/// | type | first | second | third |
/// |---|---|---|---|
/// | metadata | member | cluster | |
/// | entry | kind | term | index |
/// | state | term | vote | commit index |
#[derive(Clone, PartialEq, Message)]
struct WalNumbers {
    #[prost(uint64, tag = "1")]
    first: u64,
    #[prost(uint64, tag = "2")]
    second: u64,
    #[prost(uint64, tag = "3")]
    third: u64,
    #[prost(bytes = "bytes", tag = "4")]
    request: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct WalSnapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

/// An entry of etcd's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdEntry {
    /// Its index.
    pub index: RaftIndex,
    /// Its term.
    pub term: Term,
    /// Whether its data is a change of members, and not a request.
    pub changes_members: bool,
    /// Its data.
    pub data: Bytes,
}

/// What raft knows beyond etcd's store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdTail {
    /// The last entry that the store holds.
    pub base: (RaftIndex, Term),
    /// The entries after it.
    pub entries: Vec<EtcdEntry>,
    /// Term, vote and commit index.
    pub hard_state: HardState,
}

/// What may be wrong at the end of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFileState {
    /// Nothing: another file follows.
    Complete,
    /// A crash may have torn its last record.
    Last,
    /// Anything: etcd is writing there.
    Growing,
}

/// What the files say that were read so far.
#[derive(Clone, Debug, Default)]
pub struct EtcdLog {
    /// The member.
    pub member: MemberId,
    /// The ID of its cluster.
    pub cluster: u64,
    /// The index of the last entry.
    pub last: u64,
    /// Of all records. It changes if an etcd runs on the log.
    pub checksum: u32,
    hard_state: HardState,
    /// The indexes of the snapshots that the log names.
    snapshots: Vec<u64>,
    /// The last entry that the store holds, and its term in the log.
    held: u64,
    held_term: Option<Term>,
    /// The entries after it, unless some are missing or they are too many.
    entries: Vec<EtcdEntry>,
    entries_bytes: usize,
    is_incomplete: bool,
    /// A snapshot from the leader has replaced the entries after the store.
    is_overtaken: bool,
    /// The term that the last entry of the store has to have, while etcd runs.
    followed_term: Term,
}

impl EtcdLog {
    /// Beside a store that holds the entries up to `held`.
    #[must_use]
    pub fn new(held: u64) -> EtcdLog {
        EtcdLog { held, ..EtcdLog::default() }
    }

    /// For `take_committed`, after a raft snapshot or from the beginning.
    #[must_use]
    pub fn after((index, term): (RaftIndex, Term)) -> EtcdLog {
        EtcdLog { followed_term: term, ..EtcdLog::new(index.0) }
    }

    /// How many files at the start of a sorted list need not be read.
    ///
    /// # Errors
    /// A name is none of a log, or a file is missing.
    pub fn unneeded(&self, names: &[&str]) -> Result<usize, String> {
        let numbers = names.iter().map(|name| numbers_of(name).ok_or(*name));
        let numbers = numbers.collect::<Result<Vec<_>, _>>();
        let numbers = numbers.map_err(|name| format!("{name} is no name of a log of etcd"))?;
        let start = numbers.iter().rposition(|(_, first)| *first <= self.held).unwrap_or(0);
        let follows = |pair: &[(u64, u64)]| pair[0].0.checked_add(1) == Some(pair[1].0);
        match numbers[start..].windows(2).position(|pair| !follows(pair)) {
            Some(at) => Err(format!("the file after {} is missing", names[start + at])),
            None => Ok(start),
        }
    }

    /// Reads the next file, by its name, bytes and length.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn read(
        &mut self,
        name: &str,
        (file, len): (&dyn BoltSource, u64),
        is_last: bool,
    ) -> Result<(), String> {
        let (_, first) = numbers_of(name).ok_or("its name is none of a log of etcd")?;
        self.last = first.saturating_sub(1);
        let state = if is_last { LogFileState::Last } else { LogFileState::Complete };
        self.read_on((file, len), 0..u64::MAX, state).map(drop)
    }

    /// Reads the records that begin in a span of a file. Returns the offset after them.
    ///
    /// # Errors
    /// What is wrong with the file.
    pub fn read_on(
        &mut self,
        (file, len): (&dyn BoltSource, u64),
        Range { start: mut at, end }: Range<u64>,
        state: LogFileState,
    ) -> Result<u64, String> {
        let is_growing = state == LogFileState::Growing;
        while at < end {
            let frame = match WalFrame::read(file, at, len) {
                Ok(Some(frame)) => frame,
                _ if is_growing => break,
                ended => return ended.and_then(|_| expect_zeros(file, at, len)).map(|()| at),
            };
            match WalRecord::decode(frame.record.clone()).ok().filter(|it| self.follows(it)) {
                Some(record) if frame.end <= len => self.take(record).ok_or_else(|| damaged(at))?,
                _ if is_growing => break,
                _ if state == LogFileState::Last && frame.is_torn(at, len) => {
                    return expect_zeros(file, frame.end, len)
                        .map(|()| at)
                        .map_err(|_| damaged(at));
                }
                _ => return Err(damaged(at)),
            }
            at = frame.end;
        }
        Ok(at)
    }

    fn follows(&self, record: &WalRecord) -> bool {
        match record.kind {
            CHECKSUM => [0, record.checksum].contains(&self.checksum),
            _ => crc32c_append(self.checksum, &record.data) == record.checksum,
        }
    }

    /// `None`: no etcd writes such a record.
    fn take(&mut self, WalRecord { kind, checksum, data }: WalRecord) -> Option<()> {
        self.checksum = checksum;
        let numbers = || WalNumbers::decode(data.clone()).ok();
        let count = |number: u64| Some(number).filter(|number| *number <= COUNT_MAX);
        match kind {
            METADATA => {
                let WalNumbers { first, second, .. } = numbers()?;
                (self.member, self.cluster) = (MemberId(first), second);
            }
            ENTRY => {
                let WalNumbers { first, second, third, request } = numbers()?;
                let (index, term) = (RaftIndex(count(third)?), Term(count(second)?));
                self.add(EtcdEntry { index, term, changes_members: first != 0, data: request });
            }
            STATE => {
                let WalNumbers { first, second: vote, third, .. } = numbers()?;
                let (term, commit) = (Term(count(first)?), RaftIndex(count(third)?));
                self.hard_state = HardState { term, vote, commit };
            }
            SNAPSHOT => {
                let WalSnapshot { index, term } = WalSnapshot::decode(data.clone()).ok()?;
                self.snapshots.push(index);
                if let Some(place) = index.checked_sub(self.held).and_then(|it| it.checked_sub(1)) {
                    let entry = usize::try_from(place).ok().and_then(|at| self.entries.get(at));
                    self.is_overtaken |= entry.is_none_or(|entry| entry.term.0 != term);
                }
                // A snapshot from the leader replaces a log that it contradicts.
                if index == self.held && self.held_term != Some(Term(term)) {
                    self.restart(Some(Term(count(term)?)));
                }
            }
            CHECKSUM => {}
            _ => return None,
        }
        Some(())
    }

    /// An entry replaces all from its index on.
    fn add(&mut self, entry: EtcdEntry) {
        self.last = entry.index.0;
        let Some(place) = entry.index.0.checked_sub(self.held).and_then(|it| it.checked_sub(1))
        else {
            return self.restart((entry.index.0 == self.held).then_some(entry.term));
        };
        self.is_incomplete = place > self.entries.len() as u64;
        if !self.is_incomplete {
            let replaced = self.entries.drain(place as usize..);
            self.entries_bytes -= replaced.map(|it| cost(&it)).sum::<usize>();
            self.is_incomplete = self.entries_bytes > TAIL_BYTES_MAX;
        }
        if !self.is_incomplete {
            self.entries_bytes += cost(&entry);
            self.entries.push(entry);
        }
    }

    fn restart(&mut self, held_term: Option<Term>) {
        (self.entries, self.entries_bytes) = (Vec::new(), 0);
        (self.held_term, self.is_incomplete) = (held_term, false);
    }

    /// Whether the log is as `etcdutl snapshot restore` has left it, beside a store that holds the
    /// entries up to `held`. The first election of an etcd would have ended term 1.
    #[must_use]
    pub fn is_restored(&self, held: u64) -> bool {
        let ends_there = self.snapshots.last() == Some(&held) && self.last == held;
        self.hard_state.term == Term(1) && held > 0 && ends_there
    }

    /// The index of a committed snapshot that is newer than the store. The member has received it,
    /// and was stopped before it took it.
    #[must_use]
    pub fn newer_snapshot(&self) -> Option<u64> {
        let is_newer = |index: &u64| *index > self.held && *index <= self.hard_state.commit.0;
        self.snapshots.iter().copied().filter(is_newer).max()
    }

    /// Begins to follow an etcd that runs, after a snapshot whose last entry has this term.
    ///
    /// # Errors
    /// The snapshot does not say where it ends.
    pub fn follow(&mut self, term: Term) -> Result<EtcdTail, &'static str> {
        self.followed_term = term;
        EtcdLog::new(self.held).tail(term)
    }

    /// Takes the entries that are committed. They count as held from then on.
    ///
    /// # Errors
    /// The log does not continue what was taken.
    pub fn take_committed(&mut self) -> Result<(Vec<EtcdEntry>, HardState), &'static str> {
        let committed = self.hard_state.commit.0.saturating_sub(self.held);
        let is_forked = self.held_term.is_some_and(|term| term != self.followed_term);
        if self.is_overtaken || committed > 0 && (self.is_incomplete || is_forked) {
            return Err("its log has a gap, as after a snapshot from the leader");
        }
        let count = usize::try_from(committed).unwrap_or(usize::MAX).min(self.entries.len());
        let taken: Vec<EtcdEntry> = self.entries.drain(..count).collect();
        self.entries_bytes -= taken.iter().map(cost).sum::<usize>();
        if let Some(last) = taken.last() {
            (self.held, self.held_term, self.followed_term) =
                (last.index.0, Some(last.term), last.term);
        }
        self.snapshots.clear();
        Ok((taken, self.hard_state))
    }

    /// The entries that were not taken.
    #[must_use]
    pub fn uncommitted(&self) -> &[EtcdEntry] {
        &self.entries
    }

    /// What was not taken of the log of an etcd that has stopped. Its store ends at `applied`.
    ///
    /// # Errors
    /// As [`EtcdLog::tail`], or the store has more than the log.
    pub fn rest(self, applied: u64) -> Result<EtcdTail, &'static str> {
        let term = self.followed_term;
        match self.is_overtaken || applied > self.held + self.entries.len() as u64 {
            true => Err("its store is ahead of its log"),
            false => self.tail(term),
        }
    }

    /// What follows the store. `term` is that of the store's last entry, or 0 if it does not say.
    ///
    /// # Errors
    /// The log does not fit the store, or contradicts itself.
    pub fn tail(mut self, term: Term) -> Result<EtcdTail, &'static str> {
        let term = Some(term).filter(|term| (1..=COUNT_MAX).contains(&term.0)).or(self.held_term);
        let term = term.filter(|_| (1..=COUNT_MAX).contains(&self.held));
        let term = term.ok_or("its store does not say which entries it holds")?;
        // etcd applies before it writes, so the log may end with entries that can never commit.
        if self.held_term.is_some_and(|logged| logged != term) {
            self.restart(None);
        }
        if self.is_incomplete {
            return Err("its log lacks entries after the store, or has more than 1 GiB of them");
        }
        let terms = [term].into_iter().chain(self.entries.iter().map(|entry| entry.term));
        let last = self.entries.last().map_or((self.held, term), |it| (it.index.0, it.term));
        let mut hard_state = self.hard_state;
        if !terms.is_sorted() || hard_state.commit.0 > last.0 {
            return Err("its log contradicts itself");
        }
        hard_state.commit = hard_state.commit.max(RaftIndex(self.held));
        if hard_state.term < last.1 {
            (hard_state.term, hard_state.vote) = (last.1, 0);
        }
        Ok(EtcdTail { base: (RaftIndex(self.held), term), entries: self.entries, hard_state })
    }
}

/// What an entry takes of `TAIL_BYTES_MAX`.
fn cost(entry: &EtcdEntry) -> usize {
    ENTRY_COST_BYTES + entry.data.len()
}

/// The sequence number and the first index in the name of a file.
fn numbers_of(name: &str) -> Option<(u64, u64)> {
    let (sequence, first) = name.strip_suffix(".wal")?.split_once('-')?;
    Some((u64::from_str_radix(sequence, 16).ok()?, u64::from_str_radix(first, 16).ok()?))
}

struct WalFrame {
    /// As much of it as the file has.
    record: Bytes,
    record_len: u64,
    /// The offset of the next frame.
    end: u64,
}

impl WalFrame {
    /// `None` at the end.
    fn read(file: &dyn BoltSource, at: u64, len: u64) -> Result<Option<WalFrame>, String> {
        let Some(left) = len.checked_sub(at + HEAD_BYTES) else { return Ok(None) };
        let head = file.read(at, HEAD_BYTES as usize).map_err(|why| why.to_string())?;
        let head = u64::from_le_bytes(head.try_into().map_err(|_| damaged(at))?);
        if head == 0 {
            return Ok(None);
        }
        let (record_len, padding) = (head & ((1 << LENGTH_BITS) - 1), (head >> LENGTH_BITS) & 7);
        if record_len > BOLT_PAGE_BYTES_MAX {
            return Err(damaged(at));
        }
        let record = file.read(at + HEAD_BYTES, record_len.min(left) as usize);
        let record = record.map_err(|why| why.to_string())?.into();
        Ok(Some(WalFrame { record, record_len, end: at + HEAD_BYTES + record_len + padding }))
    }

    /// Whether a part of it was never written: a sector of zeros, or what is beyond the file.
    fn is_torn(&self, at: u64, len: u64) -> bool {
        let to_sector = (at + HEAD_BYTES).wrapping_neg() % SECTOR_BYTES;
        let (first, rest) = self.record.split_at(self.record.len().min(to_sector as usize));
        let mut sectors = [first].into_iter().chain(rest.chunks(SECTOR_BYTES as usize));
        let has_hole = sectors.any(|it| !it.is_empty() && it.iter().all(|byte| *byte == 0));
        // A damaged length can reach the zeros after the log too.
        (has_hole || self.end > len) && self.stated_len().is_none_or(|it| it == self.record_len)
    }

    /// The length of the record by its own fields, if they are there.
    fn stated_len(&self) -> Option<u64> {
        let mut rest = &self.record[..];
        let mut field = |key: u8| {
            let is_there = rest.try_get_u8().ok()? == key;
            decode_varint(&mut rest).ok().filter(|_| is_there)
        };
        let data_len = field(1 << 3).and(field(2 << 3)).and(field(3 << 3 | 2))?;
        Some(data_len.saturating_add((self.record.len() - rest.len()) as u64))
    }
}

fn expect_zeros(file: &dyn BoltSource, from: u64, len: u64) -> Result<(), String> {
    let zeros = vec![0; ZEROS_BYTES.min(len) as usize];
    for at in (from..len).step_by(ZEROS_BYTES as usize) {
        let bytes = file.read(at, ZEROS_BYTES.min(len - at) as usize);
        if !zeros.starts_with(&bytes.map_err(|why| why.to_string())?) {
            return Err(damaged(from));
        }
    }
    Ok(())
}

fn damaged(at: u64) -> String {
    format!("its record at byte {at} is damaged or of an unknown kind")
}

#[cfg(test)]
mod tests;
