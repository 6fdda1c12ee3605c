//! The real process on a disk that is full in earnest, on one that fails, and under a limit on the
//! length of files.
//!
//! The disks are ext4, and one btrfs, in an image behind a loop device. That takes root, a kernel
//! that mounts and the program that makes the filesystem; where one is missing, the tests that need
//! it say so and pass.

#![allow(clippy::print_stderr, reason = "the test reports what it skips")]

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::member;
use crate::member::cluster::{ALL, Cluster};
use crate::member::{Client, Folder, Member, Ports, delete, get, put, refusal, revision, run};
use pb::alarm_request::AlarmAction;
use ringbolt::base::prng::Prng;
use ringbolt::wire::etcdserverpb as pb;
use tonic::Code;

/// The smallest segments, so that a small disk is soon full of them.
const SMALL: [&str; 2] = ["--wal-segment-bytes=8388608", "--shards=1"];
const SPACE_EXCEEDED: &str = "etcdserver: mvcc: database space exceeded";
/// Far more than anything here takes, on a machine that does other things as well.
const LIMIT: Duration = Duration::from_secs(120);
const EXIT_FAULT: i32 = 74;
const MIB: u64 = 1 << 20;

// --- disks --------------------------------------------------------------------------------------

/// A small disk of its own, on which a member's data directory lies.
struct Disk {
    folder: Folder,
}

impl Disk {
    /// None where no disk can be mounted, which is said aloud.
    fn mount(name: &str, bytes: u64) -> Option<Disk> {
        Disk::mount_as(name, bytes, ("mkfs.ext4", &["-q", "-m", "0"]))
    }

    /// `make` is the program that makes the filesystem, with its words.
    fn mount_as(name: &str, bytes: u64, make: (&str, &[&str])) -> Option<Disk> {
        let folder = Folder::new(name);
        let (image, at) = (folder.path.join("image"), folder.path.join("disk"));
        File::create(&image).and_then(|file| file.set_len(bytes)).expect("an image");
        fs::create_dir(&at).expect("a place to mount it");
        let made = call(make.0, make.1, &[&image]);
        let mounted = made.and_then(|()| call("mount", &["-o", "loop"], &[&image, &at]));
        if let Err(why) = mounted {
            ringbolt::sim::not_checked(format!("a disk image cannot be mounted: {why}"));
            return None;
        }
        let disk = Disk { folder };
        fs::create_dir(disk.at().join("data")).expect("a folder on the new disk");
        // The member's log of what it does stays off the disk that the test fills.
        let link = disk.folder.path.join("data");
        std::os::unix::fs::symlink(disk.at().join("data"), link).expect("a link");
        Some(disk)
    }

    fn at(&self) -> PathBuf {
        self.folder.path.join("disk")
    }

    /// Takes all the space that is left.
    fn fill(&self) -> PathBuf {
        let path = self.at().join("ballast");
        let mut file = File::create(&path).expect("a file");
        for piece in [1 << 20, 4096, 1] {
            while file.write_all(&vec![7; piece]).and_then(|()| file.sync_data()).is_ok() {}
        }
        path
    }

    /// Every access fails from here on, as if the device were gone.
    fn fail(&self) {
        const EXT4_IOC_SHUTDOWN: libc::Ioctl = 0x8004_587d;
        let disk = File::open(self.at()).expect("the disk's root");
        let flush_first = 0_u32;
        // SAFETY: the descriptor is open, and the call reads a number that lives through it.
        #[expect(unsafe_code, reason = "std shuts no filesystem down")]
        let result =
            unsafe { libc::ioctl(disk.as_raw_fd(), EXT4_IOC_SHUTDOWN, &raw const flush_first) };
        assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
    }

    /// Takes the disk out and puts it in again.
    fn replug(&self) {
        // A ring closes its files a moment after its process has ended.
        let deadline = Instant::now() + LIMIT;
        while let Err(why) = call("umount", &[], &[&self.at()]) {
            assert!(Instant::now() < deadline, "{why}");
            std::thread::sleep(Duration::from_millis(20));
        }
        let image = self.folder.path.join("image");
        call("mount", &["-o", "loop"], &[&image, &self.at()]).expect("it was mounted before");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // One that is still in use goes when its last user does.
        if let Err(why) = call("umount", &["-l"], &[&self.at()]) {
            eprintln!("{why}");
        }
    }
}

fn call(program: &str, words: &[&str], paths: &[&Path]) -> Result<(), String> {
    let output = Command::new(program).args(words).args(paths).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(format!("{program}: {said}")) }
}

// --- writers ------------------------------------------------------------------------------------

