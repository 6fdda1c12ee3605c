//! A bolt file from front to back.
//!
//! The first page names the last one, so the file is gone through twice: [`ShapeBuilder`] is told
//! the lengths of all keys and values, [`BoltWriter`] their bytes, and both pack them by the same
//! rules:
//!
//! - A leaf takes entries until the next does not fit, and four at least, which bolt does not split
//!   either: of large values only every fourth is followed by what is left of a page.
//!   But a leaf is held in memory, so it is closed once it has 1 MiB.
//! - A branch follows the last of its children. Two children at least, which bolt relies on when
//!   it merges pages: of a full branch the last child goes over to the next one.
//! - The buckets' pages follow each other, and the root bucket's are the last. Nothing is free.

use super::layout::{
    BUCKET_BYTES, BranchElement, BucketHeader, ELEMENT_BYTES, LeafElement, Meta, PAGE_BYTES,
    PAGE_HEADER_BYTES, PageHeader, PageKind,
};

/// Pages in front of the first bucket: two meta pages, and a free list without entries.
const FIRST_PAGE: u64 = 3;
const FREELIST_PAGE: u64 = 2;
/// Entries that a leaf has before it is closed, unless they have `LEAF_BYTES_MAX`.
const LEAF_ENTRIES_MIN: usize = 4;
const LEAF_BYTES_MAX: usize = 1 << 20;
/// Children that a branch has before it is closed: one of them moves on.
const BRANCH_ENTRIES_MIN: usize = 3;

/// What has to be known of a file before its first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BoltShape {
    /// The root bucket's topmost page.
    root: u64,
    pages: u64,
}

impl BoltShape {
    /// Bytes of the file.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

/// Finds out a file's shape.
#[derive(Debug, Default)]
pub struct ShapeBuilder(Packer);

impl ShapeBuilder {
    /// Of a file without buckets.
    #[must_use]
    pub fn new() -> ShapeBuilder {
        ShapeBuilder::default()
    }

    /// Begins a bucket. Names come in order.
    pub fn bucket(&mut self, name: &[u8]) {
        self.0.bucket(name, None);
    }

    /// Adds an entry to the bucket.
    pub fn entry(&mut self, key_len: usize, value_len: usize) {
        let part = |len| BoltBytes { len, bytes: &[] };
        self.0.tree.entry(part(key_len), part(value_len), &mut self.0.next, None);
    }

    /// The shape, when all entries were added.
    #[must_use]
    pub fn finish(mut self) -> BoltShape {
        self.0.finish(None)
    }
}

/// Writes a file whose shape is known.
#[derive(Debug)]
pub struct BoltWriter {
    packer: Packer,
    shape: BoltShape,
}

impl BoltWriter {
    /// Begins a file. All bytes are appended to the `out` that each call is given; the caller takes
    /// them from there.
    #[must_use]
    pub fn new(shape: BoltShape, out: &mut Vec<u8>) -> BoltWriter {
        for page in 0..FREELIST_PAGE {
            let header = PageHeader { id: page, kind: PageKind::Meta, count: 0, overflow: 0 };
            let meta = Meta {
                page_bytes: PAGE_BYTES as u32,
                root: BucketHeader { root: shape.root, sequence: 0 },
                freelist: FREELIST_PAGE,
                pages: shape.pages,
                transaction: page,
            };
            out.extend_from_slice(&header.encode());
            out.extend_from_slice(&meta.encode());
            fill(out);
        }
        let header =
            PageHeader { id: FREELIST_PAGE, kind: PageKind::Freelist, count: 0, overflow: 0 };
        out.extend_from_slice(&header.encode());
        fill(out);
        BoltWriter { packer: Packer::default(), shape }
    }

    /// Begins a bucket.
    pub fn bucket(&mut self, name: &[u8], out: &mut Vec<u8>) {
        self.packer.bucket(name, Some(out));
    }

    /// Adds an entry to the bucket. Keys come in order.
    pub fn entry(&mut self, key: &[u8], value: &[u8], out: &mut Vec<u8>) {
        let Packer { tree, next, .. } = &mut self.packer;
        tree.entry(BoltBytes::of(key), BoltBytes::of(value), next, Some(out));
    }

    /// Ends the file. False if it did not come out in the shape that it was said to have: then it
    /// is worth nothing.
    #[must_use]
    pub fn finish(mut self, out: &mut Vec<u8>) -> bool {
        self.packer.finish(Some(out)) == self.shape
    }
}

/// Zeros up to the end of the page.
fn fill(out: &mut Vec<u8>) {
    out.resize(out.len().next_multiple_of(PAGE_BYTES), 0);
}

/// A key or a value: its length, and its bytes where they are written.
#[derive(Clone, Copy, Debug)]
struct BoltBytes<'a> {
    len: usize,
    bytes: &'a [u8],
}

