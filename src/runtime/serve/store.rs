//! Carries out the plan of a start, until the member can boot.

use crate::config::Config;
use crate::log;
use crate::node::{
    Boot, Disks, Mark, Marks, Refused, StartupPlan, StoreCopy, StoreState, startup_plan,
};
use crate::runtime::clock::Clock;
use crate::runtime::storage::datadir::{DataDir, save_mark, set_aside_folders};
use crate::runtime::storage::page_files::PageDir;
use crate::runtime::storage::recovery::{refusal, whose};
use crate::runtime::storage::segments::SegmentDir;
use crate::shard::wal::{Layout, LogVerdict};

/// What the member starts from. `is_restarted`: the process has restarted in place.
pub(super) fn open(
    config: &Config,
    data_dir: &mut DataDir,
    is_restarted: bool,
) -> Result<Boot, String> {
    // Another release may have changed the files of a copy while this one did not run.
    let mut copy = data_dir.take_switch()?.filter(|_| is_restarted);
    let own = data_dir.identity.member.member_id;
    if config.membership.is_forced {
        // The operator has chosen this member's data.
        save_mark(&data_dir.root, own, &Mark::Suspicion(None), 0)?;
    }
    loop {
        let (now_s, finished) = (Clock::unix_ms() / 1_000, copy.take());
        let marks = Marks { is_restarted, copy: finished.clone(), ..data_dir.marks(now_s) };
        let is_repair = match plan(config, data_dir, marks)? {
            StartupPlan::Boot(boot) => {
                describe(data_dir, &boot);
                log_set_aside(data_dir);
                if boot.store == StoreState::Whole {
                    data_dir.clear_damage()?;
                }
                data_dir.claim_log();
                return Ok(*boot);
            }
            StartupPlan::Switch { superblocks, is_repair, keeps_own, digests } => {
                let is_kept = data_dir.adopt_copy(&superblocks, &digests, keeps_own)?;
                if keeps_own {
                    log_unproven(is_kept);
                }
                finished.iter().for_each(log_switch);
                is_repair
            }
            StartupPlan::MakeRoom { is_repair } => {
                log!(
                    Warn,
                    "the disk has no room for two stores; deleting this member's own pages, \
                            since the store that it copies is newer"
                );
                data_dir.cut_pages()?;
                is_repair
            }
        };
        if is_repair {
            save_mark(&data_dir.root, own, &Mark::Repair, now_s)?;
        }
    }
}

fn plan(config: &Config, data_dir: &DataDir, marks: Marks) -> Result<StartupPlan, String> {
    let layout = Layout {
        segment_bytes: config.wal_segment_bytes,
        ..Layout::new(data_dir.identity.member.shards, config.wal_depth)
    };
    let (log, files) = (SegmentDir::new(data_dir.wal()), PageDir::new(data_dir.shards()));
    let (disks, is_forced) = (Disks { log: &log, files: &files }, config.membership.is_forced);
    let plan = startup_plan(disks, &whose(data_dir), layout, marks, is_forced);
    plan.map_err(|refused| refusal(data_dir, &refused))
}

/// Tools wait for this text.
fn log_switch(copy: &StoreCopy) {
    log!(Info, "applied snapshot", "remote-peer-id" => format!("{:x}", copy.source),
         "fetched-bytes" => copy.fetched.unwrap_or(0), "store-bytes" => copy.bytes);
}

fn log_unproven(is_kept: bool) {
    let text = match is_kept {
        true => {
            "the copied store is not proven to continue this member's own, so that is set aside"
        }
        false => {
            "the copied store is not proven to continue this member's own, so that is set aside; \
             the disk has no room to keep the log with it, so it lacks its newest changes"
        }
    };
    log!(Warn, text);
}

fn log_set_aside(data_dir: &DataDir) {
    for folder in set_aside_folders(&data_dir.root) {
        log!(Warn, "data of this member is set aside, and may have writes that the cluster lacks",
             "folder" => folder.path(), "remedy" => folder.remedy());
    }
}

/// Logs damage of the pages.
pub(super) fn log_damage(why: &str) {
    log!(Error, "the store is damaged; this member replaces it by a copy of another member's",
         "error" => why);
}

/// Says what the start has found.
fn describe(data_dir: &DataDir, boot: &Boot) {
    match &boot.store_damage {
        Some(Refused::MadeRoom) => log!(Info, "this member has made room for a copy of a store"),
        Some(damage) => return log_damage(&refusal(data_dir, damage)),
        None => {}
    }
    match (&boot.log_damage, &boot.recovered.verdict) {
        (Some(damage), _) => log!(
            Error,
            "the log is damaged; this member goes on with its intact part, and needs the other \
             members for the rest",
            "error" => refusal(data_dir, damage),
            "last-intact-entry" => boot.recovered.last().index.0
        ),
        (None, LogVerdict::Clean) => {
            log!(Info, "the log is intact", "entries" => boot.entries.len())
        }
        (None, torn) => log!(
            Warn,
            "the end of the log was torn by a crash and is discarded: nothing of it was \
             acknowledged",
            "verdict" => format!("{torn:?}"),
            "entries" => boot.entries.len()
        ),
    }
}
