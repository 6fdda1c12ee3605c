//! Directories in every state that a crash, a person or a real etcd can leave them in.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::os::unix::fs::symlink;

use super::refusals::BOLT_MAGIC;
use super::*;
use crate::base::MemberId;

/// A folder that is gone at the end of the test.
pub(super) struct Scratch(tempfile::TempDir);

impl Scratch {
    pub(super) fn new(name: &str) -> Scratch {
        Scratch(tempfile::TempDir::with_prefix(name).expect("a folder"))
    }

    pub(super) fn data(&self) -> PathBuf {
        self.0.path().join("data")
    }

    fn write(&self, tail: &str, bytes: &[u8]) {
        let path = self.data().join(tail);
        fs::create_dir_all(path.parent().expect("a folder")).expect("folders");
        fs::write(path, bytes).expect("a file");
    }
}

pub(super) fn member() -> NewMember {
    let peer_urls = vec!["http://localhost:2380".to_owned()];
    NewMember {
        cluster_id: 1,
        member_id: MemberId(2),
        peer_urls,
        shards: 3,
        founders: Vec::new(),
        has_joined: false,
    }
}

pub(super) fn open(root: &Path) -> Result<DataDir, String> {
    DataDir::open(root, || Ok(member()))
}

/// Every file and folder with what must not change about it.
pub(super) fn picture(root: &Path) -> BTreeMap<PathBuf, (u32, Vec<u8>)> {
    let mut all = BTreeMap::new();
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            let mode = fs::symlink_metadata(&path).expect("metadata").mode();
            let bytes = if path.is_file() { fs::read(&path).expect("a file") } else { Vec::new() };
            if path.is_dir() && !path.is_symlink() {
                folders.push(path.clone());
            }
            all.insert(path, (mode, bytes));
        }
    }
    all
}

#[test]
fn a_new_directory_is_made_closed_and_opens_again_as_the_same() {
    let scratch = Scratch::new("new");
    let root = scratch.data().join("deep/er");
    let first = open(&root).expect("a new directory");
    assert!(first.is_new && first.warnings.is_empty());
    assert_eq!(first.identity.member, member());
    assert!(first.wal().is_dir());
    for shard in 0..3 {
        let file = fs::read(first.shards().join(format!("{shard}.pages"))).expect("a page file");
        assert_eq!(file, [0; HEAD_BYTES]);
    }
    assert_eq!(fs::read_dir(first.shards()).expect("a folder").count(), 3);
    for (path, (mode, _)) in
        picture(scratch.0.path()).into_iter().filter(|(path, _)| !path.is_symlink())
    {
        let expect = if path.is_dir() { 0o700 } else { 0o600 };
        assert_eq!(mode & 0o777, expect, "{}", path.display());
    }
    let identity = first.identity.clone();
    drop(first);
    let asked = Cell::new(false);
    let again = DataDir::open(&root, || {
        asked.set(true);
        Ok(member())
    });
    let again = again.expect("the same directory");
    assert!(!again.is_new && !asked.get());
    assert_eq!(again.identity, identity);
}

#[test]
fn an_empty_directory_is_taken_and_closed_and_strangers_are_named() {
    let scratch = Scratch::new("empty");
    scratch.write("notes.txt", b"hello");
    scratch.write("member.aside-1798500000", b"");
    fs::set_permissions(scratch.data(), Permissions::from_mode(0o755)).expect("a mode");
    let dir = open(&scratch.data()).expect("taken");
    assert_eq!(dir.warnings, ["found invalid file under data directory: notes.txt"]);
    let mode = fs::metadata(scratch.data()).expect("metadata").mode();
    assert_eq!(mode & 0o777, 0o700);
}

#[test]
fn two_random_identities_differ() {
    let (a, b) = (Scratch::new("rand-a"), Scratch::new("rand-b"));
    let (a, b) = (open(&a.data()).expect("one"), open(&b.data()).expect("two"));
    assert_ne!(a.identity.data_dir_id, b.identity.data_dir_id);
    assert_ne!(a.identity.key_hash_seed, b.identity.key_hash_seed);
}

