//! Runs the I/O of a connection to a member: on core 0, or on another core while the load is high.
//!
//! ```text
//!   core 0                                          another core
//!   Link ── frames to send ───────────────────────▶ LinkIo ──▶ socket
//!        ◀─ frames that have arrived; at last ───── LinkIo ◀──
//!           the LinkIo itself, when it moves on
//! ```
//!
//! Invariants:
//! - Frames keep their order in both directions, also across a move. Only
//!   [long ones](super::long_frames) fall behind.
//! - All frames reach the node through core 0's task. So none follows the end of its connection.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::mpsc::{self, Sender, UnboundedReceiver};

use super::link::Link;
use super::link_io::{LinkIo, ReceivedFrames};
use crate::base::CoreId;
use crate::node::placement::ConnectionKind;
use crate::node::{Input, Topology};
use crate::peers::PeerFrame;
use crate::runtime::clock::Clock;
use crate::runtime::core::mailbox::Mailboxes;
use crate::runtime::core::placement::PlacedConnection;
use crate::runtime::core::reactor;

/// Reports that wait for core 0. With so many, the connection is not read.
const REPORTS_MAX: usize = 8;

/// What another core tells core 0.
enum LinkReport {
    Received(ReceivedFrames),
    /// The connection belongs on another core now. The queue may still hold frames.
    Returned(Box<LinkDriver>, UnboundedReceiver<Vec<PeerFrame>>),
}

/// A connection's I/O, and what decides where it runs.
pub(super) struct LinkDriver {
    io: LinkIo,
    placed: PlacedConnection,
    mailboxes: Arc<Mailboxes>,
    clock: Clock,
}

impl LinkDriver {
    pub(super) fn new(io: LinkIo, mailboxes: Arc<Mailboxes>, clock: Clock) -> Box<LinkDriver> {
        let placed = PlacedConnection::new(ConnectionKind::Member, Topology::ORDERER);
        Box::new(LinkDriver { io, placed, mailboxes, clock })
    }

    /// Sends and receives until the connection ends. This runs on core 0.
    pub(super) async fn run(mut self: Box<Self>, link: &Link, take: impl Fn(Input)) {
        while let Some(core) = poll_fn(|cx| self.poll_here(cx, link, &take)).await {
            link.meters.link_moves.one();
            match self.run_on(core, link, &take).await {
                Some(returned) => self = returned,
                None => break,
            }
        }
        link.end();
    }

    /// Returns the core to move to, or `None` at the end of the connection.
    fn poll_here(
        &mut self,
        cx: &mut Context<'_>,
        link: &Link,
        take: &impl Fn(Input),
    ) -> Poll<Option<CoreId>> {
        if !link.attend(cx, take) {
            return Poll::Ready(None);
        }
        let core = self.wanted_core(Topology::ORDERER);
        if core != Topology::ORDERER {
            return Poll::Ready(Some(core));
        }
        let received = self.turn(cx, Topology::ORDERER, link.queued.borrow_mut().drain(..));
        received.into_iter().for_each(|received| link.receive(received, take));
        Poll::Pending
    }

    /// Lends the I/O to another core. Returns it when it comes back, unless the connection ends.
    async fn run_on(
        mut self: Box<Self>,
        core: CoreId,
        link: &Link,
        take: &impl Fn(Input),
    ) -> Option<Box<LinkDriver>> {
        // `Links::send` bounds the frames that wait.
        let (to_send, frames) = mpsc::unbounded_channel();
        let (reporter, mut reports) = mpsc::channel(REPORTS_MAX);
        self.io.release();
        Arc::clone(&self.mailboxes).spawn_on(core, move || self.serve(core, frames, reporter));
        reactor::across_threads(poll_fn(|cx| {
            for _ in 0..REPORTS_MAX {
                if !link.attend(cx, take) {
                    return Poll::Ready(None);
                }
                if !link.queued.borrow().is_empty() {
                    // If the other core has ended the connection, its last report says why.
                    let _ = to_send.send(link.queued.borrow_mut().drain(..).collect());
                }
                match ready!(reports.poll_recv(cx)) {
                    Some(LinkReport::Received(received)) => link.receive(received, take),
                    Some(LinkReport::Returned(mut driver, mut frames)) => {
                        driver.io.add(std::iter::from_fn(|| frames.try_recv().ok()).flatten());
                        return Poll::Ready(Some(driver));
                    }
                    None => return Poll::Ready(None),
                }
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        }))
        .await
    }

    /// The task of the other core.
    async fn serve(
        mut self: Box<Self>,
        core: CoreId,
        mut frames: UnboundedReceiver<Vec<PeerFrame>>,
        reporter: Sender<LinkReport>,
    ) {
        while let Ok(permit) = reporter.reserve().await {
            let received = poll_fn(|cx| {
                let mut added = Vec::new();
                while let Poll::Ready(more) = frames.poll_recv(cx) {
                    // Core 0 has ended the connection.
                    let Some(more) = more else { return Poll::Ready(None) };
                    added.extend(more);
                }
                match self.turn(cx, core, added) {
                    None if self.wanted_core(core) == core => Poll::Pending,
                    received => Poll::Ready(received),
                }
            });
            let Some(received) = received.await else { break };
            let has_ended = received.end.is_some();
            permit.send(LinkReport::Received(received));
            if has_ended {
                return;
            }
            if self.wanted_core(core) != core {
                break;
            }
            reactor::others_first().await;
        }
        self.io.release();
        // This fails if the connection has ended, and then closes the socket.
        let _ = reporter.send(LinkReport::Returned(self, frames)).await;
    }

    fn turn(
        &mut self,
        cx: &mut Context<'_>,
        core: CoreId,
        frames: impl IntoIterator<Item = PeerFrame>,
    ) -> Option<ReceivedFrames> {
        let begun = self.clock.now();
        self.io.add(frames);
        let received = self.io.turn(cx, begun);
        self.mailboxes.placement.charge(&self.placed, core, self.clock.now().since(begun));
        received
    }

    /// Where the connection belongs, which runs on `core`.
    fn wanted_core(&self, core: CoreId) -> CoreId {
        // Bytes count only for clients.
        self.mailboxes.placement.review(&self.placed, core, 0);
        self.placed.place().core
    }
}
