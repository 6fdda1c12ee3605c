//! Mail between cores: one bounded queue per core, and its bell.

use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam::queue::SegQueue;

use crate::base::limits::MAIL_MAX;
use crate::base::memory::MemorySizes;
use crate::base::{CoreId, MemberId};
use crate::frontend::grpc::task::DetachedConnection;
use crate::node::{Mail, MovingWatches, Topology};
use crate::peers::Channel;
use crate::runtime::core::bell::Bell;
use crate::runtime::core::placement::{PlacedConnection, Placement};
use crate::runtime::core::reactor;
use crate::runtime::net::client_pipe::ClientPipe;
use crate::runtime::net::tls::Secure;
use crate::wire::call::{CallId, Reply};

/// Connections on their way to one core. One more is closed.
const ARRIVALS_MAX: usize = 1_024;

/// A connection on its way to the core that will serve it.
pub(in crate::runtime) struct Arrival {
    /// A stream socket, of either family.
    pub(in crate::runtime) stream: TcpStream,
    /// What may be asked on it.
    pub(in crate::runtime) serves: Serves,
    /// Its TLS, if it has any.
    pub(in crate::runtime) secure: Option<Box<Secure>>,
}

/// What holds for a connection on whichever core.
#[derive(Clone, Copy, Debug)]
pub(in crate::runtime) struct ConnectionFacts {
    pub(in crate::runtime) slot: u32,
    /// The core that it has arrived at.
    pub(in crate::runtime) home: CoreId,
    pub(in crate::runtime) serves: Serves,
    pub(in crate::runtime) is_secure: bool,
    /// The client's, unless it calls at a Unix socket.
    pub(in crate::runtime) address: Option<SocketAddr>,
}

/// A connection on its way from one core to another.
pub(in crate::runtime) struct MovingConnection {
    pub(in crate::runtime) facts: ConnectionFacts,
    pub(in crate::runtime) placed: PlacedConnection,
    pub(in crate::runtime) connection: DetachedConnection<ClientPipe>,
}

/// What reaches a core's event loop from other threads, mostly when a connection moves. One queue
/// carries all of it, so that no answer arrives before its connection.
pub(in crate::runtime) enum Transfer {
    /// The connection and its watches.
    Connection(Box<MovingConnection>, MovingWatches),
    /// The answer to a call that was under way.
    Reply(CallId, Reply),
    /// Starts the task that does a connection's I/O on this core.
    Task(Box<dyn FnOnce() + Send>),
    /// The memory that the process may use has changed.
    Resized(MemorySizes),
}

/// What a listener is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::runtime) enum Serves {
    /// The whole client API: gRPC and HTTP.
    Clients,
    /// gRPC alone, because HTTP has sockets of its own.
    Grpc,
    /// HTTP alone.
    Http,
    /// Probes and metrics only.
    Metrics,
    /// Other members, and HTTP about the cluster.
    Peers,
    /// A member that this one has dialed: its ID, and which of the connections to it.
    Dialed(MemberId, Channel),
}

impl Serves {
    /// Whether HTTP/2 is spoken there.
    pub(in crate::runtime) fn speaks_http2(self) -> bool {
        matches!(self, Serves::Clients | Serves::Grpc)
    }
}

/// A queue that takes memory only for the items in it. Threads that push at the same moment can
/// exceed its capacity by one item each.
struct BoundedQueue<T> {
    items: SegQueue<T>,
    capacity: usize,
}

impl<T> BoundedQueue<T> {
    fn new(capacity: usize) -> BoundedQueue<T> {
        BoundedQueue { items: SegQueue::new(), capacity }
    }

    /// Returns the item if the queue is full.
    fn push(&self, item: T) -> Result<(), T> {
        if self.items.len() >= self.capacity {
            return Err(item);
        }
        self.items.push(item);
        Ok(())
    }

    fn pop(&self) -> Option<T> {
        self.items.pop()
    }
}

/// One core's box.
struct Mailbox {
    mail: BoundedQueue<(CoreId, Mail)>,
    arrivals: BoundedQueue<Arrival>,
    /// The limits on connections and their calls bound it.
    transfers: SegQueue<Transfer>,
    bell: Arc<Bell>,
}

