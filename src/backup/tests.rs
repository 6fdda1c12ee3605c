//! Damage, long listings and odd histories, on an archive in memory. The simulator has the rest.

use std::io::Write;
use std::sync::atomic::AtomicU64;

use super::jobs::{ArchiveJob, ArchiveWorker, AuditOrder, ChainState, JobReport, MergePolicy};
use super::name::{HOUR_MS, ObjectKind};
use super::segmenter::{Head, Segmenter};
use super::*;
use crate::base::Tick;
use crate::base::prng::Prng;
use crate::sim::backup::bucket::ModelBucket;
use crate::sim::backup::checks::restore;
use crate::sim::backup::cluster::{BackedCluster, ModelKeys};

const KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
const TIMELINE: Timeline = Timeline(7);
const START_MS: u64 = 500_000 * HOUR_MS;

/// A cluster and its archive.
struct World {
    prng: Prng,
    now_ms: u64,
    cluster: BackedCluster,
    bucket: ModelBucket,
    keys: Keys,
}

impl World {
    /// With a base at revision 2.
    fn new(seed: u64) -> World {
        let mut keys = Keys::parse(KEY).expect("a key");
        keys.is_plain = seed % 2 == 1;
        let (cluster, bucket) = (BackedCluster::default(), ModelBucket::new(0));
        let mut world = World { prng: Prng::new(seed), now_ms: START_MS, cluster, bucket, keys };
        world.write(1);
        world.take_base(TIMELINE);
        world
    }

    /// And with three segments of three revisions each.
    fn small(seed: u64) -> (World, Segmenter) {
        let mut world = World::new(seed);
        let mut runner = world.start(1);
        (0..3).for_each(|_| world.record(&mut [&mut runner], 3, 1_000));
        (world, runner)
    }

    fn write(&mut self, revisions: u64) {
        (0..revisions).for_each(|_| self.cluster.write(self.now_ms, &mut self.prng));
    }

    fn state(&self, revision: i64) -> Result<(i64, ModelKeys), String> {
        Ok((revision, self.cluster.history().revisions[&revision].keys.clone()))
    }

    fn reader(&self) -> ArchiveReader<'_> {
        ArchiveReader {
            archive: &self.bucket,
            keys: &self.keys,
            scratch: &self.bucket,
            progress: &|_| (),
        }
    }

    fn work<R>(&self, work: impl FnOnce(&ArchiveWorker<'_>) -> R) -> R {
        let file = self.cluster.snapshot();
        let snapshot = &|_| Ok((Box::new(file.clone()) as Box<dyn ScratchFile>, file.len() as u64));
        let (salt, clock) = (&|| Ok([self.now_ms as u8; 32]), &|| self.now_ms);
        work(&ArchiveWorker { reader: self.reader(), writer: 1, snapshot, salt, clock })
    }

    fn run(&self, job: ArchiveJob) -> JobReport {
        self.work(|worker| worker.run(job)).expect("no fault")
    }

    fn store(&self, object: &Object, plain: &[u8]) {
        let sealed = self.work(|worker| worker.seal(object, plain)).expect("a key");
        self.bucket.objects().insert(object.to_string(), sealed);
    }

    fn take_base(&self, timeline: Timeline) {
        let (digest, recent, refill_from, mark) = Default::default();
        let head = Head {
            timeline,
            cluster: 0,
            revision: 0,
            digest,
            recent,
            refill_from,
            changed_bytes: 0,
            mark,
        };
        let JobReport::Taken(base) = self.run(ArchiveJob::TakeBase(head)) else { panic!("a base") };
        self.run(ArchiveJob::StoreBase(base.clone()));
        self.run(ArchiveJob::Verify(base.object));
    }

    /// A runner that starts on the archive. Its watch has repeated the last revisions.
    fn try_start(&self, writer: u32) -> Result<Segmenter, String> {
        let JobReport::Located(ends) = self.run(ArchiveJob::Locate(None, MergePolicy::Never))
        else {
            panic!("ends")
        };
        let (mut segmenter, history) =
            (Segmenter::new(ends.heads[0], writer, Tick(0)), self.cluster.history());
        let start = segmenter.resume(0, history.newest(), 0)?;
        for (_, revision) in history.revisions.range(start.max(2)..=ends.heads[0].revision) {
            segmenter.add(&revision.events, [].into())?;
        }
        Ok(segmenter)
    }

    fn start(&self, writer: u32) -> Segmenter {
        self.try_start(writer).expect("the same history")
    }

    /// Lets time pass with so many writes, and has each runner store a segment.
    fn record(&mut self, runners: &mut [&mut Segmenter], writes: u64, ms: u64) {
        self.write(writes);
        self.now_ms += ms;
        for runner in runners {
            let history = self.cluster.history();
            runner.mark(TimeMark { revision: history.newest(), time_ms: self.now_ms }, Tick(0));
            for (_, revision) in history.revisions.range(runner.head().revision + 1..) {
                runner.add(&revision.events, [].into()).expect("the same history");
            }
            let (segment, plain) = runner.close(Tick(0), true, None).expect("a new mark");
            self.store(&segment, &plain);
        }
    }

    fn plan(&self, target: Target) -> Result<(Catalog, Plan), Outside> {
        let mut catalog = Catalog::recent(&self.bucket, self.now_ms)?;
        self.reader().plan(&mut catalog, target, None).map(|plan| (catalog, plan))
    }

    fn restore(&self, target: Target) -> Result<(i64, ModelKeys), String> {
        let (mut catalog, plan) = self.plan(target).map_err(|why| why.to_string())?;
        Ok((plan.revision, restore(&self.reader(), &mut catalog, &plan)?.0))
    }

    fn names(&self, ending: &str) -> Vec<String> {
        self.bucket.objects().keys().filter(|name| name.ends_with(ending)).cloned().collect()
    }

    fn spoil(&self, name: &str) {
        *self.bucket.objects().get_mut(name).and_then(|it| it.last_mut()).expect("an object") ^= 1;
    }

    fn merge(&mut self) {
        self.now_ms += 2 * HOUR_MS;
        while matches!(self.run(ArchiveJob::Merge), JobReport::Merged(done) if done.segments > 0) {}
    }
}

