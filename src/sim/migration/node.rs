//! One machine: its processes, around the real `MoveSupervisor`, and its faults.

use std::collections::VecDeque;

use super::MoveSite;
use super::directory::{ModelFolder, ModelTakeover, MovingDirectory};
use super::translator::{ModelTranslator, NodeView};
use crate::base::{MemberId, Tick};
use crate::migrate::crossing::PeerStage;
use crate::migrate::fence::FenceStage;
use crate::migrate::resources::MoveResources;
use crate::migrate::supervisor::{
    MoveProblem, MoveSupervisor, SupervisorInput, SupervisorOutput, TranslatorMessage,
};

const SIGTERM: i32 = 15;
/// Time for which a member's last call counts as its answer.
const CALL_COUNTS_MS: u64 = 500;

/// What the unit of a node runs.
enum UnitProcess {
    /// The service manager starts it then.
    Down(Tick),
    /// etcd alone, until the operator swaps it then.
    Etcd(Tick),
    Supervisor(MoveSupervisor),
    TakingOver(ModelTakeover),
    Ringbolt,
}

/// Until when each fault lasts.
#[derive(Default)]
struct NodeFaults {
    cut_off: Tick,
    short_of_memory: Tick,
    unit_paused: Tick,
    etcd_paused: Tick,
    translator_paused: Tick,
}

pub(super) struct MovingNode {
    id: MemberId,
    pub(super) dir: MovingDirectory,
    process: UnitProcess,
    has_etcd: bool,
    translator: Option<ModelTranslator>,
    /// Inputs that wait for the supervisor.
    inputs: VecDeque<SupervisorInput>,
    /// Other members take it for ready until then.
    ready_until: Tick,
    faults: NodeFaults,
}

impl MovingNode {
    pub(super) fn new(id: MemberId) -> MovingNode {
        MovingNode {
            id,
            dir: MovingDirectory::default(),
            process: UnitProcess::Etcd(Tick(0).plus_ms(1_000 * id.0)),
            has_etcd: true,
            translator: None,
            inputs: VecDeque::new(),
            ready_until: Tick(0),
            faults: NodeFaults::default(),
        }
    }

    /// Whether its etcd takes part in the group.
    pub(super) fn runs_etcd(&self, now: Tick) -> bool {
        self.has_etcd && now >= self.faults.etcd_paused.max(self.faults.cut_off)
    }

    pub(super) fn runs_ringbolt(&self, now: Tick) -> bool {
        let is_reached = now >= self.faults.unit_paused.max(self.faults.cut_off);
        matches!(self.process, UnitProcess::Ringbolt) && is_reached
    }

    /// Whether a process of Ringbolt has the lock of the move's folder.
    pub(super) fn is_running(&self) -> bool {
        !matches!(self.process, UnitProcess::Down(_) | UnitProcess::Etcd(_))
    }

    pub(super) fn has_served(&self) -> bool {
        self.dir.has_decoy && self.dir.folder.is_none() && self.dir.stage().is_none()
    }

    pub(super) fn stage(&self, now: Tick) -> PeerStage {
        match () {
            () if self.runs_etcd(now) => PeerStage::Etcd,
            () if self.runs_ringbolt(now) => PeerStage::Fenced,
            () if now < self.ready_until && now >= self.faults.cut_off => PeerStage::Ready,
            () => PeerStage::Absent("connection refused".to_owned()),
        }
    }

    /// Faults are much likelier during the switch, which is short. None outlasts `calm_at`.
    pub(super) fn draw_fault(&mut self, site: &mut MoveSite, calm_at: Tick) {
        let is_switching = self.translator.as_ref().is_some_and(ModelTranslator::is_switching);
        let ticks_between = match self.process {
            UnitProcess::Supervisor(_) | UnitProcess::TakingOver(_) if !self.has_etcd => 12,
            _ if is_switching => 150,
            _ => 1_500,
        };
        if site.prng.below(ticks_between) > 0 {
            return;
        }
        let until = site.after_ms(15_000).min(calm_at);
        match site.prng.below(11) {
            0 => self.end_unit(site),
            1 => self.translator.iter_mut().for_each(|translator| translator.has_ended = true),
            2 if self.has_etcd => self.end_etcd(site),
            3 => self.inputs.push_back(SupervisorInput::Signal(SIGTERM)),
            4 => {
                // The operator puts etcd back, which refuses a decoy.
                self.end_unit(site);
                if !self.dir.has_decoy {
                    (self.process, self.has_etcd) = (UnitProcess::Etcd(until), true);
                }
            }
            5 => self.faults.cut_off = until,
            6 => self.faults.short_of_memory = until,
            7 => self.faults.unit_paused = until,
            8 => self.faults.etcd_paused = until,
            9 => self.faults.translator_paused = until,
            _ => self.dir.fails_until = until,
        }
    }

    /// The children die with it.
    fn end_unit(&mut self, site: &mut MoveSite) {
        (self.has_etcd, self.translator) = (false, None);
        self.process = UnitProcess::Down(site.after_ms(3_000));
    }

    fn end_etcd(&mut self, site: &mut MoveSite) {
        self.has_etcd = false;
        match self.process {
            UnitProcess::Supervisor(_) => self.inputs.push_back(SupervisorInput::EtcdEnded),
            _ => self.end_unit(site),
        }
    }

