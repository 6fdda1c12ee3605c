//! Carries out the log's disk operations: writes in the reactor of its core, and everything that
//! is rare on blocking threads.

use std::collections::HashMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::base::Tick;
use crate::base::block::Blocks;
use crate::base::metrics::{Counter, Histogram};
use crate::config::WalSync;
use crate::node::{Input, LogRead};
use crate::runtime::clock::Clock;
use crate::runtime::core::backend::{FileCall, FileOp};
use crate::runtime::core::reactor;
use crate::runtime::storage::direct::{self, Aligned};
use crate::runtime::storage::file;
use crate::runtime::storage::queue::{Completions, DiskQueue};
use crate::runtime::storage::segments::{errno_fault, fault, read_span, sync_dir};
use crate::shard::disk::{DiskFault, Token};
use crate::shard::wal::{LogAction, LogOp, SegmentId};

/// The sync after a write has the write's token with this bit.
const SYNC_BIT: u64 = 1 << 55;
/// Zeros of one write, so that a log write never waits for much.
const ZERO_BYTES: usize = 256 << 10;

/// What the log's disk cost.
#[derive(Debug)]
pub struct DiskMetrics {
    /// Time from submission to durable.
    pub sync: Histogram<14>,
    /// Time from submission to written; with O_DSYNC that is durable too.
    pub write: Histogram<14>,
    /// Bytes written to segments, padding included.
    pub bytes: Counter,
}

impl Default for DiskMetrics {
    fn default() -> DiskMetrics {
        let (sync, write) = (Histogram::new(1_000_000), Histogram::new(1_000_000));
        DiskMetrics { sync, write, bytes: Counter::default() }
    }
}

/// A write that the kernel has.
struct KernelWrite {
    /// The kernel reads these until the completion.
    blocks: Blocks,
    result: Option<Result<(), DiskFault>>,
    awaits_sync: bool,
    begun: Tick,
}

/// The log's disk.
pub(in crate::runtime) struct LogDisk {
    dir: PathBuf,
    sync: WalSync,
    queue: DiskQueue,
    /// Segments open for durable writes.
    open: HashMap<SegmentId, Arc<File>>,
    in_flight: HashMap<u64, KernelWrite>,
    ended: Completions<u64>,
    clock: Clock,
    metrics: Arc<DiskMetrics>,
}

impl LogDisk {
    /// A disk over the `wal` folder, for the core that calls.
    pub(in crate::runtime) fn new(
        dir: PathBuf,
        sync: WalSync,
        clock: Clock,
        metrics: Arc<DiskMetrics>,
    ) -> io::Result<LogDisk> {
        let (queue, ended) = (DiskQueue::new()?, Completions::new());
        let (open, in_flight) = (HashMap::new(), HashMap::new());
        Ok(LogDisk { dir, sync, queue, open, in_flight, ended, clock, metrics })
    }

    /// Begins an operation.
    pub(in crate::runtime) fn begin(&mut self, op: LogOp) {
        let LogOp { token: Token(token), segment, action } = op;
        match action {
            LogAction::Write { offset, blocks } => self.write(token, segment, offset, blocks),
            LogAction::Create { len } => {
                self.slowly(token, segment, move |path| create(&path, len));
            }
            LogAction::Zero { offset, len, may_promise } => {
                self.slowly(token, segment, move |path| match may_promise {
                    true => promise(&path, offset, len),
                    false => zero(&path, offset, len),
                });
            }
            LogAction::Sync => {
                let dir = self.dir.clone();
                self.slowly(token, segment, move |path| {
                    File::open(path)?.sync_all()?;
                    sync_dir(&dir)
                });
            }
            LogAction::Rename { to } => {
                let dir = self.dir.clone();
                self.open.remove(&segment);
                self.slowly(token, segment, move |path| {
                    std::fs::rename(path, dir.join(to.file_name()))?;
                    sync_dir(&dir)
                });
            }
            LogAction::Delete => {
                let dir = self.dir.clone();
                self.open.remove(&segment);
                self.slowly(token, segment, move |path| {
                    // A file that was never made is gone as well.
                    let found = match File::options().write(true).open(&path) {
                        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                        found => Some(found?),
                    };
                    if let Some(file) = found {
                        std::fs::remove_file(path)?;
                        file::let_go(file);
                    }
                    sync_dir(&dir)
                });
            }
        }
    }

