//! Deployers delete, swap and copy back `member/`, so the store lies below it.
//!
//! ```text
//! member/ringbolt/   the store
//! ringbolt           a link to it, for earlier releases and for scripts
//! ```
//!
//! Earlier releases kept the store in a folder `ringbolt`. A server's start moves it with one
//! rename and then makes the link. After a crash between the two, the next start makes it.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use super::{DataDir, Folders, is_decoy, sync_folder};

pub(crate) const STORE: &str = "member/ringbolt";
/// The link, or the store of an earlier release.
const LINK: &str = "ringbolt";

/// What has the name `ringbolt` in the directory.
#[derive(Clone, Debug, PartialEq, Eq)]
enum TopEntry {
    /// Our link, or nothing.
    Link,
    /// The store of an earlier release, or an operator's link to one.
    Store,
    /// An operator's link that leads nowhere.
    Dangling(PathBuf),
}

impl DataDir {
    /// Moves the store of an earlier release below `member/`. A warning if it has to stay.
    #[must_use]
    pub fn move_below_member(&self) -> Option<String> {
        let folders = Folders::new(&self.root);
        let why = (folders.top() == TopEntry::Store).then(|| folders.move_store().err())??;
        let root = self.root.display();
        Some(format!(
            "cannot move {root}/{LINK} to {root}/{STORE}: {why}; the store stays where it is, so a \
             restore must not replace the folder \"member\" alone"
        ))
    }
}

impl Folders<'_> {
    /// The folder of the store.
    pub(super) fn store(&self) -> PathBuf {
        self.root.join(if self.top() == TopEntry::Store { LINK } else { STORE })
    }

    fn top(&self) -> TopEntry {
        let path = self.root.join(LINK);
        let place = |path: &Path| fs::canonicalize(path).ok();
        match fs::read_link(&path) {
            Ok(target) if target == Path::new(STORE) => TopEntry::Link,
            Ok(target) if !path.exists() => TopEntry::Dangling(target),
            Ok(_) if place(&path) == place(&self.root.join(STORE)) => TopEntry::Link,
            _ if path.exists() => TopEntry::Store,
            _ => TopEntry::Link,
        }
    }

    /// Whether a name in the directory is our link.
    pub(super) fn is_link(&self, name: &str) -> bool {
        name == LINK && self.top() == TopEntry::Link
    }

    /// Refuses a directory in which it is not clear which data counts. Reads only.
    pub(super) fn refuse_unclear(&self) -> Result<(), String> {
        let has_store = |folder: &str| self.root.join(folder).join("identity").exists();
        let (top, etcd) = (self.top(), self.etcd_file()?);
        let is_old = top == TopEntry::Store && has_store(LINK);
        let why = match (top, etcd) {
            _ if is_decoy(&self.root.join("snap/db")) => {
                "it is the folder \"member\" of a data directory: name the folder above it"
                    .to_owned()
            }
            (TopEntry::Dangling(target), _) => format!(
                "its link \"{LINK}\" leads to {}, which is not there: mount that disk, or remove \
                 the link to begin an empty store",
                target.display()
            ),
            (_, Some(what)) if is_old || has_store(STORE) => format!(
                "it holds a store of Ringbolt in {} and files of an etcd ({what}), and either may \
                 be newer: move one of them aside; `ringbolt utl import` takes over those of etcd",
                if is_old { LINK } else { STORE }
            ),
            (TopEntry::Store, _) if has_store(STORE) => format!(
                "it holds two stores, and either may be newer: {LINK} is where earlier releases \
                 keep theirs, and {STORE} is where a restore or this release puts one; move one \
                 of them aside"
            ),
            _ if is_old && !self.at("member/snap/db").exists() => format!(
                "its folder \"member\" was emptied or removed, and the store in \"{LINK}\" was \
                 not: move \"{LINK}\" aside to begin anew, or move it to {STORE} to keep it"
            ),
            _ => return Ok(()),
        };
        Err(format!("{} is refused, and nothing in it was touched: {why}", self.root.display()))
    }

    /// Makes the link, if it is missing.
    pub(super) fn make_link(&self) -> io::Result<()> {
        let path = self.root.join(LINK);
        if fs::symlink_metadata(&path).is_ok() {
            return Ok(());
        }
        match symlink(STORE, path) {
            // The filesystem has no links. This release needs none.
            Err(why) if matches!(why.raw_os_error(), Some(libc::EPERM | libc::EOPNOTSUPP)) => {
                Ok(())
            }
            made => made.and_then(|()| sync_folder(self.root)),
        }
    }

    /// Removes our link, if it is there.
    pub(super) fn remove_link(&self) -> io::Result<()> {
        let path = self.root.join(LINK);
        if path.is_symlink() && self.is_link(LINK) { fs::remove_file(path) } else { Ok(()) }
    }

    fn move_store(&self) -> io::Result<()> {
        let old = self.root.join(LINK);
        if old.is_symlink() {
            return Err(io::Error::other("it is a link to another place"));
        }
        make_links_absolute(&old)?;
        fs::rename(&old, self.root.join(STORE))?;
        sync_folder(&self.root.join("member"))?;
        sync_folder(self.root)?;
        self.make_link()
    }
}

