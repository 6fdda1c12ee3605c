//! The translator's process. It runs a `MoveAttempt`: the main thread has the store, a second one
//! keeps the time, and each call has a thread of its own. Any failure ends the process.

use std::fs;
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use super::etcd_state::of_store;
use super::fence::Fence;
use super::folder::MoveFolder;
use super::local_etcd::{self, LocalEtcd};
use super::log_files::LogFiles;
use super::{Assignment, TRANSLATOR, follower, rendezvous, takeover};
use crate::base::{MemberId, Revision};
use crate::config::Config;
use crate::log;
use crate::migrate::attempt::{
    AttemptInput, AttemptOutput, AttemptSettings, MoveAttempt, StoreWork,
};
use crate::migrate::crossing::PeerStage;
use crate::migrate::note::Note;
use crate::migrate::status::MoveReport;
use crate::migrate::supervisor::TranslatorMessage;
use crate::offline::shell::etcd_files::read_running_bolt;
use crate::runtime::clock::{Clock, pause};
use crate::runtime::peers::check_credentials;
use crate::runtime::process::signals;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;

const TICK_EVERY: Duration = Duration::from_millis(20);
/// Time for the supervisor to stop etcd.
const STOP_PATIENCE: Duration = Duration::from_secs(3);

/// What the threads share. It lives as long as the process.
pub(super) struct TranslatorShell {
    pub(super) config: Config,
    pub(super) shards: u16,
    /// Of the cluster and of this member.
    pub(super) ids: (u64, MemberId),
    pub(super) folder: MoveFolder,
    pub(super) files: LogFiles,
    pub(super) clock: Clock,
    attempt_id: u64,
    has_peers: bool,
    attempt: Mutex<MoveAttempt>,
    work: Sender<StoreWork>,
    /// The connection for short calls.
    etcd: Mutex<Option<LocalEtcd>>,
    published: Mutex<MoveReport>,
}

/// If a supervisor has started this process as its translator, does that work and ends the process.
pub(crate) fn translate_if_assigned(config: &Config) {
    let Some(assignment) = std::env::var(TRANSLATOR).ok() else { return };
    let assignment = serde_json::from_str(&assignment).expect("the supervisor has written it");
    signals::restore_name();
    // If memory runs out, the kernel is to end this process and not etcd.
    let _ = fs::write("/proc/self/oom_score_adj", "1000");
    let (work, orders) = channel();
    let shell = TranslatorShell::new(config, assignment, work).unwrap_or_else(|why| fail(why));
    let shell: &'static TranslatorShell = Box::leak(Box::new(shell));
    spawn(move || {
        loop {
            let attempt = locked(&shell.attempt);
            let is_requested = shell.folder.is_requested(shell.attempt_id);
            shell.step(attempt, AttemptInput::Tick { is_requested });
            pause(TICK_EVERY);
        }
    });
    follower::run(shell, orders).unwrap_or_else(|why| fail(why));
    std::process::exit(0)
}

fn supervisor() -> std::io::Result<UnixDatagram> {
    std::io::stdin().as_fd().try_clone_to_owned().map(UnixDatagram::from)
}

fn tell(message: &TranslatorMessage) -> std::io::Result<usize> {
    supervisor()?.send(&serde_json::to_vec(message)?)
}

/// Returns when the supervisor has stopped etcd.
pub(super) fn stop_etcd() -> Result<(), String> {
    let stopped = supervisor().and_then(|socket| {
        socket.set_read_timeout(Some(STOP_PATIENCE))?;
        tell(&TranslatorMessage::Switch)?;
        loop {
            match socket.recv(&mut [0; 16]) {
                // The kernel interrupts a thread whose ring it takes down.
                Err(why) if why.kind() == std::io::ErrorKind::Interrupted => {}
                heard => break heard,
            }
        }
    });
    stopped.map(drop).map_err(|why| format!("the supervisor has not stopped etcd: {why}"))
}

fn leave(message: &TranslatorMessage) -> ! {
    // Without a supervisor the kernel ends this process anyway.
    let _ = tell(message);
    std::process::exit(1)
}

fn fail(why: String) -> ! {
    leave(&TranslatorMessage::Failed(why))
}

