//! One life of a member: its cores, and the output that the simulator has yet to carry out.

use std::collections::VecDeque;
use std::sync::Arc;

use super::disk::SimLogDisk;
use super::memory::MemoryHazards;
use super::page_disk::SimPageDisk;
use crate::base::format::StorageFormat;
use crate::base::kube_key::KUBERNETES_PREFIX;
use crate::base::limits;
use crate::base::members::{Member, Members};
use crate::base::prng::Prng;
use crate::base::shared::Shared;
use crate::base::{CoreId, MemberId, RaftIndex, ShardId, Tick};
use crate::compactor::Mode;
use crate::node::{
    Boot, Core, Input, Mail, MovingWatches, NodeConfig, Outbox, Ownership, PacingSettings,
    PeerMessage, Refused, Replica, SaveOp, ShardStart, Stop, Topology,
};
use crate::router::Router;
use crate::shard::PageSizes;
use crate::shard::pages;
use crate::shard::store::ScrubSettings;
use crate::shard::wal::{Layout, LogOp, LogVerdict};
use crate::wire::call::{CallId, Reply, WatchMessage};

const LOAD_SALT: u64 = 0xe_0000_0000;
/// Chosen so that it concerns no seed that the tests keep for an earlier fault.
const MEMORY_SALT: u64 = 0x6_31a1_0000_0000;
const PACING_SALT: u64 = 0x7_9ace_0000_0000;
const CORES_SALT: u64 = 0x11_0000_0000;
/// The id of every simulated data directory.
pub const DATA_DIR: u128 = 0x5eed_0000_0000_0000_0000_0000_0000_5eed;
/// The seed that places keys on shards, in every simulated member.
const HASH_SEED: u64 = 7;

/// What a child takes of a branch of a large store, about.
const CHILD_BYTES: usize = 85;

/// How a member is built.
#[derive(Clone, Debug)]
pub struct MachinePlan {
    /// Executors.
    pub cores: u16,
    /// Keyspace shards.
    pub shards: u16,
    /// Batches that the ring holds.
    pub ring: usize,
    /// The log.
    pub layout: Layout,
    /// Writes of pages, of a hundred, that find no space.
    pub page_no_space_percent: u64,
    /// The round trip to the farthest member that its connections report; 0: not known.
    pub round_trip_ns: u64,
    /// Its memory limit changes, and the kernel's cache has stale blocks.
    pub has_memory_hazards: bool,
    /// The rest.
    pub node: NodeConfig,
}

impl MachinePlan {
    /// A small member of so many cores and shards.
    #[must_use]
    pub fn new(cores: u16, shards: u16, seed: u64) -> MachinePlan {
        MachinePlan {
            cores,
            shards,
            ring: 64,
            round_trip_ns: 0,
            layout: Layout {
                lanes: shards,
                depth: 1,
                large_write_bytes: 0,
                segment_bytes: 64 * 4096,
            },
            page_no_space_percent: 0,
            has_memory_hazards: false,
            node: NodeConfig {
                member: MemberId(1),
                founders: Members::founding([(MemberId(1), Member::default())]),
                peer_urls: Vec::new(),
                log_retention_bytes: 4 << 30,
                membership: crate::config::Membership::default(),
                hash_checks: crate::node::HashCheckSettings::default(),
                audit: crate::node::audit::AuditSettings::default(),
                shares_tokens: false,
                quota_bytes: None,
                tick_ms: 100,
                election_ticks: 10,
                entry_sizes: crate::orderer::EntrySizes::default(),
                compaction: Mode::Off,
                progress_interval_ms: 200,
                watch_stream_bytes: 4 << 20,
                watch_fragment_bytes: 1 << 20,
                read_slice_records: limits::READ_SLICE_RECORDS,
                memory: crate::base::memory::MemoryBudget::AMPLE,
                page_cache_bytes: 4 << 20,
                page_cache_pages: 0,
                memtable_bytes: 16 << 20,
                checkpoint_behind: (u64::MAX, u64::MAX),
                checkpoint_pause_ns: 0,
                scrub: ScrubSettings { bytes_per_s: 1 << 20, ..ScrubSettings::OFF },
                page_sizes: PageSizes::default(),
                initial_format: StorageFormat::Inline,
                has_moved: false,
                snapshots_max: 2,
                request_bytes_max: limits::REQUEST_BYTES_MAX,
                kubernetes_prefix: KUBERNETES_PREFIX.to_owned(),
                settings: Arc::default(),
                write_window_bytes: 0,
                pacing: PacingSettings::default(),
                writes_waiting_max: limits::WRITES_WAITING_MAX,
                seed,
            },
        }
    }
}

