//! `ringbolt bench` against the real process: what is counted adds up.

use std::process::Command;

use crate::member;
use crate::member::{Folder, Member, Ports, binary};
use serde_json::Value;

/// Runs a scenario and gives its result.
#[track_caller]
fn bench(member: &Member, words: &[&str]) -> Value {
    let run = Command::new(binary())
        .env_clear()
        .arg("bench")
        .args(words)
        .args(["--endpoints", &member.ports.client, "--json", "-", "--quiet"])
        .output()
        .expect("the binary runs");
    let text = String::from_utf8_lossy(&run.stdout);
    assert!(run.status.success(), "{words:?}: {}", String::from_utf8_lossy(&run.stderr));
    let document: Value = serde_json::from_str(&text).expect("JSON");
    assert_eq!(document["format"], "ringbolt-bench/1");
    document["runs"][0].clone()
}

fn series<'v>(run: &'v Value, name: &str) -> &'v Value {
    let all = run["series"].as_array().expect("series");
    all.iter().find(|series| series["name"] == name).expect(name)
}

/// Every operation that was due was answered well; gives how many.
#[track_caller]
fn all_done(run: &Value, name: &str) -> u64 {
    let series = series(run, name);
    let count = |field: &str| series[field].as_u64().expect("a count");
    assert_eq!(series["errors"], serde_json::json!({}), "{name}");
    assert_eq!((count("intended"), count("started")), (count("done"), count("done")), "{name}");
    assert_eq!(series["latency"]["count"].as_u64(), Some(count("done")), "{name}");
    // A part of a series may have been empty: then it has no latency either.
    assert_eq!(series["latency"]["p99_ns"].as_u64() > Some(0), count("done") > 0, "{name}");
    count("done")
}

#[test]
fn scenarios_count_what_they_did() {
    let folder = Folder::new("bench");
    let ports = Ports::free();
    let member = Member::start(&folder.path, &ports, &[]);

    let run = bench(&member, &["put", "--total=3000", "--connections=4", "--streams=8"]);
    assert_eq!(all_done(&run, "put"), 3_000);
    assert!(run["servers"][0]["pid"].as_u64() == Some(u64::from(member.child.id())));
    assert!(run["generator"]["cpu_us"].as_u64() > Some(0));

    let words = ["put", "--rate=500", "--duration=1s", "--warmup=200ms", "--streams=50"];
    let run = bench(&member, &[&words[..], &["--connections=2", "--threads=2"]].concat());
    assert_eq!(all_done(&run, "put"), 500);

    let revision = || {
        let read = member::run(async { member.client().await.range(member::get("none")).await });
        member::revision(read.expect("an answer").header.as_ref())
    };
    let before = revision();
    // A put and its witness take two syncs. With those of the warm-up there would be five.
    let words = ["put", "--rate=50", "--duration=400ms", "--warmup=1600ms", "--streams=100"];
    let run = bench(&member, &words);
    let syncs = run["servers"][0]["syncs"].as_u64().expect("a count");
    assert!((1..=2 * all_done(&run, "put")).contains(&syncs), "{syncs} syncs");
    assert_eq!(revision() - before, 100, "the load ends with the window");

    let words = ["put", "--total=500", "--key-space-size=300", "--populate", "--values=event"];
    assert_eq!(all_done(&bench(&member, &words), "put"), 500);

    let words = ["range", "--total=500", "--key-space-size=300", "--connections=2"];
    assert_eq!(all_done(&bench(&member, &words), "range"), 500);
    let words = ["txn", "--total=500", "--key-space-size=100", "--streams=8"];
    assert_eq!(all_done(&bench(&member, &words), "txn"), 500);
    let words = ["keepalive", "--total=500", "--leases=50"];
    assert_eq!(all_done(&bench(&member, &words), "keepalive"), 500);

    let words = ["watch-latency", "--total=100", "--rate=400", "--watch-streams=3"];
    let run = bench(&member, &[&words[..], &["--watchers-per-stream=2"]].concat());
    assert_eq!((all_done(&run, "put"), all_done(&run, "watch lag")), (100, 600));

    let words = ["cache-init", "--objects=1200", "--val-min=1KiB", "--val-max=2KiB"];
    let run = bench(&member, &[&words[..], &["--readers=2", "--rounds=1"]].concat());
    for way in ["stream", "pages of 10000", "pages of 500", "unary"] {
        assert_eq!(all_done(&run, &format!("{way}, alone")), 1, "{way}");
        assert_eq!(all_done(&run, &format!("{way}, together")), 2, "{way}");
        assert!(series(&run, &format!("{way}, alone"))["bytes"].as_u64() > Some(1_200 << 10));
    }
    // One request for each list, but three pages of 500 for 1,200 objects.
    assert_eq!(all_done(&run, "requests"), 3 + 3 + 9 + 3);
}

