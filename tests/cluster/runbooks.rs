//! The runbooks, with their commands taken from docs/runbooks.md. Each one runs on the result of
//! each other one, and after each of the accidents that they are written for.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use ringbolt::wire::etcdserverpb as pb;

use crate::member::{
    Folder, Member, Ports, READY, STOP_LIMIT, binary, ctl, diagnosed, list, paste, put, real_etcd,
    run, wait_for,
};

const PAGE: &str = include_str!("../../docs/runbooks.md");
const EXAMPLE_CLUSTER: &str =
    "m1=https://10.0.0.1:2380,m2=https://10.0.0.2:2380,m3=https://10.0.0.3:2380";
const ADD: &str = "## Add a member";
const MOVE_ASIDE: &str = "### Move a member's data aside";
const MEMBERS_MAX: usize = 4;

const RUNBOOKS: [fn(&mut Site); 12] = [
    Site::add_a_member,
    Site::replace_a_machine,
    Site::replace_a_disk,
    Site::change_an_address,
    Site::replace_a_corrupt_member,
    Site::recover_a_quorum,
    Site::restore_a_backup,
    Site::roll_back_a_machine,
    Site::upgrade,
    Site::start_a_founder_late,
    Site::salvage,
    Site::move_back_and_take_over,
];

/// The commands of a section: its indented lines, or those with a prompt if it shows output too.
fn commands(heading: &str) -> String {
    let section = PAGE.split_once(&format!("{heading}\n")).expect(heading).1;
    let lines = section.lines().take_while(|line| !line.starts_with('#'));
    let commands = Vec::from_iter(lines.filter(|line| line.starts_with("    ")));
    assert!(!commands.is_empty(), "{heading} has no commands");
    let typed = Vec::from_iter(commands.iter().filter_map(|line| line.trim().strip_prefix("$ ")));
    if typed.is_empty() { commands.join("\n") } else { typed.join(" &&\n") }
}

struct Machine {
    /// Dropped before its folder.
    process: Option<Member>,
    folder: Folder,
    ports: Ports,
    /// `--initial-cluster` and its state, which stay on the machine after the first start.
    flags: Vec<String>,
}

/// The members of a cluster, by the number in their names.
struct Site {
    machines: BTreeMap<usize, Machine>,
    /// Has the links `etcdctl` and `ringbolt`, and the snapshot.
    tools: Folder,
    /// Keys that were acknowledged.
    written: i64,
    /// Counts the runbooks, so that they act on changing members.
    turns: usize,
    /// Whether the next runbook checks that the doctor names it. That takes seconds.
    asks_doctor: bool,
}

impl Site {
    /// Three members that have bootstrapped together, or have grown from one as with kubeadm.
    fn new(is_grown: bool) -> Site {
        let tools = Folder::new("runbooks");
        for name in ["etcdctl", "ringbolt"] {
            symlink(binary(), tools.path.join(name)).expect("a link");
        }
        let mut site =
            Site { machines: BTreeMap::new(), tools, written: 0, turns: 0, asks_doctor: false };
        let first = Vec::from_iter((0..if is_grown { 1 } else { 3 }).map(|_| site.new_machine()));
        let flags = vec![format!("--initial-cluster={}", site.initial_cluster())];
        site.machines.values_mut().for_each(|machine| machine.flags.clone_from(&flags));
        site.start(&first, &[]);
        site.grow();
        site.check();
        site
    }

    fn new_machine(&mut self) -> usize {
        let number = self.machines.keys().last().map_or(1, |last| last + 1);
        let (folder, mut ports) = (Folder::new("runbooks-member"), Ports::free());
        // At 127.0.0.1 a member that bootstraps alone expects no peer.
        ports.peer = ports.peer.replace("127.0.0.1", "127.0.0.2");
        self.machines.insert(number, Machine { process: None, folder, ports, flags: Vec::new() });
        number
    }

    fn all(&self) -> Vec<usize> {
        self.machines.keys().copied().collect()
    }

    fn any(&mut self) -> usize {
        self.turns += 1;
        self.all()[self.turns % self.machines.len()]
    }

    fn machine(&mut self, number: usize) -> &mut Machine {
        self.machines.get_mut(&number).expect("a machine")
    }

    fn data_dir(&self, number: usize) -> PathBuf {
        self.machines[&number].folder.path.join("data")
    }

