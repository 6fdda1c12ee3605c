//! `watch`: changes as they come, of one key or many.

use std::io::BufRead as _;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use super::args::{CtlArgs, CtlInvocation};
use super::connect::endpoints;
use super::kv::prefix_end;
use super::print::OutputFormat;
use super::quote::{quoted, words};
use super::{BAD_ARGS, Ctl, CtlCommand, CtlError, ERROR};
use crate::client::{Api, ApiSender, ApiStream, CallFailure};
use crate::console::child;
use crate::console::flag::flag;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;
use pb::watch_request::RequestUnion;

pub(super) const COMMAND: CtlCommand = CtlCommand {
    name: "watch",
    words: "[KEY [END]] [-- PROGRAM [ARGUMENT...]]",
    about: "Shows changes of a key, or of the keys from KEY up to but not including END, as they \
            happen. PROGRAM runs for each change, with ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, \
            ETCD_WATCH_KEY and ETCD_WATCH_VALUE in its environment. ETCDCTL_WATCH_KEY and \
            ETCDCTL_WATCH_RANGE_END replace KEY and END.",
    flags: &[
        flag("prefix", "false", "all keys that begin with KEY"),
        flag("rev", "0", "start at this revision; 0: at the next change"),
        flag("prev-kv", "false", "also show the previous value"),
        flag("progress-notify", "false", "print the server's revision at regular intervals"),
        flag("interactive", "false", "read lines such as: watch KEY --prefix, or: progress"),
    ],
    run: watch,
};

const INTERRUPTED: i32 = 5;
const INVALID: i32 = 3;
const HEARD_MAX: usize = 16;

/// One watch of the command.
#[derive(Debug)]
struct CtlWatcher {
    /// As it would have to begin now.
    request: pb::WatchCreateRequest,
    program: Vec<Vec<u8>>,
}

/// What the command waits for.
enum WatchInput {
    /// A line of the input, and none at its end.
    Line(Option<Vec<u8>>),
    /// From the server.
    Answer(pb::WatchResponse),
    /// The connection is gone.
    Lost(CtlError),
}

fn watch(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let mut watching =
        WatchCommand { watchers: Vec::new(), sender: None, heard: sync_channel(HEARD_MAX) };
    if ctl.args.is_on("interactive") {
        read_lines(watching.heard.0.clone())?;
    } else {
        watching.watchers.push(CtlWatcher::read(&ctl.args, 1)?);
    }
    watching.connect(ctl.args.connect()?)?;
    loop {
        match watching.heard.1.recv() {
            Ok(WatchInput::Line(line)) => watching.line(ctl, line)?,
            Ok(WatchInput::Answer(answer)) => watching.answer(ctl, &answer)?,
            Ok(WatchInput::Lost(why)) => watching.reconnect(ctl, &why)?,
            Err(_) => return Err(CtlError::new(ERROR, "nothing is left to wait for")),
        }
        if watching.watchers.is_empty() && !ctl.args.is_on("interactive") {
            return Err(CtlError::new(INTERRUPTED, "watch is canceled by the server"));
        }
    }
}

fn read_lines(heard: SyncSender<WatchInput>) -> Result<(), CtlError> {
    let started = thread::Builder::new().spawn(move || {
        for line in std::io::stdin().lock().split(b'\n') {
            if heard.send(WatchInput::Line(line.ok())).is_err() {
                return;
            }
        }
        let _ = heard.send(WatchInput::Line(None));
    });
    started
        .map(drop)
        .map_err(|error| CtlError::new(ERROR, format!("cannot start a thread: {error}")))
}

struct WatchCommand {
    watchers: Vec<CtlWatcher>,
    sender: Option<ApiSender>,
    heard: (SyncSender<WatchInput>, Receiver<WatchInput>),
}

impl WatchCommand {
    /// Begins all watches on a new connection.
    fn connect(&mut self, api: Api) -> Result<(), CtlError> {
        let stream: ApiStream<pb::WatchResponse> = api.open(path::WATCH)?;
        let sender = stream.sender();
        for watcher in &self.watchers {
            sender.send(&create(watcher))?;
        }
        self.sender = Some(sender);
        let heard = self.heard.0.clone();
        let started = thread::Builder::new().spawn(move || {
            loop {
                let told = match stream.next() {
                    Ok(Some(answer)) => WatchInput::Answer(answer),
                    Ok(None) => {
                        WatchInput::Lost(CtlError::new(ERROR, "the server ended the stream"))
                    }
                    Err(why) => WatchInput::Lost(why.into()),
                };
                let is_last = matches!(told, WatchInput::Lost(_));
                if heard.send(told).is_err() || is_last {
                    return;
                }
            }
        });
        let wrong = |error| CtlError::new(ERROR, format!("cannot start a thread: {error}"));
        started.map(drop).map_err(wrong)
    }

    /// A watch outlives its connection, and goes on where it was.
    fn reconnect(&mut self, ctl: &mut Ctl<'_>, why: &CtlError) -> Result<(), CtlError> {
        // As in etcd, a watch does not wait in silence at a member without a leader.
        if !why.failure.is_lost()
            || why.failure == CallFailure::NoLeader && endpoints(&ctl.args)?.len() == 1
        {
            return Err(why.clone());
        }
        self.connect(ctl.args.reconnect()?)
    }

