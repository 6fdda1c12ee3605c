//! Carries out the passes of a copy on a thread of its own: the connection to the source, and the
//! files. `node/replica/copying.rs` decides when a pass begins and ends.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::{Shutdown, TcpStream};
use std::os::unix::fs::FileExt;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use bytes::{Bytes, BytesMut};
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

use super::call::{BlockingPipe, call};
use super::greeting::Setup;
use crate::base::{ShardId, Tick};
use crate::log;
use crate::node::copy::{CopyError, CopyEvent, CopyFiles, CopyOp, CopyOrder, CopyPass};
use crate::node::{StoreCopy, ToOrderer};
use crate::peers::{FrameDecoder, Hello, PeerFrame, check_source, encode};
use crate::runtime::clock::Clock;
use crate::runtime::core::mailbox::Mailboxes;
use crate::runtime::process::notify;
use crate::runtime::storage::datadir::{CopyFolder, discard_copy};
use crate::runtime::storage::direct::{self, Aligned};
use crate::runtime::storage::segments::fault;
use crate::shard::disk::DiskFault;
use crate::shard::pages::{Extent, UNIT_BYTES};

/// Time between two lines of the log that say how far the copy is.
const PROGRESS_MS: u64 = 5_000;
/// Time between two reports to the replica that a pass goes on.
const REPORT_MS: u64 = 100;
/// Bytes that are read at once.
const READ_BYTES: usize = 256 << 10;

/// The pass that is wanted, and its connection.
#[derive(Default)]
struct WantedPass {
    number: Option<u64>,
    socket: Option<TcpStream>,
}

/// The way to the thread, which ends when this is dropped.
pub(in crate::runtime) struct Copier {
    ops: Sender<(CopyOp, Hello)>,
    wanted: Arc<Mutex<WantedPass>>,
}

fn lock(wanted: &Mutex<WantedPass>) -> MutexGuard<'_, WantedPass> {
    wanted.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Copier {
    pub(in crate::runtime) fn start(
        setup: Setup,
        clock: Clock,
        mailboxes: Arc<Mailboxes>,
    ) -> io::Result<Copier> {
        let ((ops, queue), wanted) = (channel(), Arc::default());
        let worker = CopyWorker { setup, clock, mailboxes, wanted: Arc::clone(&wanted) };
        thread::Builder::new()
            .name("ringbolt-copy".to_owned())
            .spawn(move || worker.run(&queue))?;
        Ok(Copier { ops, wanted })
    }

    /// Ends the pass under way, and begins an operation. `hello` describes this member.
    pub(super) fn begin(&self, op: CopyOp, hello: Hello) {
        let number = if let CopyOp::Begin(number, _) = op { Some(number) } else { None };
        let before =
            std::mem::replace(&mut *lock(&self.wanted), WantedPass { number, socket: None });
        before.socket.into_iter().for_each(|socket| drop(socket.shutdown(Shutdown::Both)));
        // The thread ends after this sender alone, or the process with it.
        let _ = self.ops.send((op, hello));
    }
}

struct CopyWorker {
    setup: Setup,
    clock: Clock,
    mailboxes: Arc<Mailboxes>,
    wanted: Arc<Mutex<WantedPass>>,
}

fn theirs(why: impl ToString) -> CopyError {
    CopyError::Source(why.to_string())
}

fn own(error: io::Error) -> CopyError {
    let why = format!("cannot write the copy of a store: {error}");
    if fault(error) == DiskFault::NoSpace { CopyError::NoRoom(why) } else { CopyError::Disk(why) }
}

