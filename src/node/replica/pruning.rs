//! After a compaction every member forgets history: once no core holds an older read, its shards
//! prune what only such a read could see.

use std::collections::{BTreeMap, BTreeSet};

use super::checkpoints::Checkpoints;
use super::log::answer;
use crate::base::limits::COMPACTION_PATIENCE_NS;
use crate::base::{CoreId, Revision, ShardId, Tick};
use crate::node::mail::{ToCore, ToShard};
use crate::node::reports::member_metrics::MemberMetrics;
use crate::node::reports::notice::Notice;
use crate::node::{Outbox, StepContext};
use crate::orderer::Prepared;

/// Compactions by revision, as far as they have come.
#[derive(Debug)]
pub(super) struct Pruning {
    /// Cores that still hold older reads.
    readers: BTreeMap<Revision, BTreeSet<CoreId>>,
    /// The newest compaction that the cores were asked about.
    asked: Revision,
    /// The newest one that the shards were told to prune.
    cut: Revision,
    /// Shards that still have to forget, and since when.
    shards: BTreeMap<Revision, (Tick, BTreeSet<ShardId>)>,
    /// Clients that wait for the space.
    answers: BTreeMap<Revision, Vec<Prepared>>,
}

impl Default for Pruning {
    fn default() -> Pruning {
        Pruning {
            readers: BTreeMap::new(),
            asked: Revision(-1),
            cut: Revision(-1),
            shards: BTreeMap::new(),
            answers: BTreeMap::new(),
        }
    }
}

impl Pruning {
    /// Compactions that wait for reads, and clients that wait for the space.
    pub(super) fn held_up(&self) -> usize {
        self.readers.len() + self.answers.len()
    }

    /// The newest compaction that the shards were told to prune; -1 if none since the start.
    pub(super) fn cut(&self) -> Revision {
        self.cut
    }

    /// Whether a shard has yet to prune it.
    pub(super) fn awaits_checkpoint(&self) -> bool {
        !self.shards.is_empty()
    }

    /// A compaction is committed.
    pub(super) fn compacted(&mut self, ctx: &StepContext, at: Revision) {
        // This core is always asked, so that there is an answer to go on from.
        self.readers.insert(at, BTreeSet::from([ctx.core]));
    }

    /// A client waits until the history that it has compacted is gone.
    pub(super) fn await_answer(&mut self, prepared: Prepared) {
        let at = prepared.pruned.expect("an answer that waits for a compaction");
        self.answers.entry(at).or_default().push(prepared);
    }

    /// Whether a client has waited for the space of a compaction for more than a moment.
    pub(super) fn is_awaited(&self, now: Tick) -> bool {
        let is_late = |(begun, _): &(Tick, _)| now.since(*begun) >= COMPACTION_PATIENCE_NS;
        !self.answers.is_empty() && self.shards.values().any(is_late)
    }

    /// Once a compaction is visible, asks the cores that read to say when their older reads end.
    pub(super) fn ask_readers(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let visible = ctx.shared.ring.visible().compact;
        for (below, cores) in self.readers.range_mut(..=visible) {
            if *below > self.asked {
                self.asked = *below;
                cores.extend(ctx.shared.read_flags.reading_cores());
                for core in cores.iter() {
                    ctx.send_core(*core, ToCore::ReleaseReaders(*below), out);
                }
            }
        }
    }

    /// A shard has pruned its history.
    pub(super) fn pruned(
        &mut self,
        ctx: &mut StepContext,
        (shard, below): (ShardId, Revision),
        metrics: &MemberMetrics,
        out: &mut Outbox,
    ) {
        // A shard that was asked twice forgets for both at once.
        let done: Vec<Revision> = self
            .shards
            .range_mut(..=below)
            .filter_map(|(at, (_, shards))| {
                shards.remove(&shard);
                shards.is_empty().then_some(*at)
            })
            .collect();
        for at in done {
            if let Some((begun, _)) = self.shards.remove(&at) {
                metrics.compactions.observe_ns(ctx.now.since(begun));
                metrics.last_compaction.set(i64::try_from(ctx.now.0).unwrap_or(i64::MAX));
            }
            for prepared in self.answers.remove(&at).unwrap_or_default() {
                answer(ctx, prepared, out);
            }
        }
    }

    /// A core holds no older read any more. When none does, the shards prune.
    pub(super) fn readers_released(
        &mut self,
        ctx: &mut StepContext,
        core: CoreId,
        below: Revision,
        checkpoints: &mut Checkpoints,
        out: &mut Outbox,
    ) {
        let Some(cores) = self.readers.get_mut(&below) else { return };
        cores.remove(&core);
        // Different cores are asked each time, so a later compaction can be ready first.
        while let Some(oldest) = self.readers.first_entry().filter(|cores| cores.get().is_empty()) {
            let (below, _) = oldest.remove_entry();
            self.prune(ctx, below, checkpoints, out);
        }
    }

    fn prune(
        &mut self,
        ctx: &mut StepContext,
        below: Revision,
        checkpoints: &mut Checkpoints,
        out: &mut Outbox,
    ) {
        let visible = ctx.shared.ring.visible().compact;
        assert!(below <= visible, "history below {below} is pruned while reads may begin there");
        self.cut = self.cut.max(below);
        let Pruning { shards, answers, .. } = self;
        out.notices.push(Notice::Compacted(below));
        // A checkpoint begins now if a client waits for the space, or if enough was written to pay
        // for one.
        let is_awaited = answers.range(..=below).next().is_some();
        if is_awaited || checkpoints.is_worthwhile(ctx.config.checkpoint_behind.0) {
            checkpoints.want();
        }
        let all = ctx.topology.router().all();
        shards.insert(below, (ctx.now, all.iter().collect()));
        for shard in all.iter() {
            ctx.send_shard(shard, ToShard::Prune(below), out);
        }
    }
}
