//! Reads what is left in the files of damaged members, for a snapshot. It writes nothing.
//!
//! ```text
//! the member with the newest log   keys ###....######..####    gaps: what it cannot read
//! each further member                      ##..      ##        fills gaps, and leaves smaller ones
//! ```
//!
//! The snapshot has the newest version of each key and no history, so only the trees `current`,
//! `values` and `meta` are needed. The whole log of the first member counts, because entries above
//! its commit index may have been acknowledged.
//!
//! Invariants:
//! - A key is saved once, and with its newest value. A key whose value is in doubt is in a gap.
//! - A further member is used only if it has reached the first member's checkpoint, and only as far
//!   as their logs agree. The first member's log has all changes after that.
//!
//! Tests: tests/server/damage.rs, tests/cluster/salvage.rs.

mod remains;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;

use super::snapshot::ReplayedMeta;
use crate::base::members::Members;
use crate::base::range::KeyRange;
use crate::base::record::Record;
use crate::base::{LeaseId, Revision, ShardId};
use crate::node::{Contents, Disks, Ownership};
use crate::router::Router;

use remains::Remains;

/// TTL of a lease of which only its keys are left.
pub const UNKNOWN_LEASE_TTL_S: i64 = 3_600;

/// The files of one member.
#[derive(Debug)]
pub struct SalvageSource<'a> {
    /// Its data directory, for messages.
    pub name: String,
    /// Its log and its page files.
    pub disks: Disks<'a>,
    /// The member.
    pub whose: Ownership,
}

/// Keys that may be missing from the snapshot.
#[derive(Clone, Debug)]
pub struct KeyGap {
    /// They lie in this range. Other keys of it may be in the snapshot.
    pub range: KeyRange,
    /// At most so many. `None`: that is not known.
    pub keys_max: Option<u64>,
    /// They belong to this shard of each member that could not read them.
    shards: Vec<(Router, ShardId)>,
}

impl KeyGap {
    fn all() -> KeyGap {
        KeyGap { range: KeyRange::all(), keys_max: None, shards: Vec::new() }
    }

    fn contains(&self, key: &[u8]) -> bool {
        self.range.contains(key)
            && self.shards.iter().all(|(router, shard)| router.shard_of(key) == *shard)
    }

    /// The part of it that lies in a shard of another member.
    fn in_shard(&self, router: Router, shard: ShardId) -> Option<KeyGap> {
        let is_apart = self.shards.iter().any(|known| known.0 == router && known.1 != shard);
        let mut part = self.clone();
        part.shards.push((router, shard));
        (!is_apart && router.shards_of(&self.range).contains(shard)).then_some(part)
    }

    /// The part of it in a smaller range, which has at most so many keys.
    fn narrowed(&self, range: KeyRange, keys_max: u64) -> KeyGap {
        let keys_max = Some(self.keys_max.map_or(keys_max, |known| known.min(keys_max)));
        KeyGap { range, keys_max, shards: self.shards.clone() }
    }
}

/// What a salvage has saved, and what not.
#[derive(Debug, Default)]
pub struct SalvageReport {
    /// The snapshot's revision.
    pub revision: Revision,
    /// The keys in it.
    pub keys: u64,
    /// What no member could read, in the order of keys.
    pub gaps: Vec<KeyGap>,
    /// No member could read its leases, alarms, users and roles.
    pub lacks_meta: bool,
    /// Leases that are known only from their keys.
    pub unknown_leases: usize,
    /// The member with the newest log, if the end of that log is missing.
    pub short_log: Option<String>,
    /// Members of which nothing could be read, if the others are no quorum.
    pub unread: Vec<String>,
    /// Why members were not used, or only in part.
    pub notes: Vec<String>,
}