#[test]
fn a_changed_cut_swapped_or_missing_object_is_an_error_with_a_name() {
    for seed in 0..2 {
        let (mut world, _) = World::small(seed);
        let (base, segments) = (world.names(".base").remove(0), world.names(".segment"));
        let (first, second, intact) = (&segments[0], &segments[1], world.bucket.objects().clone());
        let mut spoiled =
            vec![(second, intact[first].clone()), (second, [&intact[second][..], &[0]].concat())];
        for name in [&base, second] {
            for at in 0..intact[name].len() {
                let mut flipped = intact[name].clone();
                flipped[at] ^= 1 << (at % 8);
                spoiled.extend([(name, flipped), (name, intact[name][..at].to_vec())]);
            }
        }
        for (name, bytes) in spoiled {
            world.bucket.objects().insert(name.clone(), bytes);
            assert!(world.restore(Target::Newest).expect_err(name).starts_with(name));
            world.bucket.objects().clone_from(&intact);
        }
        world.bucket.objects().remove(second);
        for target in [Target::Newest, Target::Revision(7)] {
            assert!(world.restore(target).expect_err("a hole").contains(first), "{target:?}");
        }
        let catalog = Catalog::whole(&world.bucket, world.now_ms).expect("no fault");
        assert_eq!((catalog.holes().len(), catalog.spans()[0].to.revision), (1, 5));
        world.keys = Keys::parse(&KEY.replace('1', "2")).expect("a key");
        assert!(world.restore(Target::Revision(3)).expect_err("another key").starts_with(&base));
    }
}

#[test]
fn a_restore_takes_any_intact_copy_and_any_earlier_base() {
    for is_merged in [false, true] {
        let (mut world, mut one) = World::small(0);
        let mut other = world.start(2);
        world.take_base(TIMELINE);
        (0..4).for_each(|_| world.record(&mut [&mut one, &mut other], 1, 1_000));
        // The two runners' copies are damaged in turn.
        let segments = world.names(".segment");
        [3, 6, 7, 10].into_iter().for_each(|at| world.spoil(&segments[at]));
        world.spoil(&world.names(".base")[1]);
        if is_merged {
            world.merge();
        }
        assert_eq!(world.restore(Target::Newest), world.state(15));
        let catalog = Catalog::whole(&world.bucket, world.now_ms).expect("no fault");
        assert_eq!(world.reader().check_objects(&catalog).map(|found| found.len()), Ok(5));
    }
}

