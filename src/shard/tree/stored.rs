//! A version as `current` and `undo` hold it: whole, or without its value.
//!
//! ```text
//! whole       the log form
//! separated   3 u8, number u64, kv_len u32, CRC-32C of kv u32; log form with an empty value
//! ```
//!
//! The tree `values` holds the whole log form under that number. Length and checksum are those of
//! the whole `KeyValue`, so sums and hashes read no value.

use bytes::{Buf, BufMut, Bytes};

use crate::base::ChangeId;
use crate::base::crc::crc32c;
use crate::base::record::{Malformed, Record, RecordHeader};

/// No log form begins with this byte.
const SEPARATED: u8 = 3;
const PREFIX_BYTES: usize = 17;

/// Leads from a version to its value in the tree `values`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueRef {
    /// The key in that tree.
    pub number: u64,
    /// Bytes of the version's `KeyValue`, with the value.
    pub kv_len: u32,
    /// CRC-32C of these bytes.
    pub kv_crc: u32,
}

/// A version of `current` or `undo`.
#[derive(Clone, Debug)]
pub struct StoredVersion {
    /// Its value is empty if `separated` is there.
    pub record: Record,
    /// Where its value is.
    pub separated: Option<ValueRef>,
}

impl From<Record> for StoredVersion {
    fn from(record: Record) -> StoredVersion {
        StoredVersion { record, separated: None }
    }
}

impl StoredVersion {
    /// The stored form of a live version whose value gets this number.
    #[must_use]
    pub fn separate(record: &Record, number: u64) -> Bytes {
        let (rest, kv) = (record.without_value(), record.kv());
        let mut out = Vec::with_capacity(PREFIX_BYTES + rest.log().len());
        out.put_u8(SEPARATED);
        out.put_u64_le(number);
        out.put_u32_le(u32::try_from(kv.len()).expect("a record is far below 4 GiB"));
        out.put_u32_le(crc32c(kv));
        out.put_slice(rest.log());
        out.into()
    }

    /// Reads a stored form, sharing its memory.
    ///
    /// # Errors
    /// [`Malformed`] says what is wrong with it.
    pub fn decode(mut stored: Bytes) -> Result<StoredVersion, Malformed> {
        let separated = reference_of(&stored)?;
        stored.advance(separated.map_or(0, |_| PREFIX_BYTES));
        let record = Record::decode(stored)?;
        if separated.is_some() && (record.is_tombstone() || !record.value().is_empty()) {
            return Err(Malformed("a reference to a value beside a value or a deletion"));
        }
        Ok(StoredVersion { record, separated })
    }

    /// The header of a stored form, after which more may stand. `kv_len` counts the value, and
    /// `log_len` is the length of the stored form.
    ///
    /// # Errors
    /// [`Malformed`] says what is wrong with it.
    pub fn head(bytes: &[u8]) -> Result<RecordHeader, Malformed> {
        let Some(value) = reference_of(bytes)? else { return Record::head(bytes) };
        let head = Record::head(&bytes[PREFIX_BYTES..])?;
        let (kv_len, log_len) = (value.kv_len as usize, PREFIX_BYTES + head.log_len);
        Ok(RecordHeader { kv_len, log_len, ..head })
    }

    /// Bytes of its `KeyValue`, with the value.
    #[must_use]
    pub fn kv_len(&self) -> usize {
        self.separated.map_or(self.record.kv().len(), |value| value.kv_len as usize)
    }

    /// A copy that does not share the memory of a page.
    #[must_use]
    pub fn copied(&self) -> StoredVersion {
        StoredVersion { record: self.record.copied(), separated: self.separated }
    }
}

impl ValueRef {
    /// The whole version at `at`, from what the tree `values` has under this number.
    ///
    /// # Errors
    /// [`Malformed`]: that is nothing, or another version.
    pub fn join(&self, at: ChangeId, value: Option<&[u8]>) -> Result<Record, Malformed> {
        let value = value.ok_or(Malformed("a value is missing that a version names"))?;
        // A copy: the neighbours of a value in its page are rarely wanted with it.
        let whole = Record::decode(Bytes::copy_from_slice(value))?;
        let is_it = whole.at() == at && whole.kv().len() == self.kv_len as usize;
        if is_it { Ok(whole) } else { Err(Malformed("a value of another version than names it")) }
    }
}

/// The reference with which a stored form begins, if it has one.
///
/// # Errors
/// [`Malformed`]: the reference is cut off.
pub fn reference_of(stored: &[u8]) -> Result<Option<ValueRef>, Malformed> {
    if stored.first() != Some(&SEPARATED) {
        return Ok(None);
    }
    let mut rest = stored.get(1..PREFIX_BYTES).ok_or(Malformed("a reference that is cut off"))?;
    let number = rest.get_u64_le();
    Ok(Some(ValueRef { number, kv_len: rest.get_u32_le(), kv_crc: rest.get_u32_le() }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::record::PutFields;
    use crate::base::{LeaseId, Revision, Sub};

    fn version(revision: i64) -> Record {
        Record::put(PutFields {
            key: b"key",
            value: &[7; 300],
            revision: Revision(revision),
            sub: Sub(3),
            create: Revision(4),
            version: 2,
            lease: LeaseId(5),
        })
    }

    #[test]
    fn a_separated_version_joins_its_own_value_and_no_other() {
        let whole = version(9);
        let bytes = StoredVersion::separate(&whole, 77);
        let head = StoredVersion::head(&bytes).expect("own encoding");
        assert_eq!((head.kv_len, head.log_len), (whole.kv().len(), bytes.len()));
        let stored = StoredVersion::decode(bytes.clone()).expect("own encoding");
        assert_eq!(stored.separated.map(|value| value.number), Some(77));
        assert_eq!(stored.record.kv(), whole.without_value().kv());
        let join =
            |value: Option<&[u8]>| stored.separated.expect("a number").join(whole.at(), value);
        assert_eq!(join(Some(whole.log())).expect("its value").log(), whole.log());
        assert!(join(Some(version(10).log())).is_err() && join(None).is_err());
        assert!((0..bytes.len()).all(|len| StoredVersion::decode(bytes.slice(..len)).is_err()));
        let with_value = [&bytes[..PREFIX_BYTES], whole.log()].concat();
        assert!(StoredVersion::decode(with_value.into()).is_err());
    }
}
