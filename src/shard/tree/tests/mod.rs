//! What the tests share: a disk with a cache that forgets, a merge from end to end, and a check of
//! a whole tree.

mod damage;
mod model;
mod shape;
mod undo;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use super::aggregate::{Child, measure_and_hash};
use super::page::Page;
use super::*;
use crate::base::limits::PAGE_LOGICAL_BYTES_MAX;
use crate::base::prng::Prng;
use crate::base::record::{KeyTransition, PutFields, Record};
use crate::base::{LeaseId, Revision, Sub};
use crate::shard::pages::{HEADER_BYTES, PageRef, PageSink, Pages, SUPERBLOCK_UNITS};
use bytes::Bytes;

/// Pages by their units, which are never used twice, and a cache of a few of them.
#[derive(Clone, Default)]
struct Disk(Rc<RefCell<Inner>>);

#[derive(Default)]
struct Inner {
    pages: BTreeMap<u32, (PageRef, Bytes)>,
    freed: BTreeSet<u32>,
    cached: VecDeque<u32>,
    cache_pages: usize,
    /// Pages that were announced and not written yet, and the most of them so far.
    announced: VecDeque<Bytes>,
    announced_max: usize,
    units: u32,
    /// Levels of the pages that were read, in order.
    read: Vec<u8>,
    written: usize,
    /// Merges write pages from this unit on again.
    moves_from: Option<u32>,
    /// Leaves that were checked, by unit, with their bounds. Pages never change.
    checked: RefCell<BTreeMap<u32, BoundedLeaf>>,
}

type BoundedLeaf = (Child, Vec<u8>, Option<Vec<u8>>);

impl Pages for Disk {
    fn page(&self, at: PageRef) -> Option<Bytes> {
        let inner = &mut *self.0.borrow_mut();
        let place = inner.cached.iter().position(|unit| *unit == at.unit)?;
        inner.cached.remove(place);
        inner.cached.push_back(at.unit);
        let (written, bytes) = &inner.pages[&at.unit];
        assert_eq!(*written, at, "a reference is what was given out");
        Some(bytes.clone())
    }

    fn holds(&self, at: PageRef) -> bool {
        self.0.borrow().cached.contains(&at.unit)
    }
}

impl PageSink for Disk {
    fn write(&mut self, logical: Bytes, _: bool) -> PageRef {
        let inner = &mut *self.0.borrow_mut();
        assert!(logical.len() <= PAGE_LOGICAL_BYTES_MAX, "a page of {} B", logical.len());
        let is_next = inner.announced.pop_front().is_none_or(|page| page == logical);
        assert!(is_next, "a page passes one that was announced");
        inner.units += 1;
        inner.written += 1;
        let stored = u32::try_from(HEADER_BYTES + logical.len()).unwrap();
        let at = PageRef {
            unit: SUPERBLOCK_UNITS - 1 + inner.units,
            units: stored.div_ceil(4096),
            stored,
            logical: logical.len() as u32,
            checksum: crc32c::crc32c(&logical),
        };
        inner.pages.insert(at.unit, (at, logical.clone()));
        at
    }

    fn announce(&mut self, page: &Bytes) {
        let inner = &mut *self.0.borrow_mut();
        inner.announced.push_back(page.clone());
        inner.announced_max = inner.announced_max.max(inner.announced.len());
    }

    fn free(&mut self, at: PageRef) {
        let inner = &mut *self.0.borrow_mut();
        assert!(inner.pages.contains_key(&at.unit), "what is freed was written");
        assert!(inner.freed.insert(at.unit), "a page is freed once");
    }

    fn moves_from(&self) -> u32 {
        self.0.borrow().moves_from.unwrap_or(u32::MAX)
    }
}

impl Disk {
    fn new(cache_pages: usize) -> Disk {
        let disk = Disk::default();
        disk.0.borrow_mut().cache_pages = cache_pages;
        disk
    }