/// What was put, and what of it was acknowledged.
#[derive(Debug)]
struct Ledger {
    /// Where values come from that no page makes smaller.
    noise: Option<Prng>,
    /// By key: the mark of its newest acknowledged value, and of one whose fate is unknown.
    keys: BTreeMap<String, (Option<u64>, Option<u64>)>,
    sent: u64,
}

impl Ledger {
    fn new() -> Ledger {
        Ledger { noise: None, keys: BTreeMap::new(), sent: 0 }
    }

    /// Half a MiB with its mark in front.
    fn value(&mut self) -> Vec<u8> {
        let words = std::iter::repeat_with(|| self.noise.as_mut().map_or(7, Prng::next_u64));
        let words = std::iter::once(self.sent).chain(words.take(1 << 16));
        words.flat_map(u64::to_le_bytes).collect()
    }

    /// Puts one of a few keys.
    async fn put(&mut self, client: &Client) -> Result<(), tonic::Status> {
        self.sent += 1;
        let key = format!("key-{}", self.sent % 8);
        let value = self.value();
        let request = pb::PutRequest { value: value.into(), ..put(&key, "") };
        let answer = client.put(request).await;
        let known = self.keys.entry(key).or_default();
        match &answer {
            Ok(_) => *known = (Some(self.sent), None),
            Err(status) if status.code() == Code::ResourceExhausted => {}
            Err(_) => known.1 = Some(self.sent),
        }
        answer.map(drop)
    }

    /// Puts until the store takes no more.
    async fn fill(&mut self, client: &Client) {
        let deadline = Instant::now() + LIMIT;
        loop {
            if let Err(status) = self.put(client).await {
                let expected = (Code::ResourceExhausted, SPACE_EXCEEDED);
                assert_eq!((status.code(), status.message()), expected);
                return;
            }
            assert!(Instant::now() < deadline, "the disk is never full");
        }
    }

    /// Every key has its newest acknowledged value, or one that may have been taken after it.
    async fn check(&self, client: &Client) {
        for (key, (acknowledged, unknown)) in &self.keys {
            let found = client.range(get(key)).await.expect("a read").kvs;
            let mark = found.first().map(|kv| {
                let (mark, _) = kv.value.split_first_chunk().expect("a mark");
                u64::from_le_bytes(*mark)
            });
            let is_known = mark == *acknowledged || mark.is_some() && mark == *unknown;
            assert!(is_known, "{key} has {mark:?}, not {acknowledged:?} or {unknown:?}");
        }
    }
}

/// Members whose space alarm is raised.
async fn alarms(client: &Client) -> Result<Vec<u64>, tonic::Status> {
    let answer = alarm(client, AlarmAction::Get, 0).await?;
    Ok(answer.alarms.iter().map(|one| one.member_id).collect())
}

async fn clear_alarms(client: &Client) -> Result<(), tonic::Status> {
    for member in alarms(client).await? {
        alarm(client, AlarmAction::Deactivate, member).await?;
    }
    Ok(())
}

async fn alarm(
    client: &Client,
    action: AlarmAction,
    member_id: u64,
) -> Result<pb::AlarmResponse, tonic::Status> {
    let (action, alarm) = (action as i32, pb::AlarmType::Nospace as i32);
    let request = pb::AlarmRequest { action, member_id, alarm };
    client.unary("/etcdserverpb.Maintenance/Alarm", request).await
}

// --- a full disk --------------------------------------------------------------------------------

#[test]
fn a_log_without_space_raises_the_alarm_and_goes_on() {
    let Some(disk) = Disk::mount("full-log", 64 * MIB) else { return };
    let ports = Ports::free();
    let mut ledger = Ledger::new();
    let mut member = Member::start(&disk.folder.path, &ports, &SMALL);
    run(async {
        let client = member.client().await;
        // No checkpoint is due before the log has filled the disk.
        ledger.fill(&client).await;
        assert_eq!(alarms(&client).await.expect("alarms").len(), 1);
        assert_eq!(refusal(client.put(put("small", "")).await).1, SPACE_EXCEEDED);
        ledger.check(&client).await;
        let gone = client.delete(delete("key-0", "")).await.expect("deletes go on");
        assert_eq!(gone.deleted, 1);
        ledger.keys.remove("key-0");
        let newest = revision(gone.header.as_ref());
        client.compact(newest).await.expect("compactions go on");
        // The log takes several times the disk's size, in segments that checkpoints make free.
        let deadline = Instant::now() + LIMIT;
        while ledger.sent < 320 {
            clear_alarms(&client).await.expect("alarms");
            if ledger.put(&client).await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            assert!(Instant::now() < deadline, "the log does not go on after {}", ledger.sent);
        }
        ledger.check(&client).await;
    });
    member.kill();
    let member = Member::start(&disk.folder.path, &ports, &SMALL);
    run(async { ledger.check(&member.client().await).await });
}