/// Hands each key to `sink` once, in no order. Returns the rest of the snapshot, and the report.
///
/// # Errors
/// A sentence: no member has a checkpoint, the members do not belong together, or `sink` fails.
pub fn salvage(
    sources: &[SalvageSource<'_>],
    sink: &mut dyn FnMut(&Record) -> Result<(), String>,
) -> Result<(Contents, SalvageReport), String> {
    let mut report = SalvageReport::default();
    let members = usable(sources, &mut report.notes, &mut report.unread)?;
    let (mut gaps, mut logged, mut leases) =
        (vec![KeyGap::all()], BTreeSet::new(), BTreeSet::new());
    let mut save = |record: &Record| {
        report.keys += 1;
        leases.insert(record.lease);
        sink(record)
    };
    for member in &members {
        gaps = fill_gaps(member, &gaps, &mut logged, &mut save)?;
    }
    gaps.sort_by(|one, other| one.range.cmp(&other.range));

    let first = &members[0];
    let found = members.iter().find_map(Remains::meta);
    report.lacks_meta = found.is_none();
    let mut meta = found.unwrap_or_else(ReplayedMeta::lost);
    meta.apply(&first.batches);
    for lease in leases.into_iter().filter(|lease| *lease != LeaseId::NONE) {
        report.unknown_leases += usize::from(meta.grant_if_unknown(lease, UNKNOWN_LEASE_TTL_S));
    }
    let (revision, (term, index)) = (first.revision(), first.end());
    let short_log = first.has_short_log.then(|| first.source.name.clone());
    let contents = meta.into_contents((index, term), &Members::default(), revision);
    let voters = contents.members.iter().filter(|member| !member.is_learner).count();
    if 2 * (sources.len() - report.unread.len()) > voters {
        report.unread.clear();
    }
    Ok((contents, SalvageReport { revision, gaps, short_log, ..report }))
}

/// The members that can be used, the one with the newest log first.
fn usable<'a>(
    sources: &'a [SalvageSource<'a>],
    notes: &mut Vec<String>,
    unread: &mut Vec<String>,
) -> Result<Vec<Remains<'a>>, String> {
    let mut found = Vec::new();
    for source in sources {
        match Remains::read(source)? {
            Some(remains) => found.push(remains),
            None => {
                notes.push(format!("{} has no checkpoint that can be read", source.name));
                unread.push(source.name.clone());
            }
        }
    }
    found.sort_by_key(|remains| Reverse((remains.end(), !remains.has_short_log)));
    let mut found = found.into_iter();
    let Some(first) = found.next() else {
        let why = notes.join("; ");
        return Err(format!("{why}: name another member's --data-dir, or restore a backup"));
    };
    let mut others = Vec::new();
    for mut other in found {
        let (name, newest) = (&other.source.name, &first.source.name);
        if other.contradicts(&first) {
            return Err(format!(
                "{name} and {newest} have different histories: name only one of them"
            ));
        }
        if other.has_short_log {
            notes.push(format!("the log of {name} is damaged, and that of {newest} is used"));
        }
        other.drop_entries_beyond(&first);
        if other.applied() >= first.covered() {
            others.push(other);
        } else {
            notes.push(format!("{name} is not used, because it is much older than {newest}"));
        }
    }
    Ok([first].into_iter().chain(others).collect())
}

/// Saves what a member has of the gaps, and returns those that remain. `logged` has the keys that
/// the logs of earlier members have decided, and gets those of this one.
fn fill_gaps(
    member: &Remains<'_>,
    gaps: &[KeyGap],
    logged: &mut BTreeSet<Bytes>,
    save: &mut dyn FnMut(&Record) -> Result<(), String>,
) -> Result<Vec<KeyGap>, String> {
    let mut newest = member.logged_records();
    newest.retain(|key, record| logged.insert(key.clone()) && !record.is_tombstone());
    for gap in gaps {
        let from = newest.range(gap.range.start.clone()..);
        let within = from.take_while(|(key, _)| gap.range.contains(key));
        within.filter(|(key, _)| gap.contains(key)).try_for_each(|(_, record)| save(record))?;
    }
    let mut left = Vec::new();
    for shard in member.router.all().iter() {
        let parts = gaps.iter().filter_map(|gap| gap.in_shard(member.router, shard));
        left.extend(member.read_shard(shard, parts.collect(), logged, save)?);
    }
    // A single key that a log has decided is not missing.
    left.retain(|gap| gap.range.as_single().is_none_or(|key| !logged.contains(key)));
    Ok(left)
}
