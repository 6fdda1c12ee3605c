//! Real cores on threads of their own never sleep while there is work for them.
//!
//! The simulator takes whole steps, so it cannot change a shared word between two lines of a step.
//! Here a timer's signal stalls a core at any instruction while the others go on.
//!
//! The clock stands still, and a core steps only for input or because it asked to. Calls come in
//! short rounds. A round ends when all cores rest, so no later call rescues one that sleeps.
//!
//! `WAKE_UP_SECONDS=60` makes each test longer.

#![allow(clippy::disallowed_methods, reason = "a test runs for a real time")]

use std::collections::VecDeque;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ringbolt::base::prng::Prng;
use ringbolt::base::shared::Shared;
use ringbolt::base::{CoreId, Tick};
use ringbolt::node::{Boot, Core, Input, Outbox, Replica, Topology};
use ringbolt::router::Router;
use ringbolt::sim::disk::SimLogDisk;
use ringbolt::sim::machine::MachinePlan;
use ringbolt::sim::page_disk::SimPageDisk;
use ringbolt::wire::auth::Caller;
use ringbolt::wire::call::{CallId, Request};
use ringbolt::wire::etcdserverpb as pb;

const NOW: Tick = Tick(1);
const CORES: u16 = 6;
const SHARDS: u16 = 3;
/// A small ring, so that it is often full.
const RING: usize = 32;
/// Far more than a round takes.
const WATCHDOG: Duration = Duration::from_secs(30);

/// A timer that stalls the thread that made it.
struct Stall(libc::timer_t);

#[expect(unsafe_code, reason = "std has no signals")]
impl Stall {
    fn new() -> Stall {
        extern "C" fn stall(_: i32) {
            // Long enough for other cores to commit a write.
            std::thread::sleep(Duration::from_micros(700));
        }
        let mut timer = null_mut();
        // SAFETY: the handler only sleeps. Zeros are a valid event, and both pointers are live.
        unsafe {
            libc::signal(libc::SIGURG, stall as *const () as libc::sighandler_t);
            let mut event: libc::sigevent = std::mem::zeroed();
            event.sigev_notify = libc::SIGEV_THREAD_ID;
            event.sigev_signo = libc::SIGURG;
            event.sigev_notify_thread_id = libc::gettid();
            assert_eq!(
                libc::timer_create(libc::CLOCK_MONOTONIC, &raw mut event, &raw mut timer),
                0
            );
        }
        Stall(timer)
    }

    /// The stall begins after so many nanoseconds; 0: never.
    fn after(&self, ns: u64) {
        let time = |ns: u64| libc::timespec { tv_sec: 0, tv_nsec: ns.cast_signed() };
        let once = libc::itimerspec { it_interval: time(0), it_value: time(ns) };
        // SAFETY: the timer exists, and the time lives through the call.
        assert_eq!(unsafe { libc::timer_settime(self.0, 0, &raw const once, null_mut()) }, 0);
    }
}

#[expect(unsafe_code, reason = "std has no signals")]
impl Drop for Stall {
    fn drop(&mut self) {
        // SAFETY: the timer exists and is not used again.
        unsafe { libc::timer_delete(self.0) };
    }
}

/// What the threads of one member share.
struct Board {
    plan: MachinePlan,
    topology: Arc<Topology>,
    shared: Arc<Shared>,
    /// `None` ends a core.
    boxes: Vec<Sender<Option<Input>>>,
    /// Inputs after which their core has not rested yet, and one while the test gives more.
    busy: AtomicUsize,
    rest: Sender<()>,
    /// While the test holds it, no write of the log ends.
    slow_disk: Mutex<()>,
    unanswered: AtomicUsize,
    events: AtomicUsize,
}

impl Board {
    fn give(&self, core: CoreId, input: Input) {
        self.busy.fetch_add(1, SeqCst);
        self.boxes[usize::from(core.0)].send(Some(input)).expect("the core runs");
    }

    fn done(&self, inputs: usize) {
        if self.busy.fetch_sub(inputs, SeqCst) == inputs {
            self.rest.send(()).expect("the test waits");
        }
    }

