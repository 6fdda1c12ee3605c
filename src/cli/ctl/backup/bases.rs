//! Takes the bases of `backup run`, verifies each from the stored objects, and deletes what has
//! expired.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};

use super::follow::newest_request;
use super::inspect::verify_base;
use super::run::{LastingTrouble, RETRY, Runner};
use crate::backup::{
    BaseHead, Catalog, Head, Object, ObjectKind, ObjectWriter, Scratch, ScratchFile, Sequential,
    TimeMark, Timeline, end_of_snapshot, seal,
};
use crate::base::Tick;
use crate::cli::ctl::connect::endpoints;
use crate::client::Api;
use crate::log;
use crate::runtime::archive::random;
use crate::runtime::clock::{Clock, pause};
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;

const AUTH_STATUS: &str = "/etcdserverpb.Auth/AuthStatus";
/// A base is due when the changes since the last one exceed twice its size, and this.
const CHANGED_BYTES_MIN: u64 = 1 << 30;
/// Users and roles are in bases only. A change of them makes one due, but no sooner than this.
const AUTH_BASE_EVERY_MS: u64 = 600_000;
/// Time between two looks at the auth revision, and at the last base.
const LOOK_EVERY_MS: u64 = 10_000;
/// Time after a base that has failed. It doubles up to the second number.
const RETRY_MS: (u64, u64) = (1_000, 60_000);
/// Time for the next piece of a snapshot. Ringbolt sorts its store before the first one.
const SNAPSHOT_TIME: Duration = Duration::from_secs(1_800);
/// Expired segments that are listed at a time. The runner's memory must not grow with its archive.
const EXPIRED_SEGMENTS_MAX: usize = 500_000;
const PIECE_BYTES: u64 = 1 << 20;
const SHA256_BYTES: usize = 32;

pub(super) struct Keeper {
    runner: Arc<Runner>,
    keep_ms: Option<u64>,
    base_every_ms: u64,
    /// When to look whether the archive still has the last base.
    look_at: Tick,
    is_verified: bool,
    /// The newest auth revision that was seen, and when to look again.
    auth: (Option<u64>, Tick),
}

impl Keeper {
    pub(super) fn new(runner: Arc<Runner>, (keep_ms, base_every_ms): (Option<u64>, u64)) -> Keeper {
        Keeper {
            runner,
            keep_ms,
            base_every_ms,
            look_at: Tick(0),
            is_verified: true,
            auth: (None, Tick(0)),
        }
    }

    /// Finds the base of the timeline that goes on. Without one that leads to its end, one is due.
    pub(super) fn resume(&mut self, catalog: &Catalog, head: Option<Head>) {
        let base = head.and_then(|head| {
            catalog
                .bases(head.timeline)
                .last()
                .filter(|base| catalog.plan_from(base, head.revision).is_ok())
        });
        let replayer = self.runner.storage.replayer(&|_| ());
        let last = base.and_then(|base| Some((*base, replayer.base_head(base).ok()?)));
        self.is_verified = last.is_none_or(|(base, _)| catalog.verified_ms(&base).is_some());
        self.runner.state().base = last;
    }

    fn last(&self) -> Option<(Object, BaseHead)> {
        self.runner.state().base
    }

    /// A bucket may have been emptied, or a disk swapped. Segments are then of no use.
    fn look_for_base(&mut self) -> Result<(), String> {
        let (now, storage) = (self.runner.clock.now(), &self.runner.storage);
        let Some((base, _)) = self.last().filter(|_| now >= self.look_at) else { return Ok(()) };
        self.look_at = now.plus_ms(LOOK_EVERY_MS);
        if storage.archive.get(&base.to_string(), 0..1).is_ok() {
            return Ok(());
        }
        let catalog = Catalog::read_bases(&*storage.archive)?;
        let (bases, mut state) = (catalog.bases(base.timeline), self.runner.state());
        state.base.take_if(|_| !bases.contains(&base));
        // With a later base, another runner has let this one expire.
        if bases.last().is_none_or(|newest| *newest < base) {
            log!(Error, "the archive has lost its last base, and so has a gap",
                 "name" => base.to_string());
            state.gap_ms = Clock::unix_ms();
        }
        Ok(())
    }

    pub(super) fn run(&mut self) {
        let (mut trouble, mut retry_ms) = (LastingTrouble::default(), RETRY_MS.0);
        loop {
            let head = self.runner.state().head;
            match head.map_or(Ok(()), |head| self.turn(head)) {
                Ok(()) => {
                    retry_ms = RETRY_MS.0;
                    pause(RETRY);
                }
                Err(why) => {
                    trouble.warn(self.runner.clock.now(), "cannot keep the bases", &why);
                    pause(Duration::from_millis(retry_ms));
                    retry_ms = RETRY_MS.1.min(2 * retry_ms);
                }
            }
        }
    }

