//! Finds the store that a member starts from: its own, or a copy of another member's.

use std::path::Path;

use crate::config::Config;
use crate::log;
use crate::node::{Boot, Refused};
use crate::runtime::clock::Clock;
use crate::runtime::peers::{CopyEnd, copy_store, peer_setup};
use crate::runtime::process::metrics::PeerMetrics;
use crate::runtime::storage::datadir::{DataDir, mark_damaged};
use crate::runtime::storage::page_files::PageDir;
use crate::runtime::storage::recovery::{refusal, whose};
use crate::runtime::storage::segments::SegmentDir;
use crate::shard::wal::{Layout, LogVerdict};

/// What the member starts from. `None`: it was removed from its cluster.
pub(super) fn open(
    config: &Config,
    data_dir: &mut DataDir,
    metrics: &PeerMetrics,
) -> Result<Option<Boot>, String> {
    let has_store = !data_dir.identity.member.has_joined || data_dir.identity.copied.is_some();
    if config.membership.is_forced && has_store {
        let boot = recover(config, data_dir).map_err(|refused| refusal(data_dir, &refused))?;
        return data_dir.keep_store().map(|()| Some(boot));
    }
    if !data_dir.is_behind() {
        match recover(config, data_dir) {
            Ok(boot) => return Ok(Some(boot)),
            Err(refused) if refused.is_damage() && !data_dir.peers().is_empty() => {
                note_damage(&data_dir.root, &refusal(data_dir, &refused))?;
            }
            Err(refused) => return Err(refusal(data_dir, &refused)),
        }
    }
    let (log, files) = (SegmentDir::new(data_dir.wal()), PageDir::new(data_dir.shards()));
    let log = match Boot::recover_log(&log, &files, &whose(data_dir)) {
        Err(refused) if !refused.is_damage() => return Err(refusal(data_dir, &refused)),
        log => log.ok(),
    };
    let setup = peer_setup(config, data_dir, metrics)?;
    if copy_store(&setup, data_dir, log.as_ref())? == CopyEnd::Removed {
        return Ok(None);
    }
    recover(config, data_dir).map(Some).map_err(|refused| refusal(data_dir, &refused))
}

/// Logs damage, and notes that the member has to copy a store.
pub(super) fn note_damage(root: &Path, why: &str) -> Result<(), String> {
    log!(Error, "the store is damaged; this member replaces it by a copy of another member's",
        "error" => why);
    mark_damaged(root, Clock::unix_ms() / 1_000)
}

/// Reads the page files' superblocks and the log, and says what it found.
fn recover(config: &Config, data_dir: &DataDir) -> Result<Boot, Refused> {
    let layout = Layout {
        lanes: data_dir.identity.member.shards,
        depth: config.wal_depth,
        segment_bytes: config.wal_segment_bytes,
    };
    let (log, files) = (SegmentDir::new(data_dir.wal()), PageDir::new(data_dir.shards()));
    let boot = Boot::recover(&log, &files, &whose(data_dir), layout)?;
    match &boot.recovered.verdict {
        LogVerdict::Clean => log!(Info, "the log is intact", "entries" => boot.entries.len()),
        torn => log!(
            Warn,
            "the end of the log was torn by a crash and is discarded: nothing of it was \
             acknowledged",
            "verdict" => format!("{torn:?}"),
            "entries" => boot.entries.len()
        ),
    }
    Ok(Boot { is_lost: data_dir.is_lost(), ..boot })
}
