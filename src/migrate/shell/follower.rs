//! The translator's work on the store: it imports a snapshot of the local etcd, follows its log,
//! and takes over at the switch.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use super::etcd_state::RaftState;
use super::fence::Fence;
use super::local_etcd::LocalEtcd;
use super::log_files::LogReader;
use super::rendezvous::Rendezvous;
use super::takeover::Takeover;
use super::translator::{TranslatorShell, spawn, stop_etcd};
use crate::base::members::Members;
use crate::base::memory::MemoryBudget;
use crate::base::{LeaseId, RaftIndex, Revision, Tick};
use crate::bolt::read::BoltSource;
use crate::client::ClientError;
use crate::config::TakeOver;
use crate::log;
use crate::migrate::attempt::{AttemptInput, StoreWork};
use crate::migrate::comparison::EtcdContents;
use crate::migrate::note::MoveStage;
use crate::migrate::translate::{Translator, note_of};
use crate::node::Input;
use crate::offline::import::{EtcdFile, EtcdLog, LogFileState};
use crate::offline::shell::etcd_files::{lock, read_bolt, read_running_bolt};
use crate::offline::shell::import::Bytes;
use crate::offline::shell::{self as offline, OfflineEvent, ProgressReporter};
use crate::offline::store::{Memory, OfflineProgress, OfflineWork};
use crate::runtime::clock::pause;
use crate::runtime::process::memory::MemoryGauge;
use crate::runtime::storage::file::let_go;
use crate::shard::mvcc::hash::HashOf;
use crate::shard::reshard::{ReshardOp, Side};
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;

/// The snapshot shares its disk with etcd's log, so it comes no faster than this.
const SNAPSHOT_BYTES_PER_S: u64 = 200 << 20;
/// Time for etcd to hash its store, or to send the next piece of it.
const LONG_CALL_TIME: Duration = Duration::from_secs(600);
/// Time between two looks at a log that has nothing new.
const READ_EVERY_MS: u64 = 10;
/// Time between two writes of our log. Each takes two syncs on etcd's disk.
const WRITE_EVERY_MS: u64 = 50;
/// Bytes of our log after the last checkpoint. The start reads them, so more end the preparation.
const LOG_BYTES_MAX: u64 = 256 << 20;
/// Time for the other members to be ready, once etcd has stopped.
const SWITCH_PATIENCE_MS: u64 = 3_000;
/// Pages in memory, for all shards together.
const CACHE_BYTES_MAX: u64 = 128 << 20;

/// Returns after the fence.
pub(super) fn run(
    shell: &'static TranslatorShell,
    orders: Receiver<StoreWork>,
) -> Result<(), String> {
    assert_eq!(orders.recv(), Ok(StoreWork::Import), "the import comes first");
    let (config, fence) = (&shell.config, Fence::of(&shell.config));
    let mut etcd = shell.connect()?;
    // What would be refused after the snapshot must not cost etcd one in each attempt.
    read_members(&fence, &etcd, &read_running_bolt(&fence.bolt_file())?)?;
    etcd.0.allow(LONG_CALL_TIME);
    let (file, snapshot) = save_snapshot(shell, &etcd)?;
    let members = read_members(&fence, &etcd, &file)?;
    drop(etcd);
    shell.feed(AttemptInput::Members(members.clone()));

    let (base, term) = (file.facts().consistent_index, file.facts().term);
    let mut reader = shell.files.reader(EtcdLog::new(base))?;
    let tail = reader.log.follow(term).map_err(of_log)?;
    log!(Info, "importing the snapshot of etcd", "bytes" => file.bytes());
    let mut report = |event: OfflineEvent<'_>| {
        if let OfflineEvent::Progress(OfflineProgress { bytes, bytes_total: Some(all) }, _) = event
        {
            shell.feed(AttemptInput::Importing(MoveStage::Importing(percent(bytes, all))));
        }
    };
    let pace = ProgressReporter::new(200, &mut report);
    let mut takeover = Takeover::new(config, shell.ids, &members, shell.shards, pace)?;
    let mut translator = takeover.import(file, tail, &members, memory_of_shard(shell.shards))?;
    let_go(snapshot);
    translator.follow();
    log!(Info, "following the log of etcd", "store-index" => base);
    shell.feed(AttemptInput::Imported);

    let (folder, shards) = takeover.page_files();
    let follower = Follower {
        shell,
        orders,
        takeover,
        translator,
        reader,
        read_at: Tick(0),
        write_at: Tick(0),
        comparison: None,
        prepared: None,
        is_switching: false,
    };
    let mut ignore = |_: OfflineEvent<'_>| {};
    let mut pace = ProgressReporter::new(u64::MAX, &mut ignore);
    offline::run(follower, (None, (&folder, shards)), &mut pace)?.switch(&members)
}

