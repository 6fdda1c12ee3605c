//! Damage to chosen values in the files of a member.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

use ringbolt::base::prng::Prng;
use ringbolt::wire::etcdserverpb as pb;

use super::put;

fn marker(key: &str) -> String {
    format!("<value of {key}>")
}

/// A put of a value that does not compress, and that [`spoil`] finds.
pub fn marked(key: &str, bytes: usize) -> pb::PutRequest {
    let mut prng = Prng::new(crc32c::crc32c(key.as_bytes()).into());
    let mut value: Vec<u8> = (0..bytes / 8).flat_map(|_| prng.next_u64().to_le_bytes()).collect();
    value.splice(bytes / 2..bytes / 2, marker(key).into_bytes());
    pb::PutRequest { value: value.into(), ..put(key, "") }
}

/// Changes one byte of that value wherever the files of a folder hold it.
#[track_caller]
pub fn spoil(folder: &Path, key: &str) {
    spoil_text(folder, &marker(key));
}

/// Changes the first byte of a text wherever the files of a folder hold it.
#[track_caller]
pub fn spoil_text(folder: &Path, text: &str) {
    let mut places = 0;
    for entry in fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("a file").path();
        let file = fs::File::options().write(true).open(&path).expect("a file");
        let bytes = fs::read(&path).expect("a file");
        for (at, _) in (0..).zip(bytes.windows(text.len())).filter(|it| it.1 == text.as_bytes()) {
            file.write_all_at(b"?", at).expect("a write");
            places += 1;
        }
        file.sync_all().expect("a sync");
    }
    assert!(places > 0, "{text} is not in {}", folder.display());
}