    fn initial_cluster(&self) -> String {
        let named = |(number, it): (_, &Machine)| format!("m{number}=http://{}", it.ports.peer);
        Vec::from_iter(self.machines.iter().map(named)).join(",")
    }

    fn endpoints(&self) -> String {
        let running = self.machines.values().filter(|machine| machine.process.is_some());
        Vec::from_iter(running.map(|machine| &machine.ports.client[..])).join(",")
    }

    fn launch(&mut self, number: usize, more: &[&str]) {
        let (name, machine) = (format!("--name=m{number}"), self.machine(number));
        let mut flags = vec![&name[..], "--strict-reconfig-check=false", "--cores=1"];
        flags.extend(["--wal-segment-bytes=8MiB", "--initial-storage-format=2"]);
        flags.extend(machine.flags.iter().map(String::as_str).chain(more.iter().copied()));
        machine.process = Some(Member::launch(&machine.folder.path, &machine.ports, &flags));
    }

    fn start(&mut self, numbers: &[usize], more: &[&str]) {
        numbers.iter().for_each(|number| self.launch(*number, more));
        numbers.iter().for_each(|number| self.process(*number).wait_logged(READY));
    }

    fn process(&self, number: usize) -> &Member {
        self.machines[&number].process.as_ref().expect("a member that runs")
    }

    fn stop(&mut self, number: usize) {
        if let Some(mut process) = self.machine(number).process.take() {
            process.signal("TERM");
            process.wait(STOP_LIMIT);
        }
    }

    fn stop_all(&mut self) {
        self.all().into_iter().for_each(|number| self.stop(number));
    }

    fn id(&self, number: usize) -> u64 {
        let path = "/etcdserverpb.Maintenance/Status";
        let status: Result<pb::StatusResponse, _> = run(async {
            self.process(number).client().await.unary(path, pb::StatusRequest {}).await
        });
        status.expect("a status").header.expect("a header").member_id
    }

    /// Types the commands of a section for a member, and returns their output.
    fn type_in(&self, heading: &str, number: usize, id: u64) -> String {
        let script = self.adapted(&commands(heading), number, id);
        self.shell(&script).unwrap_or_else(|why| panic!("{script}\n{why}"))
    }

    fn adapted(&self, script: &str, number: usize, id: u64) -> String {
        let Ports { client, peer } = &self.machines[&number].ports;
        script
            .replace("https://10.0.0.1:2379", client)
            .replace(EXAMPLE_CLUSTER, "MEMBERS")
            .replace("add m2 ", &format!("add m{number} "))
            .replace("--name m2 ", &format!("--name m{number} "))
            .replace("https://10.0.0.2:2380", &format!("http://{peer}"))
            .replace("MEMBERS", &self.initial_cluster())
            .replace(" ID", &format!(" {id:x}"))
            .replace("/var/lib/etcd", &self.data_dir(number).to_string_lossy())
    }

    fn shell(&self, script: &str) -> Result<String, String> {
        paste(script, |shell| {
            shell.current_dir(&self.tools.path);
            shell.env("PATH", format!("{}:/usr/bin:/bin", self.tools.path.display()));
            if !self.endpoints().is_empty() && !script.contains("--endpoints") {
                shell.env("ETCDCTL_ENDPOINTS", self.endpoints());
            }
        })
    }

    /// The doctor has to name a section. It gets the directories of these members.
    fn expect_runbook(&self, section: &str, directories: &[usize]) {
        let mut words = Vec::from_iter(
            directories.iter().map(|it| format!("--data-dir={}", self.data_dir(*it).display())),
        );
        words.extend(
            Some(self.endpoints())
                .filter(|it| !it.is_empty())
                .map(|it| format!("--endpoints={it}")),
        );
        if self.asks_doctor {
            diagnosed(
                &Vec::from_iter(words.iter().map(String::as_str)),
                "see",
                &format!("runbooks.md#{section}"),
            );
        }
    }

    /// Every member takes a write, and has all keys.
    fn check(&mut self) {
        for number in self.all() {
            let write = put(&format!("key/{}", self.written), "value");
            let client = || self.process(number).client();
            wait_for("a write", || run(async { client().await.put(write.clone()).await.is_ok() }));
            self.written += 1;
        }
        for number in self.all() {
            let client = || self.process(number).client();
            let count = || run(async { client().await.range(list("key/", "key0")).await }).ok();
            wait_for("a read", || count().is_some());
            assert_eq!(count().map(|found| found.count), Some(self.written), "member {number}");
        }
        self.type_in("# Runbooks", self.all()[0], 0);
    }

