//! The bytes of a bolt file. Integers are little-endian.
//!
//! A file is a row of pages, named by their number. What is longer than a page takes several in a
//! row, of which only the first has a header. Pages 0 and 1 are meta pages: of those that are
//! intact the one of the higher transaction counts. It names the root bucket, whose entries are
//! the buckets by name.
//!
//! ```text
//! page header, 16 bytes             meta, 64 bytes after the header of pages 0 and 1
//! offset  size  field               offset  size  field
//!      0     8  the page's number        0     4  magic, 0xED0CDAED
//!      8     2  kind                     4     4  version, 2
//!     10     2  count of elements        8     4  bytes of a page
//!     12     4  pages that follow       12     4  zero
//!                                       16    16  root bucket
//! leaf element, 16 bytes                32     8  page of the free list; all ones: there is none
//!      0     4  1: a bucket             40     8  pages of the file: what lies beyond is unused
//!      4     4  position                48     8  transaction
//!      8     4  bytes of the key        56     8  FNV-64a of the 56 bytes before
//!     12     4  bytes of the value
//!                                  bucket, 16 bytes: the front of its value in a leaf
//! branch element, 16 bytes               0     8  its root page; 0: the page follows right here
//!      0     4  position                 8     8  sequence, which etcd does not use
//!      4     4  bytes of the key
//!      8     8  page of the child
//! ```
//!
//! Elements follow the page's header, then their keys and values. A position counts from the
//! element's own first byte to its key; the value follows the key. The key of a branch element is
//! the first key below its child. The page of an inline bucket has a header as any other.

use std::fmt;

use bytes::Buf;

/// Bytes of a page on x86-64, where bolt takes those of the system's memory. Other machines may
/// have written others: the meta page says it.
pub const PAGE_BYTES: usize = 4096;
/// Bytes of a page's header.
pub const PAGE_HEADER_BYTES: usize = 16;
/// Bytes of an element, in a leaf and in a branch.
pub const ELEMENT_BYTES: usize = 16;
/// Bytes of a meta page after its header.
pub const META_BYTES: usize = 64;
/// Bytes of a bucket's header, at the front of its value.
pub const BUCKET_BYTES: usize = 16;
/// In place of the free list's page: there is none, and the program that opens the file looks for
/// free pages.
pub const NO_FREELIST: u64 = u64::MAX;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const CHECKSUM_AT: usize = 56;
const BUCKET_FLAG: u32 = 1;

/// Bytes that are not what bolt writes in their place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadLayout {
    /// What is wrong about them.
    pub why: &'static str,
}

impl fmt::Display for BadLayout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.why)
    }
}

impl std::error::Error for BadLayout {}

fn front<const N: usize>(bytes: &[u8], why: &'static str) -> Result<[u8; N], BadLayout> {
    bytes.first_chunk::<N>().copied().ok_or(BadLayout { why })
}

/// What a page holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageKind {
    /// References to pages below, by their first key.
    Branch,
    /// Keys with their values, and buckets.
    Leaf,
    /// Where everything begins.
    Meta,
    /// Numbers of pages that are not in use, 8 bytes each.
    Freelist,
}

impl PageKind {
    const ALL: [PageKind; 4] =
        [PageKind::Branch, PageKind::Leaf, PageKind::Meta, PageKind::Freelist];

    fn code(self) -> u16 {
        match self {
            PageKind::Branch => 0x01,
            PageKind::Leaf => 0x02,
            PageKind::Meta => 0x04,
            PageKind::Freelist => 0x10,
        }
    }
}

/// The head of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageHeader {
    /// Its number: its offset in the file in pages. 0 in an inline bucket.
    pub id: u64,
    /// What it holds.
    pub kind: PageKind,
    /// How many elements.
    pub count: u16,
    /// Pages after it that belong to it.
    pub overflow: u32,
}

impl PageHeader {
    /// The bytes.
    #[must_use]
    pub fn encode(&self) -> [u8; PAGE_HEADER_BYTES] {
        let mut out = [0; PAGE_HEADER_BYTES];
        out[..8].copy_from_slice(&self.id.to_le_bytes());
        out[8..10].copy_from_slice(&self.kind.code().to_le_bytes());
        out[10..12].copy_from_slice(&self.count.to_le_bytes());
        out[12..].copy_from_slice(&self.overflow.to_le_bytes());
        out
    }

