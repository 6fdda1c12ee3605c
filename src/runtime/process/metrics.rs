//! The counters of all cores for a scrape, and what `/proc` says of the process.

use std::collections::BTreeMap;
use std::fs;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::base::kube_key::Class;
use crate::base::metrics::{Counter, Gauge, Histogram};
use crate::base::shared::Shared;
use crate::base::{MemberId, Tick};
use crate::config::Gates;
use crate::frontend::http::HealthMeters;
use crate::frontend::http::metrics::{
    AgreementSample, Buckets, ClassSample, CompactionSample, DiskSample, GroupSample, LeaseSample,
    MemorySample, MetricsSource, PeerMeters, ProcessSample, Sample, SpaceSample, StandingSample,
    StoreSample, WatchSample,
};
use crate::frontend::meters::Meters;
use crate::frontend::spans::Tracer;
use crate::lease::LeaseMetrics;
use crate::log;
use crate::node::{Applied, MemberMetrics, MemoryMetrics, NodeMetrics};
use crate::runtime::clock::Clock;
use crate::runtime::log::duration;
use crate::runtime::process::memory::{own_bytes, page_bytes};
use crate::runtime::process::rlimits::open_files_max;
use crate::runtime::storage::disk::DiskMetrics;
use crate::runtime::storage::page_disk::PageMetrics;
use crate::watch::WatchMetrics;

/// Repairs are shown for a day after the start.
const REPAIRS_END: Tick = Tick(86_400 * 1_000_000_000);

/// Clock ticks per second in `/proc`, the same on every Linux that this runs on.
const CLOCK_TICKS_PER_S: f64 = 100.0;

/// One core's counters.
#[derive(Debug, Default)]
pub(in crate::runtime) struct CoreMetrics {
    /// What its connections count.
    pub(in crate::runtime) frontend: Arc<Meters>,
    /// What its hub and its shards count, once they are there.
    pub(in crate::runtime) node: OnceLock<(Arc<WatchMetrics>, Arc<NodeMetrics>)>,
    /// What its shards' page files cost.
    pub(in crate::runtime) pages: Arc<PageMetrics>,
}

/// How long batches took from committed to visible. The orderer's core writes it.
#[derive(Debug)]
pub(in crate::runtime) struct ApplyMetrics {
    by_kind: [Histogram<20>; Applied::NAMES.len()],
    slow: Counter,
    warn_ns: u64,
}

impl ApplyMetrics {
    /// More than `warn_ns` is slow.
    pub(in crate::runtime) fn new(warn_ns: u64) -> ApplyMetrics {
        let by_kind = std::array::from_fn(|_| Histogram::new(100_000));
        ApplyMetrics { by_kind, slow: Counter::default(), warn_ns }
    }

    /// What takes longer is slow.
    pub(in crate::runtime) fn warn_ns(&self) -> u64 {
        self.warn_ns
    }

    /// Counts what became visible in a step that ends now: its answers leave after this.
    pub(in crate::runtime) fn count(&self, now: Tick, batches: &mut Vec<Applied>) {
        let (mut slow, mut longest_ns) = (0, 0);
        for Applied { committed, counts } in batches.drain(..) {
            let took_ns = now.since(committed);
            let counts = counts.map(u64::from);
            for (histogram, count) in self.by_kind.iter().zip(counts) {
                if count > 0 {
                    histogram.observe_many_ns(took_ns, count);
                }
            }
            if took_ns > self.warn_ns {
                slow += counts.iter().sum::<u64>();
                longest_ns = longest_ns.max(took_ns);
            }
        }
        if slow > 0 {
            self.slow.add(slow);
            log!(
                Warn, "apply request took too long", "took" => duration(longest_ns),
                "expected-duration" => duration(self.warn_ns), "operations" => slow
            );
        }
    }

    fn by_kind(&self) -> impl Iterator<Item = (&'static str, Buckets)> {
        Applied::NAMES.into_iter().zip(self.by_kind.iter().map(Buckets::in_s))
    }
}

