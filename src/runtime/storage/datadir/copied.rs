//! Page files that are copied from another member, beside those that are the store's.
//!
//! Each copy has a number and a folder that names it. The identity file, which is replaced by one
//! rename, says which copy the store is; what is left to be done is moving it to its place.
//!
//! | identity names copy n | `shards` | `copy-<n>` | a start |
//! |---|---|---|---|
//! | no | there | there | goes on with the copy |
//! | yes | there | there | removes `shards`, then goes on as below |
//! | yes | gone | there | moves `copy-<n>` to `shards` |
//!
//! Nothing is removed before what replaces it is durable. If a folder `set-aside-<n>` was prepared,
//! `shards` is moved there instead. The digests of the copy wait in its folder, so that the store
//! and its digests change together.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use prost::Message as _;

use super::aside::ASIDE;
use super::identity::{Copied, Identity};
use super::marks::{DAMAGED, DIGESTS, digests_file};
use super::{DataDir, Folders, make_folder, page_files, random, sync_folder};
use crate::base::limits::SHARDS_MAX;
use crate::base::{MemberId, RaftIndex, ShardId};
use crate::node::copy::DiskSpace;
use crate::node::{SavedDigests, StoreCopy};
use crate::orderer::LogDigests;
use crate::runtime::storage::direct;
use crate::shard::pages::{FileId, HEAD_BYTES, Superblock};
use crate::wire::peer as pb;

const PREFIX: &str = "copy-";
const SHARDS: &str = "ringbolt/shards";
const SWITCH: &str = "switch";

/// The file `switch`: a [`StoreCopy`] on its way through a restart in place.
#[derive(Clone, PartialEq, prost::Message)]
struct SwitchFile {
    #[prost(fixed64, tag = "1")]
    source: u64,
    #[prost(bytes = "vec", repeated, tag = "2")]
    superblocks: Vec<Vec<u8>>,
    #[prost(uint64, tag = "3")]
    bytes: u64,
    #[prost(uint64, optional, tag = "4")]
    fetched: Option<u64>,
    #[prost(message, optional, tag = "5")]
    digests: Option<pb::LogDigests>,
    #[prost(uint64, tag = "6")]
    agreed: u64,
}

/// Leaves a copy to the start that follows.
///
/// # Errors
/// The file cannot be written.
pub fn mark_switch(root: &Path, copy: &StoreCopy) -> Result<(), String> {
    let superblocks = copy.superblocks.iter().map(|one| one.encode().to_vec()).collect();
    let StoreCopy { source, bytes, fetched, agreed, .. } = *copy;
    let digests = copy.digests.as_ref().map(LogDigests::encode);
    let file =
        SwitchFile { source: source.0, superblocks, bytes, fetched, digests, agreed: agreed.0 };
    Folders::new(root).write_atomically("ringbolt", SWITCH, &file.encode_to_vec())
}

/// Removes a copy that has begun.
///
/// # Errors
/// Its folder cannot be removed.
pub fn discard_copy(root: &Path) -> Result<(), String> {
    let folders = Folders::new(root);
    for name in folders.copies()? {
        // A switch may have been interrupted.
        if let Some(number) = number_of(&name) {
            let removed = folders.remove_prepared(&aside_name(number));
            removed.map_err(|why| folders.failed("discard the copy in", "ringbolt", &why))?;
        }
        folders.remove(&format!("ringbolt/{name}"))?;
    }
    Ok(())
}

fn folder_name(number: u64) -> String {
    format!("ringbolt/{PREFIX}{number:016x}")
}

/// The number of a copy, from the name of its folder.
fn number_of(name: &str) -> Option<u64> {
    u64::from_str_radix(name.strip_prefix(PREFIX)?, 16).ok()
}

/// The folder for the store that a copy replaces.
fn aside_name(number: u64) -> String {
    format!("{ASIDE}{:08x}", number >> 32)
}

/// The free space of a folder's disk.
pub(super) fn free_bytes(folder: &Path) -> io::Result<u64> {
    let disk = nix::sys::statvfs::statvfs(folder)?;
    Ok(disk.blocks_available().saturating_mul(disk.fragment_size()))
}

/// A folder for page files that are on their way.
#[derive(Debug)]
pub struct CopyFolder {
    number: u64,
    path: PathBuf,
}

