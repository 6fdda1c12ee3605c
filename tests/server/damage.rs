//! A single member with damaged files: the scrub finds the damage, and the salvage saves the rest.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use crate::member::damage::{marked, spoil};
use crate::member::{Folder, Member, Ports, STOP_LIMIT, ctl, run, wait_for};

fn checkpoint(member: &Member) {
    ctl(&member.ports.client, &["defrag", "--command-timeout=60s"]).expect("a checkpoint");
}

#[test]
fn the_scrub_keeps_its_schedule_across_restarts() {
    let (folder, ports) = (Folder::new("scrub"), Ports::free());
    let store = folder.path.join("data/ringbolt");
    let mut member = Member::start(&folder.path, &ports, &["--page-scrub-interval=1s"]);
    run(async { member.client().await.put(marked("k", 50_000)).await }).expect("a put");
    checkpoint(&member);
    wait_for("the end of a pass", || store.join("scrubbed").exists());
    member.kill();
    spoil(&store.join("shards"), "k");

    let hourly = ["--page-scrub-interval=1h"];
    let identity = fs::File::open(store.join("identity")).expect("an identity");
    identity.set_modified(std::time::UNIX_EPOCH).expect("an old store");
    let mut member = Member::start(&folder.path, &ports, &hourly);
    sleep(Duration::from_secs(1));
    assert_eq!(member.child.try_wait().expect("a child"), None, "no pass is due");
    member.kill();

    let ended_s = fs::read_to_string(store.join("scrubbed")).expect("a mark");
    let ended_s: u64 = ended_s.trim().parse().expect("a time");
    fs::write(store.join("scrubbed"), format!("{}\n", ended_s - 3_600)).expect("an hour ago");
    let mut member = Member::launch(&folder.path, &ports, &hourly);
    assert_eq!(member.wait(STOP_LIMIT).code(), Some(74));
    assert!(member.fatal_line().contains("is damaged"));
}
