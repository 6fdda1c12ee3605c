//! Runners that crash, overlap and expire objects, on an archive in memory, against a plain map.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Mutex;

use prost::Message as _;

use super::object::SALT_BYTES;
use super::*;
use crate::base::prng::Prng;
use crate::base::{Revision, Sub, Tick};
use crate::bolt::read::tests::file_of;
use crate::shard::mvcc::hash::bucket_key;
use crate::wire::mvccpb::{Event, KeyValue, event::EventType};

const KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
const TIMELINE: Timeline = Timeline(7);

#[derive(Default)]
struct Memory(Mutex<BTreeMap<String, Vec<u8>>>);

impl Archive for Memory {
    fn put(&self, name: &str, source: &mut dyn Read, _: u64) -> Result<(), String> {
        let mut bytes = Vec::new();
        source.read_to_end(&mut bytes).expect("bytes");
        self.0.lock().expect("a lock").insert(name.to_owned(), bytes);
        Ok(())
    }

    fn get(&self, name: &str, span: Range<u64>) -> Result<Vec<u8>, String> {
        Ok(self.0.lock().expect("a lock")[name][span.start as usize..span.end as usize].to_vec())
    }

    fn list(&self, found: &mut dyn FnMut(&str, u64)) -> Result<(), String> {
        self.0.lock().expect("a lock").iter().for_each(|(name, it)| found(name, it.len() as u64));
        Ok(())
    }

    fn delete(&self, name: &str) -> Result<(), String> {
        self.0.lock().expect("a lock").remove(name);
        Ok(())
    }
}

impl BoltSource for Vec<u8> {
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, String> {
        BoltSource::read(&&self[..], offset, len)
    }
}

impl ScratchFile for Vec<u8> {}

impl Scratch for Memory {
    fn file(&self, _: u64) -> Result<Box<dyn ScratchFile>, String> {
        Ok(Box::new(Vec::new()))
    }
}

/// A cluster's history, and its archive.
struct World {
    prng: Prng,
    /// By revision, from 0 on.
    events: Vec<Vec<Event>>,
    archive: Memory,
    keys: Keys,
}

impl World {
    fn new(seed: u64) -> World {
        let mut keys = Keys::parse(KEY).expect("a key");
        keys.is_plain = seed % 2 == 1;
        let mut world = World {
            prng: Prng::new(seed),
            events: vec![Vec::new(); 2],
            archive: Memory::default(),
            keys,
        };
        world.write();
        world.take_base(0);
        world
    }

    fn newest(&self) -> i64 {
        self.events.len() as i64 - 1
    }

