//! The data directory: its layout, the identity of the member, and the lock against a second
//! process.
//!
//! Invariants:
//! - A directory on which an etcd has served is left unchanged, and an etcd refuses ours.
//! - The identity file is written last: if it exists, everything else does.
//! - Created files and their names are durable before anything relies on them.
//!
//! Must not: read or write the log, or a page file that it did not create.
//!
//! Tests: datadir/tests.rs, datadir/staging/tests.rs.
//!
//! ```text
//! <data-dir>/member/wal/        empty; process supervisors look for it
//! <data-dir>/member/snap/db     not a bolt file, so that a real etcd refuses to start here
//! <data-dir>/member/ringbolt/   the store; `ringbolt` is a link to it, see layout.rs
//! <data-dir>/member/etcd-before/  etcd's files after a takeover, see migrate/shell/fence.rs
//! <data-dir>/member/ringbolt.move/  exists during a move, see migrate/shell/folder.rs
//! <data-dir>/ringbolt/identity  IDs of cluster and member, number of shards
//! <data-dir>/ringbolt/lineage   where the history began: bootstrapped, restored or forced
//! <data-dir>/ringbolt/lock      locked while a process runs; holds its process ID for operators
//! <data-dir>/ringbolt/unsealed  exists during a restore: no server starts
//! <data-dir>/ringbolt/imported  the store is that of one member of a larger etcd cluster
//! <data-dir>/ringbolt/digests   what a takeover has imported
//! <data-dir>/ringbolt/used      exists once the member has served
//! <data-dir>/ringbolt/wal/      segments of the log; a link to the folder of --wal-dir, if given
//! <data-dir>/ringbolt/shards/   one page file per shard, created with space for its superblocks
//! <data-dir>/ringbolt/reshard-* page files of a change of the number of shards
//! <data-dir>/ringbolt/behind    exists while the member's pages are known to be damaged
//! <data-dir>/ringbolt/lost      exists while the member may have forgotten what it acknowledged
//! <data-dir>/ringbolt/peers     the members; `repairs`: when the member was repaired
//! <data-dir>/ringbolt/log-digests  with which members compare their logs
//! <data-dir>/ringbolt/suspect   a quorum has contradicted the member; `rejoined`: when it gave way
//! <data-dir>/ringbolt/scrubbed  when all pages were last checked
//! <data-dir>/ringbolt/copy-*    page files on their way from another member
//! <data-dir>/ringbolt/switch    names a finished copy, while the member restarts to take it
//! <data-dir>/ringbolt/rejoin*   the next identity, while the member restarts to rejoin a cluster
//! <data-dir>/ringbolt/set-aside-*  what the member had before it rejoined; a --data-dir for tools
//! ```

mod advice;
mod aside;
mod copied;
mod filesystem;
mod identity;
mod layout;
mod lineage;
mod log_folder;
mod marks;
mod purge;
mod refusals;
mod rejoin;
mod staging;
mod takeover;
#[cfg(test)]
mod tests;

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

pub use advice::{name_data_dir, set_aside_command};
pub use aside::set_aside_folders;
pub use copied::{CopyFolder, discard_copy, mark_switch};
pub use identity::{Identity, NewMember};
pub(crate) use layout::STORE;
pub use lineage::{Inheritance, save_lineage};
pub use log_folder::{DataLocation, is_log_entry};
pub use marks::{mark_damaged, save_mark};
pub use purge::purge_warning;
pub use rejoin::mark_rejoin;
pub use staging::Staged;
pub use takeover::{BEFORE, BOLT, MOVE_FOLDER, NEW_FOLDER, end_move};

use crate::base::ShardId;
use crate::peers::Lineage;
use crate::shard::pages::{FileId, HEAD_BYTES};

/// Begins the name of a folder into which the operator has moved `member`.
pub const MEMBER_ASIDE: &str = "member.aside-";

/// Stands in our folder while a store from elsewhere is written to its page files.
const UNSEALED: &str = "unsealed";

/// Stands in our folder if the store was imported from one member of a larger cluster.
const IMPORTED: &str = "imported";

/// Earlier releases compare this text byte for byte, so it must not change.
const DECOY: &str = "This directory belongs to Ringbolt, not to etcd. The data is in the folder\n\
    \"ringbolt\" beside \"member\". This file is here so that an etcd that is started on this\n\
    directory stops instead of beginning an empty store. Do not remove it.\n";

/// Whether a server may run on a directory while a tool reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Servers {
    /// None does.
    KeptOut,
    /// One may, so what is read may be torn.
    Allowed,
}

