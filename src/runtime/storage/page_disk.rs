//! Carries out the page files' operations for the shards of one core: in the core's reactor.
//! Writes go past the kernel's cache. Cuts run on blocking threads, since not every kernel's ring
//! does them.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::base::block::{BLOCK_BYTES, Blocks};
use crate::base::limits::{PAGE_READS_IN_FLIGHT_MAX, PAGE_WRITES_IN_FLIGHT_MAX};
use crate::base::metrics::{Counter, Histogram};
use crate::base::{ShardId, Tick};
use crate::node::Input;
use crate::runtime::clock::Clock;
use crate::runtime::core::backend::{FileCall, FileOp};
use crate::runtime::storage::direct::may_go_on;
use crate::runtime::storage::page_files::PageDir;
use crate::runtime::storage::queue::{Completions, DiskQueue};
use crate::runtime::storage::segments::errno_fault;
use crate::runtime::storage::write_permits::{SYNC_WEIGHT, WRITE_WEIGHT_MIN, WritePermits};
use crate::shard::disk::{DiskFault, Token};
use crate::shard::pages::{FileId, PageAction, PageOp, UNIT_BYTES};

/// The longest step by which a page file grows. Until a checkpoint has ended it may be so much
/// longer than it needs.
const PAGE_FILE_STEP_BYTES: u64 = 8 << 20;

/// Operations of one page file that are in flight at most.
const OPS_PER_FILE: usize = PAGE_READS_IN_FLIGHT_MAX + PAGE_WRITES_IN_FLIGHT_MAX + 1;

/// What the page files of one core cost.
#[derive(Debug)]
pub(crate) struct PageMetrics {
    /// Time of a sync.
    pub(in crate::runtime) sync: Histogram<14>,
    /// Bytes read.
    pub(in crate::runtime) read_bytes: Counter,
    /// Bytes written, padding included.
    pub(in crate::runtime) written_bytes: Counter,
}

impl Default for PageMetrics {
    fn default() -> PageMetrics {
        let (read_bytes, written_bytes) = Default::default();
        PageMetrics { sync: Histogram::new(1_000_000), read_bytes, written_bytes }
    }
}

/// An operation on the ring, or on its way there.
struct RingOp {
    shard: ShardId,
    token: Token,
    offset: u64,
    work: RingWork,
    /// It goes past the kernel's cache.
    is_direct: bool,
    begun: Tick,
}

/// What it does; of a transfer also how many bytes are through.
enum RingWork {
    /// The kernel writes to this memory until the completion.
    Read(PageBuffer, usize),
    /// The kernel reads these until the completion.
    Write(Blocks, usize),
    Sync,
    /// So many bytes.
    Punch(u64),
}

/// Memory for a read. It is not cleared first: that took 3 % of an update of an encrypted pod.
struct PageBuffer {
    /// The bytes before an address that the read accepts, and after them spare room for `len`.
    memory: Vec<u8>,
    len: usize,
}

impl PageBuffer {
    fn new(len: usize, is_direct: bool) -> PageBuffer {
        let alignment = if is_direct { BLOCK_BYTES } else { 1 };
        let mut memory = Vec::<u8>::with_capacity(len + alignment - 1);
        memory.resize(memory.as_ptr().align_offset(alignment), 0);
        PageBuffer { memory, len }
    }

    /// What lies after the first `filled` bytes.
    fn rest(&mut self, filled: usize) -> &mut [MaybeUninit<u8>] {
        &mut self.memory.spare_capacity_mut()[filled..self.len]
    }

    /// # Safety
    /// The kernel has written the first `filled` bytes.
    // SAFETY: what is asked of the caller stands above.
    #[expect(unsafe_code, reason = "only the caller knows what was read")]
    unsafe fn into_bytes(mut self, filled: usize) -> Bytes {
        assert!(filled <= self.len, "the kernel has read more than it was asked for");
        let start = self.memory.len();
        // SAFETY: the room is there, and the caller says that it is filled.
        unsafe { self.memory.set_len(start + filled) };
        Bytes::from(self.memory).slice(start..)
    }
}

impl RingWork {
    /// What it takes of the limit for all shards, if it needs a permit.
    fn weight(&self) -> Option<u64> {
        match self {
            RingWork::Write(blocks, _) => Some(WRITE_WEIGHT_MIN.max(blocks.padded_len() as u64)),
            RingWork::Sync => Some(SYNC_WEIGHT),
            RingWork::Read(..) | RingWork::Punch(_) => None,
        }
    }
}