    fn state(&self, revision: i64) -> Vec<KeyValue> {
        let mut live = BTreeMap::new();
        for event in self.events[..=revision as usize].iter().flatten() {
            let kv = event.kv.clone().expect("a key");
            match event.r#type() {
                EventType::Put => live.insert(kv.key.clone(), kv),
                EventType::Delete => live.remove(&kv.key),
            };
        }
        live.into_values().collect()
    }

    fn write(&mut self) {
        let (mod_revision, live, first) =
            (self.newest() + 1, self.state(self.newest()), self.prng.below(200));
        let events = (first..=first + self.prng.below(3)).map(|number| {
            let key = bytes::Bytes::from(format!("key{number}"));
            let before = live.iter().find(|kv| kv.key == key);
            let kv = KeyValue { key, mod_revision, ..KeyValue::default() };
            if before.is_some() && self.prng.percent(30) {
                return Event { r#type: EventType::Delete.into(), kv: Some(kv), prev_kv: None };
            }
            let (create_revision, version) =
                before.map_or((mod_revision, 1), |it| (it.create_revision, it.version + 1));
            let (value, lease) =
                (self.prng.next_u64().to_string().into(), self.prng.below(3) as i64);
            Event {
                kv: Some(KeyValue { create_revision, version, value, lease, ..kv }),
                ..Event::default()
            }
        });
        let events = events.collect();
        self.events.push(events);
    }

    fn store(&self, object: &Object, plain: &[u8]) {
        let name = object.to_string();
        let sealed = seal((&self.keys, [object.mark.time_ms as u8; SALT_BYTES]), &name, plain)
            .expect("a key");
        self.archive.put(&name, &mut &sealed[..], 0).expect("memory");
    }

    fn take_base(&self, time_ms: u64) {
        let entry = |(event, sub): (&Event, u32)| {
            let (kv, is_gone) =
                (event.kv.clone().expect("a key"), event.r#type() == EventType::Delete);
            let (key, len) = bucket_key((Revision(kv.mod_revision), Sub(sub)), is_gone);
            let kv = if is_gone { KeyValue { key: kv.key, ..KeyValue::default() } } else { kv };
            (key[..len].to_vec(), kv.encode_to_vec())
        };
        let entries =
            self.events.iter().flat_map(|events| events.iter().zip(0..).map(entry)).collect();
        let snapshot = [file_of(&[("key", entries)]).bytes, vec![0; 32]].concat();
        let snapshot_bytes = snapshot.len() as u64;
        let (revision, digest) =
            end_of_snapshot(&snapshot[..], snapshot_bytes).expect("a snapshot");
        let head = BaseHead { digest, snapshot_bytes, ..BaseHead::default() };
        let mark = TimeMark { revision, time_ms };
        let base = Object { timeline: TIMELINE, kind: ObjectKind::Base, mark, writer: 0, bytes: 0 };
        self.store(&base, &[head.framed(), snapshot].concat());
        self.store(&Object { kind: ObjectKind::Verified, ..base }, &[]);
    }

    fn replayer(&self) -> Replayer<'_> {
        Replayer {
            archive: &self.archive,
            keys: &self.keys,
            scratch: &self.archive,
            progress: &|_| (),
        }
    }

    fn catalog(&self) -> Catalog {
        Catalog::read(&self.archive).expect("memory")
    }

    /// What a runner lists.
    fn recent(&self, newest: Option<&Object>) -> Catalog {
        Catalog::read_recent(&self.archive, newest).expect("memory")
    }

    fn expired(&self, from_ms: u64) -> Vec<Object> {
        self.recent(None).expired(&self.archive, from_ms, usize::MAX).expect("memory")
    }

    /// A runner that starts on the archive, and the next revision of its watch.
    fn start(&self, writer: u32) -> (Segmenter, i64) {
        let head =
            self.replayer().head(self.recent(None).newest().expect("a base")).expect("a head");
        let mut segmenter = Segmenter::new(head, writer, Tick(0));
        let next = segmenter.resume(0, self.newest()).expect("the same history");
        (segmenter, next)
    }

    /// Feeds a runner some revisions, or all, and stores its segment.
    fn record(&mut self, (segmenter, next): &mut (Segmenter, i64), time_ms: u64, most: u64) {
        segmenter.mark(TimeMark { revision: self.newest(), time_ms });
        for events in self.events[*next as usize..].iter().take(most as usize) {
            segmenter.add(0, events, [(1, 100)].into()).expect("the same history");
            *next += 1;
        }
        segmenter.close(Tick(0), true).inspect(|(object, plain)| self.store(object, plain));
    }

    fn restore(&self, target: Target) -> Result<(i64, Vec<KeyValue>), String> {
        let plan = self.catalog().plan(target, None).map_err(|why| format!("{why:?}"))?;
        let mut found = Vec::new();
        self.replayer().restore(&plan, Revision(plan.revision), &mut |record| {
            found.push(KeyValue::decode(record.kv()).expect("a version"));
            Ok(())
        })?;
        found.sort_by(|one, other| one.key.cmp(&other.key));
        Ok((plan.revision, found))
    }

    /// One base, and three segments with three revisions each.
    fn small(seed: u64) -> (World, Vec<Object>) {
        let mut world = World::new(seed);
        let mut runner = world.start(1);
        for time_ms in [1_000, 2_000, 3_000] {
            (0..3).for_each(|_| world.write());
            world.record(&mut runner, time_ms, 99);
        }
        let objects = world.catalog().objects().copied().collect();
        (world, objects)
    }
}

#[test]
fn every_kept_revision_restores_exactly_after_crashes_overlaps_and_retention() {
    for seed in 0..6 {
        let (mut world, mut kept_from) = (World::new(seed), 0);
        let mut runners = [world.start(1), world.start(2)];
        let mut newest_at = BTreeMap::new();
        for step in 1..120 {
            (0..world.prng.below(3)).for_each(|_| world.write());
            let (time_ms, runner, most) =
                (1_000 * step, world.prng.below(2) as usize, world.prng.below(6));
            newest_at.insert(time_ms, world.newest());
            match world.prng.below(20) {
                0 | 1 => runners[runner] = world.start(step as u32 + 2),
                2 => {
                    world.record(&mut runners[runner], time_ms, 999);
                    world.take_base(time_ms);
                }
                3 => {
                    kept_from = time_ms.saturating_sub(40_000);
                    // A crash may end the deletions anywhere.
                    let expired = world.expired(kept_from).into_iter().take(10 * most as usize);
                    expired.for_each(|it| world.archive.delete(&it.to_string()).expect("memory"));
                }
                _ => world.record(&mut runners[runner], time_ms, most),
            }
        }
        world.record(&mut runners[0], 120_000, 999);
        let catalog = world.catalog();
        let (spans, bases) = (catalog.spans(), catalog.bases(TIMELINE));
        assert!(spans.len() == 1 && spans[0].from.time_ms <= kept_from, "{seed}: {spans:?}");
        assert_eq!((spans[0].to.revision, catalog.holes()), (world.newest(), Vec::new()));
        for revision in spans[0].from.revision..=world.newest() {
            assert_eq!(
                world.restore(Target::Revision(revision)),
                Ok((revision, world.state(revision)))
            );
        }
        for (time_ms, newest) in newest_at.range(kept_from..).step_by(7) {
            let plan = catalog.plan(Target::Time(*time_ms), None).expect("a plan");
            assert!(plan.revision <= *newest, "{seed}: a later state than that of {time_ms}");
        }
        for pair in bases.windows(2) {
            let catalog = world.recent(Some(&pair[1]));
            let digest =
                |base| world.replayer().digest(&catalog.plan_from(base, pair[1].mark.revision)?);
            assert_eq!(digest(&pair[0]).expect("a state"), digest(&pair[1]).expect("a state"));
        }
    }
}

