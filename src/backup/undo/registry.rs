//! Translates between the keys of an API server and the names that kubectl has for its objects.

use std::collections::BTreeMap;

use super::kube_object::KubeObject;
use crate::base::kube_key::KubeKey;
use crate::console::units;

pub(super) const API_SERVICES: &str = "apiregistration.k8s.io/apiservices";
pub(super) const CLAIMS: &str = "persistentvolumeclaims";
pub(super) const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";
pub(super) const ENDPOINTS: &str = "services/endpoints";
pub(super) const NAMESPACES: &str = "namespaces";
pub(super) const NODES: &str = "minions";
pub(super) const SERVICES: &str = "services/specs";
pub(super) const VOLUMES: &str = "persistentvolumes";
pub(super) const WEBHOOKS: [&str; 2] =
    ["mutatingwebhookconfigurations", "validatingwebhookconfigurations"];

/// The built-in resources whose keys do not have their plural.
const IRREGULAR: [(&str, &str); 7] = [
    ("apiservices", API_SERVICES),
    ("customresourcedefinitions", DEFINITIONS),
    ("endpoints", ENDPOINTS),
    ("ingresses", "ingress"),
    ("nodes", NODES),
    ("replicationcontrollers", "controllers"),
    ("services", SERVICES),
];
/// What kubectl means by `all`.
const ALL: [&str; 10] = [
    "controllers",
    "cronjobs",
    "daemonsets",
    "deployments",
    "horizontalpodautoscalers",
    "jobs",
    "pods",
    "replicasets",
    SERVICES,
    "statefulsets",
];
/// Built-in resources with their short names. A custom resource of such a name needs its group.
const WELL_KNOWN: [(&str, &[&str]); 29] = [
    ("certificatesigningrequests", &["csr"]),
    ("configmaps", &["cm"]),
    ("cronjobs", &["cj"]),
    ("customresourcedefinitions", &["crd", "crds"]),
    ("daemonsets", &["ds"]),
    ("deployments", &["deploy"]),
    ("endpoints", &["ep"]),
    ("events", &["ev"]),
    ("horizontalpodautoscalers", &["hpa"]),
    ("ingresses", &["ing"]),
    ("jobs", &[]),
    ("limitranges", &["limits"]),
    ("namespaces", &["ns"]),
    ("networkpolicies", &["netpol"]),
    ("nodes", &["no"]),
    ("persistentvolumeclaims", &["pvc"]),
    ("persistentvolumes", &["pv"]),
    ("poddisruptionbudgets", &["pdb"]),
    ("pods", &["po"]),
    ("priorityclasses", &["pc"]),
    ("replicasets", &["rs"]),
    ("replicationcontrollers", &["rc"]),
    ("resourcequotas", &["quota"]),
    ("roles", &[]),
    ("secrets", &[]),
    ("serviceaccounts", &["sa"]),
    ("services", &["svc"]),
    ("statefulsets", &["sts"]),
    ("storageclasses", &["sc"]),
];

/// The parts of an object's key. All are empty for a key that is not the API server's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ObjectKey<'k> {
    /// As the key has it, such as `services/specs` or `example.com/widgets`.
    pub(super) resource: &'k str,
    /// Empty for an object of the whole cluster.
    pub(super) namespace: &'k str,
    pub(super) name: &'k str,
}

impl<'k> ObjectKey<'k> {
    pub(super) fn of_namespace(name: &'k str) -> ObjectKey<'k> {
        ObjectKey { resource: NAMESPACES, namespace: "", name }
    }

    pub(super) fn is_kubernetes(&self) -> bool {
        !self.resource.is_empty()
    }

    pub(super) fn is_custom(&self) -> bool {
        custom_parts(self.resource).is_some()
    }

    /// The namespace that it is in, or that it is.
    pub(super) fn home(&self) -> &'k str {
        if self.resource == NAMESPACES { self.name } else { self.namespace }
    }

    /// The name and the version of a release, if this is Helm's record of one.
    pub(super) fn release_record(&self) -> Option<(&'k str, u64)> {
        let (name, version) = self.name.strip_prefix("sh.helm.release.v1.")?.rsplit_once(".v")?;
        Some((name, version.parse().ok()?)).filter(|_| self.is_data())
    }
}