impl MachinePlan {
    /// A member of any shape.
    #[must_use]
    pub fn draw(prng: &mut Prng) -> MachinePlan {
        let cores = 1 + prng.below(2) as u16;
        let shards = [1, 2, 5][prng.below(3) as usize];
        let mut plan = MachinePlan::new(cores, shards, prng.next_u64());
        plan.layout.depth = 1 + prng.below(3) as usize;
        plan.layout.segment_bytes = 4096 * (24 + prng.below(40));
        plan.ring = if cores == 1 { 1024 } else { [32, 64, 1024][prng.below(3) as usize] };
        plan.node.watch_stream_bytes = [300, 2_000, 4 << 20][prng.below(3) as usize];
        if prng.percent(70) {
            plan.node.page_cache_bytes = (400 << 10) * usize::from(shards);
            plan.node.checkpoint_behind = (1 + prng.below(150), u64::MAX);
            if prng.percent(50) {
                plan.node.checkpoint_pause_ns = 100_000;
            }
            if prng.percent(30) {
                plan.node.scrub.rest_ms = Some(30 + prng.below(300));
            }
            if prng.percent(10) {
                plan.page_no_space_percent = 1 + prng.below(30);
            }
            if prng.percent(30) {
                plan.node.memtable_bytes = 3 * u64::from(shards) * (2_000 + prng.below(60_000));
            }
        }
        if prng.percent(8) {
            plan.node.quota_bytes = Some(plan.empty_bytes() + 4_000 + prng.below(60_000));
        }
        plan
    }

    /// What a store without keys takes of the quota.
    #[must_use]
    pub fn empty_bytes(&self) -> u64 {
        u64::from(self.shards) * pages::HEAD_BYTES as u64
    }

    /// Whose its files are.
    #[must_use]
    pub fn whose(&self, is_used: bool) -> Ownership {
        Ownership {
            data_dir: DATA_DIR,
            store: DATA_DIR,
            cluster: 1,
            member: self.node.member,
            shards: self.shards,
            hash_seed: HASH_SEED,
            is_used,
        }
    }

    /// The same member with another number of shards, each with what a shard has now.
    pub fn reshard(&mut self, shards: u16) {
        let scale = |bytes: u64, before: u16| bytes / u64::from(before) * u64::from(shards);
        let cache = scale(self.node.page_cache_bytes as u64, self.shards);
        self.node.page_cache_bytes = usize::try_from(cache).expect("small");
        self.node.memtable_bytes = scale(self.node.memtable_bytes, self.shards);
        self.layout.lanes = shards;
        self.shards = shards;
    }

    /// The same member with pages and entries so small that few keys have the shape of a large
    /// store: leaves of one unit, branches of four children, operations that span many entries.
    pub fn enlarge(&mut self, prng: &mut Prng) {
        let leaf_bytes = pages::logical_bytes_in(1);
        self.node.page_sizes = PageSizes {
            current_leaf_bytes: leaf_bytes,
            undo_leaf_bytes: leaf_bytes,
            leaf_bytes,
            branch_bytes: 4 * CHILD_BYTES,
            patched_units_min: 1,
            punch_units_min: 8,
            move_units: 16 + prng.below(100) as u32,
            loose_ms: 200,
            ..self.node.page_sizes
        };
        self.node.entry_sizes.entry_effects_max = 3 + prng.below(38) as usize;
        let shards = usize::from(self.shards);
        self.node.page_cache_bytes = (64 + prng.below(400) as usize) * 1024 * shards;
        self.node.page_cache_pages = limits::CACHE_PAGES_MIN;
        self.node.checkpoint_behind = (50 + prng.below(1_500), u64::MAX);
        // Many small pages are read one by one.
        self.node.scrub.rest_ms = self.node.scrub.rest_ms.map(|rest_ms| 10 * rest_ms);
        if prng.percent(30) {
            self.node.compaction = Mode::Periodic(100 + prng.below(3_000));
        }
        if let Some(quota) = &mut self.node.quota_bytes {
            *quota += 200_000 + prng.below(1_000_000);
        }
    }

