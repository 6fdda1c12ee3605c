//! The model of etcd: one log, of which each member holds a beginning.

use super::node::MovingNode;
use crate::base::prng::Prng;
use crate::base::{Revision, Tick};
use crate::migrate::note::Note;

/// An entry: a note or a client's write, and the revision after it.
pub(super) type ModelEntry = (Option<Note>, Revision);

pub(super) struct ModelEtcd {
    log: Vec<ModelEntry>,
    committed: usize,
    /// The chance that a member receives what it lacks within a tick.
    speed_percent: u64,
    /// The members that are in touch with a leader, by their places.
    led: Vec<usize>,
    /// Entries that were replaced. A call that waits for one of them fails.
    pub(super) replacements: u64,
}

impl ModelEtcd {
    pub(super) fn new(prng: &mut Prng) -> ModelEtcd {
        let speed_percent = [20, 80, 100][prng.below(3) as usize];
        ModelEtcd { log: Vec::new(), committed: 0, speed_percent, led: Vec::new(), replacements: 0 }
    }

    pub(super) fn committed(&self) -> usize {
        self.committed
    }

    /// The first entry has index 1.
    pub(super) fn entry(&self, index: usize) -> &ModelEntry {
        &self.log[index - 1]
    }

    pub(super) fn has_leader(&self, place: usize) -> bool {
        self.led.contains(&place)
    }

    /// Appends an entry, and returns its index.
    pub(super) fn propose(&mut self, note: Option<Note>) -> usize {
        let before = self.log.last().map_or(Revision(1), |entry| entry.1);
        let revision = if note.is_some() { before } else { before.next() };
        self.log.push((note, revision));
        self.log.len()
    }

    /// Replicates, and takes a write. True if a write is committed.
    pub(super) fn step(
        &mut self,
        now: Tick,
        quorum: usize,
        nodes: &mut [MovingNode],
        prng: &mut Prng,
    ) -> bool {
        let mut live: Vec<_> = (0..nodes.len()).filter(|at| nodes[*at].runs_etcd(now)).collect();
        live.truncate(if live.len() < quorum { 0 } else { live.len() });
        let leader = live.iter().copied().max_by_key(|at| nodes[*at].dir.etcd_entries);
        let is_new = live.iter().any(|at| !self.has_leader(*at)) || live.len() != self.led.len();
        self.led = live;
        let Some(leader) = leader else { return false };
        if is_new && nodes[leader].dir.etcd_entries < self.log.len() {
            let kept = nodes[leader].dir.etcd_entries;
            assert!(kept >= self.committed, "etcd has lost a committed entry");
            self.log.truncate(kept);
            self.replacements += 1;
            nodes.iter_mut().for_each(|node| node.dir.forget_after(kept));
        }
        if prng.percent(30) {
            self.propose(None);
        }
        for at in &self.led {
            if *at == leader || prng.percent(self.speed_percent) {
                let dir = &mut nodes[*at].dir;
                (dir.etcd_entries, dir.etcd_commit) = (self.log.len(), self.committed);
            }
        }
        let mut held: Vec<_> = self.led.iter().map(|at| nodes[*at].dir.etcd_entries).collect();
        held.sort_unstable();
        let before = self.committed;
        self.committed = before.max(held[held.len() - quorum]);
        self.log[before..self.committed].iter().any(|entry| entry.0.is_none())
    }
}