    /// Reads spans of segments on a blocking thread, and gives the result to `done`.
    pub(in crate::runtime) fn read(&self, read: LogRead, done: impl FnOnce(Input) + 'static) {
        let (dir, spans) = (self.dir.clone(), read.spans.clone());
        let work = move || spans.iter().map(|span| read_span(&dir, *span)).collect();
        reactor::spawn(async move { done(Input::LogRead(read, reactor::blocking(work).await)) })
            .detach();
    }

    /// Takes what has ended.
    pub(in crate::runtime) fn take_done(
        &mut self,
        mut each: impl FnMut(Token, Result<(), DiskFault>),
    ) {
        for (number, result) in self.queue.take_ended() {
            if let Some((token, result)) = self.completed(number, result) {
                each(Token(token), result);
            }
        }
        for (token, result) in self.ended.take() {
            each(Token(token), result);
        }
    }

    /// The operation's token and outcome, unless its sync is still to come.
    fn completed(&mut self, number: u64, result: i32) -> Option<(u64, Result<(), DiskFault>)> {
        let (token, is_sync) = (number & !SYNC_BIT, number & SYNC_BIT != 0);
        let write = self.in_flight.get_mut(&token).expect("the kernel ended what was begun");
        let took_ns = self.clock.now().since(write.begun);
        if !is_sync {
            self.metrics.write.observe_ns(took_ns);
        }
        let outcome = if result < 0 {
            Err(errno_fault(-result))
        } else if !is_sync && result as usize != write.blocks.padded_len() {
            Err(DiskFault::Short)
        } else {
            Ok(())
        };
        // A sync that was canceled says nothing: its write has failed and has said why.
        let outcome = write.result.take().map_or(outcome, |first| first.and(outcome));
        if write.awaits_sync && !is_sync {
            write.result = Some(outcome);
            return None;
        }
        let write = self.in_flight.remove(&token).expect("looked up above");
        self.metrics.sync.observe_ns(took_ns);
        self.metrics.bytes.add(write.blocks.padded_len() as u64);
        Some((token, outcome))
    }

    fn write(&mut self, token: u64, segment: SegmentId, offset: u64, blocks: Blocks) {
        let file = match self.file(segment) {
            Ok(file) => file,
            Err(error) => return self.ended.put(token, Err(fault(error))),
        };
        let len = u32::try_from(blocks.padded_len()).expect("a write is bounded by a segment");
        let awaits_sync = self.sync == WalSync::Fdatasync;
        let call = FileCall::Write { from: blocks.as_ptr(), len, offset, is_durable: !awaits_sync };
        let sync = FileOp { number: token | SYNC_BIT, call: FileCall::Sync };
        let ops = [FileOp { number: token, call }, sync];
        let write = KernelWrite { blocks, result: None, awaits_sync, begun: self.clock.now() };
        self.in_flight.insert(token, write);
        // SAFETY: the blocks' memory is on the heap and stays where it is while `in_flight`
        // holds it, which is until the completion.
        #[expect(unsafe_code, reason = "the kernel reads the blocks until the completion")]
        unsafe {
            self.queue.begin(&file, &ops[..1 + usize::from(awaits_sync)]);
        }
    }

    fn file(&mut self, segment: SegmentId) -> io::Result<Arc<File>> {
        if let Some(file) = self.open.get(&segment) {
            return Ok(Arc::clone(file));
        }
        let sync = match self.sync {
            WalSync::Dsync => libc::O_DSYNC,
            WalSync::Fdatasync => 0,
        };
        let path = self.dir.join(segment.file_name());
        let file = Arc::new(direct::open(OpenOptions::new().write(true), sync, &path)?);
        self.open.insert(segment, Arc::clone(&file));
        Ok(file)
    }

