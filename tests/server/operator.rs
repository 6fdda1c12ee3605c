//! What operators' scripts do with real processes: restore, save, free space, and name all members.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::member;
use crate::member::cluster::Cluster;
use crate::member::{Folder, Member, Ports, ctl, delete, get, put, revision, run, tool, wait_for};
use ringbolt::base::prng::Prng;
use ringbolt::wire::etcdserverpb as pb;

fn text(path: &Path) -> &str {
    path.to_str().expect("text")
}

fn files(folder: &Path) -> BTreeMap<PathBuf, u32> {
    let mut all = BTreeMap::new();
    for path in fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("a name").path()) {
        match fs::read(&path) {
            Ok(bytes) => drop(all.insert(path, crc32c::crc32c(&bytes))),
            Err(_) => all.extend(files(&path)),
        }
    }
    all
}

#[test]
fn a_killed_member_is_saved_and_restored_by_a_swap_of_the_folder_member() {
    let (folder, ports) = (Folder::new("saved"), Ports::free());
    let [data, new, file] = ["data", "new", "saved.db"].map(|name| folder.path.join(name));
    let flags = ["--shards=3", "--checkpoint-records=40"];
    let mut member = Member::start(&folder.path, &ports, &flags);
    let save = ["utl", "snapshot", "save", "--data-dir", text(&data), text(&file)];
    assert!(tool(&save).expect_err("it runs").contains("etcdctl snapshot save"));
    run(async {
        let client = member.client().await;
        client.grant(7, 600).await.expect("a lease");
        for number in 0..150 {
            let request = put(&format!("key-{}", number % 40), &number.to_string());
            client.put(pb::PutRequest { lease: 7 * (number % 2), ..request }).await.expect("a put");
        }
        client.compact(60).await.expect("a compaction");
        client.delete(delete("key-1", "key-2")).await.expect("a deletion");
        client.grant(8, 600).await.expect("a lease");
    });
    let state = || {
        let asked: [&[&str]; 4] = [
            &["get", "--prefix", "key"],
            &["get", "--prefix", "key", "--rev=60"],
            &["lease", "list"],
            &["user", "list"],
        ];
        let sorted = |lines: String| {
            let mut lines: Vec<String> = lines.lines().map(str::to_owned).collect();
            lines.sort_unstable();
            lines
        };
        let hash = ctl(&ports.client, &["endpoint", "hashkv"]).expect("a hash");
        (asked.map(|words| sorted(ctl(&ports.client, words).expect("an answer"))), hash)
    };
    ctl(&ports.client, &["user", "add", "reader", "--no-password"]).expect("a user");
    let saved = state();
    member.kill();
    let before = files(&data);
    assert!(tool(&save).expect("a snapshot").ends_with("revision 152\n"));
    assert_eq!(files(&data), before, "the directory has not changed");
    let decoy = data.join("member/snap/db");
    // As a command for the image of etcd.
    let why =
        tool(&["/usr/local/bin/etcdutl", "snapshot", "status", text(&decoy)]).expect_err("no data");
    assert!(why.contains("snapshot save --data-dir"), "{why}");

    let mut member = Member::start(&folder.path, &ports, &flags);
    ctl(&ports.client, &["put", "key-later", "spoilt"]).expect("a put");
    member.kill();
    tool(&["utl", "snapshot", "restore", text(&file), "--data-dir", text(&new)]).expect("restored");
    fs::remove_dir_all(data.join("member")).expect("the old store");
    fs::rename(new.join("member"), data.join("member")).expect("the new store");
    let _member = Member::start(&folder.path, &ports, &[]);
    assert_eq!(state(), saved);
}

#[test]
fn space_returns_after_a_deletion_a_compaction_and_a_defragmentation() {
    // The deletion is compacted while it is in memory, and after it has reached the pages.
    for is_on_pages in [false, true] {
        let (folder, ports) = (Folder::new("space"), Ports::free());
        let member = Member::start(&folder.path, &ports, &["--shards=1"]);
        let defragment = || ctl(&ports.client, &["defrag"]).expect("a defragmentation");
        run(async {
            let (client, mut prng) = (member.client().await, Prng::new(1));
            for number in 0..32 {
                let value: Vec<u8> = (0..400_000).map(|_| prng.next_u64() as u8).collect();
                let key = format!("{}/{number}", number / 16);
                let request = pb::PutRequest { value: value.into(), ..put(&key, "") };
                client.put(request).await.expect("a put");
            }
            defragment();
            let deleted = client.delete(delete("0/", "00")).await.expect("a deletion");
            if is_on_pages {
                defragment();
            }
            client.compact(revision(deleted.header.as_ref())).await.expect("a compaction");
            assert_eq!(client.range(get("1/20")).await.expect("a read").count, 1);
        });
        defragment();
        let size = |name: &str| {
            let line = member
                .metrics()
                .lines()
                .find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
            line.unwrap_or(f64::MAX)
        };
        wait_for("half of the 12.8 MB is free", || {
            size("etcd_mvcc_db_total_size_in_use_in_bytes ") < 7e6
                && size("etcd_mvcc_db_total_size_in_bytes ") < 8e6
        });
    }
}

