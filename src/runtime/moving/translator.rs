//! One attempt at a live move: a process that imports a snapshot of the local etcd, follows its
//! log, compares the result, and takes over at the switch. Any failure ends the process.

use std::collections::{BTreeSet, VecDeque};
use std::fs::{self, File};
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

use super::etcd_api::{EtcdApi, ask};
use super::log_files::{LogFiles, LogReader};
use super::reporter::{DISK_RESERVE_BYTES, Reporter};
use super::supervisor::SWITCH_FAILED;
use super::{Assignment, Connect, MoveFolder, TRANSLATOR, TranslatorMessage};
use crate::base::members::Members;
use crate::base::memory::MemoryBudget;
use crate::base::{LeaseId, MemberId, RaftIndex, Tick};
use crate::config::{Config, TakeOver};
use crate::log;
use crate::node::Input;
use crate::node::import::{EtcdFile, EtcdTail, LogFileState, Translator, note_of};
use crate::node::moving::{LiveMove, MoveStage};
use crate::node::offline::{Memory, OfflineProgress, OfflineWork};
use crate::runtime::clock::{Clock, pause};
use crate::runtime::offline::etcd_files::{lock, read_bolt};
use crate::runtime::offline::import::{Bytes, memory_of_shard};
use crate::runtime::offline::takeover::{Takeover, cross};
use crate::runtime::offline::{OfflineEvent, ProgressReporter};
use crate::runtime::peers::Rendezvous;
use crate::runtime::process::{memory, signals};
use crate::runtime::storage::datadir::{DataLocation, Fence, FenceStage};
use crate::runtime::storage::file::let_go;
use crate::shard::reshard::{ReshardOp, Side};
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;

/// The snapshot shares its disk with etcd's log, so it comes no faster than this.
const SNAPSHOT_BYTES_PER_S: u64 = 200 << 20;
/// Time for etcd to hash its store, or to send the next piece of it.
const LONG_CALL_TIME: Duration = Duration::from_secs(600);
/// Time between two looks at a log that has nothing new.
const READ_EVERY: Duration = Duration::from_millis(10);
/// Time after a comparison that a compaction has spoiled.
const COMPARE_AGAIN_MS: u64 = 2_000;
/// Bytes of our log after the last checkpoint. The start reads them, so more end the preparation.
const LOG_BYTES_MAX: u64 = 256 << 20;
/// Time for the other members' etcds to get the order to switch too.
const SWITCH_DELAY: Duration = Duration::from_millis(100);
/// Time for the supervisor to stop etcd, and then for the other members to be ready.
const SWITCH_PATIENCE: Duration = Duration::from_secs(3);

/// What the two threads of a translator share.
pub(super) struct Attempt<'a> {
    pub(super) config: &'a Config,
    connect: Connect<'a>,
    pub(super) assignment: Assignment,
    pub(super) id: u64,
    /// Of the cluster and of this member.
    pub(super) ids: (u64, MemberId),
    pub(super) folder: MoveFolder,
    pub(super) files: LogFiles,
    pub(super) clock: Clock,
    /// Set when etcd has taken a note.
    pub(super) is_served: OnceLock<()>,
    fence: Fence<'a>,
    plan: Mutex<LiveMove>,
}

/// If a supervisor has started this process as its translator, does that work and ends the process.
pub fn translate_if_assigned(config: &Config, connect: Connect<'_>) {
    let Some(assignment) = std::env::var(TRANSLATOR).ok() else { return };
    let assignment = serde_json::from_str(&assignment).expect("the supervisor has written it");
    signals::restore_name();
    // If memory runs out, the kernel is to end this process and not etcd.
    let _ = fs::write("/proc/self/oom_score_adj", "1000");
    let attempt = Attempt::new(config, connect, assignment).unwrap_or_else(|why| leave(why.into()));
    thread::scope(|scope| {
        let report = || Reporter::new(&attempt).run().unwrap_or_else(|message| leave(message));
        let started = thread::Builder::new().name("notes".to_owned()).spawn_scoped(scope, report);
        let started = started.map_err(|why| format!("cannot start a thread: {why}").into());
        started.and_then(|_| attempt.run()).unwrap_or_else(|message| leave(message));
    });
}

fn supervisor() -> std::io::Result<UnixDatagram> {
    std::io::stdin().as_fd().try_clone_to_owned().map(UnixDatagram::from)
}

fn tell(message: &TranslatorMessage) -> std::io::Result<usize> {
    supervisor()?.send(&serde_json::to_vec(message)?)
}

fn leave(message: TranslatorMessage) -> ! {
    // Without a supervisor the kernel ends this process anyway.
    let _ = tell(&message);
    std::process::exit(1)
}

