//! When this member copies a store, and from whom. It votes and answers probes meanwhile.
//!
//! ```text
//! the leader names a source --> a pass fetches its pages --> the member restarts and switches
//!          ^                            | the source fails, or its store is too old by now
//!          '----------------------------'
//! ```
//!
//! The pages of another source would be others. So a pass that gets pages goes on when the leader
//! changes. `node/copy.rs` has the pass, and `node/start/startup.rs` the switch.

use crate::base::{MemberId, RaftIndex, Tick};
use crate::node::copy::{CopyError, CopyEvent, CopyOp, CopyOrder};
use crate::node::{Boot, Notice, Outbox, Stop, StoreState};

/// Pause after a pass that has failed.
const RETRY_MS: u64 = 300;
/// Pause after a pass that found no room: each pass costs the source a checkpoint. A cluster that
/// commits nothing has no use for that pause, and may be waiting for this member.
const ROOM_RETRY_MS: u64 = 10_000;
const STILL_RETRY_MS: u64 = 1_000;
/// The same pause before a source with a damaged page is tried again. The page may be gone then.
const DAMAGED_RETRY_MS: u64 = 10_000;
/// Election timeouts without a source until a damaged member says so, and between two such lines.
const NO_SOURCE_TIMEOUTS: u64 = 10;
const NO_SOURCE_REPEAT_TIMEOUTS: u64 = 60;
/// Time for the named source to make a checkpoint, and then to send the next pages.
const CHECKPOINT_MS: u64 = 120_000;
const SILENCE_MS: u64 = 10_000;
/// Passes that may fail before the leader is asked for another source, whose pages are others.
const FAILURES_MAX: u32 = 3;

#[derive(Debug)]
struct Pass {
    number: u64,
    source: MemberId,
    /// When it began or last got pages.
    moved: Tick,
    has_pages: bool,
}

/// This member at a tick.
#[derive(Clone, Copy, Debug)]
pub(super) struct CopyingState {
    /// The member that leads, if one is known.
    pub(super) leader: Option<MemberId>,
    /// The last entry of the log.
    pub(super) last: RaftIndex,
    /// The last entry that the own store has applied.
    pub(super) applied: RaftIndex,
    pub(super) is_disk_full: bool,
    /// The member has caught up with a leader in this run.
    pub(super) has_caught_up: bool,
    /// The leader has committed nothing lately.
    pub(super) is_cluster_still: bool,
    /// The own store may have writes that no other has, so it must not make room for a copy.
    pub(super) is_in_doubt: bool,
}

#[derive(Debug)]
pub(super) struct Copying {
    has_store: bool,
    /// The last entry that the own page files cover, even if they are damaged.
    covered: RaftIndex,
    /// The newest order, and the leader that gave it.
    order: Option<(MemberId, CopyOrder)>,
    pass: Option<Pass>,
    passes: u64,
    /// The source of the passes that have failed last, and their number.
    failures: (MemberId, u32),
    retry_at: Tick,
    /// The same, if writes go on in the cluster.
    busy_retry_at: Tick,
    /// A source with a damaged page, and when to try it again if writes go on.
    damaged_source: Option<(MemberId, Tick)>,
    /// When to say that no member offers a store.
    no_source_at: Option<Tick>,
    /// Where the log ended when the copy began.
    began_at: Option<RaftIndex>,
    has_files: bool,
}

impl Copying {
    pub(super) fn new(boot: &Boot) -> Copying {
        Copying {
            has_store: boot.store == StoreState::Whole,
            covered: boot.covered,
            order: None,
            pass: None,
            passes: 0,
            failures: (MemberId(0), 0),
            retry_at: Tick(0),
            busy_retry_at: Tick(0),
            damaged_source: None,
            no_source_at: None,
            began_at: None,
            has_files: boot.marks.has_partial_copy,
        }
    }

    /// Whether a copy has begun and is still needed.
    pub(super) fn is_active(&self) -> bool {
        self.began_at.is_some()
    }

    /// The source whose store does not arrive, perhaps since it has a damaged page.
    pub(super) fn failed_source(&self) -> Option<MemberId> {
        (self.failures.1 >= FAILURES_MAX).then_some(self.failures.0)
    }

    /// Whether the leader has named a source.
    pub(super) fn has_order(&self) -> bool {
        self.order.is_some()
    }

    /// The leader names a source, or none.
    pub(super) fn ordered(&mut self, leader: MemberId, order: Option<CopyOrder>) {
        self.order = order.map(|order| (leader, order));
    }

    /// Cancels the copy if this member has a store, and its log has grown to `last` meanwhile.
    pub(super) fn cancel_if_unneeded(&mut self, last: RaftIndex, out: &mut Outbox) {
        if self.has_store && self.began_at.take_if(|began_at| last > *began_at).is_some() {
            (self.order, self.pass) = (None, None);
            out.copy.push(CopyOp::Cancel);
            out.notices.push(Notice::CopyUnneeded);
        }
    }

