//! Files that a command reads and writes for its user, and those that are done with.

use std::fs::{self, File, FileType};
use std::io::{self, Read};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use crate::base::limits::{PAGE_TRIM_REST_MS, PAGE_TRIM_UNITS};
use crate::runtime::storage::direct_writer::DirectWriter;
use crate::shard::pages::UNIT_BYTES;

/// Longest file that is read; a long run with many series has some megabytes.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// Reads a whole file of text.
///
/// # Errors
/// A sentence.
pub fn read(path: &str) -> Result<String, String> {
    let failed = |error: io::Error| format!("cannot read {path}: {error}");
    let mut text = String::new();
    let file = File::open(path).map_err(failed)?;
    let length = file.take(FILE_BYTES_MAX).read_to_string(&mut text).map_err(failed)?;
    if length as u64 == FILE_BYTES_MAX {
        return Err(format!("cannot read {path}: it has {FILE_BYTES_MAX} bytes or more"));
    }
    Ok(text)
}

/// Writes a whole file, in place of what was there.
///
/// # Errors
/// A sentence.
pub fn write(path: &str, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|error| format!("cannot write {path}: {error}"))
}

/// Whether a file can be written there.
///
/// # Errors
/// A sentence.
pub fn check_writable(path: &str) -> Result<(), String> {
    // To open a pipe waits for its reader, and to close it ends that.
    if fs::metadata(path).is_ok_and(|found| found.file_type().is_fifo()) {
        return Ok(());
    }
    let is_new = fs::symlink_metadata(path).is_err();
    let opened = fs::OpenOptions::new().append(true).create(true).open(path);
    // A run without a result leaves no empty file.
    let checked = opened.and_then(|_| if is_new { fs::remove_file(path) } else { Ok(()) });
    checked.map_err(|error| format!("cannot write {path}: {error}"))
}

/// Closes a file that has no name any more, on a thread of its own, since it takes its time. If
/// that fails the file goes at once.
pub(crate) fn let_go(file: File) {
    let _ = thread::Builder::new().spawn(move || empty(&file));
}

/// Empties a file piece by piece, and one file after the other. A filesystem may tell the disk what
/// is free, and a disk that hears of much at once stands still for every thread that writes to it.
fn empty(file: &File) -> io::Result<()> {
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let mut len = file.metadata()?.len();
    while len > 0 {
        len = len.saturating_sub(u64::from(PAGE_TRIM_UNITS) * UNIT_BYTES);
        file.set_len(len)?;
        file.sync_data()?;
        thread::sleep(Duration::from_millis(PAGE_TRIM_REST_MS));
    }
    Ok(())
}

/// A file that gets its name once it is whole and durable. Until then it has `.part` after it, and
/// goes if it is dropped. It replaces plain files only: root could replace a device.
#[derive(Debug)]
pub struct TempFile {
    file: File,
    path: String,
    has_name: bool,
    writer: DirectWriter,
}

impl TempFile {
    /// Begins a file that only its owner may read.
    ///
    /// # Errors
    /// A sentence.
    pub fn create(path: &str) -> Result<TempFile, String> {
        let part = part(path);
        refuse_special(path)?;
        refuse_special(&part)?;
        let mut options = fs::OpenOptions::new();
        // Without truncation: another command may be writing it.
        options.write(true).create(true).truncate(false).mode(0o600);
        let file = options.custom_flags(libc::O_NOFOLLOW).open(&part);
        let failed = |error: io::Error| format!("could not open {part} ({error})");
        let file = file.map_err(failed)?;
        if file.try_lock().is_err() || !is_at(&file, &part) {
            return Err(format!("another command is writing {path}: wait for it, or name another"));
        }
        file.set_len(0).map_err(failed)?;
        let writer = DirectWriter::new(&file);
        Ok(TempFile { file, path: path.to_owned(), has_name: false, writer })
    }

    /// Writes the next bytes.
    ///
    /// # Errors
    /// A sentence.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.writer.write(&self.file, bytes).map_err(|error| self.failed(&error))
    }

    /// Makes the file durable and gives it its name.
    ///
    /// # Errors
    /// A sentence.
    pub fn finish(mut self) -> Result<(), String> {
        let folder = Path::new(&self.path).parent().filter(|path| !path.as_os_str().is_empty());
        let done = self.writer.finish(&self.file).and_then(|()| {
            self.file.sync_all()?;
            fs::rename(part(&self.path), &self.path)?;
            self.has_name = true;
            File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
        });
        done.map_err(|error| self.failed(&error))
    }

    fn failed(&self, error: &io::Error) -> String {
        format!("cannot write {}: {error}", self.path)
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        // Once it has its name, what has the other one belongs to another command.
        if !self.has_name {
            let _ = fs::remove_file(part(&self.path));
        }
    }
}

