//! A bolt file into an etcd's buckets, and into a store.
//!
//! ```text
//! item        pages from where the one before ends, zeros after it; flags: mend 1 the number and
//!             length in the header, 2 the checksum of a meta page and the length of the file
//! ```

use std::cell::Cell;
use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message;
use ringbolt::base::MemberId;
use ringbolt::base::limits::BOLT_PASSES_MAX;
use ringbolt::bolt::layout::{
    BucketHeader, ELEMENT_BYTES, LeafElement, Meta, NO_FREELIST, PAGE_BYTES, PAGE_HEADER_BYTES,
    PageHeader, PageKind,
};
use ringbolt::bolt::read::{BoltError, BoltSource};
use ringbolt::node::{Input, Ownership};
use ringbolt::offline::import::{EtcdFile, EtcdSnap, Import, status};
use ringbolt::offline::store::{Memory, OfflineWork};
use ringbolt::shard::pages::PageAction;
use ringbolt::shard::reshard::Side;
use ringbolt::wire::mvccpb::KeyValue;

use super::{Item, input, items, put_number};

const HEADER: u8 = 1;
const META: u8 = 2;

/// Steps of an import of a file that is as short as an input.
const STEPS_MAX: usize = 100_000;

/// Its bytes, and how many were read.
struct File(Vec<u8>, Cell<u64>);

impl BoltSource for &File {
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, BoltError> {
        self.1.set(self.1.get() + len as u64);
        let start = usize::try_from(offset).expect("an offset within the file");
        Ok(self.0.get(start..start + len).expect("bytes within the file").to_vec())
    }
}

fn file_of(items: &[Item]) -> File {
    let lengths = items.iter().map(|item| item.bytes.len().div_ceil(PAGE_BYTES).max(1));
    let total: usize = lengths.sum();
    let mut file: Vec<u8> = Vec::new();
    for item in items {
        let mut bytes = item.bytes.clone();
        bytes.resize(bytes.len().div_ceil(PAGE_BYTES).max(1) * PAGE_BYTES, 0);
        let pages = (bytes.len() / PAGE_BYTES) as u32;
        if item.has(HEADER) {
            put_number(&mut bytes, 0, &((file.len() / PAGE_BYTES) as u64).to_le_bytes());
            put_number(&mut bytes, 12, &(pages - 1).to_le_bytes());
        }
        if item.has(META) {
            let field = |at| item.number(PAGE_HEADER_BYTES + at, 8);
            let root = BucketHeader { root: field(16), sequence: field(24) };
            let (pages, transaction, freelist) = (total as u64, field(48), field(32));
            let meta = Meta { page_bytes: PAGE_BYTES as u32, root, freelist, pages, transaction };
            put_number(&mut bytes, PAGE_HEADER_BYTES, &meta.encode());
        }
        file.extend(bytes);
    }
    File(file, Cell::new(0))
}

/// Runs it. However its pages name each other, they are read a few times at most.
pub fn run(data: &[u8]) -> bool {
    let file = file_of(&items(data));
    let is_taken = take(&file);
    let most = (BOLT_PASSES_MAX + 1) * file.0.len().max(PAGE_BYTES) as u64;
    assert!(file.1.get() <= most, "{} bytes read of {}", file.1.get(), file.0.len());
    is_taken
}

