//! `ctl doctor` and forced starts, in the situations in which an operator has to choose.

use std::fs;
use std::process::Command;
use std::time::Duration;

use ringbolt::wire::etcdserverpb as pb;

use crate::member::certificates::Authority;
use crate::member::cluster::{ALL, Cluster};
use crate::member::{
    Folder, Member, Ports, READY, STOP_LIMIT, ctl, diagnosed, doctor, list, put, run, wait_for,
};

/// Five members, of which two can survive without a quorum.
struct Five {
    members: Vec<Option<Member>>,
    places: Vec<(Folder, Ports)>,
}

impl Five {
    fn launch(&mut self, at: usize, more: &[&str]) {
        let url =
            |(at, (_, ports)): (usize, &(Folder, Ports))| format!("m{at}=http://{}", ports.peer);
        let all = format!(
            "--initial-cluster={}",
            Vec::from_iter(self.places.iter().enumerate().map(url)).join(",")
        );
        let flags = [&format!("--name=m{at}"), &all, "--cores=1", "--wal-segment-bytes=8MiB"];
        let (folder, ports) = &self.places[at];
        self.members[at] = Some(Member::launch(&folder.path, ports, &[&flags, more].concat()));
    }

    fn start(&mut self, places: &[usize], more: &[&str]) {
        places.iter().for_each(|at| self.launch(*at, more));
        places.iter().for_each(|at| self.member(*at).wait_logged(READY));
    }

    fn member(&self, at: usize) -> &Member {
        self.members[at].as_ref().expect("a member that runs")
    }

    fn data_dir(&self, at: usize) -> String {
        format!("--data-dir={}", self.places[at].0.path.join("data").display())
    }

    /// m0 has led without a quorum, and kept writes that never committed. m1 has a shorter log of a
    /// later term, with an acknowledged key. All are stopped.
    fn after_a_deposed_leader() -> Five {
        let places = (0..5).map(|_| (Folder::new("deposed"), Ports::free())).collect();
        let mut five = Five { members: (0..5).map(|_| None).collect(), places };
        five.start(&[0, 1, 2, 3, 4], &["--election-timeout=3000"]);
        let endpoints = Vec::from_iter(five.places.iter().map(|it| &it.1.client[..])).join(",");
        let members = ctl(&endpoints, &["member", "list"]).expect("a list");
        let id = members.lines().find_map(|line| line.split_once(", started, m0,")).expect("m0").0;
        wait_for("m0 leads", || ctl(&endpoints, &["move-leader", id.trim()]).is_ok());
        run(async {
            let client = five.member(0).client().await;
            client.put(put("base", "x")).await.expect("a put");
            (1..5).for_each(|at| five.member(at).freeze());
            for number in 0..30 {
                let write = client.put(put(&format!("failed/{number}"), "x"));
                let _ = tokio::time::timeout(Duration::from_millis(30), write).await;
            }
        });
        five.members.fill_with(|| None);
        five.start(&[1, 2, 3, 4], &[]);
        run(async {
            five.member(1).client().await.put(put("acknowledged", "x")).await.expect("a put")
        });
        five.members.fill_with(|| None);
        five
    }
}

fn picture(folder: &Folder) -> Vec<u8> {
    let listed = Command::new("find")
        .arg(folder.path.join("data"))
        .args(["-printf", "%p %s %T@\n"])
        .output();
    listed.expect("find").stdout
}

#[test]
fn the_survivor_with_the_later_term_is_chosen_from_directories_and_from_waiting_members() {
    let mut five = Five::after_a_deposed_leader();
    let (dirs, before) = ([five.data_dir(0), five.data_dir(1)], picture(&five.places[0].0));
    let undeclared = doctor(&[&dirs[0], &dirs[1]]);
    assert!(!undeclared.to_string().contains("survivor\":"), "{undeclared:#}");
    let index = |at: usize| undeclared["members"][at]["last_index"].as_u64().expect("an index");
    assert!(index(0) >= index(1), "the deposed leader has the longer log: {undeclared:#}");
    diagnosed(&[&dirs[0], &dirs[1], "--gone=m2,m3,m4"], "survivor", "m1");
    assert_eq!(picture(&five.places[0].0), before);

    // Neither answers at its client port.
    [0, 1].into_iter().for_each(|at| five.launch(at, &[]));
    five.member(0).wait_logged("\"last-entry-term\":");
    diagnosed(&[&dirs[0], "--gone=m2,m3,m4"], "survivor", "m1");

    five.members[0] = None;
    five.start(&[0], &["--force-new-cluster"]);
    five.member(0).wait_logged("another survivor has a newer log");
    five.members.fill_with(|| None);
    five.start(&[1], &["--force-new-cluster"]);
    let keys = run(async { five.member(1).client().await.range(list("a", "z")).await });
    assert_eq!(
        Vec::from_iter(keys.expect("keys").kvs.into_iter().map(|kv| kv.key)),
        ["acknowledged", "base"]
    );
}