fn part(path: &str) -> String {
    format!("{path}.part")
}

/// Whether the file is still the one of this name.
fn is_at(file: &File, path: &str) -> bool {
    let place = |found: fs::Metadata| (found.dev(), found.ino());
    let (own, there) = (file.metadata().map(place), fs::symlink_metadata(path).map(place));
    own.is_ok_and(|own| there.is_ok_and(|there| there == own))
}

/// Refuses a path at which there is something else than a plain file.
fn refuse_special(path: &str) -> Result<(), String> {
    let is = |is_kind: fn(&FileType) -> bool| {
        fs::symlink_metadata(path).is_ok_and(|found| is_kind(&found.file_type()))
    };
    let what = match () {
        () if is(FileType::is_dir) => "a directory: name a file in it",
        () if is(FileType::is_symlink) => "a link: name the file that it leads to",
        () if is(|kind| !kind.is_file()) => "a device, pipe or socket: name a plain file",
        () => return Ok(()),
    };
    Err(format!("cannot write {path}: it is {what}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::storage::write_back::tests::{BYTES, assert_written_back};

    #[test]
    fn a_draft_goes_to_the_disk_as_it_grows() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("draft").display().to_string();
        let mut draft = TempFile::create(&path).expect("a draft");
        vec![7; BYTES + 1].chunks(100_000).try_for_each(|piece| draft.write(piece)).expect("room");
        assert_written_back(&draft.file);
    }

    #[test]
    fn what_cannot_be_written_is_said() {
        let scratch = tempfile::tempdir().expect("a folder");
        let folder = scratch.path().to_owned();
        let path = folder.join("result").display().to_string();
        assert_eq!(check_writable(&path), Ok(()));
        assert!(fs::metadata(&path).is_err(), "the check leaves a file");
        write(&path, "text").expect("a file");
        check_writable(&path).expect("a file");
        assert_eq!(read(&path), Ok("text".to_owned()));
        fs::write(&path, b"\xff").expect("a file");
        let error = read(&path).expect_err("no text");
        assert!(error.starts_with(&format!("cannot read {path}: ")), "{error}");
        let mut draft = TempFile::create(&path).expect("a draft");
        draft.write(b"whole").expect("written");
        assert_eq!(fs::read(&path).expect("the old file"), b"\xff");
        draft.finish().expect("finished");
        assert_eq!(read(&path), Ok("whole".to_owned()));
        drop(TempFile::create(&path).expect("a draft"));
        assert_eq!(fs::read_dir(&folder).expect("a folder").count(), 1, "no draft is left");
        let (first, mut second) = (TempFile::create(&path), TempFile::create(&path));
        let why = second.as_ref().expect_err("it is being written");
        assert!(why.starts_with(&format!("another command is writing {path}")), "{why}");
        drop(first);
        second = TempFile::create(&path);
        drop(second.expect("its turn"));
        let below = format!("{path}/below");
        let error = write(&below, "").expect_err("a file is no folder");
        assert!(error.starts_with(&format!("cannot write {below}: ")), "{error}");
        assert!(check_writable(&below).is_err());
        fs::write(&path, vec![1; 5 << 20]).expect("a long file");
        empty(&File::options().write(true).open(&path).expect("a file")).expect("emptied");
        assert_eq!(fs::metadata(&path).expect("a file").len(), 0);
    }

    #[test]
    fn only_plain_files_are_replaced() {
        let scratch = tempfile::tempdir().expect("a folder");
        let folder = scratch.path().to_owned();
        let at = |name: &str| folder.join(name).display().to_string();
        nix::unistd::mkfifo(at("pipe").as_str(), nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
        assert_eq!(check_writable(&at("pipe")), Ok(()), "without a reader");
        fs::create_dir(at("folder")).expect("a folder");
        fs::write(at("target"), "kept").expect("a file");
        std::os::unix::fs::symlink(at("target"), at("link")).expect("a link");
        std::os::unix::fs::symlink(at("target"), at("new.part")).expect("a link");
        let cases = [
            ("pipe", "pipe", "a device, pipe or socket: name a plain file"),
            ("folder", "folder", "a directory: name a file in it"),
            ("link", "link", "a link: name the file that it leads to"),
            ("new", "new.part", "a link: name the file that it leads to"),
        ];
        for (name, named, expect) in cases {
            let why = TempFile::create(&at(name)).expect_err(name);
            assert_eq!(why, format!("cannot write {}: it is {expect}", at(named)));
        }
        assert_eq!(read(&at("target")), Ok("kept".to_owned()));
        assert!(fs::symlink_metadata(at("link")).expect("a link").is_symlink());
    }
}
