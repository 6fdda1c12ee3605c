//! Snapshots: a client takes one after the other, and the keeper of their scratch files compares
//! what is gathered with the log.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{MS, World, WorldEvent};
use crate::base::record::Record;
use crate::base::{ChangeId, CoreId};
use crate::node::{
    Contents, Input, Mail, SaveAction, SaveReport, ToOrderer, Topology, ValueDemand,
};
use crate::wire::auth::Caller;
use crate::wire::call::{CallId, Request, SnapshotPart, SnapshotTicket};

/// Calls of the client that takes snapshots are of this connection.
pub(super) const CONNECTION: u32 = 2_000_000;

#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// While the client wants one.
    ticket: Option<Arc<SnapshotTicket>>,
    asked: u32,
    files: BTreeMap<u64, KeptSnapshot>,
}

/// What the keeper has of one snapshot.
#[derive(Debug, Default)]
struct KeptSnapshot {
    gathered: BTreeMap<ChangeId, Arc<Record>>,
    /// Versions that have yet to come, and their lengths.
    announced: BTreeMap<ChangeId, usize>,
    /// From the seal on.
    contents: Option<Box<Contents>>,
    jobs: usize,
}

impl KeptSnapshot {
    fn add(&mut self, record: Arc<Record>) {
        let due = self.contents.as_ref().map(|_| record.kv().len());
        assert_eq!(self.announced.remove(&record.at()), due, "after the seal, what was announced");
        assert!(self.gathered.insert(record.at(), record).is_none(), "a version came twice");
    }

    /// The file is one part, whose bytes are the keeper's matter. While values are missing, the
    /// keeper makes each demand in turn.
    fn report(&mut self, number: u64, is_part: bool) -> SaveReport {
        const DEMANDS: [ValueDemand; 3] =
            [ValueDemand::Full, ValueDemand::HasRoom, ValueDemand::Blocked];
        self.jobs += 1;
        let lacks_values = self.contents.is_some() && !self.announced.is_empty();
        let demand = match (lacks_values, is_part) {
            (false, _) => ValueDemand::Full,
            (true, true) => ValueDemand::Blocked,
            (true, false) => DEMANDS[(number as usize + self.jobs) % DEMANDS.len()],
        };
        let digest = SnapshotPart { is_digest: true, ..SnapshotPart::default() };
        SaveReport { part: (is_part && !lacks_values).then_some(digest), demand }
    }
}

impl World {
    /// The client asks for a snapshot, or leaves before it has it.
    pub(super) fn snapshot(&mut self) {
        let Some(hazards) = self.hazards.as_mut().filter(|_| self.is_busy) else { return };
        let pause_ns = hazards.prng.below(300 * MS);
        self.clock.after_ns(pause_ns, WorldEvent::Snapshot);
        if self.snapshots.ticket.take().is_some() {
            return;
        }
        let ticket = Arc::new(SnapshotTicket);
        self.snapshots.ticket = Some(Arc::clone(&ticket));
        self.snapshots.asked += 1;
        let call = CallId { connection: CONNECTION, call: self.snapshots.asked };
        let core = CoreId(self.plan.cores - 1);
        self.machine.give(core, Input::Call(call, Caller::Anonymous, Request::Snapshot(ticket)));
        self.wake_soon(core);
    }

    pub(super) fn leave_snapshot(&mut self) {
        self.snapshots.ticket = None;
    }

    /// Takes on the keeper's work.
    pub(super) fn save(&mut self) {
        for op in std::mem::take(&mut self.machine.saves) {
            let file = self.snapshots.files.entry(op.number).or_default();
            let is_part = matches!(op.action, SaveAction::Part);
            match op.action {
                SaveAction::Add(records, large) => {
                    records.into_iter().for_each(|record| file.add(record));
                    file.announced.extend(large.iter().map(|it| (it.at, it.value.kv_len as usize)));
                }
                SaveAction::Seal(contents) => file.contents = Some(contents),
                SaveAction::Part => {}
                SaveAction::End => {
                    self.snapshots.files.remove(&op.number);
                    continue;
                }
            }
            let report = file.report(op.number, is_part);
            if report.part.is_some() {
                self.judge_snapshot(op.number);
            }
            let saved = Mail::Orderer(ToOrderer::Saved(op.number, Ok(report)));
            let at = self.post.send(self.clock.now(), KEEPER, saved, MS);
            self.clock.at(at, WorldEvent::Mail(KEEPER.0, KEEPER.1));
        }
    }

    /// A snapshot has every version that can be read, and no other.
    fn judge_snapshot(&mut self, number: u64) {
        let KeptSnapshot { gathered, contents, .. } = &self.snapshots.files[&number];
        let (index, compact) = contents.as_ref().expect("a part follows the seal").as_of();
        let expected = self.checker.readable(index, compact);
        let (found, due) = (gathered.len(), expected.len());
        let same = |(a, b): (&Arc<Record>, &Arc<Record>)| a.log() == b.log();
        let is_same = found == due && gathered.values().zip(expected.values()).all(same);
        assert!(is_same, "a snapshot at entry {index} has {found} versions, and {due} are due");
        self.report.snapshots += 1;
    }
}

/// The keeper's mail comes from a core that there is not.
const KEEPER: (CoreId, CoreId) = (CoreId(u16::MAX), Topology::ORDERER);
