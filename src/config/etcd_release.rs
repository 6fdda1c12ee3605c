//! The releases of etcd that a cluster can move from and back to, and the flags that they have.

use std::fmt;

use super::args::FlagTarget;

/// Flags of etcd 3.7 that 3.5 lacks, or has only with `experimental-` in front.
const NOT_IN_3_5: [&str; 20] = [
    "bootstrap-defrag-threshold-megabytes",
    "compact-hash-check-time",
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "corrupt-check-time",
    "distributed-tracing-address",
    "distributed-tracing-instance-id",
    "distributed-tracing-sampling-rate",
    "distributed-tracing-service-name",
    "downgrade-check-time",
    "enable-distributed-tracing",
    "feature-gates",
    "log-format",
    "max-learners",
    "memory-mlock",
    "peer-skip-client-san-verification",
    "snapshot-catchup-entries",
    "warning-apply-duration",
    "warning-unary-request-duration",
    "watch-progress-notify-interval",
];
/// The flags of discovery that 3.5 has.
const DISCOVERY_OF_3_5: [&str; 3] = ["discovery-fallback", "discovery-srv", "discovery-srv-name"];
const GATES_OF_3_7: [&str; 2] = ["FastLeaseKeepAlive", "PriorityRequest"];

/// A minor version of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdRelease {
    /// 3.5
    V3_5,
    /// 3.6
    V3_6,
    /// 3.7
    V3_7,
}

impl EtcdRelease {
    /// Reads `3.6`, `3.6.` or `3.6.18`.
    #[must_use]
    pub fn of(version: &str) -> Option<EtcdRelease> {
        match version.strip_prefix("3.")?.split('.').next()? {
            "5" => Some(EtcdRelease::V3_5),
            "6" => Some(EtcdRelease::V3_6),
            "7" => Some(EtcdRelease::V3_7),
            _ => None,
        }
    }

    /// Whether it starts with one of [`Config::typed_flags`](super::Config::typed_flags).
    #[must_use]
    pub fn has(self, flag: &str) -> bool {
        if let Some(gate) = flag.strip_prefix("feature-gates=") {
            return self != EtcdRelease::V3_6 || !GATES_OF_3_7.contains(&gate);
        }
        let Some((target, is_experimental)) = FlagTarget::find(flag) else { return false };
        let is_new = NOT_IN_3_5.contains(&flag)
            || flag.starts_with("discovery-") && !DISCOVERY_OF_3_5.contains(&flag);
        match self {
            _ if target.is_own() || flag == "client-cert-allowed-cn" => false,
            EtcdRelease::V3_5 => !is_new,
            EtcdRelease::V3_6 => true,
            EtcdRelease::V3_7 => !is_experimental,
        }
    }
}

impl fmt::Display for EtcdRelease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            EtcdRelease::V3_5 => "3.5",
            EtcdRelease::V3_6 => "3.6",
            EtcdRelease::V3_7 => "3.7",
        })
    }
}
