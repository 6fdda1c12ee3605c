//! Work that a step leaves to other threads.

use std::sync::Arc;

use super::snapshot::buckets::Contents;
use crate::base::record::Record;
use crate::base::secret::Secret;
use crate::shard::store::LargeValue;
use crate::wire::auth::{AuthRequest, Caller};
use crate::wire::call::{CallId, SnapshotPart};

/// A password that has to be hashed, or held against a hash. That takes a core a tenth of a second,
/// so it is not done in a step: the call comes in again with what came of it.
#[derive(Debug)]
pub struct PasswordWork {
    /// The call.
    pub call: CallId,
    /// The caller.
    pub caller: Caller,
    /// What for; the password is in it.
    pub request: AuthRequest,
    /// The hash that a login is held against, and the auth revision that it is of.
    pub against: Option<(Secret, u64)>,
}

/// Work for the keeper of the scratch files. It is done in order, and answered by
/// [`Saved`](super::mail::ToOrderer::Saved), but for the last.
#[derive(Debug)]
pub struct SaveOp {
    /// Of which snapshot.
    pub number: u64,
    /// What to do.
    pub action: SaveAction,
}

/// What is done with a scratch file.
#[derive(Debug)]
pub enum SaveAction {
    /// Keep these records, in whatever order they come. The large values are announced: their
    /// records follow after the seal.
    Add(Vec<Arc<Record>>, Vec<LargeValue>),
    /// All records are there or announced; this is what is beside them.
    Seal(Box<Contents>),
    /// Make the next part.
    Part,
    /// No client wants it any more.
    End,
}

/// What came of work on a scratch file.
#[derive(Clone, Debug)]
pub struct SaveReport {
    /// The part that was asked for, unless a value is missing for it.
    pub part: Option<SnapshotPart>,
    /// Whether more of the announced values should come.
    pub demand: ValueDemand,
}

/// How much a snapshot's file wants the values that were announced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueDemand {
    /// It has as many as it keeps in memory. Further ones go to the disk.
    Full,
    /// It keeps more.
    HasRoom,
    /// Its next part needs one that has not come.
    Blocked,
}
