//! A start on the directory of an etcd. It imports the store, translates the rest of the log, waits
//! for the other members, and only then fences etcd.
//!
//! A directory that `etcdutl` has restored holds nothing but the backup, so it needs no flag.

use std::fs::{self, File};
use std::path::PathBuf;

use super::etcd_state::{RaftState, of_store, read_store};
use super::fence::Fence;
use super::folder::MoveFolder;
use super::gauges;
use super::rendezvous::Rendezvous;
use crate::base::log::HardState;
use crate::base::members::Members;
use crate::base::{MemberId, RaftIndex};
use crate::config::{Config, Founder, TakeOver};
use crate::lease::min_ttl_s;
use crate::log;
use crate::migrate::fence::FenceStage;
use crate::migrate::translate::{LogWriter, Translator};
use crate::node::{Boot, Mark, Roster};
use crate::offline::import::{EtcdFile, EtcdLog, EtcdTail, Import};
use crate::offline::shell::etcd_files::{lock, read_log};
use crate::offline::shell::import::{Bytes, fill, memory_of_shard};
use crate::offline::shell::{OfflineEvent, ProgressReporter, run};
use crate::offline::store::{Memory, OfflineWork};
use crate::runtime::process::memory::MemoryGauge;
use crate::runtime::process::notify;
use crate::runtime::serve::ClientPorts;
use crate::runtime::storage::datadir::{DataDir, NewMember, end_move, mark_used, save_mark};
use crate::runtime::storage::{disk, recovery, segments};
use crate::shard::wal::Layout;
use crate::wire::peer::Digests;

const PROGRESS_EVERY_MS: u64 = 5_000;

/// Makes a directory of etcd one of Ringbolt if it may, or finishes that. Leaves others alone.
/// `move_lock` gets the lock of the move's folder.
pub(super) fn take_over(
    config: &Config,
    shards: u16,
    move_lock: &mut Option<File>,
) -> Result<(), String> {
    let (root, fence) = (&config.data_dir, Fence::of(config));
    match fence.stage()? {
        None => return Ok(()),
        Some(FenceStage::Crossed) => return fence.finish(FenceStage::Crossed),
        Some(FenceStage::Fenced) => return finish_fenced(&fence),
        Some(FenceStage::Open) => {}
    }
    let _lock = lock(&fence.bolt_file(), root)?;
    let crossed = import(config, shards).and_then(|checksum| {
        let Some(checksum) = checksum else { return Ok(()) };
        if move_lock.is_none() {
            *move_lock = Some(MoveFolder::of(root).make()?);
        }
        fence.cross(checksum)
    });
    crossed.map_err(|why| {
        if fence.has_decoy() {
            return why;
        }
        drop(fence.discard_new());
        end_move(root);
        format!("cannot take over {}, and etcd's files are unchanged: {why}", root.display())
    })
}

fn finish_fenced(fence: &Fence<'_>) -> Result<(), String> {
    let _lock = lock(&fence.kept_bolt_file(), fence.0.root)?;
    let (folder, [shared, own]) = (fence.log_folder(), fence.kept_folders(&fence.log_folder()));
    match read_log(&[&folder, &shared, &own], u64::MAX) {
        Ok(Some(log)) if fence.has_imported(log.checksum) => fence.finish(FenceStage::Fenced),
        _ => Err(fence.refusal_after_etcd()),
    }
}

/// Makes the new store. Returns the checksum of etcd's log, unless the directory is to stay etcd's.
fn import(config: &Config, shards: u16) -> Result<Option<u32>, String> {
    let fence = Fence::of(config);
    let mut report = |event: OfflineEvent<'_>| {
        if let OfflineEvent::Progress(done, _) = event {
            log!(Info, "importing the store of etcd", "read-bytes" => done.bytes);
            notify::waiting("importing the store of etcd");
        }
    };
    let pace = ProgressReporter::new(PROGRESS_EVERY_MS, &mut report);
    match (read_store(&fence), config.take_over) {
        (Ok((file, log)), _) if log.is_restored(file.facts().consistent_index) => {
            let members = file.members().map_err(of_store)?;
            let takeover =
                Takeover::new(config, (log.cluster, log.member), &members, shards, pace)?;
            fence.rehearse()?;
            takeover.import_restored(file).map(|()| Some(log.checksum))
        }
        (Ok((file, log)), Some(wanted)) => {
            let (state, checksum) = (RaftState::of_stopped(&fence, &file)?, log.checksum);
            let members = state.members(&file, None)?;
            state.refuse_v2_keys()?;
            let takeover =
                Takeover::new(config, (log.cluster, log.member), &members, shards, pace)?;
            takeover.import_served(file, log, &members, wanted).map(|()| Some(checksum))
        }
        (Err(why), Some(_)) => Err(why),
        (read, None) => {
            let why = read.err().unwrap_or_else(|| "an etcd has run on it".to_owned());
            // The start goes on to refuse the directory.
            log!(Warn, "the directory is not one that etcdutl has just restored", "reason" => why);
            Ok(None)
        }
    }
}