    fn turn(&mut self, head: Head) -> Result<(), String> {
        self.look_for_base()?;
        if let Some(reason) = self.reason_for_base(head) {
            log!(Info, "taking a base", "reason" => reason);
            let base = self.take_base(head)?;
            let mut state = self.runner.state();
            (state.base, self.is_verified) = (Some(base), false);
            state
                .archived
                .filter(|it| it.0 == head.timeline)
                .inspect(|it| state.on_archived(it.0, it.1));
        }
        if let Some((base, _)) = self.last().filter(|_| !self.is_verified) {
            let mut catalog = Catalog::read_recent(&*self.runner.storage.archive, Some(&base))?;
            self.verify(&mut catalog, &base)?;
            self.is_verified = true;
            self.expire(&catalog)?;
        }
        Ok(())
    }

    fn reason_for_base(&mut self, head: Head) -> Option<&'static str> {
        let Some((base, of_base)) = self.last().filter(|(base, _)| base.timeline == head.timeline)
        else {
            return Some("the timeline has none");
        };
        // A clock that has jumped back counts as well.
        let (age_ms, now) = (Clock::unix_ms().abs_diff(base.mark.time_ms), self.runner.clock.now());
        if now >= self.auth.1 && age_ms >= AUTH_BASE_EVERY_MS {
            let revision = self.runner.args.connect().ok().and_then(|api| {
                let revision = auth_revision(&api).ok();
                api.close();
                revision
            });
            self.auth = (revision, now.plus_ms(LOOK_EVERY_MS));
        }
        let changed_bytes = head.changed_bytes.saturating_sub(of_base.changed_bytes);
        if age_ms >= self.base_every_ms {
            Some("the last one is old")
        } else if changed_bytes > CHANGED_BYTES_MIN.max(2 * of_base.snapshot_bytes) {
            Some("much has changed")
        } else {
            self.auth
                .0
                .take()
                .filter(|it| *it != of_base.auth_revision)
                .map(|_| "users or roles have changed")
        }
    }

    fn take_base(&self, head: Head) -> Result<(Object, BaseHead), String> {
        let (runner, mut api) = (&*self.runner, self.connect_to_follower(head.cluster)?);
        let downloaded = download(&mut api, &runner.storage.scratch);
        api.close();
        let (snapshot, mut of_base) = downloaded?;
        if of_base.cluster != head.cluster {
            return Err("the snapshot is that of another cluster: check --endpoints".to_owned());
        }
        let (time_ms, bytes) = (Clock::unix_ms(), of_base.snapshot_bytes);
        let (revision, digest) =
            end_of_snapshot(&snapshot, bytes).map_err(|why| format!("the snapshot: {why}"))?;
        (of_base.digest, of_base.changed_bytes) = (digest, head.changed_bytes);
        let (timeline, mark) = (head.timeline, TimeMark { revision, time_ms });
        let mut base =
            Object { timeline, kind: ObjectKind::Base, mark, writer: runner.writer, bytes: 0 };
        let (name, salt, mut sealed) =
            (base.to_string(), random()?, runner.storage.scratch.file(0)?);
        let mut write = || {
            let mut writer = ObjectWriter::new((&runner.storage.keys, salt), &name, &mut sealed)?;
            writer.write_all(&of_base.framed())?;
            io::copy(&mut reader_of(&*snapshot, bytes), &mut writer)?;
            writer.finish()
        };
        base.bytes =
            write().map_err(|why| format!("cannot seal the base in --scratch-dir: {why}"))?;
        drop(snapshot);
        self.await_segments(timeline, revision)?;
        runner.storage.archive.put(&name, &mut reader_of(&*sealed, base.bytes), base.bytes)?;
        log!(Info, "stored a base",
             "name" => name.as_str(), "revision" => revision, "bytes" => base.bytes);
        Ok((base, of_base))
    }

    /// A snapshot is work, so it comes from a follower if there is one.
    fn connect_to_follower(&self, cluster: u64) -> Result<Api, String> {
        let args = &self.runner.args;
        for endpoint in endpoints(args).map_err(|why| why.text)? {
            let Ok(api) = args.connect_to(&[endpoint]) else { continue };
            let status = api
                .ask::<pb::StatusResponse>(path::STATUS, &pb::StatusRequest {})
                .unwrap_or_default();
            let header = status.header.unwrap_or_default();
            let is_follower = ![0, header.member_id].contains(&status.leader) && !status.is_learner;
            if is_follower && header.cluster_id == cluster {
                return Ok(api);
            }
            api.close();
        }
        args.connect().map_err(|why| why.text)
    }

    /// Waits until the archive has a later mark than the snapshot. Then the snapshot is known to be
    /// of this timeline, and no segment before it is missing.
    fn await_segments(&self, timeline: Timeline, revision: i64) -> Result<(), String> {
        let known = self.runner.state().head.map(|head| head.mark);
        loop {
            let mut state = self.runner.state();
            let is_later = |(of, mark): (Timeline, TimeMark)| {
                of == timeline && mark.revision >= revision && Some(mark) > known
            };
            let (is_current, is_reached) = (
                state.head.is_some_and(|it| it.timeline == timeline),
                state.archived.is_some_and(is_later),
            );
            state.is_awaited = is_current && !is_reached;
            if !state.is_awaited {
                return if is_current {
                    Ok(())
                } else {
                    Err("the timeline has ended meanwhile".to_owned())
                };
            }
            drop(state);
            pause(RETRY / 5);
        }
    }

    /// An error is one of the archive's server. A base that fails is logged, and not marked.
    fn verify(&self, catalog: &mut Catalog, base: &Object) -> Result<(), String> {
        let storage = &self.runner.storage;
        let checked = verify_base(&storage.replayer(&|_| ()), catalog, base);
        // The archive may have gone down meanwhile, or its disk may have been taken away.
        if checked.is_err() {
            storage.archive.get(&base.to_string(), 0..1)?;
        }
        if let Err(why) =
            checked.or_else(|_| verify_base(&storage.replayer(&|_| ()), catalog, base))
        {
            log!(Error, "a base has failed its verification, so nothing before it expires; run \
                         `ringbolt backup verify`", "error" => why.as_str());
            self.runner.state().failed_verifications += 1;
            return Ok(());
        }
        let mark = TimeMark { time_ms: Clock::unix_ms().max(base.mark.time_ms), ..base.mark };
        let verified = Object { kind: ObjectKind::Verified, mark, ..*base };
        let name = verified.to_string();
        let sealed = seal((&storage.keys, random()?), &name, &[]).map_err(|why| why.to_string())?;
        storage.archive.put(&name, &mut &sealed[..], sealed.len() as u64)?;
        catalog.add_verified(verified);
        self.runner.state().verified_ms = mark.time_ms;
        log!(Info, "verified a base", "revision" => mark.revision);
        Ok(())
    }

    fn expire(&self, catalog: &Catalog) -> Result<(), String> {
        let Some(keep_ms) = self.keep_ms else { return Ok(()) };
        let archive = &*self.runner.storage.archive;
        loop {
            let from_ms = Clock::unix_ms().saturating_sub(keep_ms);
            let expired = catalog.expired(archive, from_ms, EXPIRED_SEGMENTS_MAX)?;
            expired.iter().try_for_each(|object| archive.delete(&object.to_string()))?;
            if !expired.is_empty() {
                log!(Info, "deleted what has expired", "objects" => expired.len());
            }
            if expired.len() < EXPIRED_SEGMENTS_MAX {
                return Ok(());
            }
        }
    }
}

