//! K, V and the ring, between the orderer, shards, readers and watch hubs.
//!
//! Each thread runs until it would sleep. Afterwards only a core that was woken goes on, so a lost
//! wake-up shows as work that stays undone.

use std::sync::Arc;

use loom::thread::JoinHandle;
use ringbolt::base::canary::Canary;
use ringbolt::base::effect::Effect;
use ringbolt::base::range::KeyRange;
use ringbolt::base::record::Record;
use ringbolt::base::{CoreId, RaftIndex, Revision, ShardId, Sub, Term};

use crate::base::batch::{Batch, Placed, ShardSet};
use crate::base::shared::{HubCursor, HubStep, RingIndex, Shared};
use crate::{check, finds};

const HUB: CoreId = CoreId(1);
const WATCHED: &str = "watched";

pub fn member(slots: usize) -> Arc<Shared> {
    Arc::new(Shared::with_ring(2, 2, slots))
}

pub fn spawn<T: Send + 'static>(
    shared: &Arc<Shared>,
    core: impl FnOnce(&Shared) -> T + Send + 'static,
) -> JoinHandle<T> {
    let shared = Arc::clone(shared);
    crate::spawn(move || core(&shared))
}

/// Each batch has one revision.
fn revision_at(position: RingIndex) -> Revision {
    Revision(position.cast_signed() + 1)
}

pub fn batch_of(position: RingIndex, effects: Vec<Placed>) -> Arc<Batch> {
    let revisions = (revision_at(position - 1), revision_at(position));
    Arc::new(Batch::new((RaftIndex(position), Term(1)), revisions, effects, ShardSet::all(1)))
}

/// A batch that changes a key on each of these shards.
fn batch(position: RingIndex, key: &str, shards: &[u16]) -> Arc<Batch> {
    let record = Arc::new(Record::tombstone(key.as_bytes(), revision_at(position), Sub(0)));
    let on = |shard: &u16| Placed::new(Some(ShardId(*shard)), Effect::Record(Arc::clone(&record)));
    batch_of(position, shards.iter().map(on).collect())
}

/// Publishes and applies a write. Returns whether the hub is woken.
fn write(shared: &Shared, position: RingIndex, key: &str) -> bool {
    let (batch, mut is_woken) = (batch(position, key, &[0]), false);
    shared.publish(&batch, &mut drop);
    batch.applied_by_one();
    shared.ring.advance_visible(|core| is_woken |= core == HUB);
    is_woken
}

/// Lets a shard apply what is committed. Returns the revision that it has reached.
pub fn apply(shared: &Shared, shard: u16) -> Revision {
    let (mut position, committed) = (0, shared.ring.committed().position);
    while position < committed {
        let step = shared.ring.next_for_shard(position);
        if let Some(batch) = step.batch.filter(|batch| batch.shards.contains(ShardId(shard))) {
            batch.applied_by_one();
        }
        assert_eq!(step.revision, revision_at(step.position));
        position = step.position;
    }
    shared.ring.advance_visible(drop);
    revision_at(position)
}

/// A hub with one watcher.
struct ModelHub {
    cursor: HubCursor,
    /// The positions of the batches that it has read.
    read: Vec<RingIndex>,
    has_gap: bool,
    wakes_orderer: bool,
}

impl ModelHub {
    fn subscribed(shared: &Shared) -> ModelHub {
        let mut cursor = HubCursor::new(HUB, 1);
        cursor.subscribe(&shared.ring, &KeyRange::single(WATCHED.into()));
        ModelHub { cursor, read: Vec::new(), has_gap: false, wakes_orderer: false }
    }

    fn run_until_asleep(&mut self, shared: &Shared) {
        loop {
            match self.cursor.next(&shared.ring, None) {
                Some(HubStep::Batch(batch)) => {
                    self.read.push(batch.index.0);
                    self.cursor.pass_batch();
                }
                Some(HubStep::Skipped(to)) => assert_eq!(to, revision_at(self.cursor.position())),
                Some(HubStep::Gap) => self.has_gap = self.cursor.skip_all(&shared.ring).is_some(),
                None => {
                    let after = self.cursor.release(&shared.ring);
                    self.wakes_orderer |= after.wakes_orderer;
                    if !after.reads_again {
                        return;
                    }
                }
            }
        }
    }
}

/// A shard shows a revision to a client, which then reads on another core.
fn read_after_a_shard() {
    let shared = member(4);
    let orderer = spawn(&shared, |shared| shared.publish(&batch(1, "key", &[0]), &mut drop));
    let shown = spawn(&shared, |shared| apply(shared, 0)).join().expect("a shard");
    let read = shared.read_flags.begin_read(HUB, &shared.ring);
    assert!(read.revision >= shown, "stale read");
    orderer.join().expect("the orderer");
}