    pub(super) fn step(&mut self, site: &mut MoveSite) {
        let (now, is_cut_off) = (site.now, site.now < self.faults.cut_off);
        let mut is_waiting = false;
        if let Some(translator) = self.translator.as_mut().filter(|it| !it.has_ended)
            && now >= self.faults.translator_paused
        {
            let (id, has_etcd) = (self.id, self.has_etcd);
            translator.step(site, &mut NodeView { id, is_cut_off, has_etcd, dir: &mut self.dir });
            is_waiting = translator.is_waiting();
        }
        match &mut self.process {
            _ if now < self.faults.unit_paused => {}
            UnitProcess::Down(at) | UnitProcess::Etcd(at) if now >= *at => self.start(site),
            UnitProcess::Supervisor(_) => self.supervise(site),
            UnitProcess::TakingOver(takeover) => {
                is_waiting = matches!(takeover, ModelTakeover::Waiting(_));
                match takeover.step(site, self.id, is_cut_off, &mut self.dir) {
                    Ok(true) => self.process = UnitProcess::Ringbolt,
                    Ok(false) => {}
                    Err(_) => self.end_unit(site),
                }
            }
            UnitProcess::Down(_) | UnitProcess::Etcd(_) | UnitProcess::Ringbolt => {}
        }
        if is_waiting {
            self.ready_until = now.plus_ms(CALL_COUNTS_MS);
        }
        self.dir.check();
    }

    fn start(&mut self, site: &mut MoveSite) {
        self.has_etcd = false;
        self.inputs.clear();
        if self.dir.stage() != Some(FenceStage::Open) {
            site.report.finished_fences += usize::from(self.dir.stage().is_some());
            return self.serve(site);
        }
        let mut out = Vec::new();
        self.dir.folder = Some(ModelFolder::default());
        self.process = UnitProcess::Supervisor(MoveSupervisor::new(&mut out));
        out.into_iter().for_each(|output| self.carry_out(site, output));
    }

    fn serve(&mut self, site: &mut MoveSite) {
        assert!(!self.has_etcd, "Ringbolt starts beside etcd");
        self.process = match self.dir.stage() {
            None => UnitProcess::Ringbolt,
            Some(FenceStage::Open) => {
                site.report.takeovers += 1;
                UnitProcess::TakingOver(ModelTakeover::begin(site, &mut self.dir, None))
            }
            Some(stage) => UnitProcess::TakingOver(ModelTakeover::Fencing(stage.steps())),
        };
    }

    fn supervise(&mut self, site: &mut MoveSite) {
        let first = self.inputs.pop_front().or_else(|| self.hear()).unwrap_or_else(|| {
            let free_memory_bytes =
                if site.now < self.faults.short_of_memory { 0 } else { 1 << 30 };
            SupervisorInput::Tick(MoveResources { free_memory_bytes, ..MoveResources::default() })
        });
        let (mut next, mut out) = (Some(first), Vec::new());
        while let (Some(input), UnitProcess::Supervisor(supervisor)) = (next, &mut self.process) {
            supervisor.step(site.now, input, &mut out);
            out.drain(..).for_each(|output| self.carry_out(site, output));
            next = self.inputs.pop_front();
        }
    }

    fn hear(&mut self) -> Option<SupervisorInput> {
        let translator = self.translator.as_mut()?;
        match (translator.messages.pop_front(), translator.has_ended) {
            (Some(TranslatorMessage::Switch), true) | (None, false) => None,
            (Some(message), _) => Some(SupervisorInput::Translator(message)),
            (None, true) => Some(SupervisorInput::TranslatorEnded("it has ended".to_owned())),
        }
    }

    fn carry_out(&mut self, site: &mut MoveSite, output: SupervisorOutput) {
        let folder = self.dir.folder.as_mut().expect("the start has made it");
        match output {
            // etcd ends on the decoy.
            SupervisorOutput::StartEtcd if self.dir.has_decoy => self.end_etcd(site),
            SupervisorOutput::StartEtcd => self.has_etcd = true,
            SupervisorOutput::SignalEtcd(_) => self.end_etcd(site),
            SupervisorOutput::StopEtcd => {
                self.has_etcd = false;
                let is_taken = site.prng.percent(3);
                let bound = if is_taken { Err("address in use".to_owned()) } else { Ok(()) };
                self.inputs.push_front(SupervisorInput::EtcdStopped(bound));
            }
            SupervisorOutput::StartTranslator => {
                self.translator = Some(ModelTranslator::new(site, self.id));
            }
            SupervisorOutput::ConfirmStop => {
                self.translator.iter_mut().for_each(|translator| translator.is_confirmed = true);
            }
            SupervisorOutput::EndTranslator => self.translator = None,
            SupervisorOutput::Inspect => {
                let is_open = self.dir.stage() == Some(FenceStage::Open);
                site.report.failed_switches += usize::from(is_open);
                self.inputs.push_front(SupervisorInput::IsOpen(is_open));
            }
            SupervisorOutput::Discard => {
                (folder.report, folder.request) = (None, None);
                self.dir.discard_new();
            }
            SupervisorOutput::Report(MoveProblem::Stopped(why)) => panic!("{why}"),
            SupervisorOutput::Report(MoveProblem::Failed(why, _) | MoveProblem::Shortage(why)) => {
                folder.problem = Some(why);
            }
            SupervisorOutput::ClearProblem => folder.problem = None,
            SupervisorOutput::Exit(_) => self.end_unit(site),
            SupervisorOutput::Serve => self.serve(site),
        }
    }
}
