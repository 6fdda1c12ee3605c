//! Runs etcd and the translator as children, until the directory is fenced or etcd ends.

use std::io;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use super::{Assignment, MESSAGE_BYTES_MAX, MoveFolder, TRANSLATOR, TranslatorMessage};
use crate::base::Tick;
use crate::config::{self, Config, TakeOver};
use crate::log;
use crate::runtime::clock::{Clock, pause};
use crate::runtime::offline::etcd_files::{lock, read_bolt};
use crate::runtime::peers::Rendezvous;
use crate::runtime::process::notify;
use crate::runtime::process::signals::{self, ProcessEnd, StopSignals};
use crate::runtime::serve::ClientPorts;
use crate::runtime::storage::datadir::{DataLocation, Fence, FenceStage};

/// Time between two looks at the children.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Time until the second attempt. It doubles up to the second number.
const RETRY_MS: (u64, u64) = (1_000, 300_000);
/// Time that a translator has while etcd is down. It gives up sooner by itself, unless it hangs.
const SWITCH_MS: u64 = 10_000;
/// The start of a problem that stays until the operator asks again.
pub(super) const SWITCH_FAILED: &str = "the switch has failed, so etcd starts again";

/// Runs the live move, if `--move-from` asks for one and the directory is etcd's. `args` are the
/// flags. The process ends if etcd does. Otherwise the member is to start with the changed
/// configuration, and with the ports that are returned.
///
/// # Errors
/// A sentence.
pub fn supervise(
    config: &mut Config,
    args: &[String],
    shards: u16,
) -> Result<Option<ClientPorts>, String> {
    let Some(program) = config.move_from.clone() else { return Ok(None) };
    let (root, folder) = (&config.data_dir, MoveFolder::of(&config.data_dir));
    let fence = Fence::new(DataLocation { root, wal_dir: config.wal_dir.as_deref() });
    if fence.stage()? != Some(FenceStage::Open) {
        folder.remove();
        return Ok(None);
    }
    let etcd_version = check(config, &fence, &program)?;
    fence.discard_new()?;
    let _running = folder.make()?;
    let failed = |why: io::Error| format!("cannot supervise etcd: {why}");
    let mut supervisor = MoveSupervisor {
        config,
        program: &program,
        args,
        assignment: Assignment { etcd_pid: 0, etcd_version, shards },
        fence: &fence,
        folder: &folder,
        signals: StopSignals::open().map_err(failed)?,
        notices: notice_socket().map_err(failed)?,
        clock: Clock::new(),
        translator: None,
        retry: (Some(Tick(0)), RETRY_MS.0),
    };
    let ports = supervisor.run();
    folder.remove();
    config.take_over = Some(TakeOver::All);
    config.gates.skip_initial_check();
    ports
}

/// Refuses what would fail later. Returns the version of etcd.
fn check(config: &Config, fence: &Fence<'_>, program: &Path) -> Result<String, String> {
    let wrong = |why: &str| format!("--move-from={}: {why}", program.display());
    if config.membership.is_forced {
        return Err(wrong("first run etcd with --force-new-cluster, and then move without it"));
    }
    let said = Command::new(program).arg("--version").env_clear().output();
    let said =
        said.map_err(|why| wrong(&format!("{why}: name the binary that served until now")))?;
    let said = String::from_utf8_lossy(&said.stdout);
    let version = said.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    let version = version.filter(|_| !said.contains("Ringbolt"));
    let version = version.ok_or_else(|| wrong("it is not etcd: name the binary that served"))?;
    let path = fence.bolt_file(FenceStage::Open);
    let _lock = lock(&path, &config.data_dir)?;
    let (file, damaged) = (read_bolt(&path)?, |why| format!("{}: {why}", path.display()));
    let cluster = file.minor_version().map_err(damaged)?;
    if !version.starts_with(&cluster) {
        return Err(wrong(&format!("it is etcd {version}: name a binary of version {cluster}x")));
    }
    Rendezvous::check(config, file.facts().has_peers)?;
    Ok(version.to_owned())
}

