//! An archive in a directory.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::ops::ControlFlow::{self, Break, Continue};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use crate::backup::{Archive, ArchiveError, ArchiveFault, NameVisit, Object};
use crate::runtime::clock::Clock;
use crate::runtime::storage::file::TempFile;
use crate::runtime::storage::segments::sync_dir;

/// Folders between the root and an object. Deeper ones are not ours.
const DEPTH: usize = 2;
/// A network file system answers each request late.
const REQUESTS_AT_ONCE: usize = 4;
const COPY_BYTES: usize = 1 << 20;
/// A `.part` that no runner has written for so long was left by a crash.
const ABANDONED_S: i64 = 3_600;

pub(super) struct DirectoryArchive {
    root: PathBuf,
    is_written: bool,
}

impl DirectoryArchive {
    pub(super) fn open(place: &str, is_written: bool) -> Result<DirectoryArchive, String> {
        let failed = |why| format!("cannot use the archive {place}: {why}; check --archive");
        let root = std::path::absolute(place).map_err(failed)?;
        if is_written {
            DirBuilder::new().recursive(true).mode(0o700).create(&root).map_err(failed)?;
            root.parent().map_or(Ok(()), sync_dir).map_err(failed)?;
        }
        fs::read_dir(&root).map_err(failed)?;
        Ok(DirectoryArchive { root, is_written })
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    fn remove_if_abandoned(&self, name: &str, found: &fs::Metadata) {
        let now_s = (Clock::unix_ms() / 1_000).cast_signed();
        let is_ours = name.strip_suffix(".part").and_then(|it| Object::parse(it, 0)).is_some();
        if self.is_written && is_ours && found.mtime() < now_s - ABANDONED_S {
            // It does no harm if it stays.
            let _ = fs::remove_file(self.root.join(name));
        }
    }

    /// The names in a folder, sorted. Those of folders end in a slash.
    fn names_in(&self, folder: &str) -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(self.root.join(folder)) {
            // Retention has just removed it, or it is the filesystem's own.
            Err(why) if !folder.is_empty() && why.kind() == io::ErrorKind::NotFound => {
                return Ok(Vec::new());
            }
            Err(_) if folder == "lost+found/" => return Ok(Vec::new()),
            entries => entries?,
        };
        let name_of = |entry: io::Result<fs::DirEntry>| {
            let (entry, is_within) = (entry?, folder.matches('/').count() < DEPTH);
            let slash = if is_within && entry.path().is_dir() { "/" } else { "" };
            Ok(format!("{folder}{}{slash}", entry.file_name().to_string_lossy()))
        };
        let mut names = entries.map(name_of).collect::<io::Result<Vec<_>>>()?;
        names.sort_unstable();
        Ok(names)
    }

    fn walk(
        &self,
        folder: &str,
        after: &str,
        found: &mut NameVisit<'_>,
    ) -> Result<ControlFlow<()>, String> {
        let failed =
            |why: io::Error| format!("cannot list {}: {why}", self.root.join(folder).display());
        for name in self.names_in(folder).map_err(failed)? {
            let (path, is_folder) = (self.root.join(&name), name.ends_with('/'));
            let flow = if name.as_str() <= after && !(is_folder && after.starts_with(&name)) {
                Continue(())
            } else if is_folder {
                self.walk(&name, after, found)?
            } else {
                // A link that leads nowhere counts as a file.
                match fs::metadata(&path).or_else(|_| fs::symlink_metadata(&path)) {
                    Ok(it) if name.strip_suffix(".part").is_some() => {
                        self.remove_if_abandoned(&name, &it);
                        Continue(())
                    }
                    Ok(it) => found(&name, it.len()),
                    Err(why) if why.kind() == io::ErrorKind::NotFound => Continue(()),
                    Err(why) => return Err(failed(why)),
                }
            };
            if flow.is_break() {
                return Ok(Break(()));
            }
        }
        Ok(Continue(()))
    }

    /// Makes the folders of an object. The root stays missing: its disk may not be mounted.
    fn make_folder(&self, folder: &Path) -> io::Result<()> {
        let Some(parent) = folder.parent().filter(|_| folder != self.root && !folder.exists())
        else {
            return Ok(());
        };
        self.make_folder(parent)?;
        match DirBuilder::new().mode(0o700).create(folder) {
            Err(why) if why.kind() != io::ErrorKind::AlreadyExists => Err(why),
            _ => sync_dir(parent),
        }
    }
}

impl Archive for DirectoryArchive {
    fn put(&self, name: &str, bytes: &mut dyn Read, _: u64) -> Result<(), ArchiveError> {
        let path = self.root.join(name);
        let failed = |why: io::Error| format!("cannot write {}: {why}", path.display());
        path.parent().map_or(Ok(()), |folder| self.make_folder(folder)).map_err(failed)?;
        let (mut file, mut buffer) =
            (TempFile::create(&path.to_string_lossy())?, vec![0; COPY_BYTES]);
        loop {
            match bytes.read(&mut buffer).map_err(failed)? {
                0 => return Ok(file.finish()?),
                len => file.write(&buffer[..len])?,
            }
        }
    }

    fn get(&self, name: &str, span: Range<u64>) -> Result<Vec<u8>, ArchiveError> {
        let mut bytes = vec![0; (span.end - span.start) as usize];
        let read = File::open(self.root.join(name))
            .and_then(|it| it.read_exact_at(&mut bytes, span.start));
        read.map(|()| bytes).map_err(|why| {
            let is_unreadable = why.raw_os_error() == Some(nix::errno::Errno::EIO as i32);
            let fault = match why.kind() {
                io::ErrorKind::NotFound => ArchiveFault::Missing,
                kind if kind == io::ErrorKind::UnexpectedEof || is_unreadable => {
                    ArchiveFault::Damaged
                }
                _ => ArchiveFault::Unavailable,
            };
            fault.because(format_args!("it cannot be read: {why}"))
        })
    }

    fn list(&self, after: &str, found: &mut NameVisit<'_>) -> Result<(), ArchiveError> {
        Ok(self.walk("", after, found).map(drop)?)
    }

    fn width(&self) -> usize {
        REQUESTS_AT_ONCE
    }

    fn delete(&self, name: &str) -> Result<(), ArchiveError> {
        let path = self.root.join(name);
        match fs::remove_file(&path) {
            Err(why) if why.kind() != io::ErrorKind::NotFound => {
                return Err(format!("cannot delete {}: {why}", path.display()).into());
            }
            _ => {}
        }
        // Only empty folders go.
        path.ancestors()
            .skip(1)
            .take(name.matches('/').count())
            .for_each(|folder| drop(fs::remove_dir(folder)));
        Ok(())
    }
}