    /// Drives a core as its event loop does. Its disks end every operation before the next step.
    fn drive(&self, id: CoreId, mail: &Receiver<Option<Input>>) {
        let (mut disk, mut pages) = (SimLogDisk::default(), SimPageDisk::new(SHARDS));
        let Board { plan, topology, shared, .. } = self;
        let boot = Boot::recover(&disk, &pages, &plan.whose(false), plan.layout).expect("a start");
        let (starts, node) = (boot.starts.clone(), Arc::new(plan.node.clone()));
        let (mut inputs, mut out) = (VecDeque::new(), Outbox::default());
        let log = (id == Topology::ORDERER)
            .then(|| Replica::boot(boot, &node, topology, NOW, &mut out).expect("an empty log"));
        let mut core = Core::new(id, Arc::clone(topology), Arc::clone(shared), node, &starts, log);
        let (stall, mut prng) = (Stall::new(), Prng::new((plan.node.seed << 8) | u64::from(id.0)));
        let mut taken = 1;
        loop {
            // Steps take from a few microseconds to a few hundred.
            let span_ns = 16_000 << prng.below(6);
            stall.after(prng.below(span_ns));
            core.step(NOW, &mut inputs, &mut out);
            stall.after(0);
            self.hand_out(id, &mut out);
            out.disk.drain(..).for_each(|op| disk.begin(op));
            for token in disk.pending() {
                let _turn = self.slow_disk.lock();
                disk.finish(token);
                inputs.push_back(Input::Disk(token, Ok(())));
            }
            out.pages.drain(..).for_each(|(shard, op)| pages.begin(shard, op));
            inputs.extend(pages.pending().into_iter().map(|(shard, op)| pages.finish(shard, op)));
            let rests = inputs.is_empty() && !out.more && out.wake_at.is_none_or(|at| at > NOW);
            if rests {
                self.done(std::mem::take(&mut taken));
            }
            for input in mail.iter().take(usize::from(rests)).chain(mail.try_iter()) {
                let Some(input) = input else { return };
                inputs.push_back(input);
                taken += 1;
            }
        }
    }

    fn hand_out(&self, id: CoreId, out: &mut Outbox) {
        assert_eq!(out.stop, None);
        out.applied.clear();
        self.unanswered.fetch_sub(out.replies.drain(..).count(), SeqCst);
        self.events.fetch_add(out.watch.drain(..).map(|(_, told)| told.events()).sum(), SeqCst);
        out.mail.drain(..).for_each(|(to, mail)| self.give(to, Input::Mail(id, mail)));
    }
}

/// The test's side of a member.
struct Member {
    board: Arc<Board>,
    rest: Receiver<()>,
    prng: Prng,
    calls: u32,
}

impl Member {
    fn start(seed: u64) -> Member {
        let mut plan = MachinePlan::new(CORES, SHARDS, seed);
        // Each write is a batch of its own.
        plan.node.entry_sizes.entry_effects_max = 1;
        plan.node.checkpoint_behind = (150, u64::MAX);
        let router = Router::new(plan.whose(false).hash_seed, SHARDS);
        let (boxes, mails): (Vec<_>, Vec<_>) = (0..CORES).map(|_| channel()).unzip();
        let (rest, rested) = channel();
        let board = Arc::new(Board {
            plan,
            topology: Arc::new(Topology::new(CORES, router)),
            shared: Arc::new(Shared::with_ring(CORES, SHARDS, RING)),
            boxes,
            busy: AtomicUsize::new(usize::from(CORES) + 1),
            rest,
            slow_disk: Mutex::new(()),
            unanswered: AtomicUsize::new(0),
            events: AtomicUsize::new(0),
        });
        for (id, mail) in board.topology.all_cores().zip(mails) {
            let board = Arc::clone(&board);
            std::thread::spawn(move || board.drive(id, &mail));
        }
        let member = Member { board, rest: rested, prng: Prng::new(seed), calls: 0 };
        member.settle();
        member
    }

    fn open(&mut self, core: CoreId, request: Request) -> CallId {
        self.calls += 1;
        let call = CallId { connection: 0, call: self.calls };
        self.board.give(core, Input::Call(call, Caller::Anonymous, request));
        call
    }

    fn any_key(&mut self) -> Bytes {
        format!("key/{}", self.prng.below(16)).into()
    }

    /// Calls the core that owns a key, so that no other one is woken for it.
    fn call(&mut self, key: &Bytes, request: Request) {
        let topology = &self.board.topology;
        self.board.unanswered.fetch_add(1, SeqCst);
        self.open(topology.home(topology.router().shard_of(key)), request);
    }

    fn put(&mut self, key: &Bytes) {
        self.call(key, Request::Put(pb::PutRequest { key: key.clone(), ..Default::default() }));
    }

