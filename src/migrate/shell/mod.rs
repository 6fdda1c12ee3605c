//! The I/O of the move: processes, files and calls. It feeds the state machines of `migrate/`, and
//! carries out what they say.
//!
//! ```text
//! supervisor ─┬─ etcd         has all ports, and writes its log
//!             └─ translator   reads that log; tells the other members by notes; fences at the end
//! ```
//!
//! Invariants:
//! - Before the fence nothing of etcd's is changed, and `check` writes nothing at all.
//!
//! Tests: fence/tests.rs; tests/go/live_move_test.go and move_past_test.go.

pub(crate) mod back;
pub(crate) mod cancel;
pub(crate) mod check;
mod etcd_process;
mod etcd_state;
mod fence;
mod folder;
mod follower;
mod gauges;
mod local_etcd;
mod log_files;
mod outlook;
mod rendezvous;
mod supervisor;
pub(crate) mod switch;
mod takeover;
mod translator;

pub(crate) use translator::translate_if_assigned;

use std::fs::File;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::{Config, TakeOver};
use crate::runtime::clock::pause;
use crate::runtime::serve::ClientPorts;
use fence::Fence;
use folder::MoveFolder;

/// The variable that makes this program a translator. It holds an `Assignment`.
const TRANSLATOR: &str = "RINGBOLT_TRANSLATOR";

/// What a translator knows beside the flags.
#[derive(Debug, Serialize, Deserialize)]
struct Assignment {
    etcd_version: String,
    shards: u16,
}

/// What a move leaves to the server that starts after it.
#[derive(Debug, Default)]
pub struct Handover {
    /// The ports for clients, if they are bound already.
    pub clients: Option<ClientPorts>,
    /// Shows `utl move` that this member runs.
    lock: Option<File>,
}

/// Repeats a look at what a running etcd may be in the middle of changing. Only a failure that
/// lasts for about two seconds counts.
fn once_settled<T, E>(mut look: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    for _ in 0..10 {
        match look() {
            Ok(found) => return Ok(found),
            Err(_) => pause(Duration::from_millis(200)),
        }
    }
    look()
}

/// Runs the live move or the takeover that the flags ask for, or finishes one that was interrupted.
/// `args` are the flags. The process ends here if a supervised etcd does.
pub(crate) fn before_start(
    config: &mut Config,
    args: &[String],
    shards: u16,
) -> Result<Handover, String> {
    let mut handover = Handover::default();
    config.has_moved = Fence::of(config).stage()?.is_some();
    if supervisor::supervise(config, args, shards, &mut handover)? {
        config.take_over = Some(TakeOver::All);
        config.gates.skip_initial_check();
    }
    let (fence, folder) = (Fence::of(config), MoveFolder::of(&config.data_dir));
    if handover.lock.is_none() && fence.has_decoy() && folder.exists() {
        // If another process has the lock, the start refuses the directory.
        handover.lock = folder.make().ok();
    }
    let taken = takeover::take_over(config, shards, &mut handover.lock);
    if let Some(why) = taken.as_ref().err().filter(|_| handover.lock.is_some()) {
        folder.set_problem(Some(why));
    }
    taken.map(|()| handover)
}
