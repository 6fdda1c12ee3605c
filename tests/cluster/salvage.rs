//! Clusters without an intact store, and offline tools on members whose logs are not committed to
//! their end.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use crate::member::cluster::{ALL, Cluster};
use crate::member::damage::{all_keys, marked, restored, salvage, spoil};
use crate::member::{Member, READY, ctl, delete, get, list, put, run, tool, wait_for};
use ringbolt::wire::etcdserverpb as pb;

const ADVICE: &str = "ringbolt utl snapshot salvage";

fn data(cluster: &Cluster, at: usize) -> PathBuf {
    cluster.folders[at].path.join("data")
}

fn checkpoint(cluster: &Cluster, at: usize) {
    run(async { cluster.client(at).await.range(get("x")).await }).expect("it has caught up");
    ctl(&cluster.ports[at].client, &["defrag", "--command-timeout=60s"]).expect("a checkpoint");
}

fn has_key(member: &Member, key: &str) -> bool {
    run(async { member.client().await.range(get(key)).await }).expect("a range").count == 1
}

/// Writes a key to the log of a leader without a quorum, and kills all members.
fn kill_with_uncommitted(cluster: &mut Cluster, leader: usize, key: &str) {
    ALL.iter().filter(|at| **at != leader).for_each(|at| cluster.member(*at).freeze());
    run(async {
        let client = cluster.client(leader).await;
        let write = client.put(put(key, "value"));
        tokio::time::timeout(Duration::from_secs(1), write).await.expect_err("there is no quorum");
    });
    let has_key = |file: fs::DirEntry| {
        let segment = fs::read(file.path()).expect("a segment");
        segment.windows(key.len()).take(4 << 20).any(|bytes| bytes == key.as_bytes())
    };
    let logs = ALL.map(|at| cluster.store(at).join("wal"));
    let is_logged = |at: usize| fs::read_dir(&logs[at]).expect("a log").flatten().any(has_key);
    wait_for("the write in the log", || is_logged(leader));
    ALL.into_iter().for_each(|at| cluster.kill(at));
    assert!(ALL.into_iter().all(|at| at == leader || !is_logged(at)), "a follower has the write");
}

#[test]
fn members_that_are_each_damaged_in_another_place_name_the_salvage_that_saves_everything() {
    let mut cluster = Cluster::new("all-damaged", "http", &[]);
    ALL.into_iter().for_each(|at| cluster.launch_more(at, &[&format!("--shards={}", at + 1)]));
    ALL.into_iter().for_each(|at| cluster.member(at).wait_logged(READY));
    let small = |number: usize| format!("small/{number:03}");
    let keys = run(async {
        let client = cluster.client(0).await;
        for number in 0..600 {
            client.put(marked(&small(number), 1_800)).await.expect("a put");
        }
        for at in ALL {
            client.put(marked(&format!("large/{at}"), 200_000)).await.expect("a put");
        }
        all_keys(cluster.member(0)).await
    });
    ALL.into_iter().for_each(|at| checkpoint(&cluster, at));
    for at in ALL {
        for key in [format!("large/{at}"), small(150 + at * 200)] {
            spoil(&cluster.store(at).join("shards"), &key);
        }
    }
    ALL.into_iter().for_each(|at| cluster.kill(at));
    cluster.start(&ALL);
    for at in ALL {
        let all = pb::RangeRequest { serializable: true, ..list("\0", "\0") };
        run(async { cluster.client(at).await.range(all).await }).expect_err("a damaged page");
    }
    ALL.into_iter().for_each(|at| cluster.member(at).wait_logged_after("no member offers", ADVICE));
    ALL.into_iter().for_each(|at| cluster.kill(at));

    let (dirs, file) = (ALL.map(|at| data(&cluster, at)), cluster.folders[0].path.join("all.db"));
    let alone = salvage(&cluster.folders[0].path.join("one.db"), &dirs[..1]).expect("a snapshot");
    assert_eq!(alone.matches("Lost: ").count(), 2, "{alone}");
    assert!(salvage(&file, &dirs).expect("a snapshot").ends_with("nothing is lost\n"));
    assert!(run(all_keys(&restored(&file))) == keys, "the keys differ");
}