#[test]
fn an_audit_reads_the_segments_that_it_has_not_read() {
    let (world, _) = World::small(0);
    world.spoil(&world.names(".segment")[1]);
    let is_broken = |read| {
        let (base, others) = Default::default();
        let order = AuditOrder { timeline: TIMELINE, stored: 11, read, base, others };
        let report = world.run(ArchiveJob::Audit(order));
        matches!(report, JobReport::Audited(_, it) if matches!(it.chain, ChainState::Broken(..)))
    };
    assert_eq!([0, 7, 8].map(is_broken), [true, true, false]);
}

#[test]
fn a_clock_that_was_behind_gives_no_state_to_the_time_before_the_archive() {
    let (mut world, mut runner) = World::small(0);
    world.now_ms -= 2 * HOUR_MS;
    world.record(&mut [&mut runner], 1, 1_000);
    world.record(&mut [&mut runner], 0, 2 * HOUR_MS + 1_000);
    assert!(matches!(world.plan(Target::Time(START_MS - HOUR_MS)), Err(Outside::Beyond(Some(_)))));
}

#[test]
fn segments_of_two_histories_are_not_mixed() {
    let (mut world, mut one) = World::small(0);
    let mut other = world.start(2);
    world.record(&mut [&mut one], 1, 1_000);
    world.cluster.histories[0].revisions.pop_last();
    world.record(&mut [&mut other], 1, 1_000);
    world.record(&mut [&mut other], 1, 1_000);
    assert!(
        world
            .restore(Target::Newest)
            .expect_err("two histories")
            .contains("changes at revision 12")
    );
}

#[test]
fn a_history_with_the_same_last_change_is_told_apart() {
    let (mut world, _) = World::small(0);
    let earlier =
        world.cluster.histories[0].revisions.get_mut(&9).and_then(std::sync::Arc::get_mut);
    earlier.expect("a revision").events[0].kv.as_mut().expect("a key").key = "other".into();
    assert!(world.try_start(2).is_err_and(|why| why.contains("other changes")));
}

#[test]
fn a_runner_fills_in_what_its_predecessor_has_not_stored() {
    let (mut world, mut runner) = World::small(0);
    world.record(&mut [&mut runner], 2, 1_000);
    let overtaken = world.names(".segment").remove(3);
    world.bucket.objects().remove(&overtaken);
    world.write(1);
    runner.add(&world.cluster.history().revisions[&14].events, [].into()).expect("the next");
    runner.close(Tick(0), true, Some(12)).inspect(|(segment, plain)| world.store(segment, plain));
    assert_eq!(world.restore(Target::Newest), world.state(11));
    let mut next = world.start(2);
    world.record(&mut [&mut next], 1, 1_000);
    assert_eq!(world.restore(Target::Newest), world.state(15));
}

#[test]
fn a_time_is_refused_only_in_a_long_stretch_of_unknown_revisions() {
    let (mut world, mut runner) = World::small(0);
    for (writes, ms) in [(2, 15_000), (0, 60_000), (2, 16_000)] {
        world.record(&mut [&mut runner], writes, ms);
    }
    let found = |ms| world.plan(Target::Time(START_MS + ms)).map(|(_, plan)| plan.revision);
    assert_eq!([2_999, 17_000, 70_000, 100_000].map(found), [8, 11, 13, 15].map(Ok));
    let warnings = |ms| world.plan(Target::Time(START_MS + ms)).map(|(_, it)| it.warnings.len());
    assert_eq!([17_000, 70_000].map(warnings), [Ok(0), Ok(1)]);
    let refusals = [79_000, 110_000].map(|ms| found(ms).expect_err("no state").to_string());
    assert!(refusals[0].contains("--revision=13 ") && refusals[0].contains("--revision=15 "));
    assert!(refusals[1].contains("the nearest one is --timeline=00000007 --revision=15"));
}