    /// Runs a rare operation on a blocking thread.
    fn slowly(
        &self,
        token: u64,
        segment: SegmentId,
        work: impl FnOnce(PathBuf) -> io::Result<()> + Send + 'static,
    ) {
        let path = self.dir.join(segment.file_name());
        self.ended.slowly(token, move || work(path));
    }
}

impl Drop for LogDisk {
    fn drop(&mut self) {
        // The kernel may still read what writes are made of: that memory is leaked.
        std::mem::forget(std::mem::take(&mut self.in_flight));
    }
}

/// Carries out an operation of a new log in the folder `dir`, and waits for its end.
pub(crate) fn carry_out(dir: &std::path::Path, op: LogOp) -> io::Result<()> {
    let path = dir.join(op.segment.file_name());
    match op.action {
        LogAction::Create { len } => create(&path, len),
        LogAction::Zero { offset, len, .. } => promise(&path, offset, len),
        LogAction::Sync => File::open(path)?.sync_all().and_then(|()| sync_dir(dir)),
        LogAction::Write { offset, blocks } => {
            let file = OpenOptions::new().write(true).open(path)?;
            let bytes: Vec<&[u8]> = blocks.iter().map(|block| &block[..]).collect();
            file.write_all_at(&bytes.concat(), offset).and_then(|()| file.sync_data())
        }
        // A new log releases only a segment that stayed empty because an entry did not fit it.
        LogAction::Rename { to } => {
            std::fs::rename(path, dir.join(to.file_name())).and_then(|()| sync_dir(dir))
        }
        LogAction::Delete => std::fs::remove_file(path).and_then(|()| sync_dir(dir)),
    }
}

/// Makes the file and takes the space for it at once: a disk without it says so before zeros have
/// taken what is left, which a checkpoint may need.
fn create(path: &std::path::Path, len: u64) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    match reserve(&options.open(path)?, len).map_err(fault) {
        Err(DiskFault::NoSpace) => Err(io::Error::from_raw_os_error(libc::ENOSPC)),
        // Where none can be taken ahead the zeros will find out.
        _ => Ok(()),
    }
}

/// Takes space beyond the file's end.
fn reserve(file: &File, len: u64) -> io::Result<()> {
    let len = libc::off_t::try_from(len).map_err(io::Error::other)?;
    // SAFETY: the call takes numbers alone, and the descriptor is open while it lasts.
    #[expect(unsafe_code, reason = "std reserves no space")]
    let result = unsafe { libc::fallocate(file.as_raw_fd(), libc::FALLOC_FL_KEEP_SIZE, 0, len) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Has the filesystem say that there are zeros. One that cannot has them written.
fn promise(path: &std::path::Path, offset: u64, len: u64) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    let [from, bytes] =
        [offset, len].map(|bytes| i64::try_from(bytes).expect("a segment is short"));
    // SAFETY: a plain call on a descriptor that is open until the function ends.
    #[expect(unsafe_code, reason = "std has no call for it")]
    let result = unsafe { libc::fallocate(file.as_raw_fd(), 0, from, bytes) };
    match result {
        0 => Ok(()),
        _ => match io::Error::last_os_error() {
            error if error.raw_os_error() == Some(libc::EOPNOTSUPP) => zero(path, offset, len),
            error => Err(error),
        },
    }
}

/// Writes zeros past the page cache: the sync of a whole segment of dirty pages would hold up the
/// log's own writes on the same disk.
fn zero(path: &std::path::Path, offset: u64, len: u64) -> io::Result<()> {
    let file = direct::open(OpenOptions::new().write(true), 0, path)?;
    let zeros = Aligned::new(ZERO_BYTES);
    let mut at = offset;
    while at < offset + len {
        let take = usize::try_from(offset + len - at).unwrap_or(ZERO_BYTES).min(ZERO_BYTES);
        file.write_all_at(&zeros.as_ref()[..take], at)?;
        at += take as u64;
        // Filling ahead must not take the disk from writes that a client waits for.
        std::thread::sleep(Duration::from_micros(200));
    }
    Ok(())
}
