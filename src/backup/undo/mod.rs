//! Finds a deletion in the archive, and decides which objects go back into a running cluster.
//!
//! Invariants:
//! - No key is overwritten or deleted, and each gets a revision of its own.
//! - A value is written as it was. It is read only to decide whether and when.
//!
//! Tests: tests.rs; tests/go/undelete_test.go, with Kubernetes in TestUndeleteNamespace.

mod journal;
mod kube_object;
mod order;
mod plan;
mod state;
#[cfg(test)]
mod tests;

pub use journal::{ChangeKind, Journal, JournalLine};
pub use plan::{LiveCluster, LiveKey, UndeletePlan};
pub use state::SelectedState;

use crate::base::kube_key::KubeKey;

const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";

/// The keys that a command is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyChoice {
    Key(Vec<u8>),
    Prefix(Vec<u8>),
    /// Its objects, and the Namespace itself.
    Namespace(String),
}

/// Such keys, in the store of an API server with this `--etcd-prefix`.
#[derive(Clone, Debug)]
pub struct KeySelection {
    pub choice: KeyChoice,
    pub registry: String,
}

impl KeySelection {
    fn has(&self, key: &[u8]) -> bool {
        match &self.choice {
            KeyChoice::Key(own) => key == own,
            KeyChoice::Prefix(prefix) => key.starts_with(prefix),
            KeyChoice::Namespace(name) => self.namespace_of(key) == Some(name.as_bytes()),
        }
    }

    /// One of the selected keys, which need not exist.
    #[must_use]
    pub fn some_key(&self) -> Vec<u8> {
        match &self.choice {
            KeyChoice::Key(key) => key.clone(),
            KeyChoice::Prefix(prefix) => [prefix, &b"\0"[..]].concat(),
            KeyChoice::Namespace(name) => self.key("namespaces", name.as_bytes()),
        }
    }

    /// A key of the API server.
    fn key(&self, path: &str, name: &[u8]) -> Vec<u8> {
        [self.registry.trim_end_matches('/').as_bytes(), b"/", path.as_bytes(), b"/", name].concat()
    }

    /// Such as `pods` or `example.com/widgets`; empty for a key that is not of Kubernetes.
    fn resource_of<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        KubeKey::parse(&self.registry, key).map_or(&[], |parsed| parsed.resource)
    }

    /// Whether a key is that of a PersistentVolumeClaim.
    #[must_use]
    pub fn is_claim(&self, key: &[u8]) -> bool {
        self.resource_of(key) == b"persistentvolumeclaims"
    }

    /// Whether Kubernetes always begins to delete such an object with an update.
    fn is_deleted_in_steps(&self, key: &[u8]) -> bool {
        self.is_namespace(key) || self.is_claim(key) || self.is_definition(key)
    }

    fn is_definition(&self, key: &[u8]) -> bool {
        self.resource_of(key) == DEFINITIONS.as_bytes()
    }

    fn is_namespace(&self, key: &[u8]) -> bool {
        self.resource_of(key) == b"namespaces"
    }

    /// The namespace that a key is in, or that it is.
    fn namespace_of<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        match self.is_namespace(key) {
            true => key.rsplit(|byte| *byte == b'/').next(),
            false => {
                Some(KubeKey::parse(&self.registry, key)?.namespace).filter(|it| !it.is_empty())
            }
        }
    }
}
