//! The real process within its bounds: memory while clients ask for more than they read, and leases
//! across a pause.

#![allow(clippy::disallowed_methods, reason = "a test waits in real time")]
#![allow(clippy::print_stderr, reason = "the test reports its measurements")]

mod member;

use std::any::Any;
use std::time::Duration;

use member::{Duplex, Folder, Member, Ports, bytes, get, list, run};
use prost::Message;
use ringbolt::base::prng::Prng;
use ringbolt::wire::etcdserverpb as pb;
use ringbolt::wire::etcdserverpb::request_op::Request as Op;
use tonic::{Status, Streaming};

const CACHE_BYTES: u64 = 16 << 20;
const VALUE_BYTES: usize = 100 << 10;
const KEYS: u64 = 1_700;
/// What a member takes beside --page-cache-bytes and --memtable-bytes.
const BESIDE_CACHES_BYTES: u64 = 768 << 20;
const RANGE: &str = "/etcdserverpb.KV/Range";

/// Puts values that do not compress, ten times as much as a cache holds.
async fn fill(member: &Member) {
    let client = member.client().await;
    let mut puts = tokio::task::JoinSet::new();
    for number in 0..KEYS {
        if puts.len() >= 16 {
            puts.join_next().await.expect("a put").expect("no panic");
        }
        let client = client.clone();
        puts.spawn(async move {
            let mut prng = Prng::new(number);
            let value = (0..VALUE_BYTES / 8).flat_map(|_| prng.next_u64().to_le_bytes());
            let (key, value) = (bytes(&format!("k{number:05}")), value.collect::<Vec<u8>>().into());
            let put = pb::PutRequest { key, value, ..Default::default() };
            client.put(put).await.expect("a put");
        });
    }
    while let Some(put) = puts.join_next().await {
        put.expect("no panic");
    }
}

/// Calls that are made and never read, with their clients.
type Unread = Vec<Box<dyn Any>>;

/// A connection whose one call is answered with messages that the client does not read.
async fn leave_unread<A: Message + Default + 'static>(
    member: &Member,
    path: &'static str,
    request: impl Message + 'static,
    unread: &mut Unread,
) {
    let client = member.client().await;
    // It may be refused for want of room.
    let answer: Result<Streaming<A>, Status> = client.download(path, request).await;
    unread.push(Box::new((client, answer)));
}

/// Makes one call of each kind that can be answered with the whole store.
async fn ask_and_do_not_read(member: &Member, unread: &mut Unread) {
    let all = list("k", "l");
    leave_unread::<pb::RangeResponse>(member, RANGE, all.clone(), unread).await;
    let range = Op::RequestRange(all.clone());
    let success = vec![pb::RequestOp { request: Some(range) }];
    let txn = pb::TxnRequest { success, ..Default::default() };
    leave_unread::<pb::TxnResponse>(member, "/etcdserverpb.KV/Txn", txn, unread).await;
    let path = "/etcdserverpb.KV/RangeStream";
    leave_unread::<pb::RangeStreamResponse>(member, path, all.clone(), unread).await;
    let client = member.client().await;
    let past = pb::WatchCreateRequest {
        key: all.key,
        range_end: all.range_end,
        start_revision: 2,
        ..Default::default()
    };
    let watch = client.watch(past).await.expect("a watch");
    unread.push(Box::new((client, watch)));
}

#[test]
fn memory_stays_within_its_bound_whatever_clients_leave_unread() {
    check_memory_with_unread_answers(&["--shards=2"]);
}

#[test]
fn memory_stays_within_its_bound_on_16_cores() {
    check_memory_with_unread_answers(&["--cores=16"]);
}

fn start_with_small_caches(folder: &Folder, flags: &[&str]) -> Member {
    let bytes = CACHE_BYTES.to_string();
    let caches = ["--page-cache-bytes", &bytes, "--memtable-bytes", &bytes];
    Member::start(&folder.path, &Ports::free(), &[flags, &caches].concat())
}

