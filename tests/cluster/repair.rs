//! Real members on bad days: damaged pages and logs, broken copies, restored backups, and stores
//! that differ.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::member;
use crate::member::cluster::{ALL, Cluster};
use crate::member::{
    Client, Folder, Member, Ports, READY, STOP_LIMIT, binary, get, list, put, run, wait_for,
};
use ringbolt::base::prng::Prng;
use ringbolt::node::REPAIRS_MAX;
use ringbolt::shard::pages::HEAD_BYTES;
use ringbolt::wire::etcdserverpb as pb;

const DAMAGED: &str = "the store is damaged";
const LOG_DAMAGED: &str = "the log is damaged";
const COPYING: &str = "copying the store of another member";
const COPIED: &str = "applied snapshot";
const MIB: usize = 1 << 20;

/// Writes values that do not compress, and waits until the asked member has them on pages.
async fn fill(client: &Client, count: usize, bytes: usize) {
    let mut prng = Prng::new(1);
    let noise: Vec<u8> = (0..bytes / 8).flat_map(|_| prng.next_u64().to_le_bytes()).collect();
    let mut revision = 0;
    for number in 0..count {
        let request =
            pb::PutRequest { value: noise.clone().into(), ..put(&format!("k{number}"), "") };
        revision = member::revision(client.put(request).await.expect("a put").header.as_ref());
    }
    client.compact(revision).await.expect("a compaction with its checkpoint");
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

/// Overwrites bytes of all files in a folder of a data directory.
fn spoil(cluster: &Cluster, at: usize, folder: &str, (offset, len): (usize, usize)) {
    for path in
        files(&cluster.store(at).join(folder)).iter().filter(|path| path.extension().is_some())
    {
        let file = fs::OpenOptions::new().write(true).open(path).expect("a file");
        file.write_all_at(&vec![0x5a; len], offset as u64)
            .and_then(|()| file.sync_all())
            .expect("written");
    }
}

#[test]
fn a_damaged_member_heals_itself() {
    let mut cluster = Cluster::new("damage", "http", &["--shards=1"]);
    cluster.start(&ALL);
    let at = run(cluster.leader());
    run(async { fill(&cluster.client(at).await, 8, MIB / 8).await });

    // No start reads this leaf. A client does.
    cluster.kill(at);
    spoil(&cluster, at, "shards", (MIB / 2, 100));
    cluster.start(&[at]);
    assert!(run(async { cluster.client(at).await.range(list("k", "l")).await }).is_err());
    cluster.member(at).wait_logged_after(COPIED, READY);
    run(cluster.compare());

    // Both superblocks, then the log.
    for (folder, bytes, text) in [("shards", 16 << 10, DAMAGED), ("wal", 4 * MIB, LOG_DAMAGED)] {
        cluster.kill(at);
        spoil(&cluster, at, folder, (0, bytes));
        cluster.start(&[at]);
        assert!(cluster.member(at).has_logged(text));
        assert_eq!(cluster.member(at).has_logged(COPIED), text == DAMAGED, "pages need a copy");
        run(cluster.write_and_read(&ALL, folder));
        run(cluster.compare());
    }

    cluster.kill(at);
    spoil(&cluster, at, "shards", (0, 16 << 10));
    cluster.launch(at);
    let mut member = cluster.members[at].take().expect("it was launched");
    assert_eq!(member.wait(STOP_LIMIT).code(), Some(1));
    assert!(member.fatal_line().contains("replace the disk"), "{}", member.log_text());
}

#[test]
fn pages_that_a_member_has_deleted_for_a_copy_count_as_no_damage() {
    let mut cluster = Cluster::new("made-room", "http", &["--shards=1"]);
    cluster.start(&ALL);
    let at = run(cluster.leader());
    run(async { fill(&cluster.client(at).await, 4, MIB / 8).await });
    for _ in 0..=REPAIRS_MAX {
        cluster.kill(at);
        // This is what a member leaves that has no room for two stores.
        let file = fs::File::options().write(true).open(cluster.store(at).join("shards/0.pages"));
        file.and_then(|file| file.set_len(HEAD_BYTES as u64)).expect("a page file");
        cluster.start(&[at]);
        assert!(cluster.member(at).has_logged(COPIED) && !cluster.member(at).has_logged(DAMAGED));
    }
    assert!(cluster.member(at).metrics().contains("\nringbolt_recent_repairs 0\n"));
    run(cluster.compare());
}

#[test]
fn an_old_copy_of_a_directory_catches_up() {
    let mut cluster = Cluster::started("old-copy");
    let at = (run(cluster.leader()) + 1) % 3;
    let (store, old) = (cluster.store(at), cluster.folders[at].path.join("old"));
    cluster.kill(at);
    assert!(Command::new("cp").arg("-a").args([&store, &old]).status().expect("cp").success());
    cluster.start(&[at]);
    run(cluster.write_and_read(&ALL, "forgotten"));
    cluster.kill(at);
    fs::remove_dir_all(&store).and_then(|()| fs::rename(&old, &store)).expect("the old copy");
    cluster.start(&[at]);
    run(cluster.compare());
}

#[test]
fn a_broken_copy_goes_on_where_it_was() {
    let mut cluster = Cluster::alone("resume", &[]);
    run(async {
        let client = cluster.client(0).await;
        fill(&client, 80, MIB).await;
        client.add_member(&cluster.peer_url(1), false).await.expect("a new member");
    });
    let store = cluster.store(1);
    let copied = || {
        let is_copy = |path: &PathBuf| path.to_string_lossy().contains("/copy-");
        let pages = files(&store).into_iter().filter(is_copy).flat_map(|folder| files(&folder));
        pages
            .filter_map(|path| fs::metadata(path).ok())
            .map(|file| file.blocks() as usize * 512)
            .sum::<usize>()
    };
    cluster.join(1, &[0]);
    wait_for("a part of the copy", || copied() > 16 * MIB);
    cluster.kill(1);
    let kept = copied();
    cluster.join(1, &[0]);
    wait_for("more of the copy", || copied() > kept + 8 * MIB);
    cluster.kill(0);
    cluster.start(&[0]);
    cluster.member(1).wait_logged(READY);

    let log = cluster.member(1).log_text();
    let line = log.lines().find(|line| line.contains(COPIED)).expect("the end of the copy");
    let line: serde_json::Value = serde_json::from_str(line).expect("JSON");
    let fetched = line["fetched-bytes"].as_u64().expect("a number") as usize;
    assert!(fetched + kept < 86 * MIB, "{kept} bytes were there, and {fetched} were fetched");
    run(cluster.compare());
}

/// Three members with the flags of kubeadm: each names itself and those before it.
fn grown(name: &str) -> Cluster {
    let mut cluster = Cluster::new(name, "http", &["--strict-reconfig-check=false"]);
    // At 127.0.0.1 a founder expects no peer.
    cluster.ports[0].peer = cluster.ports[0].peer.replace("127.0.0.1", "127.0.0.2");
    cluster.start_alone();
    for (at, others) in [(1, &[0][..]), (2, &[0, 1])] {
        run(async { cluster.client(0).await.add_member(&cluster.peer_url(at), false).await })
            .expect("a member");
        cluster.join(at, others);
        cluster.member(at).wait_logged(READY);
    }
    run(cluster.write_and_read(&ALL, "before"));
    cluster
}

#[test]
fn a_wiped_founder_rejoins_instead_of_founding() {
    let mut cluster = grown("refound");
    cluster.kill(0);
    cluster.wipe(0);
    cluster.start_alone();
    run(cluster.write_and_read(&ALL, "after"));
    run(cluster.compare());
}

#[test]
fn a_wiped_founder_that_has_served_alone_sets_its_data_aside_and_rejoins() {
    let mut cluster = grown("second-cluster");
    ALL.into_iter().for_each(|at| cluster.kill(at));
    cluster.wipe(0);
    cluster.start_alone();
    run(cluster.write_and_read(&[0], "alone"));
    cluster.start(&[1, 2]);
    cluster.member(0).wait_logged_after(COPIED, READY);
    run(cluster.compare());
    let count =
        |key| run(async { cluster.client(0).await.range(get(key)).await }).expect("a range").count;
    assert_eq!((count("before/1"), count("alone/0")), (1, 0));
    let is_aside = |path: &PathBuf| path.to_string_lossy().contains("/set-aside-");
    assert!(files(&cluster.store(0)).iter().any(is_aside));
}

#[test]
fn a_founder_that_was_restored_alone_keeps_its_data_and_grows_again() {
    let (mut cluster, (_folder, file)) = (grown("lone-restore"), snapshot("one"));
    ALL.into_iter().for_each(|at| cluster.kill(at));
    cluster.wipe(0);
    let alone = format!("--initial-cluster=a={}", cluster.peer_url(0));
    let founders = std::mem::replace(&mut cluster.flags[0], alone);
    restore(&cluster, 0, &file);
    cluster.flags[0] = founders;
    cluster.start_alone();
    cluster.start(&[1, 2]);
    cluster.member(0).wait_logged("were not restored from the same snapshot");
    [1, 2].into_iter().for_each(|at| cluster.kill(at));
    for (at, others) in [(1, &[0][..]), (2, &[0, 1])] {
        cluster.wipe(at);
        run(async { cluster.client(0).await.add_member(&cluster.peer_url(at), false).await })
            .expect("a member");
        cluster.join(at, others);
        cluster.member(at).wait_logged(READY);
    }
    expect_saved(&cluster);
}

#[test]
fn a_third_member_that_starts_after_a_death_votes_with_the_flag() {
    let mut cluster = Cluster::alone("late-third", &["--strict-reconfig-check=false"]);
    let add = |cluster: &Cluster, at| {
        run(async { cluster.client(0).await.add_member(&cluster.peer_url(at), false).await })
            .expect("a member")
    };
    add(&cluster, 1);
    cluster.join(1, &[0]);
    cluster.member(1).wait_logged(READY);
    run(cluster.write_and_read(&[0, 1], "before"));
    add(&cluster, 2);
    cluster.kill(1);
    cluster.launch_more(2, &["--initial-cluster-state=existing", "--first-start"]);
    cluster.member(2).wait_logged(READY);
    run(cluster.write_and_read(&[0, 2], "after"));
}

#[test]
fn a_damaged_source_repairs_itself_and_the_copy_goes_on_with_another() {
    let mut cluster =
        Cluster::new("damaged-source", "http", &["--shards=1", "--memtable-bytes=16777216"]);
    cluster.start(&ALL);
    let leader = run(cluster.leader());
    run(async { fill(&cluster.client(leader).await, 24, MIB).await });
    // No client reads this value at the leader, so only the copy finds the damage.
    spoil(&cluster, leader, "shards", (MIB / 2, 100));
    let wiped = (leader + 1) % 3;
    cluster.kill(wiped);
    cluster.wipe(wiped);
    cluster.start(&[wiped]);
    assert!(cluster.member(wiped).has_logged("is damaged"));
    let found = run(async { cluster.client(wiped).await.range(get("k0")).await });
    assert_eq!(found.expect("a range").kvs[0].value.len(), MIB);
    cluster.member(leader).wait_logged_after(COPIED, READY);
    let log = cluster.member(leader).log_text();
    let before = log.split_once(DAMAGED).expect("a line about the damage").0;
    assert!(!before.contains("sent database snapshot"), "a failed copy counts as sent");
    run(cluster.compare());
}

#[test]
fn a_wiped_member_returns_with_flags_that_lack_a_later_member() {
    let mut cluster = grown("second-member");
    cluster.kill(1);
    cluster.wipe(1);
    cluster.join(1, &[0]);
    cluster.member(1).wait_logged(READY);
    run(cluster.compare());
}

#[test]
fn a_directory_of_an_earlier_cluster_with_the_same_flags_is_refused() {
    let mut cluster = Cluster::started("twice");
    run(cluster.write_and_read(&ALL, "earlier"));
    ALL.into_iter().for_each(|at| cluster.kill(at));
    [0, 1].into_iter().for_each(|at| cluster.wipe(at));
    cluster.start(&[0, 1]);
    run(cluster.write_and_read(&[0, 1], "later"));
    cluster.launch(2);
    cluster.member(2).wait_logged("twice with the same flags");
    run(cluster.write_and_read(&[0, 1], "still"));
    assert!(!cluster.member(2).has_logged(READY));
}

#[test]
fn a_start_before_the_disk_of_the_log_is_mounted_leaves_no_trace() {
    let mut cluster = Cluster::new("mounted-late", "http", &[]);
    let logs: Vec<PathBuf> = cluster.folders.iter().map(|folder| folder.path.join("log")).collect();
    let launch = |cluster: &mut Cluster, at: usize| {
        cluster.launch_more(at, &[&format!("--wal-dir={}", logs[at].display())]);
    };
    let serve = |cluster: &mut Cluster, mark| {
        ALL.into_iter().for_each(|at| launch(cluster, at));
        ALL.into_iter().for_each(|at| cluster.member(at).wait_logged(READY));
        run(cluster.write_and_read(&ALL, mark));
        ALL.into_iter().for_each(|at| cluster.kill(at));
    };
    serve(&mut cluster, "before");
    for at in ALL {
        let disk = logs[at].with_extension("disk");
        fs::rename(&logs[at], &disk).and_then(|()| fs::create_dir(&logs[at])).expect("a folder");
        launch(&mut cluster, at);
        let mut member = cluster.members[at].take().expect("it was launched");
        assert_eq!(member.wait(STOP_LIMIT).code(), Some(1));
        assert!(member.fatal_line().contains("mount the disk of --wal-dir"));
        fs::rename(&disk, &logs[at]).expect("an empty mount point");
    }
    serve(&mut cluster, "after");
}

#[test]
fn a_page_that_reads_well_again_needs_no_copy() {
    let mut cluster = Cluster::new("recovered-page", "http", &["--shards=1"]);
    cluster.start(&ALL);
    let at = run(cluster.leader());
    run(async { fill(&cluster.client(at).await, 8, MIB / 8).await });
    cluster.kill(at);
    let file = cluster.store(at).join("shards/0.pages");
    let intact = fs::read(&file).expect("a page file");
    spoil(&cluster, at, "shards", (MIB / 2, 100));
    cluster.start(&[at]);
    // No member lends it a store.
    [1, 2].into_iter().for_each(|step| cluster.kill((at + step) % 3));
    let all = pb::RangeRequest { serializable: true, ..list("k", "l") };
    assert!(run(async { cluster.client(at).await.range(all.clone()).await }).is_err());
    wait_for("the mark", || cluster.store(at).join("behind").exists());
    cluster.kill(at);
    let file = fs::OpenOptions::new().write(true).open(file).expect("a page file");
    file.write_all_at(&intact[MIB / 2..][..100], MIB as u64 / 2).expect("the old bytes");
    cluster.start(&ALL);
    assert!(!cluster.member(at).has_logged(COPYING) && !cluster.store(at).join("behind").exists());
    run(cluster.compare());
}

/// The answer to an HTTP request with a JSON body.
fn http(address: &str, request: &str, header: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("an open port");
    let len = body.len();
    let head = format!("{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{header}");
    write!(stream, "{head}Content-Length: {len}\r\n\r\n{body}").expect("a request");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    answer
}

#[test]
fn a_member_answers_probes_and_scrapes_while_it_copies() {
    let mut cluster = Cluster::alone("probes", &[]);
    run(async {
        let client = cluster.client(0).await;
        fill(&client, 60, MIB).await;
        client.add_member(&cluster.peer_url(1), false).await.expect("a new member");
    });
    let probes = Ports::free().client;
    cluster.flags.push(format!("--listen-metrics-urls=http://{probes}"));
    cluster.join(1, &[0]);
    cluster.member(1).wait_logged(COPYING);
    cluster.member(0).freeze();
    let ask = |path: &str| http(&probes, &format!("GET {path}"), "", "");
    assert!(
        ask("/livez").starts_with("HTTP/1.1 200") && ask("/readyz").starts_with("HTTP/1.1 503")
    );
    assert!(ask("/metrics").contains("\nringbolt_lagging 1\n"));
    let is_copying =
        || ask("/metrics").contains("\netcd_server_snapshot_apply_in_progress_total 1\n");
    wait_for("the gauge of the copy", is_copying);
    assert!(!cluster.member(1).has_logged(COPIED));
    cluster.member(0).signal("CONT");
    cluster.member(1).wait_logged(READY);
    assert!(!is_copying());
}

#[test]
fn a_member_that_was_away_knows_the_tokens_of_that_time() {
    let mut cluster = Cluster::new("tokens", "http", &["--bcrypt-cost=4"]);
    cluster.start(&ALL);
    cluster.kill(2);
    run(cluster.write_and_read(&[0, 1], "k"));
    let first = cluster.ports[0].client.clone();
    for words in ["user add root:pw", "user grant-role root root", "auth enable"] {
        tool(
            &[&["ctl", "--endpoints", &first], &words.split(' ').collect::<Vec<_>>()[..]].concat(),
        );
    }
    let login =
        http(&first, "POST /v3/auth/authenticate", "", r#"{"name":"root","password":"pw"}"#);
    let token = login.split(r#""token":""#).nth(1).and_then(|rest| rest.split('"').next());
    let header = format!("Authorization: {}\r\n", token.expect("a token"));
    cluster.start(&[2]);
    let read = |header| {
        http(
            &cluster.ports[2].client,
            "POST /v3/kv/range",
            header,
            r#"{"key":"YQ==","serializable":true}"#,
        )
    };
    assert!(read("").contains("user name is empty"), "it serves before it has caught up");
    assert!(read(&header).starts_with("HTTP/1.1 200"));
}

#[test]
fn a_member_that_was_away_gets_entries_from_the_files_of_restarted_members() {
    let mut cluster = Cluster::new("held-log", "http", &["--memtable-bytes=16777216"]);
    cluster.start(&ALL);
    cluster.kill(2);
    run(cluster.write_and_read(&[0, 1], "away"));
    run(async { fill(&cluster.client(0).await, 50, MIB).await });
    [0, 1].into_iter().for_each(|at| cluster.kill(at));
    cluster.start(&[0, 1]);
    cluster.start(&[2]);
    assert!(!cluster.member(2).has_logged(COPYING));
    run(cluster.compare());
}

// --- backups ------------------------------------------------------------------------------------

fn tool(words: &[&str]) {
    let done = Command::new(binary()).args(words).output().expect("the binary runs");
    assert!(done.status.success(), "{words:?}: {}", String::from_utf8_lossy(&done.stderr));
}

/// A snapshot of a store in which "saved" has a value.
fn snapshot(value: &str) -> (Folder, String) {
    let (folder, ports) = (Folder::new("snapshot"), Ports::free());
    let member = Member::start(&folder.path, &ports, &[]);
    run(async { member.client().await.put(put("saved", value)).await }).expect("a put");
    let file = folder.path.join("snapshot.db").display().to_string();
    tool(&["ctl", "--endpoints", &ports.client, "snapshot", "save", &file]);
    (folder, file)
}

fn restore(cluster: &Cluster, at: usize, file: &str) {
    let name = format!("--name={}", ["a", "b", "c"][at]);
    let dir = format!("--data-dir={}/data", cluster.folders[at].path.display());
    let url = format!("--initial-advertise-peer-urls={}", cluster.peer_url(at));
    tool(&["utl", "snapshot", "restore", file, &name, &dir, &url, &cluster.flags[0]]);
}

fn expect_saved(cluster: &Cluster) {
    run(async {
        cluster.write_and_read(&ALL, "restored").await;
        let found = cluster.client(2).await.range(get("saved")).await.expect("a range");
        assert_eq!(member::all_shown(&found.kvs), "saved=one/2.2.1");
        cluster.compare().await;
    });
}

#[test]
fn one_snapshot_is_restored_to_three_members() {
    let ((_one, one), (_two, two)) = (snapshot("one"), snapshot("two"));
    let mut cluster = Cluster::new("restored", "http", &[]);
    [&one, &one, &two].into_iter().enumerate().for_each(|(at, file)| restore(&cluster, at, file));
    cluster.launch(2);
    cluster.start(&[0, 1]);
    cluster.member(2).wait_logged("were not restored from the same snapshot");
    assert!(!cluster.member(2).has_logged(READY));

    cluster.kill(2);
    cluster.wipe(2);
    restore(&cluster, 2, &one);
    cluster.start(&[2]);
    expect_saved(&cluster);
    assert!(!cluster.member(2).has_logged(COPIED));
}

#[test]
fn newcomer_applies_a_log_to_nothing() {
    let (_folder, file) = snapshot("one");
    let mut cluster = Cluster::new("newcomer", "http", &[]);
    (0..2).for_each(|at| restore(&cluster, at, &file));
    cluster.start(&ALL);
    expect_saved(&cluster);
}

// --- stores that differ -------------------------------------------------------------------------

/// Makes the identity of member 2 say that it was restored from the file of member 0.
fn claim_same_birth(cluster: &Cluster) {
    let read = |at| fs::read_to_string(cluster.store(at).join("identity")).expect("an identity");
    let (theirs, own) = (read(0), read(2));
    let birth = theirs.lines().find(|line| line.starts_with("birth ")).expect("a birth");
    let body = format!("{}{birth}\n", own.split_once("birth ").expect("a birth").0);
    let text = format!("{body}crc32c {:08x}\n", crc32c::crc32c(body.as_bytes()));
    fs::write(cluster.store(2).join("identity"), text).expect("an identity");
}

#[test]
fn a_store_that_differs_is_found() {
    let ((_one, one), (_two, two)) = (snapshot("one"), snapshot("two"));
    let after_compaction =
        ["--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=1s"];
    for flags in [&["--corrupt-check-time=1s"][..], &after_compaction] {
        let mut cluster = Cluster::new("differs", "http", flags);
        [&one, &one, &two]
            .into_iter()
            .enumerate()
            .for_each(|(at, file)| restore(&cluster, at, file));
        claim_same_birth(&cluster);
        cluster.start(&[0, 1]);
        cluster.launch_more(2, &["--feature-gates=InitialCorruptCheck=true"]);
        let mut member = cluster.members[2].take().expect("it was launched");
        assert_eq!(member.wait(STOP_LIMIT).code(), Some(1));
        assert!(member.fatal_line().contains("found data inconsistency with peers"));
        assert!(!member.has_logged(READY));

        cluster.start(&[2]);
        if flags == after_compaction {
            run(async { fill(&cluster.client(0).await, 1, 8).await });
        }
        let id = run(cluster.status(2)).header.expect("a header").member_id;
        let names_it =
            |error: &String| error.contains("CORRUPT") && error.contains(&id.to_string());
        wait_for("the alarm", || run(cluster.status(0)).errors.iter().any(names_it));
        let refused = run(async { cluster.client(1).await.put(put("k", "v")).await });
        assert_eq!(member::refusal(refused).1, "etcdserver: corrupt cluster");
    }
}
