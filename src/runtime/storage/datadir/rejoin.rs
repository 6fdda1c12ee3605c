//! Makes a member an empty one of another member's cluster.
//!
//! The running member writes its next identity to the file `rejoin`. Each start that finds this
//! file moves the old data away, makes empty page files, and then renames the file to `identity`.
//! So a crash at any step leaves the rest to the next start.

use std::fs;
use std::io;
use std::path::Path;

use super::advice::path_word;
use super::aside::ASIDE;
use super::identity::{Identity, NewMember};
use super::lineage::{self, LINEAGE, NEXT_LINEAGE};
use super::marks::{DAMAGED, DIGESTS, LOST, PEERS, REJOINED, SUSPECT};
use super::{Folders, make_folder, random, sync_folder};
use crate::config::Founder;
use crate::node::{Rejoin, RejoinCause};

/// The next identity of a member that has data of its own, and of one that has none.
const REJOIN: &str = "rejoin";
const REJOIN_EMPTY: &str = "rejoin-empty";
/// Becomes [`REJOINED`] with the rejoin, so one that a crash has prevented does not count.
const NEXT_REJOINED: &str = "rejoined-next";

/// Notes, durably, that the next start rejoins. `now_s` counts from 1970.
///
/// # Errors
/// The identity cannot be read, or the next one cannot be written.
pub fn mark_rejoin(root: &Path, rejoin: &Rejoin, now_s: u64) -> Result<(), String> {
    let folders = Folders::new(root);
    let (id, peer_urls) = (rejoin.member, rejoin.peer_urls.clone());
    let mut member = NewMember { shards: 1, has_joined: true, ..folders.read_identity()?.member };
    // The members of its flags are known only if the IDs and the history are those of the flags.
    let has_same_ids = (member.cluster_id, member.member_id) == (rejoin.cluster, rejoin.own);
    member
        .founders
        .retain(|one| has_same_ids && rejoin.cause == RejoinCause::Empty && one.id != id);
    member.founders.push(Founder { id, peer_urls, name: String::new() });
    (member.cluster_id, member.member_id) = (rejoin.cluster, rejoin.own);
    let identity = Identity { birth: rejoin.birth, ..Identity::new(member, random()?) };
    let lineage = rejoin.lineage.as_ref().map(lineage::text).unwrap_or_default();
    folders.set_mark(NEXT_LINEAGE, Some(&lineage))?;
    if rejoin.cause == RejoinCause::Diverged {
        folders.set_mark(NEXT_REJOINED, Some(&format!("{now_s}\n")))?;
    }
    let mark = if rejoin.cause == RejoinCause::Empty { REJOIN_EMPTY } else { REJOIN };
    folders.set_mark(mark, Some(&identity.text()))
}

impl Folders<'_> {
    /// Completes a rejoin, if one has begun.
    pub(super) fn settle_rejoin(&self, notes: &mut Vec<String>) -> Result<(), String> {
        let marks = [REJOIN, REJOIN_EMPTY];
        let Some(mark) = marks.into_iter().find(|name| self.at("ringbolt").join(name).exists())
        else {
            return Ok(());
        };
        // The upper half of the directory's ID names the folder. Clients must not learn all of it.
        let aside = format!("{ASIDE}{:08x}", self.read_identity()?.data_dir_id >> 96);
        let failed = |why| self.failed("set aside the data in", "ringbolt", &why);
        self.set_aside(&aside).map_err(failed)?;
        self.make("ringbolt/shards")?;
        self.make_page_files("ringbolt/shards", 1)?;
        if mark == REJOIN_EMPTY {
            self.remove(&format!("ringbolt/wal/{aside}"))?;
        }
        let own = self.at("ringbolt");
        for (next, name) in [(NEXT_LINEAGE, LINEAGE), (NEXT_REJOINED, REJOINED)] {
            if own.join(next).exists() {
                fs::rename(own.join(next), own.join(name)).map_err(failed)?;
            }
        }
        fs::rename(own.join(mark), own.join("identity"))
            .and_then(|()| sync_folder(&own))
            .map_err(failed)?;
        if mark == REJOIN_EMPTY {
            return self.remove(&format!("ringbolt/{aside}"));
        }
        notes.push(format!(
            "this member's own data was set aside in ringbolt/{aside} and ringbolt/wal/{aside}; \
             to get it back, run `ringbolt utl snapshot save aside.db --data-dir {}`",
            path_word(&own.join(&aside))
        ));
        Ok(())
    }

    /// Moves the store, the marks and the log into folders of this name. The log may be on another
    /// disk, so it gets a folder of its own.
    fn set_aside(&self, name: &str) -> io::Result<()> {
        let (own, wal) = (self.at("ringbolt"), self.at("ringbolt/wal"));
        let store = ["shards", "used", LOST, DAMAGED, PEERS, DIGESTS, SUSPECT].map(str::to_owned);
        for (folder, names) in [(&own, store.to_vec()), (&wal, self.log_files()?)] {
            let aside = folder.join(name);
            make_folder(&aside)?;
            for name in names {
                // An interrupted start may have made new page files already.
                if folder.join(&name).exists() && !aside.join(&name).exists() {
                    fs::rename(folder.join(&name), aside.join(&name))?;
                }
            }
            sync_folder(&aside).and_then(|()| sync_folder(folder))?;
        }
        self.make_readable(name)
    }
}