#[test]
fn the_newest_timeline_is_the_last_that_began_and_a_likelier_one_is_named() {
    let (mut world, mut runner) = World::small(0);
    world.record(&mut [&mut runner], 1, 720 * HOUR_MS);
    (world.now_ms, world.cluster) = (START_MS + 5_000, BackedCluster::default());
    world.write(3);
    world.take_base(Timeline(8));
    let (_, plan) = world.plan(Target::Newest).expect("a plan");
    assert!(
        plan.timeline == Timeline(8) && plan.warnings[0].contains("--timeline=00000007"),
        "{plan:?}"
    );
    let both = Outside::Ambiguous(vec![Timeline(8), TIMELINE]);
    assert_eq!(world.plan(Target::Revision(4)).err(), Some(both));
}

/// An archive that counts the names that it lists, and runs a merge after so many requests.
struct Watched<'w>(&'w World, AtomicU64, AtomicU64);

impl Archive for Watched<'_> {
    fn put(&self, _: &str, _: &mut dyn Read, _: u64) -> Result<(), ArchiveError> {
        unreachable!("it is only read")
    }

    fn get(&self, name: &str, span: Range<u64>) -> Result<Vec<u8>, ArchiveError> {
        if self.2.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.0.run(ArchiveJob::Merge);
        }
        self.0.bucket.get(name, span)
    }

    fn list(&self, after: &str, found: &mut NameVisit<'_>) -> Result<(), ArchiveError> {
        self.0.bucket.list(after, &mut |name, bytes| {
            self.1.fetch_add(1, Ordering::Relaxed);
            found(name, bytes)
        })
    }

    fn delete(&self, _: &str) -> Result<(), ArchiveError> {
        unreachable!("it is only read")
    }

    fn width(&self) -> usize {
        1
    }
}

#[test]
fn a_long_archive_is_listed_only_where_it_is_needed_and_merges_into_few_objects() {
    let mut world = World::new(0);
    let mut runner = world.start(1);
    for hour in 1..=48 {
        (0..10).for_each(|_| world.record(&mut [&mut runner], 1, 1_000));
        if hour % 6 == 0 {
            world.take_base(TIMELINE);
        }
        world.now_ms += HOUR_MS - 10_000;
    }
    let watched = Watched(&world, AtomicU64::new(0), AtomicU64::new(0));
    let mut catalog = Catalog::recent(&watched, world.now_ms).expect("no fault");
    assert!(watched.1.into_inner() < 100 && catalog.unlisted_before_ms().is_some());
    let ends =
        |catalog: &Catalog| Vec::from_iter(catalog.spans().iter().map(|it| (it.from, it.to)));
    let recent = ends(&catalog);
    while catalog.list_older(&world.bucket).expect("no fault") {}
    assert_eq!((ends(&catalog), catalog.holes(), catalog.size().0), (recent, Vec::new(), 480 + 18));

    let moment = Target::Time(START_MS + 20 * HOUR_MS + 4_500);
    assert_eq!(world.restore(moment), world.state(206));
    world.merge();
    assert_eq!((world.names(".segment").len(), world.names(".merged").len()), (0, 48));
    assert_eq!(world.restore(moment), world.state(206));
}

#[test]
fn a_restore_survives_a_merge_at_any_request() {
    for requests in 1..9 {
        let (mut world, _) = World::small(0);
        world.now_ms += 2 * HOUR_MS;
        let (mut catalog, plan) = world.plan(Target::Newest).expect("a plan");
        let watched = Watched(&world, AtomicU64::new(0), AtomicU64::new(requests));
        let restored =
            restore(&ArchiveReader { archive: &watched, ..world.reader() }, &mut catalog, &plan);
        assert_eq!(restored.map(|it| (11, it.0)), world.state(11), "{requests}");
        assert!(requests > 6 || world.names(".segment").is_empty());
    }
}