#[test]
fn a_second_process_is_kept_out_and_told_by_whom() {
    let scratch = Scratch::new("lock");
    let held = open(&scratch.data()).expect("the first");
    let why = open(&scratch.data()).expect_err("the second");
    let own = format!("is in use by process {}", std::process::id());
    assert!(why.ends_with(&own), "{why}");
    drop(held);
    open(&scratch.data()).expect("free again, though the lock file still stands");
}

#[test]
fn the_new_member_is_refused_before_anything_is_created() {
    let scratch = Scratch::new("refused");
    let why = DataDir::open(&scratch.data(), || Err("no such group".to_owned()));
    assert_eq!(why.map(|_| ()), Err("no such group".to_owned()));
    assert!(!scratch.data().exists());
}

#[test]
fn foreign_directories_are_refused_and_not_touched() {
    let mut bolt = vec![0; 8192];
    bolt[16..20].copy_from_slice(&BOLT_MAGIC);
    let mut torn_bolt = vec![0; 8192];
    torn_bolt[4112..4116].copy_from_slice(&BOLT_MAGIC);
    let cases: [(&str, &[u8], &str); 8] = [
        ("member/snap/db", &bolt, "is a bolt file"),
        ("member/snap/db", &torn_bolt, "is a bolt file"),
        ("member/snap/db", b"something", "neither a bolt file nor Ringbolt's"),
        ("member/wal/0000000000000000-0000000000000000.wal", b"", "is a log of etcd"),
        ("member/snap/0000000000000002-0000000000000007.snap", b"", "is a snapshot of etcd"),
        ("proxy/cluster", b"", "a folder \"proxy\""),
        ("ringbolt/wal/0-0", b"x", "holds a log and no identity"),
        ("ringbolt/shards/1.pages", b"\0\0x", "holds page files and no identity"),
    ];
    for (index, (tail, bytes, expect)) in cases.into_iter().enumerate() {
        let scratch = Scratch::new(&format!("foreign-{index}"));
        scratch.write(tail, bytes);
        let before = picture(scratch.0.path());
        let why = open(&scratch.data()).expect_err(tail);
        assert!(why.contains(expect), "{why}");
        assert_eq!(picture(scratch.0.path()), before, "{tail}");
    }
}

#[test]
fn a_half_made_directory_is_finished() {
    let whole = Scratch::new("half-whole");
    drop(open(&whole.data()).expect("a directory"));
    // What a crash may leave, in the order in which it is made.
    let steps = [
        "member/",
        "member/ringbolt/",
        "member/ringbolt/lock",
        "member/ringbolt/wal/",
        "member/ringbolt/shards/",
        "member/wal/",
        "member/snap/",
        "member/snap/db.tmp",
        "member/snap/db",
        "member/ringbolt/shards/0.pages",
        "member/ringbolt/identity.tmp",
    ];
    for count in 0..=steps.len() {
        let scratch = Scratch::new(&format!("half-{count}"));
        fs::create_dir(scratch.data()).expect("the directory");
        for step in &steps[..count] {
            let path = scratch.data().join(step);
            match step.strip_suffix('/') {
                Some(_) => fs::create_dir(path).expect("a folder"),
                None if step.ends_with("snap/db") => fs::write(path, DECOY).expect("the decoy"),
                None if step.ends_with(".pages") => fs::write(path, [0; 7]).expect("zeros"),
                None => fs::write(path, "torn").expect("a file"),
            }
        }
        let dir = open(&scratch.data()).unwrap_or_else(|why| panic!("{count}: {why}"));
        assert!(dir.is_new, "{count}");
        let length = fs::metadata(dir.shards().join("0.pages")).expect("a page file").len();
        assert_eq!(length, HEAD_BYTES as u64, "{count}");
        drop(dir);
        assert!(!open(&scratch.data()).expect("complete").is_new);
    }
}

#[test]
fn what_was_lost_is_not_begun_again() {
    let scratch = Scratch::new("lost");
    let lose: [(&str, &str); 5] = [
        ("member/ringbolt", "its folder \"ringbolt\" is gone"),
        ("ringbolt/wal", "ringbolt/wal is gone"),
        ("ringbolt/shards", "ringbolt/shards is gone"),
        ("ringbolt/shards/2.pages", "ringbolt/shards/2.pages is gone"),
        ("ringbolt/identity", "holds a log and no identity"),
    ];
    for (tail, expect) in lose {
        let _ = fs::remove_dir_all(scratch.data());
        let dir = open(&scratch.data()).expect("a directory");
        fs::write(dir.wal().join("segment"), b"x").expect("a segment");
        drop(dir);
        let path = scratch.data().join(tail);
        if path.is_dir() {
            fs::remove_dir_all(&path).expect("lost");
        } else {
            fs::remove_file(&path).expect("lost");
        }
        let why = open(&scratch.data()).expect_err(tail);
        assert!(why.contains(expect), "{why}");
    }
}