#[test]
fn a_changed_cut_swapped_or_missing_object_is_an_error_with_a_name() {
    for seed in 0..2 {
        let (mut world, objects) = World::small(seed);
        let [base, first, second] = [0, 1, 2].map(|at| objects[at].to_string());
        let intact = world.archive.0.lock().expect("a lock").clone();
        let mut spoiled = vec![
            (&second, intact[&first].clone()),
            (&second, [&intact[&second][..], &[0]].concat()),
        ];
        for name in [&base, &second] {
            for at in 0..intact[name].len() {
                let mut flipped = intact[name].clone();
                flipped[at] ^= 1 << (at % 8);
                spoiled.extend([(name, flipped), (name, intact[name][..at].to_vec())]);
            }
        }
        for (name, bytes) in spoiled {
            world.archive = Memory(Mutex::new(
                intact.clone().into_iter().chain([(name.clone(), bytes)]).collect(),
            ));
            assert!(world.restore(Target::Newest).expect_err(name).starts_with(name));
        }
        world.archive = Memory(Mutex::new(intact));
        world.archive.delete(&second).expect("memory");
        for target in [Target::Newest, Target::Revision(7), Target::Time(2_500)] {
            assert!(world.restore(target).expect_err("a hole").contains(&first), "{target:?}");
        }
        assert_eq!((world.catalog().holes().len(), world.catalog().spans()[0].to.revision), (1, 5));
        world.keys = Keys::parse(&KEY.replace('1', "2")).expect("a key");
        assert!(world.restore(Target::Revision(3)).expect_err("another key").starts_with(&base));
    }
}

#[test]
fn overlapping_segments_have_to_agree() {
    let (mut world, objects) = World::small(0);
    let mut other =
        (Segmenter::new(world.replayer().head(&objects[1]).expect("a head"), 9, Tick(0)), 6);
    world.events[7][0].kv.as_mut().expect("a key").key = "other".into();
    world.record(&mut other, 2_500, 2);
    assert!(
        world
            .restore(Target::Newest)
            .expect_err("two histories")
            .contains("other changes at revision 7")
    );
}

#[test]
fn another_history_ends_the_timeline() {
    let (world, _) = World::small(0);
    let (last, (mut segmenter, next)) = (world.newest(), world.start(2));
    assert!(next == last && segmenter.resume(0, last - 1).is_err());
    let mut changed = world.events[last as usize].clone();
    changed[0].kv.as_mut().expect("a key").key = "other".into();
    segmenter.mark(TimeMark { revision: last, time_ms: 9_000 });
    assert!(segmenter.add(0, &changed, [].into()).is_err());
    assert_eq!(segmenter.close(Tick(0), true), None, "the mark of another history does not count");
    assert_eq!(segmenter.add(5, &world.events[last as usize], [].into()), Ok(()));
    assert!(
        segmenter.head().cluster == 5 && segmenter.add(5, &world.events[3], [].into()).is_err()
    );
}

#[test]
fn a_target_outside_names_the_nearest_and_one_in_two_timelines_names_both() {
    let (world, objects) = World::small(0);
    let nearest = |target| match world.catalog().plan(target, None) {
        Err(Outside::Beyond(nearest)) => nearest.map(|(_, mark)| mark.revision),
        other => panic!("{other:?}"),
    };
    assert_eq!(
        [Target::Revision(1), Target::Revision(12), Target::Time(3_001)].map(nearest),
        [2, 11, 11].map(Some)
    );
    let later = Object {
        timeline: Timeline(8),
        mark: TimeMark { revision: 4, time_ms: 9_000 },
        ..objects[0]
    };
    world.store(&later, &[]);
    let plan = |target, only| world.catalog().plan(target, only).map(|plan| plan.base.timeline);
    assert_eq!(
        plan(Target::Revision(4), None),
        Err(Outside::Ambiguous(vec![TIMELINE, later.timeline]))
    );
    assert_eq!(
        [plan(Target::Revision(4), Some(TIMELINE)), plan(Target::Newest, None)],
        [Ok(TIMELINE), Ok(later.timeline)]
    );

    // The old timeline goes only for a verified base before the window. Other files never go.
    world.archive.put("00000007/notes.txt", &mut &b"mine"[..], 4).expect("memory");
    assert_eq!(world.expired(10_000), []);
    world.store(&Object { kind: ObjectKind::Verified, ..later }, &[]);
    let mut expired = world.expired(10_000);
    assert_eq!(expired[0].kind, ObjectKind::Base);
    expired.sort_by_key(|it| objects.iter().position(|object| object == it));
    assert_eq!([world.expired(8_000), expired], [Vec::new(), objects]);
}

