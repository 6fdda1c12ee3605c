//! One executor's node and what drives it: input is collected from mail, disk and connections,
//! one step is taken, and what it leaves to do is handed out.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_util::FutureExt as _;

use crate::base::limits::SLICE_PAUSE_NS;
use crate::base::shared::Shared;
use crate::base::{CoreId, Tick};
use crate::frontend::port::{Delivery, FrontendContext, OffCoreJob, Port, Sleep};
use crate::frontend::slow::SlowCall;
use crate::log;
use crate::node::{Core, Input, Mail, Outbox, Topology};
use crate::runtime::auth::logins::Passwords;
use crate::runtime::clock::Clock;
use crate::runtime::core::bell::Bell;
use crate::runtime::core::mailbox::{Arrival, Mailboxes, MovingConnection, Transfer};
use crate::runtime::core::notices;
use crate::runtime::core::orderer_io::OrdererIo;
use crate::runtime::core::placement::Placement;
use crate::runtime::core::processors::Mover;
use crate::runtime::core::reactor::{self, Reactor};
use crate::runtime::core::supervisor::Supervisor;
use crate::runtime::core::tasks::Task;
use crate::runtime::log::{duration, time_before};
use crate::runtime::peers::Links;
use crate::runtime::process::metrics::ApplyMetrics;
use crate::runtime::storage::codec_thread::CodecThread;
use crate::runtime::storage::page_disk::PageDisk;
use crate::wire::auth::{Caller, Credentials};
use crate::wire::call::{CallId, Reply, Request};

/// Steps of a node before the connections of its core have their turn.
const STEPS_PER_TURN: usize = 4;
/// After so long they have it at once. Each step may do a slice of long work.
const TURN_NS: u64 = 500_000;

/// What an event loop is made of, besides the I/O of the orderer's core.
pub(in crate::runtime) struct CoreParts {
    pub(in crate::runtime) id: CoreId,
    pub(in crate::runtime) core: Core,
    /// The work that the start of the node has left.
    pub(in crate::runtime) out: Outbox,
    pub(in crate::runtime) mailboxes: Arc<Mailboxes>,
    pub(in crate::runtime) shared: Arc<Shared>,
    pub(in crate::runtime) clock: Clock,
    pub(in crate::runtime) applies: Arc<ApplyMetrics>,
    pub(in crate::runtime) passwords: Passwords,
    /// The disk of the page files, if the core has shards.
    pub(in crate::runtime) pages: Option<PageDisk>,
    /// Compresses and expands their pages.
    pub(in crate::runtime) codec: Option<CodecThread>,
    /// Moves the core away from a busy processor, if it is pinned.
    pub(in crate::runtime) mover: Option<Mover>,
}

/// Serves the connections that come to a core.
pub(in crate::runtime) trait ConnectionSink {
    /// Takes a new connection.
    fn arrived(&self, arrival: Arrival);
    /// Takes one from another core. Answers find it from the end of this call on.
    fn moved_in(&self, moving: MovingConnection);
}

/// The node of one core, its clock and its disks.
pub(in crate::runtime) struct EventLoop {
    id: CoreId,
    core: RefCell<Core>,
    inputs: RefCell<VecDeque<Input>>,
    out: RefCell<Outbox>,
    /// Mail for boxes that were full.
    unsent: RefCell<VecDeque<(CoreId, Mail)>>,
    pub(in crate::runtime) mailboxes: Arc<Mailboxes>,
    pub(in crate::runtime) shared: Arc<Shared>,
    clock: Clock,
    applies: Arc<ApplyMetrics>,
    pages: Option<RefCell<PageDisk>>,
    codec: Option<CodecThread>,
    orderer: Option<OrdererIo>,
    /// The frontend owns this event loop, so `start` sets it.
    frontend: OnceCell<Weak<FrontendContext>>,
    passwords: Passwords,
    itself: Weak<EventLoop>,
    waker: RefCell<Option<Waker>>,
    woken: Cell<bool>,
    reactor: Rc<Reactor>,
    wake_at: Cell<Option<Tick>>,
    mover: Option<RefCell<Mover>>,
    pub(in crate::runtime) supervisor: Supervisor,
}

