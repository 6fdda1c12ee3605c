//! The translator's second thread. It writes the notes, hears the operator, looks for members that
//! have crossed, and ends the attempt before it takes the disk or the memory from etcd.

use std::time::Duration;

use super::etcd_api::ask;
use super::translator::Attempt;
use super::{EtcdApi, MoveReport, TranslatorMessage};
use crate::base::{Revision, Tick};
use crate::log;
use crate::node::moving::{Note, PeerStage};
use crate::runtime::clock::pause;
use crate::runtime::peers::stage_of_peer;
use crate::runtime::process::{memory, procfs};
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;

/// etcd writes its commit index only with the next entry. So notes are frequent, or an idle member
/// would seem to lag.
const NOTE_EVERY: Duration = Duration::from_millis(250);
const CALL_TIME: Duration = Duration::from_secs(3);
/// Time between two questions to members that write no notes.
const PROBE_EVERY_MS: u64 = 2_000;
/// Election timeouts without a leader, after which a member follows one that has crossed.
const LEADERLESS_TIMEOUTS: u64 = 10;
/// Space that the translator leaves to etcd: four files of its log.
pub(super) const DISK_RESERVE_BYTES: u64 = 256 << 20;
/// The part of the memory that etcd and the translator may take together.
const MEMORY_PERCENT_MAX: u64 = 90;

pub(super) struct Reporter<'a> {
    attempt: &'a Attempt<'a>,
    etcd: Option<Box<dyn EtcdApi>>,
    published: MoveReport,
    probe_at: Tick,
    /// When etcd last had a leader.
    led_at: Tick,
}

impl<'a> Reporter<'a> {
    pub(super) fn new(attempt: &'a Attempt<'a>) -> Reporter<'a> {
        let (published, now) = (MoveReport::default(), attempt.clock.now());
        Reporter { attempt, etcd: None, published, probe_at: now, led_at: now }
    }

    /// Returns at the switch, or with the end of the attempt.
    pub(super) fn run(&mut self) -> Result<(), TranslatorMessage> {
        let Attempt { folder, clock, id, .. } = self.attempt;
        while !self.attempt.plan().is_switching() {
            self.attempt.files.open_new()?;
            self.check_room()?;
            if folder.take_request(*id) {
                self.attempt.plan().ask();
            }
            let note = self.attempt.plan().next_note(clock.now());
            let revision = self.write(&note);
            if let Ok(revision) = revision {
                let agreed = self.attempt.plan().on_revision(note.number, revision);
                agreed.map_err(TranslatorMessage::Differs)?;
                let _ = self.attempt.is_served.set(());
                self.led_at = clock.now();
            }
            self.publish(revision.err());
            self.look_for_crossed()?;
            pause(NOTE_EVERY);
        }
        Ok(())
    }

    fn write(&mut self, note: &Note) -> Result<Revision, String> {
        let request = pb::DeleteRangeRequest { key: note.key().into(), ..Default::default() };
        let answer: pb::DeleteRangeResponse = self.call(path::DELETE_RANGE, &request)?;
        Ok(Revision(answer.header.map_or(0, |header| header.revision)))
    }

    fn call<A: prost::Message + Default>(
        &mut self,
        path: &'static str,
        request: &impl prost::Message,
    ) -> Result<A, String> {
        let etcd = self.etcd.take().map_or_else(|| self.attempt.connect_to_own(CALL_TIME), Ok)?;
        let answer = ask(&*etcd, path, request)?;
        self.etcd = Some(etcd);
        Ok(answer)
    }

    fn publish(&mut self, etcd_error: Option<String>) {
        let Attempt { folder, clock, assignment, .. } = self.attempt;
        let (status, failure) = {
            let mut plan = self.attempt.plan();
            (plan.status(clock.now()), plan.take_failure())
        };
        if let Some(why) = failure {
            log!(Warn, "the switch is given up, and etcd serves on", "error" => why.as_str());
            folder.set_problem(Some(&why));
        }
        if let Some(why) = etcd_error.as_deref().filter(|_| self.published.etcd_error.is_none()) {
            log!(Warn, "the move cannot write to etcd; it calls with the peer certificate, or as \
                        the ETCDCTL_ variables say", "error" => why);
        }
        let etcd_version = assignment.etcd_version.clone();
        let report = MoveReport { etcd_version, etcd_error, status };
        if report != self.published {
            folder.publish(&report);
            self.published = report;
        }
    }

    fn check_room(&self) -> Result<(), String> {
        let free = self.attempt.folder.free_bytes()?;
        if free < DISK_RESERVE_BYTES {
            return Err(format!("only {} MiB of the disk are left: make room", free >> 20));
        }
        let pids = [self.attempt.assignment.etcd_pid, std::process::id()];
        let used: u64 = pids.into_iter().filter_map(procfs::anonymous_bytes).sum();
        match used > memory::allowed_bytes() / 100 * MEMORY_PERCENT_MAX {
            true => {
                Err(format!("etcd and the move take {} MiB: give them more memory", used >> 20))
            }
            false => Ok(()),
        }
    }

    /// One member can fence just as the others give up. If their etcds have a leader, they repeat
    /// the switch together. Otherwise none serves, and this one takes over from etcd's files.
    fn look_for_crossed(&mut self) -> Result<(), TranslatorMessage> {
        let Attempt { config, clock, ids, .. } = self.attempt;
        if clock.now() < self.probe_at {
            return Ok(());
        }
        let (silent, members) = {
            let plan = self.attempt.plan();
            (plan.silent(), plan.members().clone())
        };
        for member in silent {
            if stage_of_peer(config, *ids, &members, member) == PeerStage::Fenced {
                log!(Warn, "another member has switched already", "remote-peer-id" =>
                     format!("{member:x}"));
                self.attempt.plan().on_crossed(member);
            }
        }
        self.probe_at = clock.now().plus_ms(PROBE_EVERY_MS);
        let is_overdue =
            clock.now() > self.led_at.plus_ms(LEADERLESS_TIMEOUTS * config.election_ms);
        if !is_overdue || !self.attempt.plan().has_crossed_members() {
            return Ok(());
        }
        match self.call::<pb::StatusResponse>(path::STATUS, &pb::StatusRequest {}) {
            Ok(status) if status.leader != 0 => Ok(()),
            _ => Err(TranslatorMessage::TakeOver),
        }
    }
}