impl<'a> Attempt<'a> {
    fn new(
        config: &'a Config,
        connect: Connect<'a>,
        assignment: Assignment,
    ) -> Result<Attempt<'a>, String> {
        let root = &config.data_dir;
        let fence = Fence::new(DataLocation { root, wal_dir: config.wal_dir.as_deref() });
        let files = LogFiles::open(fence.log_folder())?;
        let (head, id) = (files.head()?, signals::random_seed());
        // etcd writes this file meanwhile. These members only say whom to ask until it serves.
        let members = read_bolt(&fence.bolt_file(FenceStage::Open))?.members();
        let members = members.map_err(|why| format!("member/snap/db: {why}"))?;
        Ok(Attempt {
            config,
            connect,
            assignment,
            id,
            ids: (head.cluster, head.member),
            folder: MoveFolder::of(root),
            files,
            clock: Clock::new(),
            is_served: OnceLock::new(),
            fence,
            plan: Mutex::new(LiveMove::new(head.member, id, members)),
        })
    }

    pub(super) fn plan(&self) -> MutexGuard<'_, LiveMove> {
        self.plan.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A variable of the server may name the endpoint of another etcd.
    pub(super) fn connect_to_own(&self, time: Duration) -> Result<Box<dyn EtcdApi>, String> {
        let etcd = (self.connect)(time)?;
        let status: pb::StatusResponse = ask(&*etcd, path::STATUS, &pb::StatusRequest {})?;
        let header = status.header.unwrap_or_default();
        if (header.cluster_id, MemberId(header.member_id)) != self.ids {
            return Err(format!(
                "member {:x} answers, and not this one: unset ETCDCTL_ENDPOINTS for the server, \
                 or name this member there",
                header.member_id
            ));
        }
        Ok(etcd)
    }

    /// Ends the process after the fence.
    fn run(&self) -> Result<(), TranslatorMessage> {
        self.is_served.wait();
        let (file, snapshot) = self.save_snapshot()?;
        let members = Takeover::members(&self.fence, &file)?;
        if members.learners().next().is_some() {
            return Err("a learner cannot move: promote or remove it".to_owned().into());
        }
        self.plan().set_members(members.clone());
        let (base, term) = (file.facts().consistent_index, file.facts().term);
        let mut reader = self.files.reader(base)?;
        let tail = reader.log.follow(term).map_err(of_log)?;
        log!(Info, "importing the snapshot of etcd", "bytes" => file.bytes());
        let mut told = |event: OfflineEvent<'_>| {
            if let OfflineEvent::Progress(OfflineProgress { bytes, bytes_total: Some(all) }, _) =
                event
            {
                self.plan().set_stage(MoveStage::Importing(percent(bytes, all)));
            }
        };
        let shards = self.assignment.shards;
        let pace = ProgressReporter::new(200, &mut told);
        let mut takeover =
            Takeover::new(self.config, &self.fence, self.ids, (&members, shards), pace)?;
        // etcd needs its memory still.
        let memtable_bytes =
            MemoryBudget::new(memory::allowed_bytes()).memtable_bytes() / u64::from(shards);
        let memory = Memory { memtable_bytes, ..memory_of_shard(shards) };
        let mut translator = takeover.import(file, tail, (&members, memory))?;
        let_go(snapshot);
        translator.follow();
        self.plan().set_stage(MoveStage::CatchingUp);
        log!(Info, "following the log of etcd", "store-index" => base);
        let mut follower = Follower { attempt: self, takeover, translator, reader, prepared: None };
        follower.become_ready()?;
        follower.follow(&|plan, _| plan.is_switching())?;
        follower.switch(&members)?;
        std::process::exit(0)
    }

    /// Returns the snapshot, and a handle with which its space is freed. It has no name any more.
    fn save_snapshot(&self) -> Result<(EtcdFile<Bytes>, File), String> {
        let store = fs::metadata(self.fence.bolt_file(FenceStage::Open)).map_or(0, |it| it.len());
        let needed = 2 * store + DISK_RESERVE_BYTES;
        if self.folder.free_bytes()? < needed {
            return Err(format!(
                "the move needs {} MiB of free disk space: make room",
                needed >> 20
            ));
        }
        let (path, begun) = (self.folder.snapshot(), self.clock.now());
        let mut told = |bytes: u64, left: u64| {
            self.plan().set_stage(MoveStage::Saving(percent(bytes, bytes.saturating_add(left))));
            let due = begun.plus_ms(bytes.saturating_mul(1_000) / SNAPSHOT_BYTES_PER_S);
            pause(Duration::from_nanos(due.0.saturating_sub(self.clock.now().0)));
        };
        self.connect_to_own(LONG_CALL_TIME)?.save_snapshot(&path.to_string_lossy(), &mut told)?;
        let (file, handle) = (read_bolt(&path)?, File::options().write(true).open(&path));
        let handle = handle.and_then(|handle| fs::remove_file(&path).map(|()| handle));
        Ok((file, handle.map_err(|why| format!("{}: {why}", path.display()))?))
    }
}

