//! Reads the log of an etcd that runs. etcd deletes old files, so the unread ones are held open.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::offline::import::{EtcdLog, LogFileState};
use crate::offline::shell::etcd_files::files_of;
use crate::offline::shell::import::Bytes;

/// Bytes that are read before they are translated.
const READ_BYTES: u64 = 4 << 20;
/// Bytes at the start of a file that hold the IDs of member and cluster.
const HEAD_BYTES: u64 = 4 << 10;

/// The files that are not read to their end.
pub(super) struct LogFiles {
    folder: PathBuf,
    open: Mutex<BTreeMap<String, Arc<Bytes>>>,
}

/// A reader of those files.
pub(super) struct LogReader {
    pub(super) log: EtcdLog,
    /// The offset in the first file.
    at: u64,
}

impl LogFiles {
    pub(super) fn open(folder: PathBuf) -> Result<LogFiles, String> {
        let files = LogFiles { folder, open: Mutex::default() };
        files.open_new()?;
        if files.lock().is_empty() {
            return Err(format!("{} holds no log: check --wal-dir", files.folder.display()));
        }
        Ok(files)
    }

    /// Opens the files that etcd has begun since the last call.
    pub(super) fn open_new(&self) -> Result<(), String> {
        let mut open = self.lock();
        let newest = open.keys().next_back().cloned().unwrap_or_default();
        for (name, path) in files_of(&[&self.folder], ".wal")? {
            match (name > newest).then(|| std::fs::File::open(&path)) {
                Some(Ok(file)) => drop(open.insert(name, Arc::new(Bytes(file)))),
                Some(Err(why)) if why.kind() != io::ErrorKind::NotFound => {
                    return Err(format!("cannot open {}: {why}", path.display()));
                }
                // The reader notices a file that was deleted too early.
                _ => {}
            }
        }
        Ok(())
    }

    /// A log that has only the IDs of member and cluster.
    pub(super) fn head(&self) -> Result<EtcdLog, String> {
        let mut reader = LogReader { log: EtcdLog::new(u64::MAX), at: 0 };
        let (name, file) = self.first();
        self.read_file(&mut reader, (&name, &file), LogFileState::Growing, HEAD_BYTES)?;
        Ok(reader.log)
    }

    /// A reader of the entries that an empty `log` asks for.
    pub(super) fn reader(&self, log: EtcdLog) -> Result<LogReader, String> {
        self.open_new()?;
        let mut open = self.lock();
        let unneeded = log.unneeded(&open.keys().map(String::as_str).collect::<Vec<_>>())?;
        (0..unneeded).for_each(|_| drop(open.pop_first()));
        Ok(LogReader { log, at: 0 })
    }

    /// Reads on. `last` is the state of the newest file. False if there was nothing new.
    pub(super) fn read(&self, reader: &mut LogReader, last: LogFileState) -> Result<bool, String> {
        // etcd ends a file before it begins the next one.
        let is_complete = self.lock().len() > 1;
        let state = if is_complete { LogFileState::Complete } else { last };
        let ((name, file), before) = (self.first(), reader.at);
        self.read_file(reader, (&name, &file), state, READ_BYTES)?;
        if reader.at > before {
            return Ok(true);
        }
        if is_complete {
            self.lock().pop_first();
            reader.at = 0;
            return Ok(true);
        }
        self.open_new()?;
        Ok(self.lock().len() > 1)
    }

    fn read_file(
        &self,
        reader: &mut LogReader,
        (name, file): (&str, &Bytes),
        state: LogFileState,
        bytes_max: u64,
    ) -> Result<(), String> {
        let failed = |why: String| format!("{}: {why}", self.folder.join(name).display());
        let len = file.0.metadata().map_err(|why| failed(why.to_string()))?.len();
        let span = reader.at..reader.at + bytes_max;
        reader.at = reader.log.read_on((file, len), span, state).map_err(failed)?;
        Ok(())
    }

    fn first(&self) -> (String, Arc<Bytes>) {
        let open = self.lock();
        let (name, file) = open.first_key_value().expect("the newest file stays");
        (name.clone(), Arc::clone(file))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Bytes>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
