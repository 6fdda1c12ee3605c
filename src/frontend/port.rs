//! The seam between connections and the node of their core: requests out, answers in.
//!
//! A [`Port`] is what the runtime implements over the node. Answers come back through the
//! [`FrontendContext`]: the node's step delivers as many as it has and then rings once.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use super::grpc::encoding::Compressor;
use super::grpc::overflow::Majority;
use super::grpc::wakes::Wakes;
use super::meters::Meters;
use super::settings::FrontendSettings;
use super::slow::{LogSampler, SlowCall};
use super::text_room::TextRoom;
use crate::base::load::CoreTally;
use crate::base::shared::Shared;
use crate::base::{CoreId, Tick};
use crate::wire::auth::Credentials;
use crate::wire::call::{CallId, Reply, Request, WatchMessage};

/// A timer of the executor.
pub type Sleep = Pin<Box<dyn Future<Output = ()>>>;

/// Work that would hold up a core.
pub type OffCoreJob = Box<dyn FnOnce() + Send>;

/// The node of this core, as connections see it. Single-threaded.
pub trait Port {
    /// Takes a request and what is known of its caller. Messages of one watch stream come under
    /// one call.
    fn submit(&self, call: CallId, credentials: &Credentials, request: Request);

    /// No client waits for the call's answer any more: cancelled, timed out or closed. A write may
    /// happen all the same. A watch stream ends with this.
    fn gone(&self, call: CallId);

    /// So many bytes of events left for the client: the sum of the lengths of
    /// [`WatchBody::Events`](crate::wire::call::WatchBody::Events), message by message.
    fn drained(&self, call: CallId, bytes: usize);

    /// Logs a slow unary call.
    fn took_long(&self, connection: u32, call: &SlowCall);

    /// The name of a connection's client: its user or certificate if it has one, and its address.
    fn client(&self, connection: u32, credentials: &Credentials) -> Arc<str>;

    /// Has another thread do a job, and then calls `done` on this core.
    fn run_off_core(&self, job: OffCoreJob, done: Box<dyn FnOnce()>);

    /// Now.
    fn now(&self) -> Tick;

    /// Ends at `at`.
    fn sleep_until(&self, at: Tick) -> Sleep;

    /// What all cores share.
    fn shared(&self) -> &Shared;
}

/// One thing that the node says to a connection.
#[derive(Debug)]
pub enum Delivery {
    /// The answer to a call.
    Reply(CallId, Reply),
    /// A message to a watch stream.
    Watch(CallId, WatchMessage),
}

impl Delivery {
    /// The call it belongs to.
    #[must_use]
    pub fn call(&self) -> CallId {
        match self {
            Delivery::Reply(call, _) | Delivery::Watch(call, _) => *call,
        }
    }
}

/// What the node has said to one connection.
#[derive(Debug)]
pub struct Inbox {
    deliveries: RefCell<VecDeque<Delivery>>,
    wakes: Arc<Wakes>,
    rung: Cell<bool>,
}

impl Inbox {
    /// An inbox whose owner is woken through `wakes`.
    #[must_use]
    pub fn new(wakes: Arc<Wakes>) -> Inbox {
        Inbox { deliveries: RefCell::default(), wakes, rung: Cell::new(false) }
    }

    pub(super) fn push(&self, delivery: Delivery) {
        self.deliveries.borrow_mut().push_back(delivery);
    }

    /// The oldest delivery.
    #[must_use]
    pub fn pop(&self) -> Option<Delivery> {
        self.deliveries.borrow_mut().pop_front()
    }

    /// Whether nothing waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.deliveries.borrow().is_empty()
    }
}

/// A connection's slot: its current connection, and the calls named so far. Numbers go on over the
/// slot's connections, so that a late answer never finds a later connection's call.
#[derive(Debug, Default)]
struct ConnectionSlot {
    inbox: Option<Rc<Inbox>>,
    next_call: u32,
    /// Where its last connection went from here.
    moved_to: Option<CoreId>,
}

/// What the connections of one core have in common.
pub struct FrontendContext {
    /// The node.
    pub port: Rc<dyn Port>,
    /// What the member is and allows.
    pub settings: FrontendSettings,
    /// This core's counters.
    pub meters: Arc<Meters>,
    /// Who loads this core.
    pub(super) load: Arc<CoreTally>,
    slots: RefCell<Vec<ConnectionSlot>>,
    rings: RefCell<Vec<Rc<Inbox>>>,
    stopping: Cell<bool>,
    unsent_bytes: Cell<usize>,
    request_bytes: Cell<usize>,
    /// Compresses answers.
    pub(super) compressor: RefCell<Compressor>,
    /// Of slow calls, and of slow reads.
    samplers: RefCell<[LogSampler; 2]>,
    pub(super) flood: Majority,
    /// Bytes of the messages that another thread has yet to convert.
    pub(super) converting_bytes: Rc<Cell<usize>>,
    pub(super) text_room: TextRoom,
}

