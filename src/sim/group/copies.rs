//! The passes of copies between simulated members. They take time, and anything may fail meanwhile.

use std::collections::BTreeMap;

use super::{CLUSTER, Group, Internal, MS};
use crate::base::{CopyId, RaftIndex, ShardId};
use crate::node::copy::{
    CopyError, CopyEvent, CopyFiles, CopyOp, CopyOrder, CopyPass, DiskSpace, LentStore,
};
use crate::node::{Input, Mail, StoreCopy, ToOrderer, Topology};
use crate::peers::{Channel, Hello, Verdict, check_source};
use crate::shard::pages::{Extent, FileId, PageMedium, UNIT_BYTES};
use crate::sim::page_disk::SimPageDisk;

/// Time between two steps of a pass that waits.
const WAIT_MS: u64 = 50;

/// A member has asked another one for its store.
#[derive(Debug)]
pub(super) struct SimPass {
    number: u64,
    order: CopyOrder,
    source: usize,
    life: u32,
    /// The source's number for it.
    loan: CopyId,
    /// The two logs are proven to be the same up to this entry.
    agreed: RaftIndex,
    /// Once the source holds a checkpoint.
    pass: Option<CopyPass>,
    /// The longest time of a step.
    step_ms: u64,
}

struct SimCopyFiles<'a> {
    source: &'a SimPageDisk,
    files: &'a mut BTreeMap<ShardId, Vec<u8>>,
}

impl SimCopyFiles<'_> {
    fn extent(&mut self, shard: ShardId, extent: Extent) -> &mut [u8] {
        let file = self.files.get_mut(&shard).expect("a pass resizes a file first");
        &mut file[extent.offset() as usize..][..extent.bytes() as usize]
    }
}

impl CopyFiles for SimCopyFiles<'_> {
    fn resize(&mut self, shard: ShardId, units: u32) -> Result<(), CopyError> {
        self.files.entry(shard).or_default().resize(units as usize * UNIT_BYTES as usize, 0);
        Ok(())
    }

    fn read(&mut self, shard: ShardId, extent: Extent) -> Result<Vec<u8>, CopyError> {
        Ok(self.extent(shard, extent).to_vec())
    }

    fn fetch(&mut self, shard: ShardId, extents: &[Extent]) -> Result<Vec<u8>, CopyError> {
        let mut all = Vec::new();
        for extent in extents {
            let read = self.source.read(FileId(shard), *extent).expect("a file of the source");
            self.extent(shard, *extent)[..read.len()].copy_from_slice(&read);
            all.extend_from_slice(&read);
        }
        Ok(all)
    }

    fn sync(&mut self, _: ShardId) -> Result<(), CopyError> {
        Ok(())
    }
}

fn gone() -> CopyError {
    CopyError::Source("it hangs up".to_owned())
}

impl Group {
    pub(super) fn begin_copy(&mut self, at: usize, op: CopyOp) {
        self.end_pass(at);
        let (number, order) = match op {
            CopyOp::Begin(number, order) => (number, order),
            CopyOp::Cancel => return,
            CopyOp::Discard => return self.members[at].dir.copy.clear(),
        };
        self.note(|| format!("member {at} begins pass {number}: {order:?}"));
        let Some((source, agreed)) = self.dial_source(at, &order) else {
            return self.tell_copy(at, number, CopyEvent::Ended(Err(gone())));
        };
        self.loans += 1;
        let (life, loan) = (self.members[source].life, CopyId(self.loans));
        let step_ms = [2, 30, 400][self.prng.below(3) as usize];
        self.members[at].pass =
            Some(SimPass { number, order, source, life, loan, agreed, pass: None, step_ms });
        self.tell(source, Input::Lend { member: self.members[at].id(), copy: loan });
        self.after_ns(MS, at, Internal::CopyStep(number));
    }

    /// The place of the source, if it is reached and accepts the call, and how far the logs agree.
    fn dial_source(&self, at: usize, order: &CopyOrder) -> Option<(usize, RaftIndex)> {
        let source = self.place_of(order.source).filter(|at| !self.members[*at].refuses_copies)?;
        let is_there = order.peer_urls.contains(&self.members[source].address);
        let hello = Hello { copies_store: true, ..self.members[at].hello(order.source) };
        (is_there && self.reaches(at, source) && self.reaches(source, at)).then_some(())?;
        let (verdict, answer) = self.members[source].answer(&hello);
        let agreed = check_source(&hello, &answer).ok()?;
        (verdict == Verdict::Accept).then_some((source, agreed))
    }

