//! Who may do what, as a client meets it at the server process: every method of the table by every
//! kind of caller, and what must survive a restart or be found nowhere.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use futures_util::stream;
use http::uri::PathAndQuery;
use prost::Message;
use ringbolt::frontend::methods::{METHODS, Serve};
use ringbolt::wire::authpb::{Permission, UserAddOptions, permission::Type};
use ringbolt::wire::{etcdserverpb as pb, v3electionpb, v3lockpb};
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use crate::member::{Folder, Member, Ports, bytes, create, delete, get, list, put, run};

/// Messages as bytes: one way to call every method.
#[derive(Clone, Copy, Debug, Default)]
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Raw;
    type Decoder = Raw;

    fn encoder(&mut self) -> Raw {
        Raw
    }

    fn decoder(&mut self) -> Raw {
        Raw
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put(item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

/// A connection whose calls carry a token.
#[derive(Clone, Debug)]
struct Caller {
    channel: Channel,
    token: Option<String>,
}

impl Caller {
    async fn new(member: &Member) -> Caller {
        Caller::from(member, [127, 0, 0, 1]).await
    }

    /// One who calls from this address.
    async fn from(member: &Member, address: [u8; 4]) -> Caller {
        let endpoint = Endpoint::from_shared(format!("http://{}", member.ports.client));
        let endpoint = endpoint.expect("an address").local_address(Some(address.into()));
        let channel = endpoint.connect().await.expect("a connection");
        Caller { channel, token: None }
    }

    /// The first answer to one message.
    async fn raw(&self, path: &'static str, message: Bytes) -> Result<Bytes, Status> {
        let mut grpc = Grpc::new(self.channel.clone());
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut request = Request::new(stream::iter([message]));
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.parse().expect("a token is text"));
        }
        let path = PathAndQuery::from_static(path);
        let answer = async {
            let mut answers = grpc.streaming(request, path, Raw).await?.into_inner();
            Ok(answers.message().await?.unwrap_or_default())
        };
        let late = |_| Status::new(Code::DeadlineExceeded, "no answer within 20 s");
        tokio::time::timeout(Duration::from_secs(20), answer).await.map_err(late)?
    }

    async fn call<A: Message + Default>(
        &self,
        path: &'static str,
        message: &impl Message,
    ) -> Result<A, Status> {
        let answer = self.raw(path, message.encode_to_vec().into()).await?;
        Ok(A::decode(answer).expect("an answer of the method"))
    }

    /// Calls a method of the Auth service.
    async fn auth(&self, path: &'static str, message: &impl Message) {
        self.raw(path, message.encode_to_vec().into()).await.expect(path);
    }

    async fn login(&self, name: &str, password: &str) -> Result<Caller, Status> {
        let (name, password) = (name.to_owned(), password.to_owned());
        let request = pb::AuthenticateRequest { name, password };
        let answer: pb::AuthenticateResponse =
            self.call("/etcdserverpb.Auth/Authenticate", &request).await?;
        Ok(Caller { token: Some(answer.token), ..self.clone() })
    }

    async fn add_user(&self, name: &str, roles: &[&str]) {
        let (name, password) = (name.to_owned(), password_of(name));
        let request = pb::AuthUserAddRequest { name: name.clone(), password, ..Default::default() };
        self.auth("/etcdserverpb.Auth/UserAdd", &request).await;
        for role in roles {
            let (user, role) = (name.clone(), (*role).to_owned());
            let request = pb::AuthUserGrantRoleRequest { user, role };
            self.auth("/etcdserverpb.Auth/UserGrantRole", &request).await;
        }
    }

    async fn add_role(&self, name: &str, key: &str, end: &str) {
        let name = name.to_owned();
        let request = pb::AuthRoleAddRequest { name: name.clone() };
        self.auth("/etcdserverpb.Auth/RoleAdd", &request).await;
        let perm_type = Type::Readwrite.into();
        let perm = Some(Permission { perm_type, key: bytes(key), range_end: bytes(end) });
        let request = pb::AuthRoleGrantPermissionRequest { name, perm };
        self.auth("/etcdserverpb.Auth/RoleGrantPermission", &request).await;
    }
}

/// What a test looks for where it must not be.
fn password_of(name: &str) -> String {
    format!("open-sesame-{name}")
}

/// root; plain, without a role; small, with [a,b); able, with [a,c). On.
async fn populate(anonymous: &Caller) {
    anonymous.add_role("small", "a", "b").await;
    anonymous.add_role("able", "a", "c").await;
    anonymous.add_user("root", &["root"]).await;
    anonymous.add_user("plain", &[]).await;
    anonymous.add_user("small", &["small"]).await;
    anonymous.add_user("able", &["able"]).await;
    anonymous.auth("/etcdserverpb.Auth/AuthEnable", &pb::AuthEnableRequest {}).await;
}

