//! The families that a sample fills, one line each.

use super::{Buckets, Exposition, MetricKind, Sample};
use crate::base::metrics::Histogram;

/// Where a family's single value comes from.
enum From {
    Count(fn(&Sample) -> Option<u64>),
    Signed(fn(&Sample) -> Option<i64>),
    Real(fn(&Sample) -> Option<f64>),
    Truth(fn(&Sample) -> Option<bool>),
    Buckets(fn(&Sample) -> Option<&Buckets>),
    /// Nothing that this build has could ever be observed.
    Empty(fn() -> Buckets),
}

struct Family {
    name: &'static str,
    kind: MetricKind,
    help: &'static str,
    from: From,
}

const fn counter(
    name: &'static str,
    from: fn(&Sample) -> Option<u64>,
    help: &'static str,
) -> Family {
    Family { name, kind: MetricKind::Counter, help, from: Count(from) }
}

const fn gauge(name: &'static str, from: From, help: &'static str) -> Family {
    Family { name, kind: MetricKind::Gauge, help, from }
}

const fn histogram(
    name: &'static str,
    from: fn(&Sample) -> Option<&Buckets>,
    help: &'static str,
) -> Family {
    Family { name, kind: MetricKind::Histogram, help, from: From::Buckets(from) }
}

/// A histogram of a part that this build does not have, as etcd shows it before its first use:
/// `N` buckets from `FIRST_MS` on.
const fn empty<const N: usize, const FIRST_MS: u64>(
    name: &'static str,
    help: &'static str,
) -> Family {
    let from = Empty(|| Buckets::in_s(&Histogram::<N>::new(FIRST_MS * 1_000_000)));
    Family { name, kind: MetricKind::Histogram, help, from }
}

/// The same for durations in milliseconds.
const fn empty_ms<const N: usize, const FIRST_MS: u64>(
    name: &'static str,
    help: &'static str,
) -> Family {
    let from = Empty(|| Buckets::in_ms(&Histogram::<N>::new(FIRST_MS * 1_000_000)));
    Family { name, kind: MetricKind::Histogram, help, from }
}

use From::{Count, Empty, Real, Signed, Truth};