    /// Reads the header at the front of `bytes`.
    ///
    /// # Errors
    /// Too few bytes, or a kind that there is not.
    pub fn decode(bytes: &[u8]) -> Result<PageHeader, BadLayout> {
        let head: [u8; PAGE_HEADER_BYTES] = front(bytes, "a page is shorter than its header")?;
        let mut rest = &head[..];
        let (id, code) = (rest.get_u64_le(), rest.get_u16_le());
        let kind = PageKind::ALL.into_iter().find(|kind| kind.code() == code);
        let kind = kind.ok_or(BadLayout { why: "a page is of a kind that there is not" })?;
        Ok(PageHeader { id, kind, count: rest.get_u16_le(), overflow: rest.get_u32_le() })
    }
}

/// The head of a bucket: what a leaf holds as the bucket's value, or begins it with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketHeader {
    /// Its topmost page. 0: an inline bucket, whose only page follows the header.
    pub root: u64,
    /// A counter for its users.
    pub sequence: u64,
}

impl BucketHeader {
    /// The bytes.
    #[must_use]
    pub fn encode(&self) -> [u8; BUCKET_BYTES] {
        let mut out = [0; BUCKET_BYTES];
        out[..8].copy_from_slice(&self.root.to_le_bytes());
        out[8..].copy_from_slice(&self.sequence.to_le_bytes());
        out
    }

    /// Reads the header at the front of `bytes`.
    ///
    /// # Errors
    /// Too few bytes.
    pub fn decode(bytes: &[u8]) -> Result<BucketHeader, BadLayout> {
        let head: [u8; BUCKET_BYTES] = front(bytes, "a bucket is shorter than its header")?;
        let mut rest = &head[..];
        Ok(BucketHeader { root: rest.get_u64_le(), sequence: rest.get_u64_le() })
    }
}

/// What a meta page says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meta {
    /// Bytes of a page.
    pub page_bytes: u32,
    /// The bucket of buckets.
    pub root: BucketHeader,
    /// The page of the free list, or [`NO_FREELIST`].
    pub freelist: u64,
    /// Pages in use or free: what lies beyond them does not count.
    pub pages: u64,
    /// The transaction that wrote it.
    pub transaction: u64,
}

impl Meta {
    /// The bytes, without the page's header.
    #[must_use]
    pub fn encode(&self) -> [u8; META_BYTES] {
        let mut out = [0; META_BYTES];
        out[..4].copy_from_slice(&MAGIC.to_le_bytes());
        out[4..8].copy_from_slice(&VERSION.to_le_bytes());
        out[8..12].copy_from_slice(&self.page_bytes.to_le_bytes());
        out[16..32].copy_from_slice(&self.root.encode());
        let words = [self.freelist, self.pages, self.transaction];
        for (slot, word) in out[32..CHECKSUM_AT].chunks_exact_mut(8).zip(words) {
            slot.copy_from_slice(&word.to_le_bytes());
        }
        let checksum = fnv_64a(&out[..CHECKSUM_AT]);
        out[CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
        out
    }

    /// Reads what follows the header of a meta page.
    ///
    /// # Errors
    /// Too few bytes, no bolt file, another version of the format, or damage.
    pub fn decode(bytes: &[u8]) -> Result<Meta, BadLayout> {
        let bad = |why| Err(BadLayout { why });
        let meta: [u8; META_BYTES] = front(bytes, "a meta page is cut short")?;
        let mut rest = &meta[..];
        if rest.get_u32_le() != MAGIC {
            return bad("a meta page does not begin as those of bolt do");
        }
        if rest.get_u32_le() != VERSION {
            return bad("a meta page is of another version of the format than 2");
        }
        let page_bytes = rest.get_u32_le();
        rest.advance(4);
        let root = BucketHeader { root: rest.get_u64_le(), sequence: rest.get_u64_le() };
        let (freelist, pages, transaction) =
            (rest.get_u64_le(), rest.get_u64_le(), rest.get_u64_le());
        if rest.get_u64_le() != fnv_64a(&meta[..CHECKSUM_AT]) {
            return bad("the checksum of a meta page is wrong");
        }
        Ok(Meta { page_bytes, root, freelist, pages, transaction })
    }
}

/// An element of a leaf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeafElement {
    /// Whether the value is a bucket.
    pub is_bucket: bool,
    /// From the element's first byte to the key's.
    pub position: u32,
    /// Bytes of the key.
    pub key_len: u32,
    /// Bytes of the value, which follows the key.
    pub value_len: u32,
}

