//! Reading versions: through the layers, then `current`, then back through `undo`.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::Store;
use super::values::ReadAhead;
use crate::base::range::{Direction, KeyRange};
use crate::base::record::{Malformed, Record};
use crate::base::{ChangeId, Revision, Sub};
use crate::shard::memtable::{Memtable, Versions};
use crate::shard::mvcc::source::{
    AsOf, Content, CountState, PartialCount, ReadStop, VersionSource, VersionVisitor, Walk,
};
use crate::shard::pages::PageRef;
use crate::shard::tree::{
    Damaged, Delta, EntryVisitor, LeafEntry, Replaced, StoredVersion, TreeKind, UndoChain,
    UndoRecord, ValueRef, reference_of, undo_key,
};

/// Reads of old versions that remember how far they have come while they wait for a page. With one
/// more, another begins again.
const TRAILS_MAX: usize = 128;

/// How far reads of old revisions have come: from a version, towards a revision.
pub(super) type Trails = BTreeMap<(ChangeId, Revision), Trail>;

/// How far a read of an old revision has come.
#[derive(Debug)]
pub(super) struct Trail {
    version: StoredVersion,
    /// The next whole copy.
    whole: Option<ChangeId>,
}

/// The newest version of a key, for a caller that can do without its value.
#[derive(Clone, Debug)]
pub struct NewestHead {
    /// `None`: the key is not live.
    pub record: Option<Arc<Record>>,
    /// The value is large, and was not read.
    pub lacks_value: bool,
}

/// Why a way back ends.
enum Gap {
    /// The key did not exist before.
    Beginning,
    Stop(ReadStop),
}

impl From<ReadStop> for Gap {
    fn from(stop: ReadStop) -> Gap {
        Gap::Stop(stop)
    }
}

/// A key's versions in the layers, the newest layer first.
type InLayers<'a> = [Option<&'a Versions>; 2];

impl Store {
    /// The newest version of `key`, if it is live.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged; so for all reads.
    pub fn newest(&self, key: &[u8]) -> Result<Option<Arc<Record>>, ReadStop> {
        self.live(key, (AsOf::Newest, Content::Values))
    }

    /// The same, without its value if that stands in the tree `values`.
    ///
    /// # Errors
    /// [`ReadStop`].
    pub fn newest_head(&self, key: &[u8]) -> Result<NewestHead, ReadStop> {
        let (record, lacks_value) = match self.in_layers_as_of(key, AsOf::Newest) {
            Some(record) => (Some(Arc::clone(record)), false),
            None => self.current(key)?.map_or((None, false), |(newest, _)| {
                (Some(Arc::new(newest.record)), newest.separated.is_some())
            }),
        };
        Ok(NewestHead { record: record.filter(|record| !record.is_tombstone()), lacks_value })
    }

    /// The version of `key` as of `revision`, if it was live then.
    ///
    /// # Errors
    /// [`ReadStop`].
    pub fn at(&self, key: &[u8], revision: Revision) -> Result<Option<Arc<Record>>, ReadStop> {
        self.check_readable(revision);
        self.live(key, (AsOf::At(revision), Content::Values))
    }

    /// The same, but it may lack its value.
    ///
    /// # Errors
    /// [`ReadStop`].
    pub fn head_at(&self, key: &[u8], revision: Revision) -> Result<Option<Arc<Record>>, ReadStop> {
        self.check_readable(revision);
        self.live(key, (AsOf::At(revision), Content::Keys))
    }

    fn live(&self, key: &[u8], wanted: (AsOf, Content)) -> Result<Option<Arc<Record>>, ReadStop> {
        let last = match self.in_layers_as_of(key, wanted.0) {
            Some(record) => Some(Arc::clone(record)),
            None => match self.current(key)? {
                Some(newest) => self.back(newest, wanted)?.map(|found| Arc::new(found.record)),
                None => None,
            },
        };
        Ok(last.filter(|record| !record.is_tombstone()))
    }

    pub(super) fn in_layers_as_of(&self, key: &[u8], as_of: AsOf) -> Option<&Arc<Record>> {
        self.layers().find_map(|layer| last_of(layer.versions_of(key)?, as_of))
    }

    /// Live keys of `range` at the newest revision.
    ///
    /// # Errors
    /// [`ReadStop`].
    pub fn count_newest(&self, range: &KeyRange) -> Result<u64, ReadStop> {
        if let Some(key) = range.as_single() {
            return Ok(u64::from(self.live(key, (AsOf::Newest, Content::Count))?.is_some()));
        }
        let below = self.tree(TreeKind::Current).count(range)?.live;
        let net: i64 = self.layers().map(|layer| layer.net(range)).sum();
        // A layer may delete a key that is not there, if the leader had another state.
        Ok(below.saturating_add_signed(net))
    }

