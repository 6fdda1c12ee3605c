//! Families about the other members: connections, bytes, round trips and copied stores.

use super::{Buckets, Exposition, MetricKind, Sample};
use crate::base::metrics::{Counter, Gauge, Histogram};

/// What is counted about one other member.
#[derive(Debug)]
pub struct PeerMeters {
    /// 1 while there is a connection.
    pub is_active: Gauge,
    /// Times that the last connection ended.
    pub disconnections: Counter,
    /// Bytes sent.
    pub sent_bytes: Counter,
    /// Bytes received.
    pub received_bytes: Counter,
    /// Messages and pings that could not be sent.
    pub sent_failures: Counter,
    /// Reads that failed, and malformed frames.
    pub received_failures: Counter,
    /// Times that a busy connection moved to a core other than core 0.
    pub link_moves: Counter,
    /// From a ping to its answer.
    pub round_trip: Histogram<16>,
    /// Copies of this member's store.
    pub copies_sent: CopyMeters,
    /// Copies of the other member's store.
    pub copies_received: CopyMeters,
}

/// Copies of a store in one direction.
#[derive(Debug)]
pub struct CopyMeters {
    /// Those under way.
    pub under_way: Gauge,
    failures: Counter,
    took: Histogram<10>,
}

impl CopyMeters {
    fn new() -> CopyMeters {
        CopyMeters {
            under_way: Gauge::default(),
            failures: Counter::default(),
            took: Histogram::new(100_000_000),
        }
    }

    /// Counts a copy that took so long, or one that failed.
    pub fn end(&self, took_ns: Option<u64>) {
        took_ns.map_or_else(|| self.failures.one(), |ns| self.took.observe_ns(ns));
    }
}

impl Default for PeerMeters {
    fn default() -> PeerMeters {
        PeerMeters {
            is_active: Gauge::default(),
            disconnections: Counter::default(),
            sent_bytes: Counter::default(),
            received_bytes: Counter::default(),
            sent_failures: Counter::default(),
            received_failures: Counter::default(),
            link_moves: Counter::default(),
            round_trip: Histogram::new(100_000),
            copies_sent: CopyMeters::new(),
            copies_received: CopyMeters::new(),
        }
    }
}

enum PeerValue {
    Count(fn(&PeerMeters) -> u64),
    Level(fn(&PeerMeters) -> &Gauge),
    Times(fn(&PeerMeters) -> Buckets),
}

use PeerValue::{Count, Level, Times};

/// The name after `etcd_network_`, the label that names the other member, the value, the help.
#[rustfmt::skip]
const FAMILIES: [(&str, &str, PeerValue, &str); 15] = [
    ("active_peers", "Remote", Level(|m| &m.is_active), "1 while a member is connected."),
    ("disconnected_peers_total", "Remote", Count(|m| m.disconnections.value()),
        "Times that the connection to a member was lost."),
    ("peer_sent_bytes_total", "To", Count(|m| m.sent_bytes.value()), "Bytes sent to a member."),
    ("peer_received_bytes_total", "From", Count(|m| m.received_bytes.value()),
        "Bytes received from a member."),
    ("peer_sent_failures_total", "To", Count(|m| m.sent_failures.value()),
        "Messages and pings that could not be sent to a member."),
    ("peer_received_failures_total", "From", Count(|m| m.received_failures.value()),
        "Failed reads and malformed messages from a member."),
    ("peer_round_trip_time_seconds", "To", Times(|m| Buckets::in_s(&m.round_trip)),
        "Time from a ping to its answer."),
    ("snapshot_send_success", "To", Count(|m| Buckets::in_s(&m.copies_sent.took).count()),
        "Checkpoints that a member has copied."),
    ("snapshot_send_failures", "To", Count(|m| m.copies_sent.failures.value()),
        "Copies of a checkpoint that broke."),
    ("snapshot_send_inflights_total", "To", Level(|m| &m.copies_sent.under_way),
        "1 while a member copies the store."),
    ("snapshot_send_total_duration_seconds", "To", Times(|m| Buckets::in_s(&m.copies_sent.took)),
        "Time in which a member copied a checkpoint."),
    ("snapshot_receive_success", "From", Count(|m| Buckets::in_s(&m.copies_received.took).count()),
        "Stores copied from a member at this start."),
    ("snapshot_receive_failures", "From", Count(|m| m.copies_received.failures.value()),
        "Attempts to copy a store that failed at this start."),
    ("snapshot_receive_inflights_total", "From", Level(|m| &m.copies_received.under_way),
        "Always 0: a member copies a store before it serves metrics."),
    ("snapshot_receive_total_duration_seconds", "From",
        Times(|m| Buckets::in_s(&m.copies_received.took)), "Time in which a store was copied."),
];

pub(super) fn write(sample: &Sample, text: &mut Exposition) {
    let (group, local) = (&sample.group, format!("{:x}", sample.member_id));
    let name = "etcd_network_known_peers";
    if !group.members.is_empty() {
        text.head(
            name,
            MetricKind::Gauge,
            "1 for each member, this one included; 0 for a removed one.",
        );
    }
    let removed = group.peers.keys().filter(|id| !group.members.contains(id));
    for id in group.members.iter().chain(removed) {
        let labels = [("Local", &*local), ("Remote", &format!("{id:x}"))];
        text.row(name, &labels, u8::from(group.members.contains(id)));
    }
    for (name, label, value, help) in FAMILIES.iter().filter(|_| !group.peers.is_empty()) {
        let name = format!("etcd_network_{name}");
        let kind = match value {
            Count(_) => MetricKind::Counter,
            Level(_) => MetricKind::Gauge,
            Times(_) => MetricKind::Histogram,
        };
        text.head(&name, kind, help);
        for (id, meters) in &group.peers {
            let labels = [("Local", &*local), (*label, &format!("{id:x}"))];
            let labels = &labels[usize::from(*label != "Remote")..];
            match value {
                Count(of) => text.row(&name, labels, of(meters)),
                Level(of) => text.row(&name, labels, of(meters).value()),
                Times(of) => text.buckets(&name, labels, &of(meters)),
            }
        }
    }
    let name = "ringbolt_peer_connection_moves_total";
    let help = "Times that a busy connection to a member moved to a core other than core 0.";
    text.head(name, MetricKind::Counter, help);
    text.row(name, &[], group.peers.values().map(|it| it.link_moves.value()).sum::<u64>());
    let name = "etcd_server_learner_promote_failures";
    let mut refused = group.refused_promotions.iter().filter(|(_, count)| *count > 0).peekable();
    if refused.peek().is_some() {
        text.head(
            name,
            MetricKind::Counter,
            "Promotions that this member has refused as the leader.",
        );
    }
    refused.for_each(|(reason, count)| text.row(name, &[("Reason", reason)], count));
}
