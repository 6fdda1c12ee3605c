//! Reads the buckets of a bolt file of another program, entry by entry.
//!
//! Nothing that the file says is believed: a length is compared with what is there before anything
//! is read, and keys have to ascend. What is read is bounded by the file's size, so that no hostile
//! one is work for hours: of a bucket no more pages than there are, so that no chain of references
//! leads in a circle; of a page no more bytes than it has, though its entries may overlap; of all
//! buckets together a few times the file, though many may name the same pages.

use std::cell::Cell;
use std::fmt;

use bytes::Bytes;

use super::layout::{
    BUCKET_BYTES, BadLayout, BranchElement, BucketHeader, ELEMENT_BYTES, LeafElement, META_BYTES,
    Meta, PAGE_HEADER_BYTES, PageHeader, PageKind,
};
use crate::base::limits::{BOLT_PAGE_BYTES_MAX, BOLT_PASSES_MAX};

/// Levels of pages of a bucket in such a file. A branch has two children, so more of them are
/// damage.
const BOLT_DEPTH_MAX: usize = 40;

/// Page sizes that a file may have, as powers of 2: those of bolt's own search.
const PAGE_BYTES_POWERS: std::ops::RangeInclusive<u32> = 10..=24;

/// A file's bytes.
pub trait BoltSource {
    /// Reads so many bytes, all of which lie within the file.
    ///
    /// # Errors
    /// [`BoltError::Unreadable`].
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, BoltError>;
}

impl BoltSource for &[u8] {
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, BoltError> {
        let bytes = usize::try_from(offset).ok().and_then(|at| self.get(at..)?.get(..len));
        bytes.map(<[u8]>::to_vec).ok_or_else(|| BoltError::Unreadable("it ends early".to_owned()))
    }
}

/// Why a file cannot be read any further.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BoltError {
    /// Its bytes are not to be had.
    Unreadable(String),
    /// Neither of its meta pages is one.
    NoBolt(&'static str),
    /// A page is not what its place in the file wants.
    Page {
        /// Its number.
        page: u64,
        /// What is wrong with it.
        what: &'static str,
    },
}

impl fmt::Display for BoltError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BoltError::Unreadable(why) => write!(f, "it cannot be read: {why}"),
            BoltError::NoBolt(why) => write!(f, "it is no bolt file: {why}"),
            BoltError::Page { page, what } => write!(f, "it is damaged: page {page}: {what}"),
        }
    }
}

impl std::error::Error for BoltError {}

/// An open file.
#[derive(Debug)]
pub struct BoltReader<S> {
    source: S,
    meta: Meta,
    /// Bytes of pages that may still be read.
    left: Cell<u64>,
}

/// A key of a bucket, and its value or the bucket that it names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BoltEntry {
    /// The key.
    pub key: Bytes,
    /// The value. It shares the memory of its page.
    pub value: Bytes,
    /// Whether the value is a bucket.
    pub is_bucket: bool,
}

/// A place in a bucket.
#[derive(Clone, Debug)]
pub struct BucketCursor {
    /// The page that has to be read first.
    start: Option<BucketStart>,
    path: Vec<ReadNode>,
    last: Option<Bytes>,
    /// Pages that were read, those that a long one takes up each counted.
    pages: u64,
}

#[derive(Clone, Debug)]
enum BucketStart {
    Page(u64),
    /// The page stands in the bucket's own value.
    Inline(Bytes),
}

/// A page that is gone through.
#[derive(Clone, Debug)]
struct ReadNode {
    id: u64,
    bytes: Bytes,
    kind: PageKind,
    count: usize,
    next: usize,
    /// Bytes that its entries may still have.
    left: usize,
    /// Where the value of the last entry begins.
    value_at: usize,
}