/// A socket at which etcd says that it serves. systemd listens only to the main process.
fn notice_socket() -> io::Result<(UnixDatagram, String)> {
    let name = format!("ringbolt-move-{:x}", signals::random_seed());
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
    socket.set_nonblocking(true).map(|()| (socket, format!("@{name}")))
}

struct MoveSupervisor<'a> {
    config: &'a Config,
    program: &'a Path,
    args: &'a [String],
    assignment: Assignment,
    fence: &'a Fence<'a>,
    folder: &'a MoveFolder,
    signals: StopSignals,
    notices: (UnixDatagram, String),
    clock: Clock,
    translator: Option<(Child, UnixDatagram)>,
    /// When the next attempt begins, if any does, and the time until the one after it.
    retry: (Option<Tick>, u64),
}

impl MoveSupervisor<'_> {
    fn run(&mut self) -> Result<Option<ClientPorts>, String> {
        let mut after_switch_ms = RETRY_MS.0;
        loop {
            let mut etcd = self.start_etcd()?;
            let message = self.watch(&mut etcd);
            // On SIGTERM etcd waits seconds for its watchers.
            let killed = etcd.kill().and_then(|()| etcd.wait());
            killed.map_err(|why| format!("cannot stop etcd: {why}"))?;
            if matches!(message, TranslatorMessage::TakeOver) {
                self.end_attempt(None);
                return Ok(None);
            }
            // Clients that find the port closed wait longer and longer before they dial again.
            let ports = ClientPorts::bind(self.config).ok();
            log!(Info, "stopped etcd for the switch");
            let failure = self.await_switch();
            if self.fence.stage()? != Some(FenceStage::Open) {
                return Ok(ports);
            }
            // After another member has crossed, switches follow by themselves. Each stops etcd.
            self.retry.1 = after_switch_ms;
            after_switch_ms = RETRY_MS.1.min(4 * after_switch_ms);
            self.end_attempt(Some(format!("{SWITCH_FAILED}: {failure}")));
        }
    }

    fn start_etcd(&mut self) -> Result<Child, String> {
        let mut command = Command::new(self.program);
        command.args(config::args_of_etcd(self.args)).env("NOTIFY_SOCKET", &self.notices.1);
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(config::is_own_variable) {
                command.env_remove(name);
            }
        }
        let etcd = spawn(&mut command);
        let etcd = etcd.map_err(|why| format!("cannot start {}: {why}", self.program.display()))?;
        self.assignment.etcd_pid = etcd.id();
        log!(Info, "etcd serves until the switch", "etcd-pid" => etcd.id(),
             "etcd-version" => self.assignment.etcd_version.as_str());
        Ok(etcd)
    }

    fn start_translator(&mut self) -> io::Result<()> {
        let (own, theirs) = UnixDatagram::pair()?;
        own.set_read_timeout(Some(LOOK_EVERY))?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0("ringbolt").args(self.args).stdin(Stdio::from(OwnedFd::from(theirs)));
        command.env(TRANSLATOR, serde_json::to_string(&self.assignment)?);
        let translator = spawn(command.env_remove("NOTIFY_SOCKET"))?;
        log!(Info, "began an attempt to move", "translator-pid" => translator.id());
        self.translator = Some((translator, own));
        Ok(())
    }

    /// Returns when the translator wants etcd stopped.
    fn watch(&mut self, etcd: &mut Child) -> TranslatorMessage {
        loop {
            if let Some(signal) = self.signals.take() {
                signals::send(etcd, signal);
                self.end_attempt(None);
            }
            if let Ok(Some(status)) = etcd.try_wait() {
                self.leave(status);
            }
            let mut notice = [0; 64];
            if self.notices.0.recv(&mut notice).is_ok() && notice.starts_with(b"READY=1") {
                let _ = notify::ready(std::env::var_os("NOTIFY_SOCKET").as_deref());
            }
            if self.retry.0.take_if(|due| *due <= self.clock.now()).is_some()
                && let Err(why) = self.start_translator()
            {
                self.end_attempt(Some(format!("cannot start the translator: {why}")));
            }
            match self.hear() {
                Some(TranslatorMessage::Failed(why)) => self.end_attempt(Some(why)),
                Some(TranslatorMessage::Differs(how)) => self.stop_move(&how),
                Some(message) => return message,
                None => {}
            }
        }
    }

    /// Waits a moment for a message. The end of the translator is one too.
    fn hear(&mut self) -> Option<TranslatorMessage> {
        let Some((translator, socket)) = &mut self.translator else {
            pause(LOOK_EVERY);
            return None;
        };
        let ended = translator.try_wait().ok().flatten();
        let mut bytes = vec![0; MESSAGE_BYTES_MAX];
        let len = socket.recv(&mut bytes).unwrap_or(0);
        match (serde_json::from_slice(&bytes[..len]).ok(), ended) {
            // It has waited in vain for this process.
            (Some(TranslatorMessage::Switch), Some(_)) => None,
            (None, Some(status)) => Some(format!("the translator has ended with {status}").into()),
            (message, _) => message,
        }
    }

    /// Lets the translator finish. Returns why it has failed, in case it has.
    fn await_switch(&mut self) -> String {
        let Some((translator, socket)) = &mut self.translator else { unreachable!("it has asked") };
        let _ = socket.send(b"stopped");
        let deadline = self.clock.now().plus_ms(SWITCH_MS);
        while matches!(translator.try_wait(), Ok(None)) && self.clock.now() < deadline {
            pause(Duration::from_millis(1));
        }
        let has_ended = matches!(translator.try_wait(), Ok(Some(_)));
        let _ = translator.kill().and_then(|()| translator.wait());
        if self.folder.is_fenced() {
            return String::new();
        }
        match self.hear().filter(|_| has_ended) {
            Some(TranslatorMessage::Failed(why) | TranslatorMessage::Differs(why)) => why,
            _ => format!("the translator has not finished within {} s", SWITCH_MS / 1_000),
        }
    }

    /// Ends the translator, and frees its space. With a problem, another attempt follows.
    fn end_attempt(&mut self, problem: Option<String>) {
        if let Some((mut translator, _)) = self.translator.take() {
            let _ = translator.kill().and_then(|()| translator.wait());
        }
        let discarded = self.fence.discard_new();
        self.retry.0 = None;
        if let Some(why) = problem.or(discarded.err()) {
            let wait_ms = self.retry.1;
            log!(Warn, "this attempt to move has failed; etcd serves, and another attempt follows",
                 "error" => why.as_str(), "after-seconds" => wait_ms / 1_000);
            self.retry = (Some(self.clock.now().plus_ms(wait_ms)), RETRY_MS.1.min(2 * wait_ms));
            let told = format!("{why} (the next attempt was due {} s later)", wait_ms / 1_000);
            self.folder.set_problem(Some(&told));
        }
        self.folder.clear_attempt();
    }

    fn stop_move(&mut self, how: &str) {
        let why = format!(
            "the move has stopped, since the translated store and etcd's differ: {how}; upgrade \
             etcd to its newest patch release, or move by a snapshot"
        );
        log!(Error, "the move has stopped, and etcd serves on", "error" => why.as_str());
        self.end_attempt(None);
        self.folder.set_problem(Some(&why));
    }

    /// Ends as etcd has, and leaves its directory as it would be without a move.
    fn leave(&mut self, status: ExitStatus) -> ! {
        self.end_attempt(None);
        self.folder.remove();
        match status.signal() {
            // The first process of a container would end with code 0.
            Some(signal) if !signals::is_stop(signal) => ProcessEnd::Code(128 + signal),
            Some(signal) => ProcessEnd::Signal(signal),
            None => ProcessEnd::Code(status.code().unwrap_or(1)),
        }
        .exit()
    }
}

/// Starts a child that dies with this thread.
fn spawn(command: &mut Command) -> io::Result<Child> {
    signals::restore_for(command);
    signals::tie_to_this_thread(command);
    command.spawn()
}