    /// Puts a key of a shard, and waits until the write has taken its revision.
    fn put_in_flight(&mut self, shard: u16) -> Bytes {
        let router = self.board.topology.router();
        let key =
            std::iter::repeat_with(|| self.any_key()).find(|key| router.shard_of(key).0 == shard);
        let key = key.expect("keys without end");
        let (before, began) = (self.board.shared.writes.newest_taken(), Instant::now());
        self.put(&key);
        while self.board.shared.writes.newest_taken() == before {
            assert!(began.elapsed() < WATCHDOG, "the write is not evaluated");
            std::thread::sleep(Duration::from_micros(50));
        }
        key
    }

    fn next_revision(&self) -> i64 {
        self.board.shared.ring.visible().revision.0 + 1
    }

    /// Waits until all cores rest. Nothing may be left to do then.
    #[track_caller]
    fn settle(&self) {
        let Board { shared, unanswered, busy, .. } = &*self.board;
        self.board.done(1);
        self.rest.recv_timeout(WATCHDOG).expect("the cores come to rest");
        busy.fetch_add(1, SeqCst);
        assert_eq!(
            shared.ring.visible().position,
            shared.ring.committed().position,
            "all sleep, and V is behind K"
        );
        assert!(shared.ring.make_room(), "all sleep, and the ring is full");
        assert_eq!(unanswered.load(SeqCst), 0, "all sleep, and calls are not answered");
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // A core that has panicked is gone already.
        self.board.boxes.iter().for_each(|core| drop(core.send(None)));
    }
}

/// Repeats a round on several members at once, because stalled cores leave processors idle.
fn repeat(round: fn(&mut Member)) {
    let seconds = std::env::var("WAKE_UP_SECONDS").map_or(2, |s| s.parse().expect("a number"));
    let end = Instant::now() + Duration::from_secs(seconds);
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for seed in 0..2 * processors as u64 {
            scope.spawn(move || {
                let mut member = Member::start(seed);
                round(&mut member);
                while Instant::now() < end {
                    round(&mut member);
                }
            });
        }
    });
}

#[test]
fn a_new_watcher_hears_of_a_write_that_becomes_visible_meanwhile() {
    repeat(|member| {
        let (key, start_revision) = (member.any_key(), member.next_revision());
        let create =
            pb::WatchCreateRequest { key: key.clone(), start_revision, ..Default::default() };
        let create = pb::watch_request::RequestUnion::CreateRequest(create);
        let watch = pb::WatchRequest { request_union: Some(create) };
        member.put(&key);
        let open = |core| (core, member.open(core, Request::Watch(watch.clone())));
        let streams: Vec<_> = (0..CORES).map(CoreId).map(open).collect();
        member.settle();
        let events = member.board.events.swap(0, SeqCst);
        assert_eq!(events, streams.len(), "all sleep, and a watcher lacks its event");
        for (core, call) in streams {
            member.board.give(core, Input::Gone(call));
        }
        member.settle();
    });
}

#[test]
fn a_write_that_reads_a_revision_in_flight_goes_on_when_that_is_committed() {
    use pb::request_op::Request::{RequestPut, RequestRange};
    repeat(|member| {
        let board = Arc::clone(&member.board);
        let slow_disk = board.slow_disk.lock();
        // A shard waits only if it has a write in flight. The later batches do not concern it.
        let key = member.put_in_flight(1);
        for _ in 0..=member.prng.below(4) {
            member.put_in_flight(2);
        }
        let revision = board.shared.writes.newest_taken().0;
        let read = pb::RangeRequest { key: key.clone(), revision, ..Default::default() };
        let write = pb::PutRequest { key: key.clone(), ..Default::default() };
        let success = [RequestRange(read), RequestPut(write)];
        let success = success.map(|request| pb::RequestOp { request: Some(request) }).to_vec();
        member.call(&key, Request::Txn(pb::TxnRequest { success, ..Default::default() }));
        drop(slow_disk);
        member.settle();
    });
}

#[test]
fn a_batch_of_several_shards_becomes_visible_whichever_applies_it_last() {
    repeat(|member| {
        let keys = [(); 3].map(|()| member.any_key());
        keys.iter().for_each(|key| member.put(key));
        let (key, range_end) = (Bytes::from("key/"), Bytes::from("key0"));
        let delete = pb::DeleteRangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            prev_kv: false,
        };
        member.call(&keys[0], Request::DeleteRange(delete));
        let list = pb::RangeRequest { key, range_end, ..Default::default() };
        member.call(&keys[1], Request::Range(list));
        member.settle();
    });
}

#[test]
fn a_full_ring_goes_on_when_its_batches_are_applied() {
    repeat(|member| {
        let key = member.any_key();
        for _ in 0..=member.prng.below(2 * RING as u64) {
            member.put(&key);
        }
        member.settle();
    });
}
