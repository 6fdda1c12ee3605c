//! The families from which `ctl doctor` can choose a survivor without a login.

use super::{Exposition, MetricKind, Sample};
use crate::base::MemberId;

/// What a scrape shows of a member's history and log.
#[derive(Clone, Debug, Default)]
pub struct StandingSample {
    /// The cluster's ID.
    pub cluster: u64,
    /// Its history ID; 0: not known.
    pub history: u64,
    /// Names the snapshot that it was restored from; 0: none.
    pub birth: u64,
    /// When it was last forced, in milliseconds since 1970; 0: never.
    pub forced_ms: u64,
    /// The members that vote.
    pub voters: Vec<MemberId>,
    /// The current term.
    pub term: u64,
    /// The index of the log's last entry.
    pub last_index: i64,
    /// The term of that entry.
    pub last_term: i64,
    /// Whether the member has a whole store.
    pub has_store: bool,
    /// Whether an audit or an alarm says that it differs, and no quorum has decided.
    pub is_disputed: bool,
}

pub(super) fn write(sample: &Sample, text: &mut Exposition) {
    let Some(standing) = &sample.standing else { return };
    let name = "ringbolt_history_info";
    text.head(name, MetricKind::Gauge, "Where this member's history began.");
    let [birth, cluster, history] =
        [standing.birth, standing.cluster, standing.history].map(|id| format!("{id:x}"));
    let forced_ms = standing.forced_ms.to_string();
    let labels = [
        ("cluster_id", &*cluster),
        ("forced_ms", &forced_ms),
        ("history_id", &history),
        ("snapshot_id", &birth),
    ];
    text.row(name, &labels, 1);
    let name = "ringbolt_member_votes";
    text.head(name, MetricKind::Gauge, "1 for each voter, and 0 for each other member.");
    for id in &sample.group.members {
        text.row(
            name,
            &[("server_id", &format!("{id:x}"))],
            u8::from(standing.voters.contains(id)),
        );
    }
    for (name, value, help) in [
        ("ringbolt_raft_term", standing.term.cast_signed(), "The current term."),
        ("ringbolt_log_last_index", standing.last_index, "The index of the log's last entry."),
        ("ringbolt_log_last_term", standing.last_term, "The term of the log's last entry."),
        ("ringbolt_has_store", standing.has_store.into(), "1 while this member has a whole store."),
        (
            "ringbolt_disputed",
            standing.is_disputed.into(),
            "1 while an audit or an alarm says that this member differs, and no quorum has \
             decided.",
        ),
    ] {
        text.head(name, MetricKind::Gauge, help);
        text.row(name, &[], value);
    }
}