impl CopyWorker {
    fn run(&self, queue: &Receiver<(CopyOp, Hello)>) {
        let (mut told, mut began) = (String::new(), None);
        while let Ok((op, hello)) = queue.recv() {
            let (number, order) = match op {
                CopyOp::Begin(number, order) if self.is_wanted(number) => (number, order),
                CopyOp::Begin(..) | CopyOp::Cancel => continue,
                CopyOp::Discard => {
                    self.discard();
                    continue;
                }
            };
            let meters = &self.setup.metrics.of(order.source).copies_received;
            let began = *began.get_or_insert(self.clock.now());
            meters.under_way.add(1);
            let ended = self.pass(number, &order, hello);
            meters.under_way.add(-1);
            meters.end(ended.is_ok().then(|| self.clock.now().since(began)));
            lock(&self.wanted).socket = None;
            if let Err(CopyError::NoRoom(_) | CopyError::Disk(_)) = ended {
                // After a failed write or sync, what reads back right may not be on the disk.
                self.discard();
            }
            let why = match &ended {
                Err(CopyError::Source(why) | CopyError::NoRoom(why)) => Some(why.clone()),
                Err(CopyError::Damaged(page)) => Some(format!("its {page}")),
                Err(CopyError::Disk(_)) | Ok(_) => None,
            };
            if let Some(why) = why
                && std::mem::replace(&mut told, why.clone()) != why
            {
                log!(Warn, "cannot copy the store of a member; trying on",
                     "remote-peer-id" => format!("{:x}", order.source), "error" => why);
            }
            self.mailboxes.report(ToOrderer::Copy(number, Box::new(CopyEvent::Ended(ended))));
        }
    }

    fn is_wanted(&self, number: u64) -> bool {
        lock(&self.wanted).number == Some(number)
    }

    fn discard(&self) {
        if let Err(why) = discard_copy(&self.setup.data_dir) {
            log!(Warn, "cannot remove an unfinished copy of a store", "error" => why);
        }
    }

    fn pass(&self, number: u64, order: &CopyOrder, hello: Hello) -> Result<StoreCopy, CopyError> {
        let own_hello = Hello { to: order.source.0, copies_store: true, ..hello };
        let address = self.setup.address(order.source, &order.peer_urls).map_err(theirs)?;
        let note_socket = |socket: &TcpStream| match &mut *lock(&self.wanted) {
            wanted if wanted.number == Some(number) => wanted.socket = socket.try_clone().ok(),
            _ => drop(socket.shutdown(Shutdown::Both)),
        };
        let (hello, pipe) =
            call(&address, &own_hello, note_socket).map_err(|why| theirs(String::from(why)))?;
        let agreed = check_source(&own_hello, &hello).map_err(theirs)?;
        let mut files = PassFiles {
            worker: self,
            number,
            pipe,
            read_buffer: vec![0; READ_BYTES],
            frames: FrameDecoder::new(order.source, own_hello.sender()),
            folder: CopyFolder::open(&self.setup.data_dir).map_err(own)?,
            files: BTreeMap::new(),
            reported: Tick(0),
        };
        let PeerFrame::Store(store) = files.next()? else {
            return Err(theirs("it sends no store"));
        };
        let room = files.folder.room().map_err(own)?;
        let mut pass = CopyPass::begin(order, own_hello.cluster, &store, agreed, room)?;
        let mut told = self.clock.now();
        while !pass.step(&mut files).inspect_err(|error| files.tell_source(error))? {
            files.go_on()?;
            if told.plus_ms(PROGRESS_MS) <= self.clock.now() {
                told = self.clock.now();
                let (fetched, bytes) = (pass.copy().fetched.unwrap_or(0), store.bytes);
                log!(Info, "copying a store", "fetched-bytes" => fetched, "store-bytes" => bytes);
                let (fetched, bytes) = (fetched >> 20, bytes >> 20);
                notify::waiting(&format!("copying a store: {fetched} of {bytes} MiB"));
            }
        }
        Ok(pass.copy().clone())
    }
}

/// The connection to the member that holds a checkpoint, and the files that its pages go to.
struct PassFiles<'a> {
    worker: &'a CopyWorker,
    number: u64,
    pipe: Box<dyn BlockingPipe>,
    read_buffer: Vec<u8>,
    frames: FrameDecoder,
    folder: CopyFolder,
    files: BTreeMap<ShardId, File>,
    reported: Tick,
}

