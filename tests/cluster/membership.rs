//! Members come and go: a lone member becomes one of three, each of them is replaced while clients
//! write, and a removed member leaves by itself.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::member;
use crate::member::cluster::Cluster;
use crate::member::{Client, READY, STOP_LIMIT, get, put, run};
use ringbolt::peers::{Hello, Preamble};
use ringbolt::wire::etcdserverpb as pb;
use tokio::time::sleep;
use tonic::{Code, Status};

const LIMIT: Duration = Duration::from_secs(30);

async fn list(client: &Client) -> Vec<pb::Member> {
    let path = "/etcdserverpb.Cluster/MemberList";
    let answer = client.unary(path, pb::MemberListRequest { linearizable: true }).await;
    let answer: pb::MemberListResponse = answer.expect("a list");
    answer.members
}

/// Removes a member. One that is gone was removed by a call whose answer was lost, as tools see it.
async fn remove(client: &Client, id: u64) -> Result<(), Status> {
    let request = pb::MemberRemoveRequest { id };
    let answer = client.unary("/etcdserverpb.Cluster/MemberRemove", request).await;
    match answer.map(|_: pb::MemberRemoveResponse| ()) {
        Err(status) if status.code() == Code::NotFound => Ok(()),
        answer => answer,
    }
}

/// Asks until the cluster is healthy enough for the change, as tools do.
async fn until_healthy<T, F: Future<Output = Result<T, Status>>>(ask: impl Fn() -> F) -> T {
    let began = Instant::now();
    loop {
        match ask().await {
            Ok(answer) => return answer,
            Err(status) if began.elapsed() < LIMIT && status.code() == Code::Unavailable => {
                sleep(Duration::from_millis(200)).await;
            }
            Err(status) => panic!("{status}"),
        }
    }
}

/// Writes at one member and reads at another.
async fn write_and_read(writer: &Client, reader: &Client, key: &str) {
    writer.put(put(key, "v")).await.expect("a put");
    let found = reader.range(get(key)).await.expect("a range");
    assert_eq!(found.count, 1, "{key}");
}

#[test]
fn one_becomes_three_and_each_is_replaced() {
    // Else each change waits until all members are connected for five seconds.
    let mut cluster = Cluster::alone("grow", &["--strict-reconfig-check=false"]);
    run(async {
        let first = cluster.client(0).await;
        for number in 0..200 {
            first.put(put(&format!("early/{number}"), "v")).await.expect("a put");
        }
    });
    for (at, others) in [(1, &[0][..]), (2, &[0, 1])] {
        let url = cluster.peer_url(at);
        run(async {
            let first = cluster.client(0).await;
            until_healthy(|| first.add_member(&url, false)).await;
            // Writes go on before the new member has ever run.
            write_and_read(&first, &first, &format!("unstarted/{at}")).await;
        });
        cluster.join(at, others);
        cluster.member(at).wait_logged(READY);
        run(async {
            let (first, new) = (cluster.client(0).await, cluster.client(at).await);
            write_and_read(&first, &new, &format!("joined/{at}")).await;
            assert_eq!(new.range(get("early/199")).await.expect("a range").count, 1);
        });
    }
    for at in [0, 1, 2] {
        let others: Vec<usize> = [0, 1, 2].into_iter().filter(|other| *other != at).collect();
        let (url, one) = (cluster.peer_url(at), others[0]);
        run(async {
            let client = cluster.client(one).await;
            let members = list(&client).await;
            let old = members.iter().find(|member| member.peer_ur_ls.contains(&url));
            let old = old.expect("a member").id;
            until_healthy(|| remove(&client, old)).await;
            assert_eq!(list(&client).await.len(), 2);
        });
        let mut removed = cluster.members[at].take().expect("a member that runs");
        assert_eq!(removed.wait(STOP_LIMIT).code(), Some(0), "{}", removed.log_text());
        assert!(removed.has_logged("the member has been permanently removed from the cluster"));
        cluster.wipe(at);
        run(async {
            let client = cluster.client(one).await;
            until_healthy(|| client.add_member(&url, false)).await;
        });
        cluster.join(at, &others);
        cluster.member(at).wait_logged(READY);
        run(async {
            let (client, new) = (cluster.client(one).await, cluster.client(at).await);
            write_and_read(&client, &new, &format!("replaced/{at}")).await;
            assert_eq!(new.range(get("early/0")).await.expect("a range").count, 1);
        });
    }
}