    /// Chooses the storage format and the fair queues, by draws of their own. Short values count as
    /// large, and a window holds few writes.
    pub fn draw_load(&mut self, seed: u64) {
        let (mut prng, node) = (Prng::new(seed ^ LOAD_SALT), &mut self.node);
        if prng.percent(50) {
            node.initial_format = StorageFormat::NEWEST;
        }
        node.page_sizes.separated_bytes_min = [1, 1, 8, 100, 2 << 10][prng.below(5) as usize];
        node.page_sizes.sweep_bytes = [500, 10_000, 64 << 20][prng.below(3) as usize];
        node.write_window_bytes = [0, 1, 8 << 10, 2 << 20][prng.below(4) as usize];
        node.kubernetes_prefix = String::new();
        if prng.percent(10) {
            node.writes_waiting_max = 1 + prng.below(4) as usize;
        }
    }

    /// Gives a quarter of the seeds memory hazards, by draws of their own. Their caches grow and
    /// shrink, and what is idle for a moment leaves the memory.
    pub fn draw_memory(&mut self, seed: u64) {
        let mut prng = Prng::new(seed ^ MEMORY_SALT);
        self.has_memory_hazards = prng.percent(25);
        if self.has_memory_hazards {
            self.node.page_sizes.cache_base_bytes = self.node.page_cache_bytes / 2;
            self.node.page_sizes.idle_ms = 500 + prng.below(3_000);
        }
    }

    /// Lets half of the seeds with memory hazards pace their entries at any load. The others
    /// include those that the tests keep for an earlier fault.
    pub fn draw_pacing(&mut self, seed: u64) {
        if self.has_memory_hazards && Prng::new(seed ^ PACING_SALT).percent(50) {
            self.node.pacing =
                PacingSettings { writes_per_s: 0, awake_percent: (0, 0), ..self.node.pacing };
        }
    }

    /// Gives a quarter of the seeds a large machine, by draws of their own. The roles of the cores
    /// change at 8 and at 16.
    pub fn draw_many_cores(&mut self, seed: u64) {
        if !Prng::new(seed ^ CORES_SALT).percent(25) {
            return;
        }
        // The members of one cluster differ.
        let mut prng = Prng::new(self.node.seed ^ CORES_SALT);
        self.cores = [8, 16, 32, 3 + prng.below(30) as u16][prng.below(4) as usize];
        if prng.percent(50) {
            let empty_bytes = self.empty_bytes();
            self.reshard(crate::config::shards_by_rule(self.cores));
            let quota = self.node.quota_bytes;
            self.node.quota_bytes = quota.map(|quota| quota - empty_bytes + self.empty_bytes());
        }
        self.ring = [8, 32, 1024][prng.below(3) as usize];
        self.layout.large_write_bytes = [0, 8 << 10, u64::MAX][prng.below(3) as usize];
    }

    /// More cores than shards, so that reads can wait where the coordinator's mail does not;
    /// slices, fragments and quotas of very little.
    pub fn vary(&mut self, prng: &mut Prng) {
        self.cores = 2 + prng.below(3) as u16;
        self.node.watch_fragment_bytes = [100, 200, 1 << 20][prng.below(3) as usize];
        self.node.read_slice_records = 1 + prng.below(4) as usize;
        if prng.percent(15) {
            self.node.quota_bytes = Some(self.empty_bytes() + 3_000 + prng.below(9_000));
        }
    }
}

struct SimCore {
    core: Core,
    inputs: VecDeque<Input>,
    out: Outbox,
}

