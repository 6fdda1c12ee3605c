//! `utl set-aside` and `snapshot restore --replace` on a member whose log is in `--wal-dir`.

use std::fs;
use std::process::Command;

use crate::member::{Folder, Member, Ports, STOP_LIMIT, binary, ctl, tool};

/// A stopped member with the keys "early" and "late", and a snapshot that has the first.
struct Stopped {
    folder: Folder,
    ports: Ports,
}

impl Stopped {
    fn new() -> Stopped {
        let stopped = Stopped { folder: Folder::new("set-aside"), ports: Ports::free() };
        let (_member, file) = (stopped.launch().serving(), stopped.path("etcd.db"));
        for words in [&["put", "early", "x"], &["snapshot", "save", &file], &["put", "late", "x"]] {
            ctl(&stopped.ports.client, words).expect("a call");
        }
        stopped
    }

    fn path(&self, name: &str) -> String {
        self.folder.path.join(name).display().to_string()
    }

    fn launch(&self) -> Member {
        let flags =
            [&format!("--wal-dir={}", self.path("wal")), "--cores=1", "--wal-segment-bytes=8MiB"];
        Member::launch(&self.folder.path, &self.ports, &flags)
    }

    fn keys(&self) -> String {
        let member = self.launch().serving();
        let keys =
            ctl(&member.ports.client, &["get", "", "--prefix", "--keys-only"]).expect("keys");
        Vec::from_iter(keys.split_whitespace()).join(" ")
    }

    fn restore(&self, file: &str) -> Result<String, String> {
        tool(&[
            "utl",
            "snapshot",
            "restore",
            &self.path(file),
            "--replace",
            "--data-dir",
            &self.path("data"),
        ])
    }

    /// Whether a folder that was set aside has all of the old data.
    fn has_old_data(&self) -> bool {
        let copy = self.path("old.db");
        let saves_all = |folder: &str| {
            let said = tool(&["utl", "snapshot", "save", &copy, "--data-dir", folder]);
            said.is_ok_and(|said| said.ends_with("revision 3\n"))
        };
        let folders = fs::read_dir(self.path("data")).expect("a folder").flatten();
        folders
            .filter(|it| it.file_name().to_string_lossy().starts_with("member.aside-"))
            .any(|it| saves_all(&it.path().to_string_lossy()))
    }
}

#[test]
fn data_moves_together_with_its_log_and_only_for_a_good_snapshot() {
    let stopped = Stopped::new();
    assert!(stopped.restore("missing.db").is_err());
    assert_eq!(stopped.keys(), "early late");
    stopped.restore("etcd.db").expect("a restore");
    assert_eq!(stopped.keys(), "early");
    assert!(stopped.restore("etcd.db").is_err_and(|why| why.contains("already")));
    assert!(stopped.has_old_data());
    tool(&["utl", "set-aside", "--data-dir", &stopped.path("data")]).expect("it is stopped");
    let cancelled = tool(&["utl", "move", "--cancel", "--data-dir", &stopped.path("data")]);
    assert!(cancelled.is_err_and(|why| why.contains("too late")));
    assert_eq!(stopped.keys(), "");
}

#[test]
fn a_restore_that_is_killed_at_any_step_is_completed_by_its_repetition() {
    if Command::new("strace")
        .args(["-o", "/dev/null", "true"])
        .status()
        .is_ok_and(|it| it.success())
    {
        for call in ["rename", "unlink"] {
            let is_killed_at = |number: &usize| {
                let stopped = Stopped::new();
                let mut killed = Command::new("strace");
                killed.args([
                    "-o",
                    "/dev/null",
                    "-e",
                    &format!("inject=/^{call}:signal=KILL:when={number}"),
                ]);
                killed.arg(binary()).args(["utl", "snapshot", "restore", &stopped.path("etcd.db")]);
                let ended =
                    killed.args(["--replace", "--data-dir", &stopped.path("data")]).output();
                let repeated = stopped.restore("etcd.db");
                assert!(
                    repeated.as_ref().err().is_none_or(|why| why.contains("already")),
                    "{repeated:?}"
                );
                assert_eq!(
                    (stopped.keys(), stopped.has_old_data()),
                    ("early".into(), true),
                    "{call} {number}"
                );
                !ended.expect("strace").status.success()
            };
            assert!((1..).take_while(is_killed_at).count() > 3);
        }
    } else {
        ringbolt::sim::not_checked("strace does not run here");
    }
}

#[test]
fn the_advice_for_an_old_log_keeps_a_restored_store() {
    let stopped = Stopped::new();
    fs::remove_dir_all(stopped.path("data"))
        .and_then(|()| fs::create_dir(stopped.path("data")))
        .expect("a new disk");
    stopped.restore("etcd.db").expect("a restore");
    let mut refused = stopped.launch();
    refused.wait(STOP_LIMIT);
    let line = refused.fatal_line();
    let advice = Vec::from_iter(line.split('`').nth(1).expect("a command").split(' ').skip(1));
    for _ in 0..2 {
        tool(&advice).expect("the advice");
    }
    assert_eq!(stopped.keys(), "early");
    assert!(tool(&advice).is_err());
}

#[test]
fn a_move_back_keeps_writes_that_came_after_its_snapshot() {
    let stopped = Stopped::new();
    let (file, data) = (stopped.path("back.db"), stopped.path("data"));
    let member = stopped.launch().serving();
    let call = |words: &[&str]| ctl(&member.ports.client, words).expect("a call");
    let steps = call(&["move-back", "--to=3.7", &file]);
    call(&["move-back", "--cancel"]);
    call(&["lease", "grant", "600"]);
    drop(member);
    let checksum = steps.split_whitespace().skip_while(|it| *it != "--expect-checksum").nth(1);
    let flag = format!("--expect-checksum={}", checksum.expect("a checksum"));
    let refused =
        tool(&["utl", "snapshot", "restore", &file, &flag, "--replace", "--data-dir", &data]);
    assert!(refused.is_err_and(|why| why.contains("has taken writes again")));
    assert!(!stopped.has_old_data());
}

#[test]
fn a_wrong_directory_is_refused() {
    let stopped = Stopped::new();
    let set_aside = |dir: &str, more: &[&str]| {
        tool(&[&["utl", "set-aside", "--data-dir", &stopped.path(dir)], more].concat())
            .expect_err(dir)
    };
    ["empty", "lib/ringbolt", "linked"]
        .iter()
        .try_for_each(|it| fs::create_dir_all(stopped.path(it)))
        .expect("folders");
    std::os::unix::fs::symlink("../data/member", stopped.path("linked/member")).expect("a link");
    assert!(set_aside("linked", &[]).contains("is a mount point or a link"));
    let member = stopped.launch().serving();
    assert!(set_aside("empty", &["--wal-dir", &stopped.path("wal")]).contains("a server runs"));
    for dir in ["lib", "", "missing"] {
        assert!(set_aside(dir, &[]).contains("check --data-dir"));
    }
    drop(member);
    assert_eq!(stopped.keys(), "early late");
}
