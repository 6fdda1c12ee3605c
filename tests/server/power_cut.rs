//! Power cuts on a real filesystem. The server writes to ext4 in an image. It is stopped under load
//! and the image is copied, so the copy lacks all that only the kernel's memory held. The next
//! start is on the copy.
//!
//! An image has no volatile cache and tears no write. So the test counts flushes too, and leaves
//! torn writes to the simulator.
//!
//! Mounting takes root; without it the tests say so and pass. `POWER_CUTS=50` makes more cuts.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::pin::pin;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::member::{Client, Folder, Member, Ports, list, put, revision, run};
use bytes::Bytes;
use futures_util::future::{join_all, select};
use ringbolt::base::prng::Prng;
use ringbolt::client::endpoint::Endpoint;
use ringbolt::client::scrape;
use ringbolt::wire::etcdserverpb as pb;

const FLAGS: [&str; 3] = ["--wal-segment-bytes=8388608", "--shards=2", "--checkpoint-records=150"];
const WRITERS: usize = 12;
/// Far more than anything here takes.
const LIMIT: Duration = Duration::from_secs(60);
/// Places in the kernel's statistics of a block device.
const WRITES: usize = 4;
const IN_FLIGHT: usize = 8;
const FLUSHES: usize = 15;
/// The journal is not committed just because time passes.
const MOUNT: &str = "mount -o loop,commit=300,noinit_itable image disk";

/// An image that is mounted, with a data directory in it.
struct Disk {
    folder: Folder,
}

impl Disk {
    /// None where no image can be mounted, which is said aloud.
    fn new() -> Option<Disk> {
        let disk = Disk { folder: Folder::new("power-cut") };
        let path = &disk.folder.path;
        File::create(path.join("image")).and_then(|file| file.set_len(2 << 30)).expect("an image");
        fs::create_dir(path.join("disk")).expect("a place to mount it");
        if let Err(why) = disk.call("mkfs.ext4 -q -J size=8 image").and_then(|()| disk.call(MOUNT))
        {
            ringbolt::sim::not_checked(format!("a disk image cannot be mounted: {why}"));
            return None;
        }
        fs::create_dir(path.join("disk/data")).expect("a folder");
        symlink("disk/data", path.join("data")).expect("a link");
        Some(disk)
    }

    fn call(&self, line: &str) -> Result<(), String> {
        let words: Vec<&str> = line.split(' ').collect();
        let output =
            Command::new(words[0]).args(&words[1..]).current_dir(&self.folder.path).output();
        let output = output.map_err(|error| format!("{line}: {error}"))?;
        let said = String::from_utf8_lossy(&output.stderr);
        if output.status.success() { Ok(()) } else { Err(format!("{line}: {said}")) }
    }

    fn statistics(&self) -> Vec<u64> {
        let device = fs::metadata(self.folder.path.join("disk")).expect("the disk").dev();
        let path = format!("/sys/dev/block/{}:{}/stat", libc::major(device), libc::minor(device));
        let text = fs::read_to_string(path).expect("statistics of the device");
        text.split_whitespace().map(|field| field.parse().expect("a number")).collect()
    }

    /// Replaces the disk of a stopped member by what has reached the device.
    fn cut(&self, mut member: Member) {
        let control = self.folder.path.join("disk/unsynced");
        let began = Instant::now();
        // A copy shows one moment only if nothing was written meanwhile.
        let unsynced = loop {
            assert!(began.elapsed() < LIMIT, "the device never rests");
            let before = self.statistics();
            let unsynced = format!("{:?}", Instant::now());
            // ext4 writes a file early if it was truncated.
            let _ = fs::remove_file(&control);
            fs::write(&control, &unsynced).expect("a file");
            self.call("cp --sparse=always --remove-destination image copy").expect("a copy");
            let after = self.statistics();
            if before[WRITES] == after[WRITES] && before[IN_FLIGHT] + after[IN_FLIGHT] == 0 {
                break unsynced;
            }
        };
        member.kill();
        for line in ["umount -l disk", "mv copy image", MOUNT] {
            self.call(line).expect("the copy takes the disk's place");
        }
        let kept = fs::read_to_string(&control).ok();
        assert_ne!(kept, Some(unsynced), "the control: a cut loses what was not synced");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // It may never have been mounted.
        let _ = self.call("umount -l disk");
    }
}

