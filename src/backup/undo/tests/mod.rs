//! Plans for made-up objects in a cluster in memory. Kubernetes' own objects and controllers are
//! in tests/go/undelete_kube_test.go.

mod hazards;
mod names;
mod overwrite;
mod plan;
mod writing;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use serde_json::{Value, json};

use super::*;
use crate::base::Sub;
use crate::base::record::Record;
use crate::offline::import::record_of_event;
use crate::sim::backup::bucket::ModelBucket;
use crate::wire::mvccpb::{Event, KeyValue, event::EventType};

pub(super) const SHOP: &str = "namespaces/shop";
pub(super) const WIDGETS: &str =
    "apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";
const CONTROLLERS_LEASE: &str = "leases/kube-system/kube-controller-manager";

/// The value of an object. `more` is merged into it.
pub(super) fn object(uid: &str, more: Value) -> Vec<u8> {
    let mut object = if more.is_null() { json!({}) } else { more };
    object["metadata"]["uid"] = uid.into();
    object.to_string().into()
}

pub(super) fn plain(uid: &str) -> Vec<u8> {
    object(uid, Value::Null)
}

/// The owner's name is also its UID.
pub(super) fn owned(uid: &str, kind: &str, owner: &str) -> Vec<u8> {
    let api_version = match kind {
        "Widget" => "example.com/v1",
        "CronJob" | "Job" => "batch/v1",
        "ConfigMap" | "Pod" => "v1",
        _ => "apps/v1",
    };
    let owner = json!({
        "apiVersion": api_version, "kind": kind, "name": owner, "uid": owner, "controller": true,
    });
    object(uid, json!({"metadata": {"ownerReferences": [owner]}}))
}

pub(super) fn terminating(uid: &str) -> Vec<u8> {
    object(uid, json!({"metadata": {"deletionTimestamp": "2030-01-01T00:00:00Z"}}))
}

pub(super) fn encrypted(key: &str) -> Vec<u8> {
    format!("k8s:enc:aescbc:v1:{key}:...").into()
}

pub(super) fn selection(line: &str) -> KeySelection {
    let (mut flags, mut words) = (SelectionFlags::default(), Vec::new());
    (flags.registry, flags.includes_contents) = ("/registry", true);
    let mut rest = line.split_whitespace();
    while let Some(word) = rest.next() {
        match word {
            "-n" => flags.namespace = rest.next().expect("a name"),
            "--etcd-prefix" => flags.registry = rest.next().expect("a prefix"),
            "-A" => flags.is_all_namespaces = true,
            "--prefix" => flags.is_prefix = true,
            _ => words.push(word.into()),
        }
    }
    KeySelection::parse(&words, flags).unwrap_or_else(|| KeySelection::everything(flags.registry))
}

/// A store with its history. Keys are given without `/registry/`.
#[derive(Clone, Default)]
pub(super) struct ModelStore {
    pub(super) records: Vec<Record>,
    keys: BTreeMap<Vec<u8>, LiveKey>,
    /// The revision to go back to.
    moment: i64,
    /// Keys that a controller deletes at the next pause.
    doomed: Vec<&'static str>,
    paused_ms: u64,
}

impl ModelStore {
    fn with(objects: &[(&str, Vec<u8>)]) -> ModelStore {
        let mut store = ModelStore::default();
        objects.iter().for_each(|(path, value)| store.set(path, value.clone()));
        store.moment = store.revision();
        store
    }

    /// The same after the deletion of all objects.
    fn emptied(objects: &[(&str, Vec<u8>)]) -> ModelStore {
        let mut store = ModelStore::with(objects);
        objects.iter().for_each(|(path, _)| store.delete(path));
        store
    }

    pub(super) fn revision(&self) -> i64 {
        self.records.last().map_or(1, |record| record.revision.0)
    }

    pub(super) fn set(&mut self, path: &str, value: Vec<u8>) {
        self.change(format!("/registry/{path}").into(), Some(value), self.revision() + 1);
    }

    pub(super) fn delete(&mut self, path: &str) {
        self.change(format!("/registry/{path}").into(), None, self.revision() + 1);
    }