impl BoltBytes<'_> {
    fn of(bytes: &[u8]) -> BoltBytes<'_> {
        BoltBytes { len: bytes.len(), bytes }
    }
}

/// Where pages go; none: they are counted.
type Out<'a> = Option<&'a mut Vec<u8>>;

/// All buckets, one after the other.
#[derive(Debug)]
struct Packer {
    next: u64,
    tree: Tree,
    /// The open bucket's name.
    name: Option<Vec<u8>>,
    /// Names and topmost pages of the others.
    closed: Vec<(Vec<u8>, u64)>,
}

impl Default for Packer {
    fn default() -> Packer {
        Packer { next: FIRST_PAGE, tree: Tree::default(), name: None, closed: Vec::new() }
    }
}

impl Packer {
    fn bucket(&mut self, name: &[u8], out: Out<'_>) {
        self.close(out);
        let is_behind = self.closed.last().is_none_or(|(last, _)| &last[..] < name);
        assert!(is_behind, "buckets come in the order of their names");
        self.name = Some(name.to_vec());
    }

    fn close(&mut self, out: Out<'_>) {
        if let Some(name) = self.name.take() {
            let root = std::mem::take(&mut self.tree).finish(&mut self.next, out);
            self.closed.push((name, root));
        }
    }

    fn finish(&mut self, mut out: Out<'_>) -> BoltShape {
        self.close(out.as_deref_mut());
        let mut root = Tree { holds_buckets: true, ..Tree::default() };
        for (name, page) in &self.closed {
            let bucket = BucketHeader { root: *page, sequence: 0 }.encode();
            root.entry(
                BoltBytes::of(name),
                BoltBytes::of(&bucket),
                &mut self.next,
                out.as_deref_mut(),
            );
        }
        let root = root.finish(&mut self.next, out);
        BoltShape { root, pages: self.next }
    }
}

/// One bucket: the page that is open on each level.
#[derive(Debug, Default)]
struct Tree {
    holds_buckets: bool,
    leaf: OpenNode,
    /// From the leaves up.
    branches: Vec<OpenNode>,
}

/// An open page.
#[derive(Debug, Default)]
struct OpenNode {
    elements: Vec<BoltElement>,
    /// Bytes of elements, keys and values.
    bytes: usize,
    /// Keys and values, one after the other.
    text: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
struct BoltElement {
    key_len: usize,
    /// 0 in a branch.
    value_len: usize,
    /// 0 in a leaf.
    child: u64,
}

impl Tree {
    fn entry(
        &mut self,
        key: BoltBytes<'_>,
        value: BoltBytes<'_>,
        next: &mut u64,
        mut out: Out<'_>,
    ) {
        let element = BoltElement { key_len: key.len, value_len: value.len, child: 0 };
        if self.leaf.elements.len() >= LEAF_ENTRIES_MIN && !self.leaf.has_room(element) {
            self.close_leaf(next, out.as_deref_mut());
        }
        self.leaf.add(element, key.bytes);
        self.leaf.text.extend_from_slice(value.bytes);
        if self.leaf.bytes >= LEAF_BYTES_MAX {
            self.close_leaf(next, out);
            self.leaf.text = Vec::new();
        }
    }

    fn close_leaf(&mut self, next: &mut u64, out: Out<'_>) {
        let mut out = out;
        let kind = if self.holds_buckets { Holds::Buckets } else { Holds::Values };
        let page = self.leaf.write(kind, next, out.as_deref_mut());
        let first = self.leaf.clear();
        self.link(0, first, page, next, out);
    }

    /// Names a page, by its first key, on a level of branches. A branch that this fills is written
    /// and named on the level above.
    fn link(
        &mut self,
        mut level: usize,
        mut first: (usize, Vec<u8>),
        mut page: u64,
        next: &mut u64,
        mut out: Out<'_>,
    ) {
        loop {
            if self.branches.len() == level {
                self.branches.push(OpenNode::default());
            }
            let node = &mut self.branches[level];
            let (key_len, key) = first;
            let element = BoltElement { key_len, value_len: 0, child: page };
            if node.elements.len() < BRANCH_ENTRIES_MIN || node.has_room(element) {
                return node.add(element, &key);
            }
            let (last, last_key) = node.take_last();
            page = node.write(Holds::Pages, next, out.as_deref_mut());
            first = node.clear();
            node.add(last, &last_key);
            node.add(element, &key);
            level += 1;
        }
    }

