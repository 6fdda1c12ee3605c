//! A member whose every step, letter and disk operation is moved by hand: for interleavings that
//! a test chooses.

use super::disk::SimLogDisk;
use super::machine::{Machine, MachinePlan};
use super::mail::CoreMail;
use super::page_disk::SimPageDisk;
use crate::base::prng::Prng;
use crate::base::{CoreId, Tick};
use crate::node::{Input, Mail};
use crate::shard::disk::DiskFault;
use crate::wire::auth::Caller;
use crate::wire::call::{CallId, Reply, Request, WatchMessage};

/// A machine with its mail and its disks.
#[derive(Debug)]
pub struct Rig {
    /// The cores.
    pub machine: Machine,
    /// Letters on their way.
    pub post: CoreMail,
    /// The log's disk.
    pub disk: SimLogDisk,
    /// The disk of the page files.
    pub pages: SimPageDisk,
    /// The time.
    pub now: Tick,
    /// The log's disk has no space for another segment.
    pub is_full: bool,
    /// Operations on the page files stay under way.
    pub pages_wait: bool,
    plan: MachinePlan,
    calls: u32,
    replies: Vec<(CallId, Reply)>,
    /// Messages of watch streams, in order.
    pub told: Vec<(CallId, WatchMessage)>,
}

impl Rig {
    /// A member that serves an empty store.
    ///
    /// # Panics
    /// If it does not open.
    #[must_use]
    pub fn new(plan: MachinePlan) -> Rig {
        let pages = SimPageDisk::new(plan.shards);
        Rig::open(plan, SimLogDisk::default(), pages, false)
    }

    /// A member that serves what its disks hold.
    ///
    /// # Panics
    /// If it does not open.
    #[must_use]
    pub fn open(plan: MachinePlan, disk: SimLogDisk, pages: SimPageDisk, is_used: bool) -> Rig {
        let now = Tick(1);
        let machine = Machine::boot(&plan, &disk, &pages, is_used, now);
        let machine = machine.unwrap_or_else(|refused| panic!("a start was refused: {refused}"));
        let (post, told, replies) = (CoreMail::default(), Vec::new(), Vec::new());
        let (is_full, pages_wait, calls) = (false, false, 0);
        let mut rig = Rig {
            machine,
            post,
            disk,
            pages,
            now,
            is_full,
            pages_wait,
            plan,
            calls,
            replies,
            told,
        };
        rig.run();
        assert!(rig.machine.is_open(), "a member opens once its own entry is on disk");
        rig
    }

    /// Sends an anonymous call to a core.
    pub fn call(&mut self, core: u16, request: Request) -> CallId {
        self.call_as(core, Caller::Anonymous, request)
    }

    /// Lays a call before a core.
    pub fn call_as(&mut self, core: u16, caller: Caller, request: Request) -> CallId {
        self.calls += 1;
        let call = CallId { connection: 0, call: self.calls };
        self.machine.give(CoreId(core), Input::Call(call, caller, request));
        call
    }

    /// Lays another message of a watch stream before a core.
    pub fn watch(&mut self, core: u16, call: CallId, request: Request) {
        self.machine.give(CoreId(core), Input::Call(call, Caller::Anonymous, request));
    }

    /// Steps a core until it rests; its mail and its disk operations stay on their way.
    pub fn step(&mut self, core: u16) {
        while self.step_once(core) {}
    }

    /// One step of a core. Returns whether it has more to do.
    pub fn step_once(&mut self, core: u16) -> bool {
        let again = self.machine.step(CoreId(core), self.now);
        for (from, to, mail) in std::mem::take(&mut self.machine.sent) {
            let _ = self.post.send(self.now, (from, to), mail, 0);
        }
        for op in std::mem::take(&mut self.machine.disk) {
            self.disk.begin(op);
        }
        for (shard, op) in std::mem::take(&mut self.machine.pages) {
            self.pages.begin(shard, op);
        }
        let replies = std::mem::take(&mut self.machine.replies);
        self.replies.extend(replies.into_iter().map(|(_, call, reply)| (call, reply)));
        let told = std::mem::take(&mut self.machine.told);
        self.told.extend(told.into_iter().map(|(_, call, message)| (call, message)));
        again.more
    }

    /// Lays a path's letters before their core, up to and with the first that `last` names.
    pub fn deliver(&mut self, from: u16, to: u16, last: impl Fn(&Mail) -> bool) {
        while let Some(mail) = self.post.take(CoreId(from), CoreId(to)) {
            let is_last = last(&mail);
            self.machine.give(CoreId(to), Input::Mail(CoreId(from), mail));
            if is_last {
                return;
            }
        }
    }

    /// Ends every disk operation under way; cores hear of it with their next step.
    pub fn sync(&mut self) {
        for token in self.disk.pending() {
            let result = if self.is_full && self.disk.takes_space(token) {
                self.disk.fail(token, &mut Prng::new(token.0));
                Err(DiskFault::NoSpace)
            } else {
                self.disk.finish(token);
                Ok(())
            };
            self.machine.give(CoreId(0), Input::Disk(token, result));
        }
        if self.pages_wait {
            return;
        }
        for (shard, token) in self.pages.pending() {
            let answer = self.pages.finish(shard, token);
            self.machine.give(self.machine.topology.home(shard), answer);
        }
    }

    /// Moves everything until nothing is on its way.
    pub fn run(&mut self) {
        self.run_but(&[]);
    }

    /// As `run`, but for letters of these paths, which wait.
    pub fn run_but(&mut self, held: &[(u16, u16)]) {
        loop {
            self.sync();
            for (from, to) in self.post.waiting() {
                if !held.contains(&(from.0, to.0)) {
                    self.deliver(from.0, to.0, |_| false);
                }
            }
            for core in 0..self.plan.cores {
                self.step(core);
            }
            let mut waiting = self.post.waiting();
            waiting.retain(|(from, to)| !held.contains(&(from.0, to.0)));
            let pages_rest = self.pages_wait || self.pages.pending().is_empty();
            let is_idle = self.disk.pending().is_empty() && pages_rest;
            if waiting.is_empty() && is_idle {
                return;
            }
        }
    }

    /// Lets time pass for the first core, which steps with every tick as a process that runs does.
    /// What its steps send stays on its way.
    pub fn pass(&mut self, ms: u64) {
        let end = self.now.plus_ms(ms);
        while self.now < end {
            self.now = self.now.plus_ms(self.plan.node.tick_ms).min(end);
            self.step(0);
        }
    }

    /// Takes the answer to a call, if it has come.
    pub fn reply(&mut self, call: CallId) -> Option<Reply> {
        let at = self.replies.iter().position(|(answered, _)| *answered == call)?;
        Some(self.replies.swap_remove(at).1)
    }

    /// Calls, lets everything run, and takes the answer.
    ///
    /// # Panics
    /// If none comes.
    pub fn ask(&mut self, core: u16, request: Request) -> Reply {
        let call = self.call(core, request);
        self.run();
        self.reply(call).expect("an answer once everything has run")
    }

    /// A key that the shard `shard` owns, the `nth` of them.
    ///
    /// # Panics
    /// If there is no such shard.
    #[must_use]
    pub fn key(&self, shard: u16, nth: usize) -> bytes::Bytes {
        let router = self.machine.topology.router();
        assert!(shard < router.shards(), "a shard of this member");
        let keys = (0u32..).map(|n| bytes::Bytes::from(format!("key/{n}")));
        let mut keys = keys.filter(|key| router.shard_of(key).0 == shard);
        keys.nth(nth).expect("keys without end")
    }
}