/// The cores of one life.
pub struct Machine {
    /// The placement of shards on cores.
    pub topology: Arc<Topology>,
    /// The words that the cores share.
    pub shared: Arc<Shared>,
    /// How the log ended that this life began with.
    pub verdict: LogVerdict,
    /// The last entry that every shard's checkpoint held.
    pub base: RaftIndex,
    /// Bytes of log that this life began with after that entry.
    pub log_bytes: u64,
    /// Whether these were not of one entry.
    pub is_apart: bool,
    stations: Vec<SimCore>,
    /// Mail that was sent and not collected: sender, receiver.
    pub sent: Vec<(CoreId, CoreId, Mail)>,
    /// Disk operations that were begun and not collected.
    pub disk: Vec<LogOp>,
    /// The same of page files.
    pub pages: Vec<(ShardId, pages::PageOp)>,
    page_jobs: pages::JobRunner,
    memory_hazards: Option<MemoryHazards>,
    /// Work for the keeper of snapshots.
    pub saves: Vec<SaveOp>,
    /// Messages to other members.
    pub peers: Vec<(MemberId, PeerMessage)>,
    /// Answers given.
    pub replies: Vec<(CoreId, CallId, Reply)>,
    /// Messages to watch streams.
    pub told: Vec<(CoreId, CallId, WatchMessage)>,
    /// Why the member cannot go on, once it cannot.
    pub halted: Option<String>,
    /// Why it cannot stay as it is, be that a fault or not.
    pub stop: Option<Stop>,
}

impl std::fmt::Debug for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Machine({} cores, halted: {:?})", self.stations.len(), self.halted)
    }
}

/// When a core wants to be stepped again though nothing arrives.
#[derive(Clone, Copy, Debug)]
pub struct Again {
    /// At this time.
    pub wake_at: Option<Tick>,
    /// At once.
    pub more: bool,
}

impl Machine {
    /// Starts a member from what its disks hold, as the runtime does.
    ///
    /// # Errors
    /// The log or a page file is refused.
    pub fn boot(
        plan: &MachinePlan,
        disk: &SimLogDisk,
        pages: &SimPageDisk,
        is_used: bool,
        now: Tick,
    ) -> Result<Machine, Refused> {
        Boot::recover(disk, pages, &plan.whose(is_used), plan.layout)
            .map(|boot| Machine::start(plan, boot, now))
    }

    /// Starts a member from what its start has found.
    #[must_use]
    pub fn start(plan: &MachinePlan, boot: Boot, now: Tick) -> Machine {
        let starts = boot.starts.clone();
        let verdict = boot.recovered.verdict;
        let base = boot.recovered.base().index;
        let log_bytes = boot.recovered.log_bytes;
        let applied = |start: &ShardStart| start.superblock.state.applied.index;
        let is_apart = boot.starts.iter().any(|start| applied(start) != base);
        let topology = Arc::new(Topology::new(plan.cores, Router::new(HASH_SEED, plan.shards)));
        let shared = Arc::new(Shared::with_ring(plan.cores, plan.shards, plan.ring));
        shared.status.set_round_trip_ns(plan.round_trip_ns);
        let node = Arc::new(plan.node.clone());
        let mut first = Outbox::default();
        let leader = Replica::boot(boot, &node, &topology, now, &mut first);
        let mut leader = Some(leader.expect("a log of this program's own format"));
        let mut stations = Vec::new();
        for core in (0..plan.cores).map(CoreId) {
            let (topology, shared) = (Arc::clone(&topology), Arc::clone(&shared));
            let node = Arc::clone(&node);
            let core = Core::new(core, topology, shared, node, &starts, leader.take());
            let out = std::mem::take(&mut first);
            stations.push(SimCore { core, inputs: VecDeque::new(), out });
        }
        Machine {
            topology,
            shared,
            verdict,
            base,
            log_bytes,
            is_apart,
            stations,
            sent: Vec::new(),
            disk: Vec::new(),
            pages: Vec::new(),
            page_jobs: pages::JobRunner::default(),
            memory_hazards: plan.has_memory_hazards.then(|| MemoryHazards::new(&plan.node)),
            saves: Vec::new(),
            peers: Vec::new(),
            replies: Vec::new(),
            told: Vec::new(),
            halted: None,
            stop: None,
        }
    }

    /// The first core's own part.
    #[must_use]
    pub fn replica(&self) -> Option<&Replica> {
        self.stations[0].core.replica()
    }

