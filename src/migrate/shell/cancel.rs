//! `utl move --cancel`: decides from a directory whether etcd may still start on it, and removes
//! what a move or a takeover has left there.

use std::path::Path;
use std::{fmt, fs};

use super::fence::Fence;
use super::folder::MoveFolder;
use crate::offline::shell::replace::is_emptied;
use crate::runtime::storage::datadir::{DataDir, end_move};

/// Why etcd must not be started, or the leftovers stay.
#[derive(Debug)]
pub(crate) enum CancelRefusal {
    /// The folder has no store of etcd, and is not the empty directory of a member either.
    NoEtcd,
    /// Ringbolt has started on an empty directory.
    Blank,
    /// The point of no return has passed.
    Fenced,
    /// A takeover runs, and may pass it at any moment.
    TakingOver,
    /// A file cannot be read or removed.
    Failed(String),
}

impl fmt::Display for CancelRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CancelRefusal::NoEtcd => "it has no data of etcd: check --data-dir, and run as root",
            CancelRefusal::Blank => {
                "Ringbolt has made a store of its own there: stop it, and run `ringbolt utl \
                 set-aside` first"
            }
            CancelRefusal::Fenced => {
                "it is too late, since etcd cannot start on this directory any more: run Ringbolt \
                 on all members, and return to etcd with `ringbolt ctl move-back`; during a move \
                 back, repeat this member's restore instead"
            }
            CancelRefusal::TakingOver => "Ringbolt is taking over: stop it on all members first",
            CancelRefusal::Failed(why) => why,
        })
    }
}

/// True if a live move still runs. That removes its own copy when it stops.
pub(crate) fn cancel(root: &Path) -> Result<bool, CancelRefusal> {
    let fence = Fence(root.into());
    // The locks are looked at first: a member that has stopped by then fences nothing later.
    let is_moving = MoveFolder::of(root).is_running().map_err(CancelRefusal::Failed)?;
    let is_taking_over = !is_moving && DataDir::is_in_use(&fence.new_folder());
    if fence.has_decoy() {
        return Err(if fence.is_blank() { CancelRefusal::Blank } else { CancelRefusal::Fenced });
    }
    if fence.0.has_etcd_store() != Ok(true) {
        if !is_emptied(root, None) {
            return Err(CancelRefusal::NoEtcd);
        }
        if has_set_aside_its_switch(root) {
            return Err(CancelRefusal::Fenced);
        }
    }
    if is_taking_over {
        return Err(CancelRefusal::TakingOver);
    }
    if !is_moving {
        fence.discard_new().map_err(CancelRefusal::Failed)?;
        end_move(root);
    }
    Ok(is_moving)
}

/// Whether an empty directory has had a store of Ringbolt that was part of a cluster.
fn has_set_aside_its_switch(root: &Path) -> bool {
    let mut folders = fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path());
    folders.any(|folder| {
        let fence = Fence(folder.as_path().into());
        fence.has_decoy() && !fence.is_blank()
    })
}
