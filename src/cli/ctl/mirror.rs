//! `make-mirror`: keys of one cluster, kept the same in another.

use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use super::kv::prefix_end;
use super::{BAD_ARGS, Ctl, CtlCommand, CtlError, ERROR};
use crate::client::{Api, ApiStream};
use crate::console::flag::flag;
use crate::runtime::clock::Clock;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;
use crate::wire::mvccpb::event::EventType;
use pb::request_op::Request;

pub(super) const COMMAND: CtlCommand = CtlCommand {
    name: "make-mirror",
    words: "DESTINATION",
    about: "Copies keys to another cluster, then each of their changes, until it is interrupted. \
            Every 30 seconds it shows how many it has written. Leases are not copied, and keys \
            that only the destination has stay there.",
    flags: &[
        flag("prefix", "", "only keys with this prefix"),
        flag("rev", "0", "only changes, from this revision on; 0: all keys first"),
        flag("max-txn-ops", "128", "at most as many keys in a transaction"),
        flag(
            "dest-prefix",
            "",
            "prefix at the destination that replaces --prefix; empty: the same",
        ),
        flag("no-dest-prefix", "false", "remove --prefix from the keys at the destination"),
        flag("dest-cacert", "", "file with the CAs of the destination's certificate"),
        flag("dest-cert", "", "file with the client certificate for the destination"),
        flag("dest-key", "", "file of that certificate's key"),
        flag("dest-insecure-transport", "true", "false: TLS, if DESTINATION does not say it"),
        flag("dest-user", "", "name of a user there, or name:password"),
        flag("dest-password", "", "that user's password"),
    ],
    run: make_mirror,
};

const PAGE: i64 = 1000;
/// Of keys and values in a transaction; half of what servers take.
const TXN_BYTES: usize = 768 << 10;
const REPORT: Duration = Duration::from_secs(30);
const HEARD_MAX: usize = 16;

fn make_mirror(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let bad = |text: &str| Err(CtlError::new(BAD_ARGS, text));
    let [to] = ctl.args.expect_texts("make-mirror takes one destination argument")?;
    let (prefix, other) = (ctl.args.text("prefix"), ctl.args.text("dest-prefix"));
    let is_bare = ctl.args.is_on("no-dest-prefix");
    if is_bare && !other.is_empty() {
        return bad(
            "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
        );
    }
    let Some(ops_max) =
        usize::try_from(ctl.args.number("max-txn-ops")?).ok().filter(|ops| *ops > 0)
    else {
        return bad("--max-txn-ops has to be at least 1");
    };
    let there = if other.is_empty() && !is_bare { prefix } else { other };
    let mut destination = ctl.args.of_destination();
    destination.ask_password()?;
    let mut mirror = Mirror {
        prefix: prefix.as_bytes().to_vec(),
        there: there.as_bytes().to_vec(),
        api: destination.connect_to(&[to])?,
        ops_max,
        ops: Vec::new(),
        bytes: 0,
        written: 0,
        clock: Clock::new(),
        reports: 0,
    };
    let from = ctl.args.number("rev")?;
    let from = if from > 0 { from } else { mirror.copy(ctl)? + 1 };
    mirror.follow(ctl, from)
}

struct Mirror {
    prefix: Vec<u8>,
    /// What keys begin with there instead.
    there: Vec<u8>,
    /// The destination.
    api: Api,
    ops_max: usize,
    /// What goes there next.
    ops: Vec<pb::RequestOp>,
    bytes: usize,
    written: u64,
    clock: Clock,
    reports: u32,
}

impl Mirror {
    /// The keys that are copied.
    fn range(&self) -> (Vec<u8>, Vec<u8>) {
        match &self.prefix[..] {
            [] => (b"\0".to_vec(), b"\0".to_vec()),
            prefix => (prefix.to_vec(), prefix_end(prefix).to_vec()),
        }
    }

    /// Copies all keys as of one revision, and gives that.
    fn copy(&mut self, ctl: &mut Ctl<'_>) -> Result<i64, CtlError> {
        let api = ctl.connect()?;
        let (mut key, range_end) = self.range();
        let mut revision = 0;
        loop {
            let request = pb::RangeRequest {
                key: key.clone().into(),
                range_end: range_end.clone().into(),
                limit: PAGE,
                revision,
                ..Default::default()
            };
            let page: pb::RangeResponse = api.ask(path::RANGE, &request)?;
            if revision == 0 {
                revision = page.header.map_or(0, |header| header.revision);
            }
            let last = page.kvs.last().map(|kv| kv.key.to_vec());
            for kv in page.kvs {
                self.put(&kv.key, kv.value)?;
            }
            self.flush()?;
            self.report(ctl)?;
            match last.filter(|_| page.more) {
                Some(last) => key = [&last[..], b"\0"].concat(),
                None => return Ok(revision),
            }
        }
    }