// --- every method by every kind of caller -----------------------------------------------------

/// Who may call a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Whose {
    Anyone,
    AnyUser,
    /// Who has [a,c), and root.
    Keys,
    Root,
}

const ENABLED: [&str; 5] = ["anonymous", "plain", "small", "able", "root"];

impl Whose {
    fn may(self, name: &str) -> bool {
        match self {
            Whose::Anyone => true,
            Whose::AnyUser => name != "anonymous",
            Whose::Keys => name == "able" || name == "root",
            Whose::Root => name == "root",
        }
    }
}

fn kv_rows() -> Vec<(&'static str, Whose, Vec<u8>)> {
    use pb::request_op::Request as Op;
    let op = pb::RequestOp { request: Some(Op::RequestRange(list("a", "c"))) };
    let txn = pb::TxnRequest { success: vec![op], ..Default::default() };
    vec![
        ("KV/Range", Whose::Keys, list("a", "c").encode_to_vec()),
        ("KV/RangeStream", Whose::Keys, list("a", "c").encode_to_vec()),
        ("KV/Put", Whose::Keys, put("b", "1").encode_to_vec()),
        ("KV/DeleteRange", Whose::Keys, delete("aa", "c").encode_to_vec()),
        ("KV/Txn", Whose::Keys, txn.encode_to_vec()),
        ("KV/Compact", Whose::Root, pb::CompactionRequest::default().encode_to_vec()),
        (
            "Watch/Watch",
            Whose::Keys,
            create(pb::WatchCreateRequest {
                key: bytes("a"),
                range_end: bytes("c"),
                ..Default::default()
            })
            .encode_to_vec(),
        ),
    ]
}

fn lease_rows() -> Vec<(&'static str, Whose, Vec<u8>)> {
    let grant = pb::LeaseGrantRequest { id: 0, ttl: 60 };
    let left = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
    vec![
        ("Lease/LeaseGrant", Whose::AnyUser, grant.encode_to_vec()),
        ("Lease/LeaseRevoke", Whose::Keys, pb::LeaseRevokeRequest { id: 7 }.encode_to_vec()),
        ("Lease/LeaseKeepAlive", Whose::Keys, pb::LeaseKeepAliveRequest { id: 7 }.encode_to_vec()),
        ("Lease/LeaseTimeToLive", Whose::Keys, left.encode_to_vec()),
        ("Lease/LeaseLeases", Whose::Keys, Vec::new()),
    ]
}

fn member_rows() -> Vec<(&'static str, Whose, Vec<u8>)> {
    vec![
        ("Cluster/MemberList", Whose::AnyUser, Vec::new()),
        ("Cluster/MemberAdd", Whose::Root, Vec::new()),
        ("Cluster/MemberRemove", Whose::Root, Vec::new()),
        ("Cluster/MemberUpdate", Whose::Root, Vec::new()),
        ("Cluster/MemberPromote", Whose::Root, Vec::new()),
        ("Maintenance/Alarm", Whose::AnyUser, Vec::new()),
        ("Maintenance/Status", Whose::AnyUser, Vec::new()),
        ("Maintenance/Hash", Whose::Root, Vec::new()),
        ("Maintenance/HashKV", Whose::Root, Vec::new()),
        ("Maintenance/Defragment", Whose::Root, Vec::new()),
        ("Maintenance/Snapshot", Whose::Root, Vec::new()),
        ("Maintenance/MoveLeader", Whose::Root, Vec::new()),
        ("Maintenance/Downgrade", Whose::Root, Vec::new()),
        ("ringbolt.Storage/Format", Whose::Root, Vec::new()),
        ("ringbolt.Storage/Upgrade", Whose::Root, Vec::new()),
        ("ringbolt.Insight/Top", Whose::Root, Vec::new()),
        ("ringbolt.Insight/Usage", Whose::Root, Vec::new()),
        ("ringbolt.Insight/Slow", Whose::Root, Vec::new()),
    ]
}

