use std::cell::Cell;

use super::*;
use crate::base::prng::Prng;
use crate::bolt::layout::{NO_FREELIST, PAGE_BYTES};

/// A file in memory.
#[derive(Debug)]
pub(crate) struct Memory {
    pub(crate) bytes: Vec<u8>,
    reads: Cell<usize>,
    bytes_read: Cell<usize>,
}

impl BoltSource for &Memory {
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, BoltError> {
        self.reads.set(self.reads.get() + 1);
        self.bytes_read.set(self.bytes_read.get() + len);
        let start = usize::try_from(offset).expect("a small file");
        Ok(self.bytes[start..start + len].to_vec())
    }
}

type Pair<'a> = (&'a [u8], &'a [u8]);

/// A page of these elements: leaf elements if there is no child.
fn page(id: u64, pairs: &[(Pair<'_>, Option<u64>, bool)]) -> Vec<u8> {
    let is_leaf = pairs.iter().all(|(_, child, _)| child.is_none());
    let kind = if is_leaf { PageKind::Leaf } else { PageKind::Branch };
    let heap = PAGE_HEADER_BYTES + pairs.len() * ELEMENT_BYTES;
    let bytes: usize = pairs.iter().map(|((key, value), ..)| key.len() + value.len()).sum();
    let overflow = ((heap + bytes).div_ceil(PAGE_BYTES) - 1) as u32;
    let header = PageHeader { id, kind, count: pairs.len() as u16, overflow };
    let (mut out, mut tail) = (header.encode().to_vec(), Vec::new());
    for (at, ((key, value), child, is_bucket)) in pairs.iter().enumerate() {
        let position = (heap + tail.len() - PAGE_HEADER_BYTES - at * ELEMENT_BYTES) as u32;
        let (key_len, value_len) = (key.len() as u32, value.len() as u32);
        out.extend(match child {
            None => {
                let is_bucket = *is_bucket;
                LeafElement { is_bucket, position, key_len, value_len }.encode()
            }
            Some(child) => BranchElement { position, key_len, child: *child }.encode(),
        });
        tail.extend_from_slice(key);
        tail.extend_from_slice(value);
    }
    out.extend(tail);
    out
}

fn leaf<'a>(key: &'a [u8], value: &'a [u8]) -> (Pair<'a>, Option<u64>, bool) {
    ((key, value), None, false)
}

fn file(root: u64, pages: u64, parts: &[(u64, Vec<u8>)]) -> Memory {
    let mut bytes = vec![0; pages as usize * PAGE_BYTES];
    for transaction in [7, 8] {
        let at = (transaction % 2) as usize * PAGE_BYTES;
        let (root, sequence) = (if transaction == 8 { root } else { 99 }, 0);
        let header =
            PageHeader { id: transaction % 2, kind: PageKind::Meta, count: 0, overflow: 0 };
        let root = BucketHeader { root, sequence };
        let meta = Meta { page_bytes: 4096, root, freelist: NO_FREELIST, pages, transaction };
        bytes[at..at + 16].copy_from_slice(&header.encode());
        bytes[at + 16..at + 80].copy_from_slice(&meta.encode());
    }
    for (id, part) in parts {
        let at = *id as usize * PAGE_BYTES;
        bytes[at..at + part.len()].copy_from_slice(part);
    }
    Memory { bytes, reads: Cell::new(0), bytes_read: Cell::new(0) }
}

/// Keys and their values, in order.
type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// A file of these buckets, which stand in order, each with all its entries in one page.
pub(crate) fn file_of(buckets: &[(&str, Pairs)]) -> Memory {
    let (mut parts, mut next) = (Vec::new(), 3);
    let heads = buckets.iter().map(|(name, entries)| {
        let pairs: Vec<_> = entries.iter().map(|(key, value)| leaf(key, value)).collect();
        let bytes = page(next, &pairs);
        let head = BucketHeader { root: next, sequence: 0 }.encode();
        next += bytes.len().div_ceil(PAGE_BYTES) as u64;
        parts.push((next - bytes.len().div_ceil(PAGE_BYTES) as u64, bytes));
        (name.as_bytes(), head)
    });
    let heads: Vec<_> = heads.collect();
    let root: Vec<_> = heads.iter().map(|(name, head)| ((*name, &head[..]), None, true)).collect();
    parts.push((2, page(2, &root)));
    file(2, next, &parts)
}

/// Two buckets: an inline one, and one of a branch over two leaves, one of them with a value of
/// several pages.
fn two_buckets() -> Memory {
    let inline = [&[0; 16][..], &page(0, &[leaf(b"in", b"line")])].concat();
    let far = BucketHeader { root: 3, sequence: 0 }.encode();
    let root = [((&b"far"[..], &far[..]), None, true), ((b"near", &inline), None, true)];
    let branch = [((&b"a"[..], &b""[..]), Some(4), false), ((b"m", b""), Some(5), false)];
    let long = vec![7; 9_000];
    let parts = [
        (2, page(2, &root)),
        (3, page(3, &branch)),
        (4, page(4, &[leaf(b"a", b"1"), leaf(b"b", b"")])),
        (5, page(5, &[leaf(b"m", &long), leaf(b"n", b"2")])),
    ];
    file(2, 8, &parts)
}

/// All entries of all buckets.
fn all(file: &Memory) -> Result<Vec<(Bytes, Bytes, Bytes)>, BoltError> {
    let reader = BoltReader::open(file, file.bytes.len() as u64)?;
    let (mut found, mut buckets) = (Vec::new(), reader.buckets());
    while let Some(bucket) = reader.next(&mut buckets)? {
        let mut cursor = reader.within(&bucket)?;
        while let Some(BoltEntry { key, value, .. }) = reader.next(&mut cursor)? {
            found.push((bucket.key.clone(), key, value));
        }
    }
    Ok(found)
}

#[test]
fn buckets_are_read_in_order() {
    let file = two_buckets();
    let found = all(&file).expect("a whole file");
    let names: Vec<_> = found.iter().map(|(bucket, key, _)| (&bucket[..], &key[..])).collect();
    let far = [b"a", b"b", b"m", b"n"].map(|key| (&b"far"[..], &key[..]));
    assert_eq!(names, [&far[..], &[(&b"near"[..], &b"in"[..])]].concat());
    assert_eq!((found[2].2.len(), &found[4].2[..]), (9_000, &b"line"[..]));
    let reader = BoltReader::open(&file, file.bytes.len() as u64).expect("a whole file");
    assert_eq!(reader.bytes(), 8 * 4096);
    assert!(reader.bucket(b"near").expect("whole").is_some());
    assert!(reader.bucket(b"none").expect("whole").is_none());
}

#[test]
fn the_newest_intact_meta_page_counts() {
    let mut file = two_buckets();
    // The newer one is damaged: the other names a root that is not there.
    file.bytes[40] ^= 1;
    let what = "it is named and lies beyond the file's last page";
    assert_eq!(all(&file), Err(BoltError::Page { page: 99, what }));
    file.bytes[4096 + 40] ^= 1;
    assert!(matches!(all(&file), Err(BoltError::NoBolt(_))));
    let mut short = two_buckets();
    short.bytes.truncate(3 * 4096);
    assert_eq!(all(&short), Err(BoltError::NoBolt("it ends before its last page")));
}

#[test]
fn no_reference_leads_in_a_circle() {
    // A branch that names itself, and branches whose children are all the same empty page.
    let own = page(2, &[((b"a", b""), Some(2), false)]);
    assert!(all(&file(2, 9, &[(2, own)])).is_err());
    let mut parts = Vec::new();
    for id in 2..20_u64 {
        let keys: Vec<[u8; 2]> = (0..200_u16).map(u16::to_be_bytes).collect();
        let same: Vec<_> =
            keys.iter().map(|key| ((&key[..], &b""[..]), Some(id + 1), false)).collect();
        parts.push((id, page(id, &same)));
    }
    parts.push((20, page(20, &[])));
    let file = file(2, 60, &parts);
    let what = "it is named more than once";
    assert!(matches!(all(&file), Err(BoltError::Page { what: found, .. }) if found == what));
    assert!(file.reads.get() < 70, "{}", file.reads.get());
}

/// What a hostile file makes a reader do: bytes read, and bytes of entries.
fn work(file: &Memory) -> (usize, usize, Option<BoltError>) {
    let mut entries = 0;
    let mut walk = || -> Result<(), BoltError> {
        let reader = BoltReader::open(file, file.bytes.len() as u64)?;
        let mut buckets = reader.buckets();
        while let Some(bucket) = reader.next(&mut buckets)? {
            let mut cursor = reader.within(&bucket)?;
            while let Some(BoltEntry { key, value, .. }) = reader.next(&mut cursor)? {
                entries += key.len() + value.len();
            }
        }
        Ok(())
    };
    let broken = walk().err();
    (file.bytes_read.get(), entries, broken)
}

#[test]
fn work_is_bounded_by_the_size_of_the_file() {
    let keys: Vec<[u8; 2]> = (0..80_u16).map(u16::to_be_bytes).collect();
    // A long page without entries, named by each element of a branch.
    let named: Vec<_> = keys.iter().map(|key| ((&key[..], &b""[..]), Some(4), false)).collect();
    let mut empty = page(4, &[leaf(b"a", &[0; 200_000])]);
    empty[10..12].copy_from_slice(&[0; 2]);
    let head = BucketHeader { root: 3, sequence: 0 }.encode();
    let root = page(2, &[((&b"b"[..], &head[..]), None, true)]);
    let long = file(2, 60, &[(2, root.clone()), (3, page(3, &named)), (4, empty)]);
    // Many buckets that are the same one.
    let same: Vec<_> = keys.iter().map(|key| ((&key[..], &head[..]), None, true)).collect();
    let one = page(3, &[leaf(b"a", &[0; 200_000])]);
    let shared = file(2, 60, &[(2, page(2, &same)), (3, one)]);
    // Entries that share one long value.
    let mut pairs: Vec<_> = keys.iter().map(|key| leaf(key, b"")).collect();
    let value = vec![0; 200_000];
    pairs.push(leaf(b"z", &value));
    let mut overlapping = page(3, &pairs);
    for at in 0..keys.len() {
        let length = PAGE_HEADER_BYTES + at * ELEMENT_BYTES + 12;
        overlapping[length..length + 4].copy_from_slice(&190_000_u32.to_le_bytes());
    }
    let overlapping = file(2, 60, &[(2, root), (3, overlapping)]);
    for (name, file) in [("long", long), ("shared", shared), ("overlapping", overlapping)] {
        let (read, entries, broken) = work(&file);
        let most = (BOLT_PASSES_MAX as usize + 1) * file.bytes.len();
        assert!(read <= most && entries <= most, "{name}: {read} and {entries} of {most}");
        assert!(matches!(broken, Some(BoltError::Page { .. })), "{name}: {broken:?}");
    }
}

#[test]
fn changed_bytes_are_told_or_harmless() {
    let mut prng = Prng::new(11);
    for _ in 0..20_000 {
        let mut file = two_buckets();
        for _ in 0..=prng.below(3) {
            let page = 2 + prng.below(4) as usize;
            let at = page * PAGE_BYTES + prng.below(120) as usize;
            file.bytes[at] = prng.next_u64() as u8;
        }
        if let Ok(found) = all(&file) {
            assert!(found.len() < 600);
        }
    }
}
