//! What the newest file of an etcd's log says.
//!
//! ```text
//! file    <sequence>-<index>.wal, 16 hex digits each: the first index that may stand in it
//! frame   length u64, little-endian: bytes of the record in the low 56 bits, of its padding in the
//!         three above them; the record, walpb.Record; the padding. After the last one: zeros
//! record  type, CRC-32C of the data of all records so far, data
//! ```

use bytes::Bytes;
use prost::Message;

use crate::base::MemberId;
use crate::base::limits::BOLT_PAGE_BYTES_MAX;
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
}

#[derive(Clone, PartialEq, Message)]
struct WalSnapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
}

/// Whose log it is, and where it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdLog {
    /// The member.
    pub member: MemberId,
    /// The ID of its cluster.
    pub cluster: u64,
    /// The index of the last entry.
    pub last: u64,
    /// The term of the last state; 0 if the file has none.
    term: u64,
    /// The index of the last snapshot; 0 if the file has none.
    snapshot: u64,
}

impl EtcdLog {
    /// Reads the newest file of a log, by its name, bytes and length.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn read(name: &str, file: &dyn BoltSource, len: u64) -> Result<EtcdLog, String> {
        let first = name.strip_suffix(".wal").and_then(|name| name.split_once('-'));
        let first = first.and_then(|(_, index)| u64::from_str_radix(index, 16).ok());
        let last = first.ok_or("its name is none of a log of etcd")?.saturating_sub(1);
        let mut log = EtcdLog { member: MemberId(0), cluster: 0, last, term: 0, snapshot: 0 };
        let (mut at, mut checksum) = (0, 0);
        while let Some((record, next)) = record_at(file, at, len)? {
            checksum = match record.kind {
                CHECKSUM => record.checksum,
                _ => crc32c::crc32c_append(checksum, &record.data),
            };
            if checksum != record.checksum || log.take(record).is_none() {
                return Err(damaged(at));
            }
            at = next;
        }
        Ok(log)
    }

    /// `None`: no etcd writes such a record.
    fn take(&mut self, WalRecord { kind, data, .. }: WalRecord) -> Option<()> {
        let numbers = || WalNumbers::decode(&data[..]).ok();
        match kind {
            METADATA => {
                let WalNumbers { first, second, .. } = numbers()?;
                (self.member, self.cluster) = (MemberId(first), second);
            }
            // An entry that a new leader replaced is followed by those that replaced it.
            ENTRY => self.last = numbers()?.third,
            STATE => self.term = numbers()?.first,
            SNAPSHOT => self.snapshot = WalSnapshot::decode(&data[..]).ok()?.index,
            CHECKSUM => {}
            _ => return None,
        }
        Some(())
    }

    /// Whether the log is as `etcdutl snapshot restore` has left it, beside a store that holds the
    /// entries up to `held`. The first election of an etcd would have ended term 1.
    #[must_use]
    pub fn is_restored(&self, held: u64) -> bool {
        self.term == 1 && held > 0 && self.snapshot == held && self.last == held
    }
}

/// The record at an offset, and the offset of the next one. `None` at the end.
fn record_at(file: &dyn BoltSource, at: u64, len: u64) -> Result<Option<(WalRecord, u64)>, String> {
    let Some(left) = len.checked_sub(at + HEAD_BYTES) else { return Ok(None) };
    let head = file.read(at, HEAD_BYTES as usize)?;
    let head = u64::from_le_bytes(head.try_into().map_err(|_| damaged(at))?);
    if head == 0 {
        return Ok(None);
    }
    let (bytes, padding) = (head & ((1 << LENGTH_BITS) - 1), (head >> LENGTH_BITS) & 7);
    if bytes > BOLT_PAGE_BYTES_MAX || bytes + padding > left {
        return Err(damaged(at));
    }
    let record = file.read(at + HEAD_BYTES, usize::try_from(bytes).map_err(|_| damaged(at))?)?;
    let record = WalRecord::decode(Bytes::from(record)).map_err(|_| damaged(at))?;
    Ok(Some((record, at + HEAD_BYTES + bytes + padding)))
}

fn damaged(at: u64) -> String {
    format!("its record at byte {at} is torn, damaged or of an unknown kind")
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = "0000000000000000-0000000000000000.wal";

    struct Memory(Vec<u8>);

    impl BoltSource for Memory {
        fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, String> {
            let start = usize::try_from(offset).expect("a short log");
            Ok(self.0[start..start + len].to_vec())
        }
    }

    fn file(records: &[(i64, [u64; 3])]) -> Vec<u8> {
        let (mut bytes, mut checksum) = (Vec::new(), 0);
        for &(kind, [first, second, third]) in records {
            let data = Bytes::from(WalNumbers { first, second, third }.encode_to_vec());
            checksum = crc32c::crc32c_append(checksum, &data);
            let record = WalRecord { kind, checksum, data }.encode_to_vec();
            let padding = record.len().next_multiple_of(8) - record.len();
            let flags = if padding > 0 { 0x80 | padding as u64 } else { 0 };
            bytes.extend((record.len() as u64 | flags << LENGTH_BITS).to_le_bytes());
            bytes.extend(record.into_iter().chain(vec![0; padding]));
        }
        [bytes, vec![0; 100]].concat()
    }

    fn read(name: &str, bytes: &[u8]) -> Result<EtcdLog, String> {
        EtcdLog::read(name, &Memory(bytes.to_vec()), bytes.len() as u64)
    }

    #[test]
    fn the_last_entry_is_found() {
        let name = "0000000000000001-0000000000000010.wal";
        let last = |bytes: &[u8]| read(name, bytes).map(|log| log.last);
        assert_eq!(last(&[0; 64]), Ok(15), "all of it stands in the files before");
        let log = file(&[(ENTRY, [0, 2, 17]), (ENTRY, [0, 3, 16]), (STATE, [3, 1, 15])]);
        assert_eq!(last(&log), Ok(16));
        assert!(read("0.wal", &log).is_err() && last(&file(&[(6, [1; 3])])).is_err());
        // The length of the first record, and a byte of its data.
        for at in [6, 19] {
            let mut log = log.clone();
            log[at] ^= 1;
            assert!(last(&log).is_err(), "{at}");
        }
    }

    #[test]
    fn only_a_log_that_ends_with_its_first_snapshot_is_restored() {
        let restored =
            [(METADATA, [7, 8, 0]), (ENTRY, [1, 1, 1]), (STATE, [1, 7, 1]), (SNAPSHOT, [1, 1, 0])];
        let log = read(FIRST, &file(&restored)).expect("a log");
        assert_eq!((log.member, log.cluster), (MemberId(7), 8));
        assert!(log.is_restored(1) && !log.is_restored(2));
        let founded = &restored[..3];
        let elected = [&restored[..], &[(STATE, [2, 7, 1])]].concat();
        let written = [&restored[..], &[(ENTRY, [0, 1, 2])]].concat();
        for records in [founded, &elected, &written] {
            assert!(!read(FIRST, &file(records)).expect("a log").is_restored(1));
        }
    }
}