impl PassFiles<'_> {
    /// Tells the replica that the pass goes on. Fails if the replica has given it up.
    fn go_on(&mut self) -> Result<(), CopyError> {
        let now = self.worker.clock.now();
        if self.reported.plus_ms(REPORT_MS) <= now {
            self.reported = now;
            let event = Box::new(CopyEvent::Progress);
            self.worker.mailboxes.report(ToOrderer::Copy(self.number, event));
        }
        let is_wanted = self.worker.is_wanted(self.number);
        if is_wanted { Ok(()) } else { Err(theirs("it is silent, or the copy is not needed")) }
    }

    fn send(&mut self, said: PeerFrame) -> Result<(), CopyError> {
        let mut frame = BytesMut::new();
        encode(said, &mut frame);
        self.pipe.write_all(&frame).and_then(|()| self.pipe.flush()).map_err(theirs)
    }

    /// Tells the source of its damaged page. If that fails, a later pass or its own scrub does.
    fn tell_source(&mut self, error: &CopyError) {
        if let CopyError::Damaged(page) = error {
            let _ = self.send(PeerFrame::DamagedPage(*page));
        }
    }

    fn next(&mut self) -> Result<PeerFrame, CopyError> {
        loop {
            if let Some(said) = self.frames.take().map_err(|malformed| theirs(malformed.0))? {
                return Ok(said);
            }
            let read = self.pipe.read(&mut self.read_buffer);
            self.go_on()?;
            match read {
                Ok(0) => return Err(theirs("it hangs up: it lends no store now")),
                Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                    return Err(theirs(error));
                }
                Err(_) => {}
                Ok(count) => self.frames.buffer().extend_from_slice(&self.read_buffer[..count]),
            }
        }
    }

    fn file(&self, shard: ShardId) -> &File {
        self.files.get(&shard).expect("a pass resizes a file first")
    }
}

impl CopyFiles for PassFiles<'_> {
    fn resize(&mut self, shard: ShardId, units: u32) -> Result<(), CopyError> {
        let file = self.folder.page_file(shard).map_err(own)?;
        file.set_len(u64::from(units) * UNIT_BYTES).map_err(own)?;
        self.files.insert(shard, file);
        Ok(())
    }

    fn read(&mut self, shard: ShardId, extent: Extent) -> Result<Vec<u8>, CopyError> {
        // Most pages are missing at first. Asking for holes is cheaper than reading them.
        let (file, start) = (self.file(shard), extent.offset().cast_signed());
        if lseek(file, start, Whence::SeekData)
            .map_or_else(|why| why == Errno::ENXIO, |data| data > start)
        {
            return Ok(Vec::new());
        }
        let bytes = direct::read(file, extent.offset(), extent.bytes() as usize);
        Ok(bytes.map_err(own)?.as_ref().to_vec())
    }

    fn fetch(&mut self, shard: ShardId, extents: &[Extent]) -> Result<Vec<u8>, CopyError> {
        self.send(PeerFrame::Wanted(shard, extents.to_vec()))?;
        let (mut all, mut bytes) = (Vec::new(), Bytes::new());
        for extent in extents {
            let (mut at, end) = (extent.offset(), extent.offset() + extent.bytes());
            while at < end {
                if bytes.is_empty() {
                    let is_whole = |more: &Bytes| (more.len() as u64).is_multiple_of(UNIT_BYTES);
                    bytes = match self.next()? {
                        PeerFrame::Pages(more) if is_whole(&more) => more,
                        _ => return Err(theirs("it sends no pages")),
                    };
                    all.extend_from_slice(&bytes);
                }
                let piece = bytes.split_to(bytes.len().min((end - at) as usize));
                let mut aligned = Aligned::new(piece.len());
                aligned.rest(0).copy_from_slice(&piece);
                self.file(shard).write_all_at(aligned.as_ref(), at).map_err(own)?;
                at += piece.len() as u64;
            }
        }
        Ok(all)
    }

    fn sync(&mut self, shard: ShardId) -> Result<(), CopyError> {
        self.file(shard).sync_all().map_err(own)
    }
}