impl EventLoop {
    /// `orderer` returns the I/O of the orderer's core, which reports to this event loop.
    pub(in crate::runtime) fn new(
        parts: CoreParts,
        orderer: impl FnOnce(&Weak<EventLoop>) -> Option<OrdererIo>,
    ) -> Rc<EventLoop> {
        Rc::new_cyclic(|itself| EventLoop {
            id: parts.id,
            core: RefCell::new(parts.core),
            inputs: RefCell::default(),
            out: RefCell::new(parts.out),
            unsent: RefCell::default(),
            mailboxes: parts.mailboxes,
            shared: parts.shared,
            clock: parts.clock,
            applies: parts.applies,
            pages: parts.pages.map(RefCell::new),
            codec: parts.codec,
            orderer: orderer(itself),
            frontend: OnceCell::new(),
            passwords: parts.passwords,
            itself: Weak::clone(itself),
            waker: RefCell::new(None),
            woken: Cell::new(true),
            reactor: Reactor::current(),
            wake_at: Cell::new(Some(Tick(0))),
            mover: parts.mover.map(RefCell::new),
            supervisor: Supervisor::default(),
        })
    }

    /// The connections to other members, if this core has them.
    pub(in crate::runtime) fn links(&self) -> Option<Rc<Links>> {
        self.orderer.as_ref()?.links.clone()
    }

    fn frontend(&self) -> Option<Rc<FrontendContext>> {
        self.frontend.get()?.upgrade()
    }

    /// The node, read-only.
    pub(in crate::runtime) fn look<T>(&self, look: impl FnOnce(&Core) -> T) -> T {
        look(&self.core.borrow())
    }

    /// The node, between two steps.
    pub(in crate::runtime) fn with_core(&self, change: impl FnOnce(&mut Core)) {
        change(&mut self.core.borrow_mut());
        self.wake_at.set(Some(Tick(0)));
        self.wake();
    }

    /// Ends this core's connections.
    pub(in crate::runtime) fn stop_frontend(&self) {
        if let Some(frontend) = self.frontend() {
            frontend.stop();
        }
    }

    /// Makes the drive take another turn.
    pub(in crate::runtime) fn wake(&self) {
        if !self.woken.replace(true)
            && let Some(waker) = self.waker.borrow().as_ref()
        {
            waker.wake_by_ref();
        }
    }

    pub(in crate::runtime) fn placement(&self) -> &Placement {
        &self.mailboxes.placement
    }

    /// Sends a connection to another core, with its watches.
    pub(in crate::runtime) fn move_out(&self, to: CoreId, moving: MovingConnection) {
        self.with_core(|core| {
            let watches = core.detach_watches(moving.facts.slot, &mut self.inputs.borrow_mut());
            self.mailboxes.transfer(to, Transfer::Connection(Box::new(moving), watches));
        });
    }

    fn take_connections(&self, sink: &impl ConnectionSink) {
        while let Some(arrival) = self.mailboxes.take_arrival(self.id) {
            sink.arrived(arrival);
        }
        while let Some(transfer) = self.mailboxes.take_transfer(self.id) {
            match transfer {
                Transfer::Connection(moving, watches) => {
                    self.with_core(|core| {
                        core.attach_watches(
                            self.clock.now(),
                            watches,
                            &mut self.inputs.borrow_mut(),
                        );
                    });
                    sink.moved_in(*moving);
                }
                Transfer::Reply(call, reply) => self.answer(call, reply),
                Transfer::Task(start) => start(),
                Transfer::Resized(sizes) => {
                    self.orderer.iter().for_each(|orderer| orderer.snapshot_writer.resize(sizes));
                    self.inputs.borrow_mut().push_back(Input::Resized(sizes));
                }
            }
        }
    }

    /// Starts the task that steps the node until the member halts. Answers go to `frontend`.
    pub(in crate::runtime) fn start(
        self: Rc<EventLoop>,
        frontend: &Rc<FrontendContext>,
        sink: impl ConnectionSink + 'static,
    ) -> Task {
        self.frontend.set(Rc::downgrade(frontend)).expect("an event loop starts once");
        let itself = Weak::clone(&self.itself);
        self.reactor.set_driver(Rc::new(move || {
            if let Some(event_loop) = itself.upgrade() {
                event_loop.wake();
            }
        }));
        reactor::spawn(poll_fn(move |cx| self.turn(cx, &sink)))
    }

