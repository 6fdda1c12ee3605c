//! Members that disagree, after old copies of their directories were put back.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use ringbolt::wire::etcdserverpb as pb;

use crate::member::cluster::{ALL, Cluster};
use crate::member::{Member, Ports, READY, STOP_LIMIT, ctl, run, tool, wait_for};

const FORKED: &str = "the log of a member has forked from this member's";
const SUSPECT: &str = "a quorum of voters contradicts this member; it stops serving";
const EXPELLED: &str = "contradicts this member a second time";
const REJOINS: &str = "it sets its own data aside and rejoins";
const DIFFERS: &str = "this member's data differs from that of a quorum";
const OFTEN: &str = "--audit-interval=200ms";

fn data(cluster: &Cluster, at: usize) -> PathBuf {
    cluster.folders[at].path.join("data")
}

/// Copies the directory of a member that does not run.
fn take_image(cluster: &Cluster, at: usize) -> PathBuf {
    let image = cluster.folders[at].path.join("image");
    let copied = Command::new("cp").arg("-a").args([&data(cluster, at), &image]).status();
    assert!(copied.expect("cp").success());
    image
}

fn roll_back(cluster: &Cluster, at: usize, image: PathBuf) {
    cluster.wipe(at);
    fs::rename(image, data(cluster, at)).expect("the image");
}

/// Runs commands of `etcdctl` that are separated by semicolons. Returns what the last one prints.
fn type_in(cluster: &Cluster, at: usize, commands: &str) -> String {
    let printed = commands.split("; ").map(|command| {
        let words = Vec::from_iter(command.split(' '));
        ctl(&cluster.ports[at].client, &words).unwrap_or_else(|why| panic!("{command}: {why}"))
    });
    printed.collect::<Vec<_>>().pop().expect("a command")
}

fn metric(member: &Member, name: &str) -> f64 {
    let text = member.metrics();
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {name}"))
}

/// Makes two histories with the same term and index: member 0 has `first`, the others `second`.
/// Member 0 does not run yet.
fn fork(name: &str, first: &dyn Fn(&Cluster, usize), second: &dyn Fn(&Cluster, usize)) -> Cluster {
    // A split vote on one side gives that side a later term.
    for _ in 0..10 {
        let mut cluster = Cluster::new(name, "http", &[OFTEN, "--bcrypt-cost=4"]);
        cluster.start(&ALL);
        type_in(&cluster, 0, "put k 1; put k 2; role add reader");
        run(cluster.compare());
        ALL.into_iter().for_each(|at| cluster.kill(at));
        let image = take_image(&cluster, 2);
        let mut side = |at: usize, write: &dyn Fn(&Cluster, usize)| {
            cluster.start(&[at, 2]);
            write(&cluster, at);
            // After a checkpoint only the saved digests can tell the two logs apart.
            type_in(&cluster, at, "defrag");
            let status = run(cluster.status(at));
            [at, 2].into_iter().for_each(|at| cluster.kill(at));
            if image.exists() {
                roll_back(&cluster, 2, image.clone());
            }
            (status.raft_term, status.raft_index)
        };
        if side(0, first) == side(1, second) {
            cluster.start(&[1, 2]);
            return cluster;
        }
    }
    panic!("the two sides never have the same term and index");
}

fn typing(commands: &'static str) -> impl Fn(&Cluster, usize) {
    move |cluster, at| drop(type_in(cluster, at, commands))
}

/// As if an earlier release had written the directory of member 0: only the audit can tell.
fn forget_digests(cluster: &Cluster) {
    fs::remove_file(cluster.store(0).join("log-digests")).expect("the saved digests");
}

/// Member 0 rejoins with the data of the others. Returns the folder that has its own.
fn expect_rejoin(cluster: &Cluster) -> String {
    let odd = cluster.member(0);
    for (stage, words) in [("suspect", SUSPECT), ("expelled", EXPELLED), ("rejoins", REJOINS)] {
        odd.wait_logged(words);
        run(cluster.write_and_read(&[1, 2], stage));
    }
    odd.wait_logged_after(REJOINS, READY);
    run(cluster.compare());
    assert_eq!(type_in(cluster, 1, "alarm list"), "");
    assert!(!cluster.member(1).has_logged(SUSPECT) && !cluster.member(2).has_logged(SUSPECT));
    wait_for("the metric", || metric(odd, "ringbolt_set_aside_folders") == 1.0);
    let log = odd.log_text();
    let (_, rest) = log.rsplit_once("\"folder\":\"").expect("the log names the folder");
    rest.split('"').next().expect("a path").to_owned()
}

