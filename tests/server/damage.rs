//! A single member with damaged files: the scrub finds the damage, and the salvage saves the rest.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use ringbolt::shard::pages::HEAD_BYTES;
use ringbolt::wire::etcdserverpb as pb;
use ringbolt::wire::mvccpb::KeyValue;

use crate::member::damage::{all_keys, marked, restored, salvage, spoil, spoil_bytes};
use crate::member::{Folder, Member, Ports, STOP_LIMIT, ctl, delete, put, run, tool, wait_for};

fn checkpoint(member: &Member) {
    ctl(&member.ports.client, &["defrag", "--command-timeout=60s"]).expect("a checkpoint");
}

#[test]
fn the_scrub_keeps_its_schedule_across_restarts() {
    let (folder, ports) = (Folder::new("scrub"), Ports::free());
    let store = folder.path.join("data/ringbolt");
    let mut member = Member::start(&folder.path, &ports, &["--page-scrub-interval=1s"]);
    run(async { member.client().await.put(marked("k", 50_000)).await }).expect("a put");
    checkpoint(&member);
    wait_for("the end of a pass", || store.join("scrubbed").exists());
    member.kill();
    spoil(&store.join("shards"), "k");

    let hourly = ["--page-scrub-interval=1h"];
    let identity = fs::File::open(store.join("identity")).expect("an identity");
    identity.set_modified(std::time::UNIX_EPOCH).expect("an old store");
    let mut member = Member::start(&folder.path, &ports, &hourly);
    sleep(Duration::from_secs(1));
    assert_eq!(member.child.try_wait().expect("a child"), None, "no pass is due");
    member.kill();

    let ended_s = fs::read_to_string(store.join("scrubbed")).expect("a mark");
    let ended_s: u64 = ended_s.trim().parse().expect("a time");
    fs::write(store.join("scrubbed"), format!("{}\n", ended_s - 3_600)).expect("an hour ago");
    let mut member = Member::launch(&folder.path, &ports, &hourly);
    assert_eq!(member.wait(STOP_LIMIT).code(), Some(74));
    assert!(member.fatal_line().contains("is damaged"));
}

/// The directory of a killed member with two shards, and the keys that it had.
struct Stopped {
    folder: Folder,
    keys: Vec<KeyValue>,
}

impl Stopped {
    /// Its pages have small and large values, a lease and a user. Its log has later changes.
    fn new(name: &str) -> Stopped {
        let folder = Folder::new(name);
        let mut member = Member::start(&folder.path, &Ports::free(), &["--shards=2"]);
        let keys = run(async {
            let client = member.client().await;
            client.grant(7, 5_000).await.expect("a lease");
            client.put(pb::PutRequest { lease: 7, ..put("leased", "") }).await.expect("a put");
            for number in 0..300 {
                client.put(marked(&format!("small/{number:03}"), 1_800)).await.expect("a put");
            }
            for key in ["large/a", "large/b", "large/c"] {
                client.put(marked(key, 200_000)).await.expect("a put");
            }
            let add = ["user", "add", "the-only-user", "--no-password"];
            ctl(&member.ports.client, &add).expect("a user");
            checkpoint(&member);
            client.put(put("large/b", "replaced")).await.expect("a put");
            client.delete(delete("small/000", "")).await.expect("a delete");
            for key in ["logged/1", "logged/2", "logged/3"] {
                client.put(marked(key, 100)).await.expect("a put");
            }
            all_keys(&member).await
        });
        member.kill();
        Stopped { folder, keys }
    }

    fn data(&self) -> PathBuf {
        self.folder.path.join("data")
    }

    fn store(&self, tail: &str) -> PathBuf {
        self.data().join("ringbolt").join(tail)
    }

    /// Salvages and restores it. Returns the report, the keys that are missing, and the new member.
    /// All other keys have to be as they were, and the directory must not change.
    fn salvaged(&self) -> (String, Vec<String>, Member) {
        let (file, before) = (self.folder.path.join("salvaged.db"), checksums(&self.data()));
        let report = salvage(&file, &[self.data()]).expect("a snapshot");
        assert_eq!(checksums(&self.data()), before);
        let member = restored(&file);
        let saved = run(all_keys(&member));
        assert!(saved.iter().all(|kv| self.keys.contains(kv)), "a key has an old or wrong value");
        let missing = self.keys.iter().filter(|kv| !saved.contains(kv));
        (report, missing.map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect(), member)
    }
}

fn checksums(folder: &Path) -> BTreeMap<PathBuf, u32> {
    let mut sums = BTreeMap::new();
    for path in fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("a file").path()) {
        if path.is_dir() {
            sums.extend(checksums(&path));
        } else {
            sums.insert(path.clone(), crc32c::crc32c(&fs::read(path).expect("a file")));
        }
    }
    sums
}

fn losses(report: &str) -> Vec<&str> {
    report.lines().filter_map(|line| line.strip_prefix("Lost: ")).collect()
}

