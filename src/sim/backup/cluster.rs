//! The model of a cluster: histories of few keys, of which each restore begins a new one.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;

use crate::backup::{AccessState, Observation};
use crate::base::access::{AccessChange, Directory, User};
use crate::base::prng::Prng;
use crate::base::{LeaseId, Revision, Sub};
use crate::bolt::write::{BoltWriter, ShapeBuilder};
use crate::node::Contents;
use crate::shard::mvcc::hash::bucket_key;
use crate::wire::mvccpb::{Event, KeyValue, event::EventType};

/// The lease that keys may have, and one that none has.
pub(crate) const LEASES: [(i64, i64); 2] = [(1, 100), (2, 200)];

pub(crate) type ModelKeys = BTreeMap<Bytes, KeyValue>;

/// One revision.
#[derive(Debug, Default)]
pub(crate) struct ModelRevision {
    pub(crate) events: Vec<Event>,
    /// The keys after it.
    pub(crate) keys: ModelKeys,
    time_ms: u64,
}

/// The life of a cluster between two restores.
#[derive(Debug)]
pub(crate) struct ModelHistory {
    pub(crate) revisions: BTreeMap<i64, Arc<ModelRevision>>,
    pub(crate) compact: i64,
    began_ms: u64,
}

impl ModelHistory {
    pub(crate) fn newest(&self) -> i64 {
        *self.revisions.keys().next_back().expect("revision 1 is there")
    }
}

#[derive(Debug)]
pub(crate) struct BackedCluster {
    pub(crate) histories: Vec<ModelHistory>,
    /// Each state of users and roles, since its time.
    pub(super) access: Vec<(u64, AccessState)>,
}

impl Default for BackedCluster {
    fn default() -> BackedCluster {
        let history =
            ModelHistory { revisions: [(1, Arc::default())].into(), compact: 0, began_ms: 0 };
        let access = vec![(0, AccessState { is_enabled: false, revision: 1 })];
        BackedCluster { histories: vec![history], access }
    }
}

impl BackedCluster {
    pub(crate) fn history(&self) -> &ModelHistory {
        self.histories.last().expect("there is a first")
    }

    /// The place of its history, and the revision at a time.
    pub(super) fn state_at(&self, time_ms: u64) -> (usize, i64) {
        let place =
            self.histories.iter().rposition(|it| it.began_ms <= time_ms).expect("the first");
        let mut revisions = self.histories[place].revisions.iter();
        (
            place,
            revisions.rfind(|(_, it)| it.time_ms <= time_ms).map_or(1, |(revision, _)| *revision),
        )
    }

