//! Compares a member's history with the state of a member whose etcd stopped earlier.
//!
//! etcd's file has every version since its last compaction. So the member that is ahead can sum up
//! the keys that were live at the other one's revision. Leases have no history, and are left out.
//!
//! Tests: translate/tests.rs.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_128;

use super::agreement::{EntryDigest, Likeness, digest_of};
use super::translate::may_write;
use crate::base::Revision;
use crate::bolt::read::BoltSource;
use crate::offline::import::{EtcdEntry, EtcdFile, ImportError, ValueHashes};
use crate::wire::peer::{CheckpointState, Digests};

/// If more entries than these lie between two members, they are counted and not read.
const READ_ENTRIES_MAX: u64 = 10_000;

/// A comparison with an earlier state.
#[derive(Clone, Copy, Debug)]
pub struct Rewind {
    own: CheckpointState,
    anchor: EntryDigest,
    /// `None`: the other member runs release 0.2.0, which tells only the digest.
    theirs: Option<CheckpointState>,
}

impl Rewind {
    /// `None` if `ahead` is not ahead, or runs a release that does not look into its history.
    pub(super) fn of(ahead: &Digests, behind: &Digests) -> Option<Rewind> {
        let own = ahead.checkpoint?;
        let anchor = EntryDigest::anchor(behind).filter(|anchor| anchor.index.0 <= own.index)?;
        Some(Rewind { own, anchor, theirs: behind.checkpoint })
    }

    /// The entry after which `compare` can use etcd's log.
    pub(super) fn wanted_log(&self) -> Option<EntryDigest> {
        (self.own.index - self.anchor.index.0 <= READ_ENTRIES_MAX).then_some(self.anchor)
    }

    /// `file` is the store of this member's etcd. `entries` are any committed ones of its log.
    pub(super) fn compare<S: BoltSource>(
        &self,
        file: &EtcdFile<S>,
        entries: &[EtcdEntry],
    ) -> Result<Likeness, ImportError> {
        let Rewind { own, anchor, theirs } = *self;
        let revisions = self.lowest_revision(entries)..=own.revision;
        let Some(theirs) = theirs else {
            // Another digest proves nothing, because the leases may have changed since.
            let has_digest = |revision: Revision, keys| {
                let state = CheckpointState { revision: revision.0, keys, ..own };
                revisions.contains(&revision.0) && digest_of(&state) == anchor.digest
            };
            let found = find_in_history(file, has_digest)?;
            return Ok(if found.is_some() { Likeness::Equal } else { Likeness::Unknown });
        };
        let has_other_accounts =
            own.auth_revision == theirs.auth_revision && own.accounts != theirs.accounts;
        if has_other_accounts || !revisions.contains(&theirs.revision) {
            return Ok(Likeness::Different(anchor.index));
        }
        if theirs.revision < file.facts().compact.0 {
            return Ok(Likeness::Unknown);
        }
        Ok(match find_in_history(file, |revision, _| revision.0 == theirs.revision)? {
            Some(keys) if keys == theirs.keys => Likeness::Equal,
            Some(_) => Likeness::Different(anchor.index),
            None => Likeness::Unknown,
        })
    }

    /// The lowest revision that this member can have had at the other one's entry. Each entry since
    /// then has made one revision at most.
    fn lowest_revision(&self, entries: &[EtcdEntry]) -> i64 {
        let between = self.anchor.index.0 + 1..=self.own.index;
        let idle = entries.iter().filter(|it| between.contains(&it.index.0) && !may_write(it));
        let writes_max = self.own.index - self.anchor.index.0 - idle.count() as u64;
        self.own.revision.saturating_sub_unsigned(writes_max)
    }
}

/// Offers each revision from the compact one on, with the sum of the hashes of its live keys.
/// Returns the first sum that is wanted. It needs about 40 bytes of memory for each key.
fn find_in_history<S: BoltSource>(
    file: &EtcdFile<S>,
    is_wanted: impl Fn(Revision, u64) -> bool,
) -> Result<Option<u64>, ImportError> {
    let mut live: BTreeMap<[u8; 16], u64> = BTreeMap::new();
    let mut revision = file.facts().compact.max(Revision::EMPTY);
    let mut sum = 0_u64;
    let mut records = file.records()?;
    while let Some((at, record)) = records.next_record()? {
        if at > revision && is_wanted(revision, sum) {
            return Ok(Some(sum));
        }
        revision = revision.max(at);
        let Some(record) = record else { continue };
        let key = xxh3_128(record.key()).to_le_bytes();
        let hash = ValueHashes::hash(&record);
        let replaced =
            if record.is_tombstone() { live.remove(&key) } else { live.insert(key, hash) };
        sum = sum.wrapping_sub(replaced.unwrap_or(0)).wrapping_add(hash);
    }
    Ok(is_wanted(revision, sum).then_some(sum))
}
