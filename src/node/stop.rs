//! Why a member ends its present run.

use super::start::marks::{Damage, StoreCopy, Suspicion};
use crate::base::record::Malformed;
use crate::base::{MemberId, RaftIndex, Revision};
use crate::shard::disk::REMEDY;
use crate::wire::peer::Lineage;

/// One reason. The runtime carries it out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// A fault of the machine, in a sentence.
    Fault(String),
    /// Its pages are damaged. A member of a cluster starts again without them.
    Damaged(String, Damage),
    /// At this revision its store differs from the stores of the others.
    Differs(Revision),
    /// It does not belong to the cluster any more.
    Removed,
    /// It starts again to switch to a copied store, or to make room for one.
    Switch(Box<StoreCopy>),
    /// It starts again as an empty member of another member's cluster.
    Rejoin(Box<Rejoin>),
    /// It serves alone beside a cluster with its ID, and the operator has to choose. The text says
    /// what each has.
    Split(String),
    /// A quorum of voters contradicts it. It starts again, and does not serve until it is cleared.
    Suspect(Suspicion),
    /// A quorum has contradicted it twice, and it may not rejoin by itself.
    Diverged(RejoinObstacle),
}

/// The cluster that a member rejoins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejoin {
    /// Its ID.
    pub cluster: u64,
    /// This member's ID there.
    pub own: MemberId,
    /// Another member of that cluster.
    pub member: MemberId,
    /// Where that member is reached.
    pub peer_urls: Vec<String>,
    /// Names the snapshot that the cluster was restored from; 0: none.
    pub birth: u64,
    /// Its lineage, unless that member runs an earlier release.
    pub lineage: Option<Lineage>,
    /// Why this member rejoins.
    pub cause: RejoinCause,
}

/// Why a member rejoins. Unless it is empty, its data is set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejoinCause {
    /// It has no data, and the cluster is another than its flags say, or was restored.
    Empty,
    /// It has bootstrapped alone on an empty disk, while its cluster was down.
    SecondCluster,
    /// Its directory is an old copy.
    RolledBack,
    /// A quorum of voters has contradicted it twice.
    Diverged,
}

/// Why a member that differs from a quorum does not set its data aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejoinObstacle {
    /// It has done so within the last day.
    TooSoon,
    /// Its disk has no room for a second store.
    NoRoom {
        /// The space that the copy needs.
        needed_bytes: u64,
        /// The space that is free.
        free_bytes: u64,
    },
}

impl Stop {
    /// A committed entry cannot be applied.
    pub(super) fn invalid_entry(index: RaftIndex, Malformed(what): Malformed) -> Stop {
        Stop::Fault(format!("entry {index} holds {what}: {REMEDY}"))
    }

    /// The fault, if the member must answer no call any more.
    #[must_use]
    pub fn fault(&self) -> Option<&str> {
        match self {
            Stop::Fault(why) | Stop::Damaged(why, _) => Some(why),
            Stop::Differs(_)
            | Stop::Removed
            | Stop::Switch(_)
            | Stop::Rejoin(_)
            | Stop::Split(_)
            | Stop::Suspect(_)
            | Stop::Diverged(_) => None,
        }
    }

    /// Keeps the first reason, unless only the later one is a fault.
    pub fn add_to(self, known: &mut Option<Stop>) {
        if known.as_ref().is_none_or(|known| known.fault().is_none() && self.fault().is_some()) {
            *known = Some(self);
        }
    }
}