fn auth_rows() -> Vec<(&'static str, Whose, Vec<u8>)> {
    // Unknown names: a caller with permission is told so.
    let name = || "other".to_owned();
    let user = pb::AuthUserGetRequest { name: name() }.encode_to_vec();
    let grant = pb::AuthUserGrantRoleRequest { user: name(), role: name() }.encode_to_vec();
    let options = Some(UserAddOptions { no_password: true });
    let add = pb::AuthUserAddRequest { name: name(), options, ..Default::default() };
    let login = pb::AuthenticateRequest { name: "able".into(), password: password_of("able") };
    let rows = [
        ("Auth/AuthStatus", Whose::Anyone, Vec::new()),
        ("Auth/Authenticate", Whose::Anyone, login.encode_to_vec()),
        ("Auth/AuthEnable", Whose::Root, Vec::new()),
        ("Auth/AuthDisable", Whose::Root, Vec::new()),
        ("Auth/UserAdd", Whose::Root, add.encode_to_vec()),
        ("Auth/UserGet", Whose::Root, user.clone()),
        ("Auth/UserList", Whose::Root, Vec::new()),
        ("Auth/UserDelete", Whose::Root, user.clone()),
        ("Auth/UserChangePassword", Whose::Root, user.clone()),
        ("Auth/UserGrantRole", Whose::Root, grant.clone()),
        ("Auth/UserRevokeRole", Whose::Root, grant),
        ("Auth/RoleAdd", Whose::Root, user.clone()),
        ("Auth/RoleGet", Whose::Root, user.clone()),
        ("Auth/RoleList", Whose::Root, Vec::new()),
        ("Auth/RoleDelete", Whose::Root, user.clone()),
        ("Auth/RoleGrantPermission", Whose::Root, user.clone()),
        ("Auth/RoleRevokePermission", Whose::Root, user),
    ];
    rows.to_vec()
}

fn recipe_rows() -> Vec<(&'static str, Whose, Vec<u8>)> {
    let name = || bytes("b");
    let campaign = v3electionpb::CampaignRequest { name: name(), lease: 7, value: name() };
    let leader =
        Some(v3electionpb::LeaderKey { name: name(), key: bytes("b/7"), rev: 1, lease: 7 });
    let proclaim = v3electionpb::ProclaimRequest { leader: leader.clone(), value: name() };
    let resign = v3electionpb::ResignRequest { leader };
    let asked = v3electionpb::LeaderRequest { name: name() }.encode_to_vec();
    let lock = v3lockpb::LockRequest { name: name(), lease: 7 };
    vec![
        ("v3electionpb.Election/Campaign", Whose::Keys, campaign.encode_to_vec()),
        ("v3electionpb.Election/Proclaim", Whose::Keys, proclaim.encode_to_vec()),
        ("v3electionpb.Election/Leader", Whose::Keys, asked.clone()),
        ("v3electionpb.Election/Observe", Whose::Keys, asked),
        ("v3electionpb.Election/Resign", Whose::Keys, resign.encode_to_vec()),
        ("v3lockpb.Lock/Lock", Whose::Keys, lock.encode_to_vec()),
        (
            "v3lockpb.Lock/Unlock",
            Whose::Keys,
            v3lockpb::UnlockRequest { key: bytes("b/7") }.encode_to_vec(),
        ),
        ("grpc.health.v1.Health/Check", Whose::Anyone, Vec::new()),
        ("grpc.health.v1.Health/Watch", Whose::Anyone, Vec::new()),
        ("grpc.health.v1.Health/List", Whose::Anyone, Vec::new()),
    ]
}

/// A refusal for want of a right, if an answer is one. A watch is refused within its stream.
fn denial(path: &str, answer: &Result<Bytes, Status>) -> Option<String> {
    let text = match answer {
        Err(status) => status.message().to_owned(),
        Ok(bytes) if path.ends_with("Watch/Watch") => {
            pb::WatchResponse::decode(bytes.clone()).expect("a response").cancel_reason
        }
        Ok(_) => return None,
    };
    let is_denial = ["permission denied", "user name is empty", "auth token", "auth store is old"];
    is_denial.iter().any(|part| text.contains(part)).then_some(text)
}

async fn login_all(anonymous: &Caller) -> BTreeMap<&'static str, Caller> {
    let mut callers = BTreeMap::from([("anonymous", anonymous.clone())]);
    for name in &ENABLED[1..] {
        let caller = anonymous.login(name, &password_of(name)).await;
        callers.insert(name, caller.expect("a login"));
    }
    callers
}

