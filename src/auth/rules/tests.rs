//! Every change and its refusals, and the one function that lets in, against a directory that is
//! built by the very rules.

use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::auth::{Permit, Policy};
use crate::wire::auth::{Caller, Proof};
use crate::wire::call::Request;
use crate::wire::etcdserverpb as pb;
use pb::request_op::Request as Op;

fn apply(directory: &mut Directory, request: &AuthRequest) -> Result<usize, Reject> {
    let changes = change(directory, request)?;
    changes.iter().for_each(|change| directory.apply(change));
    Ok(changes.len())
}

fn permission(rights: u8, key: &'static str, end: &'static str) -> Permission {
    let (key, range_end) = (Bytes::from(key), Bytes::from(end));
    Permission { reads: rights & 1 != 0, writes: rights & 2 != 0, key, range_end }
}

fn hashed() -> Password {
    Password::Hashed(Secret::new(format!("$2b$04${}", "a".repeat(53)).into_bytes()))
}

fn user_add(name: &str) -> AuthRequest {
    AuthRequest::UserAdd { name: name.to_owned(), password: hashed() }
}

fn role_add(name: &str) -> AuthRequest {
    AuthRequest::RoleAdd { name: name.to_owned() }
}

fn grant_role(user: &str, role: &str) -> AuthRequest {
    AuthRequest::UserGrantRole { user: user.to_owned(), role: role.to_owned() }
}

fn permit(role: &str, permission: Permission) -> AuthRequest {
    AuthRequest::RoleGrantPermission { role: role.to_owned(), permission: Some(permission) }
}

/// root; ada, who reads and writes [a,c); ben, who reads a and writes from x on; on.
fn town() -> Directory {
    let mut directory = Directory::new();
    let requests = [
        user_add("root"),
        grant_role("root", "root"),
        user_add("ada"),
        user_add("ben"),
        role_add("ab"),
        role_add("x"),
        permit("ab", permission(3, "a", "c")),
        permit("x", permission(1, "a", "")),
        permit("x", permission(2, "x", "\0")),
        grant_role("ada", "ab"),
        grant_role("ben", "x"),
        AuthRequest::Enable,
    ];
    for request in &requests {
        assert!(apply(&mut directory, request).expect("a change") > 0, "{request:?}");
    }
    assert_eq!(directory.revision, 12, "every change counts but the last");
    directory
}

#[test]
fn what_would_lock_out_or_is_not_there_is_refused() {
    let mut town = town();
    let text = str::to_owned;
    let cases = [
        (user_add(""), No::UserEmpty),
        (user_add("ada"), No::UserExists),
        (role_add(""), No::RoleEmpty),
        (role_add("ab"), No::RoleExists),
        (grant_role("none", "ab"), No::UserNotFound),
        (grant_role("ada", "none"), No::RoleNotFound),
        (AuthRequest::UserDelete { name: text("root") }, No::InvalidManagement),
        (AuthRequest::UserDelete { name: text("none") }, No::UserNotFound),
        (AuthRequest::RoleDelete { name: text("root") }, No::InvalidManagement),
        (AuthRequest::RoleDelete { name: text("none") }, No::RoleNotFound),
        (
            AuthRequest::UserRevokeRole { user: text("root"), role: text("root") },
            No::InvalidManagement,
        ),
        (AuthRequest::UserRevokeRole { user: text("ada"), role: text("x") }, No::RoleNotGranted),
        (permit("ab", permission(1, "", "")), No::InvalidManagement),
        (permit("ab", permission(1, "b", "a")), No::InvalidManagement),
        (permit("none", permission(1, "a", "")), No::RoleNotFound),
        (
            AuthRequest::RoleGrantPermission { role: text("ab"), permission: None },
            No::PermissionNotGiven,
        ),
        (
            AuthRequest::RoleRevokePermission {
                role: text("ab"),
                permission: permission(0, "a", ""),
            },
            No::PermissionNotGranted,
        ),
        (
            AuthRequest::UserAdd {
                name: text("new"),
                password: Password::Hashed(Secret::new(&b"no hash"[..])),
            },
            No::NoPasswordUser,
        ),
    ];
    for (request, reject) in cases {
        assert_eq!(apply(&mut town, &request), Err(reject.into()), "{request:?}");
    }
    assert_eq!(apply(&mut town, &AuthRequest::Enable), Ok(0));
    assert_eq!(apply(&mut town, &grant_role("ada", "ab")), Ok(0), "twice is once");
    let long = "n".repeat(ACCESS_NAME_BYTES_MAX + 1);
    assert_eq!(apply(&mut town, &role_add(&long)), Err(No::NameTooLong.into()));
    let large = |first: u8| {
        let key = Bytes::from(vec![first; ACCESS_ENTRY_BYTES_MAX / 2]);
        let permission = Permission { key, ..permission(1, "", "") };
        AuthRequest::RoleGrantPermission { role: "ab".to_owned(), permission: Some(permission) }
    };
    assert!(apply(&mut town, &large(1)).is_ok());
    assert_eq!(apply(&mut town, &large(2)), Err(No::EntryTooLarge.into()));
}