    /// The newest version of a key below the layers, a tombstone included, and its chain. A copy:
    /// a caller that keeps a version must not keep its page.
    pub(super) fn current(
        &self,
        key: &[u8],
    ) -> Result<Option<(StoredVersion, UndoChain)>, ReadStop> {
        let Some(value) = self.tree(TreeKind::Current).get(key)? else { return Ok(None) };
        self.version(&Bytes::copy_from_slice(&value)).map(Some)
    }

    /// The newest version of a key below the layers, a tombstone included.
    pub(super) fn below(&self, key: &[u8]) -> Result<Option<Record>, ReadStop> {
        self.current(key)?.map(|(newest, _)| self.load(&newest)).transpose()
    }

    /// What a value of `current` says.
    pub(super) fn version(&self, value: &Bytes) -> Result<(StoredVersion, UndoChain), ReadStop> {
        let parts = UndoChain::split(value);
        let decoded = parts.and_then(|(log, chain)| Ok((StoredVersion::decode(log)?, chain)));
        decoded.map_err(|what| self.damaged(TreeKind::Current, what))
    }

    /// From the newest version of a key below the layers to the last one as of a state, a tombstone
    /// included. The way may lead over more pages than the cache holds, so a read that stops on it
    /// goes on from there.
    pub(super) fn back(
        &self,
        (newest, chain): (StoredVersion, UndoChain),
        (as_of, content): (AsOf, Content),
    ) -> Result<Option<StoredVersion>, ReadStop> {
        let is_complete = |it: &StoredVersion| it.separated.is_none() || content != Content::Values;
        let revision = match as_of {
            AsOf::At(revision) if revision < newest.record.revision => revision,
            _ if is_complete(&newest) => return Ok(Some(newest)),
            _ => return Ok(Some(self.load(&newest)?.into())),
        };
        let way = (newest.record.at(), revision);
        let reached = self.trails.borrow_mut().remove(&way);
        let mut trail = reached.unwrap_or(Trail { version: newest, whole: chain.whole });
        let stop = loop {
            match self.step_back(&mut trail, revision) {
                Ok(true) => {}
                Ok(false) if is_complete(&trail.version) => return Ok(Some(trail.version)),
                Ok(false) => match self.load(&trail.version) {
                    Ok(record) => return Ok(Some(record.into())),
                    Err(stop) => break stop,
                },
                Err(Gap::Beginning) => return Ok(None),
                Err(Gap::Stop(stop)) => break stop,
            }
        };
        let mut trails = self.trails.borrow_mut();
        if trails.len() == TRAILS_MAX {
            trails.pop_first();
        }
        trail.version = trail.version.copied();
        trails.insert(way, trail);
        Err(stop)
    }

    /// Goes back by one entry, if the version is above `revision`: to the next whole copy while
    /// that is, too, then from one version to the one that it replaced.
    fn step_back(&self, trail: &mut Trail, revision: Revision) -> Result<bool, Gap> {
        if let Some(place) = trail.whole.filter(|(named, _)| *named > revision) {
            let Replaced::Whole { version, before } = self.undone(place)?.replaced else {
                let what = Malformed("an entry that is named holds no whole version");
                return Err(self.damaged(TreeKind::Undo, what).into());
            };
            if before.is_some_and(|before| before >= place) {
                let what = Malformed("an entry that names a later one");
                return Err(self.damaged(TreeKind::Undo, what).into());
            }
            trail.whole = before;
            // The last of them alone is needed.
            if before.is_none_or(|(named, _)| named <= revision) {
                trail.version = version.copied();
            }
            return Ok(true);
        }
        if trail.version.record.revision <= revision {
            return Ok(false);
        }
        let version = match self.undone(trail.version.record.at())?.replaced {
            Replaced::Nothing => return Err(Gap::Beginning),
            Replaced::Whole { version, .. } => version.copied(),
            Replaced::Delta(delta) => self.expand(&delta, &self.load(&trail.version)?)?.into(),
        };
        if version.record.at() >= trail.version.record.at() {
            let what = Malformed("an entry that leads to a later version");
            return Err(self.damaged(TreeKind::Undo, what).into());
        }
        trail.version = version;
        Ok(true)
    }

    /// What undoes the change at a place that a version names.
    fn undone(&self, place: ChangeId) -> Result<UndoRecord, ReadStop> {
        let missing = Malformed("an entry is missing that a version names");
        let value = self.tree(TreeKind::Undo).get(&undo_key(place))?;
        let undone = value.ok_or(missing).and_then(|value| UndoRecord::decode(&value));
        undone.map_err(|what| self.damaged(TreeKind::Undo, what))
    }

