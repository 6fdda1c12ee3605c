//! `ringbolt bench` against the real process: what is counted adds up.

use std::io::{BufRead as _, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ChildStderr, Command, Output, Stdio};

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

/// Starts `bench cluster` with 100 nodes, and returns once the measurement has begun. The caller
/// holds the other end of its progress.
fn start_cluster_load(endpoints: &str, words: &[&str]) -> (Child, BufReader<ChildStderr>) {
    let mut child = Command::new(binary())
        .args(["bench", "cluster", "--scale=0.001", "--json=-", "--endpoints", endpoints])
        .args(words)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    let mut progress = BufReader::new(child.stderr.take().expect("a pipe"));
    let mut told = String::new();
    while !told.contains(" s  cluster") {
        assert!(progress.read_line(&mut told).expect("text") > 0, "{told}");
    }
    (child, progress)
}

fn only_run(output: &Output) -> Value {
    serde_json::from_slice::<Value>(&output.stdout).expect("JSON")["runs"][0].take()
}

/// Runs that load, and calls `meanwhile` once the measurement has begun. A busy machine may miss
/// the objective, so the exit code only has to agree with the result.
fn bench_cluster(endpoints: &str, words: &[&str], meanwhile: impl FnOnce()) -> Value {
    let (child, _progress) = start_cluster_load(endpoints, words);
    meanwhile();
    let output = child.wait_with_output().expect("an end");
    let run = only_run(&output);
    assert_eq!(output.status.code(), Some(if run["objective"]["held"] == true { 0 } else { 3 }));
    run
}

const CLUSTER_WRITES: [&str; 6] =
    ["renew", "node status", "pod create", "pod update", "pod delete", "event"];

fn marks(run: &Value, name: &str) -> usize {
    run["marks"].as_array().into_iter().flatten().filter(|mark| mark["name"] == name).count()
}

fn count_keys(member: &Member, resource: &str) -> i64 {
    let mut list =
        member::list(&format!("/registry/{resource}/"), &format!("/registry/{resource}0"));
    list.count_only = true;
    member::run(async { member.client().await.range(list).await }).expect("an answer").count
}

#[test]
fn a_cluster_is_filled() {
    let folder = Folder::new("bench");
    let member = Member::start(&folder.path, &Ports::free(), &[]);
    let run = bench(&member, &["cluster", "--model=0.2.0", "--scale=0.001", "--fill-only"]);
    assert!(all_done(&run, "fill") > 0 && run["objective"].is_null());
    let held = ["leases", "minions", "pods", "events"].map(|name| count_keys(&member, name));
    assert_eq!(held, [100, 100, 1_500, 8_300]);
}

#[test]
fn the_light_load_of_a_cluster_is_judged() {
    let folder = Folder::new("bench");
    let member = Member::start(&folder.path, &Ports::free(), &[]);
    let page = folder.path.join("report.html");
    let report = format!("--report={}", page.display());
    let words = [
        "--duration=6s",
        "--warmup=0s",
        "--compact-every=4s",
        "--threads=3",
        &report,
        "--model=0.2.0",
    ];
    let run = bench_cluster(&member.ports.client, &words, || {
        // Another client's change makes a compare fail.
        let put = member::put("/registry/leases/kube-node-lease/node-000059", "changed");
        member::run(async { member.client().await.put(put).await }).expect("an answer");
    });
    assert_eq!(CLUSTER_WRITES.map(|name| all_done(&run, name)), [60, 3, 3, 18, 3, 27]);
    assert_eq!(
        ["get", "count events", "compact", "list"].map(|name| all_done(&run, name)),
        [2, 1, 1, 3]
    );
    assert!((4 * 87..=5 * 87).contains(&all_done(&run, "watch lag")));
    assert_eq!(count_keys(&member, "pods"), 1_500);
    assert!((7_000..8_300).contains(&count_keys(&member, "events")), "one lease has ended");
    let page = std::fs::read_to_string(page).expect("a report");
    for name in ["compaction", "API server restarts"] {
        assert!(marks(&run, name) == 1 && page.contains(&format!(">{name}</text>")), "{name}");
    }
}

#[test]
fn only_kubernetes_1_37_watches_previous_values() {
    let sent_bytes = |model: &str| {
        let folder = Folder::new("bench");
        let member = Member::start(&folder.path, &Ports::free(), &[]);
        let words =
            ["--duration=4s", "--warmup=0s", "--restart-at=never", "--list-every=1h", model];
        let run = bench_cluster(&member.ports.client, &words, || ());
        assert_eq!(all_done(&run, "get"), 18);
        let metrics = member.metrics();
        let name = "etcd_network_client_grpc_sent_bytes_total ";
        let sent = metrics.lines().find_map(|line| line.strip_prefix(name)?.parse::<f64>().ok());
        (sent.expect("a metric"), run["model"].clone())
    };
    let [older, newer] = ["--model=1.37", "--model=1.38"].map(sent_bytes);
    assert!(
        older.0 > 1.5 * newer.0 && older.1 == "1.37" && newer.1 == "1.38",
        "{older:?} {newer:?}"
    );
}

