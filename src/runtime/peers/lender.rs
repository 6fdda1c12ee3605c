//! Sends the pages of a checkpoint to a member that copies the store.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::base::shared::Shared;
use crate::base::{CopyId, ShardId};
use crate::frontend::http::metrics::PeerMeters;
use crate::log;
use crate::node::Input;
use crate::node::copy::{DamagedPage, LentStore};
use crate::peers::{FrameDecoder, Hello, PeerFrame, encode};
use crate::runtime::clock::Clock;
use crate::runtime::core::bell::Promise;
use crate::runtime::core::reactor::{self, Reactor};
use crate::runtime::net::pipe::SocketPipe;
use crate::runtime::storage::direct;
use crate::runtime::storage::page_files::PageDir;
use crate::shard::pages::{Extent, FileId, UNIT_BYTES};

/// Units that are read and sent at once.
const PIECE_UNITS: u32 = 32;
/// The time that a piece takes at least: 125 MiB/s.
const PIECE_MS: u64 = 1;
/// The same if a write was committed since the piece before: 31 MiB/s. Writers keep the disk.
const BUSY_PIECE_MS: u64 = 4;

/// Time for a member to take one piece, or to ask for more. Then its checkpoint is held no longer.
const SILENCE_MS: u64 = 60_000;

type HeldCheckpoint = Option<LentStore>;

/// Why a store was not sent whole.
#[derive(Debug)]
enum LoanError {
    /// This member has confirmed that one of its pages is damaged.
    Damaged(DamagedPage),
    Other(io::Error),
}

impl From<io::Error> for LoanError {
    fn from(error: io::Error) -> LoanError {
        LoanError::Other(error)
    }
}

/// The copies that other members make.
#[derive(Debug)]
pub(super) struct Lender {
    /// The folder of the page files.
    shards: PathBuf,
    clock: Clock,
    shared: Arc<Shared>,
    newest: Cell<u64>,
    /// Those that wait for a checkpoint.
    waiting: RefCell<BTreeMap<CopyId, Arc<Promise<HeldCheckpoint>>>>,
}

impl Lender {
    pub(super) fn new(shards: PathBuf, clock: Clock, shared: Arc<Shared>) -> Lender {
        Lender { shards, clock, shared, newest: Cell::new(0), waiting: RefCell::default() }
    }

    /// The member holds a checkpoint, or does not lend any now.
    pub(super) fn lent(&self, copy: CopyId, held: HeldCheckpoint) {
        if let Some(waiting) = self.waiting.borrow_mut().remove(&copy) {
            waiting.give(held);
        }
    }

    /// Sends the store to a member. One that gets none asks again.
    pub(super) async fn lend(
        &self,
        hello: &Hello,
        mut pipe: SocketPipe,
        meters: &PeerMeters,
        tell: impl Fn(Input),
    ) {
        let copy = CopyId(self.newest.get() + 1);
        self.newest.set(copy.0);
        let answer = Promise::new(Reactor::current().bell());
        self.waiting.borrow_mut().insert(copy, Arc::clone(&answer));
        tell(Input::Lend { member: hello.sender(), copy });
        let Some(held) = answer.given().await else { return };
        let (to, began) = (format!("{:x}", hello.sender()), self.clock.now());
        log!(Info, "sending the store to a member", "remote-peer-id" => to.as_str());
        meters.copies_sent.under_way.add(1);
        let sent =
            self.serve(&held, FrameDecoder::new(hello.sender(), hello.receiver()), &mut pipe).await;
        meters.copies_sent.under_way.add(-1);
        meters.copies_sent.end(sent.is_ok().then(|| self.clock.now().since(began)));
        match sent {
            Ok(bytes) => {
                log!(Info, "sent database snapshot", "remote-peer-id" => to, "bytes" => bytes,
                              "took-seconds" => self.clock.now().since(began) / 1_000_000_000)
            }
            Err(LoanError::Damaged(page)) => tell(Input::LentDamage(copy, page)),
            Err(LoanError::Other(error)) => {
                log!(Warn, "the store was not sent whole; the member asks again",
                     "remote-peer-id" => to, "error" => error.to_string())
            }
        }
        tell(Input::TakeBack(copy));
    }