/// An open data directory. The lock is held until it is dropped.
#[derive(Debug)]
pub struct DataDir {
    /// The directory.
    pub root: PathBuf,
    /// This member's identity.
    pub identity: Identity,
    /// Where its history began, once a server has [settled](DataDir::settle_lineage) that.
    pub lineage: Option<Lineage>,
    /// Whether it was made just now.
    pub is_new: bool,
    /// What a person should know about it.
    pub warnings: Vec<String>,
    _lock: File,
}

impl DataDir {
    /// Opens the directory at `root`, and makes it first if there is none. `new_member` is asked
    /// who this member has to be only in that case, and before anything is created.
    ///
    /// # Errors
    /// A sentence that names the directory and says why it is not opened.
    pub fn open<'a>(
        location: impl Into<DataLocation<'a>>,
        new_member: impl FnOnce() -> Result<NewMember, String>,
    ) -> Result<DataDir, String> {
        let places = Folders::new(location);
        let root = places.root;
        let mut warnings = Vec::new();
        places.refuse_foreign()?;
        let wanted = if places.identity_exists()? {
            None
        } else {
            places.refuse_half_lost()?;
            places.refuse_filled_log()?;
            Some(new_member()?)
        };
        places.make_outer(&mut warnings)?;
        let lock = places.lock()?;
        // Under the lock: another process may have made the directory in the meantime.
        let is_new = !places.identity_exists()?;
        let identity = match (wanted, is_new) {
            (Some(member), true) => {
                places.make_inner()?;
                places.make_page_files("ringbolt/shards", member.shards)?;
                let identity = Identity::new(member, random()?);
                places.write_atomically("ringbolt", "identity", identity.text().as_bytes())?;
                identity
            }
            _ => {
                places.settle_rejoin(&mut warnings)?;
                let identity = places.read_identity()?;
                places.settle_copy(&identity, &mut warnings)?;
                places.settle_reshard(identity.member.shards, &mut warnings)?;
                places.adopt_log_folder()?;
                places.refuse_lost_log()?;
                places.refuse_other_log()?;
                places.refuse_foreign_log(&identity)?;
                places.refuse_lost_pages(identity.member.shards)?;
                places.make_inner()?;
                identity
            }
        };
        places.note_strangers(&mut warnings);
        Ok(DataDir {
            root: root.to_owned(),
            identity,
            lineage: None,
            is_new,
            warnings,
            _lock: lock,
        })
    }

    /// Opens a directory and changes nothing in it. No server starts on it meanwhile.
    ///
    /// # Errors
    /// A sentence: it holds no store, or a server runs on it.
    pub fn open_to_read(root: &Path) -> Result<DataDir, String> {
        let dir = DataDir::open_unchanged(root, Servers::KeptOut)?;
        Folders::new(root).refuse_lost_log().map(|()| dir)
    }

    /// The same, even if the folder of the log is gone.
    ///
    /// # Errors
    /// The directory holds no store that can be read, or a server runs that is to be kept out.
    pub fn open_unchanged(root: &Path, servers: Servers) -> Result<DataDir, String> {
        let places = Folders::new(root);
        places.refuse_foreign()?;
        places.refuse_unsealed()?;
        if !places.identity_exists()? {
            return Err(format!(
                "{} holds no store: --data-dir names the server's",
                root.display()
            ));
        }
        let tail = "ringbolt/lock";
        let lock = File::open(places.at(tail)).map_err(|why| places.failed("open", tail, &why))?;
        if servers == Servers::KeptOut && lock.try_lock_shared().is_err() {
            return Err(format!(
                "a server runs on {}: stop it, or use `etcdctl snapshot save`",
                root.display()
            ));
        }
        let identity = places.read_identity()?;
        let unsettled = [format!("reshard-{}", identity.member.shards), "rejoin".to_owned()];
        if let Some(name) = unsettled.iter().find(|name| places.store().join(name).exists()) {
            return Err(format!(
                "{} holds \"{name}\" of a change that was interrupted: start the server once, \
                 which finishes it",
                root.display()
            ));
        }
        places.refuse_foreign_log(&identity)?;
        Ok(DataDir {
            root: root.to_owned(),
            identity,
            lineage: None,
            is_new: false,
            warnings: Vec::new(),
            _lock: lock,
        })
    }

    /// Whether a server runs on a directory, or a tool writes it.
    #[must_use]
    pub fn is_in_use(root: &Path) -> bool {
        File::open(Folders::new(root).at("ringbolt/lock"))
            .is_ok_and(|it| it.try_lock_shared().is_err())
    }

    /// The identity in a directory, if it has one that can be read. A server may run there.
    #[must_use]
    pub fn peek_identity(root: &Path) -> Option<Identity> {
        Folders::new(root).read_identity().ok()
    }

    /// Makes a directory for a store that comes from elsewhere. No member starts from it before
    /// [`DataDir::seal`].
    ///
    /// # Errors
    /// A sentence: there is something already, or it cannot be made.
    pub fn make_unsealed<'a>(
        location: impl Into<DataLocation<'a>>,
        member: NewMember,
    ) -> Result<DataDir, String> {
        let places = Folders::new(location);
        let root = places.root;
        places.refuse_foreign()?;
        places.refuse_unsealed()?;
        let refuse_filled = |folder: &str, known: &str| {
            if places.names(folder)?.iter().all(|name| name == known || places.is_link(name)) {
                return Ok(());
            }
            Err(format!(
                "{} is not empty, and nothing in it was touched: name a directory that is empty or \
                 not there yet",
                root.display()
            ))
        };
        refuse_filled("", "lost+found")?;
        places.refuse_filled_log()?;
        let mut warnings = Vec::new();
        places.make_outer(&mut warnings)?;
        let lock = places.lock()?;
        // Another process may have been faster.
        refuse_filled("ringbolt", "lock")?;
        let make = || {
            places.write_atomically("ringbolt", UNSEALED, b"")?;
            places.make_inner()?;
            places.make_page_files("ringbolt/shards", member.shards)?;
            random()
        };
        let random = match make() {
            Ok(random) => random,
            Err(why) => return Err(places.empty(why)),
        };
        let identity = Identity::new(member, random);
        Ok(DataDir {
            root: root.to_owned(),
            identity,
            lineage: None,
            is_new: true,
            warnings,
            _lock: lock,
        })
    }

    /// Makes it one that a member starts from: its page files are durable.
    ///
    /// # Errors
    /// A sentence. It is then sealed or it is not.
    pub fn seal(&self) -> Result<(), String> {
        let places = Folders::new(&self.root);
        places.write_atomically("ringbolt", "identity", self.identity.text().as_bytes())?;
        places.remove_file(&format!("ringbolt/{UNSEALED}"))
    }

    /// Notes that the store is that of one member of a larger cluster.
    ///
    /// # Errors
    /// A sentence.
    pub fn mark_imported(&self) -> Result<(), String> {
        Folders::new(&self.root).write_atomically("ringbolt", IMPORTED, b"")
    }

    /// Whether it is such a store, and has never served.
    #[must_use]
    pub fn is_fresh_import(&self) -> bool {
        self.scratch().join(IMPORTED).exists() && !self.is_used()
    }

    /// Empties a directory that was not sealed, and gives why, and what could not be removed.
    #[must_use]
    pub fn discard(self, why: String) -> String {
        Folders::new(&self.root).empty(why)
    }

    /// The folder of the log's segments.
    #[must_use]
    pub fn wal(&self) -> PathBuf {
        Folders::new(&self.root).at("ringbolt/wal")
    }

    /// The folder of the shards' page files.
    #[must_use]
    pub fn shards(&self) -> PathBuf {
        Folders::new(&self.root).at("ringbolt/shards")
    }

    /// Where scratch files may lie.
    #[must_use]
    pub fn scratch(&self) -> PathBuf {
        Folders::new(&self.root).store()
    }

    /// Whether the member has ever served from it: from then on an empty log is a lost one.
    #[must_use]
    pub fn is_used(&self) -> bool {
        is_used(&self.root)
    }
}