#[test]
fn a_log_without_any_room_ends_the_member_with_a_sentence() {
    let Some(disk) = Disk::mount("no-room", 64 * MIB) else { return };
    let ports = Ports::free();
    let mut ledger = Ledger::new();
    let mut member = Member::start(&disk.folder.path, &ports, &SMALL);
    let ballast = run(async {
        let client = member.client().await;
        ledger.put(&client).await.expect("there is space");
        let ballast = disk.fill();
        let deadline = Instant::now() + LIMIT;
        // Puts that are refused add nothing to the log.
        while member.child.try_wait().expect("a child").is_none() {
            // Both fail when the member has gone.
            let _ = clear_alarms(&client).await;
            let _ = ledger.put(&client).await;
            assert!(Instant::now() < deadline, "it goes on without room:\n{}", member.log_text());
        }
        ballast
    });
    for _ in 0..2 {
        assert_eq!(member.wait(LIMIT).code(), Some(EXIT_FAULT), "{}", member.log_text());
        let line = member.fatal_line();
        assert!(line.contains("the log is full") && line.contains("free some space"), "{line}");
        // It says the same when it is started on the full disk.
        member = Member::launch(&disk.folder.path, &ports, &SMALL);
    }
    member.wait(LIMIT);
    fs::remove_file(ballast).expect("the ballast");
    let member = Member::start(&disk.folder.path, &ports, &SMALL);
    run(async { ledger.check(&member.client().await).await });
}

/// Where btrfs copies on write, it takes new space for what is written over a log of before.
#[test]
fn a_full_disk_of_btrfs_takes_what_the_log_has_room_for() {
    let make: (&str, &[&str]) = ("mkfs.btrfs", &["-q", "-m", "single"]);
    let Some(disk) = Disk::mount_as("full-btrfs", 200 * MIB, make) else { return };
    // The operator has made the folder of the log.
    let log = disk.at().join("log");
    fs::create_dir(&log).expect("a folder on the new disk");
    let flag = format!("--wal-dir={}", log.display());
    let mut ledger = Ledger::new();
    let flags = [&SMALL[..], &[&flag]].concat();
    let member = Member::start(&disk.folder.path, &Ports::free(), &flags);
    run(async {
        let client = member.client().await;
        ledger.put(&client).await.expect("there is space");
        disk.fill();
        for _ in 0..8 {
            ledger.put(&client).await.expect("the log has room");
        }
        ledger.check(&client).await;
    });
}

// --- a disk that fails --------------------------------------------------------------------------

#[test]
fn a_disk_that_fails_ends_the_member_with_a_sentence() {
    let Some(disk) = Disk::mount("failing", 64 * MIB) else { return };
    let ports = Ports::free();
    let mut ledger = Ledger::new();
    let mut member = Member::start(&disk.folder.path, &ports, &SMALL);
    run(async {
        let client = member.client().await;
        for _ in 0..10 {
            ledger.put(&client).await.expect("there is space");
        }
        disk.fail();
        let refused = ledger.put(&client).await;
        refused.expect_err("what is not durable is not acknowledged");
    });
    assert_eq!(member.wait(LIMIT).code(), Some(EXIT_FAULT), "{}", member.log_text());
    let line = member.fatal_line();
    assert!(line.contains("failed: error 5") && line.contains("see to the disk"), "{line}");
    disk.replug();
    let member = Member::start(&disk.folder.path, &ports, &SMALL);
    run(async { ledger.check(&member.client().await).await });
}

// --- a limit on the length of files -------------------------------------------------------------

/// Starts a member whose files may not be longer.
fn launch_limited(folder: &Path, ports: &Ports, flags: &[&str], bytes: u64) -> Member {
    let (mut command, log) = member::command(folder, ports, flags);
    let limit = move || {
        let limit = libc::rlimit { rlim_cur: bytes, rlim_max: bytes };
        // SAFETY: the call reads a limit that lives through it.
        #[expect(unsafe_code, reason = "std cannot set limits")]
        let failed = unsafe { libc::setrlimit(libc::RLIMIT_FSIZE, &raw const limit) } != 0;
        if failed { Err(std::io::Error::last_os_error()) } else { Ok(()) }
    };
    // SAFETY: the closure makes a system call alone; it allocates nothing and takes no lock.
    #[expect(unsafe_code, reason = "the child limits itself before it becomes the server")]
    let child = unsafe { command.pre_exec(limit) }.spawn().expect("the binary runs");
    Member { child, ports: ports.clone(), log }
}

