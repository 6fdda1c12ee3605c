//! A member's store, written as an etcd would keep it, and made a store again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use prost::Message;

use super::*;
use crate::base::LeaseId;
use crate::base::prng::Prng;
use crate::bolt::read::tests::{Memory as File, file_of};
use crate::offline::reshard::tests::{brief, done, plan, put, told, value, watched};
use crate::shard::mvcc::hash::bucket_key;
use crate::sim::disk::SimLogDisk;
use crate::sim::machine::MachinePlan;
use crate::sim::page_disk::SimPageDisk;
use crate::sim::rig::Rig;
use crate::wire::call::Request;
use crate::wire::etcdserverpb as pb;
use crate::wire::etcdserverpb::request_op::Request as Ask;
use crate::wire::mvccpb::{Event, KeyValue, event::EventType};

type Entries = Vec<(Vec<u8>, Vec<u8>)>;

/// The file of an etcd, bucket by bucket.
#[derive(Clone, Debug, Default)]
pub(crate) struct Etcd {
    alarm: Entries,
    auth: Entries,
    key: Entries,
    lease: Entries,
    meta: Entries,
}

impl Etcd {
    pub(crate) fn file(&self) -> File {
        let Etcd { alarm, auth, key, lease, meta } = self.clone();
        file_of(&[("alarm", alarm), ("auth", auth), ("key", key), ("lease", lease), ("meta", meta)])
    }

    /// With a compaction that is scheduled, and has not removed anything yet.
    pub(crate) fn compacted(mut self, revision: i64) -> Etcd {
        let (key, len) = bucket_key((Revision(revision), Sub(0)), false);
        self.meta.push((b"scheduledCompactRev".to_vec(), key[..len].to_vec()));
        self
    }

    /// One version of a key.
    pub(crate) fn push(&mut self, at: (i64, u32), is_gone: bool, kv: &KeyValue) {
        let (key, len) = bucket_key((Revision(at.0), Sub(at.1)), is_gone);
        self.key.push((key[..len].to_vec(), kv.encode_to_vec()));
    }
}

/// A store in which keys were put, deleted and put on leases; and all that happened to them.
fn lived(seed: u64, turns: u64) -> (Rig, Vec<Event>) {
    let mut prng = Prng::new(seed);
    let mut rig = Rig::new(plan(2));
    for id in 1..=20 {
        done(rig.ask(0, Request::LeaseGrant(pb::LeaseGrantRequest { ttl: 600 + id, id })));
    }
    for turn in 0..turns {
        let mut seen = BTreeSet::new();
        let mut ops = Vec::new();
        for _ in 0..1 + prng.below(4) {
            let lease = if prng.percent(20) { 1 + prng.below(20) as i64 } else { 0 };
            // One is revoked on the way.
            let lease = if lease == 3 && turn > turns / 2 { 4 } else { lease };
            let key = format!("key/{:05}", prng.below(turns / 2));
            if seen.insert(key.clone()) {
                ops.push(pb::RequestOp {
                    request: Some(Ask::RequestPut(put(key, value(&mut prng), lease))),
                });
            }
        }
        done(rig.ask(0, Request::Txn(pb::TxnRequest { success: ops, ..Default::default() })));
        if prng.percent(10) {
            let from = prng.below(turns / 2);
            let (key, range_end) = (format!("key/{from:05}"), format!("key/{:05}", from + 4));
            let (key, range_end) = (Bytes::from(key), Bytes::from(range_end));
            let delete = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
            done(rig.ask(1, Request::DeleteRange(delete)));
        }
        if turn == turns / 2 {
            done(rig.ask(0, Request::LeaseRevoke(LeaseId(3))));
        }
    }
    let raise = pb::AlarmRequest { action: 1, member_id: 7, alarm: 1 };
    done(rig.ask(0, Request::Alarm(raise)));
    let events = watched(&mut rig, 1);
    (rig, events)
}

