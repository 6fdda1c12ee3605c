//! Three real members under what happens to members: they start late, are killed, paused and
//! restarted, and lose a disk.
//!
//! `CLUSTER_CYCLES=100 cargo test --test cluster` kills and pauses more often than the default.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::member;
use crate::member::certificates::Authority;
use crate::member::cluster::{ALL, Cluster};
use crate::member::{
    Client, Folder, READY, STOP_LIMIT, bytes, delete, events_shown, list, put, run,
};
use ringbolt::base::prng::Prng;
use ringbolt::wire::etcdserverpb as pb;
use tokio::time::sleep;

#[test]
fn two_of_three_go_on_without_their_leader() {
    let mut cluster = Cluster::started("cluster");
    run(async {
        cluster.write_and_read(&ALL, "first").await;
        let path = "/etcdserverpb.Cluster/MemberList";
        let request = pb::MemberListRequest { linearizable: true };
        let answer = cluster.client(0).await.unary(path, request).await;
        let answer: pb::MemberListResponse = answer.expect("a list");
        let mut names: Vec<&str> = answer.members.iter().map(|member| &member.name[..]).collect();
        names.sort_unstable();
        assert_eq!(names, ["a", "b", "c"]);
        assert!(answer.members.iter().all(|member| !member.client_ur_ls.is_empty()), "{answer:?}");
    });
    let led = run(cluster.leader());
    cluster.kill(led);
    let others: Vec<usize> = ALL.into_iter().filter(|at| *at != led).collect();
    run(cluster.write_and_read(&others, "second"));
    cluster.start(&[led]);
    run(async {
        cluster.write_and_read(&ALL, "third").await;
        cluster.compare().await;
    });
}

#[test]
fn watchers_at_any_member_see_what_was_there_before() {
    let cluster = Cluster::started("watch");
    run(async {
        let mut watches = Vec::new();
        for at in ALL {
            let request = pb::WatchCreateRequest {
                key: bytes("watched"),
                prev_kv: true,
                ..Default::default()
            };
            let mut watch = cluster.client(at).await.watch(request).await.expect("a watch");
            assert!(watch.next().await.created);
            watches.push(watch);
        }
        for value in ["one", "two"] {
            cluster.client(1).await.put(put("watched", value)).await.expect("a put");
        }
        cluster.client(2).await.delete(delete("watched", "")).await.expect("a delete");
        for (at, watch) in watches.iter_mut().enumerate() {
            let mut events = String::new();
            while !events.contains("two/2.3.2<") || events.matches(' ').count() < 3 {
                events = format!("{events} {}", events_shown(&watch.next().await));
            }
            let expect = " +watched=one/2.2.1 +watched=two/2.3.2<watched=one/2.2.1 \
                          -watched=/0.4.0<watched=two/2.3.2";
            assert_eq!(events, expect, "member {at}");
        }
    });
}

#[test]
fn a_late_founder_and_an_empty_disk_are_admitted() {
    let mut cluster = Cluster::new("late", "http", &[]);
    cluster.start(&[0, 1]);
    run(cluster.write_and_read(&[0, 1], "first"));
    cluster.start(&[2]);
    run(cluster.write_and_read(&ALL, "second"));
    cluster.kill(2);
    cluster.wipe(2);
    cluster.start(&[2]);
    run(async {
        cluster.write_and_read(&ALL, "third").await;
        cluster.compare().await;
    });
}

#[test]
fn a_member_that_the_log_no_longer_reaches_copies_a_store() {
    let mut cluster = Cluster::new(
        "reach",
        "http",
        &["--memtable-bytes=16777216", "--log-retention-bytes=16777216"],
    );
    cluster.start(&ALL);
    run(cluster.write_and_read(&ALL, "first"));
    let away = (run(cluster.leader()) + 1) % 3;
    for is_wiped in [false, true] {
        cluster.kill(away);
        if is_wiped {
            cluster.wipe(away);
        }
        run(async {
            let client = cluster.client((away + 1) % 3).await;
            for number in 0..48 {
                let value = format!("{number}").repeat(1 << 19);
                client.put(put(&format!("large/{number}"), &value)).await.expect("a put");
            }
        });
        cluster.launch(away);
        cluster.member(away).wait_logged_after("applied snapshot", READY);
        run(async {
            cluster.write_and_read(&ALL, &format!("wiped-{is_wiped}")).await;
            cluster.compare().await;
        });
        // What was copied is a store like any other: it opens again, and lends itself.
        cluster.kill(away);
        cluster.start(&[away]);
        run(cluster.compare());
    }
}

