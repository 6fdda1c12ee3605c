//! Whether the API server can still read an old value. A single one that it cannot read fails
//! every list of its resource. The API server's settings are not in the store, so the live values
//! of the same resource serve as evidence.

use std::ops::ControlFlow::{Break, Continue};
use std::rc::Rc;

use super::UndeleteError;
use super::kube_object::{KubeObject, is_encrypted};
use super::live::ClusterView;
use super::registry::{API_SERVICES, DEFINITIONS, ObjectKey, printable};

/// Bytes in which the name of an encryption key is looked for.
const PREFIX_BYTES_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Readability {
    Readable,
    /// Why the command cannot tell.
    Doubtful(String),
    Unreadable(String),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ValueEncoding {
    /// With this provider and this key.
    Encrypted(String),
    /// In a version that a later Kubernetes may drop.
    Prerelease(String),
    Plain,
    Unknown,
}

impl ValueEncoding {
    fn of(key: ObjectKey<'_>, value: &[u8]) -> ValueEncoding {
        if is_encrypted(value) {
            let parts = value[..value.len().min(PREFIX_BYTES_MAX)].split(|byte| *byte == b':');
            return ValueEncoding::Encrypted(printable(&Vec::from_iter(parts.take(5)).join(&b':')));
        }
        let Some(object) = KubeObject::read(key, value) else { return ValueEncoding::Unknown };
        let version = object.api_version().rsplit('/').next().unwrap_or_default();
        // The API server goes on storing its extensions in their beta versions.
        let is_extension = key.is_custom() || [API_SERVICES, DEFINITIONS].contains(&key.resource);
        match !is_extension && (version.contains("alpha") || version.contains("beta")) {
            true => ValueEncoding::Prerelease(printable(object.api_version().as_bytes())),
            false => ValueEncoding::Plain,
        }
    }

    fn described(&self) -> String {
        match self {
            ValueEncoding::Encrypted(prefix) => format!("encrypted with the key {prefix}"),
            ValueEncoding::Prerelease(version) => format!("stored as {version}"),
            ValueEncoding::Plain => "stored unencrypted in a stable version".to_owned(),
            ValueEncoding::Unknown => "in no known format".to_owned(),
        }
    }
}

/// What the live values of a resource say of an encoding, from the weakest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EncodingEvidence {
    None,
    OnlyOthers,
    /// Only values that were written after the moment have it. A new key may have an old name.
    OnlyNewer,
    Proof,
}

