//! What the runtime does for a member of a group: it starts, copies a store, joins and leaves.

use std::collections::BTreeSet;

use super::member::SimMember;
use super::{Group, GroupEvent};
use crate::base::members::{self, Members};
use crate::base::{CoreId, RaftIndex};
use crate::node::copy::{CopiedFile, CopyError, copy_pages, point_of_copy};
use crate::node::{Input, Notice};
use crate::shard::pages::{Extent, FileId, HEAD_BYTES, HeldPages, PageMedium, UNIT_BYTES};
use crate::shard::wal::ChainPoint;
use crate::sim::disk::CrashKind;
use crate::sim::machine::DATA_DIR;
use crate::sim::page_disk::SimPageDisk;

/// A member has asked another one for its store.
#[derive(Debug)]
pub(super) struct Borrowing {
    lender: usize,
    life: u32,
    held: Option<Vec<HeldPages>>,
}

struct SimulatedCopy<'a> {
    source: &'a SimPageDisk,
    file: FileId,
    bytes: Vec<u8>,
}

impl CopiedFile for SimulatedCopy<'_> {
    fn read(&mut self, extent: Extent) -> Result<Vec<u8>, CopyError> {
        Ok(self.bytes[extent.offset() as usize..][..extent.bytes() as usize].to_vec())
    }

    fn fetch(&mut self, extents: &[Extent]) -> Result<Vec<u8>, CopyError> {
        let mut all = Vec::new();
        for extent in extents {
            let read = self.source.read(self.file, *extent).expect("a file of the lender");
            self.bytes[extent.offset() as usize..][..read.len()].copy_from_slice(&read);
            all.extend_from_slice(&read);
        }
        Ok(all)
    }
}

impl Group {
    /// Starts a member, or goes on with the copy that it needs first.
    pub(super) fn start(&mut self, at: usize) {
        if self.members[at].runs() || self.members[at].has_left {
            return;
        }
        if self.members[at].is_behind && !self.copy_store(at) {
            // The lender goes on meanwhile, and has to keep the pages in their places.
            return self.within_ms(600, GroupEvent::Start(at));
        }
        self.disconnect(at);
        self.members[at].start(self.clock.now(), self.prng.next_u64());
        self.note(|| format!("member {at} starts"));
        (0..self.members[at].plan.cores).for_each(|core| self.wake(at, CoreId(core), 0));
        for other in 0..self.members.len() {
            self.connect(at, other);
            self.connect(other, at);
        }
    }

    /// Asks for a store, or copies the one that is held. True when the member has it.
    fn copy_store(&mut self, at: usize) -> bool {
        let borrowing = self.members[at].borrowing.take();
        match borrowing.filter(|one| self.members[one.lender].is_in_life(one.life)) {
            Some(Borrowing { lender, held: Some(held), .. }) => {
                self.tell(lender, Input::TakeBack(at as u64));
                return self.adopt(at, lender, &held);
            }
            Some(waiting) => self.members[at].borrowing = Some(waiting),
            None => {
                let lender = self.prng.below(self.members.len() as u64) as usize;
                let is_known = self.members[lender].told.get(self.members[at].id()).is_some();
                if is_known && self.reaches(at, lender) {
                    let life = self.members[lender].life;
                    self.members[at].borrowing = Some(Borrowing { lender, life, held: None });
                    self.tell(lender, Input::Lend(at as u64));
                }
                self.leave_if_removed(at, lender);
            }
        }
        false
    }

    fn adopt(&mut self, at: usize, lender: usize, held: &[HeldPages]) -> bool {
        let ChainPoint { index, term, .. } = held[0].superblock.state.applied;
        let log = self.members[at].stored.as_ref().filter(|log| log.last().index > RaftIndex(0));
        let point = match log.map(|log| point_of_copy(log, index, term)) {
            Some(Ok(point)) => point,
            Some(Err(_)) => return false,
            None => {
                self.members[at].wipe();
                self.members[at].plan.is_lost = true;
                self.ledger.votes.remove(&at);
                ChainPoint::made(DATA_DIR, index, term, 1)
            }
        };
        let copy = |held: &HeldPages| {
            let mut superblock = held.superblock;
            let bytes = vec![0; superblock.file_units as usize * UNIT_BYTES as usize];
            let (source, file) = (&self.members[lender].pages, FileId(superblock.identity.shard));
            let mut copy = SimulatedCopy { source, file, bytes };
            copy_pages(&superblock, &BTreeSet::new(), &mut copy).expect("held pages stay");
            (superblock.identity.member, superblock.state.applied) = (self.members[at].id(), point);
            copy.bytes[..HEAD_BYTES].copy_from_slice(&superblock.head());
            copy.bytes
        };
        let pages = SimPageDisk::holding(held.iter().map(copy));
        let member = &mut self.members[at];
        (member.pages, member.is_behind) = (pages, false);
        member.plan.reshard(held[0].superblock.identity.shards);
        self.report.copies += 1;
        self.note(|| format!("member {at} has copied the store of {lender} as of entry {index}"));
        true
    }

    /// The log names a new member, which starts soon.
    pub(super) fn add_member(&mut self, id: u64) {
        let like = self.prng.below(self.members.len() as u64) as usize;
        let mut plan = self.members[like].plan.clone();
        let listed = self.ledger.members.iter().map(|(id, _)| (id, members::Member::default()));
        (plan.node.member, plan.node.founders) = (id, Members::founding(listed));
        let mut member = SimMember::new(plan);
        (member.has_joined, member.is_behind) = (true, true);
        self.within_ms(500, GroupEvent::Start(self.members.len()));
        self.members.push(member);
        self.report.added += 1;
    }

    /// A member leaves if it reaches one that says that it is removed.
    pub(super) fn leave_if_removed(&mut self, at: usize, other: usize) {
        let is_told = at != other && self.members[other].told.is_removed(self.members[at].id());
        if !is_told || !self.reaches(at, other) || self.members[at].has_left {
            return;
        }
        self.note(|| format!("member {at} hears from {other} that it is removed"));
        self.members[at].has_left = true;
        self.report.removed += 1;
        if let Some(Borrowing { lender, .. }) = self.members[at].borrowing.take() {
            self.tell(lender, Input::TakeBack(at as u64));
        }
        if self.members[at].runs() {
            self.wake(at, CoreId(0), 0);
        }
    }

    /// Does what a member's step has asked of its runtime.
    pub(super) fn serve_runtime(&mut self, at: usize) {
        let out = self.members[at].running().first_outbox();
        let (lent, members) = (std::mem::take(&mut out.lent), out.members.take());
        let lacks_entries = out.lacks_entries;
        for notice in std::mem::take(&mut out.notices) {
            match notice {
                Notice::DiskFull(true) => self.report.full += 1,
                Notice::HashesCompared(_, _, others) => self.report.compared += others,
                Notice::HashDiffers(..) | Notice::StoreDiffers(_) => panic!("{notice:?}"),
                _ => {}
            }
        }
        for (copy, held) in lent {
            let borrowing = &mut self.members[copy as usize].borrowing;
            *borrowing =
                borrowing.take().filter(|_| held.is_some()).map(|one| Borrowing { held, ..one });
        }
        if let Some(members) = members {
            self.members[at].told = members;
            for other in 0..self.members.len() {
                if self.members[other].runs() {
                    self.leave_if_removed(other, at);
                }
            }
        }
        if lacks_entries || self.members[at].has_left {
            self.crash(at, CrashKind::Killed);
            self.members[at].is_behind = true;
            self.start(at);
        }
    }
}