    /// The connection of a member's pass ends.
    pub(super) fn end_pass(&mut self, at: usize) {
        if let Some(SimPass { source, life, loan, pass: Some(_), .. }) =
            self.members[at].pass.take()
            && self.members[source].is_in_life(life)
        {
            self.tell(source, Input::TakeBack(loan));
        }
    }

    /// A source holds a checkpoint, or lends none now.
    pub(super) fn lent(&mut self, source: usize, loan: CopyId, held: Option<LentStore>) {
        let waits =
            |at: &usize| self.members[*at].pass.as_ref().is_some_and(|one| one.loan == loan);
        let Some(at) = (0..self.members.len()).find(waits) else {
            return self.tell(source, Input::TakeBack(loan));
        };
        let Some(held) = held else { return self.conclude_pass(at, Err(gone())) };
        // Giving up its own pages damages a member.
        let has_spare = self.members[at].pass.as_ref().is_some_and(|pass| pass.order.has_spare);
        let is_tight = !self.members[at].has_room && self.may_lose() && has_spare;
        let (free, own) = match (self.members[at].is_full, is_tight) {
            (true, _) => (0, 0),
            (false, true) => (0, u64::MAX),
            (false, false) => (u64::MAX, 0),
        };
        let pass = self.members[at].pass.as_mut().expect("it waits");
        let room = DiskSpace { free, own, copied: 0 };
        match CopyPass::begin(&pass.order, CLUSTER, &held.offer(), pass.agreed, room) {
            Ok(begun) => pass.pass = Some(begun),
            Err(error) => {
                self.tell(source, Input::TakeBack(loan));
                self.conclude_pass(at, Err(error));
            }
        }
    }

    pub(super) fn step_copy(&mut self, at: usize, number: u64) {
        let Some(pass) = self.members[at].pass.as_ref().filter(|pass| pass.number == number) else {
            return;
        };
        let (source, step_ms) = (pass.source, if self.has_faults { pass.step_ms } else { 2 });
        let lender = &self.members[source];
        if !lender.is_in_life(pass.life) || !self.reaches(source, at) {
            return self.conclude_pass(at, Err(gone()));
        }
        let is_held = self.network.held.contains(&(source, at, Channel::Load));
        if pass.pass.is_none() || is_held || lender.is_paused || lender.are_pages_stalled {
            return self.after_ns(WAIT_MS * MS, at, Internal::CopyStep(number));
        }
        self.tell_copy(at, number, CopyEvent::Progress);
        if self.is_copy_slow(at) {
            return self.after_ns(WAIT_MS * MS, at, Internal::CopyStep(number));
        }
        let [member, lender] = self.members.get_disjoint_mut([at, source]).expect("two members");
        let pass = member.pass.as_mut().and_then(|one| one.pass.as_mut()).expect("it has begun");
        let mut files = SimCopyFiles { source: &lender.dir.pages, files: &mut member.dir.copy };
        match pass.step(&mut files) {
            Ok(false) => {
                let delay_ns = self.prng.below(step_ms * MS);
                self.after_ns(delay_ns, at, Internal::CopyStep(number));
            }
            Ok(true) => {
                let copy = pass.copy().clone();
                member.dir.copied_history = lender.dir.history.clone();
                member.dir.copied_history.keep_upto(copy.index());
                self.conclude_pass(at, Ok(copy));
            }
            Err(error) => {
                assert!(lender.dir.has_latent_damage, "held pages stay: {error:?}");
                if let CopyError::Damaged(page) = error {
                    let read = lender.dir.pages.read(FileId(page.shard), page.page.extent());
                    assert!(page.is_confirmed_by(&read.expect("a file of the source")));
                    let loan = member.pass.as_ref().expect("it has begun").loan;
                    self.report.damaged_sources += 1;
                    self.tell(source, Input::LentDamage(loan, page));
                }
                self.conclude_pass(at, Err(error));
            }
        }
    }

    fn conclude_pass(&mut self, at: usize, ended: Result<StoreCopy, CopyError>) {
        let number = self.members[at].pass.as_ref().expect("a pass").number;
        self.end_pass(at);
        self.tell_copy(at, number, CopyEvent::Ended(ended));
    }

    fn tell_copy(&mut self, at: usize, number: u64, event: CopyEvent) {
        let mail = Mail::Orderer(ToOrderer::Copy(number, Box::new(event)));
        self.tell(at, Input::Mail(Topology::ORDERER, mail));
    }
}
