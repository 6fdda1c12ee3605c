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
            MoveStage::Ready => f.write_str("ready"),
            MoveStage::Preparing | MoveStage::Prepared { .. } => f.write_str("prepares the switch"),
        }
    }
}