#[test]
fn a_fork_within_one_term_is_found_at_once_and_its_writes_are_kept() {
    let mut cluster = fork("fork", &typing("put k alice"), &typing("put k bob"));
    cluster.launch(0);
    cluster.member(0).wait_logged(FORKED);
    cluster.member(1).wait_logged(FORKED);
    let folder = expect_rejoin(&cluster);
    let log = cluster.member(0).log_text();
    assert!(log.find(REJOINS) < log.find(READY), "the odd member has served");
    assert_eq!(type_in(&cluster, 0, "get k --print-value-only"), "bob\n");

    let saved = cluster.folders[0].path.join("aside.db");
    let saved = saved.to_str().expect("a path");
    tool(&["utl", "snapshot", "save", saved, "--data-dir", &folder]).expect("the old store");
    assert!(fs::read(saved).expect("a snapshot").windows(5).any(|bytes| bytes == b"alice"));
}

#[test]
fn a_member_that_is_ahead_in_a_term_that_the_others_use_again_rejoins() {
    let attempt = |_| {
        let mut cluster = Cluster::started("fork-ahead");
        run(cluster.compare());
        ALL.into_iter().for_each(|at| cluster.kill(at));
        let image = take_image(&cluster, 2);
        cluster.start(&[0, 2]);
        type_in(&cluster, 0, "put k 1; put k 2; put k 3; defrag");
        let term = run(cluster.status(0)).raft_term;
        [0, 2].into_iter().for_each(|at| cluster.kill(at));
        roll_back(&cluster, 2, image);
        cluster.start(&[1, 2]);
        (run(cluster.status(1)).raft_term == term).then_some(cluster)
    };
    let mut cluster = (0..10).find_map(attempt).expect("two sides with the same term");
    // The others have written nothing, so only their leader can see the fork.
    cluster.launch(0);
    expect_rejoin(&cluster);
}

#[test]
fn a_member_that_has_rejoined_today_keeps_its_data_and_stops() {
    let mut cluster = fork("fork-twice", &typing("put k alice"), &typing("put k bob"));
    let now = std::time::UNIX_EPOCH.elapsed().expect("the time").as_secs();
    let mark = cluster.store(0).join("rejoined");
    fs::write(&mark, format!("{now}\n")).expect("a mark");
    cluster.launch(0);
    let odd = cluster.members[0].as_mut().expect("it runs");
    assert_eq!(odd.wait(STOP_LIMIT).code(), Some(1));
    assert!(
        odd.fatal_line().contains("remove the file ringbolt/rejoined") && !odd.has_logged(READY)
    );
    fs::remove_file(mark).expect("the mark");
    cluster.launch(0);
    cluster.member(0).wait_logged(REJOINS);
}

#[test]
fn without_a_quorum_both_sides_keep_their_data() {
    let mut cluster = fork("fork-undecided", &typing("put k alice"), &typing("put k bob"));
    cluster.kill(2);
    cluster.launch(0);
    for at in [0, 1] {
        cluster.member(at).wait_logged(FORKED);
        cluster.member(at).wait_logged("Both keep their data");
    }
    wait_for("the metric", || metric(cluster.member(1), "ringbolt_forked_members") == 1.0);
    assert!(ctl(&cluster.ports[1].client, &["--command-timeout=3s", "put", "k", "x"]).is_err());
    assert!(!cluster.member(0).has_logged(SUSPECT) && !cluster.member(1).has_logged(SUSPECT));
}

#[test]
fn the_audit_finds_an_odd_history_where_logs_cannot_be_compared() {
    let (first, second) = (typing("put k alice; put k same"), typing("put k bob; put k same"));
    let mut cluster = fork("audit-history", &first, &second);
    forget_digests(&cluster);
    cluster.launch(0);
    cluster.member(0).wait_logged(DIFFERS);
    cluster.member(1).wait_logged("the audit has found a member whose data differs");
    expect_rejoin(&cluster);
    assert!(!cluster.member(0).has_logged(FORKED));
    wait_for("a clean audit", || metric(cluster.member(1), "ringbolt_audit_differs") == 0.0);
}

