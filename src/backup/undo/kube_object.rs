//! A stored Kubernetes object, and the fields that all kinds have.

use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use super::field::{StoredField, is_message};
use super::registry::{DEFINITIONS, ObjectKey};

/// What precedes an object in protobuf. Custom resources are JSON.
const PROTOBUF_MAGIC: &[u8] = b"k8s\0";
const ENCRYPTION_MAGIC: &[u8] = b"k8s:enc:";

pub(super) struct KubeObject<'a> {
    pub(super) key: ObjectKey<'a>,
    stored: StoredObject<'a>,
}

enum StoredObject<'a> {
    Protobuf { type_meta: StoredField<'a>, object: &'a [u8] },
    Json(Value),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct OwnerReference<'a> {
    pub(super) api_version: &'a str,
    pub(super) kind: &'a str,
    pub(super) name: &'a str,
    pub(super) uid: &'a str,
    pub(super) is_controller: bool,
}

/// A UID in few bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UidHash(u64);

impl UidHash {
    pub(super) fn of(uid: &str) -> UidHash {
        UidHash(xxh3_64(uid.as_bytes()))
    }
}

/// Whether the API server has encrypted a value.
pub(super) fn is_encrypted(value: &[u8]) -> bool {
    value.starts_with(ENCRYPTION_MAGIC)
}

impl<'a> KubeObject<'a> {
    /// `None`: the value is encrypted, or no object.
    pub(super) fn read(key: ObjectKey<'a>, value: &'a [u8]) -> Option<KubeObject<'a>> {
        let stored = match value.strip_prefix(PROTOBUF_MAGIC).map(StoredField::Bytes) {
            Some(envelope) => match envelope.get(2, "") {
                StoredField::Bytes(object) if is_message(object) => {
                    StoredObject::Protobuf { type_meta: envelope.get(1, ""), object }
                }
                _ => return None,
            },
            None => StoredObject::Json(serde_json::from_slice(value).ok()?),
        };
        Some(KubeObject { key, stored }).filter(|it| !it.metadata().get(5, "uid").text().is_empty())
    }

    /// The same for a definition, which the API server stores as JSON.
    pub(super) fn definition(value: &[u8]) -> Option<KubeObject<'static>> {
        let key = ObjectKey { resource: DEFINITIONS, ..ObjectKey::default() };
        Some(KubeObject { key, stored: StoredObject::Json(serde_json::from_slice(value).ok()?) })
    }

    pub(super) fn root(&self) -> StoredField<'_> {
        match &self.stored {
            StoredObject::Protobuf { object, .. } => StoredField::Bytes(object),
            StoredObject::Json(object) => StoredField::Json(object),
        }
    }

    fn type_meta(&self) -> StoredField<'_> {
        match &self.stored {
            StoredObject::Protobuf { type_meta, .. } => *type_meta,
            StoredObject::Json(object) => StoredField::Json(object),
        }
    }

    fn metadata(&self) -> StoredField<'_> {
        self.root().get(1, "metadata")
    }

    pub(super) fn spec(&self) -> StoredField<'_> {
        self.root().get(2, "spec")
    }

    pub(super) fn status(&self) -> StoredField<'_> {
        self.root().get(3, "status")
    }

    pub(super) fn api_version(&self) -> &str {
        self.type_meta().get(1, "apiVersion").text()
    }

    pub(super) fn kind(&self) -> &str {
        self.type_meta().get(2, "kind").text()
    }

    pub(super) fn uid(&self) -> UidHash {
        UidHash::of(self.metadata().get(5, "uid").text())
    }

    /// It rises with each change of the spec. 0 for the kinds that do not count those.
    pub(super) fn generation(&self) -> u64 {
        self.metadata().get(7, "generation").number()
    }

    pub(super) fn label(&self, name: &str) -> &str {
        self.metadata().entry(11, "labels", name)
    }

    pub(super) fn annotation(&self, name: &str) -> &str {
        self.metadata().entry(12, "annotations", name)
    }

    /// Helm does not use the API server's mark. It labels its record of the release.
    pub(super) fn is_being_deleted(&self) -> bool {
        self.metadata().get(9, "deletionTimestamp").is_set()
            || self.key.release_record().is_some() && self.label("status").starts_with("uninstall")
    }

    pub(super) fn finalizers(&self) -> impl Iterator<Item = &str> {
        self.metadata().all(14, "finalizers").map(StoredField::text)
    }

    pub(super) fn owners(&self) -> impl Iterator<Item = OwnerReference<'_>> {
        self.metadata().all(13, "ownerReferences").map(|owner| OwnerReference {
            api_version: owner.get(5, "apiVersion").text(),
            kind: owner.get(1, "kind").text(),
            name: owner.get(3, "name").text(),
            uid: owner.get(4, "uid").text(),
            is_controller: owner.get(6, "controller").is_true(),
        })
    }

    pub(super) fn owner_uids(&self) -> Vec<UidHash> {
        self.owners().map(|owner| UidHash::of(owner.uid)).collect()
    }
}
