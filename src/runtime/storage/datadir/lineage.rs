//! The file `lineage`: where the member's history began, and when. Earlier releases ignore it.
//!
//! ```text
//! <bootstrapped|restored|forced> <ID> <ms since 1970, or 0> <CRC-32C>
//! ```

use std::path::Path;

use super::marks::LOST;
use super::{DataDir, Folders, random};
use crate::base::crc::crc32c;
use crate::peers::Lineage;
use crate::wire::peer::lineage::Kind;

pub(super) const LINEAGE: &str = "lineage";
/// The lineage that the next start takes, with the identity of a rejoin. Empty: none is known.
pub(super) const NEXT_LINEAGE: &str = "lineage-next";

const KINDS: [(Kind, &str); 3] =
    [(Kind::Bootstrapped, "bootstrapped"), (Kind::Restored, "restored"), (Kind::Forced, "forced")];

/// What a member with a new directory has learned from the cluster that it joins.
#[derive(Clone, Copy, Debug, Default)]
pub struct Inheritance {
    /// `None`: no member has told one.
    pub lineage: Option<Lineage>,
    /// Names the snapshot that the cluster was restored from; 0: none.
    pub birth: u64,
    /// The member bootstraps after the others have begun their log, so it may have had data.
    pub is_late: bool,
}

impl DataDir {
    /// Saves what a new directory inherits. A start after a crash learns it from the handshakes.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn inherit(&mut self, inheritance: Inheritance) -> Result<(), String> {
        let folders = Folders::new(&self.root);
        if inheritance.is_late {
            folders.set_mark(LOST, Some(""))?;
        }
        if inheritance.birth != 0 {
            self.identity.birth = inheritance.birth;
            folders.write_atomically("ringbolt", "identity", self.identity.text().as_bytes())?;
        }
        inheritance.lineage.map_or(Ok(()), |it| save_lineage(&self.root, &it))
    }

    /// Reads the member's lineage. A directory without one gets one. That of a member that starts
    /// with `--force-new-cluster` is not [saved](save_lineage) yet, since the start may still fail.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn settle_lineage(&mut self, is_forced: bool, now_ms: u64) -> Result<(), String> {
        let lineage = self.lineage(now_ms)?;
        self.lineage = Some(if is_forced { lineage.forced(now_ms) } else { lineage });
        Ok(())
    }

    /// The lineage in the directory's file, if that can be read.
    #[must_use]
    pub fn saved_lineage(&self) -> Option<Lineage> {
        read(&Folders::new(&self.root).read_mark(LINEAGE)?)
    }

    fn lineage(&self, now_ms: u64) -> Result<Lineage, String> {
        if let Some(saved) = self.saved_lineage() {
            return Ok(saved);
        }
        let id = random().map(|bytes| u64::from_le_bytes(std::array::from_fn(|at| bytes[at])))?;
        let lineage = self.first_lineage(id | 1, now_ms);
        // Without the file the rule only knows less, so a full disk does not end this start.
        let _ = save_lineage(&self.root, &lineage);
        Ok(lineage)
    }

    fn first_lineage(&self, id: u64, now_ms: u64) -> Lineage {
        // Only a tool makes a directory that is neither new nor has served.
        let is_made_by_tool = !self.is_new && !self.is_used() && !self.identity.member.has_joined;
        let is_restored = self.identity.birth != 0 || is_made_by_tool;
        let kind = if is_restored { Kind::Restored } else { Kind::Bootstrapped };
        let since_ms = if self.is_used() { 0 } else { now_ms };
        Lineage { id, kind: kind.into(), since_ms }
    }
}

/// Saves a lineage durably.
///
/// # Errors
/// The file cannot be written.
pub fn save_lineage(root: &Path, lineage: &Lineage) -> Result<(), String> {
    Folders::new(root).set_mark(LINEAGE, Some(&text(lineage)))
}

pub(super) fn text(lineage: &Lineage) -> String {
    let Lineage { id, since_ms, .. } = lineage;
    let kind = KINDS.iter().find(|(kind, _)| *kind == lineage.kind()).expect("each has a name").1;
    let line = format!("{kind} {id:016x} {since_ms}");
    format!("{line} {:08x}\n", crc32c(line.as_bytes()))
}

fn read(text: &str) -> Option<Lineage> {
    let (line, checksum) = text.trim_end().rsplit_once(' ')?;
    let [kind, id, since_ms] = Vec::from_iter(line.split(' ')).try_into().ok()?;
    let lineage = Lineage {
        id: u64::from_str_radix(id, 16).ok()?,
        kind: KINDS.iter().find(|(_, name)| *name == kind)?.0.into(),
        since_ms: since_ms.parse().ok()?,
    };
    (u32::from_str_radix(checksum, 16) == Ok(crc32c(line.as_bytes()))).then_some(lineage)
}

#[cfg(test)]
mod tests {
    use super::super::mark_used;
    use super::super::tests::{Scratch, member};
    use super::*;

    #[test]
    fn a_lineage_lasts_until_a_forced_one_is_saved() {
        let scratch = Scratch::new("lineage");
        let mut dir = DataDir::open(&scratch.data(), || Ok(member())).expect("a directory");
        let mut at = |is_forced, now_ms| {
            dir.settle_lineage(is_forced, now_ms).ok().and(dir.lineage).expect("a lineage")
        };
        let first = at(false, 500);
        assert_eq!((first.kind(), first.since_ms), (Kind::Bootstrapped, 500));
        let forced = at(true, 100);
        assert_eq!((forced.kind(), forced.since_ms, forced.id), (Kind::Forced, 501, first.id));
        assert_eq!(at(false, 600), first);
        save_lineage(&scratch.data(), &forced).expect("a file");
        assert_eq!(at(false, 800), forced);
    }

    #[test]
    fn a_directory_of_an_earlier_release_has_no_known_age() {
        let scratch = Scratch::new("lineage-earlier");
        let dir = DataDir::open(&scratch.data(), || Ok(member())).expect("a directory");
        mark_used(&dir.root).expect("a mark");
        assert_eq!(dir.lineage(500).map(|lineage| lineage.since_ms), Ok(0));
    }

    #[test]
    fn a_damaged_file_counts_as_missing() {
        let lineage = Lineage { id: 7, kind: Kind::Forced.into(), since_ms: 9 };
        let text = text(&lineage);
        assert_eq!(read(&text), Some(lineage));
        for len in 0..text.len() - 1 {
            assert_eq!(read(&text[..len]), None, "cut to {len}");
        }
        assert_eq!(read(&text.replace(" 9 ", " 8 ")), None);
    }
}