impl<S: BoltSource> BoltReader<S> {
    /// Opens a file of so many bytes: as of the newest of its intact meta pages.
    ///
    /// # Errors
    /// [`BoltError`].
    pub fn open(source: S, file_bytes: u64) -> Result<BoltReader<S>, BoltError> {
        let read = |offset: u64| -> Result<Meta, BoltError> {
            let len = PAGE_HEADER_BYTES + META_BYTES;
            if file_bytes < offset + len as u64 {
                return Err(BoltError::NoBolt("it is too short"));
            }
            let bytes = source.read(offset, len)?;
            let meta = bytes.get(PAGE_HEADER_BYTES..).unwrap_or_default();
            Meta::decode(meta).map_err(|BadLayout { why }| BoltError::NoBolt(why))
        };
        let first = read(0);
        // Where the first one is damaged, the size of a page is not known.
        let second = match &first {
            Ok(meta) => read(meta.page_bytes.into()),
            Err(BoltError::Unreadable(why)) => return Err(BoltError::Unreadable(why.clone())),
            Err(broken) => PAGE_BYTES_POWERS
                .map(|power| (1 << power, read(1 << power)))
                .find_map(|(at, meta)| meta.ok().filter(|meta| u64::from(meta.page_bytes) == at))
                .ok_or_else(|| broken.clone()),
        };
        let metas = [first.clone(), second].into_iter().filter_map(Result::ok);
        let Some(meta) = metas.max_by_key(|meta| meta.transaction) else {
            return Err(first.expect_err("one that is intact would have been taken"));
        };
        let is_power = { PAGE_BYTES_POWERS }.any(|power| meta.page_bytes == 1 << power);
        if !is_power {
            return Err(BoltError::NoBolt("its pages are of a size that there is not"));
        }
        let end = meta.pages.checked_mul(meta.page_bytes.into());
        if end.is_none_or(|end| end > file_bytes) {
            return Err(BoltError::NoBolt("it ends before its last page"));
        }
        let left = Cell::new(end.unwrap_or(0).saturating_mul(BOLT_PASSES_MAX));
        Ok(BoltReader { source, meta, left })
    }

    /// Bytes of the file that are in use or were.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.meta.pages * u64::from(self.meta.page_bytes)
    }

    /// The transaction as of which the file is read.
    pub(super) fn transaction(&self) -> u64 {
        self.meta.transaction
    }

    /// The bucket of all buckets, at its beginning.
    #[must_use]
    pub fn buckets(&self) -> BucketCursor {
        BucketCursor::new(BucketStart::Page(self.meta.root.root))
    }

    /// A bucket of this name, at its beginning; `None`: there is none.
    ///
    /// # Errors
    /// [`BoltError`].
    pub fn bucket(&self, name: &[u8]) -> Result<Option<BucketCursor>, BoltError> {
        let mut buckets = self.buckets();
        while let Some(entry) = self.next(&mut buckets)? {
            if entry.is_bucket && entry.key == name {
                return self.within(&entry).map(Some);
            }
        }
        Ok(None)
    }

    /// The bucket that an entry is, at its beginning.
    ///
    /// # Errors
    /// [`BoltError`].
    pub fn within(&self, entry: &BoltEntry) -> Result<BucketCursor, BoltError> {
        let head = BucketHeader::decode(&entry.value);
        let head = head.map_err(|BadLayout { why }| BoltError::Page { page: 0, what: why })?;
        Ok(BucketCursor::new(match head.root {
            0 => BucketStart::Inline(entry.value.slice(BUCKET_BYTES..)),
            root => BucketStart::Page(root),
        }))
    }

    /// The next entry, in the order of keys; `None` at the end.
    ///
    /// # Errors
    /// [`BoltError`].
    pub fn next(&self, cursor: &mut BucketCursor) -> Result<Option<BoltEntry>, BoltError> {
        match cursor.start.take() {
            Some(BucketStart::Page(page)) => cursor.enter(self.load(page)?, &self.meta)?,
            Some(BucketStart::Inline(bytes)) => {
                cursor.enter(ReadNode::open(0, bytes)?, &self.meta)?
            }
            None => {}
        }
        while let Some(node) = cursor.path.last_mut() {
            if node.next == node.count {
                cursor.path.pop();
                continue;
            }
            let at = node.next;
            node.next += 1;
            if node.kind == PageKind::Branch {
                let child = node.child(at)?;
                cursor.enter(self.load(child)?, &self.meta)?;
                continue;
            }
            let entry = node.entry(at)?;
            if cursor.last.as_ref().is_some_and(|last| *last >= entry.key) {
                return Err(node.broken("its keys do not ascend"));
            }
            cursor.last = Some(entry.key.clone());
            return Ok(Some(entry));
        }
        Ok(None)
    }

    /// Where in the file the value of the cursor's last entry begins. `None`: the bucket is so
    /// small that it has no page of its own.
    #[must_use]
    pub fn value_offset(&self, cursor: &BucketCursor) -> Option<u64> {
        let node = cursor.path.last().filter(|node| node.id != 0)?;
        Some(node.id * u64::from(self.meta.page_bytes) + node.value_at as u64)
    }

    /// Reads a value again, by its offset and its length.
    ///
    /// # Errors
    /// [`BoltError::Unreadable`].
    pub fn value(&self, offset: u64, len: usize) -> Result<Bytes, BoltError> {
        self.source.read(offset, len).map(Bytes::from)
    }

    fn load(&self, page: u64) -> Result<ReadNode, BoltError> {
        let broken = |what| BoltError::Page { page, what };
        let page_bytes = u64::from(self.meta.page_bytes);
        if page >= self.meta.pages {
            return Err(broken("it is named and lies beyond the file's last page"));
        }
        let read = |len: u64| {
            let left = self.left.get().checked_sub(len);
            self.left.set(left.ok_or(broken("it is named by too many buckets"))?);
            let len = usize::try_from(len).expect("a page fits memory");
            self.source.read(page * page_bytes, len)
        };
        let mut bytes = read(page_bytes)?;
        let header = PageHeader::decode(&bytes).map_err(|BadLayout { why }| broken(why))?;
        if header.id != page {
            return Err(broken("it says that it is another one"));
        }
        let pages = 1 + u64::from(header.overflow);
        if pages > self.meta.pages - page {
            return Err(broken("it ends beyond the file's last page"));
        }
        if pages > 1 {
            if pages * page_bytes > BOLT_PAGE_BYTES_MAX {
                return Err(broken("it is longer than any that etcd writes"));
            }
            bytes = read(pages * page_bytes)?;
        }
        ReadNode::open(page, bytes.into())
    }
}