/// A page file, and how long it is.
struct Growing {
    file: Arc<File>,
    /// The same file, for reads through the kernel's cache.
    cached: Arc<File>,
    len: u64,
}

/// The number on the ring of operations whose result is ignored.
const UNHEARD: u64 = 0;

/// The disk of the page files of one core.
pub(crate) struct PageDisk {
    files: BTreeMap<ShardId, Growing>,
    queue: DiskQueue,
    /// Operations that the queue has at most.
    depth: usize,
    /// By their number on the ring: tokens are a page file's own.
    in_flight: HashMap<u64, RingOp>,
    begun: u64,
    waiting: VecDeque<RingOp>,
    /// `None` in a tool, which has no log to spare.
    permits: Option<WritePermits>,
    /// Writes and syncs that wait for a permit. Reads pass them.
    unpermitted: VecDeque<RingOp>,
    ended: Completions<(ShardId, Token)>,
    clock: Clock,
    metrics: Arc<PageMetrics>,
}

impl PageDisk {
    /// A disk over the files of `shards` in the `shards` folder, for the core that calls.
    pub(crate) fn new(
        dir: &Path,
        shards: impl Iterator<Item = ShardId>,
        clock: Clock,
        metrics: Arc<PageMetrics>,
    ) -> io::Result<PageDisk> {
        let page_dir = PageDir::new(dir.to_owned());
        let mut files = BTreeMap::new();
        for shard in shards {
            let failed = |error| {
                let path = dir.join(FileId(shard).file_name());
                io::Error::other(format!("cannot open {}: {error}", path.display()))
            };
            let file = page_dir.open(FileId(shard), true).map_err(failed)?;
            let cached = Arc::new(page_dir.open_cached(FileId(shard)).map_err(failed)?);
            let len = file.metadata()?.len();
            files.insert(shard, Growing { file: Arc::new(file), cached, len });
        }
        let depth = OPS_PER_FILE * files.len().max(1);
        Ok(PageDisk {
            files,
            queue: DiskQueue::new()?,
            depth,
            in_flight: HashMap::new(),
            begun: 0,
            waiting: VecDeque::new(),
            permits: None,
            unpermitted: VecDeque::new(),
            ended: Completions::new(),
            clock,
            metrics,
        })
    }

    /// The same disk, whose writes take turns with those of other cores.
    pub(in crate::runtime) fn limited_by(mut self, permits: WritePermits) -> PageDisk {
        self.permits = Some(permits);
        self
    }

    /// Begins an operation.
    pub(crate) fn begin(&mut self, shard: ShardId, op: PageOp) {
        let PageOp { token, action } = op;
        let is_direct = !matches!(action, PageAction::Read { is_direct: false, .. });
        let (offset, work) = match action {
            PageAction::Read { extent, .. } => {
                let len = usize::try_from(extent.bytes()).expect("a page fits memory");
                (extent.offset(), RingWork::Read(PageBuffer::new(len, is_direct), 0))
            }
            PageAction::Write { unit, blocks } => {
                (u64::from(unit) * UNIT_BYTES, RingWork::Write(blocks, 0))
            }
            PageAction::Sync => (0, RingWork::Sync),
            PageAction::Punch { extent } => (extent.offset(), RingWork::Punch(extent.bytes())),
            PageAction::Cut { units } => {
                let len = u64::from(units) * UNIT_BYTES;
                let cut = self.file(shard);
                cut.len = cut.len.min(len);
                let file = Arc::clone(&cut.file);
                // A file may be shorter, if pages of a checkpoint that was given up never came.
                return self.ended.slowly((shard, token), move || {
                    if file.metadata()?.len() > len { file.set_len(len) } else { Ok(()) }
                });
            }
        };
        let queue = if work.weight().is_some() { &mut self.unpermitted } else { &mut self.waiting };
        queue.push_back(RingOp { shard, token, offset, work, is_direct, begun: self.clock.now() });
        self.start_waiting();
    }

    /// Takes what has ended.
    pub(crate) fn take_done(&mut self, mut each: impl FnMut(Input)) {
        for (number, result) in self.queue.take_ended() {
            if number == UNHEARD {
                continue;
            }
            if let Some(answer) = self.completed(number, result) {
                each(answer);
            }
        }
        for ((shard, token), result) in self.ended.take() {
            each(Input::PageDone(shard, token, result));
        }
        self.start_waiting();
    }

