//! What a member keeps in memory, and when it gives it back.

use ringbolt::base::format::StorageFormat;
use ringbolt::base::memory::{MEMORY_BYTES_MIN, MemoryFlags};

use super::*;

const MIB: i64 = 1 << 20;
const KEYS: usize = 400;

/// A member with 40 MB of values in its layer.
fn filled() -> Rig {
    let mut plan = MachinePlan::new(1, 1, 1);
    (plan.ring, plan.layout.segment_bytes) = (1_024, 8 << 20);
    (plan.node.page_cache_bytes, plan.node.memtable_bytes) = (1 << 30, 256 << 20);
    plan.node.initial_format = StorageFormat::NEWEST;
    plan.node.page_sizes.cache_base_bytes = 16 << 20;
    let mut rig = Rig::new(plan);
    let value = "v".repeat(100_000);
    (0..KEYS).for_each(|number| assert!(rig.ask(0, put(&key(number), &value)).is_ok()));
    rig
}

fn key(number: usize) -> Bytes {
    format!("key-{number:03}").into()
}

fn rest(rig: &mut Rig, seconds: u64) {
    for _ in 0..seconds {
        rig.pass(1_000);
        rig.run();
    }
}

/// MiB in the layers, in the ring and in the page cache.
fn held(rig: &Rig) -> [i64; 3] {
    let metrics = rig.machine.first_core().metrics();
    let ring_bytes = rig.machine.shared.ring.bytes().cast_signed();
    let (layers, cache) = (&metrics.memory.layer_bytes, &metrics.memory.cache_bytes);
    [layers.value(), ring_bytes, cache.value()].map(|bytes| bytes / MIB)
}

fn get_each(rig: &mut Rig) {
    (0..KEYS).for_each(|number| assert!(rig.ask(0, Request::Range(get(&key(number), 0))).is_ok()));
}

#[test]
fn an_idle_member_gives_its_memory_back() {
    let mut rig = filled();
    assert_eq!(held(&rig), [38, 38, 0]);
    rest(&mut rig, 90);
    let [layers, ring, cache] = held(&rig);
    assert!(layers == 0 && ring <= 4 && cache <= 2, "{:?}", held(&rig));
    get_each(&mut rig);
}

#[test]
fn gets_at_a_high_rate_grow_the_cache_and_lists_do_not() {
    let mut rig = filled();
    rest(&mut rig, 40);
    let all = pb::RangeRequest { range_end: "\0".into(), ..get(&key(0), 0) };
    for _ in 0..3 {
        assert!(rig.ask(0, Request::Range(all.clone())).is_ok());
        assert!(held(&rig)[2] <= 16, "{:?}", held(&rig));
    }
    get_each(&mut rig);
    assert!(held(&rig)[2] <= 16, "a burst has grown it: {:?}", held(&rig));
    (0..90).for_each(|_| get_each(&mut rig));
    assert_eq!(held(&rig)[2], 38);
}

#[test]
fn a_lower_limit_shrinks_what_is_held() {
    let mut rig = filled();
    let sizes = MemoryFlags::default().sizes(MEMORY_BYTES_MIN);
    rig.machine.give(CoreId(0), Input::Resized(sizes));
    rest(&mut rig, 1);
    (0..3).for_each(|_| get_each(&mut rig));
    let [layers, ring, cache] = held(&rig);
    assert!(layers == 0 && ring <= 4 && cache <= 32, "{:?}", held(&rig));
}