/// Tries what has to work from the fence until the member serves.
pub(super) fn rehearse(config: &Config, shards: u16) -> Result<(), String> {
    let shortage = gauges::measure(config, shards, MemoryGauge::own().read()).start_shortage();
    shortage.map_or_else(|| Fence::of(config).rehearse(), Err)
}

/// The work before the fence.
pub(super) struct Takeover<'a> {
    config: &'a Config,
    data_dir: DataDir,
    pace: ProgressReporter<'a>,
    log: Option<NewLog>,
}

/// Our log, as far as it is written.
struct NewLog {
    writer: LogWriter,
    /// The checkpoint that it follows.
    base: RaftIndex,
    written: Option<(RaftIndex, HardState)>,
}

impl<'a> Takeover<'a> {
    /// Makes a new directory with the IDs that etcd has.
    pub(super) fn new(
        config: &'a Config,
        (cluster_id, member_id): (u64, MemberId),
        members: &Members,
        shards: u16,
        pace: ProgressReporter<'a>,
    ) -> Result<Takeover<'a>, String> {
        let own = members.get(member_id);
        let own =
            own.ok_or("its cluster does not have this member: move its data directory aside")?;
        let founders = members.iter().filter(|_| members.len() > 1).map(|(id, member)| Founder {
            id,
            peer_urls: member.peer_urls.clone(),
            name: member.name.clone(),
        });
        let (peer_urls, founders) = (own.peer_urls.clone(), founders.collect());
        let member =
            NewMember { cluster_id, member_id, peer_urls, shards, founders, has_joined: false };
        let fence = Fence::of(config);
        fence.discard_new()?;
        let data_dir = DataDir::make_unsealed(&fence.new_folder(), member)?;
        Ok(Takeover { config, data_dir, pace, log: None })
    }

    pub(super) fn member(&self) -> &NewMember {
        &self.data_dir.identity.member
    }

    pub(super) fn data_dir(&self) -> &DataDir {
        &self.data_dir
    }

    /// The folder of the page files, and their number.
    pub(super) fn page_files(&self) -> (PathBuf, u16) {
        (self.data_dir.shards(), self.member().shards)
    }

    /// Does work on the page files to its end.
    pub(super) fn run<W: OfflineWork>(&mut self, work: W) -> Result<W, String> {
        let (folder, shards) = self.page_files();
        run(work, (None, (&folder, shards)), &mut self.pace)
    }

    fn import_restored(mut self, file: EtcdFile<Bytes>) -> Result<(), String> {
        log!(Info, "taking over a directory that etcdutl has restored", "bytes" => file.bytes());
        let (imported, digest) = fill(&self.data_dir, file, None, &mut self.pace)?;
        // Members that were restored from different backups refuse each other.
        self.data_dir.identity.birth = digest | 1;
        log!(Info, "imported the restored store", "revision" => imported.revision.0,
             "keys" => imported.keys, "took-ms" => self.pace.ns() / 1_000_000);
        self.data_dir.seal()
    }

    fn import_served(
        mut self,
        file: EtcdFile<Bytes>,
        log: EtcdLog,
        members: &Members,
        wanted: TakeOver,
    ) -> Result<(), String> {
        log!(Info, "taking over the directory of an etcd", "bytes" => file.bytes());
        // No port is to fail after the fence.
        let _clients = ClientPorts::bind(self.config)?;
        let rendezvous = Rendezvous::open(self.config, self.member())?;
        let tail = log.tail(file.facts().term).map_err(|why| {
            format!("{why}: start etcd, wait until it answers, and stop it with SIGTERM")
        })?;
        let shards = self.member().shards;
        rehearse(self.config, shards)?;
        let translator = self.import(file, tail, members, memory_of_shard(shards))?;
        let digests = self.seal(translator, members)?;
        // The import has taken space, and time.
        rehearse(self.config, shards)?;
        if self.config.membership.is_forced {
            return Ok(());
        }
        let digests = rendezvous.wait(self.config, members, digests, wanted, None)?;
        self.data_dir.save_digests(&digests)
    }

    /// Writes the page files, and translates what follows them.
    pub(super) fn import(
        &mut self,
        file: EtcdFile<Bytes>,
        tail: EtcdTail,
        members: &Members,
        memory: Memory,
    ) -> Result<Translator, String> {
        let import = Import::new(file, &recovery::whose(&self.data_dir), memory, None);
        let import = self.run(import.map_err(of_store)?.continuing(tail.base, members))?;
        let Config { election_ms, heartbeat_ms, .. } = *self.config;
        let lease_ttl_min_s = min_ttl_s((election_ms / heartbeat_ms) as usize, heartbeat_ms);
        let translator = Translator::new(import, tail, (members, lease_ttl_min_s));
        let translator = self.run(translator.map_err(|why| format!("member/snap/db: {why}"))?)?;
        self.check_quota(&translator).map(|()| translator)
    }

    fn check_quota(&self, translator: &Translator) -> Result<(), String> {
        match translator.quota_bytes().zip(self.config.quota_bytes) {
            Some((bytes, quota)) if bytes >= quota => {
                Err(format!("the store takes {bytes} B here: raise --quota-backend-bytes"))
            }
            _ => Ok(()),
        }
    }

    /// Writes what our log lacks. It begins anew after a new checkpoint.
    pub(super) fn write_log(&mut self, translator: &Translator) -> Result<(), String> {
        let (base, log) = translator.log();
        let mut new = match self.log.take().filter(|new| new.base == base) {
            Some(new) => new,
            None => {
                self.clear_log()?;
                let writer = LogWriter::open(self.layout(), &self.recover()?.recovered);
                NewLog { writer, base, written: None }
            }
        };
        let end = Some((log.last(), log.hard_state));
        if std::mem::replace(&mut new.written, end) != end {
            let folder = self.data_dir.wal();
            let mut carry_out = |op| disk::carry_out(&folder, op).map_err(segments::fault);
            new.writer.write(log, &mut carry_out).map_err(|why| self.of_log(&why))?;
        }
        self.log = Some(new);
        Ok(())
    }

    /// Deletes our log.
    pub(super) fn clear_log(&mut self) -> Result<(), String> {
        self.log = None;
        let mut segments = fs::read_dir(self.data_dir.wal()).map_err(|why| self.of_log(&why))?;
        segments.try_for_each(|it| fs::remove_file(it?.path())).map_err(|why| self.of_log(&why))
    }

    /// Completes the directory, and reads it back as a start does. Returns what members compare.
    pub(super) fn seal(
        &mut self,
        translator: Translator,
        members: &Members,
    ) -> Result<Digests, String> {
        self.check_quota(&translator)?;
        self.write_log(&translator)?;
        let ((base, log), data_dir) = (translator.log(), &self.data_dir);
        mark_used(&data_dir.root).map_err(|why| self.of_log(&why))?;
        let boot = self.recover()?;
        if boot.entries != log.entries || boot.recovered.hard_state != log.hard_state {
            return Err(self.of_log(&"it reads back differently; see to the disk"));
        }
        data_dir.save_digests(&log.digests)?;
        let roster = Roster { members: members.clone().into(), as_of: Some(base), history: 0 };
        save_mark(&data_dir.root, self.member().member_id, &Mark::Roster(roster), 0)?;
        data_dir.seal()?;
        log!(Info, "imported the store and the log of etcd", "store-index" => base.0,
             "last-index" => log.last().0, "took-ms" => self.pace.ns() / 1_000_000);
        Ok(translator.into_log().digests)
    }

    fn layout(&self) -> Layout {
        Layout { segment_bytes: self.config.wal_segment_bytes, ..Layout::new(1, 1) }
    }

    fn recover(&self) -> Result<Boot, String> {
        let data_dir = &self.data_dir;
        recovery::recover(data_dir, data_dir.shards(), &recovery::whose(data_dir), self.layout())
    }

    fn of_log(&self, why: &dyn std::fmt::Display) -> String {
        format!("cannot write the log in {}: {why}", self.data_dir.wal().display())
    }
}