    fn file(&mut self, shard: ShardId) -> &mut Growing {
        self.files.get_mut(&shard).expect("operations come from shards of this core")
    }

    fn start_waiting(&mut self) {
        while let Some(weight) = self.unpermitted.front().and_then(|op| op.work.weight())
            && self.permits.as_ref().is_none_or(|permits| permits.try_acquire(weight))
        {
            self.waiting.extend(self.unpermitted.pop_front());
        }
        while self.in_flight.len() < self.depth {
            let Some(op) = self.waiting.pop_front() else { return };
            self.start(op);
        }
    }

    fn start(&mut self, mut op: RingOp) {
        self.begun += 1;
        let shards = self.permits.as_ref().map_or(1, |permits| permits.shards);
        let file = self.file(op.shard);
        let step = file.step(&op, shards).map(|call| FileOp { number: UNHEARD, call });
        let file = Arc::clone(if op.is_direct { &file.file } else { &file.cached });
        let own = FileOp { number: self.begun, call: next_call(&mut op) };
        self.in_flight.insert(self.begun, op);
        // SAFETY: the memory that the entry points to is on the heap and stays where it is while
        // `in_flight` holds it, which is until the completion, or for ever if none is taken.
        #[expect(unsafe_code, reason = "the kernel has the memory until the completion")]
        unsafe {
            match step {
                Some(step) => self.queue.begin(&file, &[step, own]),
                None => self.queue.begin(&file, &[own]),
            }
        }
    }

    /// The answer, unless there is more of the operation to do.
    fn completed(&mut self, number: u64, result: i32) -> Option<Input> {
        let mut op = self.in_flight.remove(&number).expect("the kernel ended what was begun");
        let outcome = match op.advance(result) {
            Some(outcome) => outcome,
            None => {
                self.start(op);
                return None;
            }
        };
        let RingOp { shard, token, work, begun, .. } = op;
        if let Some((permits, weight)) = self.permits.as_ref().zip(work.weight()) {
            permits.release(weight);
        }
        match work {
            RingWork::Read(memory, through) => {
                self.metrics.read_bytes.add(through as u64);
                // SAFETY: `through` is the sum of the kernel's results, each after the one before.
                #[expect(unsafe_code, reason = "the kernel has filled the memory")]
                let bytes = outcome.map(|()| unsafe { memory.into_bytes(through) });
                return Some(Input::PageRead(shard, token, bytes));
            }
            RingWork::Write(_, through) => self.metrics.written_bytes.add(through as u64),
            RingWork::Sync => self.metrics.sync.observe_ns(self.clock.now().since(begun)),
            RingWork::Punch(_) => {}
        }
        Some(Input::PageDone(shard, token, outcome))
    }
}

impl Growing {
    /// Makes the file longer ahead of a write beyond its end, by a step that holds many. A write
    /// that itself makes the file longer has it for itself until the disk has answered: no other
    /// write goes on meanwhile, and no read.
    ///
    /// Each step costs the disk operations of its own, and too long a step wastes a small disk. So
    /// it is about an eighth of the files of all `shards`. The write follows whatever comes of it:
    /// of a full disk, it is the write that tells.
    fn step(&mut self, op: &RingOp, shards: u16) -> Option<FileCall> {
        let RingWork::Write(blocks, _) = &op.work else { return None };
        let end = op.offset + blocks.padded_len() as u64;
        if end <= self.len {
            return None;
        }
        let step = (end * u64::from(shards) / 8).min(PAGE_FILE_STEP_BYTES);
        let from = std::mem::replace(&mut self.len, end + step.next_multiple_of(UNIT_BYTES));
        Some(FileCall::Allocate { mode: 0, offset: from, len: self.len - from })
    }
}

impl Drop for PageDisk {
    fn drop(&mut self) {
        // The kernel may still write to what reads brought: that memory is leaked.
        std::mem::forget(std::mem::take(&mut self.in_flight));
    }
}

