//! A snapshot of large values, whose client takes its time.

use aws_lc_rs::digest::{SHA256, digest};
use ringbolt::wire::etcdserverpb as pb;

use crate::member::{Client, Folder, Member, Ports, ctl, put, revision, run};

/// Together more than the server reads ahead, and than it then sorts in memory.
const KEYS: usize = 600;
const VALUE_BYTES: usize = 100_000;

fn value(round: char, number: usize) -> String {
    format!("<{round}{number:04}>{}", "v".repeat(VALUE_BYTES))
}

/// Writes all keys, in another order than theirs. Returns the last revision.
async fn fill(client: &Client, round: char) -> i64 {
    let mut last = 0;
    for number in 0..KEYS {
        let request = put(&format!("key-{:04}", number * 7 % KEYS), &value(round, number));
        last = revision(client.put(request).await.expect("a put").header.as_ref());
    }
    last
}

#[test]
fn a_stalled_client_delays_no_compaction_and_gets_the_values_that_it_has_dropped() {
    let (folder, ports) = (Folder::new("stalled"), Ports::free());
    let member = Member::start(&folder.path, &ports, &["--shards=2", "--memtable-bytes=16MiB"]);
    let compact = |at: i64| {
        let words = ["compact", "--physical", &at.to_string(), "--command-timeout=60s"];
        ctl(&ports.client, &words).expect("a compaction");
    };
    let file = run(async {
        let (client, writer) = (member.client().await, member.client().await);
        compact(fill(&writer, 'a').await);
        let path = "/etcdserverpb.Maintenance/Snapshot";
        let stream = client.download::<_, pb::SnapshotResponse>(path, pb::SnapshotRequest {});
        let mut stream = stream.await.expect("a stream");
        let mut file = stream.message().await.expect("a message").expect("a part").blob.to_vec();
        compact(fill(&writer, 'b').await);
        while let Some(message) = stream.message().await.expect("a message") {
            file.extend_from_slice(&message.blob);
        }
        file
    });
    let (mut rest, sum) = file.split_at(file.len() - 32);
    assert_eq!(digest(&SHA256, rest).as_ref(), sum);
    for number in 0..KEYS {
        let value = value('a', number);
        let begins = |at: &usize| rest[*at..].starts_with(value.as_bytes());
        let at = (0..rest.len()).find(begins).unwrap_or_else(|| panic!("no value {number}"));
        rest = &rest[at + value.len()..];
    }
    assert!(rest.len() < VALUE_BYTES, "{} B follow", rest.len());
}