#[test]
fn a_damaged_or_newer_identity_is_refused_and_kept() {
    let scratch = Scratch::new("identity");
    drop(open(&scratch.data()).expect("a directory"));
    let path = scratch.data().join("ringbolt/identity");
    let good = fs::read_to_string(&path).expect("the identity");
    let cases = [
        (good.replace("shards 3", "shards 4"), "is damaged"),
        (good.replace("format 1", "format 9"), "has format 9"),
        (String::new(), "no identity file"),
    ];
    for (text, expect) in cases {
        fs::write(&path, &text).expect("written");
        let why = open(&scratch.data()).expect_err(expect);
        assert!(why.contains(expect) && why.contains("ringbolt/identity"), "{why}");
        assert_eq!(fs::read_to_string(&path).expect("kept"), text);
    }
}

#[test]
fn what_a_person_removed_by_mistake_is_put_back() {
    let scratch = Scratch::new("decoy");
    drop(open(&scratch.data()).expect("a directory"));
    fs::remove_dir_all(scratch.data().join("member/snap")).expect("removed");
    fs::remove_file(scratch.data().join("ringbolt")).expect("removed");
    assert!(!open(&scratch.data()).expect("opens").is_new);
    assert!(scratch.data().join("ringbolt/identity").exists());
    let decoy = fs::read_to_string(scratch.data().join("member/snap/db")).expect("the decoy");
    assert_eq!(decoy, DECOY);
}

#[test]
fn paths_that_are_no_directory_are_refused() {
    let scratch = Scratch::new("paths");
    fs::write(scratch.data(), b"a file").expect("a file");
    assert!(open(&scratch.data()).is_err());
    let link = scratch.0.path().join("link");
    fs::create_dir(scratch.0.path().join("target")).expect("a folder");
    symlink(scratch.0.path().join("target"), &link).expect("a link");
    open(&link).expect("a link to a folder is a folder");
    assert!(open(Path::new("/proc/self/nothing")).expect_err("no folder").contains("cannot make"));
}

#[test]
fn a_restore_is_absent_or_refused_until_it_is_sealed() {
    let scratch = Scratch::new("unsealed");
    let root = scratch.data();
    let made = DataDir::make_unsealed(&root, member()).expect("a new directory");
    let page_file = made.shards().join("0.pages");
    drop(made);
    // The process was killed, before it wrote a page and after that.
    for written in [&[0; HEAD_BYTES][..], &[1; HEAD_BYTES]] {
        fs::write(&page_file, written).expect("a page file");
        let before = picture(scratch.0.path());
        let expect = format!(
            "{} holds part of a store that was being restored when that was interrupted: remove \
             the directory and restore again",
            root.display()
        );
        assert_eq!(open(&root).expect_err("refused"), expect);
        assert_eq!(DataDir::make_unsealed(&root, member()).expect_err("refused"), expect);
        assert_eq!(picture(scratch.0.path()), before);
    }
    fs::remove_dir_all(&root).expect("own folder");
    let made = DataDir::make_unsealed(&root, member()).expect("a new directory");
    assert_eq!(made.discard("it came to nothing".to_owned()), "it came to nothing");
    assert_eq!(fs::read_dir(&root).expect("the folder itself stays").count(), 0);
    let made = DataDir::make_unsealed(&root, member()).expect("an empty directory");
    made.seal().expect("an identity");
    let identity = made.identity.clone();
    drop(made);
    let opened = open(&root).expect("a whole directory");
    assert!(!opened.is_new && opened.warnings.is_empty());
    assert_eq!(opened.identity, identity);
    drop(opened);
    let why = DataDir::make_unsealed(&root, member()).expect_err("it holds a store");
    assert!(why.contains("is not empty, and nothing in it was touched"), "{why}");
}
