//! Runs etcd and the translator as children, as a `MoveSupervisor` says.

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use super::fence::Fence;
use super::folder::MoveFolder;
use super::{Assignment, Handover, TRANSLATOR, gauges};
use crate::base::Tick;
use crate::config::{self, Config};
use crate::log;
use crate::migrate::fence::FenceStage;
use crate::migrate::supervisor::{
    MoveProblem, MoveSupervisor, SupervisorInput, SupervisorOutput, TranslatorMessage,
};
use crate::offline::shell::etcd_files::{lock, read_bolt};
use crate::runtime::clock::{Clock, pause};
use crate::runtime::peers::check_credentials;
use crate::runtime::process::memory::MemoryGauge;
use crate::runtime::process::notify;
use crate::runtime::process::signals::{self, ProcessEnd, StopSignals};
use crate::runtime::serve::ClientPorts;
use crate::runtime::storage::datadir::end_move;

/// Time between two looks at the children: while etcd serves, and while clients wait.
const LOOK_EVERY: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(1)];
/// Time between two looks at the disks and the memory.
const MEASURE_EVERY_MS: u64 = 100;
/// Longest message of a translator. A longer one is cut, and so ignored.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// Runs the live move, if `--move-from` asks for one and the directory is etcd's. `args` are the
/// flags. The process ends if etcd does. True: etcd has stopped, and the member is to take over.
pub(super) fn supervise(
    config: &Config,
    args: &[String],
    shards: u16,
    handover: &mut Handover,
) -> Result<bool, String> {
    let (fence, folder) = (Fence::of(config), MoveFolder::of(&config.data_dir));
    let Some(program) = &config.move_from else { return Ok(false) };
    if fence.stage()? != Some(FenceStage::Open) {
        return Ok(false);
    }
    let etcd_version = check(config, &fence, program)?;
    handover.lock = Some(folder.make()?);
    let failed = |why: io::Error| format!("cannot supervise etcd: {why}");
    let mut shell = SupervisorShell {
        config,
        program,
        args,
        assignment: Assignment { etcd_version, shards },
        fence,
        folder,
        signals: StopSignals::open().map_err(failed)?,
        notices: notice_socket().map_err(failed)?,
        memory: MemoryGauge::own(),
        clock: Clock::new(),
        measure_at: Tick(0),
        etcd: None,
        etcd_status: None,
        translator: None,
        clients: None,
        answers: VecDeque::new(),
    };
    shell.run()?;
    // A takeover from etcd's files binds the ports itself.
    handover.clients = shell.clients.filter(|_| fence.has_decoy());
    Ok(true)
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
    let path = fence.bolt_file();
    let _lock = lock(&path, &config.data_dir)?;
    let (file, damaged) = (read_bolt(&path)?, |why| format!("{}: {why}", path.display()));
    let cluster = file.minor_version().map_err(damaged)?;
    if !version.starts_with(&cluster) {
        return Err(wrong(&format!("it is etcd {version}: name a binary of version {cluster}x")));
    }
    check_credentials(config, file.facts().has_peers)?;
    Ok(version.to_owned())
}

/// A socket at which etcd says that it serves. systemd listens only to the main process.
fn notice_socket() -> io::Result<(UnixDatagram, String)> {
    let name = format!("ringbolt-move-{:x}", signals::random_seed());
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
    socket.set_nonblocking(true).map(|()| (socket, format!("@{name}")))
}

struct SupervisorShell<'a> {
    config: &'a Config,
    program: &'a Path,
    args: &'a [String],
    assignment: Assignment,
    fence: Fence<'a>,
    folder: MoveFolder,
    signals: StopSignals,
    notices: (UnixDatagram, String),
    memory: MemoryGauge,
    clock: Clock,
    measure_at: Tick,
    etcd: Option<Child>,
    /// How it has ended by itself.
    etcd_status: Option<ExitStatus>,
    translator: Option<(Child, UnixDatagram)>,
    clients: Option<ClientPorts>,
    /// Inputs that answer outputs.
    answers: VecDeque<SupervisorInput>,
}

