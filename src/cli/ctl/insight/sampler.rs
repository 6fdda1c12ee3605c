//! Takes the rows of `top` from members, interval by interval. Of an etcd it counts a watch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use prost::Message as _;

use super::{asked, is_unimplemented};
use crate::base::Tick;
use crate::base::kube_key::KUBERNETES_PREFIX;
use crate::base::load::{LoadFigure, LoadFigures, Subject, TopBy, TopQuery, TopTable};
use crate::cli::ctl::args::CtlArgs;
use crate::cli::ctl::kv::prefix_range;
use crate::cli::ctl::{CtlError, ERROR};
use crate::client::Api;
use crate::runtime::clock::Clock;
use crate::runtime::process::signals::random_seed;
use crate::wire::client::message::path;
use crate::wire::mvccpb::event::EventType;
use crate::wire::{etcdserverpb as pb, ringbolt};

const TOP: &str = "/ringbolt.Insight/Top";
/// A session outlives its interval by so much, for an answer that is late.
const GRACE: Duration = Duration::from_secs(10);
/// Time for a member that cannot be reached, so that it does not hold up the view of the others.
const DIAL_TIME: &str = "800ms";

/// A row, summed over the members.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Row {
    pub(super) resource: Vec<u8>,
    pub(super) name: Vec<u8>,
    pub(super) figures: LoadFigures,
    /// Each member has an interval of its own.
    pub(super) rates: [f64; LoadFigure::ALL.len()],
    pub(super) is_estimate: bool,
}

impl Row {
    /// Adds what one member has counted in so many seconds.
    fn add(&mut self, figures: &[u64], seconds: f64) {
        self.figures.add(figures);
        self.rates.iter_mut().zip(figures).for_each(|(it, n)| *it += *n as f64 / seconds);
    }
}

/// What one interval has shown.
#[derive(Clone, Debug, Default)]
pub(super) struct TopSample {
    /// The heaviest first.
    pub(super) rows: Vec<Row>,
    /// Of all rows, however many are shown.
    pub(super) total: Row,
    pub(super) seconds: f64,
    /// Members that have answered.
    pub(super) members: usize,
    /// Members that the cluster has; 0 if the servers do not say.
    pub(super) cluster_members: usize,
    /// `--cluster` would ask more of them.
    pub(super) has_unasked: bool,
    /// Endpoints that have not answered, and why.
    pub(super) failures: Vec<String>,
    /// The rows come from a watch, so they have only writes.
    pub(super) is_watched: bool,
}

/// Time for a member to end a session.
const END_TIME: Duration = Duration::from_millis(300);

/// The table that a watch fills, and why the watch has ended.
type WatchedWrites = Arc<Mutex<(TopTable, Option<CtlError>)>>;

pub(super) struct Sampler {
    args: CtlArgs,
    members: Vec<(String, Option<Api>)>,
    query: TopQuery,
    session: u64,
    interval: Duration,
    clock: Clock,
    watched: Option<(WatchedWrites, Tick)>,
}

impl Sampler {
    /// Begins the first interval.
    pub(super) fn begin(
        args: &CtlArgs,
        query: TopQuery,
        interval: Duration,
    ) -> Result<Sampler, CtlError> {
        let members = asked(args)?.into_iter().map(|endpoint| (endpoint, None)).collect();
        let (session, clock, args) = (random_seed(), Clock::new(), args.clone());
        let mut sampler = Sampler { args, members, query, session, interval, clock, watched: None };
        let answers = sampler.ask_all(interval + GRACE);
        if answers.iter().all(Result::is_err) {
            let mut failures = answers.into_iter().filter_map(Result::err);
            let none = || CtlError::new(ERROR, "no member names a client URL: leave out --cluster");
            let first = failures.next().ok_or_else(none)?;
            if !is_unimplemented(first.failure)
                && !failures.any(|why| is_unimplemented(why.failure))
            {
                return Err(first);
            }
            sampler.watch()?;
        }
        Ok(sampler)
    }

    pub(super) fn query(&self) -> &TopQuery {
        &self.query
    }

    /// Whether the server is an etcd.
    pub(super) fn is_watched(&self) -> bool {
        self.watched.is_some()
    }

    /// Begins an interval that counts something else.
    pub(super) fn change(&mut self, query: TopQuery) -> Result<(), CtlError> {
        self.end();
        (self.query, self.session) = (query, random_seed());
        self.take(false).map(drop)
    }

    /// Lets the members stop counting.
    pub(super) fn end(&mut self) {
        if self.is_watched() {
            return;
        }
        // A member that does not answer stops by itself.
        let all = std::mem::take(&mut self.members);
        let (mut connected, others): (Vec<_>, _) = all.into_iter().partition(|it| it.1.is_some());
        connected.iter_mut().flat_map(|it| &mut it.1).for_each(|api| api.allow(END_TIME));
        self.members = connected;
        self.ask_all(Duration::ZERO);
        self.members.iter_mut().filter_map(|it| it.1.take()).for_each(|api| api.close());
        self.members.extend(others);
    }