#[test]
fn a_member_goes_on_alone_when_the_others_are_lost() {
    let mut cluster = Cluster::started("forced");
    run(async {
        let client = cluster.client(1).await;
        for number in 0..50 {
            client.put(put(&format!("kept/{number}"), "v")).await.expect("a put");
        }
    });
    for at in [0, 1, 2] {
        cluster.kill(at);
    }
    // Tools start with the flag more than once.
    for round in 0..2 {
        cluster.launch_more(1, &["--force-new-cluster"]);
        cluster.member(1).wait_logged(READY);
        run(async {
            let client = cluster.client(1).await;
            write_and_read(&client, &client, &format!("alone/{round}")).await;
            let kept = client.range(member::list("kept/", "kept0")).await.expect("a list");
            assert_eq!(kept.count, 50, "what was acknowledged is there");
            assert_eq!(list(&client).await.len(), 1);
        });
        cluster.kill(1);
    }
    cluster.start(&[1]);
    cluster.launch(0);
    let mut lost = cluster.members[0].take().expect("a member that runs");
    assert_eq!(lost.wait(STOP_LIMIT).code(), Some(0), "{}", lost.log_text());
}

#[test]
fn a_stranger_gets_no_store() {
    let cluster = Cluster::alone("stranger", &[]);
    let header = run(async { cluster.status(0).await.header.expect("a header") });
    let hello = Hello {
        cluster: header.cluster_id,
        from: 77,
        to: header.member_id,
        life: 1,
        copies_store: true,
        ..Hello::default()
    };
    let address = cluster.peer_url(0).replace("http://", "");
    let mut peer = TcpStream::connect(address).expect("a connection");
    peer.set_read_timeout(Some(LIMIT)).expect("a limit");
    peer.write_all(&Preamble::encode(&hello)).expect("sent");
    let mut answer = Vec::new();
    peer.read_to_end(&mut answer).expect("it hangs up");
    let (preamble, rest) = answer.split_first_chunk().expect("a preamble");
    let preamble = Preamble::decode(preamble).expect("of a member");
    assert_eq!(rest.len(), preamble.hello_len, "it says who it is, and nothing more");
}

#[test]
fn the_last_voter_stays() {
    let cluster = Cluster::alone("last", &["--strict-reconfig-check=false"]);
    run(async {
        let client = cluster.client(0).await;
        let own = list(&client).await[0].id;
        let refused = remove(&client, own).await.expect_err("no member would be left");
        assert!(refused.message().contains("not enough started members"), "{refused}");
        // One that never came has no vote yet.
        client.add_member("http://127.0.0.1:1", false).await.expect("a member");
        remove(&client, own).await.expect_err("no member could lead");
        write_and_read(&client, &client, "still").await;
    });
}

#[test]
fn a_learner_serves_little_until_it_is_promoted() {
    let mut cluster = Cluster::alone("learner", &[]);
    let url = cluster.peer_url(1);
    let id = run(async {
        let first = cluster.client(0).await;
        first.put(put("k", "v")).await.expect("a put");
        let id = first.add_member(&url, true).await.expect("a learner");
        let refused = first.add_member(&url, true).await.expect_err("its address is taken");
        assert_eq!(refused.message(), "etcdserver: Peer URLs already exists");
        let refused = first.add_member("no-url", false).await.expect_err("no address");
        assert_eq!(refused.message(), "etcdserver: given member URLs are invalid");
        let refused =
            first.add_member("http://127.0.0.1:1", true).await.expect_err("one is the most");
        assert_eq!(refused.message(), "etcdserver: too many learner members in cluster");
        let refused = promote(&first, id).await.expect_err("it never ran");
        assert!(refused.message().contains("in sync with leader"), "{refused}");
        id
    });
    cluster.join(1, &[0]);
    cluster.member(1).wait_logged(READY);
    run(async {
        let (first, learner) = (cluster.client(0).await, cluster.client(1).await);
        let refused = learner.range(get("k")).await.expect_err("a linearizable read");
        assert_eq!(refused.message(), "etcdserver: rpc not supported for learner");
        let read = pb::RangeRequest { serializable: true, ..get("k") };
        assert_eq!(learner.range(read).await.expect("a serializable read").count, 1);
        assert!(cluster.status(1).await.is_learner);
        let began = Instant::now();
        while let Err(status) = promote(&first, id).await {
            assert!(began.elapsed() < LIMIT, "{status}");
            sleep(Duration::from_millis(50)).await;
        }
        // It hears of that a little later.
        while cluster.status(1).await.is_learner {
            assert!(began.elapsed() < LIMIT, "it never hears that it votes");
            sleep(Duration::from_millis(20)).await;
        }
        write_and_read(&learner, &first, "promoted").await;
        assert_eq!(
            promote(&first, id).await.expect_err("it votes").code(),
            Code::FailedPrecondition
        );
    });
}

async fn promote(client: &Client, id: u64) -> Result<pb::MemberPromoteResponse, Status> {
    let request = pb::MemberPromoteRequest { id };
    client.unary("/etcdserverpb.Cluster/MemberPromote", request).await
}