#[test]
fn every_method_asks_for_what_it_needs() {
    let mut rows: BTreeMap<String, (Whose, Vec<u8>)> = BTreeMap::new();
    for (name, whose, request) in
        [kv_rows(), lease_rows(), member_rows(), auth_rows(), recipe_rows()].into_iter().flatten()
    {
        let is_full = name.contains('.');
        let path = if is_full { format!("/{name}") } else { format!("/etcdserverpb.{name}") };
        assert!(rows.insert(path, (whose, request)).is_none(), "{name} stands twice");
    }
    let folder = Folder::new("auth-matrix");
    let flags = ["--cores=1", "--shards=2", "--bcrypt-cost=4"];
    let member = Member::start(&folder.path, &Ports::free(), &flags);
    run(async {
        let anonymous = Caller::new(&member).await;
        populate(&anonymous).await;
        let mut callers = login_all(&anonymous).await;
        for method in &METHODS {
            let row = rows.remove(method.path);
            let (whose, request) = row.unwrap_or_else(|| panic!("{}: who may?", method.path));
            for name in ENABLED {
                prepare(&callers["root"]).await;
                let answer = callers[name].raw(method.path, request.clone().into()).await;
                let denied = denial(method.path, &answer);
                let told = format!("{} by {name}: {answer:?}", method.path);
                if matches!(method.serve, Serve::Absent) {
                    assert_eq!(answer.expect_err("absent").code(), Code::Unimplemented);
                } else if whose.may(name) {
                    assert_eq!(denied, None, "{told}");
                } else {
                    let reason = if name == "anonymous" { "name is empty" } else { "denied" };
                    assert!(denied.is_some_and(|text| text.contains(reason)), "{told}");
                }
                if method.name == "AuthDisable" && name == "root" {
                    anonymous
                        .auth("/etcdserverpb.Auth/AuthEnable", &pb::AuthEnableRequest {})
                        .await;
                    callers = login_all(&anonymous).await;
                }
            }
        }
        assert!(rows.is_empty(), "no such methods: {rows:?}");
    });
}

/// A lease that is there, with a key on it that not every user may touch.
async fn prepare(root: &Caller) {
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 600 };
    // It may be there already.
    let _ = root.raw("/etcdserverpb.Lease/LeaseGrant", grant.encode_to_vec().into()).await;
    let leased = pb::PutRequest { lease: 7, ..put("b", "1") };
    root.auth("/etcdserverpb.KV/Put", &leased).await;
}

// --- what stays, and what is nowhere -----------------------------------------------------------

/// Whether any file below a folder holds a text.
fn holds(folder: &Path, text: &str) -> Option<String> {
    let mut grep = Command::new("grep");
    let found = grep.args(["-rlF", "--", text]).arg(folder).output().expect("grep runs");
    assert!(matches!(found.status.code(), Some(0 | 1)), "{found:?}");
    found.status.success().then(|| String::from_utf8_lossy(&found.stdout).into_owned())
}

#[test]
fn users_outlive_a_crash_and_their_secrets_are_in_no_file() {
    let folder = Folder::new("auth-crash");
    let ports = Ports::free();
    // Checkpoints soon, so that users come from pages, too.
    let flags = ["--shards=2", "--bcrypt-cost=4", "--checkpoint-records=50", "--log-level=debug"];
    let mut member = Member::start(&folder.path, &ports, &flags);
    let token = run(async {
        let anonymous = Caller::new(&member).await;
        populate(&anonymous).await;
        let able = anonymous.login("able", &password_of("able")).await.expect("a login");
        for number in 0..300 {
            able.auth("/etcdserverpb.KV/Put", &put("b", &number.to_string())).await;
        }
        let wrong =
            anonymous.login("able", "open-sesame-other").await.expect_err("a wrong password");
        assert_eq!(wrong.code(), Code::InvalidArgument);
        able.token.expect("a token")
    });
    member.kill();
    let member = Member::start(&folder.path, &ports, &flags);
    run(async {
        let anonymous = Caller::new(&member).await;
        let answer: Result<pb::RangeResponse, Status> =
            anonymous.call("/etcdserverpb.KV/Range", &get("a")).await;
        assert_eq!(answer.expect_err("it is on").message(), "etcdserver: user name is empty");
        let old = Caller { token: Some(token.clone()), ..anonymous.clone() };
        let answer: Result<pb::RangeResponse, Status> =
            old.call("/etcdserverpb.KV/Range", &get("a")).await;
        assert_eq!(answer.expect_err("tokens are over").code(), Code::Unauthenticated);
        let able = anonymous.login("able", &password_of("able")).await.expect("a login");
        let found: pb::RangeResponse =
            able.call("/etcdserverpb.KV/Range", &list("a", "c")).await.expect("a range");
        assert_eq!(found.count, 1);
        let beyond: Result<pb::RangeResponse, Status> =
            able.call("/etcdserverpb.KV/Range", &list("a", "d")).await;
        assert_eq!(beyond.expect_err("beyond").code(), Code::PermissionDenied);
    });
    drop(member);
    for secret in ["open-sesame", &token[..16]] {
        assert_eq!(holds(&folder.path, secret), None, "{secret}");
    }
}