    /// Events have a lease.
    fn change(&mut self, key: Vec<u8>, value: Option<Vec<u8>>, mod_revision: i64) {
        let earlier = self.keys.remove(&key);
        let mut kv = KeyValue { key: key.clone().into(), mod_revision, ..KeyValue::default() };
        let r#type = if value.is_some() { EventType::Put } else { EventType::Delete }.into();
        if let Some(value) = value {
            let (create_revision, version) =
                earlier.map_or((mod_revision, 1), |it| (it.create_revision, it.version + 1));
            let has_lease = key.starts_with(b"/registry/events/");
            (kv.create_revision, kv.version) = (create_revision, version);
            (kv.value, kv.lease) = (value.clone().into(), has_lease.into());
            let live = LiveKey { key, value, create_revision, mod_revision, version, has_lease };
            self.keys.insert(live.key.clone(), live);
        }
        let event = Event { r#type, kv: Some(kv), prev_kv: None };
        self.records.push(record_of_event(&event, Sub(0)).expect("a change"));
    }

    fn state(&self, line: &str) -> SelectedState {
        let state = SelectedState::new(selection(line), self.moment, &ModelBucket::new(0));
        let mut state = state.expect("a file");
        for record in &self.records {
            match record.revision.0 <= self.moment {
                true => state.add(record).expect("room"),
                false => state.add_later(record),
            }
        }
        state
    }

    fn try_plan(&mut self, line: &str, forced: &[&str]) -> Result<UndeletePlan, String> {
        let forced = Vec::from_iter(forced.iter().map(|word| (*word).to_owned()));
        UndeletePlan::make(&self.state(line), self, &forced).map_err(|why| format!("{why:?}"))
    }

    fn plan(&mut self, line: &str) -> UndeletePlan {
        self.try_plan(line, &[]).expect("a plan")
    }

    fn undelete(&mut self, line: &str) -> Result<(), UndeleteError> {
        let (state, plan) = (self.state(line), self.plan(line));
        plan.carry_out(&state, self, plan.forecast.wait_ms, &mut |_| ())
    }
}

impl LiveCluster for ModelStore {
    fn get(&mut self, key: &[u8]) -> Result<Option<LiveKey>, UndeleteError> {
        Ok(self.keys.get(key).cloned())
    }

    fn scan(
        &mut self,
        prefix: &[u8],
        visit: &mut dyn FnMut(LiveKey) -> ControlFlow<()>,
    ) -> Result<(), UndeleteError> {
        let _ =
            self.keys.values().filter(|it| it.key.starts_with(prefix)).cloned().try_for_each(visit);
        Ok(())
    }

    fn put(&mut self, puts: Vec<GuardedPut>) -> Result<Option<i64>, UndeleteError> {
        let holds = |put: &GuardedPut| {
            self.keys.get(&put.key).map_or(0, |live| live.mod_revision) == put.mod_revision
        };
        let revision = puts.iter().all(holds).then_some(self.revision() + 1);
        for (put, revision) in puts.into_iter().filter_map(|put| Some((put, revision?))) {
            self.change(put.key, Some(put.value), revision);
        }
        Ok(revision)
    }

    fn pause(&mut self, ms: u64) {
        self.paused_ms += ms;
        std::mem::take(&mut self.doomed).into_iter().for_each(|path| self.delete(path));
    }
}

fn path_of(key: &[u8]) -> &str {
    str::from_utf8(&key["/registry/".len()..]).expect("text")
}

fn writes(plan: &UndeletePlan) -> Vec<&str> {
    plan.writes().map(path_of).collect()
}

/// Why a key is left alone. Empty if it is not.
fn reason<'p>(plan: &'p UndeletePlan, path: &str) -> &'p str {
    plan.skipped.iter().find(|(key, _)| path_of(key) == path).map_or("", |(_, why)| why)
}

fn warnings(plan: &UndeletePlan) -> String {
    plan.forecast.warnings.join("\n")
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part) && text.is_empty() == part.is_empty(), "{text:?} lacks {part:?}");
}