pub(super) fn spawn(work: impl FnOnce() + Send + 'static) {
    if let Err(why) = thread::Builder::new().spawn(work) {
        fail(format!("cannot start a thread: {why}"));
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl TranslatorShell {
    fn new(
        config: &Config,
        assignment: Assignment,
        work: Sender<StoreWork>,
    ) -> Result<TranslatorShell, String> {
        let (fence, clock) = (Fence::of(config), Clock::new());
        let files = LogFiles::open(fence.log_folder())?;
        let (head, attempt_id) = (files.head()?, signals::random_seed());
        let settings = AttemptSettings {
            own: head.member,
            attempt: attempt_id,
            members: read_running_bolt(&fence.bolt_file())?.members().map_err(of_store)?,
            etcd_version: assignment.etcd_version,
            election_ms: config.election_ms,
        };
        Ok(TranslatorShell {
            config: config.clone(),
            shards: assignment.shards,
            ids: (head.cluster, head.member),
            folder: MoveFolder::of(&config.data_dir),
            files,
            clock,
            attempt_id,
            has_peers: settings.members.len() > 1,
            attempt: Mutex::new(MoveAttempt::new(clock.now(), settings)),
            work,
            etcd: Mutex::default(),
            published: Mutex::default(),
        })
    }

    /// Gives the attempt an input. Work on the store that follows from it is queued on return.
    pub(super) fn feed(&'static self, input: AttemptInput) {
        self.step(locked(&self.attempt), input);
    }

    /// What changes the request or the order of the work is done under the lock.
    fn step(&'static self, mut attempt: MutexGuard<'_, MoveAttempt>, input: AttemptInput) {
        let (mut next, mut out) = (Some(input), Vec::new());
        while let Some(input) = next.take() {
            attempt.step(self.clock.now(), input, &mut out);
            for output in out.drain(..) {
                match output {
                    AttemptOutput::Work(work) => self.work.send(work).expect("the process runs"),
                    AttemptOutput::Claim => {
                        next = Some(AttemptInput::Claimed(self.folder.claim(self.attempt_id)));
                    }
                    AttemptOutput::Refuse(why) => {
                        log!(Warn, "the switch is given up, and etcd serves on",
                             "error" => why.as_str());
                        self.folder.refuse(self.attempt_id, &why);
                    }
                    AttemptOutput::Tell(TranslatorMessage::Ready) => {
                        log!(
                            Info,
                            "the translated store equals etcd's; this member is ready for \
                                    the switch"
                        );
                        let _ = tell(&TranslatorMessage::Ready);
                    }
                    AttemptOutput::Tell(message) => leave(&message),
                    slow => spawn(move || self.carry_out(slow)),
                }
            }
        }
    }

    fn carry_out(&'static self, output: AttemptOutput) {
        let input = match output {
            AttemptOutput::Publish(report) => return self.publish(report),
            AttemptOutput::WriteNote(note) => {
                self.files.open_new().unwrap_or_else(|why| fail(why));
                AttemptInput::NoteWritten { number: note.number, revision: self.write(&note) }
            }
            AttemptOutput::Rehearse => {
                let rehearsed = check_credentials(&self.config, self.has_peers);
                let rehearse = |()| takeover::rehearse(&self.config, self.shards);
                AttemptInput::Rehearsed(rehearsed.and_then(rehearse))
            }
            AttemptOutput::Probe(member, urls) => {
                let stage = rendezvous::probe(&self.config, self.ids, member, &urls);
                if stage == PeerStage::Fenced {
                    log!(Warn, "another member has switched already",
                         "remote-peer-id" => format!("{member:x}"));
                }
                AttemptInput::Probed(member, stage)
            }
            AttemptOutput::AskLeader => {
                let status = self.connect().ok().and_then(|etcd| etcd.status().ok());
                AttemptInput::HasLeader(status.is_some_and(|status| status.leader != 0))
            }
            quick => unreachable!("{quick:?} is done under the lock"),
        };
        self.feed(input);
    }

    /// Certificates are read for each connection, since they may have been renewed.
    pub(super) fn connect(&self) -> Result<LocalEtcd, String> {
        let settings = local_etcd::settings(&self.config, &local_etcd::own_environment())?;
        LocalEtcd::connect(&settings, self.ids)
    }

    fn write(&self, note: &Note) -> Result<Revision, String> {
        let mut kept = locked(&self.etcd);
        let etcd = kept.take().map_or_else(|| self.connect(), Ok)?;
        let request = pb::DeleteRangeRequest { key: note.key().into(), ..Default::default() };
        let answer = etcd.0.ask::<pb::DeleteRangeResponse>(path::DELETE_RANGE, &request);
        let header = answer.map_err(|why| why.text)?.header;
        *kept = Some(etcd);
        Ok(Revision(header.map_or(0, |header| header.revision)))
    }

    fn publish(&self, report: MoveReport) {
        let mut published = locked(&self.published);
        if let Some(why) = report.etcd_error.as_deref().filter(|_| published.etcd_error.is_none()) {
            log!(Warn, "the move cannot write to etcd; it calls with the peer certificate, or as \
                        the ETCDCTL_ variables say", "error" => why);
        }
        if report != *published {
            self.folder.publish(&report);
            *published = report;
        }
    }
}
