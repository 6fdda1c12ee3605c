//! The live move of `--move-from`. etcd serves as a child, while a second child translates its log.
//!
//! ```text
//! supervisor ─┬─ etcd         has all ports, and writes its log
//!             └─ translator   reads that log; tells the other members by notes; fences at the end
//! ```
//!
//! Invariants:
//! - A translator that fails does not stop etcd. All members read the same entries, so one bad
//!   entry would stop them all.
//! - After the switch the supervisor starts etcd only if the directory is not fenced.
//!
//! Tests: node/moving/ has the decisions; tests/go/live_move_test.go has real processes.

mod etcd_api;
mod folder;
mod log_files;
mod reporter;
mod supervisor;
mod translator;

pub use etcd_api::{Connect, EtcdApi};
pub use folder::{MoveFolder, MoveReport};
pub use supervisor::supervise;
pub use translator::translate_if_assigned;

use serde::{Deserialize, Serialize};

/// The variable that makes this program a translator. It holds an `Assignment`.
const TRANSLATOR: &str = "RINGBOLT_TRANSLATOR";
/// Longest message of a translator. A longer one is cut, and so ignored.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// What a translator knows beside the flags.
#[derive(Debug, Serialize, Deserialize)]
struct Assignment {
    etcd_pid: u32,
    etcd_version: String,
    shards: u16,
}

/// What a translator tells the supervisor, on the socket that is its standard input.
#[derive(Debug, Serialize, Deserialize)]
enum TranslatorMessage {
    /// Kill etcd, and answer.
    Switch,
    /// Another member has fenced, and etcd has no leader: take over from its files.
    TakeOver,
    /// Why this attempt ends. The next one may succeed.
    Failed(String),
    /// How the stores differ. No further attempt is made.
    Differs(String),
}

impl From<String> for TranslatorMessage {
    fn from(why: String) -> TranslatorMessage {
        TranslatorMessage::Failed(why)
    }
}