impl BucketCursor {
    fn new(start: BucketStart) -> BucketCursor {
        BucketCursor { start: Some(start), path: Vec::new(), last: None, pages: 0 }
    }

    fn enter(&mut self, node: ReadNode, meta: &Meta) -> Result<(), BoltError> {
        self.pages += (node.bytes.len() as u64).div_ceil(meta.page_bytes.into());
        if self.path.len() == BOLT_DEPTH_MAX || self.pages > meta.pages {
            return Err(node.broken("it is named more than once"));
        }
        self.path.push(node);
        Ok(())
    }
}

impl ReadNode {
    fn open(id: u64, bytes: Bytes) -> Result<ReadNode, BoltError> {
        let broken = |what| BoltError::Page { page: id, what };
        let header = PageHeader::decode(&bytes).map_err(|BadLayout { why }| broken(why))?;
        let PageHeader { kind, count, .. } = header;
        if !matches!(kind, PageKind::Branch | PageKind::Leaf) {
            return Err(broken("it stands in a bucket and holds no keys"));
        }
        let left = bytes.len() - PAGE_HEADER_BYTES;
        Ok(ReadNode { id, bytes, kind, count: count.into(), next: 0, left, value_at: 0 })
    }

    fn broken(&self, what: &'static str) -> BoltError {
        BoltError::Page { page: self.id, what }
    }

    /// An element's first byte, and those from there on.
    fn element(&self, at: usize) -> (usize, &[u8]) {
        let start = PAGE_HEADER_BYTES + at * ELEMENT_BYTES;
        (start, self.bytes.get(start..).unwrap_or_default())
    }

    fn child(&self, at: usize) -> Result<u64, BoltError> {
        let (_, bytes) = self.element(at);
        let element = BranchElement::decode(bytes);
        element.map(|one| one.child).map_err(|BadLayout { why }| self.broken(why))
    }

    fn entry(&mut self, at: usize) -> Result<BoltEntry, BoltError> {
        let (start, bytes) = self.element(at);
        let element = LeafElement::decode(bytes).map_err(|BadLayout { why }| self.broken(why))?;
        let LeafElement { is_bucket, position, key_len, value_len } = element;
        let [position, key_len, value_len] = [position, key_len, value_len].map(|n| n as usize);
        let key_at = start + position;
        let value_at = key_at + key_len;
        let end = value_at + value_len;
        if key_len == 0 || end > self.bytes.len() {
            return Err(self.broken("a key or value lies outside it"));
        }
        let left = self.left.checked_sub(ELEMENT_BYTES + key_len + value_len);
        self.left = left.ok_or(self.broken("its keys and values overlap"))?;
        self.value_at = value_at;
        let (key, value) = (self.bytes.slice(key_at..value_at), self.bytes.slice(value_at..end));
        Ok(BoltEntry { key, value, is_bucket })
    }
}

#[cfg(test)]
pub(crate) mod tests;
