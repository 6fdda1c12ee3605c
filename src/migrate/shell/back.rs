//! Runs the decisions of `ctl move-back` against a member, and restores its snapshot for etcd.

use std::fs;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use bytes::Bytes;

use crate::base::Revision;
use crate::base::effect::MOVE_BACK_ALARM;
use crate::client::{Api, ClientError};
use crate::migrate::back::{BackInput, BackOutcome, BackOutput, MoveBack};
use crate::runtime::clock::Clock;
use crate::runtime::process::signals;
use crate::runtime::storage::datadir::DataLocation;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;
use pb::alarm_request::AlarmAction;

const PROGRESS_EVERY_MS: u64 = 2_000;

/// What the command says while it runs.
#[derive(Debug)]
pub(crate) enum BackNews {
    /// Writes are stopped at this revision.
    Stopped(Revision),
    /// So many bytes are saved, and so many are left.
    Saved(u64, u64),
}

enum BackEvent {
    Input(BackInput),
    News(BackNews),
    Signal(i32),
}

/// One run, from before its first connection.
pub(crate) struct BackShell {
    events: (Sender<BackEvent>, Receiver<BackEvent>),
    /// The signal that has interrupted it.
    pub(crate) signal: Option<i32>,
}

impl BackShell {
    /// No other thread may run yet.
    pub(crate) fn new() -> Result<BackShell, String> {
        let events = channel();
        let sender = events.0.clone();
        let handled = signals::on_interrupt(move |it| drop(sender.send(BackEvent::Signal(it))));
        handled.map_err(|why| format!("cannot wait for signals: {why}"))?;
        Ok(BackShell { events, signal: None })
    }

    /// Stops writes and saves `file`. `was_stopped`: they are stopped already.
    pub(crate) fn run(
        &mut self,
        api: &Api,
        file: &str,
        was_stopped: bool,
        tell: &mut dyn FnMut(BackNews),
    ) -> BackOutcome {
        let (sender, events) = &self.events;
        let mut out = Vec::new();
        let mut back = MoveBack::new(was_stopped, &mut out);
        thread::scope(|scope| {
            loop {
                for output in out.drain(..) {
                    match output {
                        BackOutput::End(outcome) => return outcome,
                        BackOutput::AbortSave => api.close(),
                        call => drop(scope.spawn(move || carry_out(api, file, &call, sender))),
                    }
                }
                match events.recv().expect("this thread has a sender") {
                    BackEvent::Input(input) => back.step(input, &mut out),
                    BackEvent::News(news) => tell(news),
                    BackEvent::Signal(signal) => {
                        self.signal = Some(signal);
                        back.step(BackInput::Interrupt, &mut out);
                    }
                }
            }
        })
    }
}

fn carry_out(api: &Api, file: &str, call: &BackOutput, events: &Sender<BackEvent>) {
    let send = |event| events.send(event).expect("the command waits for this call");
    let input = match call {
        BackOutput::StopWrites => {
            let raised = stop_alarm(api, AlarmAction::Activate);
            BackInput::Stopped(raised.and_then(|_| newest_revision(api)).map_err(|why| why.text))
        }
        BackOutput::Save(revision) => {
            send(BackEvent::News(BackNews::Stopped(*revision)));
            let clock = Clock::new();
            let mut due = clock.now().plus_ms(PROGRESS_EVERY_MS);
            let saved = api.save_snapshot(file, false, |bytes, left| {
                if clock.now() >= due {
                    due = clock.now().plus_ms(PROGRESS_EVERY_MS);
                    send(BackEvent::News(BackNews::Saved(bytes, left)));
                }
            });
            BackInput::Saved(saved.map(drop).map_err(|why| why.text))
        }
        BackOutput::Verify => {
            let revision = stop_alarm(api, AlarmAction::Get)
                .and_then(|is_stopped| is_stopped.then(|| newest_revision(api)).transpose());
            BackInput::Verified(revision.map_err(|why| why.text))
        }
        BackOutput::ResumeWrites => {
            BackInput::Resumed(stop_alarm(api, AlarmAction::Deactivate).is_ok())
        }
        BackOutput::AbortSave | BackOutput::End(_) => unreachable!("{call:?} is no call"),
    };
    send(BackEvent::Input(input));
}

/// Raises, clears or looks for the alarm that stops writes. True if the answer names it.
pub(crate) fn stop_alarm(api: &Api, action: AlarmAction) -> Result<bool, ClientError> {
    let (member_id, alarm) = (MOVE_BACK_ALARM.0.0, pb::AlarmType::Corrupt.into());
    let request = pb::AlarmRequest { action: action.into(), member_id, alarm };
    let answer: pb::AlarmResponse = api.ask(path::ALARM, &request)?;
    Ok(answer.alarms.iter().any(|one| one.member_id == member_id))
}

/// After this linearizable read the member holds all that came before it.
fn newest_revision(api: &Api) -> Result<Revision, ClientError> {
    let key = Bytes::from_static(b"move-back");
    let read = pb::RangeRequest { key, count_only: true, ..pb::RangeRequest::default() };
    let read: pb::RangeResponse = api.ask(path::RANGE, &read)?;
    Ok(Revision(read.header.map_or(0, |header| header.revision)))
}

/// Has etcd's `program` restore a snapshot into a new folder, with these further flags.
pub(crate) fn restore_for_etcd(
    program: &str,
    file: &str,
    folder: &Path,
    flags: &[String],
) -> io::Result<()> {
    let remedy = "name the etcdutl of etcd with --etcdutl, or with ETCDUTL in a printed command";
    let mut command = Command::new(program);
    command.args(["snapshot", "restore", file, "--data-dir"]).arg(folder).args(flags);
    let why = match command.stdin(Stdio::null()).stdout(io::stderr()).status() {
        Err(why) => format!("cannot run {program}: {why}; {remedy}"),
        Ok(status) if !status.success() => format!("{program} has failed with {status}"),
        Ok(_) if DataLocation::from(folder).has_etcd_store() == Ok(true) => return Ok(()),
        Ok(_) => format!("{program} has made no store for etcd, so it may be Ringbolt: {remedy}"),
    };
    Err(io::Error::other(why))
}

/// The length of the saved file.
pub(crate) fn saved_bytes(file: &str) -> u64 {
    fs::metadata(file).map_or(0, |file| file.len())
}