fn percent(part: u64, whole: u64) -> u8 {
    u8::try_from(part.saturating_mul(100) / whole.max(1)).unwrap_or(100)
}

fn of_log(why: &str) -> String {
    format!("cannot follow etcd: {why}")
}

/// The work after the import.
struct Follower<'a> {
    attempt: &'a Attempt<'a>,
    takeover: Takeover<'a>,
    translator: Translator,
    reader: LogReader,
    /// The index and the digest of the last checkpoint, while the members prepare.
    prepared: Option<(RaftIndex, u64)>,
}

impl Follower<'_> {
    fn become_ready(&mut self) -> Result<(), TranslatorMessage> {
        let (attempt, mut due) = (self.attempt, Tick(0));
        loop {
            self.follow(&|plan, now| now >= due && plan.is_current(now))?;
            attempt.plan().set_stage(MoveStage::Comparing);
            if self.compare()? {
                break;
            }
            due = attempt.clock.now().plus_ms(COMPARE_AGAIN_MS);
        }
        if !attempt.folder.problem().is_some_and(|why| why.starts_with(SWITCH_FAILED)) {
            attempt.folder.set_problem(None);
        }
        attempt.plan().set_stage(MoveStage::Ready);
        log!(Info, "the translated store equals etcd's; this member is ready for the switch");
        Ok(())
    }

    /// Compares HashKV and leases. False if etcd has compacted meanwhile.
    fn compare(&mut self) -> Result<bool, TranslatorMessage> {
        let etcd = self.attempt.connect_to_own(LONG_CALL_TIME)?;
        let (of, hash) = self.takeover.run(self.translator.hash())?.finish();
        // After this read etcd has applied all that is translated.
        let read = pb::RangeRequest { key: "move".into(), count_only: true, ..Default::default() };
        // Some releases refuse to hash at the compact revision, unless it is the newest.
        let revision = if of.revision == of.compact { 0 } else { of.revision.0 };
        let theirs = ask::<pb::RangeResponse>(&*etcd, path::RANGE, &read).and_then(|_| {
            let hash: pb::HashKvResponse =
                ask(&*etcd, path::HASH_KV, &pb::HashKvRequest { revision })?;
            let leases = ask(&*etcd, path::LEASE_LEASES, &pb::LeaseLeasesRequest {})?;
            Ok((hash, leases))
        });
        let theirs = theirs.inspect_err(|why| {
            log!(Warn, "cannot compare with etcd yet", "error" => why.as_str());
        });
        let Ok((theirs, pb::LeaseLeasesResponse { leases, .. })) = theirs else { return Ok(false) };
        let newest = theirs.header.map_or(0, |header| header.revision);
        if theirs.compact_revision != of.compact.0 || revision == 0 && newest != of.revision.0 {
            return Ok(false);
        }
        if theirs.hash != hash {
            let how = format!("HashKV at revision {} is {hash} and {}", of.revision, theirs.hash);
            return Err(TranslatorMessage::Differs(how));
        }
        let listed = self.attempt.clock.now();
        self.follow(&|plan, _| plan.has_read(listed))?;
        let leases: BTreeSet<LeaseId> = leases.iter().map(|lease| LeaseId(lease.id)).collect();
        match self.translator.odd_lease(&leases) {
            Some(id) => Err(TranslatorMessage::Differs(format!("only one has lease {:x}", id.0))),
            None => Ok(true),
        }
    }

    /// Translates what etcd commits, until the goal is reached.
    fn follow(&mut self, goal: &dyn Fn(&LiveMove, Tick) -> bool) -> Result<(), TranslatorMessage> {
        let (folder, shards) = self.takeover.page_files();
        let mut untold = |_: OfflineEvent<'_>| {};
        let mut pace = ProgressReporter::new(u64::MAX, &mut untold);
        let work = Following { follower: self, goal, end: None };
        let work = crate::runtime::offline::run(work, (None, (&folder, shards)), &mut pace)?;
        work.end.expect("the work is done")
    }

    /// Takes a note, and begins the last checkpoint if the note orders that.
    fn take_note(&mut self) -> Result<bool, TranslatorMessage> {
        let Some((place, note)) = self.translator.take_note() else { return Ok(false) };
        let mut plan = self.attempt.plan();
        plan.on_note(place, note, self.attempt.clock.now()).map_err(TranslatorMessage::Differs)?;
        if plan.round_at() == Some(place.0) {
            log!(Info, "preparing the switch", "index" => place.0.0);
            self.prepared = Some((place.0, self.translator.prepare()));
        }
        Ok(true)
    }

    /// When all is translated: writes our log, and reads on in etcd's.
    fn turn(&mut self) -> Result<(), String> {
        let attempt = self.attempt;
        if self.prepared.take_if(|(at, _)| attempt.plan().round_at() != Some(*at)).is_some() {
            self.translator.follow();
            self.takeover.clear_log()?;
        }
        if let Some((at, digest)) = self.prepared {
            self.takeover.write_log(&self.translator)?;
            attempt.plan().on_prepared(at, digest);
            if self.translator.bytes_since_checkpoint() > LOG_BYTES_MAX {
                let why = "etcd has written too much meanwhile: switch at a quieter time";
                attempt.plan().give_up(why.to_owned());
            }
        }
        let has_more = attempt.files.read(&mut self.reader, LogFileState::Growing)?;
        let (entries, hard_state) = self.reader.log.take_committed().map_err(of_log)?;
        self.translator.push(entries, hard_state);
        if self.prepared.is_some() {
            let notes = self.reader.log.uncommitted().iter().filter_map(note_of);
            notes.for_each(|note| attempt.plan().on_uncommitted(&note));
        }
        if !has_more && !self.translator.use_spare_time() {
            pause(READ_EVERY);
        }
        Ok(())
    }

    /// Has etcd killed, and takes over with the rest of its log.
    fn switch(mut self, members: &Members) -> Result<(), String> {
        let Attempt { config, fence, clock, .. } = self.attempt;
        log!(Info, "switching from etcd to Ringbolt");
        pause(SWITCH_DELAY);
        let stopped = supervisor().and_then(|socket| {
            socket.set_read_timeout(Some(SWITCH_PATIENCE))?;
            tell(&TranslatorMessage::Switch).and_then(|_| socket.recv(&mut [0; 16]))
        });
        stopped.map_err(|why| format!("the supervisor has not stopped etcd: {why}"))?;
        let (begun, path) = (clock.now(), fence.bolt_file(FenceStage::Open));
        let _lock = lock(&path, &config.data_dir)?;
        let rendezvous = Rendezvous::open(config, self.takeover.member())?;
        let (tail, checksum) = self.read_rest(read_bolt(&path)?.facts().consistent_index)?;
        self.translator.end(tail);
        let translator = self.takeover.run(self.translator)?;
        let digests = self.takeover.seal(translator, members)?;
        log!(Info, "translated the last entries of etcd; waiting for the other members",
             "took-ms" => clock.now().since(begun) / 1_000_000);
        rendezvous.wait(config, (members, digests), (TakeOver::All, Some(SWITCH_PATIENCE)))?;
        cross(fence, checksum)
    }

    /// The entries that are not translated, and the checksum of the whole log. etcd's store holds
    /// the entries up to `applied`.
    fn read_rest(&mut self, applied: u64) -> Result<(EtcdTail, u32), String> {
        self.attempt.files.open_new()?;
        while self.attempt.files.read(&mut self.reader, LogFileState::Last)? {}
        let log = std::mem::take(&mut self.reader.log);
        let checksum = log.checksum;
        Ok((log.rest(applied).map_err(of_log)?, checksum))
    }
}

/// `Follower::follow` as work on the page files.
struct Following<'f, 'a> {
    follower: &'f mut Follower<'a>,
    goal: &'f dyn Fn(&LiveMove, Tick) -> bool,
    end: Option<Result<(), TranslatorMessage>>,
}

impl OfflineWork for Following<'_, '_> {
    type Failed = String;

    fn step(
        &mut self,
        inputs: &mut VecDeque<(Side, Input)>,
        out: &mut Vec<ReshardOp>,
    ) -> Result<bool, String> {
        let follower = &mut *self.follower;
        let more = follower.translator.step(inputs, out).map_err(|why| why.while_following())?;
        if follower.translator.is_busy() {
            return Ok(more);
        }
        let attempt = follower.attempt;
        match follower.take_note() {
            Err(message) => self.end = Some(Err(message)),
            Ok(has_note) if has_note || !follower.translator.is_done() => {}
            Ok(_) if (self.goal)(&attempt.plan(), attempt.clock.now()) => self.end = Some(Ok(())),
            Ok(_) => follower.turn()?,
        }
        Ok(true)
    }

    fn is_done(&self) -> bool {
        self.end.is_some()
    }

    fn progress(&self) -> OfflineProgress {
        self.follower.translator.progress()
    }
}