    /// The version that `next` replaced.
    pub(super) fn expand(&self, delta: &Delta, next: &Record) -> Result<Record, ReadStop> {
        let expanded = self.deltas.borrow_mut().expand(delta, next);
        expanded.map_err(|what| self.damaged(TreeKind::Undo, what))
    }

    pub(super) fn check_readable(&self, revision: Revision) {
        let cut = self.cut;
        assert!(revision >= cut, "a read at {revision}, below the cut at {cut}: it held nothing");
    }

    /// A tree holds what it cannot hold, or lacks what it must hold. One that has no page at all is
    /// the superblock's fault.
    pub(super) fn damaged(&self, kind: TreeKind, what: Malformed) -> ReadStop {
        let page = self.root(kind).map_or_else(|| self.file.newest().place(), |root| root.page);
        ReadStop::Damaged(Damaged { page, what: what.0 })
    }

    /// The keys of `range` that the layers hold, in this direction: all, or those that follow
    /// `after`.
    pub(super) fn above<'a>(
        &'a self,
        range: &KeyRange,
        direction: Direction,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], InLayers<'a>)> + use<'a> {
        let mut young = self.active.scan(range, direction, after).peekable();
        let frozen = self.frozen.as_ref();
        let old = frozen.map(|frozen| frozen.table.scan(range, direction, after));
        let mut old = old.into_iter().flatten().peekable();
        std::iter::from_fn(move || {
            let order = match (young.peek(), old.peek()) {
                (Some((young, _)), Some((old, _))) => direction.compare(young, old),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (None, None) => return None,
            };
            let young = if order.is_le() { young.next() } else { None };
            let old = if order.is_ge() { old.next() } else { None };
            let (key, _) = young.or(old)?;
            Some((key, [young, old].map(|found| found.map(|(_, versions)| versions))))
        })
    }
}

/// What the layers say of a key; `None`: what is below them decides.
#[expect(clippy::option_option, reason = "not live is not the same as not known")]
fn in_layers<'a>(found: InLayers<'a>, as_of: AsOf) -> Option<Option<&'a Arc<Record>>> {
    let last = found.into_iter().flatten().find_map(|versions| last_of(versions, as_of))?;
    Some(Some(last).filter(|record| !record.is_tombstone()))
}

fn last_of(versions: &Versions, as_of: AsOf) -> Option<&Arc<Record>> {
    match as_of {
        AsOf::Newest => versions.last(),
        AsOf::At(revision) => versions.last_at(revision),
    }
}

impl VersionSource for Store {
    fn walk(
        &self,
        range: &KeyRange,
        direction: Direction,
        after: Option<&[u8]>,
        wanted: (AsOf, Content),
        visit: &mut VersionVisitor<'_>,
    ) -> Result<Walk, ReadStop> {
        // A key by itself needs no page where a layer knows it.
        if let Some(key) = range.as_single() {
            self.check_state(wanted.0);
            if after.is_some_and(|after| direction.compare(key, after).is_le()) {
                return Ok(Walk::Ended);
            }
            let live = self.live(key, wanted)?;
            return Ok(match visit(key, live.as_ref()) {
                ControlFlow::Continue(()) => Walk::Ended,
                ControlFlow::Break(()) => Walk::Broken,
            });
        }
        self.walk_stored(range, direction, after, wanted, |key, live, _| visit(key, live))
    }

    fn count_slice(
        &self,
        range: &KeyRange,
        as_of: AsOf,
        from: CountState,
        budget: usize,
    ) -> Result<PartialCount, ReadStop> {
        if as_of == AsOf::Newest {
            return self.count_newest(range).map(PartialCount::Total);
        }
        self.check_readable(from.reached.0);
        let mut state = from;
        let counted = self.count_back(range, &mut state, budget);
        match counted {
            // What was passed in this slice is passed for good.
            Err(ReadStop::Wanted(_)) if state != from => Ok(PartialCount::Partly(state)),
            other => other,
        }
    }

    fn counts_slower_than_walking(&self, range: &KeyRange, as_of: AsOf) -> bool {
        let AsOf::At(revision) = as_of else { return false };
        let mut changes: usize = self.layers().map(|layer| layer.changes_above(revision)).sum();
        let mut keys: usize = self.layers().map(|layer| layer.keys_about(range)).sum();
        if revision < self.tree_revision {
            changes += self.trees.undo.map_or(0, |root| whole(root.total.live));
        }
        // Most ask for a revision that is hardly old: no need to look into the tree.
        if changes / 8 <= keys {
            return false;
        }
        if let Some(root) = self.trees.current {
            let within = self.tree(TreeKind::Current).count(range);
            keys += whole(within.map_or(root.total.live, |within| within.live));
        }
        // A key costs more to visit than a change to pass over.
        changes / 8 > keys
    }
}