    /// Reads what is wanted; the first of it stays longest.
    fn load(&self, wanted: &[PageRef]) {
        let inner = &mut *self.0.borrow_mut();
        assert!(!wanted.is_empty() && wanted.len() <= 64, "{} pages wanted", wanted.len());
        for at in wanted.iter().rev() {
            assert!(!inner.cached.contains(&at.unit), "a page in memory is not wanted");
            inner.read.push(inner.pages[&at.unit].1[0]);
            inner.cached.push_back(at.unit);
            if inner.cached.len() > inner.cache_pages {
                inner.cached.pop_front();
            }
        }
    }

    /// Calls until nothing is missing.
    fn wait<T>(&self, mut call: impl FnMut() -> Result<T, ReadStop>) -> T {
        let mut last = Vec::new();
        for _ in 0..10_000 {
            match call() {
                Ok(found) => return found,
                Err(ReadStop::Wanted(pages)) => {
                    self.load(&pages);
                    last = pages;
                }
                Err(ReadStop::Damaged(damaged)) => panic!("{damaged}"),
            }
        }
        panic!("a call that never ends, last for {last:?}");
    }

    fn reader(&self, kind: TreeKind, root: Option<Root>) -> TreeReader<'_> {
        TreeReader::new(kind, root, self)
    }

    /// Has the next merge move some pages, or none.
    fn move_some(&self, prng: &mut Prng) {
        let inner = &mut *self.0.borrow_mut();
        let place = prng.below(u64::from(inner.units) + 8) as u32;
        inner.moves_from = Some(place).filter(|_| prng.percent(20));
    }

    /// Levels of the pages read, and pages written, since the last call.
    fn work(&self) -> (Vec<u8>, usize) {
        let inner = &mut *self.0.borrow_mut();
        (std::mem::take(&mut inner.read), std::mem::take(&mut inner.written))
    }
}

type Old = Vec<(Bytes, Option<Bytes>)>;

/// A merge from end to end, then the check of all pages.
fn merge(
    disk: &Disk,
    kind: TreeKind,
    root: Option<Root>,
    drop_below: i64,
    changes: Vec<TreeChange>,
    budget: usize,
) -> (Option<Root>, Old) {
    let mut old = Old::new();
    let mut merge = TreeMerge::new(
        (kind, PageSizes::default()),
        root,
        Revision(drop_below),
        changes.into_iter(),
    );
    let mut sink = disk.clone();
    let (moves_from, new) = (disk.moves_from(), SUPERBLOCK_UNITS + disk.0.borrow().units);
    let root = loop {
        let mut take = |change: &TreeChange, value: Option<Bytes>| {
            old.push((change.key.clone(), value));
            change.value.clone()
        };
        match merge.step(&mut sink, &mut take, budget).expect("an intact tree") {
            MergeStep::Paused => {}
            MergeStep::Wanted(pages) => disk.load(&pages),
            MergeStep::Done(root) => break root,
        }
    };
    check_all(disk, kind, root);
    let stayed = disk.0.borrow().pages.range(moves_from..new.max(moves_from)).count();
    assert_eq!(stayed, 0, "pages that were in the way");
    (root, old)
}

/// Checks every page below `root`, and that all other pages were freed; then forgets those.
fn check_all(disk: &Disk, kind: TreeKind, root: Option<Root>) {
    let inner = &mut *disk.0.borrow_mut();
    let mut reached = BTreeSet::new();
    if let Some(root) = root {
        let child = Child::of(&root);
        check_below(inner, kind, root.height, &child, (&[], None), &mut reached);
    }
    let written: BTreeSet<u32> = inner.pages.keys().copied().collect();
    let kept: BTreeSet<u32> = written.difference(&inner.freed).copied().collect();
    assert_eq!(reached, kept, "what is reached and what was not freed");
    for unit in std::mem::take(&mut inner.freed) {
        inner.pages.remove(&unit);
        inner.cached.retain(|cached| *cached != unit);
    }
}

