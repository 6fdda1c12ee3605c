//! The rules of the quota: what a full store still takes, and when a member frees space.
//!
//! ```text
//!  in use   0        50 %            90 %          quota              quota + reserve
//!           |---------|---------------|--------------|--------------------|---------------->
//!  frees     in time    a checkpoint    all that it can, after each compaction
//!  takes     all puts                                  renewals of leases   compact_rev_key
//! ```
//!
//! Under the NOSPACE alarm the store takes what it takes above the quota. If a full disk has raised
//! the alarm, it takes no put at all.
//!
//! Tests: below; tests/sim/write_path/quota.rs; tests/sim/group/quota.rs.

use crate::base::alarms::{AlarmCause, Alarms};
use crate::base::effect::AlarmKind;
use crate::base::kube_key::{COMPACT_REV_KEY, CRITICAL_BYTES_MAX, is_lease_object};
use crate::shard::eval::{self, Allowance, Write};
use crate::wire::etcdserverpb::request_op::Request as Op;
use crate::wire::etcdserverpb::{PutRequest, RequestOp};

/// The reserve is this part of the quota.
const RESERVE_SHARE: u64 = 10;
/// Its least size. Writes in flight are not counted, so a few large ones may end above the quota.
const RESERVE_BYTES_MIN: u64 = 16 << 20;
/// The part of the reserve that a full store keeps in its layers before it compresses them.
const LAYERS_SHARE: u64 = 4;
/// Digits of the largest revision.
const REVISION_DIGITS_MAX: usize = 19;
/// What the quota counts for the grant of a lease.
pub(in crate::node) const GRANT_COST_BYTES: u64 = 64;

/// Bytes above a quota that only renewals of Kubernetes' leases may use.
#[must_use]
pub fn reserve_bytes(quota: u64) -> u64 {
    (quota / RESERVE_SHARE).max(RESERVE_BYTES_MIN)
}

/// How urgently a member needs the space that compactions have left unneeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::node) enum Pressure {
    /// The next regular checkpoint is soon enough.
    Low,
    /// A checkpoint follows each compaction.
    Raised,
    /// Checkpoints follow until all of that space is free.
    High,
}

/// How full this member's store is at one moment.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct Fill {
    /// `None`: no quota.
    pub(in crate::node) quota: Option<u64>,
    pub(in crate::node) in_use: u64,
    /// False for a moment after a start, when `in_use` is only an upper bound.
    pub(in crate::node) is_exact: bool,
}

impl Fill {
    /// Whether so many more bytes stay below the quota.
    pub(in crate::node) fn fits(self, cost: u64) -> bool {
        self.quota.is_none_or(|quota| self.in_use.saturating_add(cost) < quota)
    }

    /// Whether the store is below 90 % of the quota.
    pub(in crate::node) fn has_headroom(self) -> bool {
        self.quota.is_none_or(|quota| self.in_use < quota - quota / 10)
    }

    /// What a write may put. `prefix` is that of `--kubernetes-prefix`.
    pub(in crate::node) fn room(
        self,
        alarms: &Alarms,
        prefix: &str,
        write: Write<'_>,
    ) -> Allowance {
        let cost = eval::cost(write);
        match alarms.worst(AlarmKind::NoSpace) {
            None if self.fits(cost) => return Allowance::Enough,
            Some(AlarmCause::Disk) => return Allowance::Nothing,
            _ => {}
        }
        let quota = self.quota.map(|quota| quota.saturating_add(reserve_bytes(quota)));
        let has_reserve = Fill { quota, ..self }.fits(cost) || !self.is_exact;
        match only_put(write) {
            Some(put) if announces_compaction(put) => Allowance::Enough,
            Some(put) if has_reserve && is_renewal(prefix, put) => Allowance::Updates,
            _ => Allowance::Nothing,
        }
    }

    /// How urgently the member needs compacted space.
    pub(in crate::node) fn pressure(self, alarms: &Alarms) -> Pressure {
        match self.quota {
            None => Pressure::Low,
            Some(_) if !self.has_headroom() || lives_on_reserve(alarms) => Pressure::High,
            Some(quota) if self.in_use >= quota / 2 => Pressure::Raised,
            Some(_) => Pressure::Low,
        }
    }

    /// Whether a full store should write layers of so many bytes to its pages. Changes count with
    /// their whole size until then, and often with a small part of it afterwards.
    pub(in crate::node) fn wants_checkpoint(self, alarms: &Alarms, layer_bytes: u64) -> bool {
        self.quota.is_some_and(|quota| layer_bytes >= reserve_bytes(quota) / LAYERS_SHARE)
            && (!self.fits(0) || lives_on_reserve(alarms))
    }
}

/// Whether the NOSPACE alarm is on, though the disks have space.
fn lives_on_reserve(alarms: &Alarms) -> bool {
    alarms.worst(AlarmKind::NoSpace).is_some_and(|cause| cause != AlarmCause::Disk)
}