/// The keys of an API server, and the kinds that its definitions add.
#[derive(Clone, Debug)]
pub struct KubeRegistry {
    /// It begins and ends with a slash.
    pub(super) prefix: String,
    /// By resource: the kind in lower case, and then the other names.
    custom_names: BTreeMap<String, Vec<String>>,
}

impl KubeRegistry {
    /// Takes `--etcd-prefix` as the API server does, with or without slashes.
    pub(super) fn new(prefix: &str) -> KubeRegistry {
        let parts = prefix.split('/').filter(|part| !["", "."].contains(part));
        let prefix = parts.fold("/".to_owned(), |path, part| path + part + "/");
        KubeRegistry { prefix, custom_names: BTreeMap::new() }
    }

    pub(super) fn parse<'k>(&self, key: &'k [u8]) -> ObjectKey<'k> {
        let parts = || {
            let KubeKey { resource, namespace } = KubeKey::parse(&self.prefix, key)?;
            let rest = &key[self.prefix.len() + resource.len() + 1..];
            let name = &rest[namespace.len() + usize::from(!namespace.is_empty())..];
            let [resource, namespace, name] = [resource, namespace, name].map(str::from_utf8);
            Some(ObjectKey {
                resource: resource.ok()?,
                namespace: namespace.ok()?,
                name: name.ok()?,
            })
        };
        parts().filter(ObjectKey::is_kubernetes).unwrap_or_default()
    }

    pub(super) fn key(&self, ObjectKey { resource, namespace, name }: ObjectKey<'_>) -> Vec<u8> {
        let slash = if namespace.is_empty() { "" } else { "/" };
        format!("{}{resource}/{namespace}{slash}{name}", self.prefix).into()
    }

    /// What all keys of a resource begin with.
    pub(super) fn folder(&self, resource: &str) -> Vec<u8> {
        self.key(ObjectKey { resource, ..ObjectKey::default() })
    }

    /// The key of a custom resource's definition.
    pub(super) fn definition_of(&self, resource: &str) -> Option<Vec<u8>> {
        let (group, plural) = custom_parts(resource)?;
        let name = &format!("{plural}.{group}");
        Some(self.key(ObjectKey { resource: DEFINITIONS, namespace: "", name }))
    }

    /// Notes the names that a definition gives to its resource.
    pub(super) fn learn(&mut self, object: &KubeObject<'_>) {
        let Some(resource) = defined_resource(object.key) else { return };
        let names = object.spec().get(3, "names");
        let others = names.all(2, "singular").chain(names.all(3, "shortNames"));
        let names = names.all(4, "kind").chain(others).map(|name| name.text().to_lowercase());
        self.custom_names.insert(resource, names.collect());
    }

    /// Whether kubectl takes a word for a resource, such as `svc` or `widget.example.com`.
    pub(super) fn is_called(&self, resource: &str, word: &str) -> bool {
        let (name, group) = word.split_once('.').unwrap_or((word, ""));
        // A version may precede the group.
        let (version, rest) = group.split_once('.').unwrap_or((group, ""));
        let is_version = matches!(version.as_bytes(), [b'v', b'0'..=b'9', ..]);
        let group = if is_version { rest } else { group };
        if word == "all" {
            return ALL.contains(&resource);
        }
        let is_own = |plural: &str| name == plural || name == singular(plural);
        let known =
            WELL_KNOWN.iter().find(|(plural, short)| is_own(plural) || short.contains(&name));
        let Some((own_group, plural)) = custom_parts(resource) else {
            let plural = self.plural(resource);
            return is_built_in(group)
                && known.map_or_else(|| is_own(&plural), |it| it.0 == plural);
        };
        let mut names = self.custom_names.get(resource).into_iter().flatten();
        let has_group = match group {
            "" => known.is_none(),
            _ => format!("{own_group}.").starts_with(&format!("{group}.")),
        };
        has_group && (is_own(plural) || names.any(|own| own == name))
    }

    /// The resource of an owner.
    pub(super) fn resource_of(&self, api_version: &str, kind: &str) -> String {
        let group = api_version.rsplit_once('/').map_or("", |(group, _)| group);
        let kind = kind.to_lowercase();
        let defined = self.custom_names.iter().find(|(resource, names)| {
            names.first() == Some(&kind) && custom_parts(resource).is_some_and(|it| it.0 == group)
        });
        let plural = plural_of(&kind);
        match (defined, IRREGULAR.iter().find(|(own, _)| *own == plural)) {
            (Some((resource, _)), _) => resource.clone(),
            _ if !is_built_in(group) => format!("{group}/{plural}"),
            (_, Some((_, resource))) => (*resource).to_owned(),
            _ => plural,
        }
    }

    /// Such as `12 pods`.
    #[must_use]
    pub fn counted(&self, resource: &str, count: usize) -> String {
        let name = if count == 1 { self.kind(resource) } else { self.plural(resource) };
        format!("{} {name}", units::count(count as u64))
    }

    /// Such as `service` or `widget.example.com`.
    fn kind(&self, resource: &str) -> String {
        let Some((group, plural)) = custom_parts(resource) else {
            return singular(&self.plural(resource));
        };
        let kind = self.custom_names.get(resource).and_then(|names| names.first());
        printable(
            format!("{}.{group}", kind.cloned().unwrap_or_else(|| singular(plural))).as_bytes(),
        )
    }

    /// Such as `services` or `widgets.example.com`.
    pub(super) fn plural(&self, resource: &str) -> String {
        match (IRREGULAR.iter().find(|(_, own)| *own == resource), custom_parts(resource)) {
            (Some((plural, _)), _) => (*plural).to_owned(),
            (_, Some((group, plural))) => format!("{plural}.{group}").escape_debug().to_string(),
            _ if resource.is_empty() => "other keys".to_owned(),
            _ => resource.escape_debug().to_string(),
        }
    }

    /// Such as `service/web`. For a key that is not the API server's it is that key.
    #[must_use]
    pub fn short_name(&self, key: &[u8]) -> String {
        match self.parse(key) {
            ObjectKey { resource: "", .. } => printable(key),
            it => format!("{}/{}", self.kind(it.resource), printable(it.name.as_bytes())),
        }
    }

    /// Such as `-n shop service/web`.
    #[must_use]
    pub fn name(&self, key: &[u8]) -> String {
        match self.parse(key).namespace {
            "" => self.short_name(key),
            namespace => format!("-n {} {}", printable(namespace.as_bytes()), self.short_name(key)),
        }
    }
}

