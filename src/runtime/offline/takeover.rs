//! A start on a directory that etcd's `etcdutl` has restored. It holds nothing but the backup, so
//! the server takes it over without a flag. A directory on which an etcd has served is left alone.

use std::fs::{File, TryLockError};
use std::path::Path;

use super::import::{Bytes, fill, open, read_log};
use super::{OfflineEvent, ProgressReporter};
use crate::log;
use crate::node::import::{EtcdFile, EtcdLog};
use crate::runtime::storage::datadir::{DataDir, DataLocation, Fence, FenceStage, NewMember};

const PROGRESS_EVERY_MS: u64 = 5_000;

/// Makes a restored directory one of Ringbolt, or finishes that. Does nothing to any other.
///
/// # Errors
/// A sentence.
pub fn take_over_restored(location: DataLocation<'_>, shards: u16) -> Result<(), String> {
    let fence = Fence::new(location);
    let Some(stage) = fence.stage()? else { return Ok(()) };
    if stage == FenceStage::Crossed {
        return fence.finish();
    }
    let path = fence.bolt_file(stage);
    let (file, len) = open(&path)?;
    let _lock = lock(&file, &path, location.root)?;
    let wrong = |why: String| format!("{}: {why}; nothing was changed", path.display());
    let log = match read_log(&fence.log_folder()) {
        Ok(None) if stage == FenceStage::Fenced => read_log(&fence.log_before()),
        log => log,
    };
    match (stage, log, EtcdFile::open(Bytes(file), len)) {
        (_, Ok(Some(log)), Ok(file)) if log.is_restored(file.facts().consistent_index) => {
            if stage == FenceStage::Open {
                let member = member_of(&log, &file, shards).map_err(wrong)?;
                import(&fence, member, file).map_err(wrong)?;
                fence.stop_etcd()?;
            }
            fence.finish()
        }
        (FenceStage::Fenced, ..) => Err(fence.refusal_after_etcd()),
        (_, log, file) => {
            let why = match (log, file) {
                (Err(why), _) => why,
                (_, Err(why)) => format!("{}: {why}", path.display()),
                (Ok(None), _) => format!("{} holds no log", fence.log_folder().display()),
                _ => "an etcd has run on it".to_owned(),
            };
            // The start goes on to refuse the directory.
            log!(Warn, "the directory is not one that etcdutl has just restored", "reason" => why);
            Ok(())
        }
    }
}

/// Takes the lock that an etcd holds while it runs, for as long as the result lives.
fn lock(file: &File, path: &Path, root: &Path) -> Result<File, String> {
    let failed = |why: std::io::Error| format!("cannot lock {}: {why}", path.display());
    match file.try_lock() {
        Ok(()) => file.try_clone().map_err(failed),
        Err(TryLockError::Error(why)) => Err(failed(why)),
        Err(TryLockError::WouldBlock) => Err(format!(
            "{} is the data directory of an etcd, and a process uses it: stop that first; nothing \
             in it was touched",
            root.display()
        )),
    }
}

/// The identity that the restore has given this member.
fn member_of(log: &EtcdLog, file: &EtcdFile<Bytes>, shards: u16) -> Result<NewMember, String> {
    let founders = file.founders().map_err(|why| why.to_string())?;
    let own = founders.iter().find(|founder| founder.id == log.member);
    let own = own.ok_or("it does not name the member whose log lies beside it: restore again")?;
    Ok(NewMember {
        cluster_id: log.cluster,
        member_id: log.member,
        peer_urls: own.peer_urls.clone(),
        shards,
        founders: if founders.len() > 1 { founders } else { Vec::new() },
        has_joined: false,
    })
}

fn import(fence: &Fence<'_>, member: NewMember, file: EtcdFile<Bytes>) -> Result<(), String> {
    log!(Info, "taking over a directory that etcdutl has restored", "bytes" => file.bytes());
    let mut told = |event: OfflineEvent<'_>| {
        if let OfflineEvent::Progress(done, _) = event {
            log!(Info, "importing the restored store", "read-bytes" => done.bytes);
        }
    };
    let mut pace = ProgressReporter::new(PROGRESS_EVERY_MS, &mut told);
    let made = DataDir::make_unsealed(&fence.discard_new()?, member).and_then(|mut data_dir| {
        let (imported, digest) = fill(&data_dir, file, None, &mut pace)?;
        // Members that were restored from different backups refuse each other.
        data_dir.identity.birth = digest | 1;
        data_dir.seal().map(|()| imported)
    });
    let imported = made.inspect_err(|_| drop(fence.discard_new()))?;
    log!(Info, "imported the restored store", "revision" => imported.revision.0,
         "keys" => imported.keys, "took-ms" => pace.ns() / 1_000_000);
    Ok(())
}