/// Whether a member has ever served from this directory, or has taken it over.
#[must_use]
pub fn is_used(root: &Path) -> bool {
    used_mark(root).exists()
}

fn used_mark(root: &Path) -> PathBuf {
    Folders::new(root).at("ringbolt/used")
}

/// Notes, durably, that the log holds something and the member serves from now on.
///
/// # Errors
/// Whatever the file system says.
pub fn mark_used(root: &Path) -> io::Result<()> {
    let mark = used_mark(root);
    if mark.exists() {
        return Ok(());
    }
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(&mark)?.sync_all()?;
    sync_folder(&Folders::new(root).store())
}

/// The directory and what lies where in it.
struct Folders<'a> {
    root: &'a Path,
    wal_dir: Option<&'a Path>,
}

/// A sentence about something that could not be done, with the remedy where one is known.
pub(crate) fn failed(what: &str, path: &Path, why: &io::Error) -> String {
    let remedy = match why.kind() {
        io::ErrorKind::NotADirectory => ": --data-dir must name a folder, or a place for one",
        io::ErrorKind::PermissionDenied => {
            ": make the user that this process runs as the owner of --data-dir, or name another"
        }
        io::ErrorKind::ReadOnlyFilesystem => ": name a --data-dir that can be written to",
        _ => "",
    };
    format!("cannot {what} {}: {why}{remedy}", path.display())
}

