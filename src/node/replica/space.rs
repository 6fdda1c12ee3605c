//! A member near its quota frees compacted space at once, and the leader clears the quota's alarm
//! when all members have room again.
//!
//! Each member compares its own store with its own quota, and reports the result to the leader. A
//! member that the leader does not hear does not count. One of an earlier release cannot tell, so
//! the alarm stays while the leader hears it.

use std::collections::BTreeSet;

use super::Replica;
use crate::base::{Revision, ShardId, Tick};
use crate::node::mail::ToShard;
use crate::node::writes::quota::Pressure;
use crate::node::{Notice, Outbox, QuotaAlarmEvent, StepContext};

/// How long all members stay below 90 % of their quotas before the alarm is cleared.
const HEADROOM_MS: u64 = 30_000;

/// Passes in which all shards free everything that compactions have left unneeded.
#[derive(Debug)]
pub(super) struct Reclaiming {
    /// The shards may forget what only a read below this revision could see.
    cut: Revision,
    /// The cut of the last pass that has ended. A start does not know of one.
    done: Revision,
    /// The cut of the pass under way, and the shards that have not ended it.
    under_way: Option<(Revision, BTreeSet<ShardId>)>,
}

impl Reclaiming {
    /// Of a member whose checkpoints have this compact revision.
    pub(super) fn new(cut: Revision) -> Reclaiming {
        Reclaiming { cut, done: Revision(-1), under_way: None }
    }

    pub(super) fn is_under_way(&self) -> bool {
        self.under_way.is_some()
    }

    /// Begins a pass, unless one is under way or there is nothing to free.
    fn begin(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        if self.cut > self.done && !self.is_under_way() {
            let all = ctx.topology.router().all();
            self.under_way = Some((self.cut, all.iter().collect()));
            all.iter().for_each(|shard| ctx.send_shard(shard, ToShard::Reclaim, out));
        }
    }

    /// A shard has ended the pass. True when all have.
    pub(super) fn ended(&mut self, shard: ShardId) -> bool {
        let (cut, shards) = self.under_way.as_mut().expect("a shard reclaims within a pass");
        assert!(shards.remove(&shard), "shard {shard} has reclaimed its space twice");
        if shards.is_empty() {
            (self.done, self.under_way) = (*cut, None);
        }
        !self.is_under_way()
    }
}

/// What a leader has seen of the members' stores since the quota raised its alarm.
#[derive(Debug, Default)]
pub(super) struct Recovery {
    /// All members have had headroom since then.
    since: Option<Tick>,
    /// This member has had headroom since then.
    own_since: Option<Tick>,
    /// The log has named a member that holds the alarm up.
    has_named: bool,
}

impl Replica {
    /// Frees space if the quota needs it, and resumes the writes that have waited for that. True if
    /// any did.
    pub(super) fn keep_space(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        let reclaimed = self.reclaiming.done;
        let (moved, waiting) = self.role.leadership_mut().map_or((false, 0), |term| {
            (term.resume_writes(&mut self.state, ctx, reclaimed, out), term.awaiting_space())
        });
        self.state.metrics.awaiting_space.set(i64::try_from(waiting).unwrap_or(i64::MAX));
        self.reclaiming.cut = self.reclaiming.cut.max(self.pruning.cut());
        if self.reclaiming.cut <= reclaimed || !self.has_store() || !self.has_replayed {
            return moved;
        }
        let fill = ctx.fill();
        match fill.pressure(&self.state.alarms) {
            _ if !fill.is_exact => {}
            _ if waiting > 0 => self.reclaiming.begin(ctx, out),
            Pressure::High => self.reclaiming.begin(ctx, out),
            Pressure::Raised if self.pruning.awaits_checkpoint() => self.log.checkpoints.want_one(),
            Pressure::Raised | Pressure::Low => {}
        }
        moved
    }

    /// With each tick: a leader clears the quota's alarm if all members have had headroom for long.
    pub(super) fn watch_headroom(&mut self, ctx: &mut StepContext, out: &mut Outbox) {
        let has_alarm = self.role.leadership().is_some_and(|term| term.has_quota_alarm());
        if !has_alarm || !ctx.fill().has_headroom() {
            self.recovery = Recovery::default();
            return;
        }
        let has_lasted =
            |since: &mut Option<Tick>| since.get_or_insert(ctx.now).plus_ms(HEADROOM_MS) <= ctx.now;
        // The others often free their space a moment later, which is worth no warning.
        let is_late = has_lasted(&mut self.recovery.own_since);
        let peers = self.state.members.iter().map(|(id, _)| (id, self.peers.get(id)));
        let heard: Vec<_> =
            peers.filter(|(_, peer)| peer.is_heard(ctx.now, ctx.config.election_ms())).collect();
        let full = heard.iter().find(|(_, peer)| {
            !peer.has_reports || peer.report.is_some_and(|report| !report.has_headroom)
        });
        if let Some((member, _)) = full {
            self.recovery.since = None;
            if is_late && !std::mem::replace(&mut self.recovery.has_named, true) {
                out.notices.push(Notice::QuotaAlarm(QuotaAlarmEvent::Held(*member)));
            }
            return;
        }
        let is_due = has_lasted(&mut self.recovery.since);
        // A member that has just come back is waited for, but does not begin the time anew.
        let have_reported = heard.iter().all(|(_, peer)| peer.report.is_some());
        if let Some(term) = self.role.leadership_mut().filter(|_| is_due && have_reported) {
            term.lift_quota_alarms(ctx, out);
            self.recovery = Recovery::default();
        }
    }
}