#[test]
fn each_api_server_lists_each_cached_resource_again_and_again() {
    let folder = Folder::new("bench");
    let member = Member::start(&folder.path, &Ports::free(), &[]);
    let words = ["--duration=4s", "--warmup=0s", "--restart-at=never", "--list-every=2s"];
    let run = bench_cluster(&member.ports.client, &[&words[..], &["--encrypted"]].concat(), || ());
    assert!((35..=70).contains(&all_done(&run, "periodic list")));
    assert_eq!((count_keys(&member, "pods"), &run["model"]), (1_500, &"1.37, encrypted".into()));
}

#[test]
fn a_cluster_misses_its_objective_when_the_server_stalls() {
    let folder = Folder::new("bench");
    let member = Member::start(&folder.path, &Ports::free(), &[]);
    let words = ["--duration=4s", "--warmup=0s", "--restart-at=never"];
    let run = bench_cluster(&member.ports.client, &words, || {
        member.freeze();
        std::thread::sleep(std::time::Duration::from_secs(1));
        member.signal("CONT");
    });
    assert_eq!(run["objective"]["held"], false);
    assert!(run["objective"]["stalls"][0]["length_ns"].as_u64() > Some(800_000_000));
    assert_eq!(marks(&run, "leader killed"), 0);
}

#[test]
fn no_condition_holds_if_the_server_stays_dead() {
    let folder = Folder::new("bench");
    let mut member = Member::start(&folder.path, &Ports::free(), &[]);
    let words = ["--duration=10s", "--warmup=0s", "--restart-at=never", "--timeout=1s"];
    let run = bench_cluster(&member.ports.client.clone(), &words, || {
        // A count of the events that came after the kill would be tried for a minute.
        std::thread::sleep(std::time::Duration::from_millis(1_500));
        member.kill();
    });
    let conditions = run["objective"]["conditions"].as_array().expect("conditions");
    assert!(conditions.iter().all(|condition| condition["held"] == false), "{conditions:?}");
    let notes = run["notes"].to_string();
    assert!(notes.contains("The server is dead") && !notes.contains("did not keep up"), "{notes}");
}

#[test]
fn a_signal_gives_the_result_so_far() {
    let folder = Folder::new("bench");
    let member = Member::start(&folder.path, &Ports::free(), &[]);
    let (child, _progress) = start_cluster_load(&member.ports.client, &["--warmup=0s"]);
    // A shell has its background jobs ignore SIGINT.
    let sent = Command::new("kill").args(["-TERM", &child.id().to_string()]).status();
    assert!(sent.expect("kill").success());
    let output = child.wait_with_output().expect("an end");
    assert_eq!(output.status.signal(), Some(libc::SIGTERM));
    let run = only_run(&output);
    assert!(run["is_interrupted"] == true && run["objective"]["held"] == false);
    assert!(run["measured_seconds"].as_f64() < Some(60.0) && run["series"][0]["done"] != 0);
}

#[test]
fn a_cluster_outlasts_its_leader() {
    let folders = [(); 3].map(|()| Folder::new("bench"));
    let ports = [(); 3].map(|()| Ports::free());
    let peers = [0, 1, 2].map(|at| format!("m{at}=http://{}", ports[at].peer)).join(",");
    let launch = |at: usize| {
        let flags = ["--name", &format!("m{at}"), "--initial-cluster", &peers];
        Member::launch(&folders[at].path, &ports[at], &flags)
    };
    let mut members = [0, 1, 2].map(launch).map(Member::serving);
    let endpoints = ports.each_ref().map(|ports| ports.client.as_str()).join(",");
    let words = ["--duration=10s", "--warmup=0s", "--restart-at=never", "--timeout=30s"];
    let run = bench_cluster(&endpoints, &words, || {
        let leads = |member: &&mut Member| member.metrics().contains("\netcd_server_is_leader 1");
        members.iter_mut().find(leads).expect("a leader").kill();
    });
    assert_eq!(marks(&run, "leader killed"), 1);
    assert_eq!(CLUSTER_WRITES.map(|name| all_done(&run, name)), [100, 4, 5, 40, 5, 41]);
    assert_eq!(all_done(&run, "workload update"), 75);
    assert_eq!(all_done(&run, "watch lag"), 5 * 229, "each watch sees each write once");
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
