//! Connections between members: what is sent on one arrives in order, or not at all.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::BytesMut;

use crate::base::{MemberId, Tick};
use crate::node::PeerMessage;
use crate::peers::{Channel, FrameDecoder, PeerFrame, encode};

/// Sender, receiver and channel.
pub(super) type Route = (usize, usize, Channel);

/// Time between two frames that were held.
const RELEASE_NS: u64 = 50_000;

/// Two connections for each pair and direction.
#[derive(Debug, Default)]
pub(super) struct Network {
    /// Frames under way, each with the time of its arrival.
    frames: BTreeMap<Route, VecDeque<(Tick, BytesMut)>>,
    /// Pairs of which the first has reached the second at its address.
    pub(super) dialed: BTreeSet<(usize, usize)>,
    /// Pairs that have shaken hands in their present lives, each in both orders.
    pub(super) linked: BTreeSet<(usize, usize)>,
    /// Directions without a connection.
    pub(super) cuts: BTreeSet<(usize, usize)>,
    /// Connections on which nothing arrives for now. Neither side notices.
    pub(super) held: BTreeSet<Route>,
}

impl Network {
    /// Sends a message. When it arrives; `None`: it is lost.
    pub(super) fn send(&mut self, route: Route, message: PeerMessage, due: Tick) -> Option<Tick> {
        let pair = (route.0, route.1);
        if self.cuts.contains(&pair) || !self.linked.contains(&pair) {
            return None;
        }
        let (frames, mut frame) = (self.frames.entry(route).or_default(), BytesMut::new());
        encode(PeerFrame::Message(message), &mut frame);
        let due = frames.back().map_or(due, |(last, _)| due.max(*last));
        frames.push_back((due, frame));
        Some(due)
    }

    /// Takes the next message that has arrived. `ids` are those of its sender and its receiver.
    pub(super) fn take(
        &mut self,
        route: Route,
        ids: (MemberId, MemberId),
        now: Tick,
    ) -> Option<PeerMessage> {
        let under_way = self.frames.get_mut(&route).filter(|_| !self.held.contains(&route))?;
        under_way.front().filter(|(due, _)| *due <= now)?;
        let mut frames = FrameDecoder::new(ids.0, ids.1);
        *frames.buffer() = under_way.pop_front()?.1;
        match frames.take() {
            Ok(Some(PeerFrame::Message(message))) => Some(message),
            other => panic!("a message of a member reads back as {other:?}"),
        }
    }

    /// Lets held frames arrive, one after the other. The times at which they do.
    pub(super) fn release(&mut self, route: Route, mut now: Tick) -> Vec<Tick> {
        self.held.remove(&route);
        let arrive = |(due, _): &mut (Tick, BytesMut)| {
            now = now.plus_ns(RELEASE_NS);
            *due = now;
            now
        };
        self.frames.entry(route).or_default().iter_mut().map(arrive).collect()
    }

    /// Ends the connections between some senders and receivers.
    pub(super) fn unlink(&mut self, is_ended: impl Fn(usize, usize) -> bool) {
        self.linked.retain(|(from, to)| !is_ended(*from, *to));
        self.dialed.retain(|(from, to)| !is_ended(*from, *to));
        self.lose(is_ended);
    }

    /// Loses what is under way between some senders and receivers.
    pub(super) fn lose(&mut self, is_lost: impl Fn(usize, usize) -> bool) {
        self.frames.retain(|(from, to, _), _| !is_lost(*from, *to));
    }
}
