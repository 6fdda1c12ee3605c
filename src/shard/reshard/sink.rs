//! A new shard: its page file, and the tree that is built in it.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;

use super::{ReshardError, ReshardOp, Side, root_of, tagged};
use crate::base::Revision;
use crate::base::limits::{CHECKPOINT_SLICE_BYTES, PAGE_WRITES_IN_FLIGHT_MAX};
use crate::shard::PageSizes;
use crate::shard::disk::{DiskFault, Token};
use crate::shard::pages::{
    CheckpointState, FileId, FileIdentity, HEAD_BYTES, PageCompletion, PageFile, Roots, Separation,
    Superblock,
};
use crate::shard::tree::{
    self, Aggregate, LeafValue, MergeStep, Root, TreeChange, TreeKind, TreeMerge,
};

/// What waits to be built, of one tree.
#[derive(Debug, Default)]
struct Queue {
    changes: VecDeque<TreeChange>,
    bytes: usize,
    /// No further one comes.
    is_ended: bool,
}

impl Queue {
    /// Bytes that wait, but for the last entry's.
    fn bytes_before_last(&self) -> usize {
        self.bytes - self.changes.back().map_or(0, bytes_of)
    }
}

fn bytes_of(change: &TreeChange) -> usize {
    change.key.len() + change.value.as_ref().map_or(0, LeafValue::len)
}

/// The queue as a merge sees it. A merge takes an end for the end: it must not find the queue
/// empty while more is to come.
struct Feed(Rc<RefCell<Queue>>);

impl Iterator for Feed {
    type Item = TreeChange;

    fn next(&mut self) -> Option<TreeChange> {
        let mut queue = self.0.borrow_mut();
        let next = queue.changes.pop_front();
        assert!(next.is_some() || queue.is_ended, "a merge took more than it was to move");
        queue.bytes -= next.as_ref().map_or(0, bytes_of);
        next
    }
}

#[derive(Debug)]
pub(super) struct ShardSink {
    file: PageFile,
    queue: Rc<RefCell<Queue>>,
    /// The tree that is built; none: it is through.
    merge: Option<(TreeKind, TreeMerge<Feed>)>,
    roots: Roots,
    in_flight: usize,
    is_durable: bool,
}

impl ShardSink {
    /// A file that holds nothing yet.
    pub(super) fn new(identity: FileIdentity) -> ShardSink {
        // A merge into an empty tree reads no page, so none has to be kept.
        let fresh = Superblock::fresh(identity);
        let mut file =
            PageFile::open(fresh, HEAD_BYTES as u64, (0, 0), tree::FORM, PageSizes::default());
        file.begin(false);
        ShardSink {
            file,
            queue: Rc::default(),
            merge: None,
            roots: Roots::default(),
            in_flight: 0,
            is_durable: false,
        }
    }

    pub(super) fn begin_tree(&mut self, kind: TreeKind) {
        self.queue = Rc::default();
        let feed = Feed(Rc::clone(&self.queue));
        // Nothing is left out: a compaction that is to come drops what it drops.
        self.merge = Some((
            kind,
            TreeMerge::new((kind, PageSizes::default()), None, Revision(i64::MIN), feed),
        ));
    }

    /// Whether more may be fed. While it has none there is enough for a step.
    pub(super) fn has_room(&self) -> bool {
        self.queue.borrow().bytes_before_last() < 2 * CHECKPOINT_SLICE_BYTES
    }

    /// Takes the next entry.
    pub(super) fn feed(&mut self, key: Bytes, value: Bytes) {
        let change = TreeChange { key, value: Some(value.into()) };
        let mut queue = self.queue.borrow_mut();
        queue.bytes += bytes_of(&change);
        queue.changes.push_back(change);
    }

    /// There is no further entry in this tree.
    pub(super) fn end_feed(&mut self) {
        self.queue.borrow_mut().is_ended = true;
    }

    /// Whether the tree is built.
    pub(super) fn is_through(&self) -> bool {
        self.merge.is_none()
    }

    /// Goes on with the tree, if what waits is enough and the disk keeps up. True if it did.
    pub(super) fn step(&mut self, out: &mut Vec<ReshardOp>) -> bool {
        let Some((kind, merge)) = &mut self.merge else { return false };
        let is_enough = {
            let queue = self.queue.borrow();
            // A step goes on until it has moved so many bytes, and looks at one entry more.
            queue.is_ended || queue.bytes_before_last() >= CHECKPOINT_SLICE_BYTES
        };
        if !is_enough || self.in_flight >= PAGE_WRITES_IN_FLIGHT_MAX {
            return false;
        }
        let kind = *kind;
        match merge.step(
            &mut self.file,
            &mut |change, _| change.value.clone(),
            CHECKPOINT_SLICE_BYTES,
        ) {
            Ok(MergeStep::Paused) => {}
            Ok(MergeStep::Done(root)) => {
                *root_of(&mut self.roots, kind) = root.map(|root| root.stored());
                self.merge = None;
            }
            read @ (Ok(MergeStep::Wanted(_)) | Err(_)) => {
                unreachable!("a merge into an empty tree reads no page: {read:?}")
            }
        }
        self.submit_pending(out);
        true
    }

    /// What the tree that was built holds.
    pub(super) fn sum(&self, kind: TreeKind) -> Aggregate {
        let stored = *root_of(&mut { self.roots }, kind);
        let root = stored.map(|root| Root::from_stored(&root).expect("own encoding"));
        root.map_or(Aggregate::EMPTY, |root| root.total)
    }

    /// All trees are built: the superblock follows, of this state but for its roots.
    pub(super) fn seal(&mut self, state: CheckpointState, out: &mut Vec<ReshardOp>) {
        let unconverted = |old| Separation { next_number: 0, is_converted: false, ..old };
        let separation = state.roots.separation.map(unconverted);
        self.file.seal(CheckpointState { roots: Roots { separation, ..self.roots }, ..state });
        self.submit_pending(out);
    }

    pub(super) fn is_durable(&self) -> bool {
        self.is_durable && self.in_flight == 0
    }

    pub(super) fn on_done(
        &mut self,
        token: Token,
        result: Result<(), DiskFault>,
        out: &mut Vec<ReshardOp>,
    ) -> Result<(), ReshardError> {
        self.in_flight -= 1;
        let mut ops = Vec::new();
        let done = self.file.on_done(token, result, &mut ops);
        match done.map_err(|fault| ReshardError::Fault { side: Side::New, fault })? {
            PageCompletion::Worked => {}
            PageCompletion::Durable { .. } => self.is_durable = true,
            PageCompletion::NoSpace => {
                return Err(ReshardError::NoSpace { side: Side::New, file: self.name() });
            }
        }
        self.send(ops, out);
        self.submit_pending(out);
        Ok(())
    }

    fn name(&self) -> FileId {
        FileId(self.file.newest().identity.shard)
    }

    fn submit_pending(&mut self, out: &mut Vec<ReshardOp>) {
        let mut ops = Vec::new();
        self.file.submit_pending(&mut ops);
        self.send(ops, out);
    }

    fn send(&mut self, ops: Vec<crate::shard::pages::PageOp>, out: &mut Vec<ReshardOp>) {
        self.in_flight += ops.len();
        out.extend(tagged(Side::New, self.name(), ops));
    }
}
