//! The streams of a connection move to another core, with their calls under way. The old core
//! forwards the answers that it still gets.

use std::collections::VecDeque;
use std::mem;
use std::rc::Rc;
use std::sync::Arc;

use super::connection::Connection;
use super::streams::{Calls, Room, Slots};
use super::wakes::Wakes;
use crate::base::{CoreId, Tick};
use crate::frontend::http_call::HttpHandler;
use crate::frontend::port::{Delivery, FrontendContext};

/// What a [`Connection`] keeps from one turn to the next, without what belongs to a core.
pub(in crate::frontend) struct DetachedState {
    id: u32,
    wakes: Arc<Wakes>,
    slots: Slots,
    small: VecDeque<usize>,
    bulk: VecDeque<usize>,
    unsent: usize,
    deadlines: usize,
    leader_waiters: usize,
    has_unfinished: bool,
    common_name: Option<Arc<str>>,
    calls: Calls,
    room: Room,
    inbox: Vec<Delivery>,
    leaderless_since: Option<Tick>,
    has_timed_calls: bool,
}

impl Connection {
    /// Whether all calls can go on at another core.
    pub(in crate::frontend) fn may_move(&self) -> bool {
        !self.ctx.is_stopping() && self.errands.is_empty() && self.slots.may_move()
    }

    /// Leaves this core for another one, between two turns.
    pub(in crate::frontend) fn detach(mut self, to: CoreId) -> DetachedState {
        // No `..` here: the compiler asks what becomes of each new field.
        let Connection {
            ref ctx,
            id,
            ref wakes,
            ref mut slots,
            ref mut small,
            ref mut bulk,
            unsent,
            deadlines,
            leader_waiters,
            has_unfinished,
            ref mut common_name,
            ref mut calls,
            ref mut room,
            ref inbox,
            leaderless_since,
            has_timed_calls,
            ref mut moved_to,
            // These belong to this core or to one turn.
            now: _,
            http: _,
            is_stopping: _,
            has_asked: _,
            scratch: _,
            expanded: _,
            postponed: _,
            errands: _,
        } = self;
        ctx.hold_request_bytes(&mut slots.request_bytes(), 0);
        *moved_to = Some(to);
        DetachedState {
            id,
            wakes: Arc::clone(wakes),
            slots: mem::take(slots),
            small: mem::take(small),
            bulk: mem::take(bulk),
            unsent,
            deadlines,
            leader_waiters,
            has_unfinished,
            common_name: common_name.take(),
            calls: mem::take(calls),
            room: mem::replace(room, Room::new(&ctx.port.shared().answers)),
            inbox: std::iter::from_fn(|| inbox.pop()).collect(),
            leaderless_since,
            has_timed_calls,
        }
    }
}

impl DetachedState {
    /// Goes on at the core of `ctx`.
    pub(in crate::frontend) fn attach(
        self,
        ctx: Rc<FrontendContext>,
        http: Option<Rc<dyn HttpHandler>>,
    ) -> Connection {
        // Above the core's limit, the next stream that needs more is refused.
        ctx.hold_request_bytes(&mut 0, self.slots.request_bytes());
        let mut new = Connection::open(ctx, self.id, self.wakes, self.common_name, http);
        new.slots = self.slots;
        new.small = self.small;
        new.bulk = self.bulk;
        new.set_unsent(self.unsent);
        new.deadlines = self.deadlines;
        new.leader_waiters = self.leader_waiters;
        new.has_unfinished = self.has_unfinished;
        new.calls = self.calls;
        new.room = self.room;
        new.leaderless_since = self.leaderless_since;
        new.has_timed_calls = self.has_timed_calls;
        self.inbox.into_iter().for_each(|delivery| new.inbox.push(delivery));
        new
    }
}