/// All cores' boxes.
pub(crate) struct Mailboxes {
    boxes: Vec<Mailbox>,
    pub(in crate::runtime) placement: Placement,
    /// The process stops: no new calls, those under way are answered.
    stopping: AtomicBool,
    /// The orderer's core is done: so is everyone.
    ended: AtomicBool,
}

impl Mailboxes {
    pub(in crate::runtime) fn new(topology: &Topology, beside_orderer: &[CoreId]) -> Mailboxes {
        let boxes = topology.all_cores().map(|_| Mailbox {
            mail: BoundedQueue::new(MAIL_MAX),
            arrivals: BoundedQueue::new(ARRIVALS_MAX),
            transfers: SegQueue::new(),
            bell: Arc::default(),
        });
        Mailboxes {
            boxes: boxes.collect(),
            placement: Placement::new(topology, beside_orderer),
            stopping: AtomicBool::new(false),
            ended: AtomicBool::new(false),
        }
    }

    /// Posts mail without waking its reader; gives it back if the box is full.
    #[expect(clippy::result_large_err, reason = "a full box gives the mail back, as it was")]
    pub(in crate::runtime) fn post(
        &self,
        from: CoreId,
        to: CoreId,
        mail: Mail,
    ) -> Result<(), Mail> {
        self.at(to).mail.push((from, mail)).map_err(|(_, mail)| mail)
    }

    /// Gives the orderer's core the result of another thread's work. Blocks while its box is full.
    pub(in crate::runtime) fn report(&self, result: crate::node::ToOrderer) {
        let (orderer, mut mail) = (Topology::ORDERER, Mail::Orderer(result));
        while let Err(back) = self.post(orderer, orderer, mail) {
            if self.is_ended() {
                return;
            }
            mail = back;
            std::thread::park_timeout(std::time::Duration::from_millis(1));
        }
        self.wake(orderer);
    }

    /// Hands a connection over; false if the core has too many to look at.
    pub(in crate::runtime) fn arrive(&self, to: CoreId, arrival: Arrival) -> bool {
        let fits = self.at(to).arrivals.push(arrival).is_ok();
        self.wake(to);
        fits
    }

    pub(in crate::runtime) fn transfer(&self, to: CoreId, transfer: Transfer) {
        self.at(to).transfers.push(transfer);
        self.wake(to);
    }

    /// Starts a task on another core. It may wait for other threads.
    pub(in crate::runtime) fn spawn_on<F: Future<Output = ()> + 'static>(
        &self,
        core: CoreId,
        work: impl FnOnce() -> F + Send + 'static,
    ) {
        let start = move || reactor::spawn(reactor::across_threads(work())).detach();
        self.transfer(core, Transfer::Task(Box::new(start)));
    }

    pub(in crate::runtime) fn take_transfer(&self, core: CoreId) -> Option<Transfer> {
        self.at(core).transfers.pop()
    }

    /// Makes a core look at its mail.
    pub(in crate::runtime) fn wake(&self, core: CoreId) {
        self.at(core).bell.ring();
    }

    /// What other threads ring to reach a core.
    pub(in crate::runtime) fn bell(&self, core: CoreId) -> &Arc<Bell> {
        &self.at(core).bell
    }

    /// The next mail of a core, oldest first.
    pub(in crate::runtime) fn take(&self, core: CoreId) -> Option<(CoreId, Mail)> {
        self.at(core).mail.pop()
    }

    /// The next connection for a core.
    pub(in crate::runtime) fn take_arrival(&self, core: CoreId) -> Option<Arrival> {
        self.at(core).arrivals.pop()
    }

    /// Tells all cores that the process stops.
    pub(in crate::runtime) fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        self.wake_all();
    }

    /// Tells all cores to end.
    pub(in crate::runtime) fn end(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        self.ended.store(true, Ordering::SeqCst);
        self.wake_all();
    }

    fn wake_all(&self) {
        for core in 0..self.boxes.len() as u16 {
            self.wake(CoreId(core));
        }
    }

    pub(in crate::runtime) fn is_ended(&self) -> bool {
        self.ended.load(Ordering::SeqCst)
    }

    pub(in crate::runtime) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    fn at(&self, core: CoreId) -> &Mailbox {
        &self.boxes[core.0 as usize]
    }
}