#[test]
fn mixed_scenarios_count_what_they_did() {
    let folder = Folder::new("bench");
    let ports = Ports::free();
    let member = Member::start(&folder.path, &ports, &[]);
    let times = ["--duration=1s", "--warmup=100ms"];

    let run = bench(&member, &[&["leases", "--nodes=200", "--rate=200"], &times[..]].concat());
    assert_eq!((all_done(&run, "renew"), all_done(&run, "watch lag")), (200, 200));

    let words = ["compaction", "--nodes=200", "--rate=500", "--compact-every=300ms"];
    let run = bench(&member, &[&words[..], &["--settle=20ms"], &times].concat());
    assert_eq!(all_done(&run, "renew"), 500);
    assert!(all_done(&run, "compact") >= 2);
    let apart = ["renew, compacting", "renew, otherwise"].map(|name| all_done(&run, name));
    assert!(apart.iter().sum::<u64>() == 500 && apart[0] > 0, "{apart:?}");

    let words = ["pods", "--rate=30", "--step=50ms"];
    let run = bench(&member, &[&words[..], &times].concat());
    assert_eq!(all_done(&run, "create"), 30);
    assert!(all_done(&run, "delete") > 0 && all_done(&run, "event") > 100);

    let words = ["fairness", "--objects=200", "--readers=3"];
    let run = bench(&member, &[&words[..], &times].concat());
    assert!(all_done(&run, "read") > 0);
    assert_eq!((all_done(&run, "put"), all_done(&run, "watch lag")), (100, 100));

    for kind in ["--with=events", "--with=large", "--with=pods", "--with=lists", "--with=keys"] {
        let words = ["flood", kind, "--nodes=100", "--pods=20", "--rate=20", "--connections=2"];
        let run = bench(&member, &[&words[..], &["--duration=400ms", "--warmup=0s"]].concat());
        let done = ["flood", "renew", "lease event", "health"].map(|name| all_done(&run, name));
        assert_eq!(done, [8, 4, 4, 20], "{kind}");
    }

    let run = bench(&member, &[&["steady", "--scale=0.02"], &times[..]].concat());
    assert!(all_done(&run, "renew") > 100 && all_done(&run, "pod status") > 0);

    let words = ["read-tail", "--nodes=200", "--rate=100", "--readers=2"];
    let run = bench(&member, &[&words[..], &times].concat());
    assert!(all_done(&run, "read") > 100 && all_done(&run, "renew") == 100);
}

#[test]
fn users_log_in_and_sockets_may_be_files() {
    let folder = Folder::new("bench");
    let ports = Ports::free();
    // The name of a socket is short.
    let scratch = tempfile::tempdir().expect("a folder");
    let file = scratch.path().join("socket");
    let socket = format!("unix://{}", file.display());
    let urls = format!("--listen-client-urls=http://{},{socket}", ports.client);
    let member = Member::start(&folder.path, &ports, &[&urls, "--bcrypt-cost=4"]);
    let ctl = |words: &[&str]| {
        let mut command = Command::new(binary());
        let run = command.args(["ctl", "--endpoints", &socket]).args(words).output();
        let run = run.expect("the binary runs");
        assert!(run.status.success(), "{words:?}: {}", String::from_utf8_lossy(&run.stderr));
    };
    ctl(&["user", "add", "root:secret"]);
    ctl(&["auth", "enable"]);
    let words = ["put", "--total=100", "--user=root:secret"];
    let run = bench(&member, &words);
    assert_eq!(all_done(&run, "put"), 100);
    assert!(!run.to_string().contains("secret"), "{run}");
    let by_socket = |words: &[&str]| {
        let run = Command::new(binary())
            .args(["bench", "put", "--total=100", "--quiet", "--endpoints", &socket])
            .args(words)
            .output()
            .expect("the binary runs");
        let text = [run.stdout, run.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
        (run.status.code(), text.concat())
    };
    let (code, text) = by_socket(&["--user=root:secret"]);
    assert!(code == Some(0) && text.contains(&socket), "{text}");
    let (code, text) = by_socket(&["--user=root:wrong"]);
    let expect = format!("ringbolt bench: cannot log in at {socket}: ");
    assert!(code == Some(1) && text.starts_with(&expect), "{text}");
}

#[test]
fn an_absent_server_is_named() {
    let ports = Ports::free();
    let run = Command::new(binary())
        .args(["bench", "put", "--endpoints", &ports.client])
        .output()
        .expect("the binary runs");
    let text = String::from_utf8_lossy(&run.stderr).into_owned();
    assert_eq!(run.status.code(), Some(1), "{text}");
    assert!(text.starts_with(&format!("ringbolt bench: {}: cannot connect: ", ports.client)));
}
