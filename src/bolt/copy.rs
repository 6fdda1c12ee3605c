//! Copies small buckets from a file that its owner is writing.
//!
//! bolt reuses a page two transactions after it has replaced it. So what was read belongs together
//! only if no transaction has ended meanwhile, and nothing may be read from the file later.

use std::cell::RefCell;
use std::collections::BTreeMap;

use super::read::{BoltError, BoltReader, BoltSource};

/// Some buckets of a file, all of one transaction. The pages of the others cannot be read.
#[derive(Debug, Default)]
pub struct BucketCopy(BTreeMap<(u64, usize), Vec<u8>>);

impl BucketCopy {
    /// `None`: the file has changed meanwhile.
    ///
    /// # Errors
    /// [`BoltError`]. A write beside the read can also look like damage.
    pub fn of<S: BoltSource>(
        source: &S,
        file_bytes: u64,
        names: &[&str],
    ) -> Result<Option<BucketCopy>, BoltError> {
        let copy = RefCell::default();
        let reader = BoltReader::open(KeptReads { source, copy: &copy }, file_bytes)?;
        let mut buckets = reader.buckets();
        while let Some(entry) = reader.next(&mut buckets)? {
            if entry.is_bucket && names.iter().any(|name| entry.key == name.as_bytes()) {
                let mut bucket = reader.within(&entry)?;
                while reader.next(&mut bucket)?.is_some() {}
            }
        }
        let newest = BoltReader::open(KeptReads { source, copy: &RefCell::default() }, file_bytes)?
            .transaction();
        Ok((newest == reader.transaction()).then(|| copy.take()))
    }
}

impl BoltSource for BucketCopy {
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, BoltError> {
        let missing = || BoltError::Unreadable("a page was not copied".to_owned());
        self.0.get(&(offset, len)).cloned().ok_or_else(missing)
    }
}

struct KeptReads<'a, S> {
    source: &'a S,
    copy: &'a RefCell<BucketCopy>,
}

impl<S: BoltSource> BoltSource for KeptReads<'_, S> {
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, BoltError> {
        let bytes = self.source.read(offset, len)?;
        self.copy.borrow_mut().0.insert((offset, len), bytes.clone());
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::bolt::layout::{META_BYTES, Meta, PAGE_BYTES, PAGE_HEADER_BYTES};
    use crate::bolt::read::tests::file_of;

    /// Both buckets have this value. All transactions use the same pages.
    fn file_at(transaction: u8) -> Vec<u8> {
        let entries = || vec![(b"k".to_vec(), vec![transaction])];
        let mut bytes = file_of(&[("a", entries()), ("b", entries()), ("c", entries())]).bytes;
        let place = &mut bytes[PAGE_HEADER_BYTES..][..META_BYTES];
        let meta = Meta::decode(place).expect("a meta page");
        place.copy_from_slice(&Meta { transaction: transaction.into(), ..meta }.encode());
        bytes
    }

    /// A file that is written after so many reads.
    struct Written(Cell<usize>);

    impl BoltSource for Written {
        fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, BoltError> {
            let reads_left = self.0.replace(self.0.get().saturating_sub(1));
            (&file_at(if reads_left > 0 { 10 } else { 12 })[..]).read(offset, len)
        }
    }

    #[test]
    fn a_copy_is_of_one_transaction_whenever_the_file_is_written() {
        let (file_bytes, mut seen) = (6 * PAGE_BYTES as u64, Vec::new());
        for reads in 0..9 {
            let copy = BucketCopy::of(&Written(reads.into()), file_bytes, &["a", "b"]);
            seen.push(copy.expect("no damage").map(|copy| {
                let reader = BoltReader::open(copy, file_bytes).expect("a file");
                let value = |name: &[u8]| {
                    let mut bucket = reader.bucket(name).expect("a root").expect("a bucket");
                    Some(reader.next(&mut bucket).ok()??.value[0])
                };
                [value(b"a"), value(b"b"), value(b"c")]
            }));
        }
        seen.dedup();
        assert_eq!(
            seen,
            [Some([Some(12), Some(12), None]), None, Some([Some(10), Some(10), None])]
        );
    }
}
