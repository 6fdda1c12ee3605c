//! `lock` and `elect`: the first client to ask for a name holds it, as long as its lease lives.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use super::args::CtlArgs;
use super::kv::prefix_end;
use super::lease::keep;
use super::{BAD_ARGS, Ctl, CtlCommand, CtlError, ERROR};
use crate::client::Api;
use crate::client::CallFailure;
use crate::console::child;
use crate::console::flag::flag;
use crate::runtime::process::signals;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;
use crate::wire::mvccpb::{KeyValue, event::EventType};
use pb::range_request::{SortOrder, SortTarget};

pub(super) const COMMANDS: [CtlCommand; 2] = [
    CtlCommand {
        name: "lock",
        words: "NAME [-- PROGRAM [ARGUMENT...]]",
        about: "Acquires a lock and holds it until it is interrupted or PROGRAM ends. Its exit \
                code is that of PROGRAM, which finds ETCD_LOCK_KEY and ETCD_LOCK_REV in its \
                environment.",
        flags: &[flag("ttl", "10", "seconds until the lock is released if this process dies")],
        run: lock,
    },
    CtlCommand {
        name: "elect",
        words: "NAME [PROPOSAL]",
        about: "Takes part in an election, shows the key when it has won, and leads until it is \
                interrupted.",
        flags: &[flag("listen", "false", "only show the leader and its successors")],
        run: elect,
    },
];

const ELECTION_TTL: i64 = 60;
const HEARD_MAX: usize = 16;

/// What the command waits for.
enum LockInput {
    /// A stop signal.
    Stop,
    /// The lease is gone.
    Expired,
    /// We hold the name, as of this revision; or never will.
    Won(Result<i64, CtlError>),
    /// A candidate leads.
    Leader(pb::RangeResponse),
}

fn spawn(task: impl FnOnce() + Send + 'static) -> Result<(), CtlError> {
    let failed = |error| CtlError::new(ERROR, format!("cannot start a thread: {error}"));
    thread::Builder::new().spawn(task).map(drop).map_err(failed)
}

/// Stop signals are heard from here on.
fn listen() -> Result<(SyncSender<LockInput>, Receiver<LockInput>), CtlError> {
    let (told, heard) = sync_channel(HEARD_MAX);
    let stopped = told.clone();
    let done = signals::on_stop(move || drop(stopped.send(LockInput::Stop)));
    done.map_err(|error| CtlError::new(ERROR, format!("cannot wait for signals: {error}")))?;
    Ok((told, heard))
}

fn lock(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let Some((name, program)) = ctl.args.words.split_first() else {
        let text = "lock takes a lock name argument and an optional command to execute";
        return Err(CtlError::new(BAD_ARGS, text));
    };
    let (name, program) = (name.clone(), program.to_vec());
    let ttl = ctl.args.number("ttl")?;
    let claim = LockClaim::make(&ctl.args, &name, &[], ttl)?;
    let revision = claim.wait()?;
    if program.is_empty() {
        return claim.hold(ctl, "session expired");
    }
    let key = String::from_utf8_lossy(&claim.key).into_owned();
    let env = [("ETCD_LOCK_KEY", key), ("ETCD_LOCK_REV", revision.to_string())];
    let done = child::run(&program, &env);
    let released = claim.release();
    done.map_err(|(code, why)| CtlError::new(code, why))?;
    released
}

fn elect(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let bad = |text: &str| Err(CtlError::new(BAD_ARGS, text));
    match (&ctl.args.words.clone()[..], ctl.args.is_on("listen")) {
        ([name], true) => observe(ctl, name),
        ([_], false) => bad("no proposal argument but -l not set"),
        ([_, _], true) => bad("proposal given but -l is set"),
        ([name, proposal], false) => {
            let claim = LockClaim::make(&ctl.args, name, proposal, ELECTION_TTL)?;
            claim.wait()?;
            claim.hold(ctl, "elect: session expired")
        }
        _ => bad("elect takes one election name argument and an optional proposal argument"),
    }
}

/// A key of ours below a name. The oldest key there holds the name.
struct LockClaim {
    args: CtlArgs,
    key: Vec<u8>,
    lease: i64,
    heard: Receiver<LockInput>,
}