impl CopyFolder {
    /// Finds the folder of a copy that has begun in a data directory, or makes one.
    ///
    /// # Errors
    /// Whatever the file system says.
    pub fn open(root: &Path) -> io::Result<CopyFolder> {
        let folders = Folders::new(root);
        let new = random().map_err(io::Error::other)?;
        let new = u64::from_le_bytes(new[..8].try_into().expect("eight bytes"));
        let number = folders
            .copies()
            .map_err(io::Error::other)?
            .iter()
            .find_map(|name| number_of(name))
            .unwrap_or(new);
        let path = folders.at(&folder_name(number));
        make_folder(&path).map(|()| CopyFolder { number, path })
    }

    /// The space of its disk.
    ///
    /// # Errors
    /// Whatever the file system says.
    pub fn room(&self) -> io::Result<DiskSpace> {
        let taken = |folder: &Path| {
            let bytes = |entry: io::Result<fs::DirEntry>| Ok(entry?.metadata()?.blocks() * 512);
            fs::read_dir(folder)?.map(bytes).sum::<io::Result<u64>>()
        };
        Ok(DiskSpace {
            free: free_bytes(&self.path)?,
            own: taken(&self.path.with_file_name("shards"))?,
            copied: taken(&self.path)?,
        })
    }

    /// Opens a shard's page file past the page cache, with what an earlier attempt has left in it.
    ///
    /// # Errors
    /// Whatever the file system says.
    pub fn page_file(&self, shard: ShardId) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        direct::open(&mut options, 0, &self.path.join(FileId(shard).file_name()))
    }
}

impl DataDir {
    /// The most shards that a start from `root` can have: those of its store, or of a finished copy
    /// that is about to replace it. This takes no lock, and leaves errors to [`DataDir::open`].
    #[must_use]
    pub fn peek_shards(root: &Path) -> Option<u16> {
        let folders = Folders::new(root);
        let own = folders.read_identity().ok()?.member.shards;
        let switch = fs::read(folders.store().join(SWITCH)).unwrap_or_default();
        let copied = SwitchFile::decode(&switch[..]).map_or(0, |file| file.superblocks.len());
        Some(own.max(copied.min(SHARDS_MAX.into()) as u16))
    }

    /// Takes the copy that the run before has left, and removes its file.
    ///
    /// # Errors
    /// The file cannot be removed.
    pub fn take_switch(&self) -> Result<Option<StoreCopy>, String> {
        let bytes = fs::read(self.scratch().join(SWITCH)).ok();
        Folders::new(&self.root).set_mark(SWITCH, None)?;
        Ok(bytes.and_then(|bytes| {
            let SwitchFile { source, superblocks, bytes, fetched, digests, agreed } =
                SwitchFile::decode(&bytes[..]).ok()?;
            let superblocks = superblocks.iter().map(|unit| Superblock::decode(unit));
            let superblocks =
                superblocks.collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())?;
            let digests = digests.and_then(|digests| LogDigests::decode(&digests).ok());
            let agreed = RaftIndex(agreed);
            Some(StoreCopy {
                source: MemberId(source),
                superblocks,
                bytes,
                fetched,
                digests,
                agreed,
            })
        }))
    }

    /// Gives the copied files these superblocks, and makes them the store of this member. With
    /// `keeps_own`, the store that they replace is set aside. Returns whether a copy of the log is
    /// with it: that takes room.
    ///
    /// # Errors
    /// The disk fails. Whichever store is there then, it is whole.
    pub fn adopt_copy(
        &mut self,
        superblocks: &[Superblock],
        digests: &SavedDigests,
        keeps_own: bool,
    ) -> Result<bool, String> {
        let folders = Folders::new(&self.root);
        let failed = |why| folders.failed("complete the copy in", "ringbolt", &why);
        let copy = CopyFolder::open(&self.root).map_err(failed)?;
        let path = |shard| copy.path.join(FileId(shard).file_name());
        for superblock in superblocks {
            let file = File::options().write(true).open(path(superblock.identity.shard));
            let head = superblock.head();
            file.and_then(|file| file.write_all_at(&head, 0).and_then(|()| file.sync_all()))
                .map_err(failed)?;
        }
        let store = superblocks[0].identity;
        // An earlier pass may have copied a store with more shards.
        let more = (store.shards..SHARDS_MAX).map(|shard| path(ShardId(shard)));
        more.filter(|path| path.exists()).try_for_each(fs::remove_file).map_err(failed)?;
        // This syncs the folder too.
        folders.write_atomically(&folder_name(copy.number), DIGESTS, &digests_file(digests))?;
        let aside = aside_name(copy.number);
        folders.remove_prepared(&aside).map_err(failed)?;
        let is_kept = keeps_own && folders.prepare_aside(&aside).map_err(failed)?;
        // The log after the copy lacks the changes of members that the copy covers.
        folders.forget_roster_index()?;
        let mut identity = self.identity.clone();
        identity.copied = Some(Copied { number: copy.number, store: store.data_dir });
        identity.key_hash_seed = store.hash_seed;
        identity.member.shards = store.shards;
        folders.write_atomically("ringbolt", "identity", identity.text().as_bytes())?;
        self.identity = identity;
        folders.settle_copy(&self.identity, &mut Vec::new()).map(|()| is_kept)
    }

    /// Gives up the member's own pages to make room for a copy. The superblocks stay, since they
    /// say where the log begins.
    ///
    /// # Errors
    /// A file cannot be cut.
    pub fn cut_pages(&self) -> Result<(), String> {
        let folders = Folders::new(&self.root);
        page_files(SHARDS, self.identity.member.shards).iter().try_for_each(|tail| {
            let file = File::options().write(true).open(folders.at(tail));
            file.and_then(|file| file.set_len(HEAD_BYTES as u64).and_then(|()| file.sync_all()))
                .map_err(|why| folders.failed("cut", tail, &why))
        })
    }
}

