//! One connection of the daemon to the cluster, on a thread of its own.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};
use std::thread;
use std::time::Duration;

use prost::Message as _;

use super::cluster::{ClusterAccess, newest_request};
use crate::backup::catch_up::{ANSWER_REVISIONS, BACKLOG_MIN, EtcdCatchUp};
use crate::backup::contents::revision_of;
use crate::backup::daemon::{ClusterOrder, ClusterReport};
use crate::base::Tick;
use crate::client::{Api, ApiStream, CallFailure, ClientError};
use crate::runtime::clock::{Clock, pause};
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;
use crate::wire::mvccpb::Event;

const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Time for the next answer in a round. etcd may need many seconds for one pass.
const ROUND_SILENCE_MS: u64 = 120_000;

/// Gives a report to the daemon.
pub(super) type ReportSink<'s> = dyn Fn(ClusterReport) + Sync + 's;

/// Runs until the daemon drops its end of `orders`.
pub(super) fn follow(
    access: &ClusterAccess,
    orders: &Receiver<ClusterOrder>,
    report: &ReportSink<'_>,
) -> Result<(), ClientError> {
    let connection = access.connect()?;
    let newest: pb::RangeResponse = connection.0.ask(path::RANGE, &newest_request())?;
    let pb::ResponseHeader { cluster_id: cluster, revision, .. } =
        newest.header.unwrap_or_default();
    report(ClusterReport::Connected { cluster, revision });
    let Ok(ClusterOrder::Watch(next)) = orders.recv() else { return Ok(()) };
    // An answer on the watch's connection would wait for the events before it.
    let side = access.connect()?;
    let format = side.0.ask::<()>(path::STORAGE_FORMAT, &());
    let is_etcd = format.is_err_and(|why| why.failure == CallFailure::Unimplemented);
    thread::scope(|scope| {
        let (observe, wanted) = sync_channel(1);
        let side = &side.0;
        let observer = thread::Builder::new().spawn_scoped(scope, move || {
            for () in wanted {
                let seen = access.observe(side, cluster).map_err(|why| why.text);
                report(ClusterReport::Observed(seen));
            }
        });
        observer.map_err(|why| lost(format!("cannot start a thread: {why}")))?;
        let observe = &move || observe.send(()).expect("the observer runs");
        let (api, clock, newest) = (&connection.0, Clock::new(), revision);
        let mut feed = ChangeFeed {
            access,
            api,
            side,
            orders,
            report,
            observe,
            clock,
            next,
            newest,
            read: None,
        };
        match feed.run(is_etcd) {
            Err(FeedEnd::Lost(why)) => Err(why),
            Err(FeedEnd::Done) => Ok(()),
        }
    })
}

fn lost(text: String) -> ClientError {
    ClientError::new(CallFailure::Unavailable, text)
}

enum FeedEnd {
    /// The daemon has closed the connection, or will after the last report.
    Done,
    Lost(ClientError),
}

impl From<ClientError> for FeedEnd {
    fn from(why: ClientError) -> FeedEnd {
        FeedEnd::Lost(why)
    }
}

/// Reports each revision once, in order.
struct ChangeFeed<'a> {
    access: &'a ClusterAccess,
    api: &'a Api,
    side: &'a Api,
    orders: &'a Receiver<ClusterOrder>,
    report: &'a ReportSink<'a>,
    observe: &'a dyn Fn(),
    clock: Clock,
    next: i64,
    newest: i64,
    read: Option<ApiStream<pb::RangeResponse>>,
}

