//! Follows all keys by a watch, over connections that come and go, and spools their segments.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::run::{LastingTrouble, RETRY, Runner};
use crate::backup::{Head, Segmenter, TimeMark, Timeline, seal};
use crate::base::Tick;
use crate::cli::ctl::CtlError;
use crate::cli::ctl::kv::prefix_range;
use crate::cli::ctl::lease::TIME_TO_LIVE;
use crate::client::{Api, ApiStream, ClientError};
use crate::log;
use crate::runtime::archive::random;
use crate::runtime::clock::{Clock, pause};
use crate::runtime::process::signals::random_seed;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;
use crate::wire::mvccpb::Event;

const MARK_EVERY_MS: u64 = 1_000;
/// A member that takes longer for a read is left for another one.
const MARK_TIME_MS: u64 = 3_000;
/// So is one whose watch is silent for so long while it has more.
const SILENCE_MS: u64 = 10_000;
/// Both times double with each watch that ends before it has caught up, up to this factor.
/// Otherwise a revision that takes longer than they do would never arrive.
const PATIENCE_MAX: u64 = 32;
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Leases whose TTLs are remembered. With more, all are asked for again.
const LEASES_MAX: usize = 100_000;

/// Why a watch ends.
enum End {
    Lost(CtlError),
    /// The cluster with this ID does not continue the timeline.
    Break(u64, String),
}

impl From<ClientError> for End {
    fn from(why: ClientError) -> End {
        End::Lost(why.into())
    }
}

impl From<CtlError> for End {
    fn from(why: CtlError) -> End {
        End::Lost(why)
    }
}

/// A linearizable read, for the newest revision.
pub(super) fn newest_request() -> pb::RangeRequest {
    pb::RangeRequest { key: "backup".into(), count_only: true, ..pb::RangeRequest::default() }
}

pub(super) struct ClusterFollower {
    runner: Arc<Runner>,
    segmenter: Option<Segmenter>,
    ttls: BTreeMap<i64, i64>,
    /// For TTLs. An answer on the watch's connection would wait for the events before it.
    lease_api: Option<Api>,
    trouble: LastingTrouble,
    has_followed: bool,
    /// The factor of those times.
    patience: u64,
}

impl ClusterFollower {
    pub(super) fn new(runner: Arc<Runner>, head: Option<Head>) -> ClusterFollower {
        let segmenter = head.map(|head| Segmenter::new(head, runner.writer, runner.clock.now()));
        let (ttls, trouble) = Default::default();
        ClusterFollower {
            runner,
            segmenter,
            ttls,
            lease_api: None,
            trouble,
            has_followed: false,
            patience: 1,
        }
    }

    /// Returns only with an error that the operator has to see to.
    pub(super) fn run(mut self) -> CtlError {
        loop {
            let end = self.runner.args.connect().map_or_else(End::Lost, |api| {
                let Err(end) = self.follow(&api);
                api.close();
                end
            });
            self.lease_api.take().inspect(Api::close);
            self.close_segment(true);
            match end {
                // A wrong certificate or password shows at the start.
                End::Lost(why) if !self.has_followed && !why.failure.is_transient() => return why,
                End::Lost(why) => {
                    self.trouble.warn(
                        self.runner.clock.now(),
                        "cannot follow the cluster",
                        &why.text,
                    );
                    pause(RETRY);
                }
                End::Break(cluster, why) => {
                    if let Err(refusal) = self.end_timeline(cluster, &why) {
                        return refusal.into();
                    }
                }
            }
        }
    }

    fn end_timeline(&mut self, cluster: u64, why: &str) -> Result<(), String> {
        let head = self.segmenter.take().expect("there was a timeline").head();
        if cluster != head.cluster && !self.runner.args.is_on("new-cluster") {
            return Err(format!(
                "the archive is that of cluster {:x}, and cluster {cluster:x} does not continue it \
                 ({why}): check --endpoints, name another --archive, or give --new-cluster",
                head.cluster
            ));
        }
        log!(Error, "the archive has a gap; a new timeline begins with a new base",
             "reason" => why, "timeline" => head.timeline.to_string(),
             "last-revision" => head.revision);
        self.ttls.clear();
        let mut state = self.runner.state();
        (state.head, state.gap_ms) = (None, Clock::unix_ms());
        Ok(())
    }

