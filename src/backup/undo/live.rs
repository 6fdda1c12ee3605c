//! The running cluster, and what a plan has already asked of it.

use std::collections::BTreeMap;
use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use super::kube_object::{KubeObject, UidHash};
use super::readability::{Readability, ValueEncoding};
use super::{SelectedState, UndeleteError};

/// A key of the running cluster.
#[derive(Clone, Debug)]
pub struct LiveKey {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub has_lease: bool,
}

/// A put that happens only if its key was last changed at a revision. For a missing key that is 0.
#[derive(Clone, Debug)]
pub struct GuardedPut {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    pub mod_revision: i64,
}

pub trait LiveCluster {
    fn get(&mut self, key: &[u8]) -> Result<Option<LiveKey>, UndeleteError>;

    /// Visits the keys with a prefix.
    fn scan(
        &mut self,
        prefix: &[u8],
        visit: &mut dyn FnMut(LiveKey) -> ControlFlow<()>,
    ) -> Result<(), UndeleteError>;

    /// Does all puts at one revision and returns it, or does none.
    fn put(&mut self, puts: Vec<GuardedPut>) -> Result<Option<i64>, UndeleteError>;

    /// Gives the controllers time.
    fn pause(&mut self, ms: u64);
}

/// What counts of a live object that others need.
#[derive(Clone, Copy, Debug)]
pub(super) struct LiveSummary {
    /// `None`: it is encrypted.
    pub(super) uid: Option<UidHash>,
    pub(super) is_being_deleted: bool,
    pub(super) create_revision: i64,
    pub(super) version: i64,
}

/// The archived state beside the running cluster.
pub(super) struct ClusterView<'v> {
    pub(super) state: &'v SelectedState,
    pub(super) cluster: &'v mut dyn LiveCluster,
    summaries: BTreeMap<Vec<u8>, Option<LiveSummary>>,
    has_resources: BTreeMap<String, bool>,
    /// By resource: the key that has each address, disk or device.
    holders: BTreeMap<String, BTreeMap<String, Vec<u8>>>,
    /// By resource and encoding.
    pub(super) encodings: BTreeMap<(String, ValueEncoding), Readability>,
    /// By resource.
    pub(super) definitions: BTreeMap<String, Option<Rc<KubeObject<'static>>>>,
}

impl<'v> ClusterView<'v> {
    pub(super) fn new(state: &'v SelectedState, cluster: &'v mut dyn LiveCluster) -> Self {
        let (summaries, has_resources, holders, encodings, definitions) = Default::default();
        ClusterView { state, cluster, summaries, has_resources, holders, encodings, definitions }
    }

    pub(super) fn summary(&mut self, key: &[u8]) -> Result<Option<LiveSummary>, UndeleteError> {
        if let Some(known) = self.summaries.get(key) {
            return Ok(*known);
        }
        let summary = self.cluster.get(key)?.map(|live| {
            let object = KubeObject::read(self.state.selection.registry.parse(key), &live.value);
            LiveSummary {
                uid: object.as_ref().map(KubeObject::uid),
                is_being_deleted: object.is_some_and(|it| it.is_being_deleted()),
                create_revision: live.create_revision,
                version: live.version,
            }
        });
        Ok(*self.summaries.entry(key.to_vec()).or_insert(summary))
    }

    /// Whether this store keeps a resource. `--etcd-servers-overrides` moves some to other stores.
    pub(super) fn has_resource(&mut self, resource: &str) -> Result<bool, UndeleteError> {
        let mut is_there = self.state.resources.contains(resource);
        if let Some(known) = self.has_resources.get(resource) {
            return Ok(*known);
        } else if !is_there {
            self.cluster.scan(&self.state.selection.registry.folder(resource), &mut |_| {
                is_there = true;
                Break(())
            })?;
        }
        Ok(*self.has_resources.entry(resource.to_owned()).or_insert(is_there))
    }

    /// The key of the live object that has one of `KubeObject::holdings`.
    pub(super) fn holder(
        &mut self,
        resource: &str,
        holding: &str,
    ) -> Result<Option<Vec<u8>>, UndeleteError> {
        if !self.holders.contains_key(resource) {
            let (registry, mut holders) = (&self.state.selection.registry, BTreeMap::new());
            self.cluster.scan(&registry.folder(resource), &mut |live| {
                let object = KubeObject::read(registry.parse(&live.key), &live.value);
                let own = object.iter().flat_map(KubeObject::holdings);
                holders.extend(own.map(|holding| (holding, live.key.clone())));
                Continue(())
            })?;
            self.holders.insert(resource.to_owned(), holders);
        }
        Ok(self.holders[resource].get(holding).cloned())
    }
}
