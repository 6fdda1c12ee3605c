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
//! Nothing is removed before what replaces it is durable.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use super::identity::{Copied, Identity};
use super::marks::BEHIND;
use super::{DataDir, Folders, make_folder, random, sync_folder};
use crate::base::ShardId;
use crate::base::limits::SHARDS_MAX;
use crate::shard::pages::FileId;

const PREFIX: &str = "copy-";
const SHARDS: &str = "ringbolt/shards";

/// The store of a copy that has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopiedStore {
    /// Its id.
    pub id: u128,
    /// Its shards.
    pub shards: u16,
    /// Seed of the hash that gives keys to shards.
    pub key_hash_seed: u64,
    /// Names the snapshot that its cluster was restored from; 0: none.
    pub birth: u64,
}

/// A folder for page files that are on their way.
#[derive(Debug)]
pub struct CopyFolder {
    number: u64,
    path: PathBuf,
}

impl CopyFolder {
    /// Opens a shard's page file past the page cache, with what an earlier attempt has left in it.
    ///
    /// # Errors
    /// Whatever the file system says.
    pub fn page_file(&self, shard: ShardId) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        options.custom_flags(libc::O_DIRECT);
        options.open(self.path.join(FileId(shard).file_name()))
    }
}

impl DataDir {
    /// Finds the folder of a copy that has begun, or makes one.
    ///
    /// # Errors
    /// A sentence.
    pub fn begin_copy(&self) -> Result<CopyFolder, String> {
        let folders = Folders::new(&self.root);
        let number_of = |name: &String| u64::from_str_radix(name.strip_prefix(PREFIX)?, 16).ok();
        let new = u64::from_le_bytes(random()?[..8].try_into().expect("eight bytes"));
        let number = folders.names("ringbolt")?.iter().find_map(number_of).unwrap_or(new);
        let tail = format!("ringbolt/{PREFIX}{number:016x}");
        let path = folders.at(&tail);
        make_folder(&path).map_err(|why| folders.failed("make", &tail, &why))?;
        Ok(CopyFolder { number, path })
    }

    /// Makes a copy, whose files are durable, the store of this member.
    ///
    /// # Errors
    /// A sentence. Whichever store is there then, it is whole.
    pub fn adopt_copy(&mut self, copy: &CopyFolder, store: CopiedStore) -> Result<(), String> {
        let folders = Folders::new(&self.root);
        let unnamed = |why| folders.failed("make durable", "ringbolt", &why);
        // An earlier attempt may have copied a store with more shards.
        let more = (store.shards..SHARDS_MAX)
            .map(|shard| copy.path.join(FileId(ShardId(shard)).file_name()));
        more.filter(|path| path.exists()).try_for_each(fs::remove_file).map_err(unnamed)?;
        sync_folder(&copy.path).map_err(unnamed)?;
        let mut identity = self.identity.clone();
        identity.copied = Some(Copied { number: copy.number, store: store.id });
        identity.key_hash_seed = store.key_hash_seed;
        identity.member.shards = store.shards;
        identity.birth = store.birth;
        folders.write_atomically("ringbolt", "identity", identity.text().as_bytes())?;
        self.identity = identity;
        folders.settle_copy(&self.identity, &mut Vec::new())
    }

    /// Removes a copy that has begun.
    ///
    /// # Errors
    /// A sentence.
    pub fn discard_copy(&self) -> Result<(), String> {
        let folders = Folders::new(&self.root);
        let names = folders.names("ringbolt")?;
        let mut copies = names.iter().filter(|name| name.starts_with(PREFIX));
        copies.try_for_each(|name| folders.remove(&format!("ringbolt/{name}")))
    }

    /// The member goes on with the store that it has, and copies none.
    ///
    /// # Errors
    /// A sentence.
    pub fn keep_store(&self) -> Result<(), String> {
        self.discard_copy()?;
        Folders::new(&self.root).set_mark(BEHIND, false)
    }
}

impl Folders<'_> {
    /// Moves the copy that the identity names to its place, and notes it.
    pub(super) fn settle_copy(
        &self,
        identity: &Identity,
        notes: &mut Vec<String>,
    ) -> Result<(), String> {
        let Some(Copied { number, .. }) = identity.copied else { return Ok(()) };
        let new = format!("ringbolt/{PREFIX}{number:016x}");
        if self.at(&new).exists() {
            self.set_mark(BEHIND, false)?;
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
    use std::path::Path;

    use super::super::mark_behind;
    use super::super::tests::{Scratch, member};
    use super::*;

    fn open(root: &Path) -> Result<DataDir, String> {
        DataDir::open(root, || Ok(member()))
    }

    fn copy(dir: &DataDir) -> CopyFolder {
        let copy = dir.begin_copy().expect("a folder");
        fs::write(copy.path.join("0.pages"), vec![7; 20_000]).expect("a page file");
        copy
    }

    #[test]
    fn a_copy_takes_the_place_of_the_store() {
        let scratch = Scratch::new("copied");
        let mut dir = open(&scratch.data()).expect("a new directory");
        mark_behind(&dir.root).expect("a mark");
        assert!(dir.is_behind());
        let store = CopiedStore { id: 99, shards: 1, key_hash_seed: 5, birth: 3 };
        let copied = copy(&dir);
        dir.adopt_copy(&copied, store).expect("a store");
        assert!(!dir.is_behind() && !copied.path.exists());
        assert_eq!(fs::read(dir.shards().join("0.pages")).expect("the copy"), vec![7; 20_000]);
        let identity = dir.identity.clone();
        drop(dir);
        let again = open(&scratch.data()).expect("the same store");
        assert_eq!(again.identity, identity);
        assert_eq!((again.identity.store_id(), again.identity.key_hash_seed), (99, 5));
        assert_ne!(again.identity.data_dir_id, 99, "the log keeps its id");
    }

    #[test]
    fn crash_during_the_switch() {
        for steps in 0..=4 {
            let scratch = Scratch::new(&format!("copy-cut-{steps}"));
            let dir = open(&scratch.data()).expect("a new directory");
            mark_behind(&dir.root).expect("a mark");
            let (copied, folders, mut identity) =
                (copy(&dir), Folders::new(&dir.root), dir.identity.clone());
            identity.copied = Some(Copied { number: copied.number, store: 99 });
            identity.member.shards = 1;
            let text = identity.text();
            let switch: [&dyn Fn() -> bool; 4] = [
                &|| folders.write_atomically("ringbolt", "identity", text.as_bytes()).is_ok(),
                &|| folders.set_mark(BEHIND, false).is_ok(),
                &|| fs::remove_file(dir.shards().join("0.pages")).is_ok(),
                &|| folders.remove(SHARDS).is_ok(),
            ];
            assert!(switch[..steps].iter().all(|step| step()));
            drop(dir);

            let dir = open(&scratch.data()).expect("the old store or the new one");
            let is_new = fs::read(dir.shards().join("0.pages")).expect("a store")[0] == 7;
            assert_eq!((is_new, dir.is_behind()), (steps > 0, steps == 0), "after {steps} steps");
            let goes_on = dir.begin_copy().expect("a folder").number == copied.number;
            assert_eq!(goes_on, !is_new);
        }
    }
}
