//! Any core renews a lease while the orderer's core expires it or revokes it.

#[path = "../../src/lease/shared_deadline.rs"]
mod shared_deadline;

use std::sync::Arc;

use loom::thread::{self, JoinHandle};
use ringbolt::base::Tick;

use crate::check;
use shared_deadline::{Renewal, SharedDeadline};

fn at_s(seconds: u64) -> Tick {
    Tick(0).plus_ms(seconds * 1_000)
}

/// A lease with a TTL of 5 s that is due at 1 s, and two cores that renew it at 1 s and at 2 s.
fn renewed_twice() -> (Arc<SharedDeadline>, [JoinHandle<Renewal>; 2]) {
    let lease = Arc::new(SharedDeadline::new(5));
    lease.set(Some(at_s(1)));
    let renewals = [1, 2].map(|seconds| {
        let lease = Arc::clone(&lease);
        thread::spawn(move || lease.renew(at_s(seconds)))
    });
    (lease, renewals)
}

#[test]
fn a_renewal_and_an_expiry_never_both_succeed() {
    check(|| {
        let (lease, renewals) = renewed_twice();
        let has_ended = lease.end_if_due(at_s(2));
        let expected = if has_ended { Renewal::Going } else { Renewal::Renewed(5) };
        assert_eq!(renewals.map(|core| core.join().expect("a renewal")), [expected; 2]);
        assert_eq!(lease.deadline(), (!has_ended).then(|| at_s(7)));
    });
}

#[test]
fn a_renewal_does_not_revive_a_revoked_lease() {
    check(|| {
        let (lease, renewals) = renewed_twice();
        lease.end();
        for core in renewals {
            core.join().expect("a renewal");
        }
        assert_eq!(lease.renew(at_s(3)), Renewal::Going);
    });
}

#[test]
fn nothing_is_renewed_before_its_time_or_after_its_end() {
    check(|| {
        let lease = SharedDeadline::new(5);
        assert_eq!(lease.renew(at_s(1)), Renewal::NotLeading);
        lease.set(Some(at_s(9)));
        assert_eq!(lease.renew(at_s(1)), Renewal::Renewed(5));
        assert_eq!(lease.deadline(), Some(at_s(9)), "more was promised");
        assert_eq!(lease.renew(at_s(5)), Renewal::Renewed(5));
        assert_eq!(lease.deadline(), Some(at_s(10)));
        lease.end();
        assert_eq!(lease.renew(at_s(5)), Renewal::Going);
        assert_eq!(lease.deadline(), None);
    });
}