#[cfg(test)]
mod tests {
    use super::super::DataDir;
    use super::super::tests::{Scratch, member};
    use super::*;
    use crate::base::MemberId;

    #[test]
    fn a_rejoin_keeps_the_old_data_whichever_step_a_crash_ends() {
        for steps in 0..=2 {
            let scratch = Scratch::new(&format!("rejoin-{steps}"));
            let open = || DataDir::open(&scratch.data(), || Ok(member())).expect("a directory");
            let dir = open();
            fs::write(dir.shards().join("0.pages"), "pages").expect("a store");
            fs::write(dir.wal().join("0-1.seg"), "log").expect("a log");
            let peer_urls = vec!["http://a:1".to_owned()];
            let rejoin = Rejoin {
                cluster: 8,
                own: MemberId(7),
                member: MemberId(2),
                peer_urls,
                birth: 3,
                lineage: None,
                cause: RejoinCause::RolledBack,
            };
            mark_rejoin(&dir.root, &rejoin, 0).expect("a mark");
            let (folders, before) = (Folders::new(&dir.root), dir.identity.clone());
            let aside = format!("set-aside-{:08x}", before.data_dir_id >> 96);
            let done: [&dyn Fn() -> bool; 2] = [&|| folders.set_aside(&aside).is_ok(), &|| {
                folders.make("ringbolt/shards").is_ok()
                    && folders.make_page_files("ringbolt/shards", 1).is_ok()
            }];
            assert!(done[..steps].iter().all(|step| step()));
            drop(dir);

            let dir = open();
            let read = |path: &str| fs::read_to_string(dir.scratch().join(path)).expect("a file");
            assert_eq!(read(&format!("{aside}/shards/0.pages")), "pages");
            assert_eq!(read(&format!("wal/{aside}/0-1.seg")), "log");
            let old = DataDir::open_to_read(&dir.scratch().join(&aside)).expect("a directory");
            assert!(old.wal().join("0-1.seg").exists() && old.identity == before);
            assert!(dir.marks(0).lacks_store && !dir.wal().join("0-1.seg").exists());
            let NewMember { cluster_id, member_id, .. } = dir.identity.member;
            assert_eq!((cluster_id, member_id, dir.identity.birth), (8, MemberId(7), 3));
            assert_ne!(dir.identity.data_dir_id, before.data_dir_id);
        }
    }

    #[test]
    fn only_a_rejoin_that_has_begun_counts_for_the_day() {
        for has_begun in [false, true] {
            let scratch = Scratch::new(&format!("rejoin-counts-{has_begun}"));
            let open = || DataDir::open(&scratch.data(), || Ok(member())).expect("a directory");
            let rejoin = Rejoin {
                cluster: 8,
                own: MemberId(7),
                member: MemberId(2),
                peer_urls: vec!["http://a:1".to_owned()],
                birth: 3,
                lineage: None,
                cause: RejoinCause::Diverged,
            };
            mark_rejoin(&open().root, &rejoin, 0).expect("a mark");
            if !has_begun {
                fs::remove_file(scratch.data().join("ringbolt").join(REJOIN)).expect("the mark");
            }
            assert_eq!(open().marks(0).rejoin_wait_ms > 0, has_begun);
        }
    }
}