impl std::fmt::Debug for FrontendContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FrontendContext").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl FrontendContext {
    /// A context without connections.
    #[must_use]
    pub fn new(
        port: Rc<dyn Port>,
        settings: FrontendSettings,
        meters: Arc<Meters>,
    ) -> FrontendContext {
        FrontendContext {
            load: port.shared().load.add_core(),
            text_room: TextRoom::new(&settings.budget),
            port,
            settings,
            meters,
            slots: RefCell::default(),
            rings: RefCell::default(),
            stopping: Cell::new(false),
            unsent_bytes: Cell::new(0),
            request_bytes: Cell::new(0),
            compressor: RefCell::default(),
            samplers: RefCell::default(),
            flood: Majority::default(),
            converting_bytes: Rc::default(),
        }
    }

    /// A call that has taken so long, if the log is to show it.
    pub(super) fn slow_call(&self, now: Tick, method: usize, took_ns: u64) -> Option<SlowCall> {
        let mut call = SlowCall::plain(method, took_ns, &self.settings);
        let lines = [&mut call.is_slow_call, &mut call.is_slow_read].into_iter().enumerate();
        for (message, is_logged) in lines.filter(|(_, is_slow)| **is_slow) {
            *is_logged = self.samplers.borrow_mut()[message].takes(now);
            self.meters.dropped_lines.add(u64::from(!*is_logged));
        }
        (call.is_slow_call || call.is_slow_read).then_some(call)
    }

    /// Puts a delivery into its connection's inbox, or drops it if that is gone. Takes effect
    /// with the next [`FrontendContext::ring`].
    pub fn deliver(&self, delivery: Delivery) {
        let slots = self.slots.borrow();
        let slot = slots.get(delivery.call().connection as usize);
        let Some(inbox) = slot.and_then(|slot| slot.inbox.as_ref()) else {
            return;
        };
        inbox.push(delivery);
        if !inbox.rung.replace(true) {
            self.rings.borrow_mut().push(Rc::clone(inbox));
        }
    }

    /// Wakes every connection that has got something since the last ring, once.
    pub fn ring(&self) {
        let rung = std::mem::take(&mut *self.rings.borrow_mut());
        for inbox in &rung {
            inbox.rung.set(false);
            inbox.wakes.signal();
        }
    }

    /// Ends all connections: no new calls, running ones finish, watches end.
    pub fn stop(&self) {
        self.stopping.set(true);
        for slot in self.slots.borrow().iter() {
            if let Some(inbox) = &slot.inbox {
                inbox.wakes.signal();
            }
        }
    }

    /// Whether the member is stopping.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.stopping.get()
    }

    /// Connections open.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.slots.borrow().iter().filter(|slot| slot.inbox.is_some()).count()
    }

    /// The core that a connection has moved to. Its answers are forwarded there.
    #[must_use]
    pub fn moved_to(&self, connection: u32) -> Option<CoreId> {
        self.slots.borrow().get(connection as usize)?.moved_to
    }

    /// The number of the first call of a closed slot's next connection.
    #[must_use]
    pub fn next_call(&self, connection: u32) -> u32 {
        self.slot(connection).next_call
    }

    /// Opens a connection's slot; the number of its first call.
    pub(super) fn open(&self, connection: u32, inbox: Rc<Inbox>) -> u32 {
        let mut slot = self.slot(connection);
        assert!(slot.inbox.is_none(), "connection slot {connection} is taken");
        (slot.inbox, slot.moved_to) = (Some(inbox), None);
        slot.next_call
    }

    /// Marks a slot as free. Its next connection numbers its calls from `next_call` on.
    pub fn close(&self, connection: u32, next_call: u32) {
        *self.slot(connection) = ConnectionSlot { next_call, ..ConnectionSlot::default() };
    }

    /// A connection has moved to another core.
    pub(super) fn forward(&self, connection: u32, to: CoreId) {
        *self.slot(connection) = ConnectionSlot { moved_to: Some(to), ..ConnectionSlot::default() };
    }

    fn slot(&self, connection: u32) -> RefMut<'_, ConnectionSlot> {
        let (index, mut slots) = (connection as usize, self.slots.borrow_mut());
        if slots.len() <= index {
            slots.resize_with(index + 1, ConnectionSlot::default);
        }
        RefMut::map(slots, |slots| &mut slots[index])
    }

    /// Bytes of answers under way on this core.
    pub(super) fn unsent_bytes(&self) -> &Cell<usize> {
        &self.unsent_bytes
    }

    /// Changes what one stream holds of unfinished requests; false if that is too much for
    /// the core or the process.
    pub(super) fn hold_request_bytes(&self, by_stream: &mut usize, held: usize) -> bool {
        let total = self.request_bytes.get() + held;
        assert!(total >= *by_stream, "a stream gives back what it was given");
        self.request_bytes.set(total - *by_stream);
        self.settings.budget.resize_request(*by_stream, held);
        *by_stream = held;
        let bytes_max = self.settings.core_request_bytes_max();
        let fits_core = self.request_bytes.get() <= bytes_max;
        held == 0 || fits_core && self.settings.budget.requests_fit(bytes_max)
    }
}