    fn add_a_member(&mut self) {
        let number = self.announce_a_member();
        self.expect_runbook("add-a-member", &[]);
        self.start(&[number], &[]);
    }

    fn announce_a_member(&mut self) -> usize {
        if self.machines.len() == MEMBERS_MAX {
            self.remove_a_machine();
        }
        let number = self.new_machine();
        let printed = self.type_in(ADD, number, 0);
        let setting = |name: &str| {
            let line = printed.lines().find_map(|line| line.strip_prefix(name)).expect(name);
            line.trim_matches('"').to_owned()
        };
        self.machine(number).flags = vec![
            format!("--initial-cluster={}", setting("ETCD_INITIAL_CLUSTER=")),
            format!("--initial-cluster-state={}", setting("ETCD_INITIAL_CLUSTER_STATE=")),
        ];
        number
    }

    fn grow(&mut self) {
        while self.machines.len() < 3 {
            self.add_a_member();
        }
    }

    fn remove_a_machine(&mut self) {
        let number = self.any();
        let id = self.id(number);
        self.stop(number);
        self.expect_runbook("the-machine-is-lost", &[]);
        self.type_in("### The machine is lost", number, id);
        self.machines.remove(&number);
    }

    fn replace_a_machine(&mut self) {
        self.remove_a_machine();
        self.add_a_member();
    }

    fn replace_a_disk(&mut self) {
        let number = self.any();
        self.move_aside(number);
    }

    fn move_aside(&mut self, number: usize) {
        let script = self.adapted(&commands(MOVE_ASIDE), number, 0);
        assert!(self.shell(&script).is_err_and(|why| why.contains("a server runs")));
        self.stop(number);
        self.type_in(MOVE_ASIDE, number, 0);
        assert!(self.type_in(MOVE_ASIDE, number, 0).contains("has no data"));
        self.expect_runbook("move-a-members-data-aside", &[number]);
        self.start(&[number], &[]);
    }

    fn change_an_address(&mut self) {
        let number = self.any();
        let id = self.id(number);
        self.stop(number);
        let machine = self.machine(number);
        let new = Ports::free().peer.replace("127.0.0.1", "127.0.0.2");
        let old = std::mem::replace(&mut machine.ports.peer, new.clone());
        machine.flags[0] = machine.flags[0].replace(&old, &new);
        self.start(&[number], &[]);
        self.expect_runbook("the-address-changes", &[]);
        self.type_in("### The address changes", number, id);
    }