#[test]
fn logs_without_digests_are_compared_by_their_revisions() {
    let mut cluster = fork("revisions", &typing("put k alice"), &typing("role add writer"));
    forget_digests(&cluster);
    cluster.flags.push("--audit-interval=0".to_owned());
    cluster.launch(0);
    cluster.member(0).wait_logged(FORKED);
    expect_rejoin(&cluster);
}

#[test]
fn a_member_rejoins_if_the_next_entry_does_not_continue_its_revisions() {
    let mut cluster = fork("misfit", &typing("put k alice"), &typing("role add writer"));
    type_in(&cluster, 1, "put k bob; defrag");
    type_in(&cluster, 2, "get k; defrag");
    [1, 2].into_iter().for_each(|at| cluster.kill(at));
    for at in ALL {
        fs::remove_file(cluster.store(at).join("log-digests")).expect("the saved digests");
    }
    cluster.flags.push("--audit-interval=0".to_owned());
    cluster.start(&[1, 2]);
    cluster.launch(0);
    expect_rejoin(&cluster);
}

#[test]
fn a_copy_keeps_a_store_with_a_term_that_was_never_compared() {
    let mut cluster = fork("unproven", &typing("put lost 1"), &typing("put other 1"));
    forget_digests(&cluster);
    cluster.flags.push("--audit-interval=0".to_owned());
    cluster.start(&[0]);
    type_in(&cluster, 0, "put later 1; defrag");
    cluster.kill(0);
    fs::write(cluster.store(0).join("behind"), "damaged\n").expect("a mark");
    cluster.start(&[0]);
    assert!(cluster.member(0).has_logged("not proven to continue this member's own"));
    wait_for("the metric", || metric(cluster.member(0), "ringbolt_set_aside_folders") == 1.0);
}

#[test]
fn a_copy_of_an_odd_leader_does_not_help_to_outvote_a_good_member() {
    const UNDECIDED: &str = "members differ, and no quorum agrees";
    let mut cluster = fork("copied-odd", &typing("put k alice"), &typing("put k carol"));
    cluster.kill(2);
    forget_digests(&cluster);
    cluster.start(&[0]);
    let id = run(cluster.status(0)).header.expect("a header").member_id;
    type_in(&cluster, run(cluster.leader()), &format!("move-leader {id:x}"));
    cluster.member(1).wait_logged(UNDECIDED);
    cluster.wipe(2);
    cluster.start(&[2]);
    cluster.member(2).wait_logged(UNDECIDED);
    assert_eq!(type_in(&cluster, 1, "get k --print-value-only"), "carol\n");

    // The member remembers that it has a copy, also if its digests no longer fit its log.
    cluster.kill(2);
    let path = cluster.store(2).join("log-digests");
    let mut file = fs::read(&path).expect("the saved digests");
    file[4] ^= 1;
    let checksum = crc32c::crc32c(&file[4..]).to_le_bytes();
    file[..4].copy_from_slice(&checksum);
    fs::write(path, file).expect("digests of another frame");
    cluster.start(&[2]);
    cluster.member(2).wait_logged(UNDECIDED);
    assert!(!ALL.into_iter().any(|at| cluster.member(at).has_logged(SUSPECT)));
}

#[test]
fn a_follower_that_cannot_compare_logs_does_not_help_an_odd_leader_to_outvote_a_good_member() {
    let mut cluster = fork("blind-follower", &typing("put k alice"), &typing("put k carol"));
    type_in(&cluster, 2, "get k; defrag");
    type_in(&cluster, 1, "defrag");
    [1, 2].into_iter().for_each(|at| cluster.kill(at));
    fs::remove_file(cluster.store(1).join("log-digests")).expect("the saved digests");
    cluster.start(&[0, 1]);
    let id = run(cluster.status(0)).header.expect("a header").member_id;
    type_in(&cluster, run(cluster.leader()), &format!("move-leader {id:x}"));
    cluster.launch(2);
    let refusals = || cluster.member(2).log_text().matches("the logs have forked").count();
    wait_for("several handshakes", || refusals() > 12 || cluster.member(2).has_logged(SUSPECT));
    assert!(!cluster.member(2).has_logged(SUSPECT));
}