#[test]
fn signed_tokens_outlive_a_restart_and_are_in_no_file() {
    let (folder, keys) = (Folder::new("auth-jwt"), Folder::new("auth-jwt-keys"));
    let key = keys.path.join("secret");
    fs::write(&key, password_of("jwt")).expect("a key");
    let ports = Ports::free();
    let signed = format!("--auth-token=jwt,sign-method=HS256,ttl=10m,priv-key={}", key.display());
    let flags = ["--bcrypt-cost=4", "--log-level=debug", &signed];
    let mut member = Member::start(&folder.path, &ports, &flags);
    let token = run(async {
        let anonymous = Caller::new(&member).await;
        populate(&anonymous).await;
        anonymous.login("able", "open-sesame-other").await.expect_err("a wrong password");
        anonymous.login("able", &password_of("able")).await.expect("a login").token
    });
    member.kill();
    let member = Member::start(&folder.path, &ports, &flags);
    let token = token.expect("a token");
    run(async {
        let anonymous = Caller::new(&member).await;
        let range = async |token: &str, request| {
            let caller = Caller { token: Some(token.to_owned()), ..anonymous.clone() };
            let answer: Result<pb::RangeResponse, Status> =
                caller.call("/etcdserverpb.KV/Range", &request).await;
            answer.map(|answer| answer.count).map_err(|status| status.code())
        };
        // The second time it is known.
        for _ in 0..2 {
            assert_eq!(range(&token, list("a", "c")).await, Ok(0));
            assert_eq!(range(&token, list("a", "d")).await, Err(Code::PermissionDenied));
            assert_eq!(range(&token[1..], get("a")).await, Err(Code::Unauthenticated));
        }
    });
    drop(member);
    let (_, signature) = token.rsplit_once('.').expect("a signed token");
    for secret in ["open-sesame", signature] {
        assert_eq!(holds(&folder.path, secret), None, "{secret}");
    }
}

#[test]
fn keys_of_no_use_are_a_sentence() {
    let folder = Folder::new("auth-keys");
    let cases = [
        ("sign-method=ES256,priv-key=/no/such/file", "cannot read /no/such/file"),
        ("sign-method=HS256", "name a file that holds one by priv-key="),
        ("sign-method=RS256,pub-key=/dev/null", "/dev/null, the value of pub-key="),
    ];
    for (options, expect) in cases {
        let flag = format!("--auth-token=jwt,{options}");
        let mut member = Member::launch(&folder.path, &Ports::free(), &[&flag]);
        assert_eq!(member.wait(Duration::from_secs(60)).code(), Some(1), "{options}");
        let line = member.fatal_line();
        assert!(line.contains("--auth-token") && line.contains(expect), "{line}");
    }
}

/// Priorities of the server's threads of a name, as the kernel has them.
fn priorities(member: &Member, name: &str) -> Vec<String> {
    let tasks = fs::read_dir(format!("/proc/{}/task", member.child.id())).expect("a process");
    let stats = tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("stat")).ok());
    let nice = |stat: String| {
        let (head, tail) = stat.rsplit_once(") ")?;
        head.ends_with(name).then(|| tail.split(' ').nth(16).expect("a priority").to_owned())
    };
    stats.filter_map(nice).collect()
}

#[test]
fn a_client_that_guesses_passwords_keeps_no_other_from_logging_in() {
    let folder = Folder::new("auth-guesses");
    let flags = ["--cores=1", "--bcrypt-cost=6"];
    let member = Member::start(&folder.path, &Ports::free(), &flags);
    assert_eq!(priorities(&member, "ringbolt-login"), ["3"]);
    run(async {
        let anonymous = Caller::new(&member).await;
        populate(&anonymous).await;
        let (told, mut refusals) = tokio::sync::mpsc::channel(1);
        let mut guesses = tokio::task::JoinSet::new();
        for _ in 0..100 {
            let (guesser, told) = (anonymous.clone(), told.clone());
            guesses.spawn(async move {
                loop {
                    let refused = guesser.login("root", "a guess").await.expect_err("a guess");
                    if refused.message() == "etcdserver: too many requests" {
                        let _ = told.try_send(());
                        // Soon enough for the next place that is free.
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                }
            });
        }
        refusals.recv().await.expect("all places are taken sooner or later");
        let other = Caller::from(&member, [127, 0, 0, 2]).await;
        for _ in 0..5 {
            other.login("root", &password_of("root")).await.expect("a login from elsewhere");
        }
        guesses.shutdown().await;
    });
}