fn check_memory_with_unread_answers(flags: &[&str]) {
    let folder = Folder::new("memory");
    let member = start_with_small_caches(&folder, flags);
    run(async {
        fill(&member).await;
        eprintln!("filled: {} MiB at most", member.peak_memory_bytes() >> 20);
        let mut unread = Unread::new();
        for _ in 0..5 {
            ask_and_do_not_read(&member, &mut unread).await;
        }
        for _ in 0..2 {
            let (path, request) = ("/etcdserverpb.Maintenance/Snapshot", pb::SnapshotRequest {});
            leave_unread::<pb::SnapshotResponse>(&member, path, request, &mut unread).await;
        }
        eprintln!("asked: {} MiB at most", member.peak_memory_bytes() >> 20);
        // A client that reads is served meanwhile.
        let client = member.client().await;
        let answer = client.range(list("k", "l")).await.expect("the whole store");
        assert_eq!((answer.kvs.len() as u64, answer.count as u64), (KEYS, KEYS));
        assert!(answer.encoded_len() as u64 > 10 * CACHE_BYTES);
        assert_eq!(client.range(get("k00007")).await.expect("a value").kvs.len(), 1);
        let keys = pb::RangeRequest { keys_only: true, ..list("k", "l") };
        let answer = client.range(keys).await.expect("all keys");
        assert!(answer.kvs.len() as u64 == KEYS && answer.kvs.iter().all(|kv| kv.value.is_empty()));
        let most = member.peak_memory_bytes();
        eprintln!("read beside them: {} MiB at most", most >> 20);
        assert!(most < 2 * CACHE_BYTES + BESIDE_CACHES_BYTES, "{} MiB", most >> 20);
    });
}

#[test]
fn idle_cores_do_not_keep_large_watched_puts_in_memory() {
    let folder = Folder::new("watched");
    let member = start_with_small_caches(&folder, &["--cores=16"]);
    run(async {
        let client = member.client().await;
        let all = pb::WatchCreateRequest {
            key: bytes("k"),
            range_end: bytes("l"),
            prev_kv: true,
            ..Default::default()
        };
        let mut watch = client.watch(all).await.expect("a watch");
        assert!(watch.next().await.created);
        let value = "v".repeat(1_000_000);
        for number in 0..600 {
            client.put(member::put(&format!("k{}", number % 10), &value)).await.expect("a put");
            assert_eq!(watch.next().await.events.len(), 1);
        }
    });
    let most = member.peak_memory_bytes();
    eprintln!("watched puts: {} MiB at most", most >> 20);
    assert!(most < 2 * CACHE_BYTES + BESIDE_CACHES_BYTES, "{} MiB", most >> 20);
}

#[test]
fn a_pause_of_the_process_costs_no_lease() {
    check_leases_across_a_pause(&["--shards=2"]);
}

#[test]
fn a_pause_costs_no_lease_on_16_cores() {
    check_leases_across_a_pause(&["--cores=16"]);
}

fn check_leases_across_a_pause(flags: &[&str]) {
    let folder = Folder::new("pause");
    let member = Member::start(&folder.path, &Ports::free(), flags);
    run(async {
        let client = member.client().await;
        for id in 1..=60 {
            client.grant(id, 4).await.expect("a lease");
        }
        member.freeze();
        let mut streams = Vec::new();
        for id in 1..=60 {
            let client = client.clone();
            streams.push(tokio::spawn(async move {
                let path = "/etcdserverpb.Lease/LeaseKeepAlive";
                let request = pb::LeaseKeepAliveRequest { id };
                let mut stream: Duplex<_, pb::LeaseKeepAliveResponse> =
                    client.duplex(path, request).await.expect("a stream");
                stream.next().await.ttl
            }));
        }
        // Longer than the leases have.
        tokio::time::sleep(Duration::from_millis(5_500)).await;
        member.signal("CONT");
        for stream in streams {
            assert_eq!(stream.await.expect("no panic"), 4, "the lease is alive");
        }
    });
}
