//! The order in which a store of Ringbolt takes the place of etcd's. After a crash at any step at
//! most one of the two can start, and a start of Ringbolt goes on from there.
//!
//! | stage | `member/snap/db` | our store is in | etcd starts | our start |
//! |---|---|---|---|---|
//! | open | etcd's | `member/ringbolt.new/`, if anywhere | yes | begins again |
//! | fenced | the decoy | `member/ringbolt.new/` | no | moves the rest |
//! | crossed | the decoy | `member/ringbolt/` | no | removes `member/ringbolt.new/` |

/// How far a takeover has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceStage {
    /// etcd's files are in place.
    Open,
    /// The decoy stops etcd, and our store is complete.
    Fenced,
    /// Our store is in place.
    Crossed,
}

/// One step. Each is durable before the next one begins, and may be repeated. Steps that need disk
/// space come before the decoy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceStep {
    /// Copies our log to the folder of `--wal-dir`.
    CopyLog,
    /// Gives etcd's store a second name.
    KeepEtcdStore,
    /// Renames the decoy over etcd's store. This is the point of no return.
    PlaceDecoy,
    /// Moves etcd's log and snapshots away. An etcd that waits for the lock then finds no log.
    MoveEtcdFiles,
    /// Links our store to the folder of `--wal-dir`.
    LinkLog,
    /// Renames our store to its place.
    PlaceStore,
    /// Removes the folder in which it was made.
    CleanUp,
}

/// What a data directory holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FenceFacts {
    /// `member/snap/db` is etcd's.
    pub has_etcd_store: bool,
    /// It is the decoy.
    pub has_decoy: bool,
    /// `member/ringbolt.new/` exists.
    pub has_new_folder: bool,
    /// It holds a store.
    pub has_new_store: bool,
    /// `member/ringbolt/` exists.
    pub has_store: bool,
}

impl FenceFacts {
    /// `None`: there is nothing to take over, and no takeover to finish.
    #[must_use]
    pub fn stage(self) -> Option<FenceStage> {
        if self.has_etcd_store {
            // What an interrupted start or restore has left is not ours to remove.
            return (!self.has_store).then_some(FenceStage::Open);
        }
        let stage = if self.has_new_store { FenceStage::Fenced } else { FenceStage::Crossed };
        (self.has_decoy && self.has_new_folder).then_some(stage)
    }
}

impl FenceStage {
    /// The steps that are left. An open directory needs a complete new store first.
    #[must_use]
    pub fn steps(self) -> &'static [FenceStep] {
        use FenceStep::{
            CleanUp, CopyLog, KeepEtcdStore, LinkLog, MoveEtcdFiles, PlaceDecoy, PlaceStore,
        };
        match self {
            FenceStage::Open => {
                &[CopyLog, KeepEtcdStore, PlaceDecoy, MoveEtcdFiles, LinkLog, PlaceStore, CleanUp]
            }
            FenceStage::Fenced => &[MoveEtcdFiles, LinkLog, PlaceStore, CleanUp],
            FenceStage::Crossed => &[CleanUp],
        }
    }
}