/// What an etcd keeps of it after a compaction.
fn kept(events: &[Event], compact: i64) -> Etcd {
    let mut etcd = Etcd::default();
    let all = events.iter().map(|event| (event, event.kv.as_ref().expect("a key")));
    let mut newest = BTreeMap::new();
    for (_, kv) in all.clone().filter(|(_, kv)| kv.mod_revision <= compact) {
        newest.insert(kv.key.clone(), kv.mod_revision);
    }
    let mut last = (0, 0);
    for (event, kv) in all {
        last = if kv.mod_revision == last.0 { (last.0, last.1 + 1) } else { (kv.mod_revision, 0) };
        let is_gone = event.r#type() == EventType::Delete;
        let is_newest = newest.get(&kv.key) == Some(&kv.mod_revision);
        let is_base = is_newest && (!is_gone || kv.mod_revision == compact);
        if kv.mod_revision > compact || is_base {
            let gone = KeyValue { key: kv.key.clone(), ..KeyValue::default() };
            etcd.push(last, is_gone, if is_gone { &gone } else { kv });
        }
    }
    for id in (1..=20_i64).filter(|id| *id != 3) {
        // Its ID, its TTL.
        let ttl = (600 + id) as u64;
        let lease = [8, id as u8, 16, (ttl & 127) as u8 | 128, (ttl >> 7) as u8];
        etcd.lease.push((id.to_be_bytes().to_vec(), lease.to_vec()));
    }
    etcd.alarm.push((pb::AlarmMember { member_id: 7, alarm: 1 }.encode_to_vec(), Vec::new()));
    let (at, len) = bucket_key((Revision(compact), Sub(0)), false);
    etcd.meta.push((b"scheduledCompactRev".to_vec(), at[..len].to_vec()));
    etcd
}

fn imported(
    plan: &MachinePlan,
    file: &File,
    memtable_bytes: u64,
    bump: Option<u64>,
) -> Result<(SimPageDisk, Imported), ImportError> {
    let file = EtcdFile::open(file, file.bytes.len() as u64)?;
    let memory = Memory { cache_bytes: 16 << 20, memtable_bytes };
    let mut pages = SimPageDisk::new(plan.shards);
    let work = finished(Import::new(file, &plan.whose(false), memory, bump)?, &mut pages)?;
    Ok((pages, work.imported()))
}

pub(crate) fn finished<W: OfflineWork>(
    mut work: W,
    pages: &mut SimPageDisk,
) -> Result<W, W::Failed> {
    let (mut inputs, mut out) = (VecDeque::new(), Vec::new());
    while !work.is_done() {
        let more = work.step(&mut inputs, &mut out)?;
        out.drain(..).for_each(|ReshardOp { shard, op, .. }| pages.begin(shard, op));
        let pending = pages.pending();
        assert!(more || work.is_done() || !pending.is_empty(), "it waits for nothing");
        for (shard, token) in pending {
            inputs.push_back((Side::New, pages.finish(shard, token)));
        }
    }
    Ok(work)
}

#[test]
fn clients_are_told_the_same() {
    let (rig, events) = lived(3, 300);
    assert!(events.len() > 500, "{} events", events.len());
    let mut rig = Rig::open(plan(2), rig.disk, rig.pages, true);
    let newest = rig.machine.shared.ring.visible().revision;
    for (compact, shards) in [(newest.0 / 3, 1), (newest.0 / 3 + 1, 4), (newest.0 - 1, 3)] {
        done(
            rig.ask(
                0,
                Request::Compact(pb::CompactionRequest { revision: compact, physical: true }),
            ),
        );
        // A restart forgets the hashes from before the compaction: the import never knew them.
        rig = Rig::open(plan(2), rig.disk, rig.pages, true);
        let (before, seen) = (told(&mut rig), watched(&mut rig, compact));
        let file = kept(&events, compact).file();
        // Layers of a twentieth of it, and one of all.
        for memtable_bytes in [300_000, 1 << 30] {
            let plan = plan(shards);
            let (pages, imported) =
                imported(&plan, &file, memtable_bytes, None).expect("a whole file");
            let expect = (newest, Revision(compact), 19);
            assert_eq!((imported.revision, imported.compact, imported.leases), expect);
            let mut new = Rig::open(plan, SimLogDisk::default(), pages, false);
            for (now, was) in told(&mut new).iter().zip(&before) {
                assert_eq!(now, was, "compacted at {compact}");
            }
            let now = watched(&mut new, compact);
            assert_eq!(now.len(), seen.len());
            for (now, was) in now.iter().zip(&seen) {
                assert!(now == was, "{} and {}", brief(now), brief(was));
            }
            let lift = pb::AlarmRequest { action: 2, member_id: 7, alarm: 1 };
            done(new.ask(0, Request::Alarm(lift)));
            done(new.ask(0, Request::Put(put("key/new".to_owned(), vec![1; 10], 5))));
            assert_eq!(new.machine.shared.ring.visible().revision, newest.next());
        }
    }
}

fn version(key: &str, create_revision: i64, mod_revision: i64, version: i64) -> KeyValue {
    let (key, value) = (Bytes::copy_from_slice(key.as_bytes()), Bytes::from_static(b"1"));
    KeyValue { key, create_revision, mod_revision, version, value, lease: 0 }
}

