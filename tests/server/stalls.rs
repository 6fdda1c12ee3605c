//! A core's thread stands still. A preloaded library, `stalls.c`, places the pause.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::member::{Folder, Member, Ports, STOP_LIMIT, command, put, run, wait_for};

const WATCHED: [&str; 3] = ["--io=epoll", "--cores=2", "--core-stall-timeout=1500ms"];
const WARNING: &str = "a core stands still while work waits";

/// A member in which one thread stands still on request.
struct Stalling {
    member: Member,
    trigger: PathBuf,
    _folder: Folder,
}

impl Stalling {
    fn start(how: &str, ms: u32, flags: &[&str]) -> Stalling {
        let folder = Folder::new(&format!("stall-{how}"));
        let library = folder.path.join("stalls.so");
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/stalls.c");
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-Wall", "-Werror", source, "-ldl", "-o"]).arg(&library);
        assert!(compiler.status().expect("a C compiler").success());
        let trigger = folder.path.join("stall");
        let ports = Ports::free();
        let (mut server, log) = command(&folder.path, &ports, flags);
        server.env("LD_PRELOAD", library).env("STALL_FILE", &trigger);
        server.env("STALL_HOW", how).env("STALL_MS", ms.to_string());
        let child = server.spawn().expect("a server");
        Stalling { member: Member { child, log, ports }.serving(), trigger, _folder: folder }
    }

    /// Returns when the pause has begun.
    fn stall(&self) {
        fs::write(&self.trigger, "").expect("a file");
        wait_for("the pause", || !self.trigger.exists());
    }

    fn expect_service(&self) {
        let answer = run(async { self.member.client().await.put(put("key", "value")).await });
        answer.expect("a put after the pause");
    }
}

#[test]
fn a_core_goes_on_after_a_pause_between_the_executors_timer_and_its_tasks() {
    let stalling = Stalling::start("timer", 1_200, &["--io=uring", "--cores=1"]);
    for _ in 0..2 {
        stalling.stall();
        stalling.expect_service();
    }
}

#[test]
fn a_sleeping_core_is_named_and_ends_the_process() {
    let mut stalling = Stalling::start("sleep", 600_000, &WATCHED);
    stalling.stall();
    assert_eq!(stalling.member.wait(STOP_LIMIT).code(), Some(70));
    let line = stalling.member.fatal_line();
    assert!(line.contains("a core sleeps") && line.contains(r#""core":1"#), "{line}");
}

#[test]
fn a_sleeping_core_only_causes_a_warning_if_the_timeout_is_off() {
    let flags = ["--io=epoll", "--cores=2", "--core-stall-timeout=0"];
    let stalling = Stalling::start("sleep", 36_000, &flags);
    stalling.stall();
    wait_for("the core", || stalling.member.has_logged("a core that stood still works again"));
    assert!(stalling.member.has_logged(WARNING));
    stalling.expect_service();
}

#[test]
fn a_core_that_computes_or_waits_for_a_file_only_causes_a_warning() {
    for (how, cause) in [("compute", "it computes"), ("file", "it waits for a file")] {
        let stalling = Stalling::start(how, 6_000, &WATCHED);
        stalling.stall();
        stalling.member.wait_logged_after(cause, "a core that stood still works again");
        assert!(stalling.member.metrics().contains("\nringbolt_core_stalls_total 1\n"));
        stalling.expect_service();
    }
}

#[test]
fn a_frozen_process_causes_no_warning() {
    let stalling = Stalling::start("none", 0, &WATCHED);
    stalling.member.freeze();
    std::thread::sleep(Duration::from_secs(4));
    stalling.member.signal("CONT");
    std::thread::sleep(Duration::from_secs(2));
    stalling.expect_service();
    assert!(!stalling.member.has_logged(WARNING), "{}", stalling.member.log_text());
}
