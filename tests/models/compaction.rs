//! A read begins on one core while a compaction becomes visible on others.

use ringbolt::base::canary::Canary;
use ringbolt::base::effect::Effect;
use ringbolt::base::{CoreId, Revision};

use crate::base::batch::Placed;
use crate::base::shared::ReadHolds;
use crate::ring::{apply, batch_of, member, spawn};
use crate::{check, finds};

const READER: CoreId = CoreId(1);
const READ_AT: Revision = Revision(1);
const COMPACT: Revision = Revision(2);

fn read_beside_a_compaction() {
    let shared = member(4);
    let reader = spawn(&shared, |shared| {
        let mut holds = ReadHolds::default();
        let point = shared.read_flags.begin_read(READER, &shared.ring);
        assert!(point.compact <= point.revision, "the newest revision is compacted");
        let is_reading = point.compact <= READ_AT;
        if is_reading {
            holds.hold(READ_AT);
        }
        shared.read_flags.end_step(READER, &holds);
        is_reading.then_some(holds)
    });
    let compaction = Placed::new(None, Effect::Compact { at: COMPACT });
    shared.publish(&batch_of(1, vec![compaction]), &mut drop);
    spawn(&shared, |shared| apply(shared, 0)).join().expect("a shard");
    assert_eq!(shared.ring.visible().compact, COMPACT);
    let is_asked = shared.read_flags.reading_cores().any(|core| core == READER);

    if let Some(mut holds) = reader.join().expect("a reader") {
        let mut allowed = (!is_asked).then_some(COMPACT);
        holds.request_pruning(COMPACT, |below| allowed = Some(below));
        assert_eq!(allowed, None, "history is pruned under a read");
        holds.release(READ_AT, |below| allowed = Some(below));
        assert_eq!(allowed, Some(COMPACT));
        shared.read_flags.end_step(READER, &holds);
    }
    assert_eq!(shared.read_flags.reading_cores().count(), 0);
}

#[test]
fn a_read_sees_the_compaction_or_delays_its_pruning() {
    check(read_beside_a_compaction);
}

/// No interleaving of sequentially consistent accesses shows this bug.
#[test]
fn a_missing_fence_is_found() {
    finds(Canary::ReadWithoutFence, read_beside_a_compaction, "pruned under a read");
}
