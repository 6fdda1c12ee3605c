//! Damage to chosen values in the files of a member, and its salvage.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ringbolt::base::prng::Prng;
use ringbolt::wire::etcdserverpb as pb;
use ringbolt::wire::mvccpb::KeyValue;

use super::{Member, Ports, list, put, tool};

/// Bytes that do not compress, so that the files hold them as they are.
fn noise(key: &str, bytes: usize) -> Vec<u8> {
    let mut prng = Prng::new(crc32c::crc32c(key.as_bytes()).into());
    (0..bytes / 8).flat_map(|_| prng.next_u64().to_le_bytes()).collect()
}

/// A put of a value that [`spoil`] finds. It has 32 bytes at least.
pub fn marked(key: &str, bytes: usize) -> pb::PutRequest {
    pb::PutRequest { value: noise(key, bytes).into(), ..put(key, "") }
}

/// Changes one byte of that value wherever the files of a folder hold it.
#[track_caller]
pub fn spoil(folder: &Path, key: &str) {
    spoil_bytes(folder, &noise(key, 32)[16..]);
}

/// Inverts the first of these bytes wherever the files of a folder hold them.
#[track_caller]
pub fn spoil_bytes(folder: &Path, wanted: &[u8]) {
    let mut places = 0;
    for entry in fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("a file").path();
        let file = fs::File::options().write(true).open(&path).expect("a file");
        let bytes = fs::read(&path).expect("a file");
        for (at, _) in (0..).zip(bytes.windows(wanted.len())).filter(|(_, one)| *one == wanted) {
            file.write_all_at(&[!wanted[0]], at).expect("a write");
            places += 1;
        }
        file.sync_all().expect("a sync");
    }
    assert!(places > 0, "{} is not in {}", wanted.escape_ascii(), folder.display());
}

/// Salvages data directories into a file. Returns the report, or the error.
pub fn salvage(file: &Path, dirs: &[PathBuf]) -> Result<String, String> {
    let file = file.display().to_string();
    let dirs: Vec<String> =
        dirs.iter().map(|dir| format!("--data-dir={}", dir.display())).collect();
    let words = ["utl", "snapshot", "salvage", &file].into_iter();
    tool(&words.chain(dirs.iter().map(String::as_str)).collect::<Vec<_>>())
}

/// A single member that was restored from a snapshot, in a folder beside it.
pub fn restored(file: &Path) -> Member {
    let (folder, file) = (file.with_extension("restored"), file.display().to_string());
    fs::create_dir(&folder).expect("a folder");
    let dir = format!("--data-dir={}/data", folder.display());
    tool(&["utl", "snapshot", "restore", &file, &dir]).expect("a restore");
    Member::start(&folder, &Ports::free(), &[])
}

/// All keys of a member.
pub async fn all_keys(member: &Member) -> Vec<KeyValue> {
    member.client().await.range(list("\0", "\0")).await.expect("a range").kvs
}