#[test]
fn etcdctl_uses_any_endpoint_that_serves() {
    let mut cluster = Cluster::started("endpoints");
    let [a, b, c] = [0, 1, 2].map(|at| cluster.member(at).ports.client.clone());
    let all = format!("{a},{b},{c},");
    let shown = cluster.folders[0].path.join("watched");
    let mut watch = Command::new(member::binary())
        .args(["ctl", "--endpoints", &all, "watch", "key", "--rev=1"])
        .stdin(Stdio::null())
        .stdout(fs::File::create(&shown).expect("a file"))
        .spawn()
        .expect("the binary");
    let sees = |value: &str| {
        wait_for("a put", || ctl(&all, &["put", "key", value]).is_ok());
        wait_for("its event", || fs::read_to_string(&shown).expect("a file").contains(value));
    };
    sees("first");
    cluster.member(0).freeze();
    wait_for("a list", || ctl(&all, &["member", "list"]).is_ok());
    cluster.member(0).signal("CONT");
    cluster.member(0).signal("TERM");
    sees("second");
    watch.kill().and_then(|()| watch.wait()).expect("the watch still runs");

    cluster.kill(0);
    cluster.kill(1);
    wait_for("no leader", || cluster.member(2).metrics().contains("etcd_server_has_leader 0"));
    let file = shown.with_extension("db");
    ctl(&c, &["snapshot", "save", text(&file)]).expect("a snapshot without a quorum");
    assert!(ctl(&all, &["get", "key", "--consistency=s"]).expect("a read").contains("second"));
}

#[test]
fn with_access_control_etcdctl_passes_over_a_learner() {
    let mut cluster = Cluster::alone("learner", &["--bcrypt-cost=4"]);
    run(async { cluster.client(0).await.add_member(&cluster.peer_url(1), true).await })
        .expect("a learner");
    cluster.join(1, &[0]);
    cluster.member(1).wait_logged(member::READY);
    let (voter, learner) = (&cluster.ports[0].client, &cluster.ports[1].client);
    for words in [
        &["user", "add", "root:pw"][..],
        &["user", "grant-role", "root", "root"],
        &["auth", "enable"],
    ] {
        ctl(voter, words).expect("access control");
    }
    wait_for("the learner knows it", || ctl(learner, &["get", "k", "--consistency=s"]).is_err());
    ctl(&format!("{learner},{voter}"), &["--user=root:pw", "put", "k", "v"]).expect("a put");
}

#[test]
fn a_start_accepts_the_flags_of_harnesses_and_writes_their_lines() {
    let (folder, ports) = (Folder::new("harness"), Ports::free());
    Member::start(&folder.path, &ports, &[]).kill();
    let file = folder.path.join("logs/server.log");
    let outputs = format!("--log-outputs=stderr,{}", text(&file));
    let flags = [
        "--unsafe-no-fsync",
        "--initial-cluster=bare",
        "--enable-log-rotation",
        r#"--log-rotation-config-json={"MaxSize":1,"maxage":-1,"compress":null}"#,
        &outputs,
    ];
    let _member = Member::start(&folder.path, &ports, &flags);
    let log = fs::read_to_string(file).expect("the log's file");
    for line in ["syncs all the same", r#""status":"SERVING""#, "now serving peer/client/metrics"] {
        assert!(log.contains(line), "{line}: {log}");
    }
    let new = Folder::new("harness");
    let mut refused = Member::launch(&new.path, &Ports::free(), &["--initial-cluster=bare"]);
    assert_eq!(refused.wait(member::STOP_LIMIT).code(), Some(1));
    assert!(refused.fatal_line().contains("empty URL given"));
}