impl LockClaim {
    /// Writes the key, under a lease that lives as long as this process, and has the name waited
    /// for.
    fn make(args: &CtlArgs, name: &[u8], value: &[u8], ttl: i64) -> Result<LockClaim, CtlError> {
        let (told, heard) = listen()?;
        let api = args.connect()?;
        let request = pb::LeaseGrantRequest { ttl, id: 0 };
        let lease = api.ask::<pb::LeaseGrantResponse>(path::LEASE_GRANT, &request)?.id;
        let (own, expired) = (args.clone(), told.clone());
        spawn(move || {
            let _ = keep(&own, lease, |_| Ok(()));
            let _ = expired.send(LockInput::Expired);
        })?;
        let prefix = [name, b"/"].concat();
        let key = [&prefix[..], format!("{lease:x}").as_bytes()].concat();
        let put = pb::PutRequest {
            key: key.clone().into(),
            value: value.to_vec().into(),
            lease,
            ..Default::default()
        };
        let put: pb::PutResponse = api.ask(path::PUT, &put)?;
        let revision = put.header.map_or(0, |header| header.revision);
        let own = args.clone();
        spawn(move || {
            let won = wait_for_older(api, &own, &prefix, revision);
            let _ = told.send(LockInput::Won(won.map(|()| revision)));
        })?;
        Ok(LockClaim { args: args.clone(), key, lease, heard })
    }

    /// Waits until the name is ours.
    fn wait(&self) -> Result<i64, CtlError> {
        let why = match self.heard.recv() {
            Ok(LockInput::Won(Ok(revision))) => return Ok(revision),
            Ok(LockInput::Won(Err(why))) => why,
            Ok(LockInput::Stop) => CtlError::new(ERROR, "context canceled"),
            _ => CtlError::new(ERROR, "mutex: session is expired"),
        };
        // Others must not wait for us. The lease would end without it, but later.
        let _ = self.release();
        Err(why)
    }

    /// Shows the key and waits for a signal.
    fn hold(&self, ctl: &mut Ctl<'_>, expired: &str) -> Result<(), CtlError> {
        let request = pb::RangeRequest { key: self.key.clone().into(), ..Default::default() };
        let answer: pb::RangeResponse = self.args.connect()?.ask(path::RANGE, &request)?;
        if answer.kvs.is_empty() {
            return Err(CtlError::new(ERROR, "lock lost on init"));
        }
        let format = ctl.format;
        ctl.show(&answer, |out| format.range(out, &answer))?;
        match self.heard.recv() {
            Ok(LockInput::Stop) => self.release(),
            _ => Err(CtlError::new(ERROR, expired)),
        }
    }

    /// The key goes with its lease. A connection from before may be gone by now.
    fn release(&self) -> Result<(), CtlError> {
        let request = pb::LeaseRevokeRequest { id: self.lease };
        let api = self.args.connect()?;
        match api.ask::<pb::LeaseRevokeResponse>(path::LEASE_REVOKE, &request) {
            Err(why) if why.failure == CallFailure::LeaseNotFound => {
                let text = "the lease expired before the end: another client may have had its turn";
                Err(CtlError::new(ERROR, text))
            }
            done => Ok(done.map(drop)?),
        }
    }
}

/// Waits until no key below the prefix is older than `revision`. The place in the line belongs to
/// the lease, and outlives a connection.
fn wait_for_older(
    mut api: Api,
    args: &CtlArgs,
    prefix: &[u8],
    revision: i64,
) -> Result<(), CtlError> {
    loop {
        match wait_on(&api, prefix, revision) {
            Err(why) if why.failure.is_lost() => api = args.reconnect()?,
            done => return done,
        }
    }
}

