//! What members tell each other during a live move. etcd has all ports, so a note travels in etcd's
//! log: it is a DeleteRange of a key that does not exist, and the key is the message.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::base::MemberId;

/// What the key of a note begins with. JSON follows.
pub const NOTE_PREFIX: &[u8] = b"/ringbolt/move/";

/// One note.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// Who has written it.
    pub member: MemberId,
    /// A random number. A member that begins again draws a new one.
    pub attempt: u64,
    /// Counts the notes of that attempt.
    pub number: u64,
    /// How far the member is.
    pub stage: MoveStage,
    /// What it asks of the members.
    pub order: Option<MoveOrder>,
    /// How far it is behind etcd. Earlier releases do not say.
    #[serde(default)]
    pub lag: Option<MoveLag>,
    /// Why it is blocked.
    #[serde(default)]
    pub obstacle: Option<String>,
}

/// How far a translator is behind etcd's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveLag {
    /// The age of the oldest entry that it has not translated.
    pub ms: u64,
    /// The change within the last ten seconds.
    pub change_ms: i64,
}

/// How far a member is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveStage {
    /// It has so many percent of etcd's snapshot.
    Saving(u8),
    /// It has imported so many percent of that.
    Importing(u8),
    /// It translates the entries that etcd has written since.
    CatchingUp,
    /// It compares its store with etcd's.
    Comparing,
    /// A step of the switch has failed in its rehearsal.
    Blocked,
    /// It follows etcd's log.
    Ready,
    /// It makes its last checkpoint.
    Preparing,
    /// It has made that, and writes its own log.
    Prepared {
        /// The index of the checkpoint.
        at: u64,
        /// The digest of its state.
        digest: u64,
    },
}

/// A step of all members. It names their attempts, so an old note has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveOrder {
    /// Make the last checkpoint at this entry.
    Prepare(Vec<u64>),
    /// Stop etcd, and take over.
    Switch {
        /// The index of the checkpoint.
        at: u64,
        /// The attempts.
        attempts: Vec<u64>,
    },
    /// The switch that was prepared at this index will not be ordered.
    Cancel(u64),
}

impl Note {
    /// The key that carries it.
    #[must_use]
    pub fn key(&self) -> Vec<u8> {
        [NOTE_PREFIX, &serde_json::to_vec(self).expect("numbers are JSON")].concat()
    }

    /// `None`: the key is no note.
    #[must_use]
    pub fn read(key: &[u8]) -> Option<Note> {
        serde_json::from_slice(key.strip_prefix(NOTE_PREFIX)?).ok()
    }
}

impl fmt::Display for MoveStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MoveStage::Saving(percent) => write!(f, "saves a snapshot of etcd, {percent} %"),
            MoveStage::Importing(percent) => write!(f, "imports the snapshot, {percent} %"),
            MoveStage::CatchingUp => f.write_str("catches up with etcd's log"),
            MoveStage::Comparing => f.write_str("compares its store with etcd's"),
            MoveStage::Blocked => f.write_str("cannot switch"),
            MoveStage::Ready => f.write_str("ready"),
            MoveStage::Preparing | MoveStage::Prepared { .. } => f.write_str("prepares the switch"),
        }
    }
}

impl fmt::Display for MoveLag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let trend = match self.change_ms {
            _ if self.ms < 1_000 => "",
            ..=-500 => " and falling",
            500.. => " and rising",
            _ => " and steady",
        };
        write!(f, "lag {}.{} s{trend}", self.ms / 1_000, self.ms % 1_000 / 100)
    }
}