    fn turn(&self, cx: &mut Context<'_>, sink: &impl ConnectionSink) -> Poll<()> {
        self.waker.borrow_mut().get_or_insert_with(|| cx.waker().clone());
        self.woken.set(false);
        self.take_connections(sink);
        let now = self.clock.now();
        let awake_ns = self.reactor.awake_ns(now);
        self.core.borrow_mut().note_awake(awake_ns);
        self.placement().report(self.id, now, awake_ns);
        if self.mover.as_ref().is_some_and(|mover| mover.borrow_mut().look(now)) {
            self.frontend().inspect(|frontend| frontend.meters.core_moves.one());
        }
        for step in 0..STEPS_PER_TURN {
            self.collect();
            let due = self.wake_at.get().is_some_and(|at| at <= now);
            // One slice of long work a turn.
            let goes_on = step == 0 && self.out.borrow().more;
            if self.inputs.borrow().is_empty() && !due && !goes_on && !self.has_output() {
                break;
            }
            self.step();
            if self.supervisor.is_halted() {
                return Poll::Ready(());
            }
            if self.out.borrow().more && self.clock.now().since(now) >= TURN_NS {
                break;
            }
        }
        self.retry_unsent();
        self.sleep(cx);
        Poll::Pending
    }

    /// Whether the last step left something to do, or what came since calls for a halt.
    fn has_output(&self) -> bool {
        let out = self.out.borrow();
        !out.disk.is_empty() || !out.pages.is_empty() || out.stop.is_some()
    }

    /// Gathers mail and what the disks have done.
    fn collect(&self) {
        let mut inputs = self.inputs.borrow_mut();
        while let Some((from, mail)) = self.mailboxes.take(self.id) {
            inputs.push_back(Input::Mail(from, mail));
        }
        if let Some(orderer) = &self.orderer {
            orderer
                .disk
                .borrow_mut()
                .take_done(|token, result| inputs.push_back(Input::Disk(token, result)));
        }
        if let Some(pages) = &self.pages {
            pages.borrow_mut().take_done(|answer| inputs.push_back(answer));
        }
    }

    fn step(&self) {
        let mut out = self.out.borrow_mut();
        let mut inputs = std::mem::take(&mut *self.inputs.borrow_mut());
        self.core.borrow_mut().step(self.clock.now(), &mut inputs, &mut out);
        // The node takes all input; the queue's memory is used again.
        let mut own = self.inputs.borrow_mut();
        inputs.append(&mut own);
        *own = inputs;
        drop(own);
        self.wake_at.set(out.wake_at);
        if !out.applied.is_empty() {
            self.applies.count(self.clock.now(), &mut out.applied);
        }
        match self.id == Topology::ORDERER {
            true => Bell::relaying(|| self.hand_out(&mut out)),
            false => self.hand_out(&mut out),
        }
    }

    fn hand_out(&self, out: &mut Outbox) {
        if self.orderer.as_ref().is_some_and(|orderer| orderer.write(out)) {
            // Work that follows on this core must not hold up the log.
            if out.more || !out.replies.is_empty() || !out.watch.is_empty() {
                self.reactor.submit();
            } else {
                self.reactor.submit_soon();
            }
        }
        if let Some(pages) = &self.pages {
            for (shard, op) in out.pages.drain(..) {
                pages.borrow_mut().begin(shard, op);
            }
        }
        if let Some(codec) = &self.codec {
            codec.offer(&mut out.page_jobs);
        }
        if let Some(why) = out.stop.take() {
            self.supervisor.stop(why);
            // A member that cannot write its log answers no call any more.
            if self.supervisor.is_halted() {
                return;
            }
        }
        out.notices.drain(..).for_each(|notice| notices::log(self.core.borrow().member(), notice));
        if let Some(orderer) = &self.orderer {
            orderer.send(out, self.passwords.logins(), &self.itself);
        }
        let frontend = self.frontend();
        if let Some(frontend) = frontend.filter(|_| out.replies.len() + out.watch.len() > 0) {
            for (call, reply) in out.replies.drain(..) {
                self.deliver(&frontend, call, reply);
            }
            for (call, message) in out.watch.drain(..) {
                frontend.deliver(Delivery::Watch(call, message));
            }
            frontend.ring();
        }
        if let Some(event_loop) = self.itself.upgrade().filter(|_| !out.passwords.is_empty()) {
            out.passwords.drain(..).for_each(|work| self.passwords.take(&event_loop, work));
        }
        self.post(&mut out.mail);
    }

    /// The newest index that is applied everywhere.
    pub(in crate::runtime) fn index(&self) -> u64 {
        self.shared.ring.visible().index.0
    }

    /// Lays input before the node.
    pub(in crate::runtime) fn take(&self, input: Input) {
        self.inputs.borrow_mut().push_back(input);
        self.wake();
    }

