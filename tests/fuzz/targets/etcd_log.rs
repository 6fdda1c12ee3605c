//! A file of etcd's log: each item is one frame.

use ringbolt::base::Term;
use ringbolt::offline::import::EtcdLog;

use super::{Item, input, items};

/// The item is the type and the data of a record, which gets its frame and its checksum.
const FRAMED: u8 = 1;

/// True if the file was read to its end, and fits a store that holds the first entry.
pub fn run(data: &[u8]) -> bool {
    let (mut file, mut checksum) = (Vec::new(), 0);
    for item in items(data) {
        let Some((kind, data)) = item.bytes.split_first().filter(|_| item.has(FRAMED)) else {
            file.extend(item.bytes);
            continue;
        };
        checksum = crc32c::crc32c_append(checksum, data);
        let mut record = vec![1 << 3, kind & 0x7f, 2 << 3];
        prost::encoding::encode_varint(checksum.into(), &mut record);
        record.push(3 << 3 | 2);
        prost::encoding::encode_varint(data.len() as u64, &mut record);
        record.extend(data);
        file.extend((record.len() as u64).to_le_bytes());
        file.extend(record);
    }
    let (mut log, name) = (EtcdLog::new(1), "0000000000000000-0000000000000000.wal");
    let read = log.read(name, (&&file[..], file.len() as u64), true);
    // The reader must not ask for bytes beyond the end.
    assert!(!read.as_ref().is_err_and(|why| why.contains("ends early")));
    read.is_ok() && log.tail(Term(0)).is_ok()
}

/// The log of a restored member: metadata, an entry, a state and a snapshot.
pub fn seeds() -> Vec<Vec<u8>> {
    let records: [&[u8]; 4] =
        [&[1, 8, 7, 16, 9], &[2, 8, 1, 16, 1, 24, 1], &[3, 8, 1, 16, 7, 24, 1], &[5, 8, 1, 16, 1]];
    vec![input(&records.map(|record| Item::new(FRAMED, record)))]
}
