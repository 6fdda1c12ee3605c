//! Writes of more than 3 MiB or of many keys: through the log, other members, pages, copies and
//! snapshots.

use std::fs;

use bytes::Bytes;
use futures_util::future::join;
use ringbolt::base::prng::Prng;
use ringbolt::wire::etcdserverpb as pb;
use tonic::Code;

use crate::member::cluster::{ALL, Cluster};
use crate::member::{
    Client, Folder, Member, Ports, READY, ctl, delete, list, put, refusal, revision, run, tool,
    wait_for,
};

const WARNING: &str = "--max-request-bytes is more than the storage format holds";

/// So many MiB that do not compress.
fn noise(mib: usize) -> Bytes {
    let mut prng = Prng::new(mib as u64);
    let block: Vec<u8> = (0..1 << 20).map(|_| prng.next_u64() as u8).collect();
    block.repeat(mib).into()
}

/// A large key, and a value that is larger than a segment of 8 MiB.
fn writes() -> [pb::PutRequest; 2] {
    [
        pb::PutRequest { key: noise(4), ..put("", "small") },
        pb::PutRequest { value: noise(9), ..put("large", "") },
    ]
}

async fn check(client: &Client) {
    let found = client.range(list("\0", "\0")).await.expect("a range").kvs;
    for pb::PutRequest { key, value, .. } in writes() {
        assert!(found.iter().any(|kv| kv.key == key && kv.value == value));
    }
}

#[test]
fn an_old_format_refuses_a_large_write_until_it_is_upgraded() {
    let flags = ["--max-request-bytes=10485760", "--initial-storage-format=2", "--shards=2"];
    let mut cluster = Cluster::new("large-refused", "http", &flags);
    cluster.start(&ALL);
    let [_, large] = writes();
    let op = |put| pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) };
    let small = (0..8).map(|number| put(&format!("small-{number}"), ""));
    let success = small.chain([large.clone()]).map(op).collect();
    let txn = pb::TxnRequest { success, ..Default::default() };
    for at in ALL {
        cluster.member(at).wait_logged(WARNING);
        run(async {
            let client = cluster.client(at).await;
            let (one, all) = (client.put(large.clone()).await, client.txn(txn.clone()).await);
            for (code, message) in [refusal(one), refusal(all)] {
                assert_eq!(code, Code::InvalidArgument, "{message}");
                assert!(message.contains("`ringbolt ctl storage upgrade`"), "{message}");
            }
            client.put(pb::PutRequest { value: noise(2), ..put("fits", "") }).await.expect("a put");
        });
    }
    wait_for("an upgrade", || ctl(&cluster.ports[0].client, &["storage", "upgrade"]).is_ok());
    run(async {
        cluster.client(1).await.txn(txn).await.expect("a transaction");
        cluster.compare().await;
    });
}

#[test]
fn large_writes_reach_members_that_lag_or_copy_whatever_their_own_limit() {
    let flags = ["--wal-segment-bytes=8MiB", "--memtable-bytes=16MiB", "--election-timeout=3000"];
    let mut cluster = Cluster::new("large-members", "http", &flags);
    cluster.start(&ALL);
    ALL.into_iter().for_each(|at| cluster.member(at).wait_logged("set the storage format"));
    let leader = run(cluster.leader());
    let (follower, away) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(follower);
    cluster.launch_more(follower, &["--max-request-bytes=52428800"]);
    cluster.member(follower).wait_logged(READY);
    cluster.kill(away);
    run(async {
        let mut last = 0;
        for write in writes() {
            let refused = cluster.client(leader).await.put(write.clone()).await;
            assert_eq!(refusal(refused).0, Code::ResourceExhausted, "its own flag applies");
            let answer = cluster.client(follower).await.put(write).await;
            last = revision(answer.expect("a put through a follower").header.as_ref());
        }
        let words = ["compact", "--physical", &last.to_string(), "--command-timeout=60s"];
        ctl(&cluster.ports[leader].client, &words).expect("a checkpoint");
    });
    for is_wiped in [false, true] {
        if is_wiped {
            cluster.kill(away);
            cluster.wipe(away);
        }
        cluster.launch(away);
        wait_for("the member", || ctl(&cluster.ports[away].client, &["get", "none"]).is_ok());
        run(async { check(&cluster.client(away).await).await });
    }
    run(cluster.compare());
}

#[test]
fn large_writes_survive_a_crash_a_reshard_and_a_restore() {
    let (folder, ports) = (Folder::new("large-alone"), Ports::free());
    let flags = ["--max-request-bytes=33554432", "--wal-segment-bytes=8MiB"];
    let path = |name: &str| folder.path.join(name).display().to_string();
    let mut member = Member::start(&folder.path, &ports, &flags);
    run(async {
        for write in writes() {
            member.client().await.put(write).await.expect("a put");
        }
    });
    member.kill();
    tool(&["utl", "reshard", "--data-dir", &path("data"), "--shards=2"]).expect("a reshard");
    let mut member = Member::start(&folder.path, &ports, &flags);
    run(async { check(&member.client().await).await });
    ctl(&ports.client, &["snapshot", "save", &path("saved.db")]).expect("a snapshot");
    member.kill();
    fs::remove_dir_all(path("data")).expect("its data directory");
    let words = ["utl", "snapshot", "restore", &path("saved.db"), "--data-dir", &path("data")];
    tool(&words).expect("a restore");
    let member = Member::start(&folder.path, &ports, &flags);
    run(async { check(&member.client().await).await });
    assert!(!member.has_logged(WARNING), "every start has found the newest format");
}

#[test]
fn calls_and_answers_with_many_keys_pass_through_a_follower() {
    const KEYS: usize = 12_000;
    let flags = ["--max-txn-ops=20000", "--election-timeout=5000"];
    let mut cluster = Cluster::new("large-forwarded", "http", &flags);
    cluster.start(&ALL);
    run(async {
        let client = cluster.client((cluster.leader().await + 1) % 3).await;
        client.grant(7, 600).await.expect("a lease");
        let op = |number| {
            let put = pb::PutRequest { lease: 7, ..put(&format!("many/{number:020}"), "v") };
            pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
        };
        let txn = pb::TxnRequest { success: (0..KEYS).map(op).collect(), ..Default::default() };
        let (large, small) = join(client.txn(txn), client.put(put("beside", "v"))).await;
        assert_eq!(large.expect("a transaction").responses.len(), KEYS);
        small.expect("a put");
        let asked = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
        let lease = client.unary("/etcdserverpb.Lease/LeaseTimeToLive", asked).await;
        assert_eq!(lease.map(|it: pb::LeaseTimeToLiveResponse| it.keys.len()).ok(), Some(KEYS));
        let all = pb::DeleteRangeRequest { prev_kv: true, ..delete("many/", "many0") };
        assert_eq!(client.delete(all).await.expect("a delete").prev_kvs.len(), KEYS);
        cluster.compare().await;
    });
}