    /// Gives up the pass that gets pages from this member, if there is one.
    pub(super) fn cancel_from(&mut self, source: MemberId, out: &mut Outbox) {
        if self.pass.take_if(|pass| pass.source == source).is_some() {
            out.copy.push(CopyOp::Cancel);
        }
    }

    /// Begins a pass, or gives one up.
    pub(super) fn tick(
        &mut self,
        now: Tick,
        election_ms: u64,
        own: CopyingState,
        out: &mut Outbox,
    ) {
        self.order.take_if(|(leader, _)| Some(*leader) != own.leader);
        self.cancel_if_unneeded(own.last, out);
        if self.has_files && self.has_store && own.has_caught_up && !self.is_active() {
            assert!(self.pass.is_none(), "the files of a running copy are discarded");
            self.has_files = false;
            out.copy.push(CopyOp::Discard);
        }
        let named = self.order.as_ref().map(|(_, order)| order.source);
        let is_quiet = |pass: &mut Pass| {
            let patience_ms = match (named == Some(pass.source), pass.has_pages) {
                (false, _) => election_ms,
                (true, false) => CHECKPOINT_MS,
                (true, true) => SILENCE_MS.max(election_ms),
            };
            pass.moved.plus_ms(patience_ms) < now
        };
        if let Some(Pass { source, .. }) = self.pass.take_if(is_quiet) {
            out.copy.push(CopyOp::Cancel);
            if named == Some(source) {
                self.failures = (source, FAILURES_MAX);
            }
        }
        // A full disk has no room for a copy either. The member may catch up once it has space.
        let is_damaged = self.damaged_source.is_some_and(|(id, at)| Some(id) == named && now < at);
        let is_due = self.retry_at <= now
            && (own.is_cluster_still || self.busy_retry_at <= now && !is_damaged)
            && !(self.has_store && own.is_disk_full);
        let Some((_, order)) = self.order.as_ref().filter(|_| is_due && self.pass.is_none()) else {
            return;
        };
        if self.began_at.replace(own.last).is_none() {
            out.notices.push(Notice::CopyBegins(order.source));
        }
        (self.passes, self.has_files) = (self.passes + 1, true);
        let (number, source) = (self.passes, order.source);
        self.pass = Some(Pass { number, source, moved: now, has_pages: false });
        let least = order.least.max(self.covered).max(own.applied);
        let has_spare = order.has_spare && !own.is_in_doubt;
        out.copy.push(CopyOp::Begin(number, CopyOrder { least, has_spare, ..order.clone() }));
    }

    /// With each tick of a member whose store is damaged: tells the operator if it waits in vain.
    pub(super) fn await_source(&mut self, now: Tick, election_ms: u64, out: &mut Outbox) {
        let after = |timeouts: u64| now.plus_ms(timeouts * election_ms);
        if self.pass.is_some() {
            self.no_source_at = None;
        } else if *self.no_source_at.get_or_insert(after(NO_SOURCE_TIMEOUTS)) <= now {
            self.no_source_at = Some(after(NO_SOURCE_REPEAT_TIMEOUTS));
            out.notices.push(Notice::NoSource);
        }
    }

    /// The runtime reports on a pass.
    pub(super) fn on_event(&mut self, number: u64, event: CopyEvent, now: Tick, out: &mut Outbox) {
        let Some(pass) = self.pass.as_mut().filter(|pass| pass.number == number) else { return };
        let CopyEvent::Ended(ended) = event else {
            return (pass.moved, pass.has_pages) = (now, true);
        };
        let source = pass.source;
        self.pass = None;
        let least = self.order.as_ref().map_or(RaftIndex(0), |(_, order)| order.least);
        self.retry_at = match ended {
            // The leader has released the log after the copy. The next pass fetches what is new.
            Ok(copy) if copy.index() < least => now,
            Ok(copy) => {
                assert!(copy.index() >= self.covered, "a copy is older than the store it replaces");
                out.stop(Stop::Switch(Box::new(copy)));
                Tick(u64::MAX)
            }
            Err(CopyError::Source(_)) => {
                let before = if self.failures.0 == source { self.failures.1 } else { 0 };
                self.failures = (source, before.saturating_add(1));
                now.plus_ms(RETRY_MS)
            }
            Err(CopyError::Damaged(_)) => {
                self.failures = (source, FAILURES_MAX);
                self.damaged_source = Some((source, now.plus_ms(DAMAGED_RETRY_MS)));
                now.plus_ms(STILL_RETRY_MS)
            }
            Err(CopyError::NoRoom(_)) => {
                self.busy_retry_at = now.plus_ms(ROOM_RETRY_MS);
                now.plus_ms(STILL_RETRY_MS)
            }
            Err(CopyError::Disk(why)) => return out.stop(Stop::Fault(why)),
        };
    }
}
