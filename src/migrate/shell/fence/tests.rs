use std::os::unix::fs::MetadataExt as _;

use tempfile::TempDir;

use super::*;
use crate::base::MemberId;
use crate::runtime::storage::datadir::{DataDir, NewMember};
use crate::sim::not_checked;

/// Where an operator has put etcd's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Usual,
    WalDir,
    /// `--wal-dir`, and an older log in `member/wal`.
    WalDirAndOldLog,
    /// This path is a link to another disk.
    Elsewhere(&'static str),
}

struct Site {
    _folders: [TempDir; 2],
    root: PathBuf,
    wal_dir: Option<PathBuf>,
}

fn member() -> NewMember {
    let (member_id, peer_urls) = (MemberId(2), vec!["http://localhost:2380".to_owned()]);
    NewMember {
        cluster_id: 1,
        member_id,
        peer_urls,
        shards: 1,
        founders: Vec::new(),
        has_joined: false,
    }
}

impl Site {
    /// The directory of an etcd, and a new store in it. `None`: there is no second disk.
    fn new(place: Place) -> Option<Site> {
        let (near, far) = (TempDir::new().expect("a folder"), TempDir::new_in("/dev/shm").ok()?);
        let [own, other] = [&near, &far].map(|it| fs::metadata(it).expect("a folder").dev());
        (own != other).then_some(())?;
        let has_wal_dir = matches!(place, Place::WalDir | Place::WalDirAndOldLog);
        let (root, wal_dir) = (near.path().join("data"), far.path().join("log"));
        let target = far.path().join("target");
        let site = Site { _folders: [near, far], root, wal_dir: has_wal_dir.then_some(wal_dir) };
        let fence = site.fence();
        let mut files = vec![fence.log_folder().join("0-0.wal"), fence.at("member/snap/1-1.snap")];
        files.extend((place == Place::WalDirAndOldLog).then(|| fence.at("member/wal/0-0.wal")));
        if let Place::Elsewhere(tail) = place {
            let path = fence.at(tail);
            fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
            if tail != BOLT {
                fs::create_dir(&target).expect("a folder");
            }
            symlink(target, path).expect("a link");
        }
        let bolt = [&[0; 16][..], &0xED0C_DAED_u32.to_le_bytes()].concat();
        for path in files.iter().chain([&fence.bolt_file()]) {
            fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
            fs::write(path, &bolt).expect("a file");
        }
        site.import();
        Some(site)
    }

    fn fence(&self) -> Fence<'_> {
        Fence(DataLocation { root: &self.root, wal_dir: self.wal_dir.as_deref() })
    }

    fn import(&self) {
        let made = DataDir::make_unsealed(&self.fence().new_folder(), member()).expect("a store");
        fs::write(made.wal().join("0-1.seg"), "entries").expect("a file");
        made.seal().expect("a store");
    }

    /// All names in the folders of etcd.
    fn names(&self) -> Vec<PathBuf> {
        let folders = [self.root.clone(), self.fence().at("member")];
        let folders = folders.into_iter().chain(self.fence().etcd_folders());
        let entries = folders.flat_map(|folder| fs::read_dir(folder).expect("a folder"));
        let mut names: Vec<_> = entries.map(|entry| entry.expect("an entry").path()).collect();
        names.sort();
        names
    }
}

#[test]
fn after_a_crash_at_any_step_only_one_of_the_two_servers_starts() {
    let elsewhere = ["member", "member/wal", "member/snap", BOLT].map(Place::Elsewhere);
    let places = [Place::Usual, Place::WalDir, Place::WalDirAndOldLog].into_iter().chain(elsewhere);
    let steps = FenceStage::Open.steps();
    for (place, done) in places.flat_map(|place| (0..steps.len()).map(move |done| (place, done))) {
        let Some(site) = Site::new(place) else {
            return not_checked("/dev/shm is not another file system");
        };
        let (fence, before) = (site.fence(), site.names());
        let open = || DataDir::open(fence.0, || Err("the store is gone".to_owned()));
        assert_eq!((fence.rehearse(), &site.names()), (Ok(()), &before), "{place:?}");
        fence.0.replace_file(NEW_FOLDER, LOG_END, b"7").expect("a file");
        steps[..done].iter().for_each(|step| fence.take(*step).expect("a step"));
        let stage = fence.stage().expect("a stage").expect("a takeover");
        assert!(stage == FenceStage::Crossed || open().is_err(), "{place:?} {done}");
        assert!(fence.has_imported(7) && !fence.has_imported(8));
        if stage == FenceStage::Open {
            fence.discard_new().expect("discarded");
            site.import();
            assert_eq!(site.names(), before, "{place:?} {done}");
        }
        fence.finish(stage).expect("the rest");
        assert_eq!(fence.stage(), Ok(None));
        let opened = open().expect("our directory");
        assert!(opened.identity.member == member() && opened.wal().join("0-1.seg").exists());
        let kept_log = fence.kept_folders(&fence.log_folder()).map(|it| it.join("0-0.wal"));
        assert!(kept_log.iter().any(|log| log.exists()) && fence.kept_bolt_file().exists());
        assert!(!fence.log_folder().join("0-0.wal").exists() && !is_decoy(&fence.kept_bolt_file()));
    }
}

#[test]
fn a_rehearsal_finds_what_would_fail_after_the_decoy() {
    for name in ["proxy", "ringbolt", "member/etcd-before", "member/wal", "log-id", "0-9.seg"] {
        let Some(site) = Site::new(Place::WalDir) else {
            return not_checked("/dev/shm is not another file system");
        };
        let is_in_log = ["log-id", "0-9.seg"].contains(&name);
        let folder = if is_in_log { site.fence().log_folder() } else { site.root.clone() };
        fs::write(folder.join(name), "").expect("a file");
        let why = site.fence().rehearse().expect_err(name);
        assert!(why.contains(name) && why.contains("away"), "{why}");
    }
}
