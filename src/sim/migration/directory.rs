//! The model of a data directory, and of the takeover that works on it.

use super::MoveSite;
use crate::base::{MemberId, Tick};
use crate::config::TakeOver;
use crate::migrate::agreement::DataVerdict;
use crate::migrate::crossing::{Crossing, CrossingOutput};
use crate::migrate::fence::{FenceFacts, FenceStage, FenceStep};
use crate::migrate::status::MoveReport;

/// The folder through which the command talks to the move.
#[derive(Debug, Default)]
pub(super) struct ModelFolder {
    pub(super) report: Option<MoveReport>,
    pub(super) problem: Option<String>,
    pub(super) request: Option<ModelRequest>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ModelRequest {
    pub(super) attempt: u64,
    /// Whether its command still runs.
    pub(super) is_locked: bool,
    pub(super) is_claimed: bool,
}

/// Each store is the number of entries that it holds.
#[derive(Debug, Default)]
pub(super) struct MovingDirectory {
    pub(super) etcd_entries: usize,
    pub(super) etcd_commit: usize,
    pub(super) has_decoy: bool,
    has_new_folder: bool,
    new_store: Option<usize>,
    pub(super) store: Option<usize>,
    pub(super) folder: Option<ModelFolder>,
    /// File operations fail until then.
    pub(super) fails_until: Tick,
}

impl MovingDirectory {
    pub(super) fn stage(&self) -> Option<FenceStage> {
        let facts = FenceFacts {
            has_etcd_store: !self.has_decoy,
            has_decoy: self.has_decoy,
            has_new_folder: self.has_new_folder,
            has_new_store: self.new_store.is_some(),
            has_store: self.store.is_some(),
        };
        facts.stage()
    }

    pub(super) fn check(&self) {
        let has_own = self.new_store.or(self.store).is_some();
        assert!(has_own || !self.has_decoy, "a member has no store that starts");
        assert!(self.has_decoy || self.store.is_none(), "a member has two stores that start");
    }

    pub(super) fn discard_new(&mut self) {
        (self.has_new_folder, self.new_store) = (false, None);
    }

    /// A new leader of etcd has replaced the later entries, so they would lose each election.
    pub(super) fn forget_after(&mut self, kept: usize) {
        let stores = self.new_store.iter_mut().chain(&mut self.store);
        stores.chain([&mut self.etcd_entries]).for_each(|entries| *entries = kept.min(*entries));
    }

    pub(super) fn try_write(&self, now: Tick) -> Result<(), String> {
        if now < self.fails_until { Err("input/output error".to_owned()) } else { Ok(()) }
    }

    fn take(&mut self, step: FenceStep) {
        match step {
            FenceStep::PlaceDecoy => self.has_decoy = true,
            FenceStep::PlaceStore => self.store = self.new_store.take(),
            FenceStep::CleanUp => self.discard_new(),
            FenceStep::CopyLog
            | FenceStep::KeepEtcdStore
            | FenceStep::MoveEtcdFiles
            | FenceStep::LinkLog => {}
        }
    }
}

/// The work of a translator or a takeover after etcd has stopped.
pub(super) enum ModelTakeover {
    Waiting(Crossing),
    Fencing(&'static [FenceStep]),
}

impl ModelTakeover {
    /// Completes the new store with the whole log of etcd.
    pub(super) fn begin(
        site: &MoveSite,
        dir: &mut MovingDirectory,
        deadline: Option<Tick>,
    ) -> Self {
        assert_eq!(dir.stage(), Some(FenceStage::Open), "a fenced directory is imported");
        (dir.has_new_folder, dir.new_store) = (true, Some(dir.etcd_entries));
        let members = site.members.clone();
        ModelTakeover::Waiting(Crossing::new(site.now, members, TakeOver::All, deadline))
    }

    /// Asks the others once, or takes one step of the fence. True at the end.
    pub(super) fn step(
        &mut self,
        site: &mut MoveSite,
        own: MemberId,
        is_cut_off: bool,
        dir: &mut MovingDirectory,
    ) -> Result<bool, String> {
        match self {
            ModelTakeover::Waiting(crossing) => {
                let others = site.members.voters().filter(|id| *id != own);
                let others: Vec<_> = others.map(|id| (id, site.stage_of(is_cut_off, id))).collect();
                let mut out = Vec::new();
                // The etcds of the model have the same data.
                crossing.step(site.now, &others, &DataVerdict::Agreed, &mut out);
                match out.pop().expect("each step has an output") {
                    CrossingOutput::GiveUp(why) => return Err(why),
                    CrossingOutput::Fence => *self = Self::Fencing(FenceStage::Open.steps()),
                    CrossingOutput::AskAgain
                    | CrossingOutput::Report(_)
                    | CrossingOutput::ReportObstacle { .. } => {}
                }
                Ok(false)
            }
            ModelTakeover::Fencing(steps) => {
                let step = *steps.split_off_first().expect("a step is left");
                assert!(site.has_claim, "a member switches against the operator's will");
                let written = dir.try_write(site.now);
                // An operation that fails may have taken effect.
                if written.is_ok() || site.prng.percent(30) {
                    dir.take(step);
                }
                written.map(|()| steps.is_empty())
            }
        }
    }
}