    /// A line of an interactive watch.
    fn line(&mut self, ctl: &mut Ctl<'_>, line: Option<Vec<u8>>) -> Result<(), CtlError> {
        let none = || CtlError::new(INVALID, "error reading watch request line: EOF");
        let line = line.ok_or_else(none)?;
        let shown = String::from_utf8_lossy(&line);
        let words = words(&line).unwrap_or_default();
        let Some(sender) = &self.sender else { return Ok(()) };
        match words.first().map(Vec::as_slice) {
            Some(b"progress") => {
                let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
                Ok(sender.send(&pb::WatchRequest { request_union: Some(request) })?)
            }
            Some(b"watch") => {
                let id = self.watchers.last().map_or(0, |last| last.request.watch_id) + 1;
                let asked = CtlInvocation::parse(&[&COMMAND], words);
                let args = match asked {
                    Ok(CtlInvocation::Run(args)) => args.with_variables_of(&ctl.args),
                    Ok(CtlInvocation::Help(..)) => return Ok(()),
                    Err(why) => return Err(why.with_code(BAD_ARGS)),
                };
                match CtlWatcher::read(&args, id) {
                    Ok(watcher) => {
                        sender.send(&create(&watcher))?;
                        self.watchers.push(watcher);
                    }
                    Err(why) => ctl.warn(&format!("Invalid command {shown} ({})", why.text)),
                }
                Ok(())
            }
            _ => {
                ctl.warn(&format!("Invalid command: {shown} (watch and progress supported)"));
                Ok(())
            }
        }
    }

    fn answer(&mut self, ctl: &mut Ctl<'_>, answer: &pb::WatchResponse) -> Result<(), CtlError> {
        let id = answer.watch_id;
        // What is said to none of them in particular is said to all.
        let is_meant = |watcher: &&mut CtlWatcher| id < 0 || watcher.request.watch_id == id;
        for watcher in self.watchers.iter_mut().filter(is_meant) {
            watcher.answer(ctl, answer)?;
        }
        if answer.canceled {
            self.watchers.retain(|watcher| watcher.request.watch_id != id);
        }
        Ok(())
    }
}

fn create(watcher: &CtlWatcher) -> pb::WatchRequest {
    let request = RequestUnion::CreateRequest(watcher.request.clone());
    pb::WatchRequest { request_union: Some(request) }
}

impl CtlWatcher {
    fn read(args: &CtlArgs, watch_id: i64) -> Result<CtlWatcher, CtlError> {
        let bad = |text: &str| CtlError::new(BAD_ARGS, text);
        let (own, program) = args.words.split_at(args.dash.unwrap_or(args.words.len()));
        if args.dash.is_some() && program.is_empty() {
            return Err(bad("bad number of arguments (found separator --, but no commands)"));
        }
        let from_env = [args.text("watch-key"), args.text("watch-range-end")];
        let from_env = from_env.map(|text| text.as_bytes().to_vec());
        let names = match (from_env, own) {
            ([key, end], []) if !key.is_empty() => [key, end],
            ([key, _], _) if !key.is_empty() => {
                return Err(bad("bad number of arguments (found conflicting environment key)"));
            }
            ([_, end], _) if !end.is_empty() => {
                return Err(bad("ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END"));
            }
            (_, [key]) => [key.clone(), Vec::new()],
            (_, [key, end]) => [key.clone(), end.clone()],
            _ => return Err(bad("bad number of arguments")),
        };
        let [key, end] = names;
        let is_prefix = args.is_on("prefix");
        if is_prefix && !end.is_empty() {
            return Err(bad("`range_end` and `--prefix` are mutually exclusive"));
        }
        let (key, range_end) = match (is_prefix, key.is_empty()) {
            (true, true) => (b"\0".to_vec(), b"\0"[..].into()),
            (true, false) => (key.clone(), prefix_end(&key)),
            (false, _) => (key, end.into()),
        };
        let request = pb::WatchCreateRequest {
            key: key.into(),
            range_end,
            start_revision: args.number("rev")?,
            progress_notify: args.is_on("progress-notify"),
            prev_kv: args.is_on("prev-kv"),
            watch_id,
            ..Default::default()
        };
        Ok(CtlWatcher { request, program: program.to_vec() })
    }

    fn answer(&mut self, ctl: &mut Ctl<'_>, answer: &pb::WatchResponse) -> Result<(), CtlError> {
        let revision = answer.header.map_or(0, |header| header.revision);
        let is_news = !answer.created && !answer.canceled;
        if is_news || self.request.start_revision == 0 {
            let last = answer.events.last().and_then(|event| event.kv.as_ref());
            self.request.start_revision = last.map_or(revision, |kv| kv.mod_revision) + 1;
        }
        if answer.created && !answer.canceled {
            return Ok(());
        }
        if answer.canceled {
            let why = match (answer.compact_revision, answer.cancel_reason.as_str()) {
                (0, "") => "etcdserver: mvcc: required revision is a future revision",
                (0, why) => why,
                _ => "etcdserver: mvcc: required revision has been compacted",
            };
            ctl.warn(&format!("watch was canceled ({why})"));
        } else if answer.events.is_empty() {
            ctl.say(format!("progress notify: {revision}\n"))?;
        }
        if ctl.format.kind != OutputFormat::Simple || !answer.events.is_empty() {
            let format = ctl.format;
            ctl.show(answer, |out| format.events(out, &answer.events))?;
        }
        for event in answer.events.iter().filter(|_| !self.program.is_empty()) {
            let kv = event.kv.clone().unwrap_or_default();
            let env = [
                ("ETCD_WATCH_REVISION", revision.to_string()),
                ("ETCD_WATCH_EVENT_TYPE", quoted(event.r#type().as_str_name().as_bytes())),
                ("ETCD_WATCH_KEY", quoted(&kv.key)),
                ("ETCD_WATCH_VALUE", quoted(&kv.value)),
            ];
            if let Err((_, why)) = child::run(&self.program, &env) {
                let words: Vec<String> = self.program.iter().map(|word| quoted(word)).collect();
                ctl.warn(&format!("command [{}] error ({why})", words.join(" ")));
                return Err(CtlError::new(ERROR, ""));
            }
        }
        Ok(())
    }
}
