//! Connections between members leave core 0 under load, and come back when it ends.

use std::time::{Duration, Instant};

use futures_util::future::join_all;

use crate::member::cluster::{ALL, Cluster};
use crate::member::{STOP_LIMIT, put, run};

/// The sum of a metric's rows.
fn metric(cluster: &Cluster, at: usize, name: &str) -> u64 {
    let page = cluster.member(at).metrics();
    let rows = page.lines().filter(|line| line.starts_with(name));
    rows.map(|row| row.rsplit(' ').next().and_then(|it| it.parse::<u64>().ok()).expect(row)).sum()
}

/// Writes at all members until a connection of the leader has moved. No write may fail.
async fn write_until_a_move(cluster: &Cluster, leader: usize) {
    let moves = || metric(cluster, leader, "ringbolt_peer_connection_moves_total");
    let clients = join_all(ALL.map(|at| cluster.client(at))).await;
    let (before, began) = (moves(), Instant::now());
    let mut has_moved = false;
    while !has_moved {
        assert!(began.elapsed() < 6 * STOP_LIMIT, "no connection leaves core 0");
        has_moved = moves() > before;
        join_all(clients.iter().cycle().take(60).enumerate().map(async |(number, client)| {
            for round in 0..20 {
                let value = format!("{number:02}{round:02}").repeat([1, 500, 5_000][round % 3]);
                client.put(put(&format!("key/{number}"), &value)).await.expect("a put");
            }
        }))
        .await;
    }
}

#[test]
fn connections_change_cores_without_losing_a_message_and_end_on_any_core() {
    let flags = ["--cores=12", "--peer-auto-tls", "--election-timeout=3000"];
    let mut cluster = Cluster::new("busy-links", "https", &flags);
    cluster.start(&ALL);
    let leader = run(cluster.leader());
    let broken = |cluster: &Cluster| metric(cluster, leader, "etcd_network_disconnected_peers");
    let before = broken(&cluster);
    run(write_until_a_move(&cluster, leader));
    // Without load they return to core 0, so they can leave it again.
    std::thread::sleep(Duration::from_secs(3));
    run(write_until_a_move(&cluster, leader));
    assert_eq!(broken(&cluster), before);

    let follower = (leader + 1) % 3;
    cluster.kill(follower);
    cluster.start(&[follower]);
    run(async {
        cluster.write_and_read(&ALL, "after").await;
        cluster.compare().await;
    });
}