#[test]
fn of_two_runners_merged_copies_one_intact_copy_stays() {
    for is_first_damaged in [false, true] {
        let (mut world, _) = World::small(0);
        let unmerged = world.bucket.objects().clone();
        world.merge();
        let first = std::mem::replace(&mut *world.bucket.objects(), unmerged);
        let merge = |worker: &ArchiveWorker<'_>| {
            ArchiveWorker { writer: 2, ..*worker }.run(ArchiveJob::Merge).map(drop)
        };
        world.work(merge).expect("no fault");
        world.bucket.objects().extend(first);
        if is_first_damaged {
            world.spoil(&world.names(".merged")[0]);
        }
        world.merge();
        assert_eq!(world.names(".merged").len(), 1 + usize::from(is_first_damaged));
        assert_eq!(world.restore(Target::Newest), world.state(11));
    }
}

#[test]
fn retention_needs_the_time_to_have_passed_on_two_clocks() {
    let (mut world, mut runner) = World::small(0);
    world.take_base(TIMELINE);
    world.bucket.objects().insert("00000007/notes.txt".to_owned(), Vec::new());
    (0..5).for_each(|_| world.record(&mut [&mut runner], 1, 1_000));
    world.now_ms += 720 * HOUR_MS;
    let deleted = |keep_ms, unseen_ms| match world.run(ArchiveJob::Expire { keep_ms, unseen_ms }) {
        JobReport::Expired(objects) => objects,
        other => panic!("{other:?}"),
    };
    // The first base, its label, and the segments that end before the second base.
    assert_eq!([deleted(6_000, 0), deleted(6_000, 1_000), deleted(1, 0)], [0, 4, 0]);
    assert_eq!((world.restore(Target::Newest), world.names(".txt").len()), (world.state(16), 1));
}

#[test]
fn changed_contents_in_an_intact_envelope_never_cause_a_panic() {
    let mut refused = 0;
    for is_merged in [false, true] {
        let (mut world, _) = World::small(1);
        if is_merged {
            world.merge();
        }
        let mut objects = world.bucket.objects().clone();
        objects.retain(|name, _| {
            Object::parse(name, 0).is_some_and(|it| it.kind != ObjectKind::Verified)
        });
        for (round, (name, sealed)) in objects.iter().cycle().take(400).enumerate() {
            let object = Object::parse(name, 0).expect("ours");
            let is_index = matches!(object.kind, ObjectKind::Merged { .. });
            let index_end = 4 + u32::from_le_bytes(*sealed.first_chunk().expect("bytes")) as usize;
            let (envelope, rest) =
                if is_index { sealed[4..].split_at(index_end - 4) } else { (&sealed[..], &[][..]) };
            let mut changed =
                world.reader().plain(&object, envelope, 1 << 20).expect("intact").to_vec();
            let at = world.prng.below(changed.len().min(300) as u64) as usize;
            (&mut changed[at..]).write_all(&[world.prng.next_u64() as u8]).expect("room");
            let envelope = world.work(|worker| worker.seal(&object, &changed)).expect("a key");
            let len = (envelope.len() as u32).to_le_bytes();
            world.bucket.objects().insert(
                name.clone(),
                [&len[..4 * usize::from(is_index)], &envelope, rest].concat(),
            );
            refused += usize::from(world.restore(Target::Newest).is_err());
            world.bucket.objects().insert(name.clone(), sealed.clone());
            let mut odd = name.clone().into_bytes();
            odd[at % name.len()] = b"0-/.a+"[round % 6];
            let odd = String::from_utf8(odd).expect("text");
            assert!(Object::parse(&odd, 0).is_none_or(|it| it.to_string() == odd));
        }
    }
    assert!((80..800).contains(&refused), "{refused}");
}

#[test]
fn an_audit_outranks_the_label_of_a_timeline_that_was_just_left() {
    let mut world = World::new(1);
    // The first of these runners has a clock that is a month ahead.
    for (timeline, later_ms) in [(1, 720 * HOUR_MS), (2, 1_000), (3, 2_000)] {
        world.now_ms = START_MS + later_ms;
        world.take_base(Timeline(timeline));
    }
    let newest = || world.plan(Target::Newest).expect("a plan").1.timeline;
    assert_eq!(newest(), Timeline(3));
    let (timeline, others) = (Timeline(2), [].into());
    world.run(ArchiveJob::Audit(AuditOrder { timeline, stored: 2, read: 0, base: None, others }));
    assert_eq!(newest(), timeline);
}