    fn follow(&mut self, api: &Api) -> Result<std::convert::Infallible, End> {
        let newest: pb::RangeResponse = api.ask(path::RANGE, &newest_request())?;
        let pb::ResponseHeader { cluster_id: cluster, revision, .. } =
            newest.header.unwrap_or_default();
        let (writer, clock) = (self.runner.writer, self.runner.clock);
        let is_new = self.segmenter.is_none();
        let segmenter = self.segmenter.get_or_insert_with(|| {
            let timeline = Timeline(random_seed() as u32);
            let mark = TimeMark { revision, time_ms: Clock::unix_ms() };
            log!(Info, "began a timeline",
                 "timeline" => timeline.to_string(), "revision" => revision);
            let head = Head { timeline, cluster, revision, digest: None, changed_bytes: 0, mark };
            Segmenter::new(head, writer, clock.now())
        });
        self.runner.state().base.inspect(|(base, of_base)| segmenter.learn(base, of_base.digest));
        let start_revision = match is_new {
            true => revision + 1,
            false => segmenter.resume(cluster, revision).map_err(|why| End::Break(cluster, why))?,
        };
        let (key, range_end) = prefix_range(b"");
        // No fragments: for a large deletion etcd takes minutes to make them.
        let create =
            pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        let watch: ApiStream<pb::WatchResponse> =
            api.stream(path::WATCH, &pb::WatchRequest { request_union }, false)?;
        let mut marker = Marker { asked: None, due: Tick(0), newest: revision };
        let (mut heard, mut patience) = (clock.now(), self.patience);
        self.patience = PATIENCE_MAX.min(2 * patience);
        loop {
            if let Some(answer) = watch.poll(LOOK_EVERY)? {
                self.take(cluster, answer)?;
                heard = clock.now();
            }
            let segmenter = self.segmenter.as_mut().expect("it was made above");
            let head = segmenter.head();
            // The answer to a read waits for the events before it.
            let overdue = heard.plus_ms(patience * MARK_TIME_MS);
            marker
                .poll(api, (clock.now(), overdue), head.revision)?
                .into_iter()
                .for_each(|it| segmenter.mark(it));
            if segmenter.is_confirmed() && marker.newest <= head.revision {
                if marker.asked.is_none() {
                    (heard, patience, self.patience) = (clock.now(), 1, 1);
                }
            } else if clock.now() > heard.plus_ms(patience * SILENCE_MS) {
                let why = format!("revision {} has no changes any more", head.revision);
                return Err(match segmenter.is_confirmed() || marker.newest > head.revision {
                    true => End::Lost(CtlError::lost("the watch has fallen silent")),
                    false => End::Break(cluster, why),
                });
            }
            let (mark, state) = (segmenter.head().mark, self.runner.state());
            let is_urgent = state.is_awaited && state.head.is_none_or(|told| told.mark != mark);
            drop(state);
            self.close_segment(is_urgent);
        }
    }

    /// Takes an answer of the watch. It has whole revisions.
    fn take(&mut self, cluster: u64, answer: pb::WatchResponse) -> Result<(), End> {
        if answer.compact_revision != 0 {
            return Err(End::Break(
                cluster,
                format!("the cluster has compacted at revision {}", answer.compact_revision),
            ));
        } else if answer.canceled {
            return Err(End::Lost(format!("the watch has ended: {}", answer.cancel_reason).into()));
        }
        self.has_followed = true;
        self.trouble.end("following the cluster again");
        let revision = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
        let mut revisions = answer.events.chunk_by(|one, next| revision(one) == revision(next));
        revisions.try_for_each(|events| self.add(cluster, events))
    }

