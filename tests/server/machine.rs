//! The real process under the limits that machines, containers and users set: whatever they are, a
//! member serves every call, or refuses to start with a sentence that has the remedy.
//!
//! Limits on locked memory count for users without privileges, so a member runs as such a user
//! where the test runs as root. What takes root or a mount is skipped elsewhere, which is said.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use ringbolt::base::prng::Prng;
use ringbolt::sim::not_checked;
use ringbolt::wire::etcdserverpb as pb;

use crate::member;
use crate::member::{Folder, Member, Ports, STOP_LIMIT, bytes, get, list, put, run};
use rlimit::Resource;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
/// A line of the log about a member that has less than it could use.
const SHORT: &str = "too little locked memory";
const TOO_SMALL: &str = "the memory limit is too small";
/// The file with the limit, in version 1 of control groups and in version 2.
const MEMORY_LIMITS: [&str; 2] = ["memory.limit_in_bytes", "memory.max"];

/// What the kernel allows a member.
#[derive(Clone, Copy, Debug)]
struct Limits {
    locked: u64,
    /// Soft and hard.
    files: (u64, u64),
    threads: u64,
}

impl Limits {
    /// So much locked memory, and as many files as containers often have.
    fn new(locked: u64) -> Limits {
        Limits { locked, files: (1_024, 1_024), threads: 1_000 }
    }
}

fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0)
}

/// Starts a member under limits, as the user `user` if that can be.
fn launch(folder: &Folder, ports: &Ports, flags: &[&str], limits: Limits, user: u32) -> Member {
    let (mut command, log) = member::command(&folder.path, ports, flags);
    let is_root = is_root();
    if is_root {
        chown(&folder.path, Some(user), Some(user)).expect("own folder");
    }
    let limit = move || {
        Resource::MEMLOCK.set(limits.locked, limits.locked)?;
        Resource::NOFILE.set(limits.files.0, limits.files.1)?;
        Resource::NPROC.set(limits.threads, limits.threads)?;
        // SAFETY: the calls take numbers and an empty list.
        #[expect(unsafe_code, reason = "std changes the user before the limits")]
        let is_user = unsafe {
            !is_root
                || (libc::setgroups(0, std::ptr::null()) == 0
                    && libc::setgid(user) == 0
                    && libc::setuid(user) == 0)
        };
        if is_user { Ok(()) } else { Err(std::io::Error::last_os_error()) }
    };
    // SAFETY: the closure makes system calls alone; it allocates nothing and takes no lock.
    #[expect(unsafe_code, reason = "the child limits itself before it becomes the server")]
    let child = unsafe { command.pre_exec(limit) }.spawn().expect("the binary runs");
    Member { child, ports: ports.clone(), log }
}

/// Puts and reads over so many connections at a time. Each core has some of them.
fn check_every_connection(member: &Member, connections: usize) {
    member.wait_logged("ready to serve client requests");
    run(async {
        let mut clients = Vec::new();
        for _ in 0..connections {
            clients.push(member.client().await);
        }
        for (number, client) in clients.iter().enumerate() {
            let key = format!("key-{number}");
            client.put(put(&key, "value")).await.expect("every put is answered");
            assert_eq!(client.range(get(&key)).await.expect("every read is answered").count, 1);
        }
    });
}

/// How it ended, and the one line that says why.
fn refusal(mut member: Member) -> String {
    assert_eq!(member.wait(STOP_LIMIT).code(), Some(1), "{}", member.log_text());
    member.fatal_line()
}

// --- memory -------------------------------------------------------------------------------------

#[test]
fn an_empty_member_is_small_on_any_machine() {
    // The default on a large machine is 16 cores, or 17 for a directory with 16 shards.
    let cases: [(&[&str], u64); 4] = [
        (&[], 100),
        (&["--cores=16"], 100),
        (&["--cores=17", "--shards=16"], 100),
        (&["--cores=192", "--shards=1"], 256),
    ];
    for (flags, allowed_mib) in cases {
        let (folder, ports) = (Folder::new("empty"), Ports::free());
        for start in ["first start", "restart"] {
            let mut member = Member::start(&folder.path, &ports, flags);
            let peak_mib = member.peak_memory_bytes() / MIB;
            assert!(peak_mib < allowed_mib, "{peak_mib} MiB at the {start} with {flags:?}");
            member.kill();
        }
    }
}

// --- locked memory ------------------------------------------------------------------------------