impl SupervisorShell<'_> {
    fn run(&mut self) -> Result<(), String> {
        let mut out = Vec::new();
        let mut supervisor = MoveSupervisor::new(&mut out);
        loop {
            for output in out.drain(..) {
                if output == SupervisorOutput::Serve {
                    return Ok(());
                }
                self.carry_out(output)?;
            }
            match self.answers.pop_front().or_else(|| self.look()) {
                Some(input) => supervisor.step(self.clock.now(), input, &mut out),
                None => pause(LOOK_EVERY[usize::from(self.etcd.is_none())]),
            }
        }
    }

    fn look(&mut self) -> Option<SupervisorInput> {
        if let Some(signal) = self.signals.take() {
            return Some(SupervisorInput::Signal(signal));
        }
        if let Some(status) = self.etcd.as_mut().and_then(|etcd| etcd.try_wait().ok()?) {
            (self.etcd, self.etcd_status) = (None, Some(status));
            return Some(SupervisorInput::EtcdEnded);
        }
        let mut notice = [0; 64];
        if self.notices.0.recv(&mut notice).is_ok() && notice.starts_with(b"READY=1") {
            let _ = notify::ready(std::env::var_os("NOTIFY_SOCKET").as_deref());
        }
        self.hear().or_else(|| {
            let now = Some(self.clock.now()).filter(|now| *now >= self.measure_at)?;
            self.measure_at = now.plus_ms(MEASURE_EVERY_MS);
            let free = gauges::measure(self.config, self.assignment.shards, self.memory.read());
            Some(SupervisorInput::Tick(free))
        })
    }

    /// The next message of the translator, or its end.
    fn hear(&mut self) -> Option<SupervisorInput> {
        let (translator, socket) = self.translator.as_mut()?;
        let ended = translator.try_wait().ok().flatten();
        let mut bytes = vec![0; MESSAGE_BYTES_MAX];
        let len = socket.recv(&mut bytes).unwrap_or(0);
        match (serde_json::from_slice(&bytes[..len]).ok(), ended) {
            // It has waited in vain for this process.
            (Some(TranslatorMessage::Switch), Some(_)) | (None, None) => None,
            (Some(message), _) => Some(SupervisorInput::Translator(message)),
            (None, Some(status)) => Some(SupervisorInput::TranslatorEnded(format!(
                "the translator has ended with {status}"
            ))),
        }
    }

    fn carry_out(&mut self, output: SupervisorOutput) -> Result<(), String> {
        match output {
            SupervisorOutput::StartEtcd => self.start_etcd()?,
            SupervisorOutput::SignalEtcd(signal) => {
                self.etcd.iter().for_each(|etcd| signals::send(etcd, signal));
            }
            SupervisorOutput::StopEtcd => {
                let mut etcd = self.etcd.take().expect("etcd runs");
                let killed = etcd.kill().and_then(|()| etcd.wait());
                killed.map_err(|why| format!("cannot stop etcd: {why}"))?;
                // Clients that find the port closed wait longer and longer before they dial again.
                let bound = ClientPorts::bind(self.config).map(|ports| self.clients = Some(ports));
                log!(Info, "stopped etcd for the switch");
                self.answers.push_back(SupervisorInput::EtcdStopped(bound));
            }
            SupervisorOutput::StartTranslator => {
                let why = self.start_translator().err();
                let why = why.map(|why| format!("cannot start the translator: {why}"));
                self.answers.extend(why.map(SupervisorInput::TranslatorEnded));
            }
            SupervisorOutput::ConfirmStop => {
                // A send to a process that has ended would discard its last message.
                if let Some((translator, socket)) = &mut self.translator
                    && let Ok(None) = translator.try_wait()
                {
                    // A translator that does not hear it gives up.
                    let _ = socket.send(b"stopped");
                }
            }
            SupervisorOutput::EndTranslator => {
                if let Some((mut translator, _)) = self.translator.take() {
                    let ended = translator.kill().and_then(|()| translator.wait());
                    ended.map_err(|why| format!("cannot stop the translator: {why}"))?;
                }
            }
            SupervisorOutput::Inspect => {
                let is_open = self.fence.stage()? == Some(FenceStage::Open);
                self.answers.push_back(SupervisorInput::IsOpen(is_open));
            }
            SupervisorOutput::Discard => {
                // The next attempt tries again, and reports its failure.
                drop(self.fence.discard_new());
                self.folder.clear_attempt();
            }
            SupervisorOutput::Report(problem) => self.report(problem),
            SupervisorOutput::ClearProblem => self.folder.set_problem(None),
            SupervisorOutput::Exit(signal) => self.leave(signal),
            SupervisorOutput::Serve => unreachable!("it ends the loop"),
        }
        Ok(())
    }

    fn start_etcd(&mut self) -> Result<(), String> {
        self.clients = None;
        let mut command = Command::new(self.program);
        command.args(config::args_of_etcd(self.args)).env("NOTIFY_SOCKET", &self.notices.1);
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(config::is_own_variable) {
                command.env_remove(name);
            }
        }
        let etcd = spawn(&mut command);
        let etcd = etcd.map_err(|why| format!("cannot start {}: {why}", self.program.display()))?;
        log!(Info, "etcd serves until the switch", "etcd-pid" => etcd.id(),
             "etcd-version" => self.assignment.etcd_version.as_str());
        self.etcd = Some(etcd);
        Ok(())
    }

    fn start_translator(&mut self) -> io::Result<()> {
        let (own, theirs) = UnixDatagram::pair()?;
        own.set_nonblocking(true)?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0("ringbolt").args(self.args).stdin(Stdio::from(OwnedFd::from(theirs)));
        command.env(TRANSLATOR, serde_json::to_string(&self.assignment)?);
        let translator = spawn(command.env_remove("NOTIFY_SOCKET"))?;
        log!(Info, "began an attempt to move", "translator-pid" => translator.id());
        self.translator = Some((translator, own));
        Ok(())
    }

    fn report(&self, problem: MoveProblem) {
        match problem {
            MoveProblem::Shortage(why) => {
                log!(Warn, "the move waits, and etcd serves on", "error" => why.as_str());
                self.folder.set_problem(Some(&why));
            }
            MoveProblem::Failed(why, wait_ms) => {
                let seconds = wait_ms / 1_000;
                log!(Warn, "this attempt to move has failed; etcd serves, and another attempt \
                            follows",
                     "error" => why.as_str(), "after-seconds" => seconds);
                let told = format!("{why} (the next attempt was due {seconds} s later)");
                self.folder.set_problem(Some(&told));
            }
            MoveProblem::Stopped(why) => {
                log!(Error, "the move has stopped, and etcd serves on", "error" => why.as_str());
                self.folder.set_problem(Some(&why));
                self.folder.set_stopped();
            }
        }
    }

    /// Ends by this signal, or as etcd has. Before the fence it leaves nothing of the move behind.
    fn leave(&self, signal: Option<i32>) -> ! {
        if !self.fence.has_decoy() {
            end_move(&self.config.data_dir);
        }
        match signal.or_else(|| self.etcd_status?.signal()) {
            // The first process of a container would end with code 0.
            Some(signal) if !signals::is_stop(signal) => ProcessEnd::Code(128 + signal),
            Some(signal) => ProcessEnd::Signal(signal),
            None => ProcessEnd::Code(self.etcd_status.and_then(|it| it.code()).unwrap_or(1)),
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