    /// Answers a call that the node does not hear of any more.
    pub(in crate::runtime) fn answer(&self, call: CallId, reply: Reply) {
        if let Some(frontend) = self.frontend() {
            self.deliver(&frontend, call, reply);
            frontend.ring();
        }
    }

    /// Gives an answer to its connection, wherever that is now.
    fn deliver(&self, frontend: &FrontendContext, call: CallId, reply: Reply) {
        match frontend.moved_to(call.connection) {
            Some(core) => self.mailboxes.transfer(core, Transfer::Reply(call, reply)),
            None => frontend.deliver(Delivery::Reply(call, reply)),
        }
    }

    fn post(&self, mail: &mut Vec<(CoreId, Mail)>) {
        let mut unsent = self.unsent.borrow_mut();
        let mut posted: u64 = 0;
        for (to, mail) in mail.drain(..) {
            // After what waits already: mail between two cores keeps its order.
            if unsent.iter().any(|(waiting, _)| *waiting == to) {
                unsent.push_back((to, mail));
                continue;
            }
            match self.mailboxes.post(self.id, to, mail) {
                Ok(()) if to.0 < 64 => posted |= 1 << to.0,
                Ok(()) => self.mailboxes.wake(to),
                Err(mail) => unsent.push_back((to, mail)),
            }
        }
        while posted != 0 {
            self.mailboxes.wake(CoreId(posted.trailing_zeros() as u16));
            posted &= posted - 1;
        }
    }

    fn retry_unsent(&self) {
        if self.unsent.borrow().is_empty() {
            return;
        }
        let mut mail: Vec<(CoreId, Mail)> = self.unsent.borrow_mut().drain(..).collect();
        self.post(&mut mail);
    }

    /// Goes to sleep until input comes or time is due, unless there is more to do.
    fn sleep(&self, cx: &mut Context<'_>) {
        let busy = self.woken.get()
            || !self.inputs.borrow().is_empty()
            || !self.unsent.borrow().is_empty();
        if self.mailboxes.is_stopping() {
            self.supervisor.notify();
        }
        if busy {
            // Connections have their turn first.
            self.woken.set(true);
            cx.waker().wake_by_ref();
            return;
        }
        // Between slices of long work the core rests, for whatever else the processor has to do.
        let slice = self.out.borrow().more.then(|| self.clock.now().plus_ns(SLICE_PAUSE_NS));
        self.reactor.call_driver_at(slice.or(self.wake_at.get()));
    }
}

impl Port for EventLoop {
    fn submit(&self, call: CallId, credentials: &Credentials, request: Request) {
        // No client must log in while access is not controlled.
        let caller = match self.shared.access.committed() {
            0 if !matches!(credentials, Credentials::Member) => Caller::Anonymous,
            _ => self.passwords.logins().caller(credentials),
        };
        self.take(Input::Call(call, caller, request));
    }

    fn gone(&self, call: CallId) {
        self.take(Input::Gone(call));
    }

    fn drained(&self, call: CallId, bytes: usize) {
        self.take(Input::Drained(call, bytes));
    }

    fn run_off_core(&self, job: OffCoreJob, done: Box<dyn FnOnce()>) {
        reactor::spawn(reactor::convert(job).map(|()| done())).detach();
    }

    fn took_long(&self, connection: u32, call: &SlowCall) {
        // Tools read these lines, so the names are etcd's.
        if call.is_slow_read {
            let (count, size) = (call.response_count, call.response_bytes);
            log!(
                Warn, "apply request took too long",
                "took" => duration(call.took_ns),
                "expected-duration" => duration(self.applies.warn_ns()),
                "prefix" => "read-only range ",
                "request" => call.content,
                "response" => format!("range_response_count:{count} size:{size}"),
            );
        }
        if !call.is_slow_call {
            return;
        }
        log!(
            Warn, "request stats",
            "start time" => time_before(call.took_ns),
            "time spent" => duration(call.took_ns),
            "remote" => self.passwords.address(connection),
            "response type" => call.path,
            "request count" => call.request_count,
            "request size" => call.request_bytes,
            "response count" => call.response_count,
            "response size" => call.response_bytes,
            "request content" => call.content,
        );
    }

    fn client(&self, connection: u32, credentials: &Credentials) -> Arc<str> {
        self.passwords.client(connection, credentials).into()
    }

    fn now(&self) -> Tick {
        self.clock.now()
    }

    fn sleep_until(&self, at: Tick) -> Sleep {
        Box::pin(self.reactor.timers().until(at))
    }

    fn shared(&self) -> &Shared {
        &self.shared
    }
}