#[test]
fn a_salvage_takes_nothing_stale_or_replaced_from_a_member_that_is_behind() {
    let mut cluster = Cluster::new("behind", "http", &["--shards=1", "--election-timeout=3000"]);
    cluster.start(&ALL);
    let old = run(cluster.leader());
    let others = [1, 2].map(|step| (old + step) % 3);
    run(async {
        let client = cluster.client(old).await;
        for key in ["changed", "deleted", "kept"] {
            client.put(marked(key, 1_000)).await.expect("a put");
        }
    });
    checkpoint(&cluster, others[0]);
    kill_with_uncommitted(&mut cluster, old, "ghost");
    cluster.start(&others);
    let keys = run(async {
        let client = cluster.client(others[0]).await;
        client.put(put("changed", "new")).await.expect("a put");
        client.delete(delete("deleted", "")).await.expect("a delete");
        all_keys(cluster.member(others[0])).await
    });
    checkpoint(&cluster, others[1]);
    others.into_iter().for_each(|at| cluster.kill(at));
    others.into_iter().for_each(|at| spoil(&cluster.store(at).join("shards"), "kept"));

    // The log of the first one has all that the old leader lacks.
    let file = cluster.folders[0].path.join("filled.db");
    let report = salvage(&file, &[data(&cluster, old), data(&cluster, others[0])]);
    assert!(report.expect("a snapshot").ends_with("nothing is lost\n"));
    assert!(run(all_keys(&restored(&file))) == keys, "the keys differ");

    // The pages of the second one are newer than all of the old leader.
    let report = salvage(&file, &[data(&cluster, old), data(&cluster, others[1])]);
    assert!(report.expect("a snapshot").starts_with("Lost: up to 2 keys from the first one"));
}

#[test]
fn the_last_member_serves_on_and_names_the_salvage_when_a_copy_meets_its_damage() {
    let mut cluster = Cluster::alone("last-store", &[]);
    run(async { cluster.client(0).await.put(marked("spoiled", 200_000)).await }).expect("a put");
    checkpoint(&cluster, 0);
    spoil(&cluster.store(0).join("shards"), "spoiled");
    run(async { cluster.client(0).await.add_member(&cluster.peer_url(1), false).await })
        .expect("a member");
    cluster.join(1, &[0]);
    cluster.member(0).wait_logged_after("no other member has one", ADVICE);
    assert!(!cluster.member(0).has_logged("sent database snapshot"));
    run(cluster.write_and_read(&[0], "still"));
}

fn reshard(cluster: &Cluster, at: usize, shards: usize) {
    let dir = format!("--data-dir={}", data(cluster, at).display());
    tool(&["utl", "reshard", &format!("--shards={shards}"), &dir]).expect("a reshard");
}

#[test]
fn a_reshard_does_not_apply_writes_that_were_never_committed() {
    let mut cluster = Cluster::new("reshard", "http", &["--shards=1", "--election-timeout=3000"]);
    cluster.start(&ALL);
    let leader = run(cluster.leader());
    let others = [1, 2].map(|step| (leader + step) % 3);
    kill_with_uncommitted(&mut cluster, leader, "uncommitted");
    cluster.start(&others);
    run(cluster.write_and_read(&others, "acknowledged"));

    reshard(&cluster, leader, 2);
    cluster.start(&[leader]);
    assert!(!has_key(cluster.member(leader), "uncommitted"));
    run(cluster.compare());
}

#[test]
fn no_tool_discards_writes_that_may_have_been_acknowledged() {
    let mut cluster = Cluster::new("undecided", "http", &["--shards=1", "--election-timeout=3000"]);
    cluster.start(&ALL);
    let leader = run(cluster.leader());
    kill_with_uncommitted(&mut cluster, leader, "undecided");
    let (dir, folder) = (data(&cluster, leader), cluster.folders[leader].path.clone());
    let flag = format!("--data-dir={}", dir.display());
    [3, 1].into_iter().for_each(|shards| reshard(&cluster, leader, shards));
    tool(&["utl", "defrag", &flag]).expect("nothing to do");

    let (saved, salvaged) = (folder.join("saved.db"), folder.join("salvaged.db"));
    tool(&["utl", "snapshot", "save", &saved.display().to_string(), &flag]).expect("a snapshot");
    salvage(&salvaged, &[dir]).expect("a snapshot");
    assert!(has_key(&restored(&saved), "undecided") && has_key(&restored(&salvaged), "undecided"));
    cluster.launch_more(leader, &["--force-new-cluster"]);
    cluster.member(leader).wait_logged(READY);
    assert!(has_key(cluster.member(leader), "undecided"));
}