/// What is counted about each other member.
#[derive(Clone, Debug, Default)]
pub(in crate::runtime) struct PeerMetrics(Arc<Mutex<BTreeMap<MemberId, Arc<PeerMeters>>>>);

impl PeerMetrics {
    pub(in crate::runtime) fn of(&self, member: MemberId) -> Arc<PeerMeters> {
        Arc::clone(self.all().entry(member).or_default())
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<MemberId, Arc<PeerMeters>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Everything that is counted in this process.
#[derive(Debug)]
pub(in crate::runtime) struct ProcessMetrics {
    pub(in crate::runtime) cores: Vec<CoreMetrics>,
    pub(in crate::runtime) disk: Arc<DiskMetrics>,
    /// What the orderer's core counts, once it is there.
    pub(in crate::runtime) leader: OnceLock<(Arc<LeaseMetrics>, Arc<MemberMetrics>)>,
    pub(in crate::runtime) applies: Arc<ApplyMetrics>,
    pub(in crate::runtime) health: Arc<HealthMeters>,
    pub(in crate::runtime) peers: PeerMetrics,
    pub(in crate::runtime) member: MemberId,
    /// The part of the standing that is fixed at the start.
    pub(in crate::runtime) origin: StandingSample,
    /// The backend, and why it is that one.
    pub(in crate::runtime) io: (&'static str, &'static str),
    pub(in crate::runtime) quota_bytes: u64,
    pub(in crate::runtime) gates: Gates,
    /// Whether the histogram of calls is shown.
    pub(in crate::runtime) is_extensive: bool,
    /// Repairs at this start, and within the day before.
    pub(in crate::runtime) repairs: u64,
    /// Times that a core has stood still. The watchdog counts them.
    pub(in crate::runtime) core_stalls: Counter,
    /// Folders with data that is set aside. The writer of marks counts them.
    pub(in crate::runtime) set_aside_folders: Gauge,
    /// The memory that the member plans with. The thread that watches it writes this.
    pub(in crate::runtime) usable_bytes: Gauge,
    pub(in crate::runtime) tracer: Option<Arc<Tracer>>,
}

/// Adds everything up for a scrape.
#[derive(Debug)]
pub(in crate::runtime) struct Scraper {
    metrics: Arc<ProcessMetrics>,
    shared: Arc<Shared>,
    clock: Clock,
}

impl Scraper {
    pub(in crate::runtime) fn new(
        metrics: &Arc<ProcessMetrics>,
        shared: &Arc<Shared>,
        clock: Clock,
    ) -> Rc<Scraper> {
        let (metrics, shared) = (Arc::clone(metrics), Arc::clone(shared));
        Rc::new(Scraper { metrics, shared, clock })
    }

    fn nodes(&self) -> impl Iterator<Item = &(Arc<WatchMetrics>, Arc<NodeMetrics>)> {
        self.metrics.cores.iter().filter_map(|core| core.node.get())
    }

    fn store(&self) -> StoreSample {
        let sum =
            |count: fn(&NodeMetrics) -> u64| Some(self.nodes().map(|(_, node)| count(node)).sum());
        StoreSample {
            revision: Some(self.shared.ring.visible().revision.0),
            compact_revision: Some(self.shared.ring.visible().compact.0),
            auth_revision: Some(self.shared.access.directory().revision),
            format: self
                .metrics
                .leader
                .get()
                .map_or(0, |(_, member)| member.storage_format.value()),
            converting: self.nodes().map(|(_, node)| node.converting.value()).sum(),
            classes: Class::ALL.map(|class| self.class(class)).into(),
            keys: Some(self.shared.store.keys()),
            bytes: Some(self.shared.store.file_bytes()),
            bytes_in_use: Some(self.shared.store.bytes_in_use()),
            checkpoints: self.metrics.leader.get().map(|(_, leader)| leader.checkpoints.value()),
            quota_bytes: Some(self.metrics.quota_bytes),
            space: self.space(),
            puts: sum(|node| node.puts.value()),
            put_bytes: sum(|node| node.put_bytes.value()),
            deletes: sum(|node| node.deletes.value()),
            txns: sum(|node| node.txns.value()),
            ranges: sum(|node| node.ranges.value()),
            reads: Some(self.nodes().map(|(_, node)| node.reads.value()).sum()),
            hashes: self.durations(|node| &node.hashes),
            kv_hashes: self.durations(|node| &node.kv_hashes),
            snapshots: self.durations(|node| &node.snapshots),
        }
    }

    fn space(&self) -> SpaceSample {
        let Some((_, member)) = self.metrics.leader.get() else { return SpaceSample::default() };
        let quota = Some(self.metrics.quota_bytes).filter(|bytes| *bytes > 0);
        SpaceSample {
            reserve_bytes: quota.map_or(0, crate::node::reserve_bytes),
            puts_under_alarm: self.nodes().map(|(_, node)| node.puts_under_alarm.value()).sum(),
            reclaims: member.reclaims.value(),
            waiting: member.awaiting_space.value(),
            cleared_alarms: member.cleared_alarms.value(),
            needs_disarm: member.needs_disarm.value() > 0,
        }
    }

    fn durations<const N: usize>(&self, of: fn(&NodeMetrics) -> &Histogram<N>) -> Option<Buckets> {
        let mut sum = Buckets::default();
        self.nodes().for_each(|(_, node)| sum.add(&Buckets::in_s(of(node))));
        Some(sum).filter(|_| self.nodes().next().is_some())
    }

    fn class(&self, class: Class) -> ClassSample {
        let mut sample = ClassSample { name: class.name(), ..ClassSample::default() };
        for metrics in self.nodes().map(|(_, node)| &node.classes[class as usize]) {
            sample.waiting += metrics.waiting.value();
            sample.waits.add(&Buckets::in_s(&metrics.waits));
        }
        sample
    }

    fn disk(&self) -> DiskSample {
        let wal = &self.metrics.disk;
        let pages = |count: fn(&PageMetrics) -> &Counter| {
            self.metrics.cores.iter().map(|core| count(&core.pages).value()).sum()
        };
        let mut page_sync = Buckets::default();
        self.metrics.cores.iter().for_each(|core| page_sync.add(&Buckets::in_s(&core.pages.sync)));
        DiskSample {
            wal_sync: Some(Buckets::in_s(&wal.sync)),
            wal_write: Some(Buckets::in_s(&wal.write)),
            wal_bytes: Some(wal.bytes.value()),
            page_sync: Some(page_sync),
            page_read_bytes: Some(pages(|one| &one.read_bytes)),
            page_written_bytes: Some(pages(|one| &one.written_bytes)),
        }
    }

    fn memory(&self) -> MemorySample {
        let shards = |gauge: fn(&MemoryMetrics) -> &Gauge| {
            self.nodes().map(|(_, node)| gauge(&node.memory).value()).sum()
        };
        let member = |gauge: fn(&MemberMetrics) -> &Gauge| {
            self.metrics.leader.get().map_or(0, |(_, member)| gauge(member).value())
        };
        MemorySample {
            usable_bytes: self.metrics.usable_bytes.value(),
            anonymous_bytes: own_bytes(),
            parts: vec![
                ("page_cache", shards(|it| &it.cache_bytes)),
                ("memtable", shards(|it| &it.layer_bytes)),
                ("recent_writes", member(|it| &it.ring_bytes)),
                ("raft_entries", member(|it| &it.tail_bytes)),
                ("responses", self.shared.answers.held() as i64),
                ("watch_history", self.shared.catch_up_memory.held() as i64),
            ],
            cache_target_bytes: shards(|it| &it.cache_target_bytes),
            cache_hits: shards(|it| &it.cache_hits),
            cache_misses: shards(|it| &it.cache_misses),
        }
    }

    /// Seconds from 1970 to the tick in a gauge; 0 if it has none.
    fn unix_s_at(&self, tick: &Gauge) -> u64 {
        match u64::try_from(tick.value()) {
            Ok(0) | Err(_) => 0,
            Ok(tick) => unix_s().saturating_sub(self.clock.now().since(Tick(tick)) / 1_000_000_000),
        }
    }

    fn compaction(&self) -> CompactionSample {
        let Some((_, leader)) = self.metrics.leader.get() else {
            return CompactionSample::default();
        };
        CompactionSample {
            forgotten: Some(self.nodes().map(|(_, node)| node.forgotten.value()).sum()),
            last_s: Some(self.unix_s_at(&leader.last_compaction)),
            took_ms: Some(Buckets::in_ms(&leader.compactions)),
        }
    }

    fn watch(&self) -> WatchSample {
        let sum = |count: fn(&WatchMetrics) -> i64| {
            Some(self.nodes().map(|(watch, _)| count(watch)).sum())
        };
        WatchSample {
            streams: sum(|watch| watch.streams.value()),
            watchers: sum(|watch| watch.watchers.value()),
            slow: sum(|watch| watch.slow.value()),
            events: Some(self.nodes().map(|(watch, _)| watch.events.value()).sum()),
            pending: sum(|watch| watch.pending_events.value()),
        }
    }

    fn agreement(&self) -> AgreementSample {
        let set_aside_folders = self.metrics.set_aside_folders.value();
        let Some((_, member)) = self.metrics.leader.get() else {
            return AgreementSample { set_aside_folders, ..AgreementSample::default() };
        };
        AgreementSample {
            forked_members: member.forked_members.value(),
            unverified_members: member.unverified_members.value(),
            is_suspect: member.is_suspect.value() > 0,
            is_auditing: member.is_auditing.value() > 0,
            last_audit_s: self.unix_s_at(&member.last_audit),
            audited_spans: member.audited_spans.value(),
            audit_differs: member.audit_differs.value() > 0,
            set_aside_folders,
        }
    }

    fn standing(&self) -> Option<StandingSample> {
        let (_, member) = self.metrics.leader.get()?;
        Some(StandingSample {
            history: member.history.value().cast_unsigned(),
            voters: self.shared.status.members().voters().collect(),
            term: self.shared.status.term().0,
            last_index: member.last_index.value(),
            last_term: member.last_term.value(),
            has_store: member.has_store.value() > 0,
            is_disputed: member.is_disputed.value() > 0,
            ..self.metrics.origin.clone()
        })
    }

    fn leases(&self) -> LeaseSample {
        let Some((leases, _)) = self.metrics.leader.get() else { return LeaseSample::default() };
        LeaseSample {
            granted: Some(leases.granted.value()),
            revoked: Some(leases.revoked.value()),
            renewed: Some(self.nodes().map(|(_, node)| node.renewals.value()).sum()),
            expired: Some(leases.expired.value()),
            ttl: Some(Buckets::in_s(&leases.ttl)),
        }
    }
}

impl MetricsSource for Scraper {
    fn sample(&self) -> Sample {
        let shared = &self.shared;
        let member = self.metrics.leader.get().map(|(_, member)| member);
        let sum = |count: fn(&NodeMetrics) -> &Counter| {
            self.nodes().map(|(_, node)| count(node).value()).sum()
        };
        let reasons = MemberMetrics::PROMOTION_REFUSALS.map(|(_, reason)| reason);
        let refused =
            member.iter().flat_map(|member| &member.refused_promotions).map(Counter::value);
        let tracer = self.metrics.tracer.as_ref();
        Sample {
            member_id: self.metrics.member,
            io: Some(self.metrics.io),
            command_line: crate::config::without_passwords(std::env::args()),
            gates: self.metrics.gates.all().collect(),
            is_extensive: self.metrics.is_extensive,
            resources: shared.load.totals(),
            core_stalls: self.metrics.core_stalls.value(),
            dropped_spans: tracer.map(|tracer| tracer.dropped.load(Ordering::Relaxed)),
            meters: self.metrics.cores.iter().map(|core| Arc::clone(&core.frontend)).collect(),
            group: GroupSample {
                has_leader: Some(shared.status.has_leader()),
                is_leader: member.map(|member| member.leads.value() > 0),
                is_learner: self.shared.status.is_learner(),
                leader_changes: member.map(|member| member.leader_changes.value()),
                proposals_committed: Some(shared.ring.committed().index.0),
                proposals_applied: Some(shared.ring.visible().index.0),
                proposals_pending: Some(u64::try_from(shared.writes.admitted()).unwrap_or(0)),
                proposals_failed: Some(sum(|node| &node.failed_proposals)),
                slow_rounds: sum(|node| &node.slow_rounds),
                unconfirmed_reads: sum(|node| &node.unconfirmed_reads),
                late_heartbeats: member.map_or(0, |member| member.late_heartbeats.value()),
                promotions: member.map_or(0, |member| member.promotions.value()),
                refused_promotions: reasons.into_iter().zip(refused).collect(),
                is_disk_full: member.is_some_and(|member| member.is_disk_full.value() > 0),
                is_lagging: shared.status.is_lagging(),
                is_lost: shared.status.is_lost(),
                is_copying: shared.status.is_copying(),
                repairs: if self.clock.now() < REPAIRS_END { self.metrics.repairs } else { 0 },
                paced_entries: member.map_or(0, |member| member.paced_entries.value()),
                stalled_leads: member.map_or(0, |member| member.stalled_leads.value()),
                held_log_bytes: member
                    .map_or(0, |member| member.held_log_bytes.value().unsigned_abs()),
                entries_from_files: member.map_or(0, |member| member.entries_from_files.value()),
                peers: self.metrics.peers.all().clone(),
                alarms: member.map(|member| member.alarms()),
                members: shared.status.members().iter().map(|(id, _)| id).collect(),
                applies: self.metrics.applies.by_kind().collect(),
                slow_applies: Some(self.metrics.applies.slow.value()),
            },
            agreement: self.agreement(),
            standing: self.standing(),
            store: self.store(),
            compaction: self.compaction(),
            watch: self.watch(),
            lease: self.leases(),
            disk: self.disk(),
            memory: Some(self.memory()),
            process: process(),
        }
    }
}

/// Seconds since 1970.
#[expect(clippy::disallowed_methods, reason = "scrapes are told times by the wall clock")]
fn unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// What the kernel says of this process; what it does not say is left out.
fn process() -> ProcessSample {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The name in parentheses may hold anything; the fields after it are numbers.
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or("").split_whitespace().collect();
    let field = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok());
    let ticks = |at: usize| field(at).map(|ticks| ticks as f64 / CLOCK_TICKS_PER_S);
    let boot = fs::read_to_string("/proc/stat").unwrap_or_default();
    let booted = boot.lines().find_map(|line| line.strip_prefix("btime "));
    let booted: Option<f64> = booted.and_then(|seconds| seconds.trim().parse().ok());
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let addresses = limits.lines().find_map(|line| line.strip_prefix("Max address space"));
    let addresses = addresses.and_then(|line| line.split_whitespace().next());
    let open_files = fs::read_dir("/proc/self/fd").map(Iterator::count).ok();
    ProcessSample {
        cpu_s: ticks(11).zip(ticks(12)).map(|(user, system)| user + system),
        open_files: open_files.map(|count| count as u64),
        open_files_max: Some(open_files_max() as u64),
        resident_bytes: field(21).map(|pages| pages * page_bytes()),
        virtual_bytes: field(20),
        virtual_bytes_max: addresses.and_then(|soft| match soft {
            "unlimited" => Some(u64::MAX),
            bytes => bytes.parse().ok(),
        }),
        start_time_s: booted.zip(ticks(19)).map(|(boot, since)| boot + since),
    }
}
