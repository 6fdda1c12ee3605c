//! Every method of the etcd release whose contract is kept, whether this build has it or not:
//! what its path is, how its stream flows, and which part serves it.

use bytes::Bytes;

use super::machine::CallMachine;
use super::services::{
    auth, cluster, concurrency, health, insight, kv, lease, maintenance, range_stream, snapshot,
    storage, watch,
};
use super::settings::FrontendSettings;
use super::status::{Code, Status};
use crate::wire::call::Request;

/// How messages flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// One in, one out.
    Unary,
    /// One in, many out.
    ServerStream,
    /// Many in, many out.
    BidiStream,
}

impl Flow {
    /// The name in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Flow::Unary => "unary",
            Flow::ServerStream => "server_stream",
            Flow::BidiStream => "bidi_stream",
        }
    }
}

/// The handler of a method.
#[derive(Clone, Copy, Debug)]
pub enum Serve {
    /// One request to the node, one answer.
    Unary(fn(Bytes, &FrontendSettings) -> Result<Request, Status>),
    /// A machine per call.
    Machine(fn() -> Box<dyn CallMachine>),
    /// This build does not have it.
    Absent,
}

/// One method.
#[derive(Clone, Copy, Debug)]
pub struct Method {
    /// Full name of the service.
    pub service: &'static str,
    /// Name within the service.
    pub name: &'static str,
    /// Path of the request.
    pub path: &'static str,
    /// How messages flow.
    pub flow: Flow,
    /// Its handler.
    pub serve: Serve,
}

macro_rules! method {
    ($service:literal, $name:literal, $flow:ident, $serve:expr) => {
        Method {
            service: $service,
            name: $name,
            path: concat!("/", $service, "/", $name),
            flow: Flow::$flow,
            serve: $serve,
        }
    };
}

/// How many methods there are.
pub const METHODS_COUNT: usize = METHODS.len();

/// Number of `Range`.
pub const RANGE: usize = 0;

/// Number of `Txn`.
pub const TXN: usize = 1;

/// Number of `RangeStream`.
pub const RANGE_STREAM: usize = 3;

/// Numbers of the methods that read or write keys.
pub const KEY_METHODS: std::ops::Range<usize> = 0..5;

/// Number of `Watch`.
pub const WATCH: usize = 6;

/// Number of `LeaseKeepAlive`.
pub const KEEP_ALIVE: usize = 9;

/// Number of `Defragment`, whose answer is the only one without a header.
pub const DEFRAGMENT: usize = 16;

/// Number of `Snapshot`.
pub const SNAPSHOT: usize = 18;

