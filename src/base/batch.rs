//! One raft entry's worth of effects, shared by every core once it is committed.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use smallvec::SmallVec;

use super::canary::{Canary, is_planted};
use super::effect::Effect;
use super::range::KeyRange;
use super::record::{KeyTransition, Record};
use super::sync::atomic::{AtomicU32, Ordering};
use super::{RaftIndex, Revision, ShardId, Term};

/// A set of shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardSet(u64);

impl ShardSet {
    /// The first `count` shards.
    #[must_use]
    pub fn all(count: u16) -> ShardSet {
        debug_assert!(count <= 64);
        ShardSet(if count >= 64 { u64::MAX } else { (1 << count) - 1 })
    }

    /// Adds a shard.
    pub fn insert(&mut self, shard: ShardId) {
        self.0 |= 1 << shard.0;
    }

    /// Removes a shard.
    pub fn remove(&mut self, shard: ShardId) {
        self.0 &= !(1 << shard.0);
    }

    /// Whether the shard is in it.
    #[must_use]
    pub fn contains(self, shard: ShardId) -> bool {
        self.0 & (1 << shard.0) != 0
    }

    /// How many shards are in it.
    #[must_use]
    pub fn len(self) -> u32 {
        self.0.count_ones()
    }

    /// Whether no shard is in it.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The shards, ascending.
    pub fn iter(self) -> impl Iterator<Item = ShardId> {
        let end = (u64::BITS - self.0.leading_zeros()) as u16;
        (0..end).map(ShardId).filter(move |shard| self.contains(*shard))
    }

    /// The shards of either set.
    #[must_use]
    pub fn union(self, other: ShardSet) -> ShardSet {
        ShardSet(self.0 | other.0)
    }
}

/// An effect with the shard it concerns, by this member's count of shards.
#[derive(Debug)]
pub struct Placed {
    /// The shard that owns the key; `None`: every shard.
    pub shard: Option<ShardId>,
    /// The change.
    pub effect: Effect,
    /// For a record, the key's version below the record's revision, if the key was live there: what
    /// its evaluation found, or the shard that applied it on another member. Not known where that
    /// would have taken a page from disk, nor of what the log held at the start.
    pub previous: OnceLock<Option<Arc<Record>>>,
    /// The encoded event, without and with the previous version; made by the first hub that
    /// needs it and shared by all watchers.
    pub event: [OnceLock<Bytes>; 2],
}

impl Placed {
    /// An effect on one shard, or on all.
    #[must_use]
    pub fn new(shard: Option<ShardId>, effect: Effect) -> Placed {
        Placed { shard, effect, previous: OnceLock::new(), event: Default::default() }
    }

    /// Whether all is known that a watcher can be shown of it.
    #[must_use]
    pub fn knows_previous(&self) -> bool {
        let Effect::Record(record) = &self.effect else { return true };
        // A key that begins has nothing before it.
        record.turn() == KeyTransition::Created || self.previous.get().is_some()
    }
}

/// The effects of one raft entry.
#[derive(Debug)]
struct EntryEffects {
    effects: Vec<Placed>,
    /// How many of them are records.
    records: usize,
}

/// The effects of a batch in log order, with their totals.
///
/// A large operation spans many entries and may have millions of effects. They are added and summed
/// up entry by entry, so that no step of the orderer has to copy or visit all of them.
#[derive(Debug, Default)]
pub struct Effects {
    entries: SmallVec<[EntryEffects; 1]>,
    len: usize,
    records: usize,
    log_bytes: usize,
    /// Bytes of the versions that the records replaced, as far as these are known.
    previous_bytes: usize,
    /// The shards of the records.
    shards: ShardSet,
    compact: Option<Revision>,
    /// The lowest and the highest key. Only an operation of several entries has them.
    bounds: Option<(Bytes, Bytes)>,
}

impl Effects {
    /// Adds the effects of the next entry. `more`: the operation continues in another one.
    pub fn push(&mut self, effects: Vec<Placed>, more: bool) {
        let mut records = 0;
        for placed in &effects {
            self.log_bytes += placed.effect.log_len();
            let previous = placed.previous.get().and_then(Option::as_ref);
            self.previous_bytes += previous.map_or(0, |previous| previous.log().len());
            placed.shard.into_iter().for_each(|shard| self.shards.insert(shard));
            match placed.effect {
                Effect::Record(_) => records += 1,
                Effect::Compact { at } => self.compact = Some(at),
                _ => {}
            }
        }
        if more || !self.entries.is_empty() {
            self.widen_bounds(&effects);
        }
        self.len += effects.len();
        self.records += records;
        self.entries.push(EntryEffects { effects, records });
    }

