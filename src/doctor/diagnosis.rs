//! What the doctor finds, and the places of the manual that it points to.

use serde::Serialize;

pub(super) const ADD: &str = "docs/runbooks.md#add-a-member";
pub(super) const MACHINE_LOST: &str = "docs/runbooks.md#the-machine-is-lost";
pub(super) const MOVE_ASIDE: &str = "docs/runbooks.md#move-a-members-data-aside";
pub(super) const ADDRESS: &str = "docs/runbooks.md#the-address-changes";
pub(super) const CORRUPT: &str = "docs/runbooks.md#the-corrupt-alarm-names-it";
pub(super) const LATE_START: &str = "docs/runbooks.md#start-an-initial-member-late";
pub(super) const RECOVER: &str = "docs/runbooks.md#recover-a-quorum";
pub(super) const HISTORIES: &str = "docs/runbooks.md#choose-between-two-histories";
pub(super) const SALVAGE: &str = "docs/runbooks.md#salvage-damaged-stores";
pub(super) const RESTORE: &str = "docs/runbooks.md#restore-a-backup";
pub(super) const TAKE_OVER: &str = "docs/runbooks.md#take-over-from-etcd";
pub(super) const MOVE_BACK: &str = "docs/runbooks.md#move-back-to-etcd";
pub(super) const UPGRADE: &str = "docs/runbooks.md#upgrade-and-go-back";
pub(super) const FORMAT: &str = "docs/runbooks.md#upgrade-the-storage-format";
pub(super) const DISAGREE: &str = "docs/divergence.md#what-to-do";
pub(super) const SOURCES: &str = "docs/doctor.md#what-it-asks";

/// How soon the operator has to act. The worst comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Urgency {
    /// Clients are affected, or data is at risk.
    Critical,
    /// The cluster works, but something needs care.
    Warning,
    /// Nothing is wrong.
    Note,
}

/// One finding.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Diagnosis {
    #[serde(rename = "severity")]
    pub(crate) urgency: Urgency,
    /// For programs. It is the name of the shipped alert, if there is one.
    pub(crate) name: &'static str,
    /// What is wrong, and how that is known.
    pub(crate) evidence: String,
    /// What to do. Commands stand between backticks.
    pub(crate) next: String,
    /// A section of the manual.
    pub(crate) see: &'static str,
    /// The member to recover from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) survivor: Option<String>,
}

impl Urgency {
    /// Begins a diagnosis, which [`Diagnosis::next`] completes.
    pub(super) fn of(self, name: &'static str, evidence: impl Into<String>) -> Diagnosis {
        let (evidence, next) = (evidence.into(), String::new());
        Diagnosis { urgency: self, name, evidence, next, see: SOURCES, survivor: None }
    }
}

impl Diagnosis {
    pub(super) fn next(self, next: impl Into<String>, see: &'static str) -> Diagnosis {
        Diagnosis { next: next.into(), see, ..self }
    }
}

/// "a", "a and b", "a, b and c".
pub(super) fn and(words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut words: Vec<String> = words.into_iter().map(|it| it.as_ref().to_owned()).collect();
    let last = words.pop().unwrap_or_default();
    if words.is_empty() { last } else { format!("{} and {last}", words.join(", ")) }
}