fn whole(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

impl Store {
    fn check_state(&self, as_of: AsOf) {
        if let AsOf::At(revision) = as_of {
            self.check_readable(revision);
        }
    }

    /// Like [`VersionSource::walk`]. A version that comes without its value says where that is.
    pub(super) fn walk_stored(
        &self,
        range: &KeyRange,
        direction: Direction,
        after: Option<&[u8]>,
        wanted @ (as_of, content): (AsOf, Content),
        mut visit: impl FnMut(&[u8], Option<&Arc<Record>>, Option<ValueRef>) -> ControlFlow<()>,
    ) -> Result<Walk, ReadStop> {
        self.check_state(as_of);
        let mut above = self.above(range, direction, after).peekable();
        let (mut stop, mut reached, mut loaded) = (None, None, 0);
        let mut visit_below = |entry: LeafEntry<'_>| {
            let is_before = |key: &[u8]| direction.compare(key, entry.key()).is_lt();
            while let Some((key, found)) = above.next_if(|(key, _)| is_before(key)) {
                if visit(key, in_layers(found, as_of).flatten(), None).is_break() {
                    return ControlFlow::Break(());
                }
            }
            let found = above.next_if(|(key, _)| *key == entry.key());
            if let Some(live) = found.and_then(|(_, found)| in_layers(found, as_of)) {
                return visit(entry.key(), live, None);
            }
            match self.version(&entry.value_bytes()).and_then(|newest| self.back(newest, wanted)) {
                Ok(version) => {
                    loaded += 1;
                    let live = version.filter(|version| !version.record.is_tombstone());
                    let (live, value) = live.map(|it| (Arc::new(it.record), it.separated)).unzip();
                    visit(entry.key(), live.as_ref(), value.flatten())
                }
                Err(why) => {
                    (stop, reached) = (Some(why), Some(entry.key().to_vec()));
                    ControlFlow::Break(())
                }
            }
        };
        let walked = self.walk_current(range, direction, after, &mut visit_below)?;
        match stop {
            // A walk that has just begun does not read ahead: it may end here.
            Some(ReadStop::Wanted(pages)) if content == Content::Values && loaded > 0 => {
                return Err(self.read_ahead(range, direction, reached.as_deref(), pages));
            }
            Some(why) => return Err(why),
            None if walked == Walk::Broken => return Ok(Walk::Broken),
            None => {}
        }
        for (key, found) in above {
            if visit(key, in_layers(found, as_of).flatten(), None).is_break() {
                return Ok(Walk::Broken);
            }
        }
        Ok(Walk::Ended)
    }

    fn walk_current(
        &self,
        range: &KeyRange,
        direction: Direction,
        after: Option<&[u8]>,
        visit: &mut EntryVisitor<'_>,
    ) -> Result<Walk, ReadStop> {
        let tree = self.tree(TreeKind::Current);
        match direction {
            Direction::Ascending => tree.walk(range, after, visit),
            Direction::Descending => tree.walk_back(range, after, visit),
        }
    }

    /// The pages that a walk wants, and those of the values of its next keys.
    fn read_ahead(
        &self,
        range: &KeyRange,
        direction: Direction,
        after: Option<&[u8]>,
        wanted: Vec<PageRef>,
    ) -> ReadStop {
        let mut ahead = ReadAhead::new(self);
        // The walk itself comes to what is missing or damaged here.
        let _ = self.walk_current(range, direction, after, &mut |entry| match ahead
            .add(reference_of(entry.value()).ok().flatten())
        {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        });
        ahead.stop(self, wanted)
    }

    /// Passes over at most `budget` changes and takes the whole count when none is left.
    fn count_back(
        &self,
        range: &KeyRange,
        state: &mut CountState,
        budget: usize,
    ) -> Result<PartialCount, ReadStop> {
        let mut left = budget;
        let is_below = state.reached < (self.tree_revision, Sub(u32::MAX));
        if is_below && !self.pass_undo(range, state, &mut left)? {
            return Ok(PartialCount::Partly(*state));
        }
        let layers: [Option<&Memtable>; 2] =
            [self.frozen.as_ref().map(|frozen| &*frozen.table), Some(&self.active)];
        for layer in layers.into_iter().flatten() {
            let (net, reached) = layer.net_created(range, state.reached, left);
            state.net += net;
            if let Some(reached) = reached {
                state.reached = reached;
                return Ok(PartialCount::Partly(*state));
            }
            state.reached = state.reached.max(layer.last_change());
        }
        // Taken in the same slice as the last changes, so the two agree.
        let now = self.count_newest(range)?;
        Ok(PartialCount::Total(now.saturating_add_signed(-state.net)))
    }
}
