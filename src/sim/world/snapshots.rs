//! Snapshots: a client takes one after the other, and the keeper of their scratch files compares
//! what is gathered with the log.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{MS, World, WorldEvent};
use crate::base::record::Record;
use crate::base::{ChangeId, CoreId};
use crate::node::{Contents, Input, Mail, SaveAction, ToOrderer, Topology};
use crate::wire::auth::Caller;
use crate::wire::call::{CallId, Request, SnapshotPart, SnapshotTicket};

/// Calls of the client that takes snapshots are of this connection.
pub(super) const CONNECTION: u32 = 2_000_000;

#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// While the client wants one.
    ticket: Option<Arc<SnapshotTicket>>,
    asked: u32,
    gathered: BTreeMap<u64, BTreeMap<ChangeId, Arc<Record>>>,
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
            let mut part = None;
            match op.action {
                SaveAction::Add(records) => {
                    let records = records.into_iter().map(|record| (record.at(), record));
                    self.snapshots.gathered.entry(op.number).or_default().extend(records);
                }
                SaveAction::Seal(contents) => self.judge_snapshot(op.number, &contents),
                // The rest of the file is the keeper's matter.
                SaveAction::Part => {
                    part = Some(SnapshotPart { is_digest: true, ..SnapshotPart::default() });
                }
                SaveAction::End => {
                    self.snapshots.gathered.remove(&op.number);
                    continue;
                }
            }
            let saved = Mail::Orderer(ToOrderer::Saved(op.number, Ok(part)));
            let at = self.post.send(self.clock.now(), KEEPER, saved, MS);
            self.clock.at(at, WorldEvent::Mail(KEEPER.0, KEEPER.1));
        }
    }

    /// A snapshot has every version that can be read, and no other.
    fn judge_snapshot(&mut self, number: u64, contents: &Contents) {
        let (index, compact) = contents.as_of();
        let expected = self.checker.readable(index, compact);
        let gathered = self.snapshots.gathered.remove(&number).unwrap_or_default();
        let (found, due) = (gathered.len(), expected.len());
        let same = |(a, b): (&Arc<Record>, &Arc<Record>)| a.log() == b.log();
        let is_same = found == due && gathered.values().zip(expected.values()).all(same);
        assert!(is_same, "a snapshot at entry {index} has {found} versions, and {due} are due");
        self.report.snapshots += 1;
    }
}

/// The keeper's mail comes from a core that there is not.
const KEEPER: (CoreId, CoreId) = (CoreId(u16::MAX), Topology::ORDERER);