/// A change of members after the last entry of `file` ends the attempt when it is translated.
fn read_members(
    fence: &Fence<'_>,
    etcd: &LocalEtcd,
    file: &EtcdFile<impl BoltSource>,
) -> Result<Members, String> {
    let (state, listed) = (RaftState::of_running(fence, file)?, etcd.members()?);
    state.refuse_v2_keys()?;
    state.members(file, Some(listed))
}

/// etcd needs its memory still, so the translator plans with a part of what is free.
fn memory_of_shard(shards: u16) -> Memory {
    let (free, shards) = (MemoryGauge::own().read().free_bytes, u64::from(shards));
    let memtable_bytes = MemoryBudget::new(free).memtable_bytes() / shards;
    Memory { cache_bytes: (CACHE_BYTES_MAX.min(free / 8) / shards) as usize, memtable_bytes }
}

/// Returns the snapshot, and a handle with which its space is freed. It has no name any more.
fn save_snapshot(
    shell: &'static TranslatorShell,
    etcd: &LocalEtcd,
) -> Result<(EtcdFile<Bytes>, File), String> {
    let (path, begun) = (shell.folder.snapshot(), shell.clock.now());
    let progress = |bytes: u64, left: u64| {
        let stage = MoveStage::Saving(percent(bytes, bytes.saturating_add(left)));
        shell.feed(AttemptInput::Importing(stage));
        let due = begun.plus_ms(bytes.saturating_mul(1_000) / SNAPSHOT_BYTES_PER_S);
        pause(Duration::from_nanos(due.0.saturating_sub(shell.clock.now().0)));
    };
    let saved = etcd.0.save_snapshot(&path.to_string_lossy(), true, progress);
    saved.map_err(|why| format!("cannot save a snapshot of etcd: {why}"))?;
    let (file, handle) = (read_bolt(&path)?, File::options().write(true).open(&path));
    let handle = handle.and_then(|handle| fs::remove_file(&path).map(|()| handle));
    Ok((file, handle.map_err(|why| format!("{}: {why}", path.display()))?))
}

/// Asks etcd for its side of a comparison.
fn contents_of(etcd: &mut LocalEtcd, of: HashOf) -> Result<EtcdContents, ClientError> {
    etcd.0.allow(LONG_CALL_TIME);
    // After this read etcd has applied all that is translated.
    let read = pb::RangeRequest { key: "move".into(), count_only: true, ..Default::default() };
    etcd.0.ask::<pb::RangeResponse>(path::RANGE, &read)?;
    // Some releases refuse to hash at the compact revision, unless it is the newest.
    let revision = if of.revision == of.compact { 0 } else { of.revision.0 };
    let hashed: pb::HashKvResponse = etcd.0.ask(path::HASH_KV, &pb::HashKvRequest { revision })?;
    let newest = Revision(hashed.header.map_or(0, |header| header.revision));
    let listed: pb::LeaseLeasesResponse =
        etcd.0.ask(path::LEASE_LEASES, &pb::LeaseLeasesRequest {})?;
    Ok(EtcdContents {
        hash: hashed.hash,
        revision: if revision == 0 { newest } else { of.revision },
        compact: Revision(hashed.compact_revision),
        leases: listed.leases.iter().map(|lease| LeaseId(lease.id)).collect(),
        listed_at: RaftIndex(etcd.status()?.raft_index),
    })
}

fn percent(part: u64, whole: u64) -> u8 {
    u8::try_from(part.saturating_mul(100) / whole.max(1)).unwrap_or(100)
}

fn of_log(why: &str) -> String {
    format!("cannot follow etcd: {why}")
}

/// etcd's side of a comparison: on its way, or there. `None` within: etcd has not answered.
enum EtcdSide {
    Asked(Receiver<Option<EtcdContents>>),
    Answered(Option<EtcdContents>),
}

/// The work after the import.
struct Follower<'a> {
    shell: &'static TranslatorShell,
    orders: Receiver<StoreWork>,
    takeover: Takeover<'a>,
    translator: Translator,
    reader: LogReader,
    /// When etcd's log is read next, and ours written.
    read_at: Tick,
    write_at: Tick,
    comparison: Option<EtcdSide>,
    /// The index and the digest of the last checkpoint, while the members prepare.
    prepared: Option<(RaftIndex, u64)>,
    is_switching: bool,
}