#[test]
fn a_hash_with_a_cost_that_bcrypt_does_not_have_is_none() {
    let hash = |cost: &str| format!("$2a${cost}${}", "a".repeat(53));
    assert!(is_bcrypt(hash("10").as_bytes()));
    for cost in ["03", "32", "1x", "99"] {
        assert!(!is_bcrypt(hash(cost).as_bytes()), "{cost}");
    }
    assert!(!is_bcrypt(&hash("10").as_bytes()[..59]));
}

#[test]
fn a_role_goes_with_its_grants_and_users_keep_the_rest() {
    let mut town = town();
    assert_eq!(apply(&mut town, &AuthRequest::RoleDelete { name: "ab".to_owned() }), Ok(3));
    let ada = &town.users["ada"].user;
    assert!(ada.roles.is_empty() && ada.password.is_some());
    assert_eq!(town.users["ben"].user.roles.len(), 1);
}

fn user(name: &str) -> Caller {
    Caller::User(Arc::from(name), Proof::Certificate)
}

fn range(key: &'static str, end: &'static str) -> pb::RangeRequest {
    pb::RangeRequest { key: Bytes::from(key), range_end: Bytes::from(end), ..Default::default() }
}

fn put(key: &'static str) -> pb::PutRequest {
    pb::PutRequest { key: Bytes::from(key), ..Default::default() }
}

fn op(op: Op) -> pb::RequestOp {
    pb::RequestOp { request: Some(op) }
}

/// `op` in either branch, or in a transaction within one.
fn nested(one: Op) -> Vec<Request> {
    let success = pb::TxnRequest { success: vec![op(one.clone())], ..Default::default() };
    let failure = pb::TxnRequest { failure: vec![op(one)], ..Default::default() };
    let deep =
        pb::TxnRequest { success: vec![op(Op::RequestTxn(failure.clone()))], ..Default::default() };
    [success, failure, deep].map(Request::Txn).to_vec()
}

#[test]
fn a_transaction_needs_what_its_parts_need_wherever_they_stand() {
    let mut policy = Policy::new(Arc::new(town()));
    // (operation, may ada, may ben)
    let delete = |key: &'static str, end: &'static str, prev_kv| {
        let (key, range_end) = (Bytes::from(key), Bytes::from(end));
        pb::DeleteRangeRequest { key, range_end, prev_kv }
    };
    let prev = |key| pb::PutRequest { prev_kv: true, ..put(key) };
    let cases = [
        (Op::RequestRange(range("a", "")), true, true),
        (Op::RequestRange(range("a", "c")), true, false),
        (Op::RequestRange(range("a", "\0")), false, false),
        (Op::RequestRange(range("x", "")), false, false),
        (Op::RequestPut(put("b")), true, false),
        (Op::RequestPut(put("xx")), false, true),
        (Op::RequestPut(prev("b")), true, false),
        (Op::RequestPut(prev("xx")), false, false),
        (Op::RequestDeleteRange(delete("x", "\0", false)), false, true),
        (Op::RequestDeleteRange(delete("x", "\0", true)), false, false),
        (Op::RequestDeleteRange(delete("a", "d", false)), false, false),
    ];
    for (one, ada, ben) in cases {
        for request in nested(one) {
            for (name, may) in [("ada", ada), ("ben", ben), ("root", true), ("none", false)] {
                let admitted = policy.admit(&user(name), &request);
                let is_right = match admitted {
                    Ok(_) => may,
                    Err(reject) => !may && reject == No::PermissionDenied.into(),
                };
                assert!(is_right, "{name}: {request:?}: {admitted:?}");
            }
            let anonymous = policy.admit(&Caller::Anonymous, &request);
            assert_eq!(anonymous.err(), Some(No::UserEmpty.into()));
        }
    }
}

