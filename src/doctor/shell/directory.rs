//! Reads a data directory, whether a member runs on it or not.

use std::fs;
use std::path::{Path, PathBuf};

use crate::base::effect::AlarmKind;
use crate::base::members::{Member, Members};
use crate::doctor::facts::{
    DirectoryFacts, DirectoryState, Examination, HistoryOrigin, ListedMember, MemberFacts,
    Presence, RaisedAlarm,
};
use crate::node::{Boot, Disks, Loss, Refused, StartupPlan, StoreState, described, startup_plan};
use crate::offline::last_state::LastState;
use crate::runtime::clock::Clock;
use crate::runtime::storage::datadir::{
    BOLT, DataDir, DataLocation, MOVE_FOLDER, NEW_FOLDER, STORE, Servers, is_decoy, purge_warning,
    set_aside_folders,
};
use crate::runtime::storage::page_files::PageDir;
use crate::runtime::storage::recovery;
use crate::runtime::storage::segments::SegmentDir;
use crate::shard::wal::Layout;

/// A directory of which the small files have been read.
pub(super) struct Reading {
    root: PathBuf,
    facts: DirectoryFacts,
    store: Option<(DataDir, MemberFacts)>,
}

/// The data directories of the members that run on this machine, as far as this user can see them.
pub(super) fn of_processes() -> Vec<PathBuf> {
    let lock = Path::new(STORE).join("lock");
    let root_of = |process: PathBuf| {
        fs::read_to_string(process.join("comm"))
            .ok()
            .filter(|it| ["etcd\n", "ringbolt\n"].contains(&&it[..]))?;
        let mut files = fs::read_dir(process.join("fd")).ok()?.flatten();
        let file = files
            .find_map(|file| fs::read_link(file.path()).ok().filter(|it| it.ends_with(&lock)))?;
        file.ancestors().nth(3).filter(|root| DataDir::is_in_use(root)).map(Path::to_owned)
    };
    fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| root_of(entry.path()))
        .collect()
}

impl Reading {
    pub(super) fn of(root: &Path) -> Reading {
        let has = |name: &str| root.join(name).symlink_metadata().is_ok();
        let opened = DataDir::open_unchanged(root, Servers::Allowed);
        let state = match &opened {
            _ if is_decoy(&root.join(BOLT)) && has(NEW_FOLDER) => DirectoryState::Fenced,
            Ok(_) => DirectoryState::Intact,
            Err(_) if DataLocation::from(root).has_etcd_store() == Ok(true) => {
                if has(NEW_FOLDER) || has(MOVE_FOLDER) {
                    DirectoryState::Moving
                } else {
                    DirectoryState::Etcd
                }
            }
            Err(_)
                if root.join("member").try_exists().is_ok_and(|exists| !exists)
                    && !root.join("ringbolt").exists() =>
            {
                DirectoryState::Empty
            }
            Err(why) => DirectoryState::Refused(why.clone()),
        };
        let dir = opened.ok().filter(|_| state == DirectoryState::Intact);
        let facts = DirectoryFacts {
            path: root.display().to_string(),
            state,
            set_aside: set_aside_folders(root).iter().map(|folder| folder.remedy()).collect(),
            free_bytes: dir.as_ref().and_then(|dir| dir.marks(0).free_bytes),
            purge_warning: purge_warning(root),
        };
        let store = dir.map(|dir| {
            let member = of_marks(&dir);
            (dir, member)
        });
        Reading { root: root.canonicalize().unwrap_or_else(|_| root.to_owned()), facts, store }
    }

    pub(super) fn is_same(&self, other: &Reading) -> bool {
        self.root == other.root
    }

    pub(super) fn member(&self) -> Option<&MemberFacts> {
        self.store.as_ref().map(|(_, member)| member)
    }

    /// Reads the log too, unless the member runs and has told its end.
    pub(super) fn add_to(self, examination: &mut Examination) {
        let Reading { mut facts, store, .. } = self;
        let Some((dir, mut member)) = store else { return examination.directories.push(facts) };
        let is_running = member.presence != Presence::Stopped;
        let has_told =
            |it: &MemberFacts| it.id == member.id && (it.last_entry.is_some() || it.is_led());
        if !(is_running && examination.members.iter().any(has_told)) {
            let state = read_log(&dir, &mut member);
            // What a running member is writing may look damaged.
            if !is_running {
                facts.state = state;
            } else if state != DirectoryState::Intact {
                member = of_marks(&dir);
            }
        }
        examination.add(MemberFacts { directory: Some(facts), ..member });
    }
}