#[test]
fn members_show_each_other_certificates() {
    let (folder, authority) = (Folder::new("peer-tls"), Authority::new("peers"));
    let pair = authority.sign("member", 1);
    let files = [("ca.crt", &authority.cert()), ("peer.crt", &pair.cert), ("peer.key", &pair.key)];
    for (name, text) in files {
        fs::write(folder.path.join(name), text).expect("a file");
    }
    let flag = |name: &str, file: &str| format!("--{name}={}", folder.path.join(file).display());
    let flags = [
        flag("peer-cert-file", "peer.crt"),
        flag("peer-key-file", "peer.key"),
        flag("peer-trusted-ca-file", "ca.crt"),
        "--peer-client-cert-auth".to_owned(),
    ];
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    for flags in [&flags[..], &["--peer-auto-tls"]] {
        let mut cluster = Cluster::new("secure", "https", flags);
        cluster.start(&ALL);
        run(cluster.write_and_read(&ALL, "secure"));
    }
}

// --- writers -------------------------------------------------------------------------------------

/// Keys that were acknowledged, and how many writes failed.
#[derive(Debug, Default)]
struct Ledger {
    acknowledged: Mutex<(Vec<String>, usize)>,
    is_over: AtomicBool,
}

impl Ledger {
    /// Writes keys at a member, each once, until the test says so.
    async fn write(self: Arc<Ledger>, client: Client, name: String) {
        for number in 0.. {
            if self.is_over.load(Ordering::Relaxed) {
                return;
            }
            let key = format!("w/{name}/{number}");
            let written = client.put(put(&key, &name)).await;
            self.note(key, written.is_ok());
            sleep(Duration::from_millis(2)).await;
        }
    }