/// A watch takes the right to every key that it may ever show, as a range does.
#[test]
fn a_watch_needs_its_whole_range() {
    let mut policy = Policy::new(Arc::new(town()));
    // (key, end, may ben): he may read a and nothing else.
    let cases = [
        ("a", "", true),
        ("a", "b", false),
        ("a", "\0", false),
        ("", "\0", false),
        ("", "", false),
        ("x", "", false),
    ];
    for (key, end, ben) in cases {
        let (key, range_end) = (Bytes::from(key), Bytes::from(end));
        let create = pb::WatchCreateRequest { key, range_end, ..Default::default() };
        let union = pb::watch_request::RequestUnion::CreateRequest(create.clone());
        let request = Request::Watch(pb::WatchRequest { request_union: Some(union) });
        assert_eq!(policy.admit(&user("ben"), &request).is_ok(), ben, "{create:?}");
        assert!(policy.admit(&user("root"), &request).is_ok(), "{create:?}");
    }
}

#[test]
fn a_client_that_puts_a_key_on_a_lease_answers_for_all_keys_on_it() {
    let mut policy = Policy::new(Arc::new(town()));
    let leased = pb::PutRequest { lease: 7, ..put("b") };
    let mut requests = nested(Op::RequestPut(leased.clone()));
    requests.push(Request::Put(leased));
    for request in requests {
        assert!(matches!(policy.admit(&user("ada"), &request), Ok(Permit::Leased(_))));
        assert!(matches!(policy.admit(&user("root"), &request), Ok(Permit::Free)));
        assert_eq!(crate::auth::leases_of(&request), [crate::base::LeaseId(7)]);
    }
}

#[test]
fn tokens_are_over_with_the_password_and_signed_ones_with_any_change() {
    let mut town = town();
    let admit = |town: &Directory, name: &str, proof| {
        let caller = Caller::User(Arc::from(name), proof);
        let request = Request::Range(range("a", ""));
        Policy::new(Arc::new(town.clone())).admit(&caller, &request).map(|_| ())
    };
    let (token, signed) = (Proof::Token(town.revision), Proof::Signed(town.revision));
    assert_eq!(admit(&town, "ada", token), Ok(()));
    assert_eq!(admit(&town, "ada", signed), Ok(()));
    assert_eq!(apply(&mut town, &role_add("other")), Ok(2));
    assert_eq!(admit(&town, "ada", token), Ok(()));
    assert_eq!(admit(&town, "ada", signed), Err(No::OldRevision.into()));
    assert_eq!(admit(&town, "root", signed), Err(No::OldRevision.into()));
    let other = Password::Hashed(Secret::new(format!("$2b$04${}", "b".repeat(53)).into_bytes()));
    let password = AuthRequest::UserChangePassword { name: "ada".to_owned(), password: other };
    assert_eq!(apply(&mut town, &password), Ok(2));
    assert_eq!(admit(&town, "ada", token), Err(No::InvalidToken.into()));
    assert_eq!(admit(&town, "ben", token), Ok(()));
    assert_eq!(admit(&town, "ada", Proof::Token(town.revision)), Ok(()));
    assert_eq!(apply(&mut town, &AuthRequest::Disable), Ok(1));
    assert_eq!(admit(&town, "ada", token), Ok(()), "it is off");
    assert_eq!(apply(&mut town, &AuthRequest::Enable), Ok(1));
    assert_eq!(admit(&town, "ben", token), Err(No::InvalidToken.into()));
}