impl ClusterView<'_> {
    pub(super) fn readability(
        &mut self,
        key: ObjectKey<'_>,
        value: &[u8],
    ) -> Result<Readability, UndeleteError> {
        let asked = (key.resource.to_owned(), ValueEncoding::of(key, value));
        if !self.encodings.contains_key(&asked) {
            let verdict = self.judge_encoding(key.resource, &asked.1)?;
            self.encodings.insert(asked.clone(), verdict);
        }
        match (&self.encodings[&asked], KubeObject::read(key, value)) {
            (Readability::Readable, Some(object)) if key.is_custom() => {
                self.fits_definition(&object)
            }
            (verdict, _) => Ok(verdict.clone()),
        }
    }

    fn judge_encoding(
        &mut self,
        resource: &str,
        encoding: &ValueEncoding,
    ) -> Result<Readability, UndeleteError> {
        let plural = self.state.selection.registry.plural(resource);
        let it_is = format!("it is {}", encoding.described());
        Ok(match self.evidence(resource, encoding)? {
            EncodingEvidence::Proof => Readability::Readable,
            EncodingEvidence::OnlyNewer => Readability::Doubtful(format!(
                "{it_is}, and all {plural} with that key are newer, so it may be another key of \
                 the same name"
            )),
            EncodingEvidence::OnlyOthers => {
                Readability::Unreadable(format!("{it_is}, and none of the live {plural} is"))
            }
            EncodingEvidence::None
                if *encoding == ValueEncoding::Plain && !self.may_be_encrypted(resource)? =>
            {
                Readability::Readable
            }
            EncodingEvidence::None => {
                Readability::Doubtful(format!("{it_is}, and there are no {plural} to compare with"))
            }
        })
    }

    /// Whether the API server may take only encrypted values of a resource that has none now.
    /// Encrypted ConfigMaps suggest that all resources are. And after a change of the settings,
    /// operators rewrite the Secrets.
    fn may_be_encrypted(&mut self, resource: &str) -> Result<bool, UndeleteError> {
        let (registry, moment) = (&self.state.selection.registry, self.state.revision);
        let mut may_be = resource == "secrets";
        self.cluster.scan(&registry.folder("configmaps"), &mut |live| {
            may_be |= is_encrypted(&live.value);
            Break(())
        })?;
        let mut are_rewritten = false;
        self.cluster.scan(&registry.folder("secrets"), &mut |live| {
            are_rewritten = is_encrypted(&live.value) && live.mod_revision > moment;
            if are_rewritten { Continue(()) } else { Break(()) }
        })?;
        Ok(may_be || are_rewritten)
    }

    fn evidence(
        &mut self,
        resource: &str,
        encoding: &ValueEncoding,
    ) -> Result<EncodingEvidence, UndeleteError> {
        let (registry, moment) = (&self.state.selection.registry, self.state.revision);
        let mut best = EncodingEvidence::None;
        self.cluster.scan(&registry.folder(resource), &mut |live| {
            let own = ValueEncoding::of(registry.parse(&live.key), &live.value);
            best = best.max(match own {
                ValueEncoding::Encrypted(_) if own == *encoding && live.mod_revision > moment => {
                    EncodingEvidence::OnlyNewer
                }
                _ if own == *encoding => EncodingEvidence::Proof,
                ValueEncoding::Unknown => EncodingEvidence::None,
                _ => EncodingEvidence::OnlyOthers,
            });
            if best == EncodingEvidence::Proof { Break(()) } else { Continue(()) }
        })?;
        Ok(best)
    }

    /// The live definition of a custom resource, or else the archived one. It may have a schema of
    /// hundreds of kilobytes, so it is parsed once for all of its resources.
    pub(super) fn definition(
        &mut self,
        resource: &str,
    ) -> Result<Option<Rc<KubeObject<'static>>>, UndeleteError> {
        let key = self.state.selection.registry.definition_of(resource);
        if let Some(key) = key.filter(|_| !self.definitions.contains_key(resource)) {
            let live = self.cluster.get(&key)?.map(|live| Ok(live.value));
            let value = live.unwrap_or_else(|| self.state.value(&key))?;
            self.definitions
                .insert(resource.to_owned(), KubeObject::definition(&value).map(Rc::new));
        }
        Ok(self.definitions.get(resource).cloned().flatten())
    }

    fn fits_definition(&mut self, object: &KubeObject<'_>) -> Result<Readability, UndeleteError> {
        let definition = self.definition(object.key.resource)?;
        Ok(definition.map_or(Readability::Readable, |definition| fit(object, &definition)))
    }
}

fn fit(object: &KubeObject<'_>, definition: &KubeObject<'_>) -> Readability {
    let (spec, version) = (definition.spec(), object.api_version().rsplit('/').next());
    let own = spec.all(7, "versions").find(|it| Some(it.get(1, "name").text()) == version);
    let (kind, scope) = (spec.get(3, "names").get(4, "kind").text(), spec.get(4, "scope").text());
    let stored_as = format!("it is stored as {}", printable(object.api_version().as_bytes()));
    let is_converted = spec.get(9, "conversion").get(1, "strategy").text() == "Webhook";
    if !kind.is_empty() && kind != object.kind() {
        Readability::Unreadable("its definition has another kind now".to_owned())
    } else if scope == if object.key.namespace.is_empty() { "Namespaced" } else { "Cluster" } {
        Readability::Unreadable("its definition has another scope now".to_owned())
    } else if own.is_none() && spec.get(7, "versions").is_set() {
        Readability::Unreadable(format!("{stored_as}, which its definition no longer has"))
    } else if is_converted && own.is_some_and(|it| !it.get(3, "storage").is_true()) {
        Readability::Doubtful(format!("{stored_as}, which a webhook has to convert"))
    } else {
        Readability::Readable
    }
}