#[test]
fn a_read_is_never_older_than_what_a_client_has_seen() {
    check(read_after_a_shard);
}

#[test]
fn a_planted_stale_read_is_found() {
    finds(Canary::PositionBeforeRevision, read_after_a_shard, "stale read");
}

#[test]
fn k_and_v_are_consistent_while_their_slots_are_reused() {
    check(|| {
        let shared = member(2);
        let reader = spawn(&shared, |shared| {
            let (visible, committed) = (shared.ring.visible(), shared.ring.committed());
            assert!(visible.position <= committed.position);
            for point in [visible, committed] {
                assert_eq!(point.revision, revision_at(point.position));
                assert_eq!(point.index.0, point.position);
            }
        });
        write(&shared, 1, "key");
        write(&shared, 2, "key");
        reader.join().expect("a reader");
    });
}

#[test]
fn v_reaches_k_whichever_core_comes_last_and_not_before() {
    check(|| {
        let (shared, both) = (member(4), batch(1, "key", &[0, 1]));
        shared.publish(&both, &mut drop);
        let shards = [0, 1].map(|shard| spawn(&shared, move |shared| apply(shared, shard)));
        // No shard is woken for this batch.
        shared.publish(&batch(2, "key", &[]), &mut drop);
        shared.ring.advance_visible(drop);
        assert!(shared.ring.visible().position == 0 || both.is_applied());
        for shard in shards {
            shard.join().expect("a shard");
        }
        assert_eq!(shared.ring.visible().position, 2);
    });
}

#[test]
fn a_shard_passes_batches_of_other_shards_while_they_are_evicted() {
    check(|| {
        let shared = member(2);
        let shard = spawn(&shared, |shared| apply(shared, 1));
        write(&shared, 1, "key");
        write(&shared, 2, "key");
        shard.join().expect("a shard");
    });
}

/// A hub that was woken for one write goes back to sleep while more become visible.
fn writes_beside_a_hub() {
    let shared = member(4);
    let mut hub = ModelHub::subscribed(&shared);
    assert!(!write(&shared, 1, "other") && write(&shared, 2, WATCHED));
    let orderer = spawn(&shared, |shared| write(shared, 3, WATCHED));
    hub.run_until_asleep(&shared);
    if orderer.join().expect("the orderer") {
        hub.run_until_asleep(&shared);
    }
    assert_eq!(hub.read, [2, 3], "lost wake-up");
    assert!(!write(&shared, 4, "other"));
}

#[test]
fn a_hub_is_woken_for_each_write_that_it_watches_and_no_other() {
    check(writes_beside_a_hub);
}

#[test]
fn a_planted_lost_wake_up_of_a_hub_is_found() {
    finds(Canary::HubMissesV, writes_beside_a_hub, "lost wake-up");
}

#[test]
fn a_new_subscription_gets_a_concurrent_write_or_a_gap() {
    check(|| {
        let shared = member(2);
        let orderer = spawn(&shared, |shared| (write(shared, 1, WATCHED), shared.ring.make_room()));
        let mut hub = ModelHub::subscribed(&shared);
        hub.run_until_asleep(&shared);
        let (is_woken, has_evicted) = orderer.join().expect("the orderer");
        if is_woken {
            hub.run_until_asleep(&shared);
        }
        assert!(hub.read == [1] || hub.has_gap && has_evicted, "an event is lost");
    });
}

#[test]
fn the_orderer_waits_for_a_claimed_batch_and_is_woken_when_it_is_released() {
    check(|| {
        let shared = member(2);
        let mut hub = ModelHub::subscribed(&shared);
        write(&shared, 1, WATCHED);
        let orderer = spawn(&shared, |shared| shared.ring.make_room());
        hub.run_until_asleep(&shared);
        assert_eq!(hub.read, [1]);
        assert!(orderer.join().expect("the orderer") || hub.wakes_orderer, "lost wake-up");
        assert!(shared.ring.make_room());
    });
}

#[test]
fn a_core_that_waits_for_the_next_commit_is_woken() {
    check(|| {
        let (shared, mut is_woken) = (member(2), false);
        let core = spawn(&shared, |shared| shared.commit_waiters.register(HUB, &shared.ring, 0));
        shared.publish(&batch(1, "key", &[]), &mut |_| is_woken = true);
        assert_eq!(core.join().expect("a core"), is_woken);
    });
}
