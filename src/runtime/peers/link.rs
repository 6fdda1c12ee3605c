//! One connection to a member, whichever of the two has dialed it.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};

use super::caller::CallerAddress;
use super::link_io::{LinkEnd, LinkIo, ReceivedFrames};
use super::long_frames::{ConvertedFrame, LongFrames, is_long};
use crate::base::{MemberId, Tick};
use crate::frontend::http::metrics::PeerMeters;
use crate::log;
use crate::node::Input;
use crate::peers::{Channel, FrameDecoder, Hello, PeerFrame};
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
    /// Otherwise where it comes from, until that has matched the other member's peer URL.
    pub(super) caller: RefCell<Option<CallerAddress>>,
    /// When something last came on it.
    pub(super) heard: Cell<Tick>,
    /// The shortest round trip so far: that of the path, without queues.
    pub(super) round_trip_ns: Cell<Option<u64>>,
    /// A frame has begun to arrive. The other member's pings wait behind it.
    pub(super) is_receiving: Cell<bool>,
    /// The frames of this turn of the core.
    pub(super) queued: RefCell<Vec<PeerFrame>>,
    long_frames: RefCell<LongFrames>,
    waiting_bytes: Arc<AtomicUsize>,
    is_over: Cell<bool>,
    task: RefCell<Option<Waker>>,
    pub(super) meters: Arc<PeerMeters>,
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
            caller: RefCell::default(),
            heard: Cell::new(clock.now()),
            round_trip_ns: Cell::new(None),
            is_receiving: Cell::new(false),
            queued: RefCell::default(),
            long_frames: RefCell::default(),
            waiting_bytes: Arc::default(),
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
        self.waiting_bytes.load(Relaxed)
    }

    /// Adds a frame. Those of one turn leave together.
    pub(super) fn push(&self, said: PeerFrame) {
        if is_long(&said) {
            self.long_frames.borrow_mut().encode(said);
        } else {
            self.waiting_bytes.fetch_add(said.payload_bytes(), Relaxed);
            self.queued.borrow_mut().push(said);
        }
        self.wake();
    }

    fn wake(&self) {
        if let Some(task) = self.task.take() {
            task.wake();
        }
    }

    /// Goes on with the long frames that are ready, and has the task woken at the next frame and at
    /// the end. Returns false if that has come.
    pub(super) fn attend(&self, cx: &mut Context<'_>, take: &impl Fn(Input)) -> bool {
        while !self.is_over() {
            let Poll::Ready(converted) = self.long_frames.borrow_mut().poll(cx) else { break };
            match converted {
                ConvertedFrame::ToSend(frame) => self.push(frame),
                ConvertedFrame::Received(frame) => {
                    let taken = frame.map_err(LinkEnd::from).and_then(|it| self.take(it, take));
                    taken.unwrap_or_else(|end| self.fail(&end));
                }
            }
        }
        match &mut *self.task.borrow_mut() {
            Some(task) => task.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        !self.is_over()
    }

    /// The I/O of this connection.
    pub(super) fn io(&self, pipe: SocketPipe) -> LinkIo {
        let decoder = FrameDecoder::new(self.members.0, self.members.1);
        LinkIo::new(pipe, decoder, Arc::clone(&self.waiting_bytes), Arc::clone(&self.meters))
    }

    /// Passes on what has arrived.
    pub(super) fn receive(&self, received: ReceivedFrames, take: &impl Fn(Input)) {
        self.heard.set(self.clock.now());
        let taken = received.frames.into_iter().try_for_each(|frame| self.take(frame, take));
        if let Some(end) = taken.err().or(received.end) {
            return self.fail(&end);
        }
        for frame in received.long_frames {
            self.long_frames.borrow_mut().decode(frame);
            self.wake();
        }
        self.is_receiving.set(received.is_within_frame);
        if received.is_within_frame {
            take(Input::Receiving(self.members.0));
        }
    }

    fn fail(&self, end: &LinkEnd) {
        match end {
            LinkEnd::Closed => {}
            LinkEnd::SendFailed => self.meters.sent_failures.one(),
            LinkEnd::ReceiveFailed => self.meters.received_failures.one(),
            LinkEnd::Malformed(why) => {
                self.meters.received_failures.one();
                log!(Error, "a connection to a member ends: it sent something malformed",
                    "remote-peer-id" => format!("{:x}", self.members.0), "error" => *why);
            }
        }
        self.end();
    }

    fn take(&self, said: PeerFrame, take: &impl Fn(Input)) -> Result<(), LinkEnd> {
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
            PeerFrame::Store(_)
            | PeerFrame::Wanted(..)
            | PeerFrame::Pages(_)
            | PeerFrame::DamagedPage(_) => {
                return Err(LinkEnd::Malformed("a part of a store"));
            }
            PeerFrame::Encoded(_) => unreachable!("a frame that has arrived is decoded"),
        }
        Ok(())
    }
}