/// Real executors that ring each other. They set no timer, so a core that misses its
/// bell sleeps until the watchdog fails the test.
#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::rc::Rc;
    use std::sync::mpsc::channel;
    use std::task::Poll;
    use std::time::Duration;

    use super::*;
    use crate::base::prng::Prng;
    use crate::node::ToCore;
    use crate::router::Router;
    use crate::runtime::clock::Clock;
    use crate::runtime::core::bell::Promise;
    use crate::runtime::core::executor::{self, ReadySender};
    use crate::runtime::core::reactor::Reactor;
    use crate::runtime::process::probe::IoBackend;
    use crate::runtime::process::signals::ProcessEnd;

    const CORES: u16 = 6;
    const RUN_MS: u64 = 1_500;
    const WATCHDOG: Duration = Duration::from_secs(30);

    /// Runs the same work on every core, and waits for the end of all.
    fn on_all_cores<F: Future<Output = ()> + 'static>(work: fn(CoreId, Arc<Mailboxes>) -> F) {
        let topology = Topology::new(CORES, Router::new(1, 1));
        let (boxes, (done, ended)) = (Arc::new(Mailboxes::new(&topology, &[])), channel());

        for core in (0..CORES).map(CoreId) {
            let (boxes, done) = (Arc::clone(&boxes), done.clone());
            let parts = (Clock::new(), Arc::clone(boxes.bell(core)));
            let work = move |told: ReadySender| async move {
                told.send(Ok(())).expect("the test waits");
                work(core, boxes).await;
                done.send(()).expect("the test waits");
                ProcessEnd::Code(0)
            };
            // Pairs of cores take turns with the backends.
            let io = IoBackend::BOTH[usize::from(core.0 / 2 % 2)];
            let starting = executor::start(core, io, None, parts, work);
            starting.and_then(executor::Starting::wait).expect("an executor");
        }
        for _ in 0..CORES {
            ended.recv_timeout(WATCHDOG).expect("no core sleeps through its bell");
        }
    }

    /// Shifts one thread against another by some microseconds.
    fn linger(prng: &mut Prng) {
        let most = 1 << prng.below(11);
        (0..prng.below(most)).for_each(|_| std::hint::spin_loop());
    }

    #[test]
    fn a_full_queue_returns_the_item() {
        let queue = BoundedQueue::new(2);
        assert_eq!([1, 2, 3].map(|item| queue.push(item)), [Ok(()), Ok(()), Err(3)]);
        assert_eq!((queue.pop(), queue.push(4)), (Some(1), Ok(())));
        assert_eq!([queue.pop(), queue.pop(), queue.pop()], [Some(2), Some(4), None]);
    }

    /// Each pair of cores has one letter, so no other letter makes up for a lost ring.
    #[test]
    fn no_core_sleeps_while_it_has_mail() {
        on_all_cores(|core, boxes| async move {
            let (clock, mut prng) = (Clock::new(), Prng::new(core.0.into()));
            let (other, end) = (CoreId(core.0 ^ 1), clock.now().plus_ms(RUN_MS));
            let send = |mail| {
                boxes.post(core, other, Mail::Core(mail)).expect("room");
                boxes.wake(other);
            };
            let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
            Reactor::current().set_driver(Rc::new(move || waker.wake_by_ref()));
            if core.0 < other.0 {
                send(ToCore::Ring);
            }
            poll_fn(|_| {
                while let Some((_, mail)) = boxes.take(core) {
                    if clock.now() > end || !matches!(mail, Mail::Core(ToCore::Ring)) {
                        // Any other letter is the last.
                        send(ToCore::Answers(Vec::new()));
                        return Poll::Ready(());
                    }
                    send(ToCore::Ring);
                }
                linger(&mut prng);
                Poll::Pending
            })
            .await;
        });
    }

    #[test]
    fn no_task_sleeps_while_it_has_an_answer() {
        on_all_cores(|core, boxes| async move {
            let (clock, mut prng) = (Clock::new(), Prng::new(core.0.into()));
            let (ask, asked) = channel::<Arc<Promise<()>>>();
            std::thread::spawn(move || asked.iter().for_each(|answer| answer.give(())));
            let end = clock.now().plus_ms(RUN_MS);
            while clock.now() < end {
                let answer = Promise::new(boxes.bell(core));
                ask.send(Arc::clone(&answer)).expect("the thread runs");
                linger(&mut prng);
                answer.given().await;
            }
        });
    }
}