/// The audit names the part of the state in which member 0 differs, and that member stops serving.
fn expect_difference(
    part: &str,
    first: &dyn Fn(&Cluster, usize),
    second: &dyn Fn(&Cluster, usize),
) {
    let mut cluster = fork(&format!("audit-{}", part.replace(' ', "-")), first, second);
    forget_digests(&cluster);
    cluster.launch(0);
    cluster.member(0).wait_logged(SUSPECT);
    cluster.member(0).wait_logged(&format!("\"differs-in\":[\"{part}\"]"));
}

#[test]
fn the_audit_covers_keys_and_the_compact_revision() {
    expect_difference("keys", &typing("put k alice"), &typing("put k carol"));
    expect_difference("compact revision", &typing("compact 1"), &typing("compact 2"));
}

#[test]
fn the_audit_covers_users_and_roles() {
    expect_difference("users and roles", &typing("user add ada:a"), &typing("user add bob:b"));
    let reads = typing("role grant-permission reader read k");
    expect_difference("users and roles", &reads, &typing("role grant-permission reader write k"));
}

#[test]
fn the_audit_covers_leases_members_and_alarms() {
    expect_difference("leases", &typing("lease grant 600"), &typing("lease grant 700"));
    let update = |port: u16| {
        move |cluster: &Cluster, at: usize| {
            let id = run(cluster.status(2)).header.expect("a header").member_id;
            let urls = format!("{},http://127.0.0.1:{port}", cluster.peer_url(2));
            type_in(cluster, at, &format!("member update {id:x} --peer-urls {urls}"));
        }
    };
    let port = |ports: Ports| ports.peer.rsplit(':').next().and_then(|port| port.parse().ok());
    let [one, other] = [(); 2].map(|()| port(Ports::free()).expect("a port"));
    expect_difference("members", &update(one), &update(other));
    let raise = |cluster: &Cluster, at: usize| {
        run(async {
            let request = pb::AlarmRequest {
                action: pb::alarm_request::AlarmAction::Activate.into(),
                member_id: cluster.status(at).await.header.expect("a header").member_id,
                alarm: pb::AlarmType::Nospace.into(),
            };
            let client = cluster.client(at).await;
            let answer = client.unary("/etcdserverpb.Maintenance/Alarm", request).await;
            answer.map(|_: pb::AlarmResponse| ()).expect("an alarm");
        });
    };
    expect_difference("alarms", &raise, &raise);
}

#[test]
fn members_with_other_numbers_of_shards_agree_and_a_flag_turns_the_audit_off() {
    let mut cluster = Cluster::new("audit-agrees", "http", &[]);
    cluster.launch_more(0, &["--shards=1", OFTEN]);
    cluster.launch_more(1, &["--shards=3", OFTEN]);
    cluster.launch_more(2, &["--audit-interval=0"]);
    ALL.into_iter().for_each(|at| cluster.member(at).wait_logged(READY));
    if run(cluster.leader()) == 2 {
        let id = run(cluster.status(0)).header.expect("a header").member_id;
        type_in(&cluster, 2, &format!("move-leader {id:x}"));
    }
    type_in(&cluster, 0, "put a 1; put a 2; put b 1; defrag; del b; lease grant 60; compact 3");
    let since = std::time::UNIX_EPOCH.elapsed().expect("the time").as_secs_f64();
    let agreed = |at| metric(cluster.member(at), "ringbolt_audit_last_agreed_timestamp_seconds");
    wait_for("an audit", || agreed(0) > since + 1.0 && agreed(1) > since + 1.0);
    assert_eq!(metric(cluster.member(0), "ringbolt_audit_differs"), 0.0);
    assert_eq!((agreed(2), metric(cluster.member(2), "ringbolt_audit_enabled")), (0.0, 0.0));
}

#[test]
fn a_clone_counts_for_the_quorum_only_after_member_update() {
    let mut cluster = Cluster::started("clone");
    let id = run(cluster.status(2)).header.expect("a header").member_id;
    cluster.kill(2);
    cluster.ports[2] = Ports::free();
    cluster.launch(2);
    cluster.member(0).wait_logged("does not answer at its peer URL");
    cluster.kill(1);
    assert!(ctl(&cluster.ports[0].client, &["--command-timeout=3s", "put", "k", "x"]).is_err());
    cluster.start(&[1]);
    run(cluster.write_and_read(&[0, 1], "two"));
    type_in(&cluster, 0, &format!("member update {id:x} --peer-urls {}", cluster.peer_url(2)));
    cluster.kill(1);
    run(cluster.write_and_read(&[0, 2], "moved"));
}
