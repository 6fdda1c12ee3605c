//! The log's segment files, as recovery reads them: past the page cache, before anything runs.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;

use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

use bytes::Bytes;

use crate::runtime::storage::direct::{self, Aligned};
use crate::shard::disk::DiskFault;
use crate::shard::wal::{LogSpan, Medium, SegmentId};

/// A read this long at the start of a segment begins a scan of it, and then of the next.
const READ_AHEAD_BYTES: usize = 1 << 20;

/// The `wal` folder of a data directory. While the begin of a segment is looked at, that of the
/// next one is on its way.
#[derive(Debug)]
pub(crate) struct SegmentDir {
    path: PathBuf,
    ahead: RefCell<BTreeMap<SegmentId, SegmentReadAhead>>,
}

/// So many bytes from the begin of a segment.
#[derive(Debug)]
struct SegmentReadAhead {
    len: usize,
    reader: JoinHandle<io::Result<Aligned>>,
}

impl SegmentDir {
    pub(crate) fn new(path: PathBuf) -> SegmentDir {
        SegmentDir { path, ahead: RefCell::default() }
    }

    fn open(&self, segment: SegmentId) -> io::Result<File> {
        open(&self.path, segment)
    }

    /// Begins to read a segment, if it is there.
    fn read_ahead(&self, segment: SegmentId, len: usize) {
        let Ok(file) = self.open(segment) else { return };
        let reader = thread::Builder::new().spawn(move || direct::read(&file, 0, len));
        let ahead = reader.map(|reader| SegmentReadAhead { len, reader });
        self.ahead.borrow_mut().extend(ahead.into_iter().map(|ahead| (segment, ahead)));
    }
}

impl Medium for SegmentDir {
    fn settle(&self) -> Result<(), DiskFault> {
        for (segment, _) in self.segments()? {
            let file = File::open(self.path.join(segment.file_name())).map_err(fault)?;
            file.sync_all().map_err(fault)?;
        }
        sync_dir(&self.path).map_err(fault)
    }

    fn segments(&self) -> Result<Vec<(SegmentId, u64)>, DiskFault> {
        let mut found = Vec::new();
        for entry in std::fs::read_dir(&self.path).map_err(fault)? {
            let entry = entry.map_err(fault)?;
            let name = entry.file_name();
            let Some(segment) = name.to_str().and_then(SegmentId::from_file_name) else {
                continue;
            };
            found.push((segment, entry.metadata().map_err(fault)?.len()));
        }
        Ok(found)
    }

    fn read(&self, segment: SegmentId, offset: u64, len: usize) -> Result<Bytes, DiskFault> {
        let ahead = self.ahead.borrow_mut().remove(&segment);
        let read = match ahead.filter(|ahead| offset == 0 && len <= ahead.len) {
            Some(ahead) => ahead.reader.join().expect("a read does not panic"),
            None => self.open(segment).and_then(|file| direct::read(&file, offset, len)),
        };
        if offset == 0 && len >= READ_AHEAD_BYTES {
            self.read_ahead(
                SegmentId { sequence: segment.sequence.saturating_add(1), ..segment },
                len,
            );
        }
        let mut bytes = read.map_err(fault)?;
        bytes.truncate(len);
        Ok(Bytes::from_owner(bytes))
    }
}

fn open(dir: &Path, segment: SegmentId) -> io::Result<File> {
    direct::open(OpenOptions::new().read(true), 0, &dir.join(segment.file_name()))
}

/// Reads a span of a segment in the folder `dir`.
pub(super) fn read_span(dir: &Path, span: LogSpan) -> Result<Bytes, DiskFault> {
    let len = usize::try_from(span.len).expect("a segment fits memory");
    let read = open(dir, span.segment).and_then(|file| direct::read(&file, span.offset, len));
    read.map(Bytes::from_owner).map_err(fault)
}

/// Makes a directory's entries durable.
pub(crate) fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// What an operation's failure means to the log.
pub(crate) fn fault(error: io::Error) -> DiskFault {
    errno_fault(error.raw_os_error().unwrap_or(libc::EIO))
}

/// The same from an error number.
pub(in crate::runtime) fn errno_fault(errno: i32) -> DiskFault {
    match errno {
        // A limit on the length of files is one more bound of what may be kept.
        libc::ENOSPC | libc::EDQUOT | libc::EFBIG => DiskFault::NoSpace,
        other => DiskFault::Os(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::prng::Prng;

    #[test]
    fn what_was_read_ahead_is_what_stands_there() {
        let scratch = tempfile::tempdir().expect("a folder");
        let path = scratch.path().to_owned();
        let id = |sequence| SegmentId { lane: 0, sequence };
        // The last one is shorter.
        let lens = [3 * READ_AHEAD_BYTES, 3 * READ_AHEAD_BYTES, READ_AHEAD_BYTES];
        for (sequence, len) in (1..).zip(lens) {
            let bytes = vec![sequence as u8; len];
            std::fs::write(path.join(id(sequence).file_name()), bytes).expect("a file");
        }
        let dir = SegmentDir::new(path.clone());
        let mut prng = Prng::new(5);
        let mut were_ahead = 0;
        for _ in 0..100 {
            let (at, offset) = (prng.below(3), prng.below(2) as usize * READ_AHEAD_BYTES);
            let len = (prng.below(3) as usize + 1) * READ_AHEAD_BYTES;
            let segment = id(at + 1);
            were_ahead += usize::from(dir.ahead.borrow().contains_key(&segment) && offset == 0);
            let read = dir.read(segment, offset as u64, len).expect("a good disk");
            assert!(read.iter().all(|byte| u64::from(*byte) == at + 1), "of another segment");
            assert_eq!(read.len(), len.min(lens[at as usize] - offset), "{segment} from {offset}");
        }
        assert!(were_ahead > 10, "{were_ahead} reads were there already");
    }
}