    /// Ends an interval, and begins the next unless it `is_last`.
    pub(super) fn take(&mut self, is_last: bool) -> Result<TopSample, CtlError> {
        let mut sample = TopSample { is_watched: self.is_watched(), ..TopSample::default() };
        let answers = match &mut self.watched {
            Some((watched, since)) => {
                vec![Ok(take_watched(watched, since, self.clock, &self.query)?)]
            }
            None => self.ask_all(if is_last { Duration::ZERO } else { self.interval + GRACE }),
        };
        let (mut rows, mut seen) = (BTreeMap::<_, Row>::new(), BTreeSet::new());
        for ((endpoint, _), answer) in self.members.iter().zip(answers) {
            let answer =
                answer.map_err(|why| sample.failures.push(format!("{endpoint}: {}", why.text)));
            // A member may have several endpoints. They share the session, so each has a part.
            let Ok(answer) = answer else { continue };
            seen.insert(answer.header.map(|header| header.member_id));
            let seconds = answer.interval_ns as f64 / 1e9;
            sample.seconds = sample.seconds.max(seconds);
            sample.cluster_members = sample.cluster_members.max(answer.cluster_members as usize);
            if answer.interval_ns == 0 {
                continue;
            }
            sample.total.add(&answer.total, seconds);
            for row in answer.rows {
                if answer.total.is_empty() {
                    // A member of an earlier release tells only its rows.
                    sample.total.add(&row.figures, seconds);
                    sample.total.is_estimate |= row.is_estimate;
                }
                let (resource, name) = (row.resource.to_vec(), row.name.to_vec());
                let sum = rows.entry((resource.clone(), name.clone())).or_default();
                (sum.resource, sum.name) = (resource, name);
                sum.is_estimate |= row.is_estimate;
                sum.add(&row.figures, seconds);
            }
        }
        (sample.rows, sample.members) = (rows.into_values().collect(), seen.len());
        sample.has_unasked = !self.args.is_on("cluster")
            && sample.members + sample.failures.len() < sample.cluster_members;
        sample.rows.sort_by_key(|row| std::cmp::Reverse(row.figures.weight(self.query.sort)));
        Ok(sample)
    }

    fn ask_all(&mut self, lifetime: Duration) -> Vec<Result<ringbolt::TopResponse, CtlError>> {
        let request = ringbolt::TopRequest {
            session: self.session,
            by: self.query.by as i32,
            sort: self.query.sort.map_or(u32::MAX, |figure| figure as u32),
            prefix: self.query.prefix.clone().into(),
            lifetime_ms: u32::try_from(lifetime.as_millis()).unwrap_or(u32::MAX),
        };
        let (args, is_alone) = (&self.args, self.members.len() == 1);
        let ask = |(endpoint, known): &mut (String, Option<Api>)| {
            let mut args = args.clone();
            if !is_alone && !args.is_given("command-timeout") {
                args.flags.set("command-timeout", DIAL_TIME.to_owned());
            }
            let connect = || args.connect_to(std::slice::from_ref(endpoint));
            let api = known.take().map_or_else(connect, Ok)?;
            let answer = api.ask(TOP, &request).inspect_err(|_| api.close())?;
            *known = Some(api);
            Ok(answer)
        };
        thread::scope(|scope| {
            let asked: Vec<_> = self.members.iter_mut().map(|it| scope.spawn(|| ask(it))).collect();
            asked.into_iter().map(|it| it.join().expect("a panic ends the process")).collect()
        })
    }

    /// All members of etcd have the same events, so one watch is enough.
    fn watch(&mut self) -> Result<(), CtlError> {
        if self.query.by == TopBy::Client {
            return Err(CtlError::new(
                ERROR,
                "etcd does not tell its clients: choose another --by",
            ));
        }
        let (key, range_end) = prefix_range(&self.query.prefix);
        let create = pb::WatchCreateRequest { key, range_end, ..Default::default() };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        let (api, request) = (self.args.connect()?, pb::WatchRequest { request_union });
        let stream = api.stream::<pb::WatchResponse>(path::WATCH, &request, false)?;
        let watched: WatchedWrites =
            Arc::new(Mutex::new((TopTable::new(self.query.clone()), None)));
        self.watched = Some((Arc::clone(&watched), self.clock.now()));
        let count = move || {
            loop {
                let answer = stream.next();
                let (table, end) = &mut *watched.lock().unwrap_or_else(PoisonError::into_inner);
                let events = match answer {
                    Ok(Some(answer)) if !answer.canceled => answer.events,
                    Ok(answer) => {
                        let why = answer.map(|answer| answer.cancel_reason).unwrap_or_default();
                        return *end =
                            Some(CtlError::new(ERROR, format!("the watch has ended: {why}")));
                    }
                    Err(why) => return *end = Some(why.into()),
                };
                for event in events {
                    let is_delete = event.r#type() == EventType::Delete;
                    let Some(kv) = event.kv else { continue };
                    let subject = Subject::new(KUBERNETES_PREFIX, &kv.key, false, |_| 0);
                    let amounts = [
                        (LoadFigure::Writes, 1),
                        (LoadFigure::WrittenBytes, kv.encoded_len() as u64),
                        (LoadFigure::Deleted, u64::from(is_delete)),
                    ];
                    table.count(&subject, &amounts, &mut Arc::default);
                }
            }
        };
        let started = thread::Builder::new().spawn(count).map(drop);
        started.map_err(|why| CtlError::new(ERROR, format!("cannot start a thread: {why}")))
    }
}

fn take_watched(
    watched: &WatchedWrites,
    since: &mut Tick,
    clock: Clock,
    query: &TopQuery,
) -> Result<ringbolt::TopResponse, CtlError> {
    let (table, end) = &mut *watched.lock().unwrap_or_else(PoisonError::into_inner);
    end.take().map_or(Ok(()), Err)?;
    let (table, now) = (std::mem::replace(table, TopTable::new(query.clone())), clock.now());
    let interval_ns = now.since(std::mem::replace(since, now));
    Ok(ringbolt::TopResponse { interval_ns, ..TopTable::sum([table].into_iter(), query).into() })
}
