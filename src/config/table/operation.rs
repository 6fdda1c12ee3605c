//! Flags of logs, metrics, features and dangers.

use super::super::flag::Flag;
use super::super::flag::FlagKind::{Bool, Dropped, Duration, Gates, Int, List, Text, Uint};
use super::super::flag::Support::{Built, Ignored};

const NO_PASSES: &str = "a compaction does not scan the store";

#[rustfmt::skip]
pub(super) const LOGGING: [Flag; 7] = [
    Flag::new("logger", Text, "zap", Built,
        "Format of structured logs; only \"zap\", etcd's."),
    Flag::new("log-outputs", List, "default", Built,
        "Where logs go: default and stderr, stdout, or paths of files."),
    Flag::new("log-level", Text, "info", Built,
        "Least severe level that is logged: debug, info, warn, error, panic or fatal."),
    Flag::new("log-format", Text, "json", Built,
        "json, or console for a format that is easier to read."),
    Flag::new("enable-log-rotation", Bool, "false", Built,
        "Replace the one file of --log-outputs by a new one when it is full."),
    Flag::new("log-rotation-config-json", Text,
        "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \
          \"compress\": false}",
        Built,
        "MiB of a file, days and number of old files, and whether gzip compresses them."),
    Flag::new("warning-unary-request-duration", Duration, "300ms", Built,
        "A unary call that takes longer is logged, without its values."),
];

#[rustfmt::skip]
pub(super) const MONITORING: [Flag; 7] = [
    Flag::new("enable-pprof", Bool, "false", Ignored("there is no Go runtime to profile; use perf"),
        "Serve profiles below /debug/pprof/."),
    Flag::new("metrics", Text, "basic", Built,
        "\"extensive\" adds a histogram of calls."),
    Flag::new("enable-distributed-tracing", Bool, "false", Built,
        "Send spans of calls to a collector, by OTLP over gRPC without TLS."),
    Flag::new("distributed-tracing-address", Text, "localhost:4317", Built,
        "Address of the collector."),
    Flag::new("distributed-tracing-service-name", Text, "etcd", Built,
        "Name of the service in spans."),
    Flag::new("distributed-tracing-instance-id", Text, "", Built,
        "Name of this member in spans."),
    Flag::new("distributed-tracing-sampling-rate", Int, "0", Built,
        "Calls of a million that are traced. If the caller has a trace, the caller decides."),
];

#[rustfmt::skip]
pub(super) const FEATURES: [Flag; 10] = [
    Flag::new("feature-gates", Gates, "", Built,
        "Name=true|false,...: CompactHashCheck, FastLeaseKeepAlive, InitialCorruptCheck,\n\
         LeaseCheckpoint, LeaseCheckpointPersist, PriorityRequest, SetMemberLocalAddr,\n\
         StopGRPCServiceOnDefrag, TxnModeWriteWithSharedBuffer, AllAlpha, AllBeta.\n\
         CompactHashCheck: the leader compares compacted history with other members.\n\
         InitialCorruptCheck: a member does not start if its store differs from the others'.\n\
         SetMemberLocalAddr: a member calls the others from its advertised IP address."),
    Flag::new("corrupt-check-time", Duration, "0", Built,
        "Time between two comparisons of the leader's store with those of other members.\n\
         A difference raises the alarm CORRUPT. 0: no comparisons."),
    Flag::new("compact-hash-check-time", Duration, "1m", Built,
        "Time between two comparisons of compacted history with other members.\n\
         It needs the feature gate CompactHashCheck."),
    Flag::new("compaction-batch-limit", Int, "0", Ignored(NO_PASSES),
        "Most revisions deleted by one step of a compaction."),
    Flag::new("compaction-sleep-interval", Duration, "0", Ignored(NO_PASSES),
        "Pause between two such steps."),
    Flag::new("watch-progress-notify-interval", Duration, "0", Built,
        "Time between two progress notices to a watcher that asked for them. 0: 10 minutes."),
    Flag::new("warning-apply-duration", Duration, "100ms", Built,
        "A write that takes longer to apply is logged; it and a slower Range are counted."),
    Flag::new("bootstrap-defrag-threshold-megabytes", Uint, "0",
        Ignored("there is nothing to defragment"),
        "Defragment at start if that frees as much."),
    Flag::new("max-learners", Int, "1", Built,
        "Most learners of the group."),
    Flag::new("downgrade-check-time", Duration, "5s", Ignored("there are no downgrades"),
        "Time between two looks at a downgrade under way."),
];

#[rustfmt::skip]
pub(super) const UNSAFE: [Flag; 2] = [
    Flag::new("force-new-cluster", Bool, "false", Built,
        "Forget the other members, which are lost, and go on alone. All entries of the log are\n\
         kept, also those that are not known to be committed: they may have been acknowledged."),
    Flag::new("unsafe-no-fsync", Bool, "false", Ignored("the server syncs all the same: it \
            acknowledges no write before that is durable"),
        "Do not wait for the disk."),
];

const fn dropped(name: &'static str) -> Flag {
    Flag::new(name, Dropped, "", Built, "")
}

/// What etcd 0.4 had: accepted without a word, as etcd does.
pub(super) const DROPPED: [Flag; 15] = [
    dropped("cluster-active-size"),
    dropped("cluster-remove-delay"),
    dropped("cluster-sync-interval"),
    dropped("config"),
    dropped("force"),
    dropped("max-result-buffer"),
    dropped("max-retry-attempts"),
    dropped("peer-heartbeat-interval"),
    dropped("peer-election-timeout"),
    dropped("retry-interval"),
    dropped("snapshot"),
    dropped("v"),
    dropped("vv"),
    dropped("test.coverprofile"),
    dropped("test.outputdir"),
];