    fn add(&mut self, cluster: u64, events: &[Event]) -> Result<(), End> {
        let leases =
            events.iter().filter_map(|event| Some(event.kv.as_ref()?.lease)).filter(|id| *id != 0);
        let leases =
            leases.map(|id| Ok((id, self.ttl_of(id)?))).collect::<Result<_, CtlError>>()?;
        let segmenter = self.segmenter.as_mut().expect("a watch has a timeline");
        segmenter.add(cluster, events, leases).map_err(|why| End::Break(cluster, why))
    }

    /// The granted TTL of a lease; 0 if it is gone.
    fn ttl_of(&mut self, id: i64) -> Result<i64, CtlError> {
        if let Some(ttl_s) = self.ttls.get(&id) {
            return Ok(*ttl_s);
        }
        let api = match &mut self.lease_api {
            Some(api) => api,
            none => none.insert(self.runner.args.connect()?),
        };
        let lease: pb::LeaseTimeToLiveResponse =
            api.ask(TIME_TO_LIVE, &pb::LeaseTimeToLiveRequest { id, keys: false })?;
        if self.ttls.len() == LEASES_MAX {
            self.ttls.clear();
        }
        Ok(*self.ttls.entry(id).or_insert(lease.granted_ttl))
    }

    /// Spools the open segment if it is due, and tells the other threads how far this one is.
    fn close_segment(&mut self, is_urgent: bool) {
        let (Some(segmenter), runner) = (&mut self.segmenter, &*self.runner) else { return };
        if let Some((object, plain)) = segmenter.close(runner.clock.now(), is_urgent) {
            let spool = || {
                let sealed = seal((&runner.storage.keys, random()?), &object.to_string(), &plain);
                sealed
                    .and_then(|sealed| runner.spool.push(object, &sealed))
                    .map_err(|why| why.to_string())
            };
            while let Err(why) = spool() {
                self.trouble.warn(
                    runner.clock.now(),
                    "cannot spool a segment: make room in --scratch-dir",
                    &why,
                );
                pause(RETRY);
            }
        }
        if segmenter.is_confirmed() {
            let (head, is_stored) =
                (segmenter.head(), segmenter.is_closed() && runner.spool.bytes() == 0);
            let mut state = runner.state();
            if state.head.replace(head).is_some_and(|old| old.mark != head.mark) && is_stored {
                state.on_archived(head.timeline, head.mark);
            }
        }
    }
}

/// Reads the newest revision each second, on the connection of the watch and without waiting.
struct Marker {
    /// The read under way, its earliest deadline, and the revision that the watch had before it.
    asked: Option<(ApiStream<pb::RangeResponse>, Tick, i64)>,
    due: Tick,
    newest: i64,
}

impl Marker {
    fn poll(
        &mut self,
        api: &Api,
        (now, overdue): (Tick, Tick),
        reached: i64,
    ) -> Result<Option<TimeMark>, CtlError> {
        let Some((read, deadline, before)) = &self.asked else {
            if now >= self.due {
                let read = api.stream(path::RANGE, &newest_request(), true)?;
                (self.asked, self.due) =
                    (Some((read, now.plus_ms(MARK_TIME_MS), reached)), now.plus_ms(MARK_EVERY_MS));
            }
            return Ok(None);
        };
        let Some(answer) = read.poll(Duration::ZERO)? else {
            return if now < overdue.max(*deadline) {
                Ok(None)
            } else {
                Err(CtlError::lost("the member does not answer"))
            };
        };
        self.newest = answer.header.map_or(0, |header| header.revision);
        if self.newest < *before {
            return Err(CtlError::lost("the revision has gone back"));
        }
        self.asked = None;
        // Rounded up, so that no state is later than its time.
        Ok(Some(TimeMark { revision: self.newest, time_ms: Clock::unix_ms() + 1 }))
    }
}
