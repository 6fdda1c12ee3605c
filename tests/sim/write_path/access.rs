//! Who may do what, while it changes.

use std::sync::Arc;

use ringbolt::base::access::Permission;
use ringbolt::base::reject::AuthReject;
use ringbolt::base::secret::Secret;
use ringbolt::wire::auth::{AuthRequest, Caller, Password, Proof};

use super::*;

fn user(name: &str) -> Caller {
    Caller::User(Arc::from(name), Proof::Certificate)
}

fn ask_as(rig: &mut Rig, name: &str, request: Request) -> Reply {
    let call = rig.call_as(0, user(name), request);
    rig.run();
    rig.reply(call).expect("an answer once everything has run")
}

/// A member on which root may do everything, and ada too, by a role.
fn rig_of_ada() -> Rig {
    let mut rig = rig();
    let name = str::to_owned;
    let (key, range_end) = (Bytes::from_static(&[0]), Bytes::from_static(&[0]));
    let everything = Permission { reads: true, writes: true, key, range_end };
    let add = |user: &str| {
        let password = Password::Hashed(Secret::default());
        AuthRequest::UserAdd { name: name(user), password }
    };
    let requests = [
        add("root"),
        add("ada"),
        AuthRequest::UserGrantRole { user: name("root"), role: name("root") },
        AuthRequest::RoleAdd { name: name("all") },
        AuthRequest::RoleGrantPermission { role: name("all"), permission: Some(everything) },
        AuthRequest::UserGrantRole { user: name("ada"), role: name("all") },
        AuthRequest::Enable,
    ];
    for request in requests {
        rig.ask(0, Request::Auth(request)).expect("a change");
    }
    rig
}

fn revoke() -> Request {
    let (user, role) = ("ada".to_owned(), "all".to_owned());
    Request::Auth(AuthRequest::UserRevokeRole { user, role })
}

#[test]
fn what_was_let_in_before_a_role_is_revoked_writes_nothing_after_it() {
    let mut rig = rig_of_ada();
    let (here, there) = (rig.key(0, 0), rig.key(1, 0));
    assert!(ask_as(&mut rig, "ada", put(&here, "1")).is_ok());
    // The first shard is latched for the change, the second has not heard of it yet.
    let change = rig.call_as(0, user("root"), revoke());
    rig.step(0);
    let one = rig.call_as(1, user("ada"), put(&here, "2"));
    let both = vec![Op::RequestPut(put_of(&here, "2", 0)), Op::RequestPut(put_of(&there, "2", 0))];
    let both = rig.call_as(1, user("ada"), txn(both));
    rig.run();
    assert!(rig.reply(change).expect("an answer").is_ok());
    for late in [one, both] {
        let reply = rig.reply(late).expect("an answer");
        assert_eq!(reply.err(), Some(AuthReject::OldRevision.into()));
    }
    let denied = ask_as(&mut rig, "ada", put(&here, "3"));
    assert_eq!(denied.err(), Some(AuthReject::PermissionDenied.into()));
    let Ok(Answer::Range(found)) = ask_as(&mut rig, "root", Request::Range(get(&here, 0))) else {
        panic!("root may read");
    };
    assert_eq!(found.records[0].value(), b"1");
}

#[test]
fn what_was_asked_before_it_was_switched_on_needs_a_name_after_it() {
    let mut rig = rig_of_ada();
    let key = rig.key(0, 0);
    assert!(ask_as(&mut rig, "root", Request::Auth(AuthRequest::Disable)).is_ok());
    rig.call(0, Request::Auth(AuthRequest::Enable));
    rig.step(0);
    let late = rig.call(1, put(&key, "2"));
    rig.run();
    let reply = rig.reply(late).expect("an answer");
    assert_eq!(reply.err(), Some(AuthReject::UserEmpty.into()));
}
