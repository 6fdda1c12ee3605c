//! Keys as a Kubernetes API server makes them: `/registry/[group/]resource/[namespace/]name`.

use xxhash_rust::xxh3::xxh3_64;

/// The API server's default for `--etcd-prefix`.
pub const KUBERNETES_PREFIX: &str = "/registry";
/// A larger write of a lease is no heartbeat.
pub const CRITICAL_BYTES_MAX: usize = 4 << 10;
/// The API server writes a revision to this key before it compacts. No prefix stands before it.
pub const COMPACT_REV_KEY: &[u8] = b"compact_rev_key";

/// How urgent a request is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// Leases of nodes, controllers and API servers.
    Critical,
    /// All that has no other class.
    Normal,
    /// Events, snapshots and hashes.
    Background,
}

impl Class {
    /// All of them, the most urgent first.
    pub const ALL: [Class; 3] = [Class::Critical, Class::Normal, Class::Background];

    /// Its share while all classes have work waiting.
    #[must_use]
    pub fn weight(self) -> u64 {
        [8, 4, 1][self as usize]
    }

    /// Its name in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        ["critical", "normal", "background"][self as usize]
    }
}

/// Requests that wait in one line: those of one resource in one namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyFlow {
    /// How urgent they are.
    pub class: Class,
    /// A hash of resource and namespace.
    pub id: u64,
}

impl KeyFlow {
    /// Of work that names no key, and that no client of Kubernetes waits for.
    pub const BACKGROUND: KeyFlow = KeyFlow { class: Class::Background, id: 0 };

    /// Of a request whose first key is `key`. Only a write of few `bytes` can be critical.
    #[must_use]
    pub fn of(prefix: &str, key: &[u8], bytes: usize) -> KeyFlow {
        let Some(parsed) = KubeKey::parse(prefix, key) else {
            let (first, _) = segment(key.strip_prefix(b"/").unwrap_or(key)).unwrap_or_default();
            return KeyFlow { class: Class::Normal, id: xxh3_64(first) };
        };
        let class = match parsed.resource {
            b"leases" | b"masterleases" | b"peerserverleases" if bytes <= CRITICAL_BYTES_MAX => {
                Class::Critical
            }
            b"events" => Class::Background,
            _ => Class::Normal,
        };
        KeyFlow { class, id: xxh3_64(parsed.resource).rotate_left(1) ^ xxh3_64(parsed.namespace) }
    }
}

/// The parts of a key, or of the first key of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KubeKey<'a> {
    /// The resource, after its group if the key names one.
    pub resource: &'a [u8],
    /// Empty for an object of the whole cluster, and for a list of all namespaces.
    pub namespace: &'a [u8],
}

impl<'a> KubeKey<'a> {
    /// `None`: the key names no resource below the prefix.
    #[must_use]
    pub fn parse(prefix: &str, key: &'a [u8]) -> Option<KubeKey<'a>> {
        let path = key.strip_prefix(prefix.trim_end_matches('/').as_bytes())?.strip_prefix(b"/")?;
        let (mut resource, mut rest) = segment(path)?;
        // Services and their endpoints have two segments, and so has a resource with its group.
        if let Some((second, after)) =
            segment(rest).filter(|_| resource == b"services" || resource.contains(&b'.'))
        {
            (resource, rest) = (&path[..resource.len() + 1 + second.len()], after);
        }
        Some(KubeKey { resource, namespace: segment(rest).unwrap_or_default().0 })
    }
}

/// Whether a key is that of a Lease object: it ends with `/leases/NAMESPACE/NAME`, whatever the API
/// server's prefix is. Only below `prefix` can a custom resource of that name be told apart.
#[must_use]
pub fn is_lease_object(prefix: &str, key: &[u8]) -> bool {
    let is_custom = |parsed: KubeKey<'_>| parsed.resource.ends_with(b"/leases");
    let mut segments = key.rsplit(|byte| *byte == b'/');
    key.starts_with(b"/")
        && segments.nth(2).is_some_and(|resource| resource == b"leases")
        && !KubeKey::parse(prefix, key).is_some_and(is_custom)
}

/// What stands before the first slash, and what after it.
fn segment(path: &[u8]) -> Option<(&[u8], &[u8])> {
    let slash = path.iter().position(|byte| *byte == b'/')?;
    Some((&path[..slash], &path[slash + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_name_their_resource_and_namespace() {
        for (key, expected) in [
            ("/registry/pods/ci/build-1", Some(("pods", "ci"))),
            ("/registry/pods/ci/", Some(("pods", "ci"))),
            ("/registry/pods/", Some(("pods", ""))),
            ("/registry/minions/node-1", Some(("minions", ""))),
            ("/registry/services/specs/ci/web", Some(("services/specs", "ci"))),
            ("/registry/services/endpoints/ci/web", Some(("services/endpoints", "ci"))),
            ("/registry/example.org/widgets/ci/one", Some(("example.org/widgets", "ci"))),
            ("/registry/example.org/gadgets/one", Some(("example.org/gadgets", ""))),
            ("/registry/health", None),
            ("/registry2/pods/ci/one", None),
            ("compact_rev_key", None),
        ] {
            let parsed = KubeKey::parse("/registry/", key.as_bytes());
            let expected = expected.map(|(one, other)| (one.as_bytes(), other.as_bytes()));
            assert_eq!(parsed.map(|key| (key.resource, key.namespace)), expected, "{key}");
        }
    }

    #[test]
    fn lease_objects_are_known_below_any_prefix() {
        for (key, expected) in [
            ("/registry/leases/kube-node-lease/node-1", true),
            ("/registry/tenant-a/leases/kube-system/kube-scheduler", true),
            ("/kubernetes.io/leases/kube-node-lease/node-1", true),
            ("/leases/operators/leases", true),
            ("/registry/example.org/leases/ci/one", false),
            ("/registry/pods/leases/one", false),
            ("/registry/masterleases/10.0.0.1", false),
            ("/registry/leases/ci", false),
            ("leases/ci/one", false),
        ] {
            assert_eq!(is_lease_object(KUBERNETES_PREFIX, key.as_bytes()), expected, "{key}");
        }
    }

    #[test]
    fn only_small_leases_are_critical() {
        let flow = |key: &str, bytes| KeyFlow::of(KUBERNETES_PREFIX, key.as_bytes(), bytes);
        assert_eq!(flow("/registry/leases/kube-node-lease/a", 600).class, Class::Critical);
        assert_eq!(flow("/registry/masterleases/10.0.0.1", 100).class, Class::Critical);
        assert_eq!(flow("/registry/leases/ci/a", 5_000).class, Class::Normal);
        assert_eq!(flow("/registry/events/ci/a", 600).class, Class::Background);
        assert_eq!(flow("/leases/ci/a", 600).class, Class::Normal);
        assert_eq!(flow("/registry/pods/ci/a", 1), flow("/registry/pods/ci/b", 1));
        assert_ne!(flow("/registry/pods/ci/a", 1), flow("/registry/pods/web/a", 1));
        assert_eq!(flow("/app/one/a", 1), flow("/app/two/b", 1));
        assert_ne!(flow("/app/a", 1), flow("other/a", 1));
    }
}
