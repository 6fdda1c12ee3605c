//! An old shard: its trees, one after the other, entry by entry.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::{ReshardError, ReshardOp, Side, root_of, tagged};
use crate::base::limits::CHECKPOINT_SLICE_BYTES;
use crate::base::range::KeyRange;
use crate::base::record::Malformed;
use crate::shard::disk::{DiskFault, Token};
use crate::shard::pages::{CheckpointState, FileId, PageFile, PageRef};
use crate::shard::tree::{
    Aggregate, Damaged, Form, LeafEntry, ReadStop, Replaced, Root, StoredVersion, TreeKind,
    TreeReader, UndoChain, UndoRecord, Walk, entry_sum, value_key,
};

const NONE_JOINED: (Aggregate, Aggregate) = (Aggregate::EMPTY, Aggregate::EMPTY);

#[derive(Debug)]
pub(super) struct ShardSource {
    file: PageFile,
    /// Entries that were read and are not taken.
    ready: VecDeque<(Bytes, Bytes)>,
    /// The key that was read last, of this tree.
    after: Option<Bytes>,
    is_ended: bool,
    /// The page that is waited for; `None` within: any read that ends.
    awaits: Option<Option<PageRef>>,
    /// Sums of this tree's entries that were joined with their values: before, and afterwards.
    joined: (Aggregate, Aggregate),
}

impl ShardSource {
    /// The trees of a file, whose newest checkpoint has to be of `state` but for its roots.
    pub(super) fn new(
        file: PageFile,
        state: &CheckpointState,
    ) -> Result<ShardSource, ReshardError> {
        let superblock = *file.newest();
        let name = FileId(superblock.identity.shard);
        let roots = superblock.state.roots;
        if superblock.state != (CheckpointState { roots, ..*state }) {
            return Err(ReshardError::Apart { file: name });
        }
        for stored in roots.all().iter().flatten() {
            Root::from_stored(stored).map_err(|what| ReshardError::Root { file: name, what })?;
        }
        let (ready, after) = (VecDeque::new(), None);
        Ok(ShardSource { file, ready, after, is_ended: false, awaits: None, joined: NONE_JOINED })
    }

    pub(super) fn file(&self) -> FileId {
        FileId(self.file.newest().identity.shard)
    }

    /// What a tree holds, with the values that were joined with its entries so far.
    pub(super) fn sum(&self, kind: TreeKind) -> Aggregate {
        let total = self.root(kind).map_or(Aggregate::EMPTY, |root| root.total);
        let (before, after) = self.joined;
        Aggregate {
            bytes: total.bytes.saturating_add(after.bytes).saturating_sub(before.bytes),
            hash: total.hash.wrapping_add(after.hash).wrapping_sub(before.hash),
            ..total
        }
    }

    pub(super) fn begin_tree(&mut self) {
        self.joined = NONE_JOINED;
        self.after = None;
        self.is_ended = false;
    }

    /// Whether its next entry has to be read first.
    pub(super) fn is_waiting(&self) -> bool {
        self.ready.is_empty() && !self.is_ended
    }

    /// The key of its next entry.
    pub(super) fn next_key(&self) -> Option<&[u8]> {
        self.ready.front().map(|(key, _)| &key[..])
    }

    /// Takes its next entry.
    pub(super) fn take(&mut self) -> Option<(Bytes, Bytes)> {
        self.ready.pop_front()
    }