/// The resources that every cluster has, although it may have no such object.
pub(super) fn well_known<'r>() -> impl Iterator<Item = &'r str> {
    WELL_KNOWN.iter().map(|(plural, _)| {
        IRREGULAR.iter().find(|(own, _)| own == plural).map_or(*plural, |(_, resource)| resource)
    })
}

/// The resource that a definition defines.
pub(super) fn defined_resource(key: ObjectKey<'_>) -> Option<String> {
    let (plural, group) = key.name.split_once('.').filter(|_| key.resource == DEFINITIONS)?;
    Some(format!("{group}/{plural}"))
}

/// The group and the plural of a custom resource.
fn custom_parts(resource: &str) -> Option<(&str, &str)> {
    let is_custom = |(group, _): &(&str, &str)| {
        group.contains('.') && ![API_SERVICES, DEFINITIONS].contains(&resource)
    };
    resource.split_once('/').filter(is_custom)
}

/// Whether a group may be one of Kubernetes itself.
fn is_built_in(group: &str) -> bool {
    !group.contains('.') || group.ends_with(".k8s.io")
}

fn singular(plural: &str) -> String {
    match plural {
        "endpoints" => plural.to_owned(),
        _ if plural.ends_with("sses") => plural[..plural.len() - 2].to_owned(),
        _ => match plural.strip_suffix("ies") {
            Some(stem) => format!("{stem}y"),
            None => plural.strip_suffix('s').unwrap_or(plural).to_owned(),
        },
    }
}

fn plural_of(kind: &str) -> String {
    match kind.strip_suffix('y').filter(|stem| !stem.ends_with(['a', 'e', 'o'])) {
        Some(stem) => format!("{stem}ies"),
        None if kind == "endpoints" => kind.to_owned(),
        None => format!("{kind}{}", if kind.ends_with('s') { "es" } else { "s" }),
    }
}

/// Bytes as a terminal may get them.
pub(super) fn printable(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string().replace("\\\"", "\"").replace("\\'", "'")
}
