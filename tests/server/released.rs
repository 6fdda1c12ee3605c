//! Data directories that earlier releases wrote: this server opens them, finds all that was
//! stored, writes to them, and opens them again after a crash.
//!
//! `released/COMMIT/KIND.tar.zst` holds a directory each: `killed` by SIGKILL, `stopped` by
//! SIGTERM, and `shards`, killed with two shards of the keyspace. Each has pages, and later changes
//! that are in the log alone. `cluster` has the three directories of a cluster that was killed.
//! They are never replaced: a change of a format on disk comes with a migration that
//! reads them.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread;

use crate::member;
use crate::member::cluster::{ALL, Cluster};
use crate::member::{
    Client, Folder, Member, Ports, bytes, ctl, get, list, put, revision, run, wait_for,
};
use ringbolt::wire::etcdserverpb as pb;

/// Revision of the last write in each directory.
const REVISION: i64 = 909;
/// Revision up to which history was compacted.
const COMPACTED: i64 = 300;
/// Bytes that a directory's archive expands to, at most.
const ARCHIVE_BYTES_MAX: usize = 256 << 20;
/// Last revision of each cluster.
const CLUSTER_REVISION: i64 = 683;

/// What the directories of a release hold. A HashKV covers every key, value and revision up to it.
struct Release {
    commit: &'static str,
    format: u32,
    /// Revisions and HashKV there. The directories differ in their last write.
    hashes: [(i64, u32); 2],
    /// Each directory with its HashKV at the last revision.
    kinds: [(&'static str, u32); 3],
    /// The same of its cluster.
    cluster_hash: Option<u32>,
}

const RELEASES: [Release; 4] = [
    Release {
        commit: "788cb58",
        format: 1,
        hashes: [(COMPACTED, 2_257_592_155), (600, 139_410_389)],
        kinds: [("killed", 2_354_957_783), ("stopped", 962_095_312), ("shards", 3_587_671_965)],
        cluster_hash: None,
    },
    Release {
        commit: "d7ed5be",
        format: 1,
        hashes: [(COMPACTED, 2_257_592_155), (600, 139_410_389)],
        kinds: [("killed", 3_227_702_315), ("stopped", 2_224_544_834), ("shards", 3_067_350_384)],
        cluster_hash: Some(36_014_355),
    },
    Release {
        commit: "a605281",
        format: 2,
        hashes: [(COMPACTED, 870_369_982), (600, 2_014_608_487)],
        kinds: [("killed", 3_922_278_004), ("stopped", 3_806_050_709), ("shards", 2_410_593_297)],
        cluster_hash: Some(4_247_886_914),
    },
    Release {
        commit: "9c34ee7",
        format: 3,
        hashes: [(COMPACTED, 870_369_982), (600, 2_014_608_487)],
        kinds: [("killed", 968_577_210), ("stopped", 3_712_808_591), ("shards", 1_265_199_019)],
        cluster_hash: Some(3_530_995_916),
    },
];

fn unpack(release: &str, kind: &str, folder: &Path) {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join(format!("tests/released/{release}/{kind}.tar.zst"));
    let packed = fs::read(archive).expect("an archive");
    let mut unpacked = Vec::with_capacity(ARCHIVE_BYTES_MAX);
    zstd_safe::decompress(&mut unpacked, &packed).expect("an intact archive");
    let plain = folder.join("archive.tar");
    fs::write(&plain, &unpacked).expect("room for an archive");
    let tar = Command::new("tar").arg("-xf").arg(&plain).arg("-C").arg(folder).status();
    assert!(tar.expect("tar runs").success(), "tar unpacks {kind}");
}

async fn hash(client: &Client, revision: i64) -> u32 {
    let answer: pb::HashKvResponse = client
        .unary("/etcdserverpb.Maintenance/HashKV", pb::HashKvRequest { revision })
        .await
        .expect("a hash");
    answer.hash
}

async fn check_keys(client: &Client, release: &Release, kind: &str, last_hash: u32) {
    let last = client.range(get("/last")).await.expect("a range");
    assert_eq!(revision(last.header.as_ref()), REVISION);
    assert_eq!(last.kvs[0].value, kind.as_bytes());
    let pods = client.range(list("/registry/pods/", "/registry/pods0")).await.expect("a range");
    assert_eq!(pods.count, 59, "60 pods, one of them deleted");
    for (revision, expected) in release.hashes.into_iter().chain([(REVISION, last_hash)]) {
        assert_eq!(hash(client, revision).await, expected, "{kind} at {revision}");
    }
}

async fn check_leases(client: &Client) {
    let path = "/etcdserverpb.Lease/LeaseLeases";
    let leases: pb::LeaseLeasesResponse =
        client.unary(path, pb::LeaseLeasesRequest {}).await.expect("leases");
    let mut leased = Vec::new();
    for lease in leases.leases {
        let request = pb::LeaseTimeToLiveRequest { id: lease.id, keys: true };
        let path = "/etcdserverpb.Lease/LeaseTimeToLive";
        let left: pb::LeaseTimeToLiveResponse = client.unary(path, request).await.expect("a lease");
        assert_eq!(left.granted_ttl, 9_000_000);
        leased.extend(left.keys);
    }
    leased.sort();
    assert_eq!(leased, (1..=5).map(|i| bytes(&format!("/leased/{i}"))).collect::<Vec<_>>());
}

async fn check_access(client: &Client) {
    let path = "/etcdserverpb.Auth/UserList";
    let users: pb::AuthUserListResponse =
        client.unary(path, pb::AuthUserListRequest {}).await.expect("users");
    assert_eq!(users.users, ["bob", "root"]);
    let path = "/etcdserverpb.Auth/RoleGet";
    let request = pb::AuthRoleGetRequest { role: "reader".to_owned() };
    let role: pb::AuthRoleGetResponse = client.unary(path, request).await.expect("a role");
    let ranges: Vec<_> =
        role.perm.iter().map(|perm| (&perm.key[..], &perm.range_end[..])).collect();
    assert_eq!(ranges, [(&b"/registry/"[..], &b"/registry0"[..])]);
}

/// Waits until a member has the newest storage format, and has converted its pages to it.
fn await_conversion(member: &Member, release: &Release) {
    let lines = ["ringbolt_storage_format 3", "ringbolt_storage_converting_shards 0"];
    if release.format == 1 {
        member.wait_logged("converted the pages of a shard");
    }
    wait_for("the conversion", || lines.iter().all(|line| member.metrics().contains(line)));
}

/// Writes large values and reads them back. The old history has to stay the same meanwhile.
async fn serve_until(member: &Member, last_hash: u32, is_done: impl Fn() -> bool) {
    let client = member.client().await;
    for number in (0..).take_while(|_| !is_done()) {
        let (key, value) = (format!("/meanwhile/{}", number % 10), format!("{number:5000}"));
        client.put(put(&key, &value)).await.expect("a put");
        assert_eq!(client.range(get(&key)).await.expect("a range").kvs[0].value, value);
        assert_eq!(hash(&client, REVISION).await, last_hash);
    }
}

#[test]
fn released_directories_open_whole_and_convert_when_asked() {
    let all = RELEASES.iter().flat_map(|release| release.kinds.map(|kind| (release, kind)));
    for (release, (kind, last_hash)) in all {
        let folder = Folder::new("released");
        unpack(release.commit, kind, &folder.path);
        fs::rename(folder.path.join(kind), folder.path.join("data")).expect("a directory");
        let ports = Ports::free();
        let mut member = Member::start(&folder.path, &ports, &[]);
        run(async {
            let client = member.client().await;
            check_keys(&client, release, kind, last_hash).await;
            check_leases(&client).await;
            check_access(&client).await;
            client.put(put("/after", "it")).await.expect("a put");
        });
        member.kill();
        let mut member = Member::start(&folder.path, &ports, &[]);
        let said = |verb| ctl(&ports.client, &["storage", verb]).expect("an answer");
        let rest = if release.format == 3 { ", the newest" } else { ";" };
        let status = format!("Storage format {}{rest}", release.format);
        assert!(said("status").starts_with(&status), "it stays as it was");
        thread::scope(|scope| {
            let upgrade = scope.spawn(|| {
                assert_eq!(said("upgrade"), "Storage format 3, the newest\n");
                await_conversion(&member, release);
            });
            run(serve_until(&member, last_hash, || upgrade.is_finished()));
        });
        member.kill();
        let member = Member::start(&folder.path, &ports, &[]);
        assert_eq!(said("status"), "Storage format 3, the newest\n");
        run(async {
            let client = member.client().await;
            let after = client.range(get("/after")).await.expect("a range");
            assert_eq!(after.kvs[0].value, "it");
            assert_eq!(hash(&client, REVISION).await, last_hash);
        });
    }
}

/// One after the other, since all have the same addresses.
#[test]
fn released_clusters_open_whole() {
    for release in &RELEASES {
        release.cluster_hash.into_iter().for_each(|hash| check_cluster(release, hash));
    }
}

/// The second member got its store by a copy, and the third lacks the last writes.
fn check_cluster(release: &Release, last_hash: u32) {
    let (archive, mut cluster) = (Folder::new("released"), Cluster::new("released", "http", &[]));
    unpack(release.commit, "cluster", &archive.path);
    for at in ALL {
        let (from, to) = (archive.path.join(format!("m{}", at + 1)), &cluster.folders[at].path);
        fs::rename(from, to.join("data")).expect("a directory");
        // The log names these addresses.
        cluster.ports[at].peer = format!("127.0.0.1:{}", 30_965 + at);
    }
    for mark in ["first", "second"] {
        ALL.into_iter().for_each(|at| {
            cluster.launch_with(
                at,
                &[&format!("--initial-cluster={}={}", ["a", "b", "c"][at], cluster.peer_url(at))],
            )
        });
        run(async {
            for at in ALL {
                cluster.member(at).wait_logged(member::READY);
                assert_eq!(hash(&cluster.client(at).await, CLUSTER_REVISION).await, last_hash);
            }
            cluster.write_and_read(&ALL, mark).await;
        });
        if mark == "first" {
            // At most one of them leads.
            for at in [0, 1] {
                ctl(&cluster.ports[at].client, &["storage", "upgrade"]).expect("an upgrade");
            }
            ALL.into_iter().for_each(|at| await_conversion(cluster.member(at), release));
        }
        ALL.into_iter().for_each(|at| cluster.kill(at));
    }
}