/// What the kernel is to do next of an operation.
fn next_call(op: &mut RingOp) -> FileCall {
    let length = |bytes: usize| u32::try_from(bytes).expect("a page is bounded");
    match &mut op.work {
        RingWork::Read(memory, through) => {
            let offset = op.offset + *through as u64;
            let rest = memory.rest(*through);
            FileCall::Read { into: rest.as_mut_ptr().cast(), len: length(rest.len()), offset }
        }
        RingWork::Write(blocks, through) => {
            let offset = op.offset + *through as u64;
            let rest = blocks.as_ptr().wrapping_add(*through);
            let len = length(blocks.padded_len() - *through);
            FileCall::Write { from: rest, len, offset, is_durable: false }
        }
        RingWork::Sync => FileCall::Sync,
        RingWork::Punch(bytes) => {
            let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
            FileCall::Allocate { mode, offset: op.offset, len: *bytes }
        }
    }
}

impl RingOp {
    /// Takes the kernel's result. `None`: there is more to do.
    fn advance(&mut self, result: i32) -> Option<Result<(), DiskFault>> {
        let Ok(bytes) = usize::try_from(result) else {
            // A filesystem that gives nothing back may keep it. A full one may lack the block in
            // which it would note the hole.
            let may_keep = [-libc::EOPNOTSUPP, -libc::ENOSPC].contains(&result);
            let is_kept = matches!(self.work, RingWork::Punch(_)) && may_keep;
            return Some(if is_kept { Ok(()) } else { Err(errno_fault(-result)) });
        };
        let (through, len, at_the_end) = match &mut self.work {
            RingWork::Sync | RingWork::Punch(_) => return Some(Ok(())),
            RingWork::Read(memory, through) => (through, memory.len, Ok(())),
            RingWork::Write(blocks, through) => {
                (through, blocks.padded_len(), Err(DiskFault::Short))
            }
        };
        *through += bytes;
        // What cut a transfer short, such as a full disk, is told when the rest is asked for.
        match *through {
            all if all == len => Some(Ok(())),
            _ if may_go_on(bytes) => None,
            _ => Some(at_the_end),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::core::backend::IoBackend;
    use crate::runtime::core::{executor, reactor};
    use crate::shard::pages::Extent;

    const UNIT: usize = UNIT_BYTES as usize;

    fn blocks(bytes: &[u8]) -> Blocks {
        let mut blocks = Blocks::new();
        blocks.extend(bytes);
        blocks
    }

    /// Reads of odd units go through the kernel's cache.
    fn read(unit: u32, units: u32) -> PageAction {
        PageAction::Read { extent: Extent { unit, units }, is_direct: unit.is_multiple_of(2) }
    }

    /// Carries the actions out side by side; what reads brought, by action.
    async fn carry_out(
        disk: &mut PageDisk,
        shard: ShardId,
        actions: Vec<PageAction>,
    ) -> Vec<Option<Bytes>> {
        let mut answers: Vec<Option<Option<Bytes>>> = actions.iter().map(|_| None).collect();
        for (at, action) in (0..).zip(actions) {
            disk.begin(shard, PageOp { token: Token(at), action });
        }
        while answers.iter().any(Option::is_none) {
            reactor::sleep(1).await;
            disk.take_done(|answer| {
                let (Token(at), bytes) = match answer {
                    Input::PageRead(on, token, bytes) if on == shard => (token, Some(bytes)),
                    Input::PageDone(on, token, Ok(())) if on == shard => (token, None),
                    other => panic!("not asked for: {other:?}"),
                };
                let bytes = bytes.map(|bytes| bytes.expect("a read"));
                let before = answers[at as usize].replace(bytes);
                assert!(before.is_none(), "{at} was answered twice");
            });
        }
        answers.into_iter().flatten().collect()
    }

    async fn live(dir: &Path) {
        let (shards, metrics) = ([ShardId(0), ShardId(3)], Arc::<PageMetrics>::default());
        let counted = Arc::clone(&metrics);
        let mut disk = PageDisk::new(dir, shards.into_iter(), Clock::new(), counted)
            .expect("a disk over two files");
        let length = |shard: u16| {
            std::fs::metadata(dir.join(FileId(ShardId(shard)).file_name())).expect("a file").len()
        };
        for shard in shards {
            // More at once than the ring takes.
            let unit = |at: u32| vec![at as u8 ^ shard.0 as u8; UNIT];
            let writes =
                (0..300).map(|at| PageAction::Write { unit: at, blocks: blocks(&unit(at)) });
            carry_out(&mut disk, shard, writes.collect()).await;
            carry_out(&mut disk, shard, vec![PageAction::Sync]).await;
            let reads = (0..300).map(|at| read(at, 1)).collect();
            for (at, bytes) in (0..).zip(carry_out(&mut disk, shard, reads).await) {
                assert_eq!(bytes.expect("bytes"), unit(at));
            }
        }
        assert!(disk.waiting.is_empty() && disk.in_flight.is_empty());
        let through = (metrics.written_bytes.value(), metrics.read_bytes.value());
        assert_eq!(through, (600 * UNIT_BYTES, 600 * UNIT_BYTES));
        let shard = ShardId(3);
        let units = length(3) / UNIT_BYTES;
        assert!((300..=338).contains(&units), "made longer in steps: {units}");
        carry_out(&mut disk, shard, vec![PageAction::Cut { units: 300 }]).await;
        let ends = vec![read(298, 8), read(300, 1), read(400, 2)];
        let ends = carry_out(&mut disk, shard, ends).await;
        let lengths: Vec<usize> = ends.iter().flatten().map(Bytes::len).collect();
        assert_eq!(lengths, [2 * UNIT, 0, 0], "reads end with the file");
        let punch = PageAction::Punch { extent: Extent { unit: 20, units: 10 } };
        carry_out(&mut disk, shard, vec![punch]).await;
        assert_eq!(length(3), 300 * UNIT_BYTES);
        let hole = carry_out(&mut disk, shard, vec![read(19, 12)]).await.remove(0);
        let hole = hole.expect("bytes");
        let (before, after) = (hole[0], hole[11 * UNIT]);
        assert_eq!((before, after), (19 ^ 3, 30 ^ 3));
        assert!(hole[UNIT..11 * UNIT].iter().all(|byte| *byte == 0));
        carry_out(&mut disk, shard, vec![PageAction::Cut { units: 4 }]).await;
        assert_eq!(length(3), 4 * UNIT_BYTES);
        // It grows again from where it was cut.
        let again = vec![PageAction::Write { unit: 4, blocks: blocks(&[5; UNIT]) }, read(2, 3)];
        let mut again = carry_out(&mut disk, shard, again).await;
        assert!(again.remove(1).is_some() && length(3) == 6 * UNIT_BYTES);
    }

    #[test]
    fn what_is_written_is_read_and_space_is_given_back() {
        IoBackend::BOTH.into_iter().for_each(lives_on);
    }

    fn lives_on(io: IoBackend) {
        let scratch = tempfile::tempdir().expect("a folder");
        let dir = scratch.path().to_owned();
        for shard in [0, 3] {
            std::fs::write(dir.join(FileId(ShardId(shard)).file_name()), b"").expect("a file");
        }
        let folder = dir.clone();
        executor::run_alone(Clock::new(), io, async move { live(&folder).await })
            .expect("an executor");
    }

    #[test]
    fn a_short_transfer_goes_on_until_it_is_told_why_it_was() {
        let op = |work| {
            let (shard, token, offset, begun) = (ShardId(0), Token(1), 0, Tick(1));
            RingOp { shard, token, offset, work, is_direct: true, begun }
        };
        let unit = i32::try_from(UNIT).expect("small");
        let write = || op(RingWork::Write(blocks(&[1; 3 * UNIT]), 0));
        let read = || op(RingWork::Read(PageBuffer::new(3 * UNIT, true), 0));
        let cases: [(RingOp, &[i32], Result<(), DiskFault>); 8] = [
            (write(), &[3 * unit], Ok(())),
            (write(), &[unit, 2 * unit], Ok(())),
            (write(), &[2 * unit, -libc::ENOSPC], Err(DiskFault::NoSpace)),
            (write(), &[unit, 0], Err(DiskFault::Short)),
            (read(), &[unit, unit, 0], Ok(())),
            (read(), &[unit, -libc::EIO], Err(DiskFault::Os(libc::EIO))),
            (op(RingWork::Punch(1)), &[-libc::EOPNOTSUPP], Ok(())),
            (op(RingWork::Sync), &[-libc::EDQUOT], Err(DiskFault::NoSpace)),
        ];
        for (mut op, results, expect) in cases {
            let (last, before) = results.split_last().expect("a result");
            assert!(before.iter().all(|result| op.advance(*result).is_none()), "{results:?}");
            assert_eq!(op.advance(*last), Some(expect), "{results:?}");
        }
    }
}
