//! `utl diff` on snapshots and data directories, and the way back for lost writes in docs/tools.md.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use bytes::Bytes;
use ringbolt::wire::etcdserverpb as pb;

use crate::member::cluster::{ALL, Cluster};
use crate::member::damage::{all_keys, marked, spoil};
use crate::member::{
    Folder, Member, Ports, READY, STOP_LIMIT, binary, ctl, delete, put, real_etcd, run,
};

/// A lease ID that a double cannot hold.
const LEASE: i64 = (1 << 62) + 1;
const ODD_KEY: &[u8] = b"/odd\n\x1b[2J\"\xff\0";

struct Finished {
    code: i32,
    out: String,
    err: String,
}

fn diff_command(a: &Path, b: &Path, flags: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.env_clear().args(["utl", "diff"]).args([a, b]).args(flags);
    command
}

fn finished(command: &mut Command) -> Finished {
    let done = command.output().expect("the program runs");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    let code = done.status.code().expect("an exit code");
    Finished { code, out: text(done.stdout), err: text(done.stderr) }
}

fn diff(a: &Path, b: &Path, flags: &[&str]) -> Finished {
    finished(&mut diff_command(a, b, flags))
}

fn save(member: &Member, folder: &Folder) -> PathBuf {
    let file = folder.path.join("snapshot.db");
    let words = ["snapshot", "save", file.to_str().expect("text")];
    ctl(&member.ports.client, &words).expect("a snapshot");
    file
}

fn large(fill: char) -> String {
    fill.to_string().repeat(9_000)
}

/// Writes the keys of store A or B. `flush` runs in the middle.
fn write_keys(member: &Member, is_a: bool, flush: impl Fn()) {
    let choose = |a, b| if is_a { a } else { b };
    run(async {
        let client = member.client().await;
        let write = async |request| drop(client.put(request).await.expect("a put"));
        client.grant(LEASE, 600).await.expect("a lease");
        write(put("/equal/large", &large('e'))).await;
        write(put("/gone", "in both")).await;
        write(put("/value/large", &large(if is_a { 'a' } else { 'b' }))).await;
        write(pb::PutRequest { lease: if is_a { LEASE } else { 0 }, ..put("/lease", "v") }).await;
        client.delete(delete("/gone", "")).await.expect("a delete");
        client.compact(6).await.expect("a compaction");
        flush();
        write(put("/equal/small", "e")).await;
        write(put(choose("/revisions", "/value0"), "v")).await;
        write(put(choose("/value/small", "/revisions"), "v")).await;
        if is_a {
            let key = Bytes::from_static(ODD_KEY);
            write(pb::PutRequest { key, value: Bytes::from_static(b"\0\n\xff"), ..put("", "") })
                .await;
        }
    });
}

/// A member that has store A or B, partly in its pages and partly in its log.
fn serving(is_a: bool, flags: &[&str]) -> (Folder, Member) {
    let folder = Folder::new("diff");
    let member = Member::start(&folder.path, &Ports::free(), flags);
    write_keys(&member, is_a, || drop(ctl(&member.ports.client, &["defrag"]).expect("pages")));
    (folder, member)
}

/// Store A or B as a snapshot, and as the directory of a killed member.
fn stopped(is_a: bool, flags: &[&str]) -> (Folder, [PathBuf; 2]) {
    let (folder, mut member) = serving(is_a, flags);
    let forms = [save(&member, &folder), folder.path.join("data")];
    member.kill();
    (folder, forms)
}

const DIFFERENCES: &str = r#"different  "/lease"  mod revision 5 in A, 5 in B; differs in lease
only in A  "/odd\n\x1b[2J\"\xff\x00"  mod revision 10
different  "/revisions"  mod revision 8 in A, 9 in B; differs in revisions
different  "/value/large"  mod revision 4 in A, 4 in B; differs in value
only in A  "/value/small"  mod revision 9
only in B  "/value0"  mod revision 8
2 only in A, 1 only in B, 3 different, 2 equal; A is at revision 10, B at revision 9
"#;