    pub(crate) fn write(&mut self, time_ms: u64, prng: &mut Prng) {
        let (newest, first) = (self.history().newest(), prng.below(12));
        let (mod_revision, mut keys) = (newest + 1, self.history().revisions[&newest].keys.clone());
        let events = (first..=first + prng.below(3)).map(|number| {
            let key = Bytes::from(format!("key{number}"));
            let (before, kv) =
                (keys.remove(&key), KeyValue { key, mod_revision, ..KeyValue::default() });
            if before.is_some() && prng.percent(30) {
                return Event { r#type: EventType::Delete.into(), kv: Some(kv), prev_kv: None };
            }
            let (create_revision, version) =
                before.map_or((mod_revision, 1), |it| (it.create_revision, it.version + 1));
            let (value, lease) = (prng.next_u64().to_string().into(), prng.below(2) as i64);
            let kv = KeyValue { create_revision, version, value, lease, ..kv };
            keys.insert(kv.key.clone(), kv.clone());
            Event { kv: Some(kv), ..Event::default() }
        });
        let revision = ModelRevision { events: events.collect(), keys, time_ms };
        self.histories
            .last_mut()
            .expect("there is a first")
            .revisions
            .insert(mod_revision, revision.into());
    }

    pub(super) fn compact(&mut self, prng: &mut Prng) {
        let history = self.histories.last_mut().expect("there is a first");
        history.compact = history.compact.max(history.newest() - 1 - prng.below(20) as i64);
    }

    /// Goes back a little, or to an empty store. With a bump the revision goes on far above.
    pub(super) fn restore(&mut self, time_ms: u64, prng: &mut Prng) {
        let ModelHistory { revisions, compact, .. } = self.history();
        let back = if prng.percent(15) {
            0
        } else {
            revisions.len().saturating_sub(prng.below(4) as usize)
        };
        let mut revisions: BTreeMap<_, _> =
            revisions.iter().take(back.max(1)).map(|(at, it)| (*at, Arc::clone(it))).collect();
        let (last, state) = revisions.last_key_value().expect("revision 1 is there");
        let (mut compact, keys) = (*compact.min(last), state.keys.clone());
        if prng.percent(40) {
            compact = self.histories.iter().map(ModelHistory::newest).max().unwrap_or(0) + 1_000;
            revisions.insert(compact, ModelRevision { events: Vec::new(), keys, time_ms }.into());
        }
        self.histories.push(ModelHistory { revisions, compact, began_ms: time_ms });
        (0..prng.below(6)).for_each(|_| self.write(time_ms, prng));
    }

    pub(super) fn change_access(&mut self, time_ms: u64, prng: &mut Prng) {
        let AccessState { is_enabled, revision } = self.observe().access;
        self.access.push(match prng.percent(50) && revision > 1 {
            true => (time_ms, AccessState { is_enabled: !is_enabled, revision }),
            false => (time_ms, AccessState { is_enabled, revision: revision + 1 }),
        });
    }

    pub(crate) fn observe(&self) -> Observation {
        let (_, access) = *self.access.last().expect("there is a first");
        Observation { revision: self.history().newest(), access, leases: LEASES.into() }
    }

    /// A snapshot with the live keys, and with all changes of the last revision.
    pub(crate) fn snapshot(&self) -> Vec<u8> {
        let history = self.history();
        let (newest, mut records) = (history.newest(), BTreeMap::new());
        let live = history.revisions[&newest].keys.values().map(|kv| kv.mod_revision);
        for revision in live.chain([newest]) {
            for (event, sub) in history.revisions[&revision].events.iter().zip(0..) {
                let (kv, is_gone) =
                    (event.kv.clone().expect("a key"), event.r#type() == EventType::Delete);
                if revision == newest || history.revisions[&newest].keys.get(&kv.key) == Some(&kv) {
                    let (key, len) = bucket_key((Revision(revision), Sub(sub)), is_gone);
                    let kv =
                        if is_gone { KeyValue { key: kv.key, ..KeyValue::default() } } else { kv };
                    records.insert(
                        Bytes::copy_from_slice(&key[..len]),
                        Bytes::from(kv.encode_to_vec()),
                    );
                }
            }
        }
        let AccessState { is_enabled: enabled, revision } = self.observe().access;
        let root = AccessChange::User(
            "root".to_owned(),
            (revision > 1).then(|| User { password: None, roles: ["root".to_owned()].into() }),
        );
        let directory = Directory::of(&[root, AccessChange::State { enabled, revision }]);
        let leases = LEASES.map(|(id, ttl_s)| (LeaseId(id), ttl_s)).into();
        let mut buckets =
            Contents::of_backup(Default::default(), directory, leases, Revision(history.compact))
                .buckets();
        buckets
            .iter_mut()
            .filter(|it| it.name == "key")
            .for_each(|it| it.entries = records.clone().into_iter().collect());

        let (mut shape, mut file) = (ShapeBuilder::new(), Vec::new());
        for bucket in &buckets {
            shape.bucket(bucket.name.as_bytes());
            bucket.entries.iter().for_each(|(key, value)| shape.entry(key.len(), value.len()));
        }
        let mut writer = BoltWriter::new(shape.finish(), &mut file);
        for bucket in &buckets {
            writer.bucket(bucket.name.as_bytes(), &mut file);
            bucket.entries.iter().for_each(|(key, value)| writer.entry(key, value, &mut file));
        }
        assert!(writer.finish(&mut file), "the snapshot has another shape");
        // The place of the checksum, which the shell compares.
        file.extend([0; 32]);
        file
    }
}