    fn replace_a_corrupt_member(&mut self) {
        let number = self.any();
        let alarm = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate.into(),
            member_id: self.id(number),
            alarm: pb::AlarmType::Corrupt.into(),
        };
        let path = "/etcdserverpb.Maintenance/Alarm";
        let raised: Result<pb::AlarmResponse, _> =
            run(async { self.process(number).client().await.unary(path, alarm).await });
        raised.expect("an alarm");
        self.expect_runbook("the-corrupt-alarm-names-it", &[]);
        self.move_aside(number);
        self.type_in("### The CORRUPT alarm names it", number, 0);
    }

    fn recover_a_quorum(&mut self) {
        self.force();
        self.grow();
    }

    fn force(&mut self) -> usize {
        let survivor = self.any();
        let gone = self.all().into_iter().filter(|it| *it != survivor).map(|it| format!("m{it}"));
        let script =
            commands("## Recover a quorum").replace("NAMES", &Vec::from_iter(gone).join(","));
        self.machines.retain(|number, _| *number == survivor);
        self.expect_runbook("recover-a-quorum", &[]);
        if self.asks_doctor {
            let (first, second) = script.split_once(" &&\n").expect("two commands");
            assert!(self.shell(first).is_err_and(|said| !said.contains("--force-new-cluster")));
            assert!(
                self.shell(second)
                    .is_err_and(|said| said.contains(&format!("start m{survivor} once")))
            );
        }
        for flags in [&["--force-new-cluster"][..], &[]] {
            self.stop(survivor);
            self.start(&[survivor], flags);
        }
        survivor
    }

    fn restore_a_backup(&mut self) {
        let (file, source) = (self.tools.path.join("etcd.db"), self.any());
        let endpoint = &self.machines[&source].ports.client;
        ctl(endpoint, &["snapshot", "save", &file.to_string_lossy()]).expect("a snapshot");
        self.stop_all();
        self.restore();
    }

    fn restore(&mut self) {
        for number in self.all() {
            self.type_in("## Restore a backup", number, 0);
        }
        self.expect_runbook("restore-a-backup", &self.all());
        let again = self.adapted(&commands("## Restore a backup"), self.all()[0], 0);
        assert!(self.shell(&again).is_err_and(|why| why.contains("nothing was changed")));
        self.start(&self.all(), &[]);
    }

    /// No runbook, but an accident: a machine returns to when its member was alone.
    fn roll_back_a_machine(&mut self) {
        let number = self.force();
        let (data, copy) = (self.data_dir(number), self.tools.path.join("copy"));
        self.stop(number);
        assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().expect("cp").success());
        self.start(&[number], &[]);
        self.grow();
        self.check();
        self.stop(number);
        fs::remove_dir_all(&data).and_then(|()| fs::rename(&copy, &data)).expect("the old copy");
        self.launch(number, &[]);
        self.process(number).wait_logged_after("this member was rolled back", "applied snapshot");
        self.process(number).wait_logged_after("applied snapshot", READY);
        let log = self.process(number).log_text();
        let advice = log.split('`').find(|words| words.starts_with("ringbolt utl snapshot save"));
        self.shell(advice.expect("a command that reads the old data")).expect("a snapshot");
    }

    fn upgrade(&mut self) {
        for number in self.all() {
            self.stop(number);
            self.start(&[number], &[]);
        }
        // The leader has to hear from each member which formats it reads.
        self.check();
        self.expect_runbook("upgrade-the-storage-format", &[]);
        let printed = self.type_in("## Upgrade the storage format", self.all()[0], 0);
        assert!(printed.ends_with("Storage format 3, the newest\n"), "{printed}");
    }

    fn start_a_founder_late(&mut self) {
        while self.machines.len() > 2 {
            self.remove_a_machine();
            self.check();
        }
        let dead = self.any();
        let late = self.announce_a_member();
        self.stop(dead);
        if self.asks_doctor {
            self.launch(late, &[]);
            self.expect_runbook("start-an-initial-member-late", &[]);
            self.stop(late);
        }
        self.start(&[late], &["--first-start"]);
        self.start(&[dead], &[]);
    }

    fn salvage(&mut self) {
        self.stop_all();
        for (at, number) in self.all().into_iter().take(3).enumerate() {
            let (data, copy) = (self.data_dir(number), format!("m{}", at + 1));
            self.shell(&format!("rm -rf {copy} etcd.db; cp -a {} {copy}", data.display()))
                .expect("a copy");
        }
        self.type_in("## Salvage damaged stores", self.all()[0], 0);
        for pages in self.all().into_iter().map(|it| self.data_dir(it).join("ringbolt/shards")) {
            self.shell(&format!("truncate -s 100 {}/*", pages.display())).expect("damage");
        }
        self.expect_runbook("salvage-damaged-stores", &self.all());
        self.restore();
    }

    fn move_back_and_take_over(&mut self) {
        let Some(etcd) = real_etcd() else { return };
        self.shell("rm -f back.db").expect("no file");
        let steps = self.type_in("## Move back to etcd", self.all()[0], 0);
        self.expect_runbook("move-back-to-etcd", &[]);
        self.stop_all();
        let others =
            steps.lines().find(|line| line.contains(&format!("--name m{} ", self.all()[1])));
        let misplaced = format!(
            "DATA_DIR={}; {}",
            self.data_dir(self.all()[0]).display(),
            others.expect("a command")
        );
        assert!(self.shell(&misplaced).is_err_and(|why| why.contains("is another member")));
        let stale = misplaced.replace("--expect-checksum ", "--expect-checksum 1");
        assert!(self.shell(&stale).is_err_and(|why| why.contains("copy the right snapshot")));
        for number in self.all() {
            let name = format!("--name m{number} ");
            let restore = steps.lines().find(|line| line.contains(&name)).expect("a command");
            self.shell(&format!("ETCDUTL={}; {restore}", etcd.with_file_name("etcdutl").display()))
                .expect("a restore");
            let Machine { process, folder, ports, .. } = self.machine(number);
            *process = Some(Member::launch_etcd(&etcd, &folder.path, ports, &format!("m{number}")));
        }
        for number in self.all() {
            self.process(number).wait_logged(READY);
            // A cluster whose members start apart has version 3.0 for a few seconds.
            self.process(number).wait_logged(r#"capabilities for version","cluster-version":"3.7"#);
        }
        let proof = steps.lines().find(|line| line.contains("--verify")).expect("a last step");
        self.shell(proof).expect("a proof");
        self.check();
        let first = self.all()[0];
        self.type_in("## Take over from etcd", first, 0);
        self.stop_all();
        let cancel = self.adapted(&commands("### Cancel a takeover"), first, 0);
        if self.asks_doctor {
            self.launch(first, &["--take-over"]);
            self.process(first).wait_logged("the takeover waits");
            diagnosed(&["--endpoints", &self.endpoints()], "name", "TakeoverWaits");
            assert!(self.shell(&cancel).is_err_and(|why| why.contains("stop it")));
            self.stop(first);
            self.expect_runbook("take-over-from-etcd", &[first]);
            assert!(
                self.shell(&format!("{cancel}/.."))
                    .is_err_and(|why| why.contains("no data of etcd"))
            );
            self.shell(&cancel).expect("etcd can start");
            assert!(!self.data_dir(first).join("member/ringbolt.new").exists());
        }
        self.start(&self.all(), &["--take-over"]);
        assert!(self.shell(&cancel).is_err_and(|why| why.contains("too late")));
    }
}