#[rustfmt::skip]
const FAMILIES: [Family; 119] = [
    gauge("etcd_server_has_leader", Truth(|s| s.group.has_leader),
        "Whether a leader is known: 1 or 0."),
    gauge("etcd_server_is_leader", Truth(|s| s.group.is_leader),
        "Whether this member leads: 1 or 0."),
    gauge("etcd_server_is_learner", Truth(|s| Some(s.group.is_learner)),
        "Whether this member is a learner: 1 or 0."),
    counter("etcd_server_leader_changes_seen_total", |s| s.group.leader_changes,
        "Changes of leader that this member has seen."),
    gauge("etcd_server_proposals_committed_total", Count(|s| s.group.proposals_committed),
        "Proposals committed."),
    gauge("etcd_server_proposals_applied_total", Count(|s| s.group.proposals_applied),
        "Proposals applied."),
    gauge("etcd_server_proposals_pending", Count(|s| s.group.proposals_pending),
        "Proposals under way."),
    counter("etcd_server_proposals_failed_total", |s| s.group.proposals_failed,
        "Proposals that failed."),
    gauge("etcd_server_quota_backend_bytes", Count(|s| s.store.quota_bytes),
        "The store's quota in bytes."),
    gauge("etcd_mvcc_db_total_size_in_bytes", Count(|s| s.store.bytes),
        "Size of the page files, and of what is in memory alone, in bytes."),
    gauge("etcd_mvcc_db_total_size_in_use_in_bytes", Count(|s| s.store.bytes_in_use),
        "Size of what is in use of it, as the quota counts it."),
    counter("etcd_mvcc_put_total", |s| s.store.puts,
        "Puts carried out by this member."),
    gauge("etcd_debugging_mvcc_total_put_size_in_bytes", Count(|s| s.store.put_bytes),
        "Bytes of the keys and values that this member has put."),
    counter("etcd_mvcc_delete_total", |s| s.store.deletes,
        "Deletions carried out by this member."),
    counter("etcd_mvcc_txn_total", |s| s.store.txns,
        "Transactions carried out by this member."),
    counter("etcd_mvcc_range_total", |s| s.store.ranges,
        "Ranges read by this member."),
    gauge("etcd_mvcc_db_open_read_transactions", Signed(|s| s.store.reads),
        "Reads under way."),
    histogram("etcd_mvcc_hash_duration_seconds", |s| s.store.hashes.as_ref(),
        "Time that Hash took, by the steps of a core: what ends within one counts as 0."),
    histogram("etcd_mvcc_hash_rev_duration_seconds", |s| s.store.kv_hashes.as_ref(),
        "Time that HashKV took, by the steps of a core: what ends within one counts as 0."),
    counter("etcd_debugging_mvcc_db_compaction_keys_total", |s| s.compaction.forgotten,
        "Versions forgotten after compactions."),
    gauge("etcd_debugging_mvcc_db_compaction_last", Count(|s| s.compaction.last_s),
        "End of the last compaction in seconds since 1970; 0: none since the start."),
    histogram("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        |s| s.compaction.took_ms.as_ref(),
        "Time that compactions took to forget, in milliseconds."),
    gauge("etcd_debugging_mvcc_keys_total", Count(|s| s.store.keys),
        "Keys in the store."),
    gauge("etcd_debugging_mvcc_current_revision", Signed(|s| s.store.revision),
        "The store's revision."),
    gauge("etcd_debugging_mvcc_compact_revision", Signed(|s| s.store.compact_revision),
        "The revision of the last compaction."),
    gauge("etcd_debugging_auth_revision", Count(|s| s.store.auth_revision),
        "How often it was changed who may do what."),
    gauge("etcd_debugging_mvcc_watch_stream_total", Signed(|s| s.watch.streams),
        "Watch streams open."),
    gauge("etcd_debugging_mvcc_watcher_total", Signed(|s| s.watch.watchers),
        "Watchers."),
    gauge("etcd_debugging_mvcc_slow_watcher_total", Signed(|s| s.watch.slow),
        "Watchers that are behind."),
    counter("etcd_debugging_mvcc_events_total", |s| s.watch.events,
        "Events sent to watchers."),
    gauge("etcd_debugging_mvcc_pending_events_total", Signed(|s| s.watch.pending),
        "Events that wait to be sent."),
    counter("etcd_debugging_lease_granted_total", |s| s.lease.granted,
        "Leases granted."),
    counter("etcd_debugging_lease_revoked_total", |s| s.lease.revoked,
        "Leases ended."),
    counter("etcd_debugging_lease_renewed_total", |s| s.lease.renewed,
        "Leases renewed, on the leader."),
    histogram("etcd_debugging_lease_ttl_total", |s| s.lease.ttl.as_ref(),
        "TTLs of leases in seconds, when granted."),
    counter("etcd_debugging_server_lease_expired_total", |s| s.lease.expired,
        "Leases that expired."),
    histogram("etcd_disk_wal_fsync_duration_seconds", |s| s.disk.wal_sync.as_ref(),
        "Time until a write of the log was durable."),
    histogram("etcd_disk_wal_write_duration_seconds", |s| s.disk.wal_write.as_ref(),
        "Time until a write of the log was written; with --wal-sync=dsync it is durable then."),
    gauge("etcd_disk_wal_write_bytes_total", Count(|s| s.disk.wal_bytes),
        "Bytes written to the log."),
    counter("etcd_network_client_grpc_received_bytes_total", received_bytes,
        "Bytes of gRPC messages from clients."),
    counter("etcd_network_client_grpc_sent_bytes_total", sent_bytes,
        "Bytes of gRPC messages to clients."),
    gauge("os_fd_limit", Count(|s| s.process.open_files_max),
        "Most files that may be open."),
    gauge("os_fd_used", Count(|s| s.process.open_files),
        "Files open."),
    Family {
        name: "process_cpu_seconds_total",
        kind: MetricKind::Counter,
        help: "CPU time of the process in seconds.",
        from: Real(|s| s.process.cpu_s),
    },
    gauge("process_max_fds", Count(|s| s.process.open_files_max),
        "Most files that may be open."),
    gauge("process_open_fds", Count(|s| s.process.open_files),
        "Files open."),
    gauge("process_resident_memory_bytes", Count(|s| s.process.resident_bytes),
        "Memory in use in bytes."),
    gauge("process_start_time_seconds", Real(|s| s.process.start_time_s),
        "Start of the process in seconds since 1970."),
    gauge("process_virtual_memory_bytes", Count(|s| s.process.virtual_bytes),
        "Addresses in use in bytes."),
    gauge("process_virtual_memory_max_bytes", Count(|s| s.process.virtual_bytes_max),
        "Most addresses that may be in use, in bytes."),
    counter("ringbolt_checkpoints_total", |s| s.store.checkpoints,
        "Checkpoints that all shards have ended since the start."),
    counter("ringbolt_page_read_bytes_total", |s| s.disk.page_read_bytes,
        "Bytes read from page files."),
    counter("ringbolt_page_written_bytes_total", |s| s.disk.page_written_bytes,
        "Bytes written to page files."),
    gauge("ringbolt_client_connections", Signed(connections),
        "Connections of clients."),
    counter("ringbolt_client_connections_total", opened,
        "Connections of clients since the start."),
    counter("ringbolt_client_connection_moves_total", moved,
        "Moves of a connection to another core, because the load has changed."),
    gauge("ringbolt_client_connections_spread", Signed(spread),
        "Connections of HTTP/2 on other cores than core 0. Under low load there are none."),
    counter("ringbolt_client_floods_total", floods,
        "Connections closed because the client flooded them."),
    gauge("ringbolt_disk_full", Truth(|s| Some(s.group.is_disk_full)),
        "1 while the log or a checkpoint finds no space."),
    gauge("ringbolt_quota_reserve_bytes", Count(|s| Some(s.store.space.reserve_bytes)),
        "Bytes above the quota that only renewals of Kubernetes' leases may use."),
    counter("ringbolt_quota_reclaims_total", |s| Some(s.store.space.reclaims),
        "Times that this member has freed all compacted space, because it was near its quota."),
    gauge("ringbolt_quota_waiting_writes", Signed(|s| Some(s.store.space.waiting)),
        "Writes that have met the quota, and wait at this leader while space is freed."),
    counter("ringbolt_nospace_puts_total", |s| Some(s.store.space.puts_under_alarm),
        "Puts applied under the NOSPACE alarm: renewals of leases, and compact_rev_key."),
    counter("ringbolt_nospace_cleared_total", |s| Some(s.store.space.cleared_alarms),
        "NOSPACE alarms that this member has cleared as the leader, without an operator."),
    gauge("ringbolt_nospace_needs_disarm", Truth(|s| Some(s.store.space.needs_disarm)),
        "1 while a NOSPACE alarm is on that more than the quota has raised, so that it stays."),
    gauge("ringbolt_lagging", Truth(|s| Some(s.group.is_lagging)),
        "1 while this member cannot apply what the cluster commits, and sends clients away."),
    gauge("ringbolt_lost", Truth(|s| Some(s.group.is_lost)),
        "1 while this member may have forgotten what it acknowledged, and so has no full vote."),
    gauge("ringbolt_recent_repairs", Count(|s| Some(s.group.repairs)),
        "Repairs of this member's log or store at its start or the day before; for a day."),
    counter("ringbolt_tracing_dropped_calls_total", |s| s.dropped_spans,
        "Traced calls whose spans have not reached the collector."),
    counter("ringbolt_leader_stalls_total", |s| Some(s.group.stalled_leads),
        "Times that this member gave up its lead because its disk or links made no progress."),
    counter("ringbolt_slow_log_dropped_lines_total",
        |s| Some(s.meters.iter().map(|core| core.dropped_lines.value()).sum()),
        "Lines about slow calls that were not logged, because there were too many."),
    counter("ringbolt_client_tls_offloads_total",
        |s| Some(s.meters.iter().map(|core| core.tls_offloads.value()).sum()),
        "Times that an idle core took over the TLS of a very busy connection."),
    gauge("ringbolt_audit_enabled", Truth(|s| Some(s.agreement.is_auditing)),
        "1 if this member takes part in audits, and its cluster has other members."),
    gauge("ringbolt_audit_last_agreed_timestamp_seconds", Count(|s| Some(s.agreement.last_audit_s)),
        "When this member last agreed with a quorum on all of its state; 0: not since its start."),
    counter("ringbolt_audit_spans_total", |s| Some(s.agreement.audited_spans),
        "Parts of the store that this member has compared with other members."),
    gauge("ringbolt_audit_differs", Truth(|s| Some(s.agreement.audit_differs)),
        "1 from when an audit finds that any members differ until a whole audit finds none."),
    gauge("ringbolt_forked_members", Signed(|s| Some(s.agreement.forked_members)),
        "Running members whose logs have forked from this member's. It does not talk to them."),
    gauge("ringbolt_unverified_members", Signed(|s| Some(s.agreement.unverified_members)),
        "Connected members that do not answer at their peer URLs. They count for no quorum."),
    gauge("ringbolt_suspect", Truth(|s| Some(s.agreement.is_suspect)),
        "1 while this member does not serve because a quorum of voters has contradicted it."),
    gauge("ringbolt_set_aside_folders", Signed(|s| Some(s.agreement.set_aside_folders)),
        "Folders with data that this member has set aside. The cluster may lack their writes."),
    counter("ringbolt_core_stalls_total", |s| Some(s.core_stalls),
        "Times that a core stood still for a third of --core-stall-timeout while work waited."),
    counter("ringbolt_core_moves_total",
        |s| Some(s.meters.iter().map(|core| core.core_moves.value()).sum()),
        "Times that a core has moved away from a busy processor."),
    gauge("ringbolt_storage_format", Signed(|s| Some(s.store.format)),
        "The number of the cluster's storage format."),
    gauge("ringbolt_storage_converting_shards", Signed(|s| Some(s.store.converting)),
        "Shards of this member that still convert their pages to that format."),
    gauge("ringbolt_log_held_bytes", Count(|s| Some(s.group.held_log_bytes)),
        "Bytes of log on disk that only other members need."),
    counter("ringbolt_log_entries_paced_total", |s| Some(s.group.paced_entries),
        "Entries for which this leader has let writes gather, because it was busy."),
    counter("ringbolt_log_entries_read_total", |s| Some(s.group.entries_from_files),
        "Entries that this leader has read from the log's files for members that lag."),
    counter("etcd_server_heartbeat_send_failures_total", |s| Some(s.group.late_heartbeats),
        "Heartbeats that the leader sent more than two intervals late."),
    counter("etcd_server_slow_apply_total", slow,
        "Applies and Ranges that took longer than --warning-apply-duration."),
    counter("etcd_server_slow_read_indexes_total", |s| Some(s.group.slow_rounds),
        "Questions to the leader before a read that took more than half a second."),
    counter("etcd_server_read_indexes_failed_total", |s| Some(s.group.unconfirmed_reads),
        "Reads that failed because no leader confirmed them in time."),
    counter("etcd_server_learner_promote_successes", |s| Some(s.group.promotions),
        "Learners that this member has promoted as the leader."),
    gauge("etcd_server_snapshot_apply_in_progress_total", Truth(|s| Some(s.group.is_copying)),
        "1 while this member copies the store of another one."),
    gauge("etcd_disk_defrag_inflight", Count(|_| Some(0)),
        "1 while the store is defragmented; it never is."),
    histogram("etcd_disk_backend_commit_duration_seconds", |s| s.disk.page_sync.as_ref(),
        "Time of a sync of a shard's page file, of which a checkpoint makes two; no write waits."),
    empty::<13, 100>("etcd_disk_backend_defrag_duration_seconds",
        "Always empty: there is nothing to defragment."),
    histogram("etcd_disk_backend_snapshot_duration_seconds", |s| s.store.snapshots.as_ref(),
        "Time of a snapshot that a client took to its end, from its request on."),
    empty::<14, 1>("etcd_snap_fsync_duration_seconds",
        "Always empty: raft needs no snapshot files here."),
    empty::<14, 1>("etcd_snap_db_fsync_duration_seconds",
        "Always empty: raft needs no snapshot files here."),
    empty::<10, 100>("etcd_snap_db_save_total_duration_seconds",
        "Always empty: raft needs no snapshot files here."),
    empty::<14, 1>("etcd_debugging_snap_save_total_duration_seconds",
        "Always empty: raft needs no snapshot files here."),
    empty::<14, 1>("etcd_debugging_snap_save_marshalling_duration_seconds",
        "Always empty: raft needs no snapshot files here."),
    empty::<14, 1>("etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
        "Always empty: a commit of bbolt, which is not used."),
    empty::<14, 1>("etcd_debugging_disk_backend_commit_spill_duration_seconds",
        "Always empty: a commit of bbolt, which is not used."),
    empty::<14, 1>("etcd_debugging_disk_backend_commit_write_duration_seconds",
        "Always empty: a commit of bbolt, which is not used."),
    empty_ms::<13, 1>("etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "Always empty: a compaction pauses no request."),
    empty_ms::<13, 1>("etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
        "Always empty: a compaction pauses no request."),
    empty::<14, 1>("etcd_debugging_server_watch_send_loop_control_stream_duration_seconds",
        "Always empty: watch streams have no loop of their own."),
    empty::<14, 1>("etcd_debugging_server_watch_send_loop_progress_duration_seconds",
        "Always empty: watch streams have no loop of their own."),
    empty::<14, 1>("etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds",
        "Always empty: watch streams have no loop of their own."),
    empty::<14, 1>("etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds",
        "Always empty: watch streams have no loop of their own."),
    counter("etcd_debugging_store_expires_total", |_| Some(0),
        "Always 0: there is no store of API version 2."),
    counter("etcd_debugging_store_watch_requests_total", |_| Some(0),
        "Always 0: there is no store of API version 2."),
    gauge("etcd_debugging_store_watchers", Count(|_| Some(0)),
        "Always 0: there is no store of API version 2."),
    gauge("etcd_grpc_proxy_cache_hits_total", Count(|_| Some(0)),
        "Always 0: this process is no gRPC proxy."),
    gauge("etcd_grpc_proxy_cache_keys_total", Count(|_| Some(0)),
        "Always 0: this process is no gRPC proxy."),
    gauge("etcd_grpc_proxy_cache_misses_total", Count(|_| Some(0)),
        "Always 0: this process is no gRPC proxy."),
    counter("etcd_grpc_proxy_events_coalescing_total", |_| Some(0),
        "Always 0: this process is no gRPC proxy."),
    gauge("etcd_grpc_proxy_watchers_coalescing_total", Count(|_| Some(0)),
        "Always 0: this process is no gRPC proxy."),
];

fn slow(sample: &Sample) -> Option<u64> {
    let ranges: u64 = sample.meters.iter().map(|core| core.slow_ranges.value()).sum();
    sample.group.slow_applies.map(|applies| applies + ranges)
}

fn received_bytes(sample: &Sample) -> Option<u64> {
    Some(sample.meters.iter().map(|core| core.received_bytes.value()).sum())
}

fn sent_bytes(sample: &Sample) -> Option<u64> {
    Some(sample.meters.iter().map(|core| core.sent_bytes.value()).sum())
}

fn opened(sample: &Sample) -> Option<u64> {
    Some(sample.meters.iter().map(|core| core.connections_opened.value()).sum())
}

fn connections(sample: &Sample) -> Option<i64> {
    let closed: u64 = sample.meters.iter().map(|core| core.connections_closed.value()).sum();
    i64::try_from(opened(sample)?.saturating_sub(closed)).ok()
}

fn moved(sample: &Sample) -> Option<u64> {
    Some(sample.meters.iter().map(|core| core.connections_moved.value()).sum())
}

fn spread(sample: &Sample) -> Option<i64> {
    Some(sample.meters.iter().skip(1).map(|core| core.http2_connections.value()).sum())
}

fn floods(sample: &Sample) -> Option<u64> {
    Some(sample.meters.iter().map(|core| core.floods.value()).sum())
}

/// Writes the families with a single value.
pub(super) fn write(sample: &Sample, text: &mut Exposition) {
    for family in &FAMILIES {
        let name = family.name;
        let mut one = |value: Option<&dyn std::fmt::Display>| {
            if let Some(value) = value {
                text.head(name, family.kind, family.help);
                text.row(name, &[], value);
            }
        };
        match family.from {
            Count(from) => one(from(sample).as_ref().map(|value| value as _)),
            Signed(from) => one(from(sample).as_ref().map(|value| value as _)),
            Real(from) => one(from(sample).as_ref().map(|value| value as _)),
            Truth(from) => one(from(sample).map(u8::from).as_ref().map(|value| value as _)),
            From::Buckets(from) => {
                if let Some(buckets) = from(sample) {
                    text.head(name, family.kind, family.help);
                    text.buckets(name, &[], buckets);
                }
            }
            Empty(buckets) => {
                text.head(name, family.kind, family.help);
                text.buckets(name, &[], &buckets());
            }
        }
    }
}