/// All methods. What is called most stands first.
pub static METHODS: [Method; 57] = [
    method!("etcdserverpb.KV", "Range", Unary, Serve::Unary(kv::range)),
    method!("etcdserverpb.KV", "Txn", Unary, Serve::Unary(kv::txn)),
    method!("etcdserverpb.KV", "Put", Unary, Serve::Unary(kv::put)),
    method!(
        "etcdserverpb.KV",
        "RangeStream",
        ServerStream,
        Serve::Machine(|| { Box::new(range_stream::RangeStream::new()) })
    ),
    method!("etcdserverpb.KV", "DeleteRange", Unary, Serve::Unary(kv::delete_range)),
    method!("etcdserverpb.KV", "Compact", Unary, Serve::Unary(kv::compact)),
    method!(
        "etcdserverpb.Watch",
        "Watch",
        BidiStream,
        Serve::Machine(|| { Box::new(watch::Watch::default()) })
    ),
    method!("etcdserverpb.Lease", "LeaseGrant", Unary, Serve::Unary(lease::grant)),
    method!("etcdserverpb.Lease", "LeaseRevoke", Unary, Serve::Unary(lease::revoke)),
    method!(
        "etcdserverpb.Lease",
        "LeaseKeepAlive",
        BidiStream,
        Serve::Machine(|| { Box::new(lease::KeepAlive::default()) })
    ),
    method!("etcdserverpb.Lease", "LeaseTimeToLive", Unary, Serve::Unary(lease::time_to_live)),
    method!("etcdserverpb.Lease", "LeaseLeases", Unary, Serve::Unary(lease::leases)),
    method!("etcdserverpb.Cluster", "MemberList", Unary, Serve::Unary(cluster::member_list)),
    method!("etcdserverpb.Maintenance", "Alarm", Unary, Serve::Unary(maintenance::alarm)),
    method!("etcdserverpb.Maintenance", "Status", Unary, Serve::Unary(maintenance::status)),
    method!("etcdserverpb.Maintenance", "Hash", Unary, Serve::Unary(maintenance::hash)),
    method!("etcdserverpb.Maintenance", "Defragment", Unary, Serve::Unary(maintenance::defragment)),
    method!("etcdserverpb.Maintenance", "HashKV", Unary, Serve::Unary(maintenance::hash_kv)),
    method!("etcdserverpb.Maintenance", "Snapshot", ServerStream, Serve::Machine(snapshot::start)),
    method!(
        "etcdserverpb.Maintenance",
        "MoveLeader",
        Unary,
        Serve::Unary(maintenance::move_leader)
    ),
    method!("etcdserverpb.Maintenance", "Downgrade", Unary, Serve::Unary(maintenance::downgrade)),
    method!("etcdserverpb.Cluster", "MemberAdd", Unary, Serve::Unary(cluster::member_add)),
    method!("etcdserverpb.Cluster", "MemberRemove", Unary, Serve::Unary(cluster::member_remove)),
    method!("etcdserverpb.Cluster", "MemberUpdate", Unary, Serve::Unary(cluster::member_update)),
    method!("etcdserverpb.Cluster", "MemberPromote", Unary, Serve::Unary(cluster::member_promote)),
    method!("etcdserverpb.Auth", "AuthEnable", Unary, Serve::Unary(auth::enable)),
    method!("etcdserverpb.Auth", "AuthDisable", Unary, Serve::Unary(auth::disable)),
    method!("etcdserverpb.Auth", "AuthStatus", Unary, Serve::Unary(auth::status)),
    method!("etcdserverpb.Auth", "Authenticate", Unary, Serve::Unary(auth::authenticate)),
    method!("etcdserverpb.Auth", "UserAdd", Unary, Serve::Unary(auth::user_add)),
    method!("etcdserverpb.Auth", "UserGet", Unary, Serve::Unary(auth::user_get)),
    method!("etcdserverpb.Auth", "UserList", Unary, Serve::Unary(auth::user_list)),
    method!("etcdserverpb.Auth", "UserDelete", Unary, Serve::Unary(auth::user_delete)),
    method!(
        "etcdserverpb.Auth",
        "UserChangePassword",
        Unary,
        Serve::Unary(auth::user_change_password)
    ),
    method!("etcdserverpb.Auth", "UserGrantRole", Unary, Serve::Unary(auth::user_grant_role)),
    method!("etcdserverpb.Auth", "UserRevokeRole", Unary, Serve::Unary(auth::user_revoke_role)),
    method!("etcdserverpb.Auth", "RoleAdd", Unary, Serve::Unary(auth::role_add)),
    method!("etcdserverpb.Auth", "RoleGet", Unary, Serve::Unary(auth::role_get)),
    method!("etcdserverpb.Auth", "RoleList", Unary, Serve::Unary(auth::role_list)),
    method!("etcdserverpb.Auth", "RoleDelete", Unary, Serve::Unary(auth::role_delete)),
    method!(
        "etcdserverpb.Auth",
        "RoleGrantPermission",
        Unary,
        Serve::Unary(auth::role_grant_permission)
    ),
    method!(
        "etcdserverpb.Auth",
        "RoleRevokePermission",
        Unary,
        Serve::Unary(auth::role_revoke_permission)
    ),
    method!("v3electionpb.Election", "Campaign", Unary, Serve::Machine(concurrency::campaign)),
    method!("v3electionpb.Election", "Proclaim", Unary, Serve::Machine(concurrency::proclaim)),
    method!("v3electionpb.Election", "Leader", Unary, Serve::Machine(concurrency::leader)),
    method!("v3electionpb.Election", "Observe", ServerStream, Serve::Machine(concurrency::observe)),
    method!("v3electionpb.Election", "Resign", Unary, Serve::Machine(concurrency::resign)),
    method!("v3lockpb.Lock", "Lock", Unary, Serve::Machine(concurrency::lock)),
    method!("v3lockpb.Lock", "Unlock", Unary, Serve::Machine(concurrency::unlock)),
    method!(
        "grpc.health.v1.Health",
        "Check",
        Unary,
        Serve::Machine(|| { Box::new(health::Health::check()) })
    ),
    method!(
        "grpc.health.v1.Health",
        "Watch",
        ServerStream,
        Serve::Machine(|| { Box::new(health::Health::watch()) })
    ),
    method!("grpc.health.v1.Health", "List", Unary, Serve::Absent),
    method!("ringbolt.Storage", "Format", Unary, Serve::Unary(storage::format)),
    method!("ringbolt.Storage", "Upgrade", Unary, Serve::Unary(storage::upgrade)),
    method!("ringbolt.Insight", "Top", Unary, Serve::Unary(insight::top)),
    method!("ringbolt.Insight", "Usage", Unary, Serve::Unary(insight::usage)),
    method!("ringbolt.Insight", "Slow", Unary, Serve::Unary(insight::slow)),
];