/// Runs a runbook before and after itself and each later one.
fn pairs_with(first: usize) {
    let mut site = Site::new(first.is_multiple_of(2));
    let others = (first + 1..RUNBOOKS.len()).flat_map(|other| [other, first]);
    for (turn, runbook) in [first, first].into_iter().chain(others).enumerate() {
        site.asks_doctor = turn == 0;
        RUNBOOKS[runbook](&mut site);
        site.check();
    }
}

#[test]
fn pairs_with_an_added_member() {
    pairs_with(0);
}

#[test]
fn pairs_with_a_replaced_machine() {
    pairs_with(1);
}

#[test]
fn pairs_with_a_replaced_disk() {
    pairs_with(2);
}

#[test]
fn pairs_with_a_changed_address() {
    pairs_with(3);
}

#[test]
fn pairs_with_a_corrupt_member() {
    pairs_with(4);
}

#[test]
fn pairs_with_a_recovered_quorum() {
    pairs_with(5);
}

#[test]
fn pairs_with_a_restore() {
    pairs_with(6);
}

#[test]
fn pairs_with_a_rollback() {
    pairs_with(7);
}

#[test]
fn pairs_with_an_upgrade() {
    pairs_with(8);
}

#[test]
fn pairs_with_a_late_founder() {
    pairs_with(9);
}

#[test]
fn pairs_with_a_salvage_or_a_move() {
    pairs_with(10);
    pairs_with(11);
}

#[test]
fn the_only_member_with_data_outlives_an_empty_cluster_of_the_others() {
    let mut site = Site::new(false);
    site.stop_all();
    for number in [1, 2] {
        site.type_in(MOVE_ASIDE, number, 0);
    }
    site.start(&[1, 2], &[]);
    site.launch(3, &[]);
    let sizes =
        ["has revision 1 with 0 keys", "has revision 4 with 3 keys", "Both keep their data"];
    for number in site.all() {
        sizes.iter().for_each(|words| site.process(number).wait_logged(words));
    }
    site.asks_doctor = true;
    site.expect_runbook("choose-between-two-histories", &[]);
    site.asks_doctor = false;
    site.machines.retain(|number, _| *number == 3);
    for flags in [&["--force-new-cluster"][..], &[]] {
        site.stop(3);
        site.start(&[3], flags);
    }
    site.grow();
    site.check();
}

#[test]
fn a_forced_start_that_fails_changes_nothing() {
    let mut site = Site::new(true);
    site.stop(1);
    let taken = TcpListener::bind(&site.machines[&1].ports.client).expect("a port");
    site.launch(1, &["--force-new-cluster"]);
    assert!(!site.machine(1).process.take().expect("a member").wait(STOP_LIMIT).success());
    drop(taken);
    site.start(&[1], &[]);
    site.check();
    assert!(!site.all().into_iter().any(|number| site.process(number).has_logged("aside")));
}
