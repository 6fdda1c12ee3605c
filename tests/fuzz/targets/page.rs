//! Pages of a tree: the check that a page file is opened with, then everything that reads or
//! merges what it accepted.
//!
//! ```text
//! item        a page, children before their branch; flags: mend 1 references, 2 the end,
//!             4 the slots; the last one is the root
//! ```

use bytes::Bytes;
use ringbolt::base::record::{PutFields, Record};
use ringbolt::base::{LeaseId, Revision, Sub};
use ringbolt::shard::PageSizes;
use ringbolt::shard::pages::{PageRef, PageSink, Pages, SUPERBLOCK_UNITS};
use ringbolt::shard::store::meta;
use ringbolt::shard::tree::{
    Aggregate, Delta, Form, LeafValue, MergeStep, Replacement, Root, StoredVersion, TreeChange,
    TreeKind, TreeMerge, TreeReader, UndoChain, ValueSweep, leased_key, references, undo_key,
    value_key,
};

use super::tree::{KINDS, checked, grow, kind_of, mend, read_all, reference};
use super::{Item, input, items};
use ringbolt::base::record::KeyTransition;

/// Pages in memory, of which those are there that were accepted.
#[derive(Default)]
struct Memory(Vec<Option<Bytes>>);

impl Pages for Memory {
    fn page(&self, at: PageRef) -> Option<Bytes> {
        self.0.get((at.unit - SUPERBLOCK_UNITS) as usize)?.clone()
    }

    fn holds(&self, at: PageRef) -> bool {
        self.page(at).is_some()
    }
}

impl PageSink for Memory {
    fn write(&mut self, logical: Bytes, _: bool) -> PageRef {
        let at = reference(self.0.len(), &logical).expect("a merge writes pages of some bytes");
        self.0.push(Some(logical));
        at
    }

    fn free(&mut self, _: PageRef) {}
}

/// Runs it.
pub fn run(data: &[u8]) -> bool {
    let mut memory = Memory::default();
    let mut refs = Vec::new();
    let mut keys = Vec::new();
    let mut last = None;
    for item in items(data) {
        let page = mend(&item, &refs);
        let Some(at) = reference(memory.0.len(), &page) else { continue };
        let page = checked(&page);
        if let Some(page) = &page {
            // A walk through a file asks for these.
            assert!(references(page).is_ok(), "references of a page that was accepted");
            keys.push(first_key(page));
        }
        last = page.as_ref().and_then(|page| Some((kind_of(page)?, page[0], at)));
        memory.0.push(page);
        refs.push(at);
    }
    let Some((kind, height, page)) = last else { return false };
    keys.truncate(6);
    keys.push(Bytes::from_static(b"key-3"));
    let root = Root { page, height, total: Aggregate::EMPTY };
    let is_read = read_all(kind, &TreeReader::new(kind, Some(root), &memory), &keys);
    for drop_below in [0, 5] {
        merge(kind, root, drop_below, &mut memory);
    }
    is_read
}

fn first_key(page: &Bytes) -> Bytes {
    let word = |at: usize| Item::new(0, &page[..]).number(at, 4) as usize;
    page.slice(8 + 8 * word(4)..word(8))
}

fn version(key: &[u8], revision: i64) -> Record {
    Record::put(PutFields {
        key,
        value: b"what comes next",
        revision: Revision(revision),
        sub: Sub(0),
        create: Revision(2),
        version: 2,
        lease: LeaseId::NONE,
    })
}

