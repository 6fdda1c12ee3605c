//! One connection to a member, whichever of the two has dialed it.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, Waker};

use bytes::{Bytes, BytesMut};
use futures_util::future::select;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf, split};

use crate::base::{MemberId, Tick};
use crate::frontend::http::metrics::PeerMeters;
use crate::log;
use crate::node::Input;
use crate::peers::{Channel, FrameDecoder, Hello, KEPT_BYTES_MAX, PeerFrame, encode_sharing};
use crate::runtime::clock::Clock;
use crate::runtime::net::pipe::SocketPipe;

/// Bytes that wait to be sent on a connection. Above this no entries are added; raft repeats them.
pub(super) const WAITING_BYTES_MAX: usize = 16 << 20;

/// A connection whose two sides have said who they are.
#[derive(Debug)]
pub(super) struct Link {
    /// The other member, and this one.
    members: (MemberId, MemberId),
    /// The start of the other member that it belongs to.
    pub(super) life: u64,
    /// The other member's history ID.
    pub(super) history: u64,
    pub(super) channel: Channel,
    /// Whether this member has dialed it.
    pub(super) is_dialed: bool,
    /// When something last came on it.
    pub(super) heard: Cell<Tick>,
    /// The shortest round trip so far: that of the path, without queues.
    pub(super) round_trip_ns: Cell<Option<u64>>,
    /// A frame has begun to arrive. The other member's pings wait behind it.
    pub(super) is_receiving: Cell<bool>,
    /// Large payloads, each after the bytes that precede it. They are sent before `waiting`.
    shared: RefCell<Vec<Bytes>>,
    waiting: RefCell<BytesMut>,
    is_over: Cell<bool>,
    task: RefCell<Option<Waker>>,
    meters: Arc<PeerMeters>,
    clock: Clock,
}

impl Link {
    /// `hello` is what the other member has said.
    pub(super) fn new(
        hello: &Hello,
        (channel, is_dialed): (Channel, bool),
        meters: &Arc<PeerMeters>,
        clock: Clock,
    ) -> Link {
        Link {
            members: (hello.sender(), hello.receiver()),
            life: hello.life,
            history: hello.history,
            channel,
            is_dialed,
            heard: Cell::new(clock.now()),
            round_trip_ns: Cell::new(None),
            is_receiving: Cell::new(false),
            shared: RefCell::default(),
            waiting: RefCell::default(),
            is_over: Cell::new(false),
            task: RefCell::default(),
            meters: Arc::clone(meters),
            clock,
        }
    }

    /// Ends it. What waits to be sent or read is lost.
    pub(super) fn end(&self) {
        self.is_over.set(true);
        self.wake();
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over.get()
    }

    /// Bytes that wait to be sent.
    pub(super) fn waiting(&self) -> usize {
        self.shared.borrow().iter().map(Bytes::len).sum::<usize>() + self.waiting.borrow().len()
    }

    /// Adds a frame. Those of one turn leave together.
    pub(super) fn push(&self, said: PeerFrame) {
        encode_sharing(said, &mut self.waiting.borrow_mut(), |before, large| {
            self.shared.borrow_mut().extend([before.split().freeze(), large.clone()]);
        });
        self.wake();
    }

    fn wake(&self) {
        if let Some(task) = self.task.take() {
            task.wake();
        }
    }

    /// Sends and receives until the connection ends.
    pub(super) async fn run(&self, pipe: SocketPipe, take: impl Fn(Input)) {
        let (reader, writer) = split(pipe);
        // It is polled first each time, so it leaves the waker for all three.
        let ended = poll_fn(|cx| {
            self.task.borrow_mut().get_or_insert_with(|| cx.waker().clone());
            if self.is_over() { Poll::Ready(()) } else { Poll::Pending }
        });
        select(pin!(ended), select(pin!(self.send(writer)), pin!(self.hear(reader, take)))).await;
        self.is_over.set(true);
    }

    async fn send(&self, mut writer: WriteHalf<SocketPipe>) {
        loop {
            let bytes: Bytes = poll_fn(|_| match self.waiting() {
                0 => Poll::Pending,
                1..=KEPT_BYTES_MAX => Poll::Ready(self.waiting.borrow_mut().split().freeze()),
                _ => Poll::Ready(self.waiting.take().freeze()),
            })
            .await;
            for part in self.shared.take().into_iter().chain([bytes]) {
                if writer.write_all(&part).await.is_err() || writer.flush().await.is_err() {
                    return self.meters.sent_failures.one();
                }
                self.meters.sent_bytes.add(part.len() as u64);
            }
        }
    }

    async fn hear(&self, mut reader: ReadHalf<SocketPipe>, take: impl Fn(Input)) {
        let mut frames = FrameDecoder::new(self.members.0, self.members.1);
        loop {
            match reader.read_buf(frames.buffer()).await {
                Ok(0) => return,
                Ok(read) => self.meters.received_bytes.add(read as u64),
                Err(_) => return self.meters.received_failures.one(),
            }
            self.heard.set(self.clock.now());
            if let Err(why) = self.take_frames(&mut frames, &take) {
                self.meters.received_failures.one();
                return log!(Error, "a connection to a member ends: it sent something malformed",
                    "remote-peer-id" => format!("{:x}", self.members.0), "error" => why);
            }
        }
    }

    fn take_frames(
        &self,
        frames: &mut FrameDecoder,
        take: impl Fn(Input),
    ) -> Result<(), &'static str> {
        while let Some(said) = frames.take().map_err(|malformed| malformed.0)? {
            match said {
                PeerFrame::Message(message) => take(Input::Peer(self.members.0, message)),
                PeerFrame::Ping(number) if self.waiting() <= WAITING_BYTES_MAX => {
                    self.push(PeerFrame::Pong(number))
                }
                PeerFrame::Pong(sent) if self.channel == Channel::Talk => {
                    let ns = self.heard.get().0.saturating_sub(sent);
                    self.meters.round_trip.observe_ns(ns);
                    self.round_trip_ns.update(|known| Some(known.map_or(ns, |it| it.min(ns))));
                }
                PeerFrame::Ping(_) | PeerFrame::Pong(_) => {}
                PeerFrame::Store(_) | PeerFrame::Wanted(..) | PeerFrame::Pages(_) => {
                    return Err("a part of a store");
                }
            }
        }
        self.is_receiving.set(frames.is_within_frame());
        if frames.is_within_frame() {
            take(Input::Receiving(self.members.0));
        }
        Ok(())
    }
}