    /// Copies changes from a revision on, over connections that come and go.
    fn follow(&mut self, ctl: &mut Ctl<'_>, mut from: i64) -> Result<(), CtlError> {
        let mut api = ctl.connect()?;
        loop {
            let lost = match self.watch(&api, from) {
                Ok(heard) => self.listen(ctl, &heard, &mut from)?,
                Err(why) => why,
            };
            if !lost.failure.is_lost() {
                return Err(lost);
            }
            api = ctl.args.reconnect()?;
        }
    }

    /// Begins a watch whose answers a thread waits for.
    fn watch(&self, api: &Api, from: i64) -> Result<MirrorInput, CtlError> {
        let (key, range_end) = self.range();
        let create = pb::WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            start_revision: from,
            ..Default::default()
        };
        let create = pb::watch_request::RequestUnion::CreateRequest(create);
        let request = pb::WatchRequest { request_union: Some(create) };
        let stream: ApiStream<pb::WatchResponse> = api.stream(path::WATCH, &request, false)?;
        let (tell, heard) = sync_channel(HEARD_MAX);
        let started = thread::Builder::new().spawn(move || {
            loop {
                let ended = || CtlError::new(ERROR, "the server ended the watch");
                let answer =
                    stream.next().map_err(CtlError::from).and_then(|it| it.ok_or_else(ended));
                let is_last = answer.is_err();
                if tell.send(answer).is_err() || is_last {
                    return;
                }
            }
        });
        let wrong = |error| CtlError::new(ERROR, format!("cannot start a thread: {error}"));
        started.map(|_| heard).map_err(wrong)
    }

    /// Copies what a watch tells until it ends, and gives why.
    fn listen(
        &mut self,
        ctl: &mut Ctl<'_>,
        heard: &MirrorInput,
        from: &mut i64,
    ) -> Result<CtlError, CtlError> {
        loop {
            let answer = match heard.recv_timeout(self.until_report()) {
                Ok(Ok(answer)) => answer,
                Ok(Err(why)) => return Ok(why),
                Err(RecvTimeoutError::Timeout) => {
                    self.report(ctl)?;
                    continue;
                }
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(CtlError::new(ERROR, "nothing is left to wait for"));
                }
            };
            if answer.canceled {
                let compacted = "etcdserver: mvcc: required revision has been compacted";
                let is_compacted = answer.compact_revision != 0;
                let why = if is_compacted { compacted } else { &answer.cancel_reason };
                return Err(CtlError::new(ERROR, why));
            }
            for event in answer.events {
                let is_delete = event.r#type() == EventType::Delete;
                let kv = event.kv.unwrap_or_default();
                // What happened at one revision happens there at one, too.
                if kv.mod_revision >= *from {
                    self.flush()?;
                    *from = kv.mod_revision + 1;
                }
                if is_delete {
                    let key = self.key_there(&kv.key).into();
                    let delete = pb::DeleteRangeRequest { key, ..Default::default() };
                    self.add(Request::RequestDeleteRange(delete), kv.key.len())?;
                } else {
                    self.put(&kv.key, kv.value)?;
                }
            }
            self.flush()?;
            self.report(ctl)?;
        }
    }

    fn key_there(&self, key: &[u8]) -> Vec<u8> {
        [&self.there, key.strip_prefix(&self.prefix[..]).unwrap_or(key)].concat()
    }

    fn put(&mut self, key: &[u8], value: bytes::Bytes) -> Result<(), CtlError> {
        let bytes = key.len() + value.len();
        let key = self.key_there(key).into();
        self.add(Request::RequestPut(pb::PutRequest { key, value, ..Default::default() }), bytes)
    }

    fn add(&mut self, request: Request, bytes: usize) -> Result<(), CtlError> {
        if self.ops.len() == self.ops_max || self.bytes + bytes > TXN_BYTES {
            self.flush()?;
        }
        self.bytes += bytes;
        self.ops.push(pb::RequestOp { request: Some(request) });
        Ok(())
    }

    /// Writes what is gathered.
    fn flush(&mut self) -> Result<(), CtlError> {
        self.bytes = 0;
        let success = std::mem::take(&mut self.ops);
        if success.is_empty() {
            return Ok(());
        }
        let written = success.len() as u64;
        let request = pb::TxnRequest { success, ..Default::default() };
        self.api.ask::<pb::TxnResponse>(path::TXN, &request)?;
        self.written += written;
        Ok(())
    }

    fn until_report(&self) -> Duration {
        (REPORT * (self.reports + 1)).saturating_sub(Duration::from_nanos(self.clock.now().0))
    }

    /// Shows how many keys were written, when it is time.
    fn report(&mut self, ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
        if !self.until_report().is_zero() {
            return Ok(());
        }
        self.reports += 1;
        ctl.say(format!("{}\n", self.written))
    }
}

/// Answers of a watch, and at last why there are no more.
type MirrorInput = Receiver<Result<pb::WatchResponse, CtlError>>;