#[test]
fn a_bump_leaves_room_for_revisions_that_clients_saw() {
    let mut etcd = Etcd::default();
    etcd.push((2, 0), false, &version("a", 2, 2, 1));
    // What etcdutl leaves where it has done the same.
    etcd.push((70, 0), false, &KeyValue::default());
    let (pages, imported) = imported(&plan(1), &etcd.file(), 1 << 30, Some(1_000)).expect("a file");
    let (revision, compact) = (Revision(1_070), Revision(1_070));
    assert_eq!(imported, Imported { revision, compact, keys: 1, versions: 1, leases: 0 });
    let mut rig = Rig::open(plan(1), SimLogDisk::default(), pages, false);
    assert_eq!(rig.machine.shared.ring.visible().compact, compact);
    done(rig.ask(0, Request::Put(put("a".to_owned(), vec![2], 0))));
    assert_eq!(rig.machine.shared.ring.visible().revision, revision.next());
    let wrong = tests::imported(&plan(1), &etcd.file(), 1 << 30, Some(u64::MAX));
    assert_eq!(wrong.map(|found| found.1), Err(ImportError::Revision));
}

#[test]
fn an_empty_store_is_one() {
    let (pages, found) =
        imported(&plan(2), &Etcd::default().file(), 1 << 30, None).expect("a file");
    assert_eq!((found.revision, found.compact), (Revision::EMPTY, Revision(-1)));
    let mut rig = Rig::open(plan(2), SimLogDisk::default(), pages, false);
    done(rig.ask(0, Request::Put(put("a".to_owned(), vec![2], 0))));
    assert_eq!(rig.machine.shared.ring.visible().revision, Revision(2));
}

/// A leader with another state may have written it, and its cluster's snapshots must restore.
#[test]
fn a_version_that_does_not_follow_the_one_before_is_imported() {
    for odd in [version("a", 2, 3, 3), version("a", 3, 3, 1)] {
        let mut etcd = Etcd::default();
        etcd.push((2, 0), false, &version("a", 2, 2, 1));
        etcd.push((3, 0), false, &odd);
        let (_, imported) = imported(&plan(1), &etcd.file(), 1 << 30, None).expect("a store");
        assert_eq!(imported.versions, 2);
    }
}

#[test]
fn what_no_etcd_writes_is_refused() {
    let good = || {
        let mut etcd = Etcd::default();
        etcd.push((2, 0), false, &version("a", 2, 2, 1));
        etcd
    };
    let refused = |etcd: &Etcd, layer: u64| match imported(&plan(1), &etcd.file(), layer, None) {
        Ok((_, imported)) => panic!("{imported:?}"),
        Err(unfit) => unfit.to_string(),
    };
    let versions = [
        (version("a", 2, 4, 2), "no change makes"),
        (version("a", 4, 3, 2), "no change makes"),
        (version("a", 2, 3, 0), "no change makes"),
        (version("", 3, 3, 1), "no change makes"),
    ];
    for (wrong, why) in versions {
        let mut etcd = good();
        etcd.push((3, 0), false, &wrong);
        let said = refused(&etcd, 1 << 30);
        assert!(said.contains(why), "{said}");
    }
    let mut etcd = good();
    let value = Bytes::from(vec![1; 64 << 20]);
    etcd.push((3, 0), false, &KeyValue { value, ..version("large", 3, 3, 1) });
    let said = refused(&etcd, 1 << 30);
    assert!(said.starts_with("the key \"large\" and its value have 67108869 B"), "{said}");
    type Spoil = fn(&mut Etcd);
    let others: [(Spoil, &str); 6] = [
        (|etcd| etcd.key.push((b"key".to_vec(), vec![])), "a revision that is none"),
        (|etcd| etcd.key[0].1.push(0x3a), "what is no version"),
        (|etcd| etcd.key[0].1.extend([0x38, 1]), "no change makes"),
        (|etcd| etcd.lease.push((vec![0; 8], vec![16, 9])), "a lease under another's ID"),
        (|etcd| etcd.alarm.push((vec![8, 7], vec![])), "an alarm of no kind"),
        (|etcd| etcd.meta.push((b"finishedCompactRev".to_vec(), vec![1])), "a revision that is"),
    ];
    for (spoil, why) in others {
        let mut etcd = good();
        spoil(&mut etcd);
        let said = refused(&etcd, 1 << 30);
        assert!(said.contains(why), "{said}");
    }
}