    /// Writes what is open. The topmost page.
    fn finish(mut self, next: &mut u64, mut out: Out<'_>) -> u64 {
        if !self.leaf.elements.is_empty() || self.branches.is_empty() {
            self.close_leaf(next, out.as_deref_mut());
        }
        let mut level = 0;
        loop {
            let is_top = level + 1 == self.branches.len();
            let node = &mut self.branches[level];
            // A leaf that is alone.
            if let (true, [only]) = (is_top, &node.elements[..]) {
                return only.child;
            }
            let page = node.write(Holds::Pages, next, out.as_deref_mut());
            if is_top {
                return page;
            }
            let first = node.clear();
            level += 1;
            self.link(level, first, page, next, out.as_deref_mut());
        }
    }
}

/// What the elements of a page lead to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holds {
    Values,
    Buckets,
    Pages,
}

impl OpenNode {
    fn has_room(&self, element: BoltElement) -> bool {
        PAGE_HEADER_BYTES + self.bytes + element.bytes() <= PAGE_BYTES
    }

    fn add(&mut self, element: BoltElement, key: &[u8]) {
        self.bytes += element.bytes();
        self.elements.push(element);
        self.text.extend_from_slice(key);
    }

    /// Takes back the last child of a branch.
    fn take_last(&mut self) -> (BoltElement, Vec<u8>) {
        let last = self.elements.pop().expect("a full page has elements");
        self.bytes -= last.bytes();
        let key = self.text.split_off(self.text.len().saturating_sub(last.key_len));
        (last, key)
    }

    /// Empties the page. Its first key: length, and bytes if there are any.
    fn clear(&mut self) -> (usize, Vec<u8>) {
        let key_len = self.elements.first().map_or(0, |first| first.key_len);
        let key = self.text[..key_len.min(self.text.len())].to_vec();
        self.elements.clear();
        self.text.clear();
        self.bytes = 0;
        (key_len, key)
    }

    /// Gives the page its number and writes it.
    fn write(&self, holds: Holds, next: &mut u64, out: Out<'_>) -> u64 {
        let id = *next;
        let pages = (PAGE_HEADER_BYTES + self.bytes).div_ceil(PAGE_BYTES);
        *next += pages as u64;
        let Some(out) = out else { return id };
        // With room for a branch, so that a huge leaf is not moved again.
        out.reserve((pages + 1) * PAGE_BYTES);
        let kind = if holds == Holds::Pages { PageKind::Branch } else { PageKind::Leaf };
        let narrow = |length: usize| u32::try_from(length).expect("a page is far below 4 GiB");
        let count = u16::try_from(self.elements.len()).expect("an element takes 16 bytes");
        out.extend_from_slice(
            &PageHeader { id, kind, count, overflow: narrow(pages - 1) }.encode(),
        );
        let mut position = self.elements.len() * ELEMENT_BYTES;
        for BoltElement { key_len, value_len, child } in &self.elements {
            let key_at = narrow(position);
            out.extend_from_slice(&match holds {
                Holds::Pages => {
                    BranchElement { position: key_at, key_len: narrow(*key_len), child: *child }
                        .encode()
                }
                _ => LeafElement {
                    is_bucket: holds == Holds::Buckets,
                    position: key_at,
                    key_len: narrow(*key_len),
                    value_len: narrow(*value_len),
                }
                .encode(),
            });
            // The next element begins one later, its key after this one's.
            position = position + key_len + value_len - ELEMENT_BYTES;
        }
        out.extend_from_slice(&self.text);
        fill(out);
        id
    }
}

impl BoltElement {
    fn bytes(&self) -> usize {
        ELEMENT_BYTES + self.key_len + self.value_len
    }
}