#[test]
fn snapshots_and_directories_give_the_same_differences_and_stay_unchanged() {
    let (folder, forms_of_a) = stopped(true, &["--shards=3"]);
    let (_other, forms_of_b) = stopped(false, &[]);
    let copy = folder.path.join("copy");
    assert_eq!(finished(Command::new("cp").arg("-a").args([&forms_of_a[1], &copy])).code, 0);
    for (a, b) in forms_of_a.iter().flat_map(|a| forms_of_b.iter().map(move |b| (a, b))) {
        let all = diff(a, b, &[]);
        assert_eq!((all.code, &*all.out), (1, DIFFERENCES), "{}", all.err);
        assert!(all.err.contains("comparing, ") && !all.err.contains("Error"), "{}", all.err);
        let lines: Vec<_> = DIFFERENCES.lines().collect();
        let narrowed = |prefix| diff(a, b, &["--prefix", prefix]);
        let summary = "1 only in A, 0 only in B, 1 different, 0 equal";
        let expected = format!("{}\n{}\n{summary};", lines[3], lines[4]);
        assert!(narrowed("/value/").out.starts_with(&expected));
        assert!(narrowed("/lease").out.starts_with(&format!("{}\n0 only in A", lines[0])));
        assert_eq!([narrowed("/equal").code, narrowed("/nothing").code], [0, 0]);
    }
    let same = diff(&forms_of_a[0], &forms_of_a[1], &[]);
    let summary =
        "0 only in A, 0 only in B, 0 different, 7 equal; A is at revision 10, B at revision 10\n";
    assert_eq!((same.code, &*same.out), (0, summary));
    let unchanged = finished(Command::new("diff").arg("-rq").args([&forms_of_a[1], &copy]));
    assert_eq!(unchanged.code, 0, "{}", unchanged.out);

    let json = diff(&forms_of_a[1], &forms_of_b[0], &["-w", "json"]);
    let lines: Vec<_> = json.out.lines().collect();
    let version = r#""create_revision":5,"mod_revision":5,"version":1,"value":"dg==""#;
    let lease = format!(r#""lease":"{LEASE}","lease_ttl":600"#);
    assert_eq!(
        lines[0],
        format!(r#"{{"key":"L2xlYXNl","a":{{{version},{lease}}},"b":{{{version}}}}}"#)
    );
    assert!(lines[5].starts_with(r#"{"key":"L3ZhbHVlMA==","a":null,"b":{"#), "{}", lines[5]);
    assert_eq!((json.code, lines.len()), (1, 6));
    assert!(json.err.contains("2 only in A, 1 only in B"), "{}", json.err);
}

#[test]
fn the_files_of_etcd_are_compared_too() {
    let Some(etcd) = real_etcd() else { return };
    let (_other, [b, _]) = stopped(false, &[]);
    let folder = Folder::new("diff");
    let mut member = Member::launch_etcd(&etcd, &folder.path, &Ports::free(), "default");
    member.wait_logged(READY);
    let data = folder.path.join("data");
    let refused = diff(&data, &b, &[]);
    assert!(refused.code == 2 && refused.err.contains("snapshot save"), "{}", refused.err);
    // So short a history has no page of its own.
    ctl(&member.ports.client, &["put", "/equal/large", "small"]).expect("a put");
    let short = diff(&save(&member, &folder), &b, &["--prefix=/equal/l"]);
    assert!(short.out.contains("mod revision 2 in A, 2 in B; differs in value\n"), "{}", short.out);
    member.kill();

    let folder = Folder::new("diff");
    let mut member = Member::launch_etcd(&etcd, &folder.path, &Ports::free(), "default");
    member.wait_logged(READY);
    write_keys(&member, true, || ());
    assert_eq!(diff(&save(&member, &folder), &b, &[]).out, DIFFERENCES);
    member.signal("TERM");
    member.wait(STOP_LIMIT);
    let data = folder.path.join("data");
    assert_eq!(diff(&data, &b, &[]).out, DIFFERENCES);
    fs::remove_dir_all(data.join("member/wal")).expect("a log");
    assert!(diff(&data, &b, &[]).err.contains("may lack the last writes"));
}

#[test]
fn a_failure_names_the_store_and_never_looks_like_a_difference() {
    let (folder, mut member) = serving(true, &[]);
    let data = folder.path.join("data");
    run(async { member.client().await.put(marked("spoiled", 9_000)).await }).expect("a put");
    let good = save(&member, &folder);
    let fails = |store: &Path, remedy: &str| {
        for failed in [diff(store, &good, &[]), diff(&good, store, &[])] {
            let named = failed.err.contains(store.to_str().expect("text"));
            assert!(failed.code == 2 && named && failed.err.contains(remedy), "{}", failed.err);
            assert!(!failed.out.contains("equal;"), "a summary of half a comparison");
        }
    };
    fails(&data, "etcdctl snapshot save");
    fails(&folder.path, "holds no store: name a snapshot file");
    fails(&folder.path.join("missing"), "No such file");
    fails(&member.log, "no bolt file");
    let damaged = folder.path.join("damaged.db");
    fs::copy(&good, &damaged).expect("a copy");
    let file = File::options().write(true).open(&damaged).expect("a file");
    file.write_all_at(b"damage", 10_000).expect("a write");
    fails(&damaged, "take another copy");
    ctl(&member.ports.client, &["defrag"]).expect("pages");
    member.signal("TERM");
    member.wait(STOP_LIMIT);
    spoil(&data.join("ringbolt/shards"), "spoiled");
    fails(&data, "damaged");

    let codes =
        [&["--nosuch"][..], &["-w", "table"], &["third"]].map(|it| diff(&good, &good, it).code);
    assert_eq!(codes, [2, 4, 128]);
    let full = File::options().write(true).open("/dev/full").expect("a device");
    let unwritten = finished(diff_command(&good, &good, &[]).stdout(full));
    assert!(unwritten.code == 2 && unwritten.err.contains("cannot write the result"));
    let shortened = finished(Command::new(binary()).args(["utl", "d", "--help"]));
    assert!(shortened.out.contains("etcdutl defrag"), "{}", shortened.err);
}

#[test]
fn a_folder_that_was_set_aside_is_read_while_its_member_runs() {
    // The first member bootstraps alone, as with kubeadm. After a wipe it does so again.
    let mut cluster = Cluster::new("diff", "http", &["--strict-reconfig-check=false"]);
    cluster.ports[0].peer = cluster.ports[0].peer.replace("127.0.0.1", "127.0.0.2");
    cluster.start_alone();
    for (at, others) in [(1, &[0][..]), (2, &[0, 1])] {
        let added =
            async { cluster.client(0).await.add_member(&cluster.peer_url(at), false).await };
        run(added).expect("a member");
        cluster.join(at, others);
        cluster.member(at).wait_logged(READY);
    }
    write_keys(cluster.member(0), false, || ());
    // Only a member with a lower revision sets its data aside.
    run(cluster.write_and_read(&ALL, "further"));
    ALL.into_iter().for_each(|at| cluster.kill(at));
    cluster.wipe(0);
    cluster.start_alone();
    write_keys(cluster.member(0), true, || ());
    cluster.start(&[1, 2]);
    cluster.member(0).wait_logged_after("was set aside", READY);
    let files = fs::read_dir(cluster.store(0)).expect("a folder").flatten();
    let mut names = files.filter(|it| it.file_name().to_string_lossy().starts_with("set-aside-"));
    let aside = names.next().expect("a folder with the old store").path();
    let found = diff(&aside, &save(cluster.member(1), &cluster.folders[1]), &["--prefix=/"]);
    let without_last_revision = DIFFERENCES.trim_end_matches("9\n");
    assert!(found.out.starts_with(without_last_revision), "{}{}", found.out, found.err);
}

#[test]
fn the_documented_commands_put_lost_writes_back_and_spare_newer_ones() {
    let page = include_str!("../../docs/tools.md");
    let section = page.split("### Put lost writes back").nth(1).expect("the section");
    let blocks = section.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let [list, write] = blocks.collect::<Vec<_>>()[..] else { panic!("two blocks of commands") };

    let (folder, [_, old]) = stopped(true, &[]);
    let running = Folder::new("diff");
    let member = Member::start(&running.path, &Ports::free(), &[]);
    let write_key = |key, value| ctl(&member.ports.client, &["put", key, value]).expect("a put");
    write_key("/value/large", "stale");
    write_key("/value/small", "stale");
    write_key("/value0", "own");
    for name in ["ringbolt", "etcdctl"] {
        symlink(binary(), folder.path.join(name)).expect("a link");
    }
    let shell = |commands: &str| {
        let path = format!("{}:{}", folder.path.display(), std::env::var("PATH").expect("a path"));
        let mut bash = Command::new("bash");
        bash.args(["-ec", commands]).current_dir(&folder.path).env_clear().env("PATH", path);
        let done =
            finished(bash.env("OLD", &old).env("URL", format!("http://{}", member.ports.client)));
        assert_eq!(done.code, 0, "{}", done.err);
        done.out
    };
    assert!(shell(list).contains("[\"/value/large\",4,2]\n"));
    write_key("/value/small", "newer");
    let answers = shell(write);
    assert_eq!(answers.matches("\"succeeded\":true").count(), 6, "{answers}");

    let held: Vec<_> =
        run(all_keys(&member)).into_iter().map(|kv| (kv.key, kv.value, kv.lease)).collect();
    let pair = |key: &[u8], value: &[u8], lease| {
        (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value), lease)
    };
    let expected = [
        pair(b"/equal/large", large('e').as_bytes(), 0),
        pair(b"/equal/small", b"e", 0),
        pair(b"/lease", b"v", LEASE),
        pair(ODD_KEY, b"\0\n\xff", 0),
        pair(b"/revisions", b"v", 0),
        pair(b"/value/large", large('a').as_bytes(), 0),
        pair(b"/value/small", b"newer", 0),
        pair(b"/value0", b"own", 0),
    ];
    assert_eq!(held, expected);
}

#[test]
fn memory_does_not_grow_with_the_values() {
    const KEYS: usize = 3_000;
    const VALUE_BYTES: usize = 100_000;
    let folder = Folder::new("diff");
    let mut member = Member::start(&folder.path, &Ports::free(), &[]);
    let empty = folder.path.join("empty.db");
    fs::rename(save(&member, &folder), &empty).expect("a snapshot");
    run(async {
        let client = member.client().await;
        for number in 0..KEYS {
            let key = format!("/pods/{:04}", number * 7 % KEYS);
            client.put(put(&key, &"v".repeat(VALUE_BYTES))).await.expect("a put");
        }
    });
    let full = save(&member, &folder);
    ctl(&member.ports.client, &["defrag"]).expect("pages");
    member.kill();
    for store in [full, folder.path.join("data")] {
        let mut command = diff_command(&store, &empty, &["-w", "json"]);
        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("a tool");
        let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        // The last lines do not fit the pipe, so the process is still there.
        assert_eq!(lines.by_ref().take(KEYS - 10).count(), KEYS - 10);
        let status = fs::read_to_string(format!("/proc/{}/status", child.id())).expect("a process");
        let peak = status.split("VmHWM:").nth(1).and_then(|rest| rest.split_whitespace().next());
        let peak_bytes = peak.and_then(|kib| kib.parse::<usize>().ok()).expect("a number") << 10;
        assert_eq!((lines.count(), child.wait().expect("an end").code()), (10, Some(1)));
        assert!(peak_bytes < KEYS * VALUE_BYTES / 2, "{} takes {peak_bytes} B", store.display());
    }
}