fn reader_of(file: &dyn ScratchFile, bytes: u64) -> impl io::Read {
    Sequential::new(0..bytes, PIECE_BYTES, |span| {
        file.read(span.start, (span.end - span.start) as usize)
    })
}

fn auth_revision(api: &Api) -> Result<u64, String> {
    let status = api.ask::<pb::AuthStatusResponse>(AUTH_STATUS, &pb::AuthStatusRequest {});
    status.map(|status| status.auth_revision).map_err(|why| why.text)
}

/// Saves a snapshot that holds all that was committed before, and compares its checksum.
fn download(
    api: &mut Api,
    scratch: &dyn Scratch,
) -> Result<(Box<dyn ScratchFile>, BaseHead), String> {
    let auth_revision = auth_revision(api)?;
    let newest =
        api.ask::<pb::RangeResponse>(path::RANGE, &newest_request()).map_err(|why| why.text)?;
    api.allow(SNAPSHOT_TIME);
    let pieces = api.stream::<pb::SnapshotResponse>(path::SNAPSHOT, &pb::SnapshotRequest {}, true);
    let pieces = pieces.map_err(|why| why.text)?;
    let (mut file, mut hash, mut tail, mut snapshot_bytes) =
        (None, Context::new(&SHA256), Vec::new(), 0);
    while let Some(piece) = pieces.next_soon().map_err(|why| why.text)? {
        let file = match &mut file {
            Some(file) => file,
            none => none.insert(scratch.file(piece.remaining_bytes)?),
        };
        file.write_all(&piece.blob)
            .map_err(|why| format!("cannot write to --scratch-dir: {why}"))?;
        snapshot_bytes += piece.blob.len() as u64;
        tail.extend_from_slice(&piece.blob);
        let hashed = tail.len().saturating_sub(SHA256_BYTES);
        hash.update(tail.drain(..hashed).as_slice());
    }
    let file = file
        .filter(|_| hash.finish().as_ref() == tail)
        .ok_or("the snapshot has a wrong checksum")?;
    let cluster = newest.header.unwrap_or_default().cluster_id;
    Ok((file, BaseHead { cluster, snapshot_bytes, auth_revision, ..BaseHead::default() }))
}
