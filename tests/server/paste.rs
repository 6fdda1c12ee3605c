//! Pastes each block of the manual that changes a binary, a unit or a manifest into an interactive
//! shell, and makes each of its commands fail once. tests/go/move_guide_test.go runs the blocks of
//! the move with real servers.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::member::{Folder, paste};

/// Each block by words that only it has, with the block that comes before it.
const BLOCKS: [(&str, Option<&str>); 9] = [
    ("EnvironmentFile", None),
    ("ETCD_MOVE_FROM=", None),
    ("--etcd-servers=", None),
    ("podman build", None),
    ("has switched", Some("ETCD_MOVE_FROM=")),
    ("mv $bin/etcd.old", Some("ETCD_MOVE_FROM=")),
    ("etcd-ringbolt.yaml", Some("podman build")),
    ("ringbolt.service $unit", None),
    ("$patch", None),
];
/// Counts a command, and fails if its number is in the file `fail`.
const GATE: &str = "#!/bin/sh\nread -r n <ROOT/count; echo $((n + 1)) >ROOT/count\n\
                    read -r fail <ROOT/fail; [ $((n + 1)) != $fail ] || exit 1\n";
const REAL: [&str; 10] = ["awk", "cat", "cp", "grep", "install", "ln", "mkdir", "mv", "rm", "sed"];
const RINGBOLT: &str = "echo This member has switched to Ringbolt";
/// What no block may lose has this word.
const NEEDED: &str = "needed";
/// The programs and the files of a machine.
const FILES: [(&str, &str); 20] = [
    ("bin/etcdctl", "GATE echo 1, started, m1, https://a:2380, https://a:2379, false"),
    ("bin/ringbolt", "GATE RINGBOLT"),
    ("bin/pidof", "GATE echo 7"),
    ("bin/ctr", "GATE "),
    ("bin/kill", "GATE "),
    ("bin/podman", "GATE "),
    ("bin/sleep", "GATE "),
    ("bin/systemctl", "GATE "),
    ("root/ringbolt", "GATE RINGBOLT"),
    ("root/etcd.yaml", "needed: from an earlier move"),
    ("usr/local/bin/etcd", "GATE echo etcd Version: 3.6, needed"),
    ("usr/local/bin/etcd.old", "GATE echo etcd Version: 3.4, needed"),
    ("etc/kubernetes/manifests/etcd.yaml", "needed:\n  - etcd\n  image: etcd:3\n"),
    ("etc/kubernetes/manifests/kube-apiserver.yaml", "needed:\n  - --etcd-servers=here\n"),
    ("etc/systemd/system/ringbolt.service", "needed: the operator's flags"),
    ("target/release/ringbolt", "GATE RINGBOLT"),
    ("docs/deploy/ringbolt.service", "a unit"),
    ("docs/deploy/kubeadm-patches/etcd0+strategic.yaml", "image: example\n"),
    ("count", "0\n"),
    ("fail", "0\n"),
];

fn pages() -> Vec<String> {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    let files =
        [docs.join("deploy"), docs].into_iter().flat_map(|it| fs::read_dir(it).expect("a folder"));
    let files = files
        .map(|file| file.expect("a file").path())
        .filter(|it| it.extension() == Some("md".as_ref()));
    files.map(|file| fs::read_to_string(file).expect("a page")).collect()
}

/// The blocks in parentheses, and all other lines.
fn split(page: &str) -> (Vec<String>, Vec<&str>) {
    let (mut blocks, mut others, mut lines) = (Vec::new(), Vec::new(), page.lines());
    while let Some(line) = lines.next() {
        match line.trim() {
            "(" => {
                let inner = Vec::from_iter(lines.by_ref().take_while(|line| line.trim() != ")"));
                blocks.push(format!("(\n{}\n)", inner.join("\n")));
            }
            _ => others.push(line),
        }
    }
    (blocks, others)
}

fn block(words: &str) -> String {
    let all = pages().into_iter().flat_map(|page| split(&page).0);
    let found: [String; 1] =
        Vec::from_iter(all.filter(|it| it.contains(words))).try_into().expect(words);
    found.concat()
}

/// A folder that stands for the root of a machine.
struct Machine(Folder);

impl Machine {
    fn new(before: Option<&str>) -> Machine {
        let machine = Machine(Folder::new("paste"));
        let gate = GATE.replace("ROOT", &machine.0.path.to_string_lossy());
        let real = REAL.map(|name| {
            (format!("bin/{name}"), format!("GATE PATH=/usr/bin:/bin exec {name} \"$@\""))
        });
        for (name, text) in
            real.into_iter().chain(FILES.map(|(name, text)| (name.into(), text.into())))
        {
            let path = machine.0.path.join(name);
            fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
            fs::write(&path, text.replace("GATE ", &gate).replace("RINGBOLT", RINGBOLT))
                .expect("a file");
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("a mode");
        }
        if let Some(words) = before {
            machine.paste(&block(words), 0).0.expect("the block before");
        }
        machine
    }