fn of_marks(dir: &DataDir) -> MemberFacts {
    let (marks, own) = (dir.marks(Clock::unix_ms() / 1_000), &dir.identity.member);
    let founders = own.founders.iter().map(|founder| {
        let (name, peer_urls) = (founder.name.clone(), founder.peer_urls.clone());
        (founder.id, Member { name, peer_urls, ..Member::default() })
    });
    let alone = (own.member_id, Member { peer_urls: own.peer_urls.clone(), ..Member::default() });
    let founders = Members::founding([alone].into_iter().chain(founders));
    let members = marks.roster.as_ref().map_or(&founders, |roster| &roster.members);
    let digests = marks.digests.as_ref().map(|saved| &saved.digests);
    MemberFacts {
        id: own.member_id.0,
        presence: if DataDir::is_in_use(&dir.root) { Presence::Running } else { Presence::Stopped },
        cluster_id: Some(own.cluster_id),
        origin: Some(HistoryOrigin {
            history_id: marks.roster.as_ref().map_or(0, |roster| roster.history),
            snapshot_id: dir.identity.birth,
            forced_ms: dir.saved_lineage().map_or(0, |lineage| lineage.forced_ms()),
        }),
        is_lost: marks.loss != Loss::None || marks.lacks_store,
        differs: marks.suspicion.is_some() || digests.is_some_and(|it| it.audited.is_none()),
        listed: listed(members),
        ..MemberFacts::default()
    }
}

fn listed(members: &Members) -> Vec<ListedMember> {
    described(members).into_iter().map(ListedMember::from).collect()
}

/// Looks at the log and the superblocks as a start does.
fn read_log(dir: &DataDir, member: &mut MemberFacts) -> DirectoryState {
    let (whose, marks) = (recovery::whose(dir), dir.marks(Clock::unix_ms() / 1_000));
    let (log, files) = (SegmentDir::new(dir.wal()), PageDir::new(dir.shards()));
    let disks = Disks { log: &log, files: &files };
    let boot = match startup_plan(disks, &whose, Layout::new(whose.shards, 1), marks, false) {
        Ok(StartupPlan::Boot(boot)) => *boot,
        Ok(_) => unreachable!("only a start that has copied a store switches to it"),
        Err(refused) => {
            member.has_store = Some(false);
            let why = recovery::refusal(dir, &refused);
            let is_damage =
                dir.wal().exists() && (refused.is_damage() || matches!(refused, Refused::Worn(_)));
            return if is_damage {
                DirectoryState::Damaged(why)
            } else {
                DirectoryState::Refused(why)
            };
        }
    };
    let state = state_of(dir, &boot);
    member.has_store = Some(boot.store == StoreState::Whole && !is_marked(&boot));
    member.is_lost |= boot.log_damage.is_some();
    member.term = Some(boot.recovered.hard_state.term.0);
    // Without a superblock, no entry of the log can be placed.
    if boot.store == StoreState::Missing && !boot.marks.lacks_store {
        return state;
    }
    let saved = boot.marks.digests.as_ref().filter(|saved| saved.fits(&boot.recovered));
    member.committed.extend(saved.iter().flat_map(|saved| saved.digests.milestones()));
    let LastState { last, committed, alarms, members } = LastState::of(boot, &whose);
    member.committed.push(committed);
    member.last_entry = Some(last.into());
    [member.revision, member.last_revision] =
        [committed, last].map(|point| point.revision.map(|revision| revision.0.unsigned_abs()));
    let alarms = alarms
        .iter()
        .map(|(id, kind)| RaisedAlarm { is_corrupt: kind == AlarmKind::Corrupt, member: id.0 });
    member.alarms = alarms.collect();
    if members.is_removed(whose.member) {
        member.listed.retain(|listed| listed.id != member.id);
    }
    state
}

/// A member without peers starts on its pages, although an earlier run has found damage in them.
fn is_marked(boot: &Boot) -> bool {
    boot.marks.damage.is_some() && !boot.marks.has_peers
}

fn state_of(dir: &DataDir, boot: &Boot) -> DirectoryState {
    match boot.store_damage.as_ref().or(boot.log_damage.as_ref()) {
        Some(damage) => DirectoryState::Damaged(recovery::refusal(dir, damage)),
        None if is_marked(boot) => DirectoryState::Damaged(Refused::Marked.to_string()),
        None if dir.identity.birth != 0 && !dir.is_used() && !boot.marks.lacks_store => {
            DirectoryState::Restored
        }
        None => DirectoryState::Intact,
    }
}