/// The revision and value of every key whose write was acknowledged. No key is written twice.
type Ledger = RefCell<BTreeMap<Bytes, (i64, Bytes)>>;

async fn write(client: &Client, ledger: &Ledger, prng: &mut Prng) {
    let key = format!("key/{:x}", prng.next_u64());
    let words = 1 << prng.below(11);
    let value: Bytes = (0..words).flat_map(|_| prng.next_u64().to_le_bytes()).collect();
    let request = pb::PutRequest { value: value.clone(), ..put(&key, "") };
    let answer = client.put(request).await.expect("a write");
    ledger.borrow_mut().insert(key.into(), (revision(answer.header.as_ref()), value));
}

fn checkpoints(member: &Member) -> u64 {
    let endpoint = Endpoint::parse(&member.ports.client, None).expect("an address");
    let metrics = scrape::get(&endpoint, "/metrics", None).expect("metrics");
    let count = metrics.lines().find_map(|line| line.strip_prefix("ringbolt_checkpoints_total "));
    count.and_then(|count| count.parse().ok()).expect("a count of checkpoints")
}

/// Stops the member amid writes, some time after its second checkpoint.
async fn stop_under_load(member: &Member, ledger: &Ledger, prng: &mut Prng) {
    let client = &member.client().await;
    let writer = |mut prng: Prng| async move {
        loop {
            write(client, ledger, &mut prng).await;
        }
    };
    let writers = join_all((0..WRITERS).map(|_| writer(Prng::new(prng.next_u64()))));
    let pause = |ms| tokio::time::sleep(Duration::from_millis(ms));
    let stop = pin!(async {
        let began = Instant::now();
        while checkpoints(member) < 2 {
            assert!(began.elapsed() < LIMIT, "there are no checkpoints");
            pause(100).await;
        }
        pause(20 + prng.below(300)).await;
        // On another thread, so that the writers go on until the last moment.
        let id = member.child.id().to_string();
        let stop = move || Command::new("sh").args(["-c", "kill -s STOP \"$0\"", &id]).status();
        let sent = tokio::task::spawn_blocking(stop).await.expect("no panic");
        assert!(sent.expect("a shell").success());
        // Answers that are on their way count too.
        pause(50).await;
    });
    select(writers, stop).await;
}

async fn check(client: &Client, ledger: &Ledger) {
    let found = client.range(list("key/", "key0")).await.expect("a list");
    assert_eq!(revision(found.header.as_ref()), 1 + found.count, "each revision has its key");
    let found = found.kvs.into_iter().map(|kv| (kv.key, (kv.mod_revision, kv.value)));
    let found: BTreeMap<_, _> = found.collect();
    for (key, written) in ledger.borrow().iter() {
        assert!(found.get(key) == Some(written), "{key:?} of revision {} is lost", written.0);
    }
}

async fn survives(mode: &str) {
    let Some(disk) = Disk::new() else { return };
    let cuts = std::env::var("POWER_CUTS").map_or(3, |cuts| cuts.parse().expect("a number"));
    let flags = [&FLAGS[..], &[mode]].concat();
    let start = || Member::start(&disk.folder.path, &Ports::free(), &flags);
    let (ledger, mut prng) = (Ledger::default(), Prng::new(1));
    let mut member = start();
    let client = member.client().await;
    for _ in 0..30 {
        let before = disk.statistics()[FLUSHES];
        write(&client, &ledger, &mut prng).await;
        assert!(disk.statistics()[FLUSHES] > before, "a write was acknowledged without a flush");
    }
    for _ in 0..cuts {
        stop_under_load(&member, &ledger, &mut prng).await;
        disk.cut(member);
        member = start();
        check(&member.client().await, &ledger).await;
    }
}

#[test]
fn acknowledged_writes_survive_with_dsync() {
    run(survives("--wal-sync=dsync"));
}

#[test]
fn acknowledged_writes_survive_with_fdatasync() {
    run(survives("--wal-sync=fdatasync"));
}
