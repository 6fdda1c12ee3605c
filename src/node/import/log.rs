//! Where the log of an etcd ends.
//!
//! ```text
//! file    <sequence>-<index>.wal, 16 hex digits each: the first index that may stand in it
//! frame   length u64, little-endian: bytes of the record in the low 56 bits, of its padding in the
//!         three above them; the record, walpb.Record; the padding. After the last one: zeros
//! record  type (2: an entry of raft), checksum, data
//! ```

use prost::Message;

use crate::base::limits::BOLT_PAGE_BYTES_MAX;
use crate::bolt::read::BoltSource;

const ENTRY: i64 = 2;
const LENGTH_BITS: u32 = 56;

#[derive(Clone, PartialEq, Message)]
struct WalRecord {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(bytes = "bytes", tag = "3")]
    data: bytes::Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct RaftEntry {
    #[prost(uint64, tag = "3")]
    index: u64,
}

/// The last entry of a log whose newest file this is, by its name, bytes and length.
///
/// # Errors
/// Why that cannot be told.
pub fn last_entry(name: &str, file: &dyn BoltSource, len: u64) -> Result<u64, String> {
    let first = name.strip_suffix(".wal").and_then(|name| name.split_once('-'));
    let first = first.and_then(|(_, index)| u64::from_str_radix(index, 16).ok());
    let first = first.ok_or("its name is none of a log of etcd")?;
    let damaged = || "it does not end as a log that was closed does".to_owned();
    let (mut last, mut at) = (first.saturating_sub(1), 0);
    while at + 8 <= len {
        let head = file.read(at, 8)?;
        let head = u64::from_le_bytes(head.try_into().map_err(|_| damaged())?);
        if head == 0 {
            break;
        }
        let bytes = head & ((1 << LENGTH_BITS) - 1);
        let padding = (head >> LENGTH_BITS) & 7;
        at += 8;
        if bytes > BOLT_PAGE_BYTES_MAX || bytes + padding > len - at {
            return Err(damaged());
        }
        let record = file.read(at, usize::try_from(bytes).map_err(|_| damaged())?)?;
        let record = WalRecord::decode(&record[..]).map_err(|_| damaged())?;
        if record.kind == ENTRY {
            // An entry that a new leader replaced is followed by those that replaced it.
            last = RaftEntry::decode(record.data).map_err(|_| damaged())?.index;
        }
        at += bytes + padding;
    }
    Ok(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Memory(Vec<u8>);

    impl BoltSource for Memory {
        fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, String> {
            let start = usize::try_from(offset).expect("a short log");
            Ok(self.0[start..start + len].to_vec())
        }
    }

    fn frame(kind: i64, data: Vec<u8>) -> Vec<u8> {
        let record = WalRecord { kind, data: data.into() }.encode_to_vec();
        let padding = (8 - record.len() % 8) % 8;
        let mut head = record.len() as u64;
        if padding > 0 {
            head |= (0x80 | padding as u64) << LENGTH_BITS;
        }
        [&head.to_le_bytes()[..], &record, &vec![0; padding]].concat()
    }

    fn last(name: &str, bytes: &[u8]) -> Result<u64, String> {
        last_entry(name, &Memory(bytes.to_vec()), bytes.len() as u64)
    }

    #[test]
    fn the_last_entry_is_found() {
        let entry = |index| frame(ENTRY, RaftEntry { index }.encode_to_vec());
        let name = "0000000000000001-0000000000000010.wal";
        assert_eq!(last(name, &[0; 64]), Ok(15), "all of it stands in the files before");
        let mut log = [frame(1, vec![1, 2, 3]), entry(16), entry(17), frame(3, vec![])].concat();
        log.resize(log.len() + 100, 0);
        assert_eq!(last(name, &log), Ok(17));
        assert!(last("0.wal", &log).is_err());
        // Lengths that lead out of it, and what is no record.
        log[7] = 0x7f;
        log[6] = 1;
        assert!(last(name, &log).is_err());
        assert!(last(name, &[1, 0, 0, 0, 0, 0, 0, 0, 0xff]).is_err());
    }
}