impl<'a> Folders<'a> {
    fn new(location: impl Into<DataLocation<'a>>) -> Folders<'a> {
        let DataLocation { root, wal_dir } = location.into();
        Folders { root, wal_dir }
    }

    /// A path in the directory. A tail that begins with `ringbolt` is in the store.
    fn at(&self, tail: &str) -> PathBuf {
        match Path::new(tail).strip_prefix("ringbolt") {
            Ok(rest) if rest.as_os_str().is_empty() => self.store(),
            Ok(rest) => self.store().join(rest),
            Err(_) => self.root.join(tail),
        }
    }

    /// A sentence about something in the directory that could not be done.
    fn failed(&self, what: &str, tail: &str, why: &io::Error) -> String {
        failed(what, &self.at(tail), why)
    }

    /// Names in a folder; none if there is no such folder.
    fn names(&self, tail: &str) -> Result<Vec<String>, String> {
        let entries = match fs::read_dir(self.at(tail)) {
            Ok(entries) => entries,
            Err(why) if why.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(why) => return Err(self.failed("list", tail, &why)),
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry.map_err(|why| self.failed("list", tail, &why))?;
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    }

    /// Makes the directory and our own folder in it, as far as the lock needs them.
    fn make_outer(&self, warnings: &mut Vec<String>) -> Result<(), String> {
        warnings
            .extend(self.wal_dir.into_iter().chain([self.root]).find_map(filesystem::try_direct));
        // Each missing folder of the path, the outermost first, so that each name is synced.
        let mut missing = Vec::new();
        let mut folder = Some(self.root);
        while let Some(path) = folder.filter(|path| !path.as_os_str().is_empty() && !path.exists())
        {
            missing.push(path);
            folder = path.parent();
        }
        for path in missing.into_iter().rev() {
            make_folder(path).map_err(|why| failed("make", path, &why))?;
        }
        if !self.root.is_dir() {
            return Err(format!("{} is not a directory", self.root.display()));
        }
        if let Err(why) = tighten(self.root, 0o700) {
            // A mount point may belong to someone else; our own folder in it is still closed.
            warnings.push(format!(
                "{} is open to other users and its mode cannot be changed: {why}",
                self.root.display()
            ));
        }
        self.make("member")?;
        self.make("ringbolt")
    }

    /// Makes what a complete directory holds besides the identity; does nothing where it stands.
    fn make_inner(&self) -> Result<(), String> {
        self.make_log()?;
        for tail in ["ringbolt/shards", "member/wal", "member/snap"] {
            self.make(tail)?;
        }
        if !self.at("member/snap/db").exists() {
            self.write_atomically("member/snap", "db", DECOY.as_bytes())?;
        }
        self.make_link().map_err(|why| failed("make a link in", self.root, &why))
    }

    /// Makes the page files. The zeros are written, so that no first superblock wants for space.
    fn make_page_files(&self, folder: &str, shards: u16) -> Result<(), String> {
        for tail in page_files(folder, shards) {
            let mut options = OpenOptions::new();
            options.write(true).create(true).truncate(true).mode(0o600);
            let made = options.open(self.at(&tail)).and_then(|mut file| {
                file.write_all(&[0; HEAD_BYTES])?;
                file.sync_all()
            });
            made.map_err(|why| self.failed("make", &tail, &why))?;
        }
        sync_folder(&self.at(folder)).map_err(|why| self.failed("make", folder, &why))
    }

    /// Removes what was made in vain, and gives why, and what could not be removed.
    fn empty(&self, why: String) -> String {
        match self.remove_link().and_then(|()| fs::remove_dir_all(self.at("member"))) {
            Err(left) if left.kind() != io::ErrorKind::NotFound => {
                format!("{why}; {} is left behind: {left}", self.at("member").display())
            }
            _ => why,
        }
    }

    fn remove_file(&self, tail: &str) -> Result<(), String> {
        let removed =
            fs::remove_file(self.at(tail)).and_then(|()| sync_folder(&self.at("ringbolt")));
        removed.map_err(|why| self.failed("remove", tail, &why))
    }

    fn make(&self, tail: &str) -> Result<(), String> {
        make_folder(&self.at(tail)).map_err(|why| self.failed("make", tail, &why))
    }

    fn lock(&self) -> Result<File, String> {
        let tail = "ringbolt/lock";
        let failed = |why: &io::Error| self.failed("lock", tail, why);
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(self.at(tail))
            .map_err(|why| failed(&why))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let mut holder = String::new();
                let _ = file.take(32).read_to_string(&mut holder);
                let holder: String = holder.chars().filter(char::is_ascii_digit).collect();
                let who = if holder.is_empty() {
                    "another process".to_owned()
                } else {
                    format!("process {holder}")
                };
                return Err(format!("{} is in use by {who}", self.root.display()));
            }
            Err(TryLockError::Error(why)) => return Err(failed(&why)),
        }
        // Always as long, over what stood there: on a full disk a start finds no other block.
        writeln!(file, "{:<10}", std::process::id()).map_err(|why| failed(&why))?;
        sync_folder(&self.at("ringbolt")).map_err(|why| failed(&why))?;
        Ok(file)
    }