impl Follower<'_> {
    fn obey(&mut self, work: StoreWork) -> Result<(), String> {
        match work {
            StoreWork::Import => unreachable!("there is one import"),
            StoreWork::Compare => {
                let (shell, of) = (self.shell, self.translator.begin_comparison());
                let (answer, answered) = channel();
                self.comparison = Some(EtcdSide::Asked(answered));
                spawn(move || {
                    let ask = |mut etcd| contents_of(&mut etcd, of).map_err(|why| why.text);
                    let contents = shell.connect().and_then(ask).inspect_err(|why| {
                        log!(Warn, "cannot compare with etcd yet", "error" => why.as_str());
                    });
                    // After the switch no answer is wanted.
                    let _ = answer.send(contents.ok());
                });
            }
            StoreWork::Prepare => {
                let (at, digest) = self.translator.prepare();
                log!(Info, "preparing the switch", "index" => at.0);
                self.prepared = Some((at, digest));
            }
            StoreWork::Resume => {
                log!(Info, "the switch is called off, and etcd serves on");
                self.prepared = None;
                self.translator.follow();
                self.takeover.clear_log()?;
            }
            StoreWork::Switch => self.is_switching = true,
        }
        Ok(())
    }

    fn end_comparison(&mut self) {
        if let Some(EtcdSide::Asked(answered)) = &self.comparison
            && let Ok(contents) = answered.try_recv()
        {
            self.comparison = Some(EtcdSide::Answered(contents));
        }
        if let Some(EtcdSide::Answered(contents)) = &self.comparison
            && let Some(result) = self.translator.end_comparison(contents.as_ref())
        {
            self.comparison = None;
            self.shell.feed(AttemptInput::Compared(result));
        }
    }

    /// When all is translated: writes our log, and reads on in etcd's.
    fn turn(&mut self, now: Tick) -> Result<(), String> {
        let shell = self.shell;
        self.end_comparison();
        let is_due = now >= self.write_at && self.translator.is_prepared();
        if let Some((at, digest)) = self.prepared.filter(|_| is_due) {
            self.takeover.write_log(&self.translator)?;
            self.write_at = now.plus_ms(WRITE_EVERY_MS);
            shell.feed(AttemptInput::Prepared { at, digest });
        }
        if self.prepared.is_some() && self.translator.bytes_since_checkpoint() > LOG_BYTES_MAX {
            shell.feed(AttemptInput::LogFull);
        }
        let has_more = shell.files.read(&mut self.reader, LogFileState::Growing)?;
        let (entries, hard_state) = self.reader.log.take_committed().map_err(of_log)?;
        self.translator.push(entries, hard_state);
        if self.prepared.is_some() {
            let notes = self.reader.log.uncommitted().iter().filter_map(note_of);
            notes.for_each(|note| shell.feed(AttemptInput::NoteUncommitted(note)));
        }
        if !has_more {
            shell.feed(AttemptInput::CaughtUp);
            self.translator.use_spare_time();
            self.read_at = shell.clock.now().plus_ms(READ_EVERY_MS);
        }
        Ok(())
    }

    /// Has etcd killed, and takes over with the rest of its log.
    fn switch(mut self, members: &Members) -> Result<(), String> {
        let TranslatorShell { config, clock, files, .. } = self.shell;
        log!(Info, "switching from etcd to Ringbolt");
        stop_etcd()?;
        let (begun, fence) = (clock.now(), Fence::of(config));
        let _lock = lock(&fence.bolt_file(), &config.data_dir)?;
        let rendezvous = Rendezvous::open(config, self.takeover.member())?;
        let applied = read_bolt(&fence.bolt_file())?.facts().consistent_index;
        files.open_new()?;
        while files.read(&mut self.reader, LogFileState::Last)? {}
        let checksum = self.reader.log.checksum;
        let rest = self.reader.log.rest(applied).map_err(of_log)?;
        self.translator.end(rest).map_err(|why| why.while_following())?;
        let translator = self.takeover.run(self.translator)?;
        let digests = self.takeover.seal(translator, members)?;
        log!(Info, "translated the last entries of etcd; waiting for the other members",
             "took-ms" => clock.now().since(begun) / 1_000_000);
        let patience_ms = Some(SWITCH_PATIENCE_MS);
        let digests = rendezvous.wait(config, members, digests, TakeOver::All, patience_ms)?;
        self.takeover.data_dir().save_digests(&digests)?;
        fence.cross(checksum)
    }
}

impl OfflineWork for Follower<'_> {
    type Failed = String;

    fn step(
        &mut self,
        inputs: &mut VecDeque<(Side, Input)>,
        out: &mut Vec<ReshardOp>,
    ) -> Result<bool, String> {
        let mut more = self.translator.step(inputs, out).map_err(|why| why.while_following())?;
        if let Some(request) = self.translator.take_doubt() {
            log!(Warn, "comparing with etcd again", "reason" => request.as_str());
            self.shell.feed(AttemptInput::Assumed(request));
        }
        if let Some(((at, revision), note)) = self.translator.take_note() {
            self.shell.feed(AttemptInput::NoteTranslated { at, revision, note });
            more = true;
        }
        while let Ok(work) = self.orders.try_recv() {
            self.obey(work)?;
            more = true;
        }
        if !self.translator.is_drained() || self.is_switching {
            return Ok(more);
        }
        let now = self.shell.clock.now();
        if now >= self.read_at {
            return self.turn(now).map(|()| true);
        }
        if more || self.translator.has_operations() {
            return Ok(more);
        }
        pause(Duration::from_nanos(self.read_at.since(now)));
        Ok(true)
    }

    fn is_done(&self) -> bool {
        self.is_switching && self.translator.is_done()
    }

    fn progress(&self) -> OfflineProgress {
        self.translator.progress()
    }
}
