//! Runs the state machines of `migrate/` against a model of etcd: a live move under kills, pauses,
//! partitions, failing disks and interrupted commands, and then the way back.
//!
//! Invariants:
//! - etcd and Ringbolt never both take writes, and Ringbolt has all that etcd acknowledged.
//! - Each member always has a store that etcd or Ringbolt starts from.
//! - No member is fenced unless a request was claimed, and "switched" means that a quorum served.
//! - Once the faults end a quorum takes writes, and all members switch.
//!
//! Tests: tests/sim/migration.rs.

mod back;
mod directory;
mod etcd;
mod node;
mod operator;
mod translator;

use crate::base::members::{Member, Members};
use crate::base::prng::Prng;
use crate::base::{MemberId, Tick};
use crate::migrate::crossing::PeerStage;
use etcd::ModelEtcd;
use node::MovingNode;
use operator::MoveOperator;

const TICK_MS: u64 = 50;
/// Time after the last fault until a write succeeds. One of two members that is left alone notices
/// that only with its next attempt, whose pause may have grown to five minutes.
const RECOVERY_MS: [u64; 2] = [20_000, 330_000];
/// Time after the last fault until all have switched.
const END_MS: u64 = 900_000;

/// What a seed has come across.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MigrationReport {
    /// Commands that were interrupted in time.
    pub called_off: usize,
    /// Switches after which etcd was started again.
    pub failed_switches: usize,
    /// Starts that finished a fence.
    pub finished_fences: usize,
    /// Members that took over from etcd's files, since it had no leader.
    pub takeovers: usize,
    /// Runs of `move-back` that let writes in again.
    pub undone_ways_back: usize,
}

/// What all nodes share.
struct MoveSite {
    now: Tick,
    prng: Prng,
    members: Members,
    etcd: ModelEtcd,
    /// What each node shows at its peer port.
    stages: Vec<PeerStage>,
    /// Whether a translator has ever claimed a request.
    has_claim: bool,
    /// Whether a quorum of Ringbolt has ever served.
    has_crossed: bool,
    report: MigrationReport,
}

impl MoveSite {
    fn after_ms(&mut self, most: u64) -> Tick {
        self.now.plus_ms(self.prng.below(most))
    }

    /// What a node finds at the peer port of a member.
    fn stage_of(&self, is_cut_off: bool, member: MemberId) -> PeerStage {
        match is_cut_off {
            true => PeerStage::Absent("no route".to_owned()),
            false => self.stages[member.0 as usize - 1].clone(),
        }
    }
}

/// Runs one seed.
///
/// # Panics
/// If an invariant is broken.
#[must_use]
pub fn run(seed: u64) -> MigrationReport {
    let mut prng = Prng::new(seed);
    let count = [1, 2, 3, 3, 3, 5][prng.below(6) as usize];
    let member = |id| (MemberId(id), Member { name: format!("m{id}"), ..Member::default() });
    let mut nodes: Vec<_> = (1..=count).map(|id| MovingNode::new(MemberId(id))).collect();
    let calm_at = Tick(1).plus_ms(20_000 + prng.below(60_000));
    let mut site = MoveSite {
        now: Tick(1),
        members: Members::founding((1..=count).map(member)),
        etcd: ModelEtcd::new(&mut prng),
        prng,
        stages: Vec::new(),
        has_claim: false,
        has_crossed: false,
        report: MigrationReport::default(),
    };
    let (mut operator, mut written_at) = (MoveOperator::default(), Tick(0));
    while written_at <= calm_at || !nodes.iter().all(|node| node.has_served()) {
        site.now = site.now.plus_ms(TICK_MS);
        let is_calm = site.now >= calm_at;
        if !is_calm {
            nodes.iter_mut().for_each(|node| node.draw_fault(&mut site, calm_at));
        }
        site.stages = nodes.iter().map(|node| node.stage(site.now)).collect();
        nodes.iter_mut().for_each(|node| node.step(&mut site));
        operator.step(&mut site, &mut nodes, is_calm);
        if take_write(&mut site, &mut nodes) {
            written_at = site.now;
        }
        let patience_ms = RECOVERY_MS[usize::from(count == 2)];
        assert!(site.now < written_at.max(calm_at).plus_ms(patience_ms), "no store takes writes");
        let directories = || Vec::from_iter(nodes.iter().map(|node| &node.dir));
        assert!(site.now < calm_at.plus_ms(END_MS), "the move does not end\n{:#?}", directories());
    }
    site.report.undone_ways_back = back::run(&mut site.prng);
    site.report
}

/// A client writes to whichever side has a quorum.
fn take_write(site: &mut MoveSite, nodes: &mut [MovingNode]) -> bool {
    let (now, quorum) = (site.now, site.members.quorum());
    let has_etcd_written = site.etcd.step(now, quorum, nodes, &mut site.prng);
    let mut serving: Vec<_> = nodes.iter_mut().filter(|node| node.runs_ringbolt(now)).collect();
    if serving.len() < quorum {
        assert!(!(has_etcd_written && site.has_crossed), "two stores have taken writes");
        return has_etcd_written;
    }
    assert!(!has_etcd_written, "two stores take writes");
    let newest = serving.iter().filter_map(|node| node.dir.store).max();
    assert!(newest >= Some(site.etcd.committed()), "a write that etcd acknowledged is lost");
    for node in &mut serving {
        node.dir.store = newest;
        node.dir.folder = None;
    }
    site.has_crossed = true;
    true
}