/// The method of a path.
#[must_use]
pub fn find(path: &str) -> Option<usize> {
    METHODS.iter().position(|method| method.path == path)
}

/// Whether a member without a vote serves a method; of `Range` only the serializable ones.
#[must_use]
pub fn serves_learner(method: usize) -> bool {
    let Method { service, name, .. } = METHODS[method];
    method == RANGE || method == SNAPSHOT || name == "Status" || service == "grpc.health.v1.Health"
}

/// The error for a call to an unknown path.
#[must_use]
pub fn unimplemented(path: &str) -> Status {
    if let Some(index) = find(path) {
        let Method { service, name, .. } = METHODS[index];
        let text = format!(
            "unknown method {name} for service {service}: this build of Ringbolt does not have it"
        );
        return Status::new(Code::Unimplemented, text);
    }
    let Some((service, name)) = path.strip_prefix('/').and_then(|rest| rest.rsplit_once('/'))
    else {
        return Status::new(Code::Unimplemented, format!("malformed method name: {path:?}"));
    };
    if METHODS.iter().any(|method| method.service == service) {
        let text = format!("unknown method {name} for service {service}");
        return Status::new(Code::Unimplemented, text);
    }
    Status::new(Code::Unimplemented, format!("unknown service {service}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_is_found_by_its_path_and_named_once() {
        for (index, method) in METHODS.iter().enumerate() {
            assert_eq!(find(method.path), Some(index), "{}", method.path);
        }
        assert_eq!(find("/etcdserverpb.KV/range"), None);
        assert_eq!(METHODS[DEFRAGMENT].name, "Defragment");
        assert_eq!(METHODS[TXN].name, "Txn");
        assert_eq!(METHODS[SNAPSHOT].name, "Snapshot");
        assert_eq!(METHODS[KEEP_ALIVE].name, "LeaseKeepAlive");
        assert_eq!([METHODS[RANGE_STREAM].name, METHODS[WATCH].name], ["RangeStream", "Watch"]);
        let names: Vec<&str> = METHODS[KEY_METHODS].iter().map(|method| method.name).collect();
        assert_eq!(names, ["Range", "Txn", "Put", "RangeStream", "DeleteRange"]);
    }

    #[test]
    fn what_is_not_served_is_said_honestly() {
        let cases = [
            (
                "/grpc.health.v1.Health/List",
                "unknown method List for service grpc.health.v1.Health: \
                 this build of Ringbolt does not have it",
            ),
            ("/etcdserverpb.KV/Nothing", "unknown method Nothing for service etcdserverpb.KV"),
            ("/grpc.reflection.v1/Info", "unknown service grpc.reflection.v1"),
            ("nothing", "malformed method name: \"nothing\""),
        ];
        for (path, text) in cases {
            let status = unimplemented(path);
            assert_eq!((status.code, &*status.message), (Code::Unimplemented, text));
        }
    }
}