#[test]
fn a_runner_lists_the_segments_of_two_bases_only_and_sees_no_gap_before_them() {
    let mut world = World::new(0);
    let mut runner = world.start(1);
    for second in 1..=45 {
        world.write();
        world.record(&mut runner, 1_000 * second, 99);
        if second % 10 == 0 {
            world.take_base(1_000 * second + 1);
        }
    }
    let segments = |catalog: &Catalog| {
        catalog.objects().filter(|it| matches!(it.kind, ObjectKind::Segment { .. })).count()
    };
    let ends =
        |catalog: &Catalog| Vec::from_iter(catalog.spans().iter().map(|it| (it.from, it.to)));
    let (all, recent) = (world.catalog(), world.recent(None));
    assert_eq!((segments(&all), segments(&recent)), (45, 15));
    assert_eq!((ends(&recent), recent.newest()), (ends(&all), all.newest()));

    // Two bases and their verifications go first. Their 20 segments go in batches.
    let batches = [(); 4].map(|()| {
        let expired = recent.expired(&world.archive, 25_000, 8).expect("memory");
        expired.iter().for_each(|it| world.archive.delete(&it.to_string()).expect("memory"));
        assert_eq!(world.catalog().holes(), [""; 0]);
        expired.len()
    });
    assert_eq!(batches, [4 + 8, 8, 4, 0]);
}

#[test]
fn changed_contents_in_an_intact_envelope_never_cause_a_panic() {
    let (mut world, objects) = World::small(1);
    let mut refused = 0;
    for round in 0..600 {
        let (object, mut plain) = (objects[round % 3], Vec::new());
        let sealed = world.archive.0.lock().expect("a lock")[&object.to_string()].clone();
        let reader = object::ObjectReader::new(&world.keys, &object.to_string(), &sealed[..]);
        reader.and_then(|mut it| it.read_to_end(&mut plain)).expect("intact");
        let mut changed = plain.clone();
        let at = world.prng.below(changed.len().min(300) as u64) as usize;
        (&mut changed[at..]).write_all(&[world.prng.next_u64() as u8]).expect("room");
        world.store(&object, &changed);
        refused += usize::from(world.restore(Target::Newest).is_err());
        world.store(&object, &plain);
        let mut name = object.to_string().into_bytes();
        name[at % 60 % object.to_string().len()] = b"0-/.a+"[round % 6];
        let name = String::from_utf8(name).expect("text");
        assert!(Object::parse(&name, 0).is_none_or(|it| it.to_string() == name));
    }
    assert!((60..600).contains(&refused), "{refused}");
}

#[test]
fn a_timeline_goes_on_only_with_a_change_that_it_knows() {
    let (world, objects) = World::small(0);
    let known = world.replayer().head(&objects[0]).expect("a head");
    let mut segmenter = Segmenter::new(Head { digest: None, ..known }, 1, Tick(0));
    assert!(segmenter.resume(0, 99).is_err());
    segmenter.learn(&objects[0], known.digest);
    assert_eq!(segmenter.resume(0, 99), Ok(known.revision));
}

#[test]
fn bases_of_an_idle_cluster_are_chosen_and_expire_by_their_time() {
    let (world, objects) = World::small(0);
    [4_000, 5_000, 6_000].into_iter().for_each(|time_ms| world.take_base(time_ms));
    let plan = |time_ms| world.catalog().plan(Target::Time(time_ms), None).expect("a plan");
    assert_eq!(plan(5_500).base.mark.time_ms, 5_000);
    let expired = world.expired(5_500);
    let bases = expired.iter().filter(|it| it.kind == ObjectKind::Base);
    assert_eq!(bases.map(|it| it.mark.time_ms).max(), Some(4_000));

    // The download of this one has ended after later marks.
    world.store(&Object { mark: TimeMark { revision: 5, time_ms: 2_500 }, ..objects[0] }, &[]);
    assert_eq!(plan(2_600).revision, 8);
}
