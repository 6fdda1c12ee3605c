//! Terms that end while the member goes on.

use ringbolt::base::secret::Secret;
use ringbolt::wire::auth::{AuthAnswer, AuthRequest, Password};

use super::*;

/// The term ends, and another one opens.
pub(super) fn change_term(rig: &mut Rig) {
    rig.machine.step_down(rig.now);
    rig.run();
    assert!(!rig.machine.is_open());
    for _ in 0..40 {
        rig.pass(100);
        rig.run();
    }
    assert!(rig.machine.is_open(), "a lone voter is elected again");
}

#[test]
fn a_write_in_the_log_is_answered_by_the_next_term() {
    let mut rig = rig();
    let key = rig.key(0, 0);
    let write = rig.call(0, put(&key, "v"));
    rig.step(0);
    assert!(!rig.disk.pending().is_empty(), "the entry is on its way to the disk");
    change_term(&mut rig);
    assert_eq!(revision(rig.reply(write)), 2);
    assert_eq!(revision(Some(rig.ask(1, put(&key, "w")))), 3);
}

#[test]
fn a_write_that_is_not_in_the_log_is_refused_and_its_revision_free() {
    let mut rig = rig();
    let (a, b) = (rig.key(0, 0), rig.key(1, 0));
    // The second core evaluates, and its proposal is still on its way when the term ends.
    let lost = rig.call(1, put(&b, "lost"));
    rig.step(1);
    change_term(&mut rig);
    assert_eq!(refused(rig.reply(lost)), Reject::LeaderChanged);
    assert_eq!(revision(Some(rig.ask(0, put(&a, "v")))), 2);
    let Ok(Answer::Range(found)) = rig.ask(1, Request::Range(get(&b, 0))) else { panic!() };
    assert_eq!(found.count, 0);
}

#[test]
fn a_write_that_was_not_evaluated_waits_for_the_next_term() {
    let mut rig = rig();
    let (a, b) = (rig.key(0, 0), rig.key(1, 0));
    // A transaction has latched the first shard and waits for the second.
    let both = rig.call(0, puts(&[&a, &b], "both"));
    rig.step(0);
    let one = rig.call(0, put(&a, "one"));
    rig.step(0);
    rig.machine.step_down(rig.now);
    // A core that has not heard of the end sends another one.
    let late = rig.call(1, put(&a, "late"));
    rig.step(1);
    change_term(&mut rig);
    let mut revisions = [both, one, late].map(|call| revision(rig.reply(call)));
    revisions.sort_unstable();
    assert_eq!(revisions, [2, 3, 4], "each is executed once");
}

#[test]
fn leases_and_alarms_go_on_as_they_were_committed() {
    let mut rig = rig();
    let b = rig.key(1, 0);
    assert!(rig.ask(0, grant(7)).is_ok());
    assert_eq!(revision(Some(rig.ask(1, Request::Put(put_of(&b, "v", 7))))), 2);
    // Its end is not decided: the second shard is not latched yet.
    let revoke = rig.call(0, Request::LeaseRevoke(LeaseId(7)));
    rig.step(0);
    change_term(&mut rig);
    assert_eq!(revision(rig.reply(revoke)), 3, "the next term carries it out");
    assert!(rig.ask(0, grant(7)).is_ok());
    change_term(&mut rig);
    let renewed = rig.ask(1, Request::LeaseKeepAlive(LeaseId(7)));
    assert!(matches!(renewed, Ok(Answer::LeaseKeepAlive { ttl_s: 600, .. })), "{renewed:?}");
}

#[test]
fn rights_that_were_never_committed_let_no_client_in() {
    let mut rig = rig();
    let name = str::to_owned;
    let user = |user: &str| AuthRequest::UserAdd {
        name: name(user),
        password: Password::Hashed(Secret::default()),
    };
    assert!(rig.ask(0, Request::Auth(user("ada"))).is_ok());
    // Both lanes of the log are busy, so that what is decided now gets into no entry.
    let keys = [rig.key(0, 0), rig.key(0, 1)];
    let writes = keys.clone().map(|key| {
        let write = rig.call(0, put(&key, "v"));
        rig.step(0);
        write
    });
    let lost = rig.call(0, Request::Auth(user("eve")));
    decide(&mut rig);
    change_term(&mut rig);
    assert_eq!(refused(rig.reply(lost)), Reject::LeaderChanged);
    assert!(writes.into_iter().all(|write| rig.reply(write).is_some_and(|reply| reply.is_ok())));
    let Ok(Answer::Auth { answer, .. }) = rig.ask(1, Request::Auth(AuthRequest::UserList)) else {
        panic!("a list of users")
    };
    assert!(matches!(answer, AuthAnswer::Names(names) if names == ["ada"]));
}