#[test]
fn a_survivor_that_an_alarm_names_is_not_chosen_after_its_restart() {
    let mut cluster = Cluster::started("doctor-alarm");
    let at = run(cluster.leader());
    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: run(cluster.status(at)).header.expect("a header").member_id,
        alarm: pb::AlarmType::Corrupt.into(),
    };
    let path = "/etcdserverpb.Maintenance/Alarm";
    let raised: Result<pb::AlarmResponse, _> =
        run(async { cluster.member(at).client().await.unary(path, alarm).await });
    raised.expect("an alarm");
    cluster.members.fill_with(|| None);
    cluster.launch_more(at, &[]);
    cluster.member(at).wait_logged("\"last-entry-term\":");
    let data_dir = format!("--data-dir={}", cluster.folders[at].path.join("data").display());
    let gone = Vec::from_iter(ALL.into_iter().filter(|it| *it != at).map(|it| ["a", "b", "c"][it]));
    diagnosed(&[&data_dir, "--gone", &gone.join(",")], "evidence", "is known to differ");
}

#[test]
fn without_a_login_it_chooses_too_and_reports_no_secret() {
    let mut cluster = Cluster::new("doctor-login", "http", &["--bcrypt-cost=4"]);
    cluster.start(&ALL);
    let endpoint = cluster.ports[0].client.clone();
    for words in [
        "put some-key some-value",
        "user add root:open-sesame",
        "user grant-role root root",
        "auth enable",
    ] {
        ctl(&endpoint, &Vec::from_iter(words.split(' '))).expect(words);
    }
    let (endpoint, login) = (format!("--endpoints={endpoint}"), "--user=root:open-sesame");
    for words in [&[&endpoint, login][..], &[&endpoint]] {
        wait_for("all is well", || doctor(words)["healthy"] == true);
    }
    [1, 2].into_iter().for_each(|at| cluster.kill(at));
    let file = cluster.folders[0].path.join("report.json");
    diagnosed(
        &[&endpoint, login, "--gone=b,c", &format!("--report={}", file.display())],
        "survivor",
        "a",
    );
    let report = fs::read_to_string(file).expect("a report");
    assert!(report.contains("ringbolt_log_last_term"));
    assert!(
        !["some-key", "some-value", "open-sesame"].iter().any(|secret| report.contains(secret))
    );
}

#[test]
fn a_removed_member_cannot_be_forced_and_names_a_way_to_its_data() {
    let mut cluster = Cluster::started("removed-forced");
    let at = run(cluster.leader());
    let id = run(cluster.status(at)).header.expect("a header").member_id;
    let endpoint = cluster.ports[(at + 1) % 3].client.clone();
    wait_for("the removal", || ctl(&endpoint, &["member", "remove", &format!("{id:x}")]).is_ok());
    cluster.member(at).wait_logged("etcdctl member add");
    cluster.members.fill_with(|| None);
    let data_dir = format!("--data-dir={}", cluster.folders[at].path.join("data").display());
    let gone = Vec::from_iter(ALL.into_iter().filter(|it| *it != at).map(|it| ["a", "b", "c"][it]));
    diagnosed(&[&data_dir, "--gone", &gone.join(",")], "evidence", "it was removed");

    cluster.launch_more(at, &["--force-new-cluster"]);
    let mut member = cluster.members[at].take().expect("it was launched");
    assert!(!member.wait(STOP_LIMIT).success());
    assert!(member.fatal_line().contains("utl snapshot save saved.db --data-dir /"));
}

#[test]
fn an_expired_certificate_is_named_although_no_member_answers() {
    let (folder, ports) = (Folder::new("doctor-expiry"), Ports::free());
    let file = folder.path.join("ca.crt");
    fs::write(&file, Authority::until("old", 2001).cert()).expect("a file");
    let words = [
        &format!("--endpoints=https://{}", ports.client),
        "--cacert",
        file.to_str().expect("text"),
    ];
    assert_eq!(diagnosed(&words, "evidence", "has expired, on 2001-01-01")["severity"], "critical");
}