/// A relative link would lead elsewhere once its folder has moved.
fn make_links_absolute(folder: &Path) -> io::Result<()> {
    let next = folder.join("link.tmp");
    if next.is_symlink() {
        fs::remove_file(&next)?;
    }
    for entry in fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()? {
        let path = entry.path();
        if fs::read_link(&path).is_ok_and(|target| target.is_relative()) {
            symlink(fs::canonicalize(&path)?, &next)?;
            fs::rename(&next, &path)?;
        }
    }
    sync_folder(folder)
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Scratch, member, open, picture};
    use super::*;

    /// A directory as earlier releases made it, with a relative link to its log.
    fn old_layout(scratch: &Scratch) -> PathBuf {
        let root = scratch.data();
        fs::write(open(&root).expect("a directory").wal().join("segment"), "log").expect("a log");
        fs::remove_file(root.join(LINK)).expect("the link");
        fs::rename(root.join(STORE), root.join(LINK)).expect("the store");
        fs::rename(root.join("ringbolt/wal"), root.with_extension("log")).expect("the log");
        symlink("../../data.log", root.join("ringbolt/wal")).expect("a link");
        root
    }

    #[test]
    fn an_old_store_moves_whichever_step_a_crash_ends() {
        for done in 0..=3 {
            let scratch = Scratch::new(&format!("move-{done}"));
            let root = old_layout(&scratch);
            let identity = open(&root).expect("the old layout").identity;
            assert!(!root.join(LINK).is_symlink(), "to open it moves nothing");
            let steps: [&dyn Fn() -> io::Result<()>; 3] = [
                &|| symlink("/torn", root.join("ringbolt/link.tmp")),
                &|| make_links_absolute(&root.join(LINK)),
                &|| fs::rename(root.join(LINK), root.join(STORE)),
            ];
            steps[..done].iter().for_each(|step| step().expect("a step"));
            let dir = open(&root).expect("the directory");
            assert_eq!((dir.move_below_member(), &dir.identity), (None, &identity));
            assert_eq!(fs::read_link(root.join(LINK)).expect("a link"), Path::new(STORE));
            assert_eq!(fs::read(dir.wal().join("segment")).expect("the log"), b"log");
            assert!(open(&root).expect_err("the lock has moved too").contains("is in use"));
        }
    }

    #[test]
    fn a_store_elsewhere_stays_there() {
        let scratch = Scratch::new("elsewhere");
        let (root, disk) = (scratch.data(), scratch.data().with_extension("disk"));
        drop(open(&root).expect("a directory"));
        fs::rename(root.join(STORE), &disk).expect("the store");
        fs::remove_file(root.join(LINK)).expect("the link");
        symlink(&disk, root.join(LINK)).expect("a link");
        let warning = open(&root).expect("the directory").move_below_member();
        assert!(warning.expect("a warning").contains("stays where it is"));
        fs::rename(&disk, disk.with_extension("away")).expect("a disk that is not mounted");
        assert!(open(&root).expect_err("no store").contains("mount that disk"));
    }

    #[test]
    fn the_folder_member_decides_which_data_counts() {
        let (one, other) = (Scratch::new("swap-one"), Scratch::new("swap-other"));
        let (root, backup) = (one.data(), open(&other.data()).expect("a directory").identity);
        let first = open(&root).expect("a directory").identity;
        fs::remove_dir_all(root.join("member")).expect("removed");
        let second = open(&root).expect("as on a new disk");
        assert!(second.is_new && second.identity != first);
        drop(second);
        fs::remove_dir_all(root.join("member")).expect("removed");
        drop(DataDir::make_unsealed(&root, member()).expect("a restore beside the stale link"));
        fs::remove_dir_all(root.join("member")).expect("removed");
        fs::rename(other.data().join("member"), root.join("member")).expect("swapped");
        assert!(open(&root.join("member")).expect_err("too deep").contains("folder above it"));
        assert_eq!(open(&root).expect("the backup").identity, backup);
    }

    #[test]
    fn unclear_directories_are_refused_and_not_touched() {
        type Change = fn(&Path) -> io::Result<()>;
        let etcd_log: Change = |root| fs::write(root.join("member/wal/0-0.wal"), "");
        let second_store: Change = |root| {
            fs::create_dir(root.join(STORE))?;
            fs::write(root.join(STORE).join("identity"), "")
        };
        let cases: [(bool, Change, &str); 5] = [
            (false, |root| fs::remove_dir_all(root.join(STORE)), "copy the backup again"),
            (false, etcd_log, "a store of Ringbolt in member/ringbolt and files of an etcd"),
            (true, etcd_log, "a store of Ringbolt in ringbolt and files of an etcd"),
            (true, |root| fs::remove_dir_all(root.join("member")), "move it to member/ringbolt"),
            (true, second_store, "two stores"),
        ];
        for (at, (is_old, change, expect)) in cases.into_iter().enumerate() {
            let scratch = Scratch::new(&format!("unclear-{at}"));
            let root = if is_old { old_layout(&scratch) } else { scratch.data() };
            drop(open(&root).expect("a directory"));
            change(&root).expect("a change");
            let before = picture(&root);
            let why = open(&root).expect_err(expect);
            assert!(why.contains(expect), "{why}");
            assert_eq!(picture(&root), before, "{expect}");
        }
    }
}