    fn widen_bounds(&mut self, effects: &[Placed]) {
        let keys = effects.iter().filter_map(|placed| match &placed.effect {
            Effect::Record(record) => Some(record.key()),
            _ => None,
        });
        let known = self.bounds.iter().flat_map(|(low, high)| [&low[..], &high[..]]);
        let keys = keys.chain(known);
        let bounds = keys.clone().min().zip(keys.max());
        self.bounds =
            bounds.map(|(low, high)| (Bytes::copy_from_slice(low), Bytes::copy_from_slice(high)));
    }

    /// How many effects there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// How many of them are records.
    #[must_use]
    pub fn records(&self) -> usize {
        self.records
    }

    /// Their bytes in the log.
    #[must_use]
    pub fn log_bytes(&self) -> usize {
        self.log_bytes
    }

    /// All effects.
    pub fn iter(&self) -> impl Iterator<Item = &Placed> {
        self.iter_from(0)
    }

    /// All effects but the first `offset`.
    pub fn iter_from(&self, mut offset: usize) -> impl Iterator<Item = &Placed> {
        self.entries.iter().flat_map(move |entry| {
            let skipped = offset.min(entry.effects.len());
            offset -= skipped;
            &entry.effects[skipped..]
        })
    }

    /// Every effect that is not a record, and the first record of each revision. It leaves out the
    /// entries that only continue a large operation with further records.
    pub fn outline(&self) -> impl Iterator<Item = &Placed> {
        let entries = self.entries.iter().enumerate();
        entries
            .filter(|(number, entry)| *number == 0 || entry.records < entry.effects.len())
            .flat_map(|(_, entry)| &entry.effects)
    }

    /// Returns false if it is certain that no key of the range changes.
    #[must_use]
    pub fn may_change(&self, range: &KeyRange) -> bool {
        match &self.bounds {
            Some((low, high)) => range.start <= *high && !range.ends_before(low),
            None => self.records > 0,
        }
    }

    /// The effects of each entry.
    pub fn into_entries(self) -> impl Iterator<Item = Vec<Placed>> {
        self.entries.into_iter().map(|entry| entry.effects)
    }
}

impl From<Vec<Placed>> for Effects {
    fn from(entry: Vec<Placed>) -> Effects {
        let mut effects = Effects::default();
        effects.push(entry, false);
        effects
    }
}

/// Effects in log order. Immutable but for what `Placed` fills in once.
#[derive(Debug)]
pub struct Batch {
    /// Index of the raft entry that completed it.
    pub index: RaftIndex,
    /// Term of that entry.
    pub term: Term,
    /// The store's revision before its first effect.
    pub before: Revision,
    /// The store's revision after its last effect.
    pub last: Revision,
    /// Shards it concerns.
    pub shards: ShardSet,
    /// The compact revision it sets, if it holds a compaction.
    pub compact: Option<Revision>,
    /// The changes, sorted by revision and sub.
    pub effects: Effects,
    /// Bytes of its effects and of what they replaced, about.
    pub bytes: u64,
    /// Whether each shard freezes what it has applied up to here: a checkpoint covers that.
    pub freezes: bool,
    unapplied: AtomicU32,
}

impl Batch {
    /// A batch that `shards` have yet to apply. `all` are this member's shards.
    #[must_use]
    pub fn new(
        (index, term): (RaftIndex, Term),
        (before, last): (Revision, Revision),
        effects: impl Into<Effects>,
        all: ShardSet,
    ) -> Batch {
        let effects = effects.into();
        let shards = if effects.records < effects.len { all } else { effects.shards };
        let unapplied = AtomicU32::new(shards.len());
        Batch {
            index,
            term,
            before,
            last,
            shards,
            compact: effects.compact,
            bytes: (effects.log_bytes + effects.previous_bytes) as u64,
            effects,
            freezes: false,
            unapplied,
        }
    }

    /// No entry of the log, but the place after one at which a checkpoint begins.
    #[must_use]
    pub fn checkpoint(at: (RaftIndex, Term), revision: Revision, all: ShardSet) -> Batch {
        let empty = Batch::new(at, (revision, revision), Effects::default(), all);
        Batch { freezes: true, shards: all, unapplied: AtomicU32::new(all.len()), ..empty }
    }

    /// One shard has applied its part. True for the last one.
    pub fn applied_by_one(&self) -> bool {
        let left = self.unapplied.fetch_sub(1, Ordering::SeqCst);
        assert!(left > 0, "a shard applied batch {} twice", self.index);
        left == 1
    }

    /// Whether every shard it concerns has applied it.
    #[must_use]
    pub fn is_applied(&self) -> bool {
        let left = self.unapplied.load(Ordering::SeqCst);
        left == 0 || left == 1 && is_planted(Canary::VisibleBeforeLastShard)
    }
}
