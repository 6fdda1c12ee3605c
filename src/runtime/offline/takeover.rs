//! A start on the directory of an etcd. It imports the store, translates the rest of the log, waits
//! for the other members, and only then fences etcd.
//!
//! A directory that `etcdutl` has restored holds nothing but the backup, so it needs no flag.

use super::etcd_files::{lock, read_log, read_snap, read_store};
use super::import::{Bytes, fill, memory_of_shard};
use super::{OfflineEvent, ProgressReporter, run};
use crate::base::members::Members;
use crate::config::{Config, Founder, TakeOver};
use crate::lease::min_ttl_s;
use crate::log;
use crate::node::import::{
    EtcdFile, EtcdLog, EtcdTail, Import, ImportError, TranslatedLog, Translator,
};
use crate::node::{Mark, Roster};
use crate::runtime::peers::Rendezvous;
use crate::runtime::process::notify;
use crate::runtime::storage::datadir::{
    DataDir, DataLocation, Fence, FenceStage, NewMember, mark_used, save_mark,
};
use crate::runtime::storage::{disk, recovery, segments};
use crate::shard::wal::Layout;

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
    let mut takeover = Takeover { config, fence: &fence, shards, pace };
    let imported = match (read_store(&fence), config.take_over) {
        (Ok((file, log)), _) if log.is_restored(file.facts().consistent_index) => {
            takeover.import_restored(file, &log).map(|()| log.checksum)
        }
        (Ok((file, log)), Some(wanted)) => {
            let checksum = log.checksum;
            takeover.import_served(file, log, wanted).map(|()| checksum)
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
    fence.stop_etcd(checksum)?;
    fence.finish()?;
    log!(Info, "took over from etcd, which cannot start on this directory any more");
    Ok(())
}

/// The work before the fence.
struct Takeover<'a> {
    config: &'a Config,
    fence: &'a Fence<'a>,
    shards: u16,
    pace: ProgressReporter<'a>,
}

impl Takeover<'_> {
    fn import_restored(&mut self, file: EtcdFile<Bytes>, log: &EtcdLog) -> Result<(), String> {
        log!(Info, "taking over a directory that etcdutl has restored", "bytes" => file.bytes());
        let mut data_dir = self.make(log, &file.members().map_err(of_store)?)?;
        let (imported, digest) = fill(&data_dir, file, None, &mut self.pace)?;
        // Members that were restored from different backups refuse each other.
        data_dir.identity.birth = digest | 1;
        log!(Info, "imported the restored store", "revision" => imported.revision.0,
             "keys" => imported.keys, "took-ms" => self.pace.ns() / 1_000_000);
        data_dir.seal()
    }

    fn import_served(
        &mut self,
        file: EtcdFile<Bytes>,
        log: EtcdLog,
        wanted: TakeOver,
    ) -> Result<(), String> {
        log!(Info, "taking over the directory of an etcd", "bytes" => file.bytes());
        let members = file.members().map_err(of_store)?;
        let snap = read_snap(&self.fence.snapshot_folder())?;
        file.obstacle(&members, &snap).map_err(of_store)?.map_or(Ok(()), Err)?;
        let data_dir = self.make(&log, &members)?;
        let rendezvous = Rendezvous::open(self.config, &data_dir.identity.member)?;
        let tail = log.tail(file.facts().term).map_err(|why| {
            format!("{why}: start etcd, wait until it answers, and stop it with SIGTERM")
        })?;
        let (base, own) = (tail.base.0, data_dir.identity.member.member_id);
        let translated = self.translate(&data_dir, file, tail, &members)?;
        self.write_log(&data_dir, &translated)?;
        data_dir.save_digests(&translated.digests)?;
        let roster = Roster { members: members.clone().into(), as_of: Some(base), history: 0 };
        save_mark(&data_dir.root, own, &Mark::Roster(roster), 0)?;
        data_dir.seal()?;
        log!(Info, "imported the store and the log of etcd", "store-index" => base.0,
             "last-index" => translated.last().0, "took-ms" => self.pace.ns() / 1_000_000);
        match self.config.membership.is_forced {
            true => Ok(()),
            false => rendezvous.wait(self.config, &members, translated.digests, wanted),
        }
    }

    /// A new directory with the identity that etcd had.
    fn make(&self, log: &EtcdLog, members: &Members) -> Result<DataDir, String> {
        let own = members.get(log.member);
        let own =
            own.ok_or("its cluster does not have this member: start with an empty directory")?;
        let founders = members.iter().filter(|_| members.len() > 1).map(|(id, member)| Founder {
            id,
            peer_urls: member.peer_urls.clone(),
            name: member.name.clone(),
        });
        let member = NewMember {
            cluster_id: log.cluster,
            member_id: log.member,
            peer_urls: own.peer_urls.clone(),
            shards: self.shards,
            founders: founders.collect(),
            has_joined: false,
        };
        DataDir::make_unsealed(&self.fence.discard_new()?, member)
    }

    /// Writes the page files, and returns what follows them.
    fn translate(
        &mut self,
        data_dir: &DataDir,
        file: EtcdFile<Bytes>,
        tail: EtcdTail,
        members: &Members,
    ) -> Result<TranslatedLog, String> {
        let (whose, folder) = (recovery::whose(data_dir), data_dir.shards());
        let folders = (None, (folder.as_path(), self.shards));
        let import = Import::new(file, &whose, memory_of_shard(self.shards), None);
        let import = import.map_err(of_store)?.continuing(tail.base, members);
        let import = run(import, folders, &mut self.pace)?;
        let Config { election_ms, heartbeat_ms, quota_bytes, .. } = *self.config;
        let lease_ttl_min_s = min_ttl_s((election_ms / heartbeat_ms) as usize, heartbeat_ms);
        let translator = Translator::new(import, tail, (members, lease_ttl_min_s));
        let translator = run(translator.map_err(of_store)?, folders, &mut self.pace)?;
        match translator.quota_bytes().zip(quota_bytes) {
            Some((bytes, quota)) if bytes >= quota => {
                Err(format!("the store takes {bytes} B here: raise --quota-backend-bytes"))
            }
            _ => Ok(translator.into_log()),
        }
    }

    /// Writes the log, and reads all back as a start does.
    fn write_log(&self, data_dir: &DataDir, log: &TranslatedLog) -> Result<(), String> {
        let layout = Layout { lanes: 1, depth: 1, segment_bytes: self.config.wal_segment_bytes };
        let recover =
            || recovery::recover(data_dir, data_dir.shards(), &recovery::whose(data_dir), layout);
        let folder = data_dir.wal();
        let failed = |why: String| format!("cannot write the log in {}: {why}", folder.display());
        let mut carry_out = |op| disk::carry_out(&folder, op).map_err(segments::fault);
        let written = log.write((layout, &recover()?.recovered), &mut carry_out);
        written.map_err(|why| failed(why.to_string()))?;
        mark_used(&data_dir.root).map_err(|why| failed(why.to_string()))?;
        let boot = recover()?;
        if boot.entries != log.entries || boot.recovered.hard_state != log.hard_state {
            return Err(failed("it reads back differently; see to the disk".to_owned()));
        }
        Ok(())
    }
}

fn of_store(why: ImportError) -> String {
    format!("member/snap/db: {why}")
}
