//! Small files that say what a member of a cluster has to do at its next start.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::{DataDir, Folders, sync_folder};
use crate::base::members::{MemberRole, Members};
use crate::shard::wal::SegmentId;

/// Exists while the member has to copy a store.
pub(super) const BEHIND: &str = "behind";
/// Exists while the member may have forgotten what it acknowledged.
const LOST: &str = "lost";
/// The other voters: a line of ID and peer URLs for each. A damaged store cannot name them.
const PEERS: &str = "peers";
/// When damage was found, in seconds since 1970: a line for each time.
const REPAIRS: &str = "repairs";

/// Repairs within a day. With more damage than that, the member stops.
const REPAIRS_MAX: usize = 3;
const DAY_S: u64 = 86_400;

/// Notes, durably, that the member in this directory has to copy a store before it goes on.
///
/// # Errors
/// A sentence.
pub fn mark_behind(root: &Path) -> Result<(), String> {
    Folders::new(root).set_mark(BEHIND, true)
}

/// The same because its own store is damaged.
///
/// # Errors
/// A sentence, also if the store was damaged too often.
pub fn mark_damaged(root: &Path, now_s: u64) -> Result<(), String> {
    let folders = Folders::new(root);
    let before = folders.read_mark(REPAIRS).unwrap_or_default();
    let is_recent = |line: &&str| line.parse().is_ok_and(|at: u64| at.abs_diff(now_s) < DAY_S);
    let recent: Vec<&str> = before.lines().filter(is_recent).collect();
    if recent.len() >= REPAIRS_MAX {
        return Err(format!(
            "the store was repaired {REPAIRS_MAX} times within a day and is damaged again: replace \
             the disk, or remove {}/ringbolt/{REPAIRS} to repair it once more",
            root.display()
        ));
    }
    let text = format!("{now_s}\n{}", recent.join("\n"));
    folders.write_atomically("ringbolt", REPAIRS, text.as_bytes())?;
    mark_behind(root)
}

/// Notes, durably, whether the member may have forgotten what it acknowledged.
///
/// # Errors
/// A sentence.
pub fn mark_lost(root: &Path, is_lost: bool) -> Result<(), String> {
    Folders::new(root).set_mark(LOST, is_lost)
}

/// Notes where the other voters are reached, if the log names them and that has changed.
///
/// # Errors
/// A sentence.
pub fn note_peers(root: &Path, members: &Members, own: u64) -> Result<(), String> {
    let others =
        members.iter().filter(|(id, member)| *id != own && member.role == MemberRole::Voter);
    let lines = others.map(|(id, member)| format!("{id:016x} {}\n", member.peer_urls.join(",")));
    let (folders, text) = (Folders::new(root), lines.collect::<Vec<_>>().concat());
    if !members.is_recorded() || folders.read_mark(PEERS).is_some_and(|known| known == text) {
        return Ok(());
    }
    folders.write_atomically("ringbolt", PEERS, text.as_bytes())
}

impl DataDir {
    /// Whether the member has to copy a store before it goes on.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        let is_new = self.identity.member.has_joined && self.identity.copied.is_none();
        is_new || Folders::new(&self.root).has_mark(BEHIND)
    }

    /// Whether the member may have forgotten what it acknowledged.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        Folders::new(&self.root).has_mark(LOST)
    }

    /// The other voters and their peer URLs, as the member knew them last.
    #[must_use]
    pub fn peers(&self) -> BTreeMap<u64, Vec<String>> {
        let member = &self.identity.member;
        let Some(text) = Folders::new(&self.root).read_mark(PEERS) else {
            let others = member.founders.iter().filter(|founder| founder.id != member.member_id);
            return others.map(|founder| (founder.id, founder.peer_urls.clone())).collect();
        };
        let peer = |line: &str| {
            let (id, urls) = line.split_once(' ')?;
            Some((u64::from_str_radix(id, 16).ok()?, urls.split(',').map(str::to_owned).collect()))
        };
        text.lines().filter_map(peer).collect()
    }

    /// Marks the member as lost, then removes its log.
    ///
    /// # Errors
    /// A sentence.
    pub fn forget_log(&self) -> Result<(), String> {
        let folders = Folders::new(&self.root);
        folders.set_mark(LOST, true)?;
        let failed = |why| folders.failed("empty", "ringbolt/wal", &why);
        for name in folders.names("ringbolt/wal")? {
            if SegmentId::from_file_name(&name).is_some() {
                fs::remove_file(self.wal().join(name)).map_err(failed)?;
            }
        }
        sync_folder(&self.wal()).map_err(failed)?;
        folders.set_mark("used", false)
    }
}

impl Folders<'_> {
    fn has_mark(&self, name: &str) -> bool {
        self.at("ringbolt").join(name).exists()
    }

    fn read_mark(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.at("ringbolt").join(name)).ok()
    }

    pub(super) fn set_mark(&self, name: &str, is_set: bool) -> Result<(), String> {
        match (is_set, self.has_mark(name)) {
            (true, _) => self.write_atomically("ringbolt", name, b""),
            (false, true) => self.remove_file(&format!("ringbolt/{name}")),
            (false, false) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Scratch, member};
    use super::*;

    #[test]
    fn a_store_is_repaired_three_times_a_day() {
        let scratch = Scratch::new("repairs");
        let dir = DataDir::open(&scratch.data(), || Ok(member())).expect("a new directory");
        (0..3).for_each(|at| mark_damaged(&dir.root, 1_000 + at).expect("a repair"));
        assert!(dir.is_behind());
        assert!(mark_damaged(&dir.root, 2_000).expect_err("too many").contains("replace the disk"));
        mark_damaged(&dir.root, 1_000 + DAY_S).expect("the first one is a day ago");
    }
}
