//! An archive in a directory.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

use crate::backup::{Archive, Object};
use crate::runtime::storage::file::TempFile;
use crate::runtime::storage::segments::sync_dir;

/// Folders between the root and an object. Deeper ones are not ours.
const DEPTH: usize = 2;
const COPY_BYTES: usize = 1 << 20;
/// A `.part` that no runner has written for so long was left by a crash.
const ABANDONED_S: i64 = 3_600;

pub(super) struct DirectoryArchive(PathBuf);

impl DirectoryArchive {
    pub(super) fn open(place: &str, is_written: bool) -> Result<DirectoryArchive, String> {
        let failed = |why| format!("cannot use the archive {place}: {why}; check --archive");
        let root = std::path::absolute(place).map_err(failed)?;
        if is_written {
            DirBuilder::new().recursive(true).mode(0o700).create(&root).map_err(failed)?;
            root.parent().map_or(Ok(()), sync_dir).map_err(failed)?;
        }
        fs::read_dir(&root).map_err(failed)?;
        let directory = DirectoryArchive(root);
        if is_written {
            directory.remove_abandoned()?;
        }
        Ok(directory)
    }

    fn remove_abandoned(&self) -> Result<(), String> {
        use std::os::unix::fs::MetadataExt;
        let now_s = (crate::runtime::clock::Clock::unix_ms() / 1_000).cast_signed();
        self.walk("", &mut |name, found| {
            let is_ours = name.strip_suffix(".part").and_then(|it| Object::parse(it, 0)).is_some();
            if is_ours && found.mtime() < now_s - ABANDONED_S {
                // It does no harm if it stays.
                let _ = fs::remove_file(self.0.join(name));
            }
        })
    }

    fn walk(&self, folder: &str, found: &mut dyn FnMut(&str, &fs::Metadata)) -> Result<(), String> {
        let path = self.0.join(folder);
        let failed = |why: io::Error| format!("cannot list {}: {why}", path.display());
        let entries = match fs::read_dir(&path) {
            // Retention has just removed it, or it is the filesystem's own.
            Err(why) if !folder.is_empty() && why.kind() == io::ErrorKind::NotFound => {
                return Ok(());
            }
            Err(_) if folder == "lost+found/" => return Ok(()),
            entries => entries.map_err(failed)?,
        };
        for entry in entries {
            let entry = entry.map_err(failed)?;
            let name = format!("{folder}{}", entry.file_name().to_string_lossy());
            // A link that leads nowhere counts as a file.
            match fs::metadata(entry.path()).or_else(|_| entry.metadata()) {
                Ok(it) if it.is_dir() && name.matches('/').count() < DEPTH => {
                    self.walk(&(name + "/"), found)?
                }
                Ok(it) => found(&name, &it),
                Err(why) if why.kind() == io::ErrorKind::NotFound => {}
                Err(why) => return Err(failed(why)),
            }
        }
        Ok(())
    }

    /// Makes the folders of an object. The root stays missing: its disk may not be mounted.
    fn make_folder(&self, folder: &Path) -> io::Result<()> {
        let Some(parent) = folder.parent().filter(|_| folder != self.0 && !folder.exists()) else {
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
    fn put(&self, name: &str, bytes: &mut dyn Read, _: u64) -> Result<(), String> {
        let path = self.0.join(name);
        let failed = |why: io::Error| format!("cannot write {}: {why}", path.display());
        path.parent().map_or(Ok(()), |folder| self.make_folder(folder)).map_err(failed)?;
        let (mut file, mut buffer) =
            (TempFile::create(&path.to_string_lossy())?, vec![0; COPY_BYTES]);
        loop {
            match bytes.read(&mut buffer).map_err(failed)? {
                0 => return file.finish(),
                len => file.write(&buffer[..len])?,
            }
        }
    }

    fn get(&self, name: &str, span: Range<u64>) -> Result<Vec<u8>, String> {
        let mut bytes = vec![0; (span.end - span.start) as usize];
        let read =
            File::open(self.0.join(name)).and_then(|it| it.read_exact_at(&mut bytes, span.start));
        read.map(|()| bytes).map_err(|why| format!("it cannot be read: {why}"))
    }

    fn list(&self, found: &mut dyn FnMut(&str, u64)) -> Result<(), String> {
        self.walk("", &mut |name, metadata| {
            if name.strip_suffix(".part").is_none() {
                found(name, metadata.len());
            }
        })
    }

    fn delete(&self, name: &str) -> Result<(), String> {
        let path = self.0.join(name);
        match fs::remove_file(&path) {
            Err(why) if why.kind() != io::ErrorKind::NotFound => {
                return Err(format!("cannot delete {}: {why}", path.display()));
            }
            _ => {}
        }
        // Only empty folders go.
        path.ancestors().skip(1).take(DEPTH).for_each(|folder| drop(fs::remove_dir(folder)));
        Ok(())
    }
}