/// The put of a write that has exactly one, and beside it only ranges.
fn only_put(write: Write<'_>) -> Option<&PutRequest> {
    let txn = match write {
        Write::Put(put) => return Some(put),
        Write::Delete(_) => return None,
        Write::Txn(txn) => txn,
    };
    let changes = |op: &&RequestOp| !matches!(op.request, Some(Op::RequestRange(_)));
    let mut changes = txn.success.iter().chain(&txn.failure).filter(changes);
    match (&changes.next()?.request, changes.next()) {
        (Some(Op::RequestPut(put)), None) => Some(put),
        _ => None,
    }
}

/// The API server compacts only after this put has succeeded.
fn announces_compaction(put: &PutRequest) -> bool {
    put.key == COMPACT_REV_KEY && put.value.len() <= REVISION_DIGITS_MAX && !put.ignore_value
}

/// The value may be encrypted, so only its size is looked at.
fn is_renewal(prefix: &str, put: &PutRequest) -> bool {
    put.key.len() + put.value.len() <= CRITICAL_BYTES_MAX
        && !put.ignore_value
        && is_lease_object(prefix, &put.key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::MemberId;
    use crate::wire::etcdserverpb::{DeleteRangeRequest, RangeRequest, TxnRequest};

    const QUOTA: u64 = 1 << 30;
    const LEASE: &str = "/registry/leases/kube-node-lease/a";

    fn fill(percent: u64) -> Fill {
        Fill { quota: Some(QUOTA), in_use: QUOTA * percent / 100 + 1, is_exact: true }
    }

    fn alarms(cause: Option<AlarmCause>) -> Alarms {
        cause.map(|cause| ((MemberId(1), AlarmKind::NoSpace), cause)).into_iter().collect()
    }

    fn put(key: &'static str, bytes: usize) -> PutRequest {
        PutRequest { key: key.into(), value: vec![b'1'; bytes].into(), ..PutRequest::default() }
    }

    #[test]
    fn a_full_store_takes_renewals_within_the_reserve_and_compactions_beyond_it() {
        use AlarmCause::{Disk, Other, Quota};
        use Allowance::{Enough, Nothing, Updates};
        let puts = [put("/registry/pods/ci/a", 600), put(LEASE, 600), put("compact_rev_key", 7)];
        for (percent, cause, expected) in [
            (99, None, [Enough, Enough, Enough]),
            (100, None, [Nothing, Updates, Enough]),
            (10, Some(Other), [Nothing, Updates, Enough]),
            (109, Some(Quota), [Nothing, Updates, Enough]),
            (110, Some(Quota), [Nothing, Nothing, Enough]),
            (10, Some(Disk), [Nothing, Nothing, Nothing]),
        ] {
            let room = |put| fill(percent).room(&alarms(cause), "/registry", Write::Put(put));
            assert_eq!(puts.each_ref().map(room), expected, "{percent} % with {cause:?}");
        }
        let starting = Fill { is_exact: false, ..fill(300) };
        assert_eq!(starting.room(&alarms(Some(Quota)), "", Write::Put(&puts[1])), Updates);
    }

    #[test]
    fn nothing_else_gets_in_with_a_renewal() {
        let room = |success: Vec<Op>, failure: Vec<Op>| {
            let ops = |ops: Vec<Op>| ops.into_iter().map(|op| RequestOp { request: Some(op) });
            let (success, failure) = (ops(success).collect(), ops(failure).collect());
            let txn = TxnRequest { compare: Vec::new(), success, failure };
            fill(100).room(&Alarms::default(), "/registry", Write::Txn(&txn))
        };
        let renewal = || Op::RequestPut(put(LEASE, 600));
        assert_eq!(
            room(vec![renewal()], vec![Op::RequestRange(RangeRequest::default())]),
            Allowance::Updates
        );
        for other in [
            Op::RequestPut(put("other", 1)),
            Op::RequestDeleteRange(DeleteRangeRequest::default()),
            Op::RequestTxn(TxnRequest::default()),
        ] {
            assert_eq!(room(vec![renewal(), other.clone()], Vec::new()), Allowance::Nothing);
            assert_eq!(room(vec![renewal()], vec![other]), Allowance::Nothing);
        }
        let keeps_value = PutRequest { ignore_value: true, ..put(LEASE, 0) };
        for large in [put(LEASE, 5_000), put("compact_rev_key", 20), keeps_value] {
            assert_eq!(room(vec![Op::RequestPut(large)], Vec::new()), Allowance::Nothing);
        }
    }

    #[test]
    fn the_pressure_rises_with_the_fill_and_with_the_alarm() {
        use Pressure::{High, Low, Raised};
        let pressures = [49, 50, 89, 90].map(|percent| fill(percent).pressure(&alarms(None)));
        assert_eq!(pressures, [Low, Raised, Raised, High]);
        assert_eq!(fill(1).pressure(&alarms(Some(AlarmCause::Quota))), High);
        assert_eq!(fill(1).pressure(&alarms(Some(AlarmCause::Disk))), Low);
    }
}