    /// Also returns how many commands have begun. The one with the number `fail` fails.
    fn paste(&self, block: &str, fail: usize) -> (Result<String, String>, usize) {
        let root = &self.0.path;
        fs::write(root.join("count"), "0\n")
            .and(fs::write(root.join("fail"), format!("{fail}\n")))
            .expect("files");
        let mut block = block.to_owned();
        for start in [" ", "=", ">", "("] {
            for folder in ["/etc/", "/usr/", "/var/", "/root/"] {
                block = block.replace(&format!("{start}{folder}"), &format!("{start}ROOT{folder}"));
            }
        }
        let typed = format!("enable -n kill\n{}", block.replace("ROOT", &root.to_string_lossy()));
        let done = paste(&typed, |shell| {
            shell
                .current_dir(root)
                .env("PATH", root.join("bin"))
                .env("ETCDCTL_USER", "root:a\"b$c");
        });
        let count = fs::read_to_string(root.join("count")).expect("a count");
        (done, count.trim().parse().expect("a number"))
    }

    /// The contents of all files, also through links.
    fn files(&self) -> BTreeMap<PathBuf, String> {
        let (root, mut files) = (&self.0.path, BTreeMap::new());
        let mut paths = Vec::from(["etc", "root", "usr"].map(|name| root.join(name)));
        while let Some(path) = paths.pop() {
            if let Ok(entries) = fs::read_dir(&path) {
                paths.extend(entries.map(|entry| entry.expect("an entry").path()));
                continue;
            }
            let text =
                fs::read_to_string(&path).expect("a file").replace(&*root.to_string_lossy(), "");
            files.insert(path.strip_prefix(root).expect("below the root").to_owned(), text);
        }
        files
    }
}

#[test]
fn each_block_stops_at_its_first_failure_loses_nothing_and_can_be_repeated() {
    for (words, before) in BLOCKS {
        let (block, machine) = (block(words), Machine::new(before));
        let start = machine.files();
        let (done, commands) = machine.paste(&block, 0);
        done.expect(words);
        let end = machine.files();
        assert_ne!(start, end, "{words} changes nothing");
        for fail in 0..=commands {
            let machine = Machine::new(before);
            let (done, begun) = machine.paste(&block, fail);
            assert!(
                fail == 0 || done.is_err() && begun == fail,
                "{words} goes on after command {fail}"
            );
            let between = machine.files();
            for live in [
                "usr/local/bin/etcd",
                "etc/kubernetes/manifests/etcd.yaml",
                "etc/kubernetes/manifests/kube-apiserver.yaml",
            ] {
                let live = Path::new(live);
                assert!(
                    [&start[live], &end[live]].contains(&&between[live]),
                    "{words}, {fail}: {live:?}"
                );
            }
            machine.paste(&block, 0).0.expect("a repetition");
            let repeated = machine.files();
            for (path, text) in
                end.iter().filter(|(path, _)| !path.to_string_lossy().ends_with('~'))
            {
                assert_eq!(
                    repeated.get(path),
                    Some(text),
                    "{words}, after command {fail}: {path:?}"
                );
            }
            for text in start.values().filter(|text| text.contains(NEEDED)) {
                let has = |files: &BTreeMap<_, String>| files.values().any(|kept| kept == text);
                assert!(has(&between) && has(&repeated), "{words}, {fail}: it has lost {text}");
            }
        }
    }
}

#[test]
fn a_way_back_leaves_a_node_alone_that_was_not_swapped() {
    for words in ["mv $bin/etcd.old", "etcd-ringbolt.yaml"] {
        let machine = Machine::new(None);
        let start = machine.files();
        machine.paste(&block(words), 0).0.expect(words);
        assert_eq!(machine.files(), start);
    }
}

#[test]
fn an_unset_variable_stops_a_block() {
    let machine = Machine::new(None);
    let start = machine.files();
    assert!(
        machine.paste(&format!("unset ETCDCTL_USER\n{}", block("EnvironmentFile")), 0).0.is_err()
    );
    assert_eq!(machine.files(), start);
}

#[test]
fn the_manual_has_no_other_block_that_moves_or_removes_files() {
    let pages = pages();
    let (blocks, others): (Vec<_>, Vec<_>) = pages.iter().map(|page| split(page)).unzip();
    assert_eq!(blocks.concat().len(), BLOCKS.len());
    for line in others.concat().into_iter().map(|line| line.trim().trim_start_matches("$ ")) {
        assert!(
            !["mv ", "rm ", "cp ", "ln -sf"].iter().any(|word| line.starts_with(word)),
            "{line}"
        );
    }
}