    fn read_identity(&self) -> Result<Identity, String> {
        let tail = "ringbolt/identity";
        let text =
            fs::read_to_string(self.at(tail)).map_err(|why| self.failed("read", tail, &why))?;
        Identity::read(&text).map_err(|why| format!("{}: {why}", self.at(tail).display()))
    }

    /// A file that is there whole or not at all, also after a crash.
    fn write_atomically(&self, folder: &str, name: &str, bytes: &[u8]) -> Result<(), String> {
        let folder_path = self.at(folder);
        let target = folder_path.join(name);
        let temporary = folder_path.join(format!("{name}.tmp"));
        let write = || -> io::Result<()> {
            let mut file = OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&temporary)?;
            file.write_all(bytes)?;
            if let Ok(before) = fs::metadata(&target) {
                keep_owner(&temporary, &before)?;
            }
            file.sync_all()?;
            fs::rename(&temporary, &target)?;
            sync_folder(&folder_path)
        };
        write().map_err(|why| format!("cannot write {}: {why}", target.display()))
    }

    /// Unknown files are left alone and named, as etcd does.
    fn note_strangers(&self, warnings: &mut Vec<String>) {
        let known = ["member", "ringbolt", "fixtures", "lost+found"];
        for name in self.names("").unwrap_or_default() {
            if !known.contains(&name.as_str()) && !name.starts_with(MEMBER_ASIDE) {
                warnings.push(format!("found invalid file under data directory: {name}"));
            }
        }
    }
}

/// Where the shards' page files lie in the directory.
fn page_files(folder: &str, shards: u16) -> Vec<String> {
    (0..shards).map(|shard| format!("{folder}/{}", FileId(ShardId(shard)).file_name())).collect()
}

/// Makes a folder that only its owner may enter, and makes its name durable.
pub(crate) fn make_folder(path: &Path) -> io::Result<()> {
    let made = DirBuilder::new().mode(0o700).create(path);
    // A folder that was there, such as an empty disk, needs it as well. Where it is refused, a full
    // disk stops the member, as the documentation says.
    drop(filesystem::write_in_place(path));
    match made {
        Ok(()) => {}
        Err(why) if why.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {
            return tighten(path, 0o700);
        }
        Err(why) => return Err(why),
    }
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => sync_folder(parent),
        _ => sync_folder(Path::new(".")),
    }
}

/// Takes rights from group and others where they have any.
fn tighten(path: &Path, mode: u32) -> io::Result<()> {
    let now = fs::metadata(path)?.permissions().mode() & 0o777;
    if now & !mode == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// Gives what was made to the owner of something else.
fn keep_owner(path: &Path, of: &Metadata) -> io::Result<()> {
    let now = fs::metadata(path)?;
    if (now.uid(), now.gid()) == (of.uid(), of.gid()) {
        return Ok(());
    }
    chown(path, Some(of.uid()), Some(of.gid()))
}

/// Makes the names in a folder durable.
pub(crate) fn sync_folder(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Whether a file is the one that we put in the place of etcd's store.
#[must_use]
pub fn is_decoy(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.len() == DECOY.len() as u64)
        && fs::read(path).is_ok_and(|bytes| bytes == DECOY.as_bytes())
}

/// Bytes that no other directory has.
fn random() -> Result<[u8; 24], String> {
    let mut bytes = [0; 24];
    File::open("/dev/urandom")
        .and_then(|mut file| file.read_exact(&mut bytes))
        .map_err(|why| format!("cannot read /dev/urandom: {why}"))?;
    Ok(bytes)
}
