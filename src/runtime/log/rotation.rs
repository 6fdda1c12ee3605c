//! A log file that is replaced by a new one when it has reached its size. The old one gets the time
//! in its name, as with etcd: `server-2026-01-02T03-04-05.006.log`.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;

use super::put_time;
use crate::config::LogRotation;

/// Bytes of `2026-01-02T03-04-05.006`.
const STAMP_BYTES: usize = 23;

#[derive(Debug)]
pub(super) struct RotatingFile {
    names: BackupNames,
    rules: LogRotation,
    file: File,
    bytes: u64,
}

/// The path of a log file, from which those of its old files follow.
#[derive(Clone, Debug)]
struct BackupNames(PathBuf);

impl RotatingFile {
    pub(super) fn open(path: &Path, rules: LogRotation) -> io::Result<RotatingFile> {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let file = append_to(path)?;
        let bytes = file.metadata()?.len();
        Ok(RotatingFile { names: BackupNames(path.to_owned()), rules, file, bytes })
    }

    /// If the file cannot be replaced, the line goes to the old one.
    pub(super) fn write(&mut self, line: &[u8], now: Duration) -> io::Result<()> {
        let is_full = self.bytes + line.len() as u64 > self.rules.bytes_max();
        if is_full && self.rotate(now).is_ok() {
            let (names, rules) = (self.names.clone(), self.rules);
            let _ = thread::Builder::new().spawn(move || names.tidy(rules, now));
        }
        self.bytes += line.len() as u64;
        self.file.write_all(line)
    }

    fn rotate(&mut self, now: Duration) -> io::Result<()> {
        match fs::rename(&self.names.0, self.names.at(now)) {
            Err(why) if why.kind() != io::ErrorKind::NotFound => return Err(why),
            _ => (self.file, self.bytes) = (append_to(&self.names.0)?, 0),
        }
        Ok(())
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

fn stamp(at: Duration) -> String {
    let mut text = String::new();
    put_time(&mut text, at);
    text[..STAMP_BYTES].replace(':', "-")
}

impl BackupNames {
    /// What stands before the time and after it.
    fn parts(&self) -> (String, String) {
        let stem = self.0.file_stem().unwrap_or_default().to_string_lossy();
        let ending = self.0.extension().map(|ending| format!(".{}", ending.display()));
        (format!("{stem}-"), ending.unwrap_or_default())
    }

    fn at(&self, time: Duration) -> PathBuf {
        let (head, ending) = self.parts();
        self.0.with_file_name(format!("{head}{}{ending}", stamp(time)))
    }

    /// The old files with their times, the newest first.
    fn list(&self) -> io::Result<Vec<(String, PathBuf)>> {
        let ((head, ending), form) = (self.parts(), stamp(Duration::ZERO));
        let fits = |(a, b): (u8, u8)| a == b || a.is_ascii_digit() && b.is_ascii_digit();
        let folder = std::path::absolute(&self.0)?.with_file_name("");
        let found = fs::read_dir(folder)?.flatten().filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let time = name.trim_end_matches(".gz").strip_prefix(&head)?.strip_suffix(&ending)?;
            let is_time = time.len() == STAMP_BYTES && time.bytes().zip(form.bytes()).all(fits);
            is_time.then(|| (time.to_owned(), entry.path()))
        });
        let mut found: Vec<_> = found.collect();
        found.sort_unstable_by(|a, b| b.cmp(a));
        Ok(found)
    }

    /// Removes the old files that are too many or too old, and compresses the others.
    fn tidy(&self, rules: LogRotation, now: Duration) -> io::Result<()> {
        static TURN: Mutex<()> = Mutex::new(());
        let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let oldest = stamp(now.saturating_sub(Duration::from_secs(86_400) * rules.maxage));
        for (newer, (time, path)) in (0..).zip(self.list()?) {
            let is_surplus = rules.maxbackups > 0 && newer >= rules.maxbackups;
            if is_surplus || rules.maxage > 0 && time < oldest {
                fs::remove_file(path)?;
            } else if rules.compress && path.extension().is_none_or(|ending| ending != "gz") {
                compress(&path)?;
            }
        }
        Ok(())
    }
}

fn compress(path: &Path) -> io::Result<()> {
    let file = append_to(&path.with_added_extension("gz"))?;
    file.set_len(0)?;
    let mut packed = GzEncoder::new(file, Compression::default());
    io::copy(&mut File::open(path)?, &mut packed)?;
    packed.finish()?.sync_all()?;
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn a_full_file_is_replaced_and_old_ones_go_by_number_and_age() {
        let scratch = tempfile::tempdir().expect("a folder");
        let folder = scratch.path().join("logs");
        let day = |number: u64| Duration::from_secs(86_400 * number);
        let keep = LogRotation { maxsize: 1, ..LogRotation::default() };
        let mut file = RotatingFile::open(&folder.join("server.log"), keep).expect("a file");
        fs::write(folder.join("server-other.log"), "").expect("a file of someone else");
        for number in 0..5 {
            file.write(&[number as u8; 600_000], day(number)).expect("a line");
        }
        let names = |rules| {
            file.names.tidy(rules, day(5)).expect("a folder");
            let all = file.names.list().expect("a folder").into_iter();
            all.map(|(_, path)| path.strip_prefix(&folder).unwrap().to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(names(keep).len(), 4);
        assert_eq!(names(LogRotation { maxbackups: 3, ..keep }).len(), 3);
        let newest = "server-1970-01-05T00-00-00.000.log.gz";
        assert_eq!(names(LogRotation { maxage: 1, compress: true, ..keep }), [Path::new(newest)]);
        let (packed, mut bytes) = (File::open(folder.join(newest)).expect("a file"), Vec::new());
        flate2::read::GzDecoder::new(packed).read_to_end(&mut bytes).expect("gzip");
        assert!(bytes == [3; 600_000] && folder.join("server-other.log").exists());
        assert!(fs::read(folder.join("server.log")).expect("a file") == [4; 600_000]);
    }
}