impl ChangeFeed<'_> {
    fn run(&mut self, is_etcd: bool) -> Result<std::convert::Infallible, FeedEnd> {
        loop {
            let mut catch_up = EtcdCatchUp::default();
            while is_etcd && self.backlog() > BACKLOG_MIN {
                self.round(&mut catch_up)?;
            }
            // A watcher that falls behind makes the same work for etcd as one that begins there.
            let watch = self.watch(1)?;
            while !is_etcd || self.backlog() <= 10 * BACKLOG_MIN {
                if let Some(events) = self.poll(&watch)? {
                    self.deliver(events)?;
                }
            }
        }
    }

    fn backlog(&self) -> i64 {
        self.newest + 1 - self.next
    }

    /// Opens watchers of all keys. Each begins where the first answer of the one before ends.
    fn watch(&self, watchers: i64) -> Result<ApiStream<pb::WatchResponse>, ClientError> {
        let watch = self.api.open(path::WATCH)?;
        for place in 0..watchers {
            let (key, start_revision) =
                (bytes::Bytes::from_static(b"\0"), self.next + place * ANSWER_REVISIONS);
            // No fragments: for a large deletion etcd takes minutes to make them.
            let create = pb::WatchCreateRequest {
                key: key.clone(),
                range_end: key,
                start_revision,
                ..Default::default()
            };
            let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
            watch.sender().send(&pb::WatchRequest { request_union })?;
        }
        Ok(watch)
    }

    fn round(&mut self, catch_up: &mut EtcdCatchUp) -> Result<(), FeedEnd> {
        let Some(watchers) = catch_up.begin_round(self.backlog()) else {
            (self.report)(ClusterReport::OutOfReach);
            return Err(FeedEnd::Done);
        };
        let end = (self.next + watchers * ANSWER_REVISIONS).min(self.newest + 1);
        let (watch, began) = (self.watch(watchers)?, self.clock.now());
        let (mut answers, mut reached) = (BTreeMap::<i64, Vec<Event>>::new(), self.next);
        let (mut heard_at, mut answer_bytes) = (began, 0);
        while reached < end {
            if let Some(events) = self.poll(&watch)?.filter(|events| !events.is_empty()) {
                heard_at = self.clock.now();
                answer_bytes = answer_bytes.max(events.iter().map(Event::encoded_len).sum());
                // A revision without changes precedes only the first of a history.
                let first = if revision_of(&events[0]) == 2 { 1 } else { revision_of(&events[0]) };
                answers.extend((first < end).then_some((first, events)));
            } else if self.clock.now() > heard_at.plus_ms(ROUND_SILENCE_MS) {
                return Err(lost("the watch has fallen silent".to_owned()).into());
            }
            for (first, events) in &answers {
                let after = revision_of(&events[events.len() - 1]) + 1;
                reached = if *first <= reached { reached.max(after) } else { break };
            }
            (self.report)(ClusterReport::Alive);
        }
        drop(watch);
        let took_ms = self.clock.now().since(began) / 1_000_000;
        let until: Tick =
            self.clock.now().plus_ms(catch_up.end_round(took_ms, answer_bytes as u64));
        answers.split_off(&reached);
        answers.into_values().try_for_each(|events| self.deliver(events))?;
        while self.clock.now() < until {
            self.obey()?;
            (self.report)(ClusterReport::Alive);
            pause(LOOK_EVERY);
        }
        Ok(())
    }

    /// The events of the next answer, if one comes soon. They are whole revisions.
    fn poll(
        &mut self,
        watch: &ApiStream<pb::WatchResponse>,
    ) -> Result<Option<Vec<Event>>, FeedEnd> {
        self.obey()?;
        let Some(answer) = watch.poll(LOOK_EVERY)? else { return Ok(None) };
        if answer.compact_revision != 0 {
            (self.report)(ClusterReport::Compacted(answer.compact_revision));
            return Err(FeedEnd::Done);
        } else if answer.canceled {
            let why = format!("the watch has ended: {}", answer.cancel_reason);
            return Err(ClientError::new(CallFailure::Other, why).into());
        } else if answer.created {
            (self.report)(ClusterReport::Alive);
        }
        Ok(Some(answer.events))
    }

    /// Takes the daemon's orders, and reports the answer to its read.
    fn obey(&mut self) -> Result<(), FeedEnd> {
        match self.orders.try_recv() {
            Ok(ClusterOrder::Read) => {
                self.read = Some(self.api.stream(path::RANGE, &newest_request(), true)?)
            }
            Ok(ClusterOrder::Observe) => (self.observe)(),
            Ok(order) => unreachable!("{order:?} is no order for a watch"),
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => return Err(FeedEnd::Done),
        }
        let answer = self.read.as_ref().map(|read| read.poll(Duration::ZERO)).transpose()?;
        if let Some(answer) = answer.flatten() {
            (self.read, self.newest) = (None, answer.header.map_or(0, |header| header.revision));
            (self.report)(ClusterReport::Newest(self.newest));
        }
        Ok(())
    }

    fn deliver(&mut self, events: Vec<Event>) -> Result<(), FeedEnd> {
        let mut events = events.into_iter().peekable();
        while let Some(revision) = events.peek().map(revision_of) {
            let own: Vec<_> =
                std::iter::from_fn(|| events.next_if(|it| revision_of(it) == revision)).collect();
            if revision < self.next {
                continue;
            }
            let leases = own.iter().filter_map(|event| Some(event.kv.as_ref()?.lease));
            let with_ttl = |id| Ok((id, self.access.ttl_of(self.side, id, revision)?));
            let leases = leases.filter(|id| *id != 0).map(with_ttl);
            let leases = leases.collect::<Result<_, ClientError>>()?;
            (self.report)(ClusterReport::Changes(own, leases));
            self.next = revision + 1;
        }
        Ok(())
    }
}