fn check_below(
    inner: &Inner,
    kind: TreeKind,
    level: u8,
    child: &Child,
    (lower, upper): (&[u8], Option<&[u8]>),
    reached: &mut BTreeSet<u32>,
) {
    let is_inside = |key: &[u8]| key >= lower && upper.is_none_or(|upper| key < upper);
    let mut total = Aggregate::EMPTY;
    let mut add = |entry: LeafEntry<'_>| {
        let all = entry.key_and_value();
        total.add(&measure_and_hash(kind, level, all, entry.key().len()).expect("checked"));
    };
    for at in child.pages() {
        assert!(reached.insert(at.unit), "a page has one parent");
    }
    if level == 0 {
        let leaf = (*child, lower.to_vec(), upper.map(<[u8]>::to_vec));
        if inner.checked.borrow_mut().insert(child.at.unit, leaf.clone()) == Some(leaf) {
            return;
        }
    }
    let pages: Vec<Page> = child.pages().map(|at| check_page(inner, kind, level, at)).collect();
    if level == 0 {
        // What stands in the patch stands before what is in the leaf.
        let mut entries = BTreeMap::new();
        for page in &pages {
            let all = (0..page.len()).map(|place| page.entry(place).expect("checked"));
            entries.extend(all.map(|entry| (entry.key(), entry)));
        }
        assert!(entries.keys().all(|key| is_inside(key)), "a key in its stretch");
        entries.into_values().for_each(add);
    } else {
        let [page] = &pages[..] else { panic!("a branch has no patch") };
        for place in 0..page.len() {
            let entry = page.entry(place).expect("checked");
            assert!(is_inside(entry.key()), "a key in its stretch");
            let next = (place + 1 < page.len()).then(|| page.entry(place + 1).expect("checked"));
            let upper = next.map_or(upper, |next| Some(next.key()));
            let below = page.child(place).expect("checked");
            check_below(inner, kind, level - 1, &below, (entry.key(), upper), reached);
            add(entry);
        }
    }
    assert_eq!(total, child.total, "a branch says what is below it");
}

fn check_page(inner: &Inner, kind: TreeKind, level: u8, at: PageRef) -> Page {
    let (written, bytes) = &inner.pages[&at.unit];
    assert_eq!(*written, at);
    check(bytes).expect("a page that was written");
    Page::open(bytes.clone(), kind, level).expect("a page of its level")
}

/// Entries and bytes of each leaf, in order, but for its patch.
fn leaves(disk: &Disk, kind: TreeKind, root: Option<Root>) -> Vec<(usize, usize)> {
    let entries = |at: PageRef| {
        let bytes = disk.0.borrow().pages[&at.unit].1.clone();
        Page::open(bytes, kind, 0).expect("checked").len()
    };
    let leaves = children(disk, kind, root);
    leaves.iter().map(|leaf| (entries(leaf.at), leaf.at.logical as usize)).collect()
}

/// Each leaf, in order, as its branch holds it.
fn children(disk: &Disk, kind: TreeKind, root: Option<Root>) -> Vec<Child> {
    fn below(inner: &Inner, kind: TreeKind, level: u8, child: Child, out: &mut Vec<Child>) {
        if level == 0 {
            return out.push(child);
        }
        let page = check_page(inner, kind, level, child.at);
        for place in 0..page.len() {
            below(inner, kind, level - 1, page.child(place).expect("checked"), out);
        }
    }
    let mut out = Vec::new();
    if let Some(root) = root {
        below(&disk.0.borrow(), kind, root.height, Child::of(&root), &mut out);
    }
    out
}

fn put(key: &[u8], revision: i64, value: &[u8]) -> Bytes {
    let record = Record::put(PutFields {
        key,
        value,
        revision: Revision(revision),
        sub: Sub(0),
        create: Revision(revision),
        version: 1,
        lease: LeaseId::NONE,
    });
    record.log().clone()
}

fn tombstone(key: &[u8], revision: i64) -> Bytes {
    Record::tombstone(key, Revision(revision), Sub(0)).log().clone()
}

fn change<V: Into<LeafValue>>(key: &[u8], value: Option<V>) -> TreeChange {
    TreeChange { key: Bytes::copy_from_slice(key), value: value.map(V::into) }
}