/// The same on one connection: always for the youngest of those keys, so that a release wakes one
/// client that waits and not all.
fn wait_on(api: &Api, prefix: &[u8], revision: i64) -> Result<(), CtlError> {
    loop {
        let request = pb::RangeRequest {
            max_create_revision: revision - 1,
            ..by_age(prefix, SortOrder::Descend)
        };
        let answer: pb::RangeResponse = api.ask(path::RANGE, &request)?;
        let Some(older) = answer.kvs.first() else { return Ok(()) };
        let from = answer.header.map_or(0, |header| header.revision) + 1;
        watch(api, &older.key, &[], from, |kind, _| kind == EventType::Delete)?;
    }
}

/// One key below the prefix: the oldest or the youngest.
fn by_age(prefix: &[u8], order: SortOrder) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.to_vec().into(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: order.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

/// Watches keys until `is_last` is told of a change that it waited for. Gives the revision after
/// that.
fn watch(
    api: &Api,
    key: &[u8],
    range_end: &[u8],
    start_revision: i64,
    mut is_last: impl FnMut(EventType, &KeyValue) -> bool,
) -> Result<i64, CtlError> {
    let create = pb::WatchCreateRequest {
        key: key.to_vec().into(),
        range_end: range_end.to_vec().into(),
        start_revision,
        ..Default::default()
    };
    let create = pb::watch_request::RequestUnion::CreateRequest(create);
    let request = pb::WatchRequest { request_union: Some(create) };
    let stream = api.stream::<pb::WatchResponse>(path::WATCH, &request, false)?;
    while let Some(answer) = stream.next()? {
        for event in &answer.events {
            let kv = event.kv.clone().unwrap_or_default();
            if is_last(event.r#type(), &kv) {
                return Ok(kv.mod_revision + 1);
            }
        }
        if answer.canceled {
            break;
        }
    }
    Err(CtlError::new(ERROR, "lost watcher waiting for delete"))
}

/// Shows who leads, again and again.
fn observe(ctl: &mut Ctl<'_>, name: &[u8]) -> Result<(), CtlError> {
    let (told, heard) = listen()?;
    let (mut api, prefix) = (ctl.args.connect()?, [name, b"/"].concat());
    let args = ctl.args.clone();
    spawn(move || {
        let mut shown = 0;
        let lost = loop {
            let lost = match follow(&api, &prefix, &mut shown, &told) {
                Err(why) if why.failure.is_lost() => {
                    args.reconnect().map(|again| api = again).err()
                }
                ended => Some(ended.err().unwrap_or(CtlError::new(ERROR, ""))),
            };
            if let Some(lost) = lost {
                break lost;
            }
        };
        let _ = told.send(LockInput::Won(Err(lost)));
    })?;
    let format = ctl.format;
    loop {
        match heard.recv() {
            Ok(LockInput::Leader(answer)) => ctl.show(&answer, |out| format.range(out, &answer))?,
            Ok(LockInput::Stop) => return Ok(()),
            Ok(LockInput::Won(Err(why))) => return Err(why.within("elect: observer lost")),
            _ => return Err(CtlError::new(ERROR, "elect: observer lost")),
        }
    }
}

/// Reports the leader and each change. `shown` is the revision of the last report, so that a new
/// connection does not repeat it.
fn follow(
    api: &Api,
    prefix: &[u8],
    shown: &mut i64,
    told: &SyncSender<LockInput>,
) -> Result<(), CtlError> {
    let mut tell = |answer: pb::RangeResponse| {
        let revision = answer.kvs.first().map_or(0, |kv| kv.mod_revision);
        if revision > std::mem::replace(shown, revision) {
            let _ = told.send(LockInput::Leader(answer));
        }
    };
    loop {
        let answer: pb::RangeResponse = api.ask(path::RANGE, &by_age(prefix, SortOrder::Ascend))?;
        let header = answer.header;
        let from = header.map_or(0, |header| header.revision) + 1;
        let Some(leader) = answer.kvs.first().cloned() else {
            watch(api, prefix, &prefix_end(prefix), from, |kind, _| kind == EventType::Put)?;
            continue;
        };
        tell(answer);
        watch(api, &leader.key, &[], from, |kind, kv| {
            if kind == EventType::Put {
                // It leads on, with another proposal.
                tell(pb::RangeResponse { header, kvs: vec![kv.clone()], ..Default::default() });
            }
            kind == EventType::Delete
        })?;
    }
}