fn take(file: &File) -> bool {
    let open = || EtcdFile::open(file, file.0.len() as u64);
    let opened = match open() {
        Ok(opened) => opened,
        Err(unfit) => {
            assert!(unfit.to_string().len() > 15);
            return false;
        }
    };
    let told = status(&opened);
    drop(
        opened.members().and_then(|members| opened.obstacle(&members, &EtcdSnap::default(), None)),
    );
    let (data_dir, store) = (5, 5);
    let whose = Ownership {
        data_dir,
        store,
        cluster: 6,
        member: MemberId(7),
        shards: 2,
        hash_seed: 8,
        is_used: false,
    };
    let memory = Memory { cache_bytes: 16 << 20, memtable_bytes: 1 << 40 };
    let Ok(mut import) = Import::new(opened, &whose, memory, None) else { return false };
    let (mut inputs, mut out) = (VecDeque::new(), Vec::new());
    for _ in 0..STEPS_MAX {
        if let Err(unfit) = import.step(&mut inputs, &mut out) {
            assert!(unfit.to_string().len() > 15);
            return false;
        }
        if import.is_done() {
            // Buckets that etcd does not know may be damaged and are not taken over.
            if let Ok(told) = told {
                let imported = import.imported();
                assert!(imported.revision >= told.revision && imported.keys <= told.keys);
            }
            return true;
        }
        for op in out.drain(..) {
            assert!(!matches!(op.op.action, PageAction::Read { .. }), "nothing was written before");
            inputs.push_back((Side::New, Input::PageDone(op.shard, op.op.token, Ok(()))));
        }
    }
    panic!("an import that never ends");
}

type Entry = (Vec<u8>, Vec<u8>);

fn leaf(entries: &[Entry], is_bucket: bool) -> Vec<u8> {
    let count = entries.len() as u16;
    let header = PageHeader { id: 0, kind: PageKind::Leaf, count, overflow: 0 };
    let (mut out, mut tail) = (header.encode().to_vec(), Vec::new());
    for (at, (key, value)) in entries.iter().enumerate() {
        let position = ((entries.len() - at) * ELEMENT_BYTES + tail.len()) as u32;
        let (key_len, value_len) = (key.len() as u32, value.len() as u32);
        out.extend(LeafElement { is_bucket, position, key_len, value_len }.encode());
        tail.extend_from_slice(key);
        tail.extend_from_slice(value);
    }
    out.extend(tail);
    out
}

fn version(revision: u8, create: u8, version: i64) -> Entry {
    let mut at = vec![0; 17];
    (at[7], at[8]) = (revision, b'_');
    let (create_revision, mod_revision) = (create.into(), revision.into());
    let (key, value) = (Bytes::from(vec![b'k', create]), Bytes::from_static(b"value"));
    let kv = KeyValue { key, create_revision, mod_revision, version, value, lease: 9 };
    (at, kv.encode_to_vec())
}

/// A file of a few versions, a deletion, a lease and an alarm.
pub fn seeds() -> Vec<Vec<u8>> {
    let mut gone = version(7, 3, 0);
    gone.0.push(b't');
    gone.1 = KeyValue { key: Bytes::from_static(b"k\x03"), ..KeyValue::default() }.encode_to_vec();
    let keys = [version(3, 3, 1), version(4, 2, 5), version(5, 2, 6), version(6, 3, 2), gone];
    let lease = (9_u64.to_be_bytes().to_vec(), vec![8, 9, 16, 60]);
    let alarm = (vec![8, 7, 16, 1], vec![]);
    let compact = (b"finishedCompactRev".to_vec(), version(4, 4, 1).0);
    let buckets: [(&str, &[Entry]); 4] =
        [("alarm", &[alarm]), ("key", &keys), ("lease", &[lease]), ("meta", &[compact])];
    let heads = (3_u64..).zip(&buckets).map(|(root, (name, _))| {
        (name.as_bytes().to_vec(), BucketHeader { root, sequence: 0 }.encode().to_vec())
    });
    let mut all = Vec::new();
    for transaction in [4, 5] {
        let header = PageHeader { id: 0, kind: PageKind::Meta, count: 0, overflow: 0 }.encode();
        let (page_bytes, root) = (PAGE_BYTES as u32, BucketHeader { root: 2, sequence: 0 });
        let meta = Meta { page_bytes, root, freelist: NO_FREELIST, pages: 7, transaction };
        all.push(Item::new(HEADER | META, [&header[..], &meta.encode()].concat()));
    }
    all.push(Item::new(HEADER, leaf(&heads.collect::<Vec<_>>(), true)));
    all.extend(buckets.iter().map(|(_, entries)| Item::new(HEADER, leaf(entries, false))));
    vec![input(&all)]
}