#[test]
fn every_core_serves_whatever_memory_may_be_locked() {
    let cases: [(&[&str], u64, bool); 4] = [
        (&["--cores=24"], 8 * MIB, true),
        (&["--cores=30"], 8 * MIB, true),
        (&["--cores=3"], MIB, true),
        (&[], 8 * MIB, false),
    ];
    for (number, (flags, locked, is_short)) in (0..).zip(cases) {
        let folder = Folder::new("locked");
        let limits = Limits::new(locked);
        let member = launch(&folder, &Ports::free(), flags, limits, 61_000 + number);
        check_every_connection(&member, 130);
        assert!(!is_root() || member.has_logged(SHORT) == is_short, "{flags:?} {locked}");
    }
    if !is_root() {
        not_checked("only root can set the limit of which a server warns");
    }
}

#[test]
fn far_more_cores_than_processors_serve() {
    if !is_root() {
        return not_checked("only root may lock the memory that they take");
    }
    let folder = Folder::new("cores");
    let member = Member::start(&folder.path, &Ports::free(), &["--cores=64"]);
    check_every_connection(&member, 130);
    assert!(!member.has_logged(SHORT), "{}", member.log_text());
}

#[test]
fn too_little_locked_memory_is_a_sentence_with_the_remedy() {
    if !is_root() {
        return not_checked("only root can become a user whose limit is known");
    }
    let cases: [(&[&str], u64, &str); 3] = [
        (&["--cores=64"], 8 * MIB, "or run on fewer --cores"),
        (&[], 64 * KIB, "for one core"),
        (&[], 0, "for one core"),
    ];
    for (number, (flags, locked, expect)) in (0..).zip(cases) {
        let folder = Folder::new("unlocked");
        let limits = Limits::new(locked);
        let member = launch(
            &folder,
            &Ports::free(),
            &[flags, &["--io=uring"]].concat(),
            limits,
            61_100 + number,
        );
        let line = refusal(member);
        let has = |text: &str| line.contains(text);
        assert!(has(expect) && has("LimitMEMLOCK=") && has("IPC_LOCK"), "{line}");
        assert!(!folder.path.join("data").exists(), "it made something before it refused");
    }
}

#[test]
fn members_of_a_user_share_what_may_be_locked() {
    if !is_root() {
        return not_checked("only root can become a user whose limit is known");
    }
    let limits = Limits::new(MIB);
    let start = |name, cores| {
        let folder = Folder::new(name);
        let member = launch(&folder, &Ports::free(), &[cores, "--io=uring"], limits, 61_200);
        (folder, member)
    };
    let (_first_folder, mut first) = start("first", "--cores=2");
    check_every_connection(&first, 8);
    assert!(!first.has_logged(SHORT), "{}", first.log_text());
    // Three cores fit alone. Beside the first member they fit on no kernel, whatever it counts.
    let line = refusal(start("second", "--cores=3").1);
    assert!(line.contains("all processes of this user"), "{line}");
    // The kernel takes back what a process had locked a moment after its end.
    first.kill();
    let (_third_folder, third) = start("third", "--cores=2");
    check_every_connection(&third, 8);
    assert!(!third.has_logged(SHORT), "{}", third.log_text());
}

// --- open files ---------------------------------------------------------------------------------

#[test]
fn the_soft_limit_on_open_files_does_not_count() {
    let folder = Folder::new("files");
    let limits = Limits { files: (128, 4_096), ..Limits::new(8 * MIB) };
    let member = launch(&folder, &Ports::free(), &[], limits, 61_300);
    check_every_connection(&member, 400);
}

#[test]
fn too_few_open_files_are_a_sentence_with_the_remedy() {
    let folder = Folder::new("no-files");
    let limits = Limits { files: (128, 128), ..Limits::new(8 * MIB) };
    let line = refusal(launch(&folder, &Ports::free(), &["--cores=8"], limits, 61_301));
    assert!(line.contains("LimitNOFILE=") && line.contains("--cores"), "{line}");
}

#[test]
fn too_few_threads_are_a_sentence_with_the_remedy() {
    if !is_root() {
        return not_checked("only root can become a user whose threads are known");
    }
    let folder = Folder::new("threads");
    let limits = Limits { threads: 30, ..Limits::new(8 * MIB) };
    let line = refusal(launch(&folder, &Ports::free(), &["--cores=8"], limits, 61_302));
    assert!(line.contains("TasksMax=") && line.contains("--cores"), "{line}");
}

// --- signals ------------------------------------------------------------------------------------