    fn note(&self, key: String, is_written: bool) {
        let mut known = self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner);
        if is_written { known.0.push(key) } else { known.1 += 1 }
    }

    fn take(&self) -> (Vec<String>, usize) {
        std::mem::take(&mut *self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Writers at some members, each on a thread of its own.
fn start_writers(
    cluster: &Cluster,
    places: impl Iterator<Item = usize>,
    name: &str,
) -> (Arc<Ledger>, Vec<JoinHandle<()>>) {
    let ledger = Arc::new(Ledger::default());
    let start = |at: usize| {
        let (ledger, name) = (Arc::clone(&ledger), format!("{name}-{at}"));
        let address = cluster.member(at).ports.client.clone();
        std::thread::spawn(move || {
            run(async {
                let client = Client::connect(&address).await.expect("a connection");
                ledger.write(client, name).await;
            });
        })
    };
    let threads = places.map(start).collect();
    (ledger, threads)
}

async fn expect_all(cluster: &Cluster, keys: &[String]) {
    for at in ALL {
        let found = cluster.client(at).await.range(list("w/", "w0")).await.expect("a list");
        let found: BTreeSet<&[u8]> = found.kvs.iter().map(|kv| &kv.key[..]).collect();
        let lost: Vec<&String> =
            keys.iter().filter(|key| !found.contains(key.as_bytes())).collect();
        assert!(lost.is_empty(), "member {at} lacks what was acknowledged: {lost:?}");
    }
}

#[test]
fn a_rolling_restart_fails_no_write_elsewhere() {
    let mut cluster = Cluster::started("rolling");
    let mut all = Vec::new();
    for at in ALL {
        let others = ALL.into_iter().filter(|other| *other != at);
        let (ledger, threads) = start_writers(&cluster, others, &format!("{at}"));
        std::thread::sleep(Duration::from_millis(300));
        let mut member = cluster.members[at].take().expect("a member that runs");
        member.signal("TERM");
        member.wait(STOP_LIMIT);
        cluster.start(&[at]);
        std::thread::sleep(Duration::from_millis(300));
        ledger.is_over.store(true, Ordering::Relaxed);
        threads.into_iter().for_each(|thread| thread.join().expect("a writer"));
        let (keys, failed) = ledger.take();
        assert_eq!(failed, 0, "writes failed at members that were not restarted");
        all.extend(keys);
    }
    assert!(all.len() > 30, "the writers hardly wrote: {}", all.len());
    run(expect_all(&cluster, &all));
}

#[test]
fn a_rolling_restart_fails_no_request_of_the_load_generator() {
    let mut cluster = Cluster::started("rolling-bench");
    let endpoints: Vec<&str> = cluster.ports.iter().map(|ports| &ports.client[..]).collect();
    let result = cluster.folders[0].path.join("result.json");
    let mut bench = Command::new(member::binary())
        .args(["bench", "put", "--rate=200", "--connections=6", "--streams=20", "--quiet"])
        .args(["--warmup=0s", "--duration=9s", "--endpoints", &endpoints.join(","), "--json"])
        .arg(&result)
        .stdout(Stdio::null())
        .spawn()
        .expect("the binary runs");
    member::wait_for("the load", || run(cluster.status(0)).raft_index > 20);
    for at in ALL {
        let mut member = cluster.members[at].take().expect("a member that runs");
        member.signal("TERM");
        member.wait(STOP_LIMIT);
        cluster.start(&[at]);
        std::thread::sleep(Duration::from_secs(1));
    }
    assert!(bench.wait().expect("a child").success());
    let result: serde_json::Value =
        serde_json::from_slice(&fs::read(result).expect("a result")).expect("JSON");
    assert_eq!(result["runs"][0]["series"][0]["errors"], serde_json::json!({}));
}

#[test]
fn a_member_at_a_new_address_serves_at_once_and_counts_after_its_update() {
    let mut cluster = Cluster::started("moved");
    let id = run(cluster.status(2)).header.expect("a header").member_id;
    cluster.kill(2);
    cluster.ports[2] = member::Ports::free();
    cluster.start(&[2]);
    run(cluster.write_and_read(&ALL, "moved"));
    cluster.member(0).wait_logged("does not answer at its peer URL");
    assert!(cluster.member(0).metrics().contains("\nringbolt_unverified_members 1\n"));

    // It could be a clone, so it makes no quorum with one other member.
    cluster.kill(1);
    let first = cluster.ports[0].client.clone();
    assert!(member::ctl(&first, &["--command-timeout=3s", "put", "alone", "1"]).is_err());
    cluster.start(&[1]);
    run(cluster.write_and_read(&ALL, "back"));
    let urls = format!("--peer-urls={}", cluster.peer_url(2));
    member::ctl(&first, &["member", "update", &format!("{id:x}"), &urls]).expect("an update");
    cluster.kill(1);
    run(cluster.write_and_read(&[0, 2], "updated"));
}

#[test]
fn acknowledged_writes_survive_the_loss_of_any_member() {
    let cycles: u64 = std::env::var("CLUSTER_CYCLES")
        .map_or(6, |text| text.parse().expect("CLUSTER_CYCLES is a number"));
    let mut prng = Prng::new(1);
    let mut cluster = Cluster::started("chaos");
    let mut all = Vec::new();
    for cycle in 0..cycles {
        let (ledger, threads) = start_writers(&cluster, ALL.into_iter(), &format!("{cycle}"));
        std::thread::sleep(Duration::from_millis(200 + prng.below(500)));
        let led = run(cluster.leader());
        let at = if prng.percent(60) { led } else { prng.below(3) as usize };
        if prng.percent(60) {
            cluster.kill(at);
            std::thread::sleep(Duration::from_millis(prng.below(2_500)));
            cluster.start(&[at]);
        } else {
            cluster.member(at).freeze();
            std::thread::sleep(Duration::from_millis(1_000 + prng.below(2_000)));
            cluster.member(at).signal("CONT");
        }
        ledger.is_over.store(true, Ordering::Relaxed);
        threads.into_iter().for_each(|thread| thread.join().expect("a writer"));
        all.extend(ledger.take().0);
    }
    assert!(all.len() as u64 > 10 * cycles, "the writers hardly wrote: {}", all.len());
    run(async {
        cluster.write_and_read(&ALL, "last").await;
        expect_all(&cluster, &all).await;
        cluster.compare().await;
    });
}