    /// Sends the superblocks, then the pages that are asked for until the member hangs up.
    async fn serve(
        &self,
        held: &LentStore,
        mut frames: FrameDecoder,
        pipe: &mut SocketPipe,
    ) -> Result<u64, LoanError> {
        send(pipe, PeerFrame::Store(held.offer())).await?;
        let mut sent = 0;
        loop {
            let said = frames.take().map_err(|malformed| io::Error::other(malformed.0))?;
            let is_held = |shard: ShardId, extent: &Extent| {
                let end = extent.unit.checked_add(extent.units);
                end.zip(held.shards.get(usize::from(shard.0)))
                    .is_some_and(|(end, one)| end <= one.superblock.file_units)
            };
            match said {
                Some(PeerFrame::Wanted(shard, extents))
                    if extents.iter().all(|one| is_held(shard, one)) =>
                {
                    sent += self.send_pages(shard, extents, pipe).await?;
                }
                Some(PeerFrame::DamagedPage(one)) if is_held(one.shard, &one.page.extent()) => {
                    self.check(one).await?;
                    return Err(io::Error::other("an intact page was damaged on its way").into());
                }
                Some(_) => {
                    return Err(io::Error::other("it asks for what is no part of the store").into());
                }
                None => match patiently(pipe.read_buf(frames.buffer())).await {
                    Ok(1..) => {}
                    Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                        return Err(error.into());
                    }
                    _ => return Ok(sent),
                },
            }
        }
    }

    /// Reads a page again that the other member has found damaged.
    async fn check(&self, reported: DamagedPage) -> Result<(), LoanError> {
        let (dir, extent) = (PageDir::new(self.shards.clone()), reported.page.extent());
        let is_damaged = reactor::blocking(move || {
            let file = dir.open(FileId(reported.shard), false)?;
            let bytes = direct::read(&file, extent.offset(), extent.bytes() as usize)?;
            io::Result::Ok(reported.is_confirmed_by(bytes.as_ref()))
        });
        if is_damaged.await? { Err(LoanError::Damaged(reported)) } else { Ok(()) }
    }

    async fn send_pages(
        &self,
        shard: ShardId,
        extents: Vec<Extent>,
        pipe: &mut SocketPipe,
    ) -> io::Result<u64> {
        let dir = PageDir::new(self.shards.clone());
        let file = Arc::new(reactor::blocking(move || dir.open(FileId(shard), false)).await?);
        let (mut rest, mut sent) = (extents.into_iter().flat_map(pieces).peekable(), 0);
        let mut seen = self.shared.ring.committed().index;
        while rest.peek().is_some() {
            let begun = self.clock.now();
            let (file, mut together, mut units) = (Arc::clone(&file), Vec::new(), 0);
            while let Some(piece) = rest.next_if(|piece| units + piece.units <= PIECE_UNITS) {
                units += piece.units;
                together.push(piece);
            }
            let read = reactor::blocking(move || {
                let mut bytes = Vec::new();
                for piece in together {
                    let end = bytes.len() + piece.bytes() as usize;
                    bytes.extend_from_slice(
                        direct::read(&file, piece.offset(), piece.bytes() as usize)?.as_ref(),
                    );
                    // A file that was cut fails the checksums of the other member.
                    bytes.resize(end, 0);
                }
                io::Result::Ok(Bytes::from(bytes))
            });
            send(pipe, PeerFrame::Pages(read.await?)).await?;
            sent += u64::from(units) * UNIT_BYTES;
            let is_busy = std::mem::replace(&mut seen, self.shared.ring.committed().index) != seen;
            let piece_ns = 1_000_000 * if is_busy { BUSY_PIECE_MS } else { PIECE_MS };
            reactor::until(begun.plus_ns(piece_ns * u64::from(units) / u64::from(PIECE_UNITS)))
                .await;
        }
        Ok(sent)
    }
}

async fn send(pipe: &mut SocketPipe, said: PeerFrame) -> io::Result<()> {
    let mut frame = BytesMut::new();
    encode(said, &mut frame);
    patiently(pipe.write_all(&frame)).await?;
    patiently(pipe.flush()).await
}

/// Pages that are held take space, so a member that falls silent is given up.
async fn patiently<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let done = reactor::within(SILENCE_MS, work).await;
    done.unwrap_or_else(|| Err(io::Error::other("it has fallen silent")))
}

fn pieces(extent: Extent) -> impl Iterator<Item = Extent> {
    (extent.unit..extent.end())
        .step_by(PIECE_UNITS as usize)
        .map(move |unit| Extent { unit, units: PIECE_UNITS.min(extent.end() - unit) })
}

const _: () = assert!(PIECE_UNITS as u64 * UNIT_BYTES <= 1 << 20);