#[test]
fn signals_that_go_passes_over_do_not_end_the_member() {
    let folder = Folder::new("signals");
    let member = Member::start(&folder.path, &Ports::free(), &[]);
    let names = ["USR1", "USR2", "ALRM", "VTALRM", "PROF", "IO", "PWR", "XCPU", "XFSZ", "WINCH"];
    for name in names.into_iter().chain(["PIPE", "CHLD", "URG", "35", "50", "64"]) {
        member.signal(name);
    }
    check_every_connection(&member, 4);
}

/// Starts a member that does not inherit an ignored SIGHUP, as it would under `nohup`.
fn start_with_hangup(folder: &Folder) -> Member {
    let ports = Ports::free();
    let (mut command, log) = member::command(&folder.path, &ports, &[]);
    // SAFETY: the closure makes one system call with numbers.
    #[expect(unsafe_code, reason = "std sets no signal's disposition")]
    unsafe {
        command.pre_exec(|| {
            libc::signal(libc::SIGHUP, libc::SIG_DFL);
            Ok(())
        });
    }
    let member = Member { child: command.spawn().expect("the binary runs"), ports, log };
    member.wait_logged(member::READY);
    member
}

#[test]
fn signals_that_end_a_program_in_go_end_the_member() {
    let folder = Folder::new("ends");
    let ends = |name: &str| {
        let mut member = start_with_hangup(&folder);
        member.signal(name);
        let status = member.wait(STOP_LIMIT);
        (status.code(), status.signal(), member.log_text())
    };
    let (code, _, log) = ends("QUIT");
    assert!(code == Some(2) && log.contains("SIGQUIT: quit"), "{code:?}: {log}");
    assert_eq!(ends("HUP").1, Some(libc::SIGHUP));
}

// --- processors -------------------------------------------------------------------------------

#[test]
fn all_threads_stay_on_the_processors_that_the_operator_gives() {
    let allowed = |status: &Path| {
        let status = fs::read_to_string(status).expect("a status");
        let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
        list.expect("a list of processors").trim().to_owned()
    };
    let own = allowed(Path::new("/proc/self/status"));
    let (first, _) = own.split_once([',', '-']).unwrap_or((&own, ""));
    let (folder, ports) = (Folder::new("processors"), Ports::free());
    let (command, log) = member::command(&folder.path, &ports, &["--cores=2"]);
    let mut limited = Command::new("taskset");
    limited.args(["-c", first]).arg(command.get_program()).args(command.get_args());
    let output = fs::File::create(&log).expect("a log file");
    let child = limited.env_clear().stderr(output).spawn().expect("taskset runs");
    let member = Member { child, ports, log };
    check_every_connection(&member, 4);
    let threads = fs::read_dir(format!("/proc/{}/task", member.child.id())).expect("threads");
    for thread in threads.map(|thread| thread.expect("a thread").path()) {
        assert_eq!(allowed(&thread.join("status")), first, "{}", thread.display());
    }
}

// --- control groups -----------------------------------------------------------------------------

/// A control group for one process.
struct Group(PathBuf);

impl Group {
    /// None where there is no such controller, or it is not ours to use.
    fn new(controller: &str, limits: &[(&str, &str)]) -> Option<Group> {
        static GROUPS: AtomicU32 = AtomicU32::new(0);
        let number = GROUPS.fetch_add(1, Ordering::Relaxed);
        let name = format!("ringbolt-test-{}-{number}", std::process::id());
        let places = [format!("/sys/fs/cgroup/{controller}"), "/sys/fs/cgroup".to_owned()];
        places.iter().find_map(|place| {
            let group = Group(Path::new(place).join(&name));
            fs::create_dir(&group.0).ok()?;
            // Only the files of the version that is there can be written to.
            let written = limits.iter().filter(|(file, limit)| {
                let file = group.0.join(file);
                file.exists() && fs::write(file, limit).is_ok()
            });
            (written.count() > 0).then_some(group)
        })
    }

    fn with_memory(bytes: u64) -> Option<Group> {
        let bytes = bytes.to_string();
        Group::new("memory", &MEMORY_LIMITS.map(|file| (file, &*bytes)))
    }

    fn set_memory(&self, bytes: u64) {
        let file = MEMORY_LIMITS.map(|file| self.0.join(file)).into_iter().find(|it| it.exists());
        fs::write(file.expect("a limit"), bytes.to_string()).expect("a limit above the use");
    }