    /// The core that has the log.
    #[must_use]
    pub fn first_core(&self) -> &Core {
        &self.stations[0].core
    }

    /// What the first core's steps have left to be done, beside what is collected here.
    pub fn first_outbox(&mut self) -> &mut Outbox {
        &mut self.stations[0].out
    }

    /// Whether clients may come.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.replica().is_some_and(Replica::is_open)
    }

    /// The member gives up its lead. The core's next step says what follows.
    pub fn step_down(&mut self, now: Tick) {
        let SimCore { core, out, .. } = &mut self.stations[0];
        core.step_down(now, out);
    }

    /// The member lets another one take over.
    pub fn hand_over(&mut self, now: Tick) {
        self.stations[0].core.hand_over(now);
    }

    /// Tells the member to stop.
    pub fn stop(&mut self) {
        self.stations[0].core.stop();
    }

    /// Whether it has: everything durable, witnessed and answered.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.replica().is_some_and(Replica::is_stopped)
    }

    /// What is held for work under way: nothing when the member rests.
    #[must_use]
    pub fn held(&self) -> Vec<(&'static str, usize)> {
        let bytes = |count: i64| usize::try_from(count).unwrap_or(usize::MAX);
        let mut held = vec![
            ("room of writes", bytes(self.shared.writes.credit())),
            ("admissions", bytes(self.shared.writes.admitted())),
            ("bytes of answers", self.shared.answers.held()),
        ];
        held.retain(|(_, count)| *count > 0);
        held.extend(self.stations.iter().flat_map(|station| station.core.held()));
        held
    }

    /// Lays input before a core, for its next step.
    pub fn give(&mut self, core: CoreId, input: Input) {
        self.stations[usize::from(core.0)].inputs.push_back(input);
    }

    /// A connection leaves a core, which has to step soon.
    pub fn detach_watches(&mut self, core: CoreId, connection: u32) -> MovingWatches {
        let SimCore { core, inputs, .. } = &mut self.stations[usize::from(core.0)];
        core.detach_watches(connection, inputs)
    }

    /// It arrives at another core, which has to step soon.
    pub fn attach_watches(&mut self, core: CoreId, now: Tick, watches: MovingWatches) {
        let SimCore { core, inputs, .. } = &mut self.stations[usize::from(core.0)];
        core.attach_watches(now, watches, inputs);
    }

    /// Whether a core has input to step over.
    #[must_use]
    pub fn has_input(&self, core: CoreId) -> bool {
        !self.stations[usize::from(core.0)].inputs.is_empty()
    }

    /// Steps one core and collects what comes out of it. A member that halts says nothing more.
    pub fn step(&mut self, id: CoreId, now: Tick) -> Again {
        let SimCore { core, inputs, out } = &mut self.stations[usize::from(id.0)];
        inputs.extend(self.memory_hazards.as_mut().and_then(MemoryHazards::resize));
        core.step(now, inputs, out);
        assert!(inputs.is_empty(), "a step takes all input");
        if let Some(hazards) = &mut self.memory_hazards {
            hazards.read_stale(&mut out.pages, inputs);
        }
        self.disk.append(&mut out.disk);
        self.pages.append(&mut out.pages);
        // The shard itself does the others.
        out.page_jobs.drain(..).rev().step_by(2).for_each(|job| self.page_jobs.run(&job));
        self.saves.append(&mut out.saves);
        out.applied.clear();
        assert!(out.passwords.is_empty(), "no simulated client has a password");
        if let Some(why) = out.stop.take() {
            self.halted = self.halted.take().or(why.fault().map(str::to_owned));
            why.add_to(&mut self.stop);
        }
        if self.halted.is_none() {
            self.peers.append(&mut out.peers);
            self.replies.extend(out.replies.drain(..).map(|(call, reply)| (id, call, reply)));
            self.told.extend(out.watch.drain(..).map(|(call, message)| (id, call, message)));
            self.sent.extend(out.mail.drain(..).map(|(to, mail)| (id, to, mail)));
        }
        Again { wake_at: out.wake_at, more: out.more || !inputs.is_empty() }
    }
}