const _: () = assert!(BUCKET_BYTES == 16, "a bucket that is not inline is its header alone");

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::prng::Prng;

    type Buckets = Vec<(Vec<u8>, Vec<(Vec<u8>, Vec<u8>)>)>;

    fn written(buckets: &Buckets) -> Vec<u8> {
        let mut sizes = ShapeBuilder::new();
        for (name, entries) in buckets {
            sizes.bucket(name);
            entries.iter().for_each(|(key, value)| sizes.entry(key.len(), value.len()));
        }
        let shape = sizes.finish();
        let mut out = Vec::new();
        let mut writer = BoltWriter::new(shape, &mut out);
        for (name, entries) in buckets {
            writer.bucket(name, &mut out);
            entries.iter().for_each(|(key, value)| writer.entry(key, value, &mut out));
        }
        assert!(writer.finish(&mut out), "the shape is the one that was foretold");
        assert_eq!(out.len() as u64, shape.bytes());
        out
    }

    /// Reads a file back, page by page, and counts the pages that are reached.
    struct Walk<'a> {
        file: &'a [u8],
        reached: u64,
    }

    impl Walk<'_> {
        fn entries(&mut self, page: u64, found: &mut Vec<(Vec<u8>, Vec<u8>)>) -> usize {
            let page_at = page as usize * PAGE_BYTES;
            let header = PageHeader::decode(&self.file[page_at..]).expect("a page");
            assert_eq!(header.id, page);
            self.reached += 1 + u64::from(header.overflow);
            let mut depth = 0;
            for index in 0..usize::from(header.count) {
                let at = page_at + PAGE_HEADER_BYTES + index * ELEMENT_BYTES;
                let text =
                    |from: u32, len: u32| self.file[at + from as usize..][..len as usize].to_vec();
                if header.kind == PageKind::Leaf {
                    let LeafElement { position, key_len, value_len, .. } =
                        LeafElement::decode(&self.file[at..]).expect("an element");
                    found.push((text(position, key_len), text(position + key_len, value_len)));
                    continue;
                }
                assert!(header.count >= 2, "a branch has two children");
                let BranchElement { position, key_len, child } =
                    BranchElement::decode(&self.file[at..]).expect("an element");
                let (first, first_key) = (found.len(), text(position, key_len));
                let below = 1 + self.entries(child, found);
                assert!(index == 0 || below == depth, "all leaves are on one level");
                depth = below;
                assert_eq!(found[first].0, first_key);
            }
            depth
        }
    }

    fn read(file: &[u8]) -> Buckets {
        let meta = Meta::decode(&file[PAGE_BYTES + PAGE_HEADER_BYTES..]).expect("a meta page");
        assert_eq!(meta.pages * PAGE_BYTES as u64, file.len() as u64);
        let mut walk = Walk { file, reached: FIRST_PAGE };
        let mut roots = Vec::new();
        walk.entries(meta.root.root, &mut roots);
        let buckets = roots.into_iter().map(|(name, value)| {
            let mut entries = Vec::new();
            walk.entries(BucketHeader::decode(&value).expect("a bucket").root, &mut entries);
            (name, entries)
        });
        let buckets = buckets.collect();
        assert_eq!(walk.reached, meta.pages, "no page is lost");
        buckets
    }

    fn random(prng: &mut Prng, entries: u64, key_pad: u64, value_max: u64) -> Buckets {
        let mut entry = |number: u64| {
            let mut key = number.to_be_bytes().to_vec();
            key.resize(8 + prng.below(key_pad + 1) as usize, b'k');
            (key, vec![number as u8; prng.below(value_max + 1) as usize])
        };
        let full = (0..entries).map(&mut entry).collect();
        vec![(b"alarm".to_vec(), Vec::new()), (b"key".to_vec(), full)]
    }

    #[test]
    fn what_was_written_is_read() {
        let mut prng = Prng::new(7);
        assert_eq!(read(&written(&Vec::new())), Vec::new());
        // Up to three levels of branches, long keys, values of many pages and of none.
        let cases = [
            (0, 9, 9),
            (1, 9, 9),
            (3, 0, 20_000),
            (200, 0, 100),
            (300, 30_000, 10),
            (20_000, 9, 300),
            (3_000, 1_000, 5_000),
        ];
        for (entries, key_pad, value_max) in cases {
            let buckets = random(&mut prng, entries, key_pad, value_max);
            let file = written(&buckets);
            assert!(read(&file) == buckets, "{entries} entries, {key_pad}, {value_max}");
            let text = |(key, value): &(Vec<u8>, Vec<u8>)| key.len() + value.len() + ELEMENT_BYTES;
            let bytes: usize = buckets[1].1.iter().map(text).sum();
            assert!(file.len() < bytes * 3 + 10 * PAGE_BYTES, "{} for {bytes}", file.len());
        }
    }

    #[test]
    fn another_shape_is_noticed() {
        let mut sizes = ShapeBuilder::new();
        sizes.bucket(b"key");
        sizes.entry(1, 5_000);
        let mut out = Vec::new();
        let mut writer = BoltWriter::new(sizes.finish(), &mut out);
        writer.bucket(b"key", &mut out);
        writer.entry(b"a", &[0; 3_000], &mut out);
        assert!(!writer.finish(&mut out));
    }
}