#[test]
fn a_limit_below_a_segment_is_a_sentence() {
    let folder = Folder::new("file-limit");
    let mut member = launch_limited(&folder.path, &Ports::free(), &SMALL, 4 * MIB);
    assert_eq!(member.wait(LIMIT).code(), Some(EXIT_FAULT), "{}", member.log_text());
    let line = member.fatal_line();
    assert!(line.contains("the log is full") && line.contains("ulimit -f"), "{line}");
}

#[test]
fn pages_at_the_limit_raise_the_alarm() {
    let folder = Folder::new("page-limit");
    let ports = Ports::free();
    let flags = [&SMALL[..], &["--checkpoint-records=10"]].concat();
    let mut member = launch_limited(&folder.path, &ports, &flags, 9 * MIB);
    let deadline = Instant::now() + LIMIT;
    while !member.has_logged("ready to serve client requests") {
        assert!(Instant::now() < deadline, "{}", member.log_text());
        std::thread::sleep(Duration::from_millis(5));
    }
    let mut ledger = Ledger { noise: Some(Prng::new(1)), ..Ledger::new() };
    run(async {
        let client = member.client().await;
        ledger.fill(&client).await;
        ledger.check(&client).await;
        client.delete(delete("key-1", "")).await.expect("deletes go on");
        ledger.keys.remove("key-1");
    });
    member.kill();
    // Without the limit all is there.
    let member = Member::start(&folder.path, &ports, &flags);
    run(async { ledger.check(&member.client().await).await });
}

#[test]
fn one_full_member_does_not_stop_the_others() {
    let Some(disk) = Disk::mount("full-member", 128 * MIB) else { return };
    let mut cluster = Cluster::new("full-member", "http", &SMALL);
    let link = cluster.folders[0].path.join("data");
    std::os::unix::fs::symlink(disk.at().join("data"), link).expect("a link");
    cluster.start(&ALL);
    let ballast = disk.fill();
    run(async {
        let target_id = cluster.status(0).await.header.expect("a header").member_id;
        let leader = cluster.client(cluster.leader().await).await;
        let moved = leader
            .unary("/etcdserverpb.Maintenance/MoveLeader", pb::MoveLeaderRequest { target_id });
        // If the member has noticed its full disk already, the leader refuses.
        let _: Result<pb::MoveLeaderResponse, _> = moved.await;
        let (client, value) = (cluster.client(1).await, "v".repeat(1 << 18));
        for number in 0..160 {
            client.put(put(&format!("k{number}"), &value)).await.expect("a put");
        }
        assert_ne!(cluster.leader().await, 0);
        assert_eq!(cluster.status(1).await.errors, [""; 0]);
    });
    let ask = |path: &str| {
        let mut stream =
            std::net::TcpStream::connect(&cluster.ports[0].client).expect("a connection");
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n").expect("a request");
        std::io::read_to_string(stream).expect("an answer")
    };
    cluster.member(0).wait_logged("the disk is full");
    assert!(ask("/readyz?exclude=linearizable_read").contains("[-]disk_space failed"));
    assert!(ask("/metrics").contains("\nringbolt_disk_full 1"));

    fs::remove_file(ballast).expect("the ballast");
    cluster.member(0).wait_logged("the disk has space again");
    run(cluster.compare());
}

#[test]
fn the_log_that_is_held_for_a_stopped_member_yields_to_a_snapshot() {
    let Some(disk) = Disk::mount("held-log", 256 * MIB) else { return };
    let mut cluster =
        Cluster::new("held-log", "http", &[SMALL[0], SMALL[1], "--memtable-bytes=16MiB"]);
    let link = cluster.folders[0].path.join("data");
    std::os::unix::fs::symlink(disk.at().join("data"), link).expect("a link");
    cluster.start(&ALL);
    cluster.kill(2);
    run(async {
        cluster.write_and_read(&[0, 1], "first").await;
        let (client, value) = (cluster.client(0).await, "v".repeat(1 << 20));
        for _ in 0..110 {
            let answer = client.put(put("k", &value)).await.expect("a put");
            client.compact(revision(answer.header.as_ref())).await.expect("a compaction");
        }
    });
    let file = cluster.folders[0].path.join("etcd.db");
    member::ctl(&cluster.ports[0].client, &["snapshot", "save", &file.to_string_lossy()])
        .expect("a snapshot");
    cluster.member(0).wait_logged("releasing the log that is held");
}