impl Folders<'_> {
    /// The folders of copies.
    pub(super) fn copies(&self) -> Result<Vec<String>, String> {
        Ok(self.names("ringbolt")?.into_iter().filter(|name| name.starts_with(PREFIX)).collect())
    }

    /// Moves the copy that the identity names to its place, and notes it.
    pub(super) fn settle_copy(
        &self,
        identity: &Identity,
        notes: &mut Vec<String>,
    ) -> Result<(), String> {
        let Some(Copied { number, .. }) = identity.copied else { return Ok(()) };
        let new = folder_name(number);
        if self.at(&new).exists() {
            self.set_mark(DAMAGED, None)?;
            let digests = self.at(&new).join(DIGESTS);
            if digests.exists() {
                let moved = fs::rename(digests, self.store().join(DIGESTS));
                let moved = moved.and_then(|()| sync_folder(&self.store()));
                moved.map_err(|why| self.failed("move the digests out of", &new, &why))?;
            }
            let aside = self.at("ringbolt").join(aside_name(number));
            if aside.exists() && self.at(SHARDS).exists() {
                let moved = fs::rename(self.at(SHARDS), aside.join("shards"));
                let moved = moved.and_then(|()| sync_folder(&aside));
                moved.map_err(|why| self.failed("set aside", SHARDS, &why))?;
            }
            self.remove(SHARDS)?;
            let moved = fs::rename(self.at(&new), self.at(SHARDS));
            let moved = moved.and_then(|()| sync_folder(&self.at("ringbolt")));
            moved.map_err(|why| self.failed("rename", &new, &why))?;
            notes.push("the store that was copied from another member is in place".to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Scratch, member};
    use super::super::{mark_damaged, set_aside_folders};
    use super::*;
    use crate::base::Term;
    use crate::node::Damage;
    use crate::orderer::LogPoint;
    use crate::shard::pages::FileIdentity;

    fn open(root: &Path) -> Result<DataDir, String> {
        DataDir::open(root, || Ok(member()))
    }

    fn digests() -> SavedDigests {
        let digests = LogDigests::new(LogPoint::unknown(RaftIndex(4), Term(2)));
        SavedDigests { digests, frame_checksum: 5 }
    }

    fn copy(dir: &DataDir) -> CopyFolder {
        let copy = CopyFolder::open(&dir.root).expect("a folder");
        fs::write(copy.path.join("0.pages"), vec![7; 20_000]).expect("a page file");
        copy
    }

    #[test]
    fn a_copy_takes_the_place_of_the_store() {
        let scratch = Scratch::new("copied");
        let mut dir = open(&scratch.data()).expect("a new directory");
        mark_damaged(&dir.root, Damage::default()).expect("a mark");
        assert!(dir.marks(0).damage.is_some());
        let store = FileIdentity {
            data_dir: 99,
            cluster: 1,
            member: MemberId(1),
            shard: ShardId(0),
            shards: 1,
            hash_seed: 5,
        };
        let superblock = Superblock { sequence: 1, ..Superblock::fresh(store) };
        let copied = copy(&dir);
        let finished = StoreCopy {
            source: MemberId(2),
            superblocks: vec![superblock],
            bytes: 9,
            fetched: Some(8),
            digests: Some(digests().digests),
            agreed: RaftIndex(3),
        };
        assert_eq!(DataDir::peek_shards(&dir.root.join("missing")), None);
        assert_eq!(DataDir::peek_shards(&dir.root), Some(dir.identity.member.shards));
        let larger = StoreCopy { superblocks: vec![superblock; 16], ..finished.clone() };
        mark_switch(&dir.root, &larger).expect("a mark");
        assert_eq!(DataDir::peek_shards(&dir.root), Some(16));
        mark_switch(&dir.root, &finished).expect("a mark");
        assert_eq!([dir.take_switch(), dir.take_switch()], [Ok(Some(finished)), Ok(None)]);
        assert_eq!(dir.adopt_copy(&[superblock], &digests(), false), Ok(false));
        assert_eq!(dir.marks(0).digests, Some(digests()));
        assert!(set_aside_folders(&dir.root).is_empty());
        assert!(dir.marks(0).damage.is_none() && !copied.path.exists());
        assert_eq!(
            fs::read(dir.shards().join("0.pages")).expect("the copy"),
            [superblock.head(), vec![7; 20_000 - HEAD_BYTES]].concat()
        );
        let identity = dir.identity.clone();
        drop(dir);
        let again = open(&scratch.data()).expect("the same store");
        assert_eq!(again.identity, identity);
        assert_eq!((again.identity.store_id(), again.identity.key_hash_seed), (99, 5));
        assert_ne!(again.identity.data_dir_id, 99, "the log keeps its id");
    }

    #[test]
    fn a_store_that_is_kept_survives_a_crash_during_the_switch() {
        for is_switched in [false, true] {
            let scratch = Scratch::new(&format!("copy-keeps-{is_switched}"));
            let dir = open(&scratch.data()).expect("a new directory");
            fs::write(dir.shards().join("0.pages"), "own").expect("a store");
            fs::write(dir.wal().join("0-1.seg"), "log").expect("a log");
            let number = copy(&dir).number;
            let folders = Folders::new(&dir.root);
            folders.prepare_aside(&aside_name(number)).expect("a folder");
            let before = dir.identity.clone();
            if is_switched {
                let mut identity = before.clone();
                identity.copied = Some(Copied { number, store: 99 });
                identity.member.shards = 1;
                let text = identity.text();
                folders.write_atomically("ringbolt", "identity", text.as_bytes()).expect("a file");
            }
            drop(dir);

            let dir = open(&scratch.data()).expect("the old store or the new one");
            discard_copy(&dir.root).expect("no copy is left");
            assert_eq!(set_aside_folders(&dir.root).len(), usize::from(is_switched));
            let aside = dir.scratch().join(aside_name(number));
            let own = DataDir::open_to_read(if is_switched { &aside } else { &dir.root });
            let own = if is_switched { own.expect("a data directory") } else { dir };
            assert_eq!(fs::read(own.shards().join("0.pages")).expect("the store"), b"own");
            assert!(own.wal().join("0-1.seg").exists() && own.identity == before);
        }
    }

    #[test]
    fn crash_during_the_switch() {
        for steps in 0..=5 {
            let scratch = Scratch::new(&format!("copy-cut-{steps}"));
            let dir = open(&scratch.data()).expect("a new directory");
            mark_damaged(&dir.root, Damage::default()).expect("a mark");
            let (copied, folders, mut identity) =
                (copy(&dir), Folders::new(&dir.root), dir.identity.clone());
            identity.copied = Some(Copied { number: copied.number, store: 99 });
            identity.member.shards = 1;
            let text = identity.text();
            let waiting = copied.path.join(DIGESTS);
            fs::write(&waiting, digests_file(&digests())).expect("the digests of the copy");
            let switch: [&dyn Fn() -> bool; 5] = [
                &|| folders.write_atomically("ringbolt", "identity", text.as_bytes()).is_ok(),
                &|| folders.set_mark(DAMAGED, None).is_ok(),
                &|| fs::rename(&waiting, dir.scratch().join(DIGESTS)).is_ok(),
                &|| fs::remove_file(dir.shards().join("0.pages")).is_ok(),
                &|| folders.remove(SHARDS).is_ok(),
            ];
            assert!(switch[..steps].iter().all(|step| step()));
            drop(dir);

            let dir = open(&scratch.data()).expect("the old store or the new one");
            let is_new = fs::read(dir.shards().join("0.pages")).expect("a store")[0] == 7;
            assert_eq!(dir.marks(0).digests, is_new.then(digests));
            assert_eq!(
                (is_new, dir.marks(0).damage.is_some()),
                (steps > 0, steps == 0),
                "after {steps} steps"
            );
            let goes_on = CopyFolder::open(&dir.root).expect("a folder").number == copied.number;
            assert_eq!(goes_on, !is_new);
        }
    }
}