    /// Reads entries if it has none, or asks for the pages that they are in.
    pub(super) fn fill(
        &mut self,
        kind: TreeKind,
        out: &mut Vec<ReshardOp>,
    ) -> Result<(), ReshardError> {
        if !self.is_waiting() || self.awaits.is_some() {
            return Ok(());
        }
        let mut left = CHECKPOINT_SLICE_BYTES;
        let (ready, joined, mut stop) = (&mut self.ready, &mut self.joined, None);
        let all = KeyRange::all();
        let reader = TreeReader::new(kind, root(&self.file, kind), &self.file);
        let walked = reader.walk(&all, self.after.as_deref(), &mut |entry| {
            let (key, value) = match whole(&self.file, kind, &entry, joined) {
                Ok(value) => (Bytes::copy_from_slice(entry.key()), value),
                Err(why) => {
                    stop = Some(why);
                    return ControlFlow::Break(());
                }
            };
            left = left.saturating_sub(key.len() + value.len());
            ready.push_back((key, value));
            if left > 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        if let Some((last, _)) = self.ready.back() {
            self.after = Some(last.clone());
        }
        match stop.map_or(walked, Err) {
            Ok(Walk::Ended) => self.is_ended = true,
            Ok(Walk::Broken) => {}
            Err(ReadStop::Wanted(pages)) => {
                let is_taken = self.file.wish_ahead(&pages);
                self.awaits = Some(pages.first().copied().filter(|_| is_taken));
                self.submit_pending(out);
            }
            Err(ReadStop::Damaged(what)) => {
                return Err(ReshardError::Tree { file: self.file(), what });
            }
        }
        Ok(())
    }

    pub(super) fn on_read(
        &mut self,
        token: Token,
        result: Result<Bytes, DiskFault>,
        out: &mut Vec<ReshardOp>,
    ) -> Result<(), ReshardError> {
        let read = self.file.on_read(token, result);
        let read = read.map_err(|fault| ReshardError::Fault { side: Side::Old, fault })?;
        self.awaits.take_if(|awaited| awaited.is_none_or(|awaited| awaited == read.page()));
        self.submit_pending(out);
        Ok(())
    }

    fn submit_pending(&mut self, out: &mut Vec<ReshardOp>) {
        let mut ops = Vec::new();
        self.file.submit_pending(&mut ops);
        out.extend(tagged(Side::Old, self.file(), ops));
    }

    fn root(&self, kind: TreeKind) -> Option<Root> {
        root(&self.file, kind)
    }
}

/// The value of an entry, with the value of its version. The numbers of `values` belong to one
/// shard, so a new store begins with whole versions, and its server converts it.
fn whole(
    file: &PageFile,
    kind: TreeKind,
    entry: &LeafEntry<'_>,
    (before, after): &mut (Aggregate, Aggregate),
) -> Result<Bytes, ReadStop> {
    let page = root(file, kind).expect("it has an entry").page;
    let damaged = |Malformed(what)| ReadStop::Damaged(Damaged { page, what });
    let join = |version: &StoredVersion| {
        let Some(value) = version.separated else { return Ok(None) };
        let values = TreeReader::new(TreeKind::Values, root(file, TreeKind::Values), file);
        let found = values.get(&value_key(value.number))?;
        value.join(version.record.at(), found.as_deref()).map(Some).map_err(damaged)
    };
    let stored = entry.value_bytes();
    let whole = match kind {
        TreeKind::Current => {
            let (version, chain) = UndoChain::split(&stored).map_err(damaged)?;
            let record = join(&StoredVersion::decode(version).map_err(damaged)?)?;
            record.map(|record| chain.behind(&record))
        }
        TreeKind::Undo => match UndoRecord::decode(&stored).map_err(damaged)? {
            UndoRecord { turn, key, replaced: Replaced::Whole { version, before } } => {
                join(&version)?.map(|it| Form::Whole { log: it.log(), before }.encode(turn, &key))
            }
            _ => None,
        },
        TreeKind::Leased | TreeKind::Meta | TreeKind::Values => None,
    };
    let Some(whole) = whole.map(|whole| whole.into_bytes()) else { return Ok(stored) };
    before.add(&entry_sum(kind, entry.key(), &stored).map_err(damaged)?);
    after.add(&entry_sum(kind, entry.key(), &whole).map_err(damaged)?);
    Ok(whole)
}

fn root(file: &PageFile, kind: TreeKind) -> Option<Root> {
    let stored = *root_of(&mut { file.newest().state.roots }, kind);
    stored.map(|stored| Root::from_stored(&stored).expect("roots are checked at the beginning"))
}
