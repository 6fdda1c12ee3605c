//! A core's thread stands still. A preloaded library, `stalls.c`, places the pause.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::member::{Folder, Member, Ports, command, put, run, wait_for};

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