/// Merges some changes into a tree: what is damaged is told.
fn merge(kind: TreeKind, root: Root, drop_below: i64, memory: &mut Memory) {
    let change =
        |key: &[u8], value: Option<LeafValue>| TreeChange { key: key.to_vec().into(), value };
    let changes = match kind {
        TreeKind::Current => {
            let next = |key: &str| Some(UndoChain::default().behind(&version(key.as_bytes(), 90)));
            vec![
                change(b"key-1", next("key-1")),
                change(b"key-2", None),
                change(b"key-5", next("key-5")),
            ]
        }
        TreeKind::Undo => {
            let value = Form::Nothing.encode(KeyTransition::Created, b"key");
            vec![change(&undo_key((Revision(i64::MAX), Sub(u32::MAX))), Some(value))]
        }
        TreeKind::Leased => {
            vec![change(&leased_key(LeaseId(4), b"key"), Some(LeafValue::default()))]
        }
        TreeKind::Values => {
            vec![change(&value_key(u64::MAX), Some(version(b"key", 90).log().clone().into()))]
        }
        TreeKind::Meta => {
            vec![change(&meta::lease_key(LeaseId(4)), Some(meta::lease_value(9).into()))]
        }
    };
    let (kind, drop_below) = ((kind, PageSizes::default()), Revision(drop_below));
    let mut merge = TreeMerge::new(kind, Some(root), drop_below, changes.into_iter());
    let replaced = Replacement { revision: Revision(3), bytes: 50 };
    let replaced = [(1, replaced)].into_iter().filter(|_| kind.0 == TreeKind::Values).collect();
    merge.sweep(ValueSweep {
        are_unread: false,
        replaced,
        cleans_bytes: 1 << 20,
        is_thorough: kind.0 == TreeKind::Values,
    });
    let mut take = |change: &TreeChange, _: Option<Bytes>| change.value.clone();
    loop {
        match merge.step(memory, &mut take, 1 << 20) {
            Ok(MergeStep::Paused) => {}
            Ok(MergeStep::Wanted(_) | MergeStep::Done(_)) | Err(_) => return,
        }
    }
}

/// Trees of each kind, of one page and of several levels.
pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for kind in KINDS {
        for (count, per_page) in [(1, 4), (4, 4), (9, 3), (20, 2)] {
            let entries: Vec<_> = (0..count).map(|number| entry(kind, number)).collect();
            let entries: Vec<_> = entries
                .into_iter()
                .map(|(key, value)| (key, value.to_vec(), Aggregate::EMPTY))
                .collect();
            let mut pages = Vec::new();
            grow(kind, &entries, per_page, 0, &mut pages);
            seeds.push(input(&pages));
        }
    }
    seeds
}

fn entry(kind: TreeKind, number: i64) -> (Vec<u8>, Bytes) {
    let key = format!("key-{number:02}").into_bytes();
    let place = (Revision(number + 2), Sub(0));
    match kind {
        TreeKind::Current => {
            let whole = (number % 3 == 0).then_some(place);
            let chain = UndoChain { steps: number as u8 % 3, whole };
            let record = match number % 4 {
                3 => Record::tombstone(&key, Revision(number + 9), Sub(1)),
                _ => version(&key, number + 9),
            };
            let stored = match number % 4 {
                1 => StoredVersion::separate(&record, number as u64),
                _ => record.log().clone(),
            };
            (key, chain.after(stored, record.revision).into_bytes())
        }
        TreeKind::Undo => {
            let replaced = version(&key, number + 1);
            let delta = Delta {
                revision: Revision(number + 1),
                sub: Sub(0),
                lease: LeaseId(number),
                is_lease_other: number % 2 == 0,
                kv_len: 40,
                kv_crc: 9,
                frame: Bytes::from_static(b"no frame"),
            };
            let before = (number % 2 == 0).then_some(place);
            let (turn, form) = match number % 4 {
                0 => (KeyTransition::Created, Form::Nothing),
                1 => (KeyTransition::Deleted, Form::Whole { log: replaced.log(), before }),
                2 => (KeyTransition::Updated, Form::Whole { log: replaced.log(), before }),
                _ => (KeyTransition::Updated, Form::Delta(&delta)),
            };
            (undo_key(place).to_vec(), form.encode(turn, &key).into_bytes())
        }
        TreeKind::Leased => match number % 2 {
            0 => (leased_key(LeaseId(number / 2), b""), Bytes::new()),
            _ => (leased_key(LeaseId(number / 2), &key), Bytes::new()),
        },
        TreeKind::Values => {
            (value_key(number as u64).to_vec(), version(&key, number + 1).log().clone())
        }
        TreeKind::Meta => (meta::lease_key(LeaseId(number + 1)).to_vec(), meta::lease_value(60)),
    }
}