    /// Starts a member in the group.
    fn start(&self, folder: &Folder, flags: &[&str]) -> Member {
        let ports = Ports::free();
        let (command, log) = member::command(&folder.path, &ports, flags);
        let mut shell = Command::new("sh");
        let script = "echo $$ > \"$0\"/cgroup.procs && exec \"$@\" 2>> \"$LOG\"";
        shell.args(["-c", script]).arg(&self.0);
        shell.arg(command.get_program()).args(command.get_args()).env("LOG", &log);
        let child = shell.spawn().expect("a shell");
        let member = Member { child, ports, log };
        member.wait_logged("ready to serve client requests");
        member
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // It is empty a moment after its last process has ended.
        let deadline = Instant::now() + STOP_LIMIT;
        while fs::remove_dir(&self.0).is_err() && self.0.exists() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

#[test]
fn a_groups_memory_bounds_the_caches() {
    let bytes = 512 * MIB;
    let Some(group) = Group::with_memory(bytes) else {
        return not_checked("no control group can be made");
    };
    let folder = Folder::new("memory");
    let member = group.start(&folder, &[]);
    let expect = format!("\"memory-bytes\":{bytes}");
    assert!(member.has_logged(&expect), "no {expect} in {}", member.log_text());
    drop(member);
}

#[test]
fn a_member_warns_of_a_memory_limit_that_is_too_small() {
    for (mib, flags, remedy) in [
        (200, &[][..], "raise the limit to 256 MiB"),
        (512, &["--page-cache-bytes=400MiB"], "lower --page-cache-bytes"),
    ] {
        let Some(group) = Group::with_memory(mib * MIB) else {
            return not_checked("no control group can be made");
        };
        let folder = Folder::new("too-small");
        let member = group.start(&folder, flags);
        assert!(member.has_logged(TOO_SMALL) && member.has_logged(remedy), "{}", member.log_text());
    }
}

#[test]
fn a_member_works_within_256_mib() {
    const KEYS: u64 = 600;
    let Some(group) = Group::with_memory(256 * MIB) else {
        return not_checked("no control group can be made");
    };
    let folder = Folder::new("small");
    let mut member = group.start(&folder, &[]);
    assert!(!member.has_logged(TOO_SMALL), "{}", member.log_text());
    let all = pb::WatchCreateRequest {
        key: bytes("k"),
        range_end: bytes("l"),
        prev_kv: true,
        start_revision: 2,
        ..Default::default()
    };
    run(async {
        let (client, idle) = (member.client().await, member.client().await);
        let mut watch = client.watch(all.clone()).await.expect("a watch");
        let _unread = idle.watch(all.clone()).await.expect("a watch");
        assert!(watch.next().await.created);
        let mut prng = Prng::new(1);
        for number in 0..2 * KEYS {
            let value: Vec<u8> = (0..16_384).flat_map(|_| prng.next_u64().to_le_bytes()).collect();
            let key = bytes(&format!("k{}", number % KEYS));
            let put = pb::PutRequest { key, value: value.into(), ..Default::default() };
            client.put(put).await.expect("a put");
            assert_eq!(watch.next().await.events.len(), 1);
        }
    });
    let most = member.peak_memory_bytes();
    member.kill();
    let member = group.start(&folder, &[]);
    run(async {
        let client = member.client().await;
        let mut watch = client.watch(all).await.expect("a watch");
        let path = "/etcdserverpb.Maintenance/Snapshot";
        let snapshot = client.download::<_, pb::SnapshotResponse>(path, pb::SnapshotRequest {});
        let mut snapshot = snapshot.await.expect("a snapshot");
        let listed = client.range(list("k", "l")).await.expect("a list");
        assert_eq!(listed.kvs.len() as u64, KEYS);
        while snapshot.message().await.expect("a part").is_some() {}
        let mut events = 0;
        while events < 2 * KEYS {
            events += watch.next().await.events.len() as u64;
        }
    });
    // Swap space could hide that it takes more.
    let most = most.max(member.peak_memory_bytes());
    assert!(most < 240 * MIB, "{} MiB", most / MIB);
}

fn metric(member: &Member, name: &str) -> u64 {
    let page = member.metrics();
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {name} in {page}"))
}

#[test]
fn a_member_follows_a_limit_that_changes_under_load() {
    const KEYS: u64 = 1_500;
    let Some(group) = Group::with_memory(4_096 * MIB) else {
        return not_checked("no control group can be made");
    };
    let folder = Folder::new("resized");
    let member = group.start(&folder, &["--page-cache-bytes=2GiB"]);
    let mut limit = None;
    run(async {
        let (client, mut prng) = (member.client().await, Prng::new(1));
        let mut value: Vec<u8> = (0..16_384).flat_map(|_| prng.next_u64().to_le_bytes()).collect();
        for number in 0..2 * KEYS {
            value.rotate_left(1);
            let (key, value) = (bytes(&format!("k{}", number % KEYS)), value.clone().into());
            let put = pb::PutRequest { key, value, prev_kv: true, ..Default::default() };
            client.put(put).await.expect("a put");
            if limit.is_none() && member.peak_memory_bytes() > 200 * MIB {
                let lowered = (member.peak_memory_bytes() / MIB * 5 / 4).max(256) * MIB;
                group.set_memory(*limit.insert(lowered));
            }
        }
    });
    let limit = limit.expect("the load takes that much");
    // Swap space could hide that it takes more.
    assert!(metric(&member, "ringbolt_memory_anonymous_bytes") < limit);
    assert!(metric(&member, "ringbolt_memory_bytes{part=\"page_cache\"}") < 64 * MIB);
    assert_eq!(metric(&member, "ringbolt_memory_usable_bytes"), limit);
    group.set_memory(1_024 * MIB);
    member.wait_logged(&format!("\"memory-bytes\":{}", 1_024 * MIB));
}

#[test]
fn a_groups_quota_bounds_the_cores() {
    let limits = [
        ("cpu.cfs_period_us", "100000"),
        ("cpu.cfs_quota_us", "150000"),
        ("cpu.max", "150000 100000"),
    ];
    let Some(group) = Group::new("cpu", &limits) else {
        return not_checked("no control group can be made");
    };
    let folder = Folder::new("quota");
    let member = group.start(&folder, &[]);
    assert!(member.has_logged("\"cores\":1,"), "{}", member.log_text());
    check_every_connection(&member, 4);
    drop(member);
}

// --- filesystems --------------------------------------------------------------------------------

#[test]
fn a_filesystem_without_direct_writes_serves_with_a_warning() {
    let folder = Folder::new("ramfs");
    let mount = |program: &str, words: &[&str]| {
        let ended = Command::new(program).args(words).arg(&folder.path).output();
        ended.is_ok_and(|ended| ended.status.success())
    };
    if !mount("mount", &["-t", "ramfs", "none"]) {
        return not_checked("it cannot be mounted");
    }
    let logs = Folder::new("ramfs-logs");
    std::os::unix::fs::symlink(&folder.path, logs.path.join("data")).expect("a link");
    let mut member = Member::start(&logs.path, &Ports::free(), &[]);
    run(async { member.client().await.put(put("key", "value")).await }).expect("a put");
    member.kill();
    let mut member = Member::start(&logs.path, &Ports::free(), &["--io=epoll"]);
    let found = run(async { member.client().await.range(get("key")).await });
    member.kill();
    assert!(mount("umount", &["--lazy"]), "it was mounted before");
    assert!(member.has_logged("no O_DIRECT"), "{}", member.log_text());
    assert_eq!(found.expect("a read").count, 1);
}

/// A killed process keeps its ports until each of its threads has got a processor once more.
#[test]
fn no_thread_has_so_low_a_priority_that_a_killed_member_lingers() {
    const SCHED_IDLE: i64 = 5;
    let folder = Folder::new("priorities");
    let member = Member::start(&folder.path, &Ports::free(), &[]);
    // The name, the nice value and the policy of each thread.
    let threads = || {
        let tasks = fs::read_dir(format!("/proc/{}/task", member.child.id())).expect("a process");
        let described = |task: fs::DirEntry| {
            let stat = fs::read_to_string(task.path().join("stat")).ok()?;
            let (name, fields) = stat.split_once(" (")?.1.rsplit_once(") ")?;
            let field = |at| fields.split(' ').nth(at)?.parse::<i64>().ok();
            Some((name.to_owned(), field(16)?, field(38)?))
        };
        tasks.flatten().filter_map(described).collect::<Vec<_>>()
    };
    let has_begun = |(name, _, policy): &(String, i64, i64)| name.ends_with("codec") && *policy > 0;
    member::wait_for("the policy of the codec thread", || threads().iter().any(has_begun));
    let threads = threads();
    let inherited = threads[0].1;
    for (name, nice, policy) in threads {
        assert!(policy != SCHED_IDLE && nice <= inherited.max(3), "{name}: {nice}, {policy}");
    }
}