#[test]
fn a_salvage_names_the_key_of_a_damaged_value_and_saves_all_else() {
    let stopped = Stopped::new("salvage-value");
    // The log has replaced the second one.
    ["large/a", "large/b"].into_iter().for_each(|key| spoil(&stopped.store("shards"), key));
    let (file, data) = (stopped.folder.path.join("whole.db"), stopped.data().display().to_string());
    let save = ["utl", "snapshot", "save", &file.display().to_string(), "--data-dir", &data];
    let refusal = tool(&save).expect_err("a damaged store");
    assert!(refusal.contains(&format!("snapshot salvage salvaged.db --data-dir {data}`")));
    assert!(refusal.contains(&format!("`ringbolt utl set-aside --data-dir {data}`")), "{refusal}");

    let (report, missing, member) = stopped.salvaged();
    assert_eq!(losses(&report), ["the key \"large/a\""]);
    assert_eq!(missing, ["large/a"]);
    let said = |words| ctl(&member.ports.client, words).expect("an answer");
    assert_eq!(said(&["user", "list"]), "the-only-user\n");
    assert!(said(&["lease", "timetolive", "7"]).contains("granted with TTL(5000s)"));
}

#[test]
fn a_salvage_names_the_range_of_a_damaged_leaf() {
    let stopped = Stopped::new("salvage-leaf");
    spoil(&stopped.store("shards"), "small/150");
    let (report, missing, _) = stopped.salvaged();
    let [loss] = losses(&report)[..] else { panic!("{report}") };
    // The leaf may be the first one of its shard. The log has then made up for one or two keys.
    let is_count = |more| loss.starts_with(&format!("up to {} keys from ", missing.len() + more));
    assert!((0..=2).any(is_count), "{loss}, and {} are missing", missing.len());
    let loss = loss.replace("the first one", "\"\"").replace("the last one", "\"~\"");
    let [_, start, _, end, _] = loss.split('"').collect::<Vec<_>>()[..] else { panic!("{loss}") };
    assert!(missing.iter().all(|key| (start..end).contains(&key.as_str())), "{missing:?}");
    assert!(missing.contains(&"small/150".to_owned()) && missing.len() < 100);
}

#[test]
fn a_salvage_goes_on_without_a_shard_and_says_that_the_users_are_lost() {
    for byte in [0, 0x5a] {
        let stopped = Stopped::new("salvage-shard");
        // Zeros look like a shard without a checkpoint, whose log has to begin at the first entry.
        spoil_bytes(&stopped.store("wal"), b"leased");
        let file = fs::File::options().write(true).open(stopped.store("shards/0.pages"));
        file.and_then(|file| file.write_all_at(&[byte; HEAD_BYTES], 0)).expect("a page file");
        let (report, missing, _) = stopped.salvaged();
        let losses = losses(&report);
        assert_eq!(losses[0], "an unknown number of keys from the first one to the last one");
        assert!(losses[1].contains("authentication is OFF"), "{report}");
        assert!((100..200).contains(&missing.len()), "{} keys are missing", missing.len());
        assert!(!missing.iter().any(|key| key.starts_with("logged/")));
    }
}

#[test]
fn a_salvage_keeps_keys_whose_lease_is_lost() {
    let stopped = Stopped::new("salvage-meta");
    spoil_bytes(&stopped.store("shards"), b"the-only-user");
    let (report, missing, member) = stopped.salvaged();
    assert_eq!(losses(&report)[1..], ["the TTLs of 1 leases; each gets 3600 s"]);
    assert_eq!(missing, [""; 0]);
    let lease = ctl(&member.ports.client, &["lease", "timetolive", "7", "--keys"]);
    assert!(lease.expect("a lease").contains("attached keys([leased])"));
}

#[test]
fn a_salvage_keeps_the_intact_part_of_the_log() {
    let stopped = Stopped::new("salvage-log");
    spoil(&stopped.store("wal"), "logged/2");
    let (report, missing, _) = stopped.salvaged();
    assert!(matches!(losses(&report)[..], [loss] if loss.starts_with("the last writes")));
    assert_eq!(missing, ["logged/2", "logged/3"]);

    fs::remove_dir_all(stopped.store("wal")).expect("the log");
    let report = salvage(&stopped.folder.path.join("pages.db"), &[stopped.data()]);
    let report = report.expect("a snapshot");
    assert!(report.starts_with("Lost: the last writes") && report.contains("keys: 304;"));
}

#[test]
fn a_salvage_refuses_a_running_member_and_directories_of_two_stores() {
    let (folders, ports) =
        ([Folder::new("salvage-one"), Folder::new("salvage-two")], Ports::free());
    let dirs = folders.each_ref().map(|folder| folder.path.join("data"));
    let file = folders[0].path.join("salvaged.db");
    for (folder, dir) in folders.iter().zip(&dirs) {
        let _member = Member::start(&folder.path, &ports, &[]);
        let refusal = salvage(&file, std::slice::from_ref(dir)).expect_err("a lock");
        assert!(refusal.contains("a server runs on"), "{refusal}");
    }
    assert!(salvage(&file, &dirs).expect_err("two stores").contains("different clusters"));
    assert!(salvage(&file, &[]).expect_err("no directory").contains("\"data-dir\" not set"));
    assert!(!file.exists());
}
