//! Limits that etcd does not have, and the flags that move them.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use ringbolt::wire::etcdserverpb as pb;
use tonic::Code;

use crate::member::{Client, Folder, Member, Ports, get, list, put, refusal, run};

/// The whole answer to a call in JSON.
fn post(member: &Member, path: &str, body: &str) -> String {
    let mut socket = TcpStream::connect(&member.ports.client).expect("the client port");
    let length = body.len();
    write!(socket, "POST {path} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}").expect("sent");
    let mut text = String::new();
    socket.read_to_string(&mut text).expect("an answer");
    text
}

/// Writes 20 MB below `k`.
async fn fill(client: &Client) {
    let value = "v".repeat(100_000);
    for number in 0..200 {
        client.put(put(&format!("k{number:03}"), &value)).await.expect("a put");
    }
}

#[test]
fn the_memory_for_answers_bounds_sorted_lists_and_transactions_in_json() {
    let (folder, ports) = (Folder::new("answers"), Ports::free());
    let descending = pb::range_request::SortOrder::Descend.into();
    let sorted = pb::RangeRequest { sort_order: descending, ..list("k", "l") };
    let range = r#"{"key":"aw==","range_end":"bA=="}"#;
    let txn = format!(r#"{{"success":[{{"request_range":{range}}}]}}"#);

    let mut member = Member::start(&folder.path, &ports, &[]);
    run(async { fill(&member.client().await).await });
    assert!(post(&member, "/v3/kv/range", range).ends_with(r#""}],"count":"200"}"#));
    assert!(post(&member, "/v3/kv/txn", &txn).contains("raise --answer-buffer-bytes"));
    member.kill();

    let mut member = Member::start(&folder.path, &ports, &["--answer-buffer-bytes=16MiB"]);
    let (code, message) = refusal(run(async { member.client().await.range(sorted).await }));
    assert!(code == Code::ResourceExhausted && message.contains("--answer-buffer-bytes"));
    member.kill();

    let member = Member::start(&folder.path, &ports, &["--answer-buffer-bytes=1GiB"]);
    assert!(post(&member, "/v3/kv/txn", &txn).ends_with(r#""count":"200"}}]}"#));
}

#[test]
fn flags_limit_the_snapshots_and_the_connections() {
    let (folder, ports) = (Folder::new("counts"), Ports::free());
    let flags = ["--max-concurrent-snapshots=3", "--max-connections=5"];
    let member = Member::start(&folder.path, &ports, &flags);
    run(async {
        let writer = member.client().await;
        fill(&writer).await;
        let mut stalled = Vec::new();
        for expected in [Code::Ok, Code::Ok, Code::Ok, Code::ResourceExhausted] {
            let (client, path) = (member.client().await, "/etcdserverpb.Maintenance/Snapshot");
            let begin = async {
                let stream =
                    client.download::<_, pb::SnapshotResponse>(path, pb::SnapshotRequest {});
                let mut stream = stream.await?;
                stream.message().await.map(|_| stream)
            };
            let begun = begin.await;
            assert_eq!(begun.as_ref().err().map_or(Code::Ok, tonic::Status::code), expected);
            stalled.push((client, begun));
        }
        if let Ok(sixth) = Client::connect(&ports.client).await {
            assert!(sixth.range(get("k")).await.is_err());
        }
    });
    member.wait_logged("raise --max-connections");
}