impl LeafElement {
    /// The bytes.
    #[must_use]
    pub fn encode(&self) -> [u8; ELEMENT_BYTES] {
        let mut out = [0; ELEMENT_BYTES];
        let flags = if self.is_bucket { BUCKET_FLAG } else { 0 };
        let words = [flags, self.position, self.key_len, self.value_len];
        for (slot, word) in out.chunks_exact_mut(4).zip(words) {
            slot.copy_from_slice(&word.to_le_bytes());
        }
        out
    }

    /// Reads the element at the front of `bytes`.
    ///
    /// # Errors
    /// Too few bytes.
    pub fn decode(bytes: &[u8]) -> Result<LeafElement, BadLayout> {
        let element: [u8; ELEMENT_BYTES] = front(bytes, "a leaf ends within its elements")?;
        let mut rest = &element[..];
        Ok(LeafElement {
            is_bucket: rest.get_u32_le() & BUCKET_FLAG != 0,
            position: rest.get_u32_le(),
            key_len: rest.get_u32_le(),
            value_len: rest.get_u32_le(),
        })
    }
}

/// An element of a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BranchElement {
    /// From the element's first byte to the key's.
    pub position: u32,
    /// Bytes of the key.
    pub key_len: u32,
    /// The page below.
    pub child: u64,
}

impl BranchElement {
    /// The bytes.
    #[must_use]
    pub fn encode(&self) -> [u8; ELEMENT_BYTES] {
        let mut out = [0; ELEMENT_BYTES];
        out[..4].copy_from_slice(&self.position.to_le_bytes());
        out[4..8].copy_from_slice(&self.key_len.to_le_bytes());
        out[8..].copy_from_slice(&self.child.to_le_bytes());
        out
    }

    /// Reads the element at the front of `bytes`.
    ///
    /// # Errors
    /// Too few bytes.
    pub fn decode(bytes: &[u8]) -> Result<BranchElement, BadLayout> {
        let element: [u8; ELEMENT_BYTES] = front(bytes, "a branch ends within its elements")?;
        let mut rest = &element[..];
        Ok(BranchElement {
            position: rest.get_u32_le(),
            key_len: rest.get_u32_le(),
            child: rest.get_u64_le(),
        })
    }
}

fn fnv_64a(bytes: &[u8]) -> u64 {
    const BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0100_0000_01b3;
    bytes.iter().fold(BASIS, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(PRIME))
}

#[cfg(test)]
mod tests {
    use super::*;

    const META: Meta = Meta {
        page_bytes: 4096,
        root: BucketHeader { root: 7, sequence: 1 },
        freelist: NO_FREELIST,
        pages: 9,
        transaction: 3,
    };

    #[test]
    fn everything_comes_back() {
        for kind in PageKind::ALL {
            let header = PageHeader { id: 1 << 40, kind, count: 3, overflow: 70_000 };
            assert_eq!(PageHeader::decode(&header.encode()), Ok(header));
        }
        assert_eq!(Meta::decode(&META.encode()), Ok(META));
        for is_bucket in [false, true] {
            let leaf = LeafElement { is_bucket, position: 32, key_len: 17, value_len: 1 << 21 };
            assert_eq!(LeafElement::decode(&leaf.encode()), Ok(leaf));
        }
        let branch = BranchElement { position: 16, key_len: 18, child: 1 << 33 };
        assert_eq!(BranchElement::decode(&branch.encode()), Ok(branch));
    }

    #[test]
    fn the_checksum_is_the_published_one() {
        // Of the test vectors of FNV's authors.
        for (text, sum) in [("", 0xcbf2_9ce4_8422_2325), ("foobar", 0x8594_4171_f739_67e8)] {
            assert_eq!(fnv_64a(text.as_bytes()), sum, "{text}");
        }
    }

    #[test]
    fn other_bytes_are_refused() {
        let good = META.encode();
        for at in 0..META_BYTES {
            let mut bad = good;
            bad[at] ^= 0x40;
            assert!(Meta::decode(&bad).is_err(), "byte {at}");
        }
        assert!(Meta::decode(&good[..63]).is_err());
        assert!(PageHeader::decode(&[0; PAGE_HEADER_BYTES]).is_err(), "no kind at all");
        assert!(PageHeader::decode(&[2; 15]).is_err());
        assert!(BucketHeader::decode(&[0; 15]).is_err());
        assert!(LeafElement::decode(&[0; 15]).is_err());
        assert!(BranchElement::decode(&[0; 15]).is_err());
    }
}