#[test]
fn a_client_that_has_closed_its_sending_side_gets_the_whole_answer() {
    use std::io::{Read as _, Write as _};
    let (folder, ports) = (Folder::new("half-closed"), Ports::free());
    let member = Member::start(&folder.path, &ports, &[]);
    run(async {
        let client = member.client().await;
        for number in 0..8 {
            client.put(put(&format!("a{number}"), &"v".repeat(1 << 20))).await.expect("a put");
        }
    });
    let body = r#"{"key":"YQ==","range_end":"Yg=="}"#;
    let mut socket = std::net::TcpStream::connect(&ports.client).expect("the client port");
    let head = format!("POST /v3/kv/range HTTP/1.0\r\nContent-Length: {}\r\n\r\n", body.len());
    socket.write_all((head + body).as_bytes()).expect("a request");
    socket.read_exact(&mut [0]).expect("the answer begins");
    socket.shutdown(std::net::Shutdown::Write).expect("a connection");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).expect("the answer");
    assert!(answer.trim_end().ends_with(r#""count":"8"}"#), "{} B came", answer.len());
}

#[test]
fn a_cluster_gets_the_newest_format_only_while_all_members_run() {
    for (flags, is_automatic) in [(&[][..], true), (&["--initial-storage-format=1"], false)] {
        let mut cluster = Cluster::new("format", "http", flags);
        cluster.start(&[0, 1]);
        let endpoint = cluster.ports[0].client.clone();
        let status = || ctl(&endpoint, &["storage", "status"]).expect("an answer");
        assert!(status().contains("has to be started, upgraded or removed"), "{}", status());
        let refusal = ctl(&endpoint, &["storage", "upgrade"]).expect_err("a member is missing");
        assert!(refusal.contains("ringbolt ctl storage status"), "{refusal}");
        cluster.start(&[2]);
        if !is_automatic {
            assert!(status().starts_with("Storage format 1;"));
            wait_for("an upgrade", || ctl(&endpoint, &["storage", "upgrade"]).is_ok());
        }
        (0..3).for_each(|at| cluster.member(at).wait_logged("set the storage format"));
    }
}

/// The processors that a member's first core may run on.
fn first_core_processors(member: &Member) -> String {
    let threads = fs::read_dir(format!("/proc/{}/task", member.child.id())).expect("its threads");
    let mut all =
        threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("status")).ok());
    let status = all.find(|status| status.starts_with("Name:\tringbolt-0\n")).expect("core 0");
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:\t"));
    list.expect("its processors").to_owned()
}

#[test]
fn a_core_is_pinned_to_one_processor_or_to_the_named_one() {
    let (folder, ports) = (Folder::new("processors"), Ports::free());
    let mut member = Member::start(&folder.path, &ports, &["--cores=1"]);
    let chosen = first_core_processors(&member);
    assert!(chosen.parse::<usize>().is_ok(), "{chosen}");
    member.kill();
    let mut member = Member::start(&folder.path, &ports, &[&format!("--processors={chosen}")]);
    assert_eq!(first_core_processors(&member), chosen);
    member.kill();
    let refused = Member::launch(&folder.path, &ports, &["--processors=1023"]);
    refused.wait_logged("--processors names 1023");
}

#[test]
fn a_command_under_a_lock_passes_on_how_it_has_ended() {
    let (folder, ports) = (Folder::new("locked"), Ports::free());
    let _member = Member::start(&folder.path, &ports, &[]);
    let under_lock = |words: &[&str]| {
        let mut command = Command::new(member::binary());
        command.args(["ctl", "--endpoints", &ports.client, "lock", "l", "--"]).args(words);
        let done = command.output().expect("the binary");
        (done.status.code(), String::from_utf8(done.stderr).expect("text"))
    };
    assert_eq!(under_lock(&["sh", "-c", "test -n \"$ETCD_LOCK_KEY\""]), (Some(0), String::new()));
    let failures = [
        (&["sh", "-c", "exit 7"][..], 7, "exit status 7"),
        // The command hears the signals that `ctl` blocks.
        (&["sh", "-c", "kill -TERM $$"], 255, "signal: terminated"),
        (&["/no/such/command"], 1, "cannot run /no/such/command: No such"),
    ];
    for (words, code, why) in failures {
        let (ended, said) = under_lock(words);
        assert!(ended == Some(code) && said.contains(why), "{words:?}: {ended:?}, {said}");
    }
}
