//! A start on the directory of an etcd. It imports the store, translates the rest of the log, waits
//! for the other members, and only then fences etcd.
//!
//! A directory that `etcdutl` has restored holds nothing but the backup, so it needs no flag.

use std::fs;
use std::path::PathBuf;

use super::etcd_files::{lock, read_log, read_snap, read_store};
use super::import::{Bytes, fill, memory_of_shard};
use super::{OfflineEvent, ProgressReporter, run};
use crate::base::log::HardState;
use crate::base::members::Members;
use crate::base::{MemberId, RaftIndex};
use crate::config::{Config, Founder, TakeOver};
use crate::lease::min_ttl_s;
use crate::log;
use crate::node::import::{
    EtcdFile, EtcdLog, EtcdTail, Import, ImportError, LogWriter, Translator,
};
use crate::node::offline::{Memory, OfflineWork};
use crate::node::{Boot, Mark, Roster};
use crate::runtime::peers::Rendezvous;
use crate::runtime::process::notify;
use crate::runtime::serve::ClientPorts;
use crate::runtime::storage::datadir::{
    DataDir, DataLocation, Fence, FenceStage, NewMember, mark_used, save_mark,
};
use crate::runtime::storage::{disk, recovery, segments};
use crate::shard::wal::Layout;
use crate::wire::peer::Digests;

const PROGRESS_EVERY_MS: u64 = 5_000;

/// Makes a directory of etcd one of Ringbolt if it may, or finishes that. Leaves others alone.
///
/// # Errors
/// A sentence.
pub fn take_over(config: &Config, shards: u16) -> Result<(), String> {
    let root = &config.data_dir;
    let fence = Fence::new(DataLocation { root, wal_dir: config.wal_dir.as_deref() });
    let Some(stage) = fence.stage()? else { return Ok(()) };
    if stage == FenceStage::Crossed {
        return fence.finish();
    }
    let _lock = lock(&fence.bolt_file(stage), root)?;
    if stage == FenceStage::Fenced {
        return match read_log(&[&fence.log_folder(), &fence.log_before()], u64::MAX) {
            Ok(Some(log)) if fence.has_imported(log.checksum) => fence.finish(),
            _ => Err(fence.refusal_after_etcd()),
        };
    }
    let mut told = |event: OfflineEvent<'_>| {
        if let OfflineEvent::Progress(done, _) = event {
            log!(Info, "importing the store of etcd", "read-bytes" => done.bytes);
            notify::waiting("importing the store of etcd");
        }
    };
    let pace = ProgressReporter::new(PROGRESS_EVERY_MS, &mut told);
    let begin = |log: &EtcdLog, members: &Members| {
        Takeover::new(config, &fence, (log.cluster, log.member), (members, shards), pace)
    };
    let imported = match (read_store(&fence), config.take_over) {
        (Ok((file, log)), _) if log.is_restored(file.facts().consistent_index) => {
            let takeover = file.members().map_err(of_store).and_then(|it| begin(&log, &it));
            takeover.and_then(|it| it.import_restored(file)).map(|()| log.checksum)
        }
        (Ok((file, log)), Some(wanted)) => {
            let checksum = log.checksum;
            Takeover::members(&fence, &file).and_then(|members| {
                begin(&log, &members)?.import_served((file, log), &members, wanted)?;
                Ok(checksum)
            })
        }
        (Err(why), Some(_)) => Err(why),
        (read, None) => {
            let why = read.err().unwrap_or_else(|| "an etcd has run on it".to_owned());
            // The start goes on to refuse the directory.
            log!(Warn, "the directory is not one that etcdutl has just restored", "reason" => why);
            return Ok(());
        }
    };
    let checksum = imported.map_err(|why| {
        drop(fence.discard_new());
        format!("cannot take over {}, and etcd's files are unchanged: {why}", root.display())
    })?;
    cross(&fence, checksum)
}

/// Fences etcd, whose log has this checksum, and puts our store in its place.
pub(in crate::runtime) fn cross(fence: &Fence<'_>, checksum: u32) -> Result<(), String> {
    fence.stop_etcd(checksum)?;
    log!(Info, "fenced etcd; moving its files away");
    fence.finish()?;
    log!(Info, "took over from etcd, which cannot start on this directory any more");
    Ok(())
}

/// The work before the fence.
pub(in crate::runtime) struct Takeover<'a> {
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
    /// The members of a store, unless Ringbolt cannot go on with it.
    pub(in crate::runtime) fn members(
        fence: &Fence<'_>,
        file: &EtcdFile<Bytes>,
    ) -> Result<Members, String> {
        let members = file.members().map_err(of_store)?;
        let snap = read_snap(&fence.snapshot_folder())?;
        file.obstacle(&members, &snap).map_err(of_store)?.map_or(Ok(()), Err)?;
        Ok(members)
    }

    /// Makes a new directory with the IDs that etcd has.
    pub(in crate::runtime) fn new(
        config: &'a Config,
        fence: &Fence<'_>,
        (cluster_id, member_id): (u64, MemberId),
        (members, shards): (&Members, u16),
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
        let data_dir = DataDir::make_unsealed(&fence.discard_new()?, member)?;
        Ok(Takeover { config, data_dir, pace, log: None })
    }

    pub(in crate::runtime) fn member(&self) -> &NewMember {
        &self.data_dir.identity.member
    }

    /// The folder of the page files, and their number.
    pub(in crate::runtime) fn page_files(&self) -> (PathBuf, u16) {
        (self.data_dir.shards(), self.member().shards)
    }

    /// Does work on the page files to its end.
    pub(in crate::runtime) fn run<W: OfflineWork>(&mut self, work: W) -> Result<W, String> {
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
        (file, log): (EtcdFile<Bytes>, EtcdLog),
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
        let memory = memory_of_shard(self.member().shards);
        let translator = self.import(file, tail, (members, memory))?;
        let digests = self.seal(translator, members)?;
        match self.config.membership.is_forced {
            true => Ok(()),
            false => rendezvous.wait(self.config, (members, digests), (wanted, None)),
        }
    }

    /// Writes the page files, and translates what follows them.
    pub(in crate::runtime) fn import(
        &mut self,
        file: EtcdFile<Bytes>,
        tail: EtcdTail,
        (members, memory): (&Members, Memory),
    ) -> Result<Translator, String> {
        let import = Import::new(file, &recovery::whose(&self.data_dir), memory, None);
        let import = self.run(import.map_err(of_store)?.continuing(tail.base, members))?;
        let Config { election_ms, heartbeat_ms, .. } = *self.config;
        let lease_ttl_min_s = min_ttl_s((election_ms / heartbeat_ms) as usize, heartbeat_ms);
        let translator = Translator::new(import, tail, (members, lease_ttl_min_s));
        let translator = self.run(translator.map_err(of_store)?)?;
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
    pub(in crate::runtime) fn write_log(&mut self, translator: &Translator) -> Result<(), String> {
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
    pub(in crate::runtime) fn clear_log(&mut self) -> Result<(), String> {
        self.log = None;
        let mut segments = fs::read_dir(self.data_dir.wal()).map_err(|why| self.of_log(&why))?;
        segments.try_for_each(|it| fs::remove_file(it?.path())).map_err(|why| self.of_log(&why))
    }

    /// Completes the directory, and reads it back as a start does. Returns what members compare.
    pub(in crate::runtime) fn seal(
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

fn of_store(why: ImportError) -> String {
    format!("member/snap/db: {why}")
}
