//! What a translator publishes for `utl move`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// How far the members are, as one of them sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveStatus {
    /// The attempt of this member.
    pub attempt: u64,
    /// The name of each member, and how far it is.
    pub members: Vec<(String, String)>,
    /// The names of those that are not ready.
    pub waits_for: Vec<String>,
}

/// The same, with what is known of the local etcd.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveReport {
    /// The version of the etcd that serves.
    pub etcd_version: String,
    /// Why the last note was not written.
    pub etcd_error: Option<String>,
    /// How far the members are.
    pub status: MoveStatus,
}

impl MoveReport {
    /// Whether the operator may ask for the switch.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.status.waits_for.is_empty() && self.etcd_error.is_none()
    }
}

impl fmt::Display for MoveReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MoveReport { etcd_version, etcd_error, status } = self;
        write!(f, "etcd {etcd_version} ")?;
        match (etcd_error, &status.waits_for[..]) {
            (Some(why), _) => writeln!(f, "takes no write of the move: {why}"),
            (None, []) => writeln!(f, "serves; all members are ready for --switch"),
            (None, names) => writeln!(f, "serves; waiting for {}", names.join(", ")),
        }?;
        let width = status.members.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
        status.members.iter().try_for_each(|(name, stage)| writeln!(f, "  {name:width$}  {stage}"))
    }
}
