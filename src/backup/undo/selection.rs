//! The keys that a command is about: a key, a prefix, or objects as kubectl names them.

use std::fmt;

use super::registry::{DEFINITIONS, KubeRegistry, NAMESPACES, ObjectKey, printable};

/// What the command line says beside its words.
#[derive(Clone, Copy, Debug, Default)]
pub struct SelectionFlags<'f> {
    /// Empty if none is named.
    pub namespace: &'f str,
    pub is_all_namespaces: bool,
    pub is_prefix: bool,
    /// Whether `namespace/NAME` stands for all that is in it, too.
    pub includes_contents: bool,
    /// The API server's `--etcd-prefix`.
    pub registry: &'f str,
}

#[derive(Clone, Debug)]
pub struct KeySelection {
    pub registry: KubeRegistry,
    pub(super) choice: KeyChoice,
}

#[derive(Clone, Debug)]
pub(super) enum KeyChoice {
    Key(Vec<u8>),
    Prefix(Vec<u8>),
    Objects(ObjectChoice),
}

#[derive(Clone, Debug)]
pub(super) struct ObjectChoice {
    pub(super) scope: NamespaceScope,
    /// Without any, it is all objects of the scope.
    pub(super) patterns: Vec<ObjectPattern>,
    /// A single word such as `app/one` may also be a key.
    key: Option<Vec<u8>>,
    includes_contents: bool,
}

#[derive(Clone, Debug)]
pub(super) enum NamespaceScope {
    /// As for kubectl without a flag.
    Default,
    Named(String),
    All,
}

/// `KIND` or `KIND/NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ObjectPattern {
    pub(super) kind: String,
    pub(super) name: Option<String>,
}

impl ObjectPattern {
    pub(super) fn parse(word: &str) -> ObjectPattern {
        let (kind, name) = word.split_once('/').map_or((word, None), |it| (it.0, Some(it.1)));
        ObjectPattern { kind: kind.to_lowercase(), name: name.map(str::to_owned) }
    }

    /// Takes `KIND/NAME...`, or `KIND,KIND...` with any number of names after it.
    fn parse_all(words: &[Vec<u8>]) -> Vec<ObjectPattern> {
        let words = Vec::from_iter(words.iter().map(|word| String::from_utf8_lossy(word)));
        match &words[..] {
            [kinds, names @ ..] if !words.iter().any(|word| word.contains('/')) => {
                let with_names = |kind: &str| match names {
                    [] => vec![ObjectPattern::parse(kind)],
                    _ => names
                        .iter()
                        .map(|it| ObjectPattern::parse(&format!("{kind}/{it}")))
                        .collect(),
                };
                kinds.split(',').flat_map(with_names).collect()
            }
            _ => words.iter().map(|word| ObjectPattern::parse(word)).collect(),
        }
    }

    fn has_name(&self, name: &str) -> bool {
        self.name.as_ref().is_none_or(|own| own == name)
    }

    pub(super) fn matches(&self, registry: &KubeRegistry, it: ObjectKey<'_>) -> bool {
        self.has_name(it.name) && it.is_kubernetes() && registry.is_called(it.resource, &self.kind)
    }
}

impl fmt::Display for ObjectPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.kind.escape_debug())?;
        self.name.iter().try_for_each(|name| write!(f, "/{}", name.escape_debug()))
    }
}

impl ObjectChoice {
    fn is_in_scope(&self, it: ObjectKey<'_>) -> bool {
        match &self.scope {
            NamespaceScope::Default => it.home() == "default",
            NamespaceScope::Named(name) => it.home() == name,
            NamespaceScope::All => it.is_kubernetes(),
        }
    }

    /// As with kubectl, the scope does not limit the kinds of the whole cluster.
    fn matching(
        &self,
        registry: &KubeRegistry,
        it: ObjectKey<'_>,
    ) -> impl Iterator<Item = &ObjectPattern> {
        let is_near = self.is_in_scope(it) || it.namespace.is_empty();
        self.patterns.iter().filter(move |pattern| is_near && pattern.matches(registry, it))
    }

    /// The namespaces that are named as objects, and stand for their contents too.
    fn whole_namespaces(&self, registry: &KubeRegistry) -> impl Iterator<Item = &str> {
        let patterns = self.patterns.iter().filter(|_| self.includes_contents);
        let patterns = patterns.filter(|it| registry.is_called(NAMESPACES, &it.kind));
        patterns.filter_map(|pattern| pattern.name.as_deref())
    }
}

impl KeySelection {
    /// `None`: the words and the flags do not fit together.
    #[must_use]
    pub fn parse(words: &[Vec<u8>], flags: SelectionFlags<'_>) -> Option<KeySelection> {
        let scope = match (flags.namespace, flags.is_all_namespaces) {
            ("", false) => NamespaceScope::Default,
            ("", true) => NamespaceScope::All,
            (name, false) => NamespaceScope::Named(name.to_owned()),
            (_, true) => return None,
        };
        let has_scope = !matches!(scope, NamespaceScope::Default);
        let key = match words {
            [key] if !has_scope => Some(key.clone()),
            _ => None,
        };
        let choice = match key {
            _ if flags.is_prefix => KeyChoice::Prefix(key?),
            _ if words.iter().any(|word| word.starts_with(b"/")) => KeyChoice::Key(key?),
            _ if words.is_empty() && !has_scope => return None,
            _ => {
                let (patterns, includes_contents) =
                    (ObjectPattern::parse_all(words), flags.includes_contents);
                KeyChoice::Objects(ObjectChoice { scope, patterns, key, includes_contents })
            }
        };
        Some(KeySelection { registry: KubeRegistry::new(flags.registry), choice })
    }

    /// All keys of the store.
    #[must_use]
    pub fn everything(registry: &str) -> KeySelection {
        KeySelection {
            registry: KubeRegistry::new(registry),
            choice: KeyChoice::Prefix(Vec::new()),
        }
    }

    pub(super) fn has(&self, key: &[u8]) -> bool {
        let objects = match &self.choice {
            KeyChoice::Key(own) => return key == own,
            KeyChoice::Prefix(prefix) => return key.starts_with(prefix),
            KeyChoice::Objects(objects) => objects,
        };
        let it = self.registry.parse(key);
        objects.key.as_deref() == Some(key)
            || objects.patterns.is_empty() && objects.is_in_scope(it)
            || objects.matching(&self.registry, it).next().is_some()
            || objects.whole_namespaces(&self.registry).any(|name| name == it.namespace)
    }

    /// Whether a custom resource may turn out to be selected, once its definition is known.
    pub(super) fn may_have(&self, it: ObjectKey<'_>) -> bool {
        let is_defined = |key: Vec<u8>| self.has(&key);
        it.is_custom()
            && (self.patterns().iter().any(|pattern| pattern.has_name(it.name))
                || self.registry.definition_of(it.resource).is_some_and(is_defined))
    }

    /// Whether all objects of a namespace are selected, as one of no real kind then is.
    pub(super) fn has_all_of(&self, namespace: &str) -> bool {
        self.has(&self.registry.key(ObjectKey { resource: "-", namespace, name: "-" }))
    }

    /// Whether a key is selected because of one of the patterns.
    pub(super) fn is_matched(&self, pattern: &ObjectPattern, key: &[u8]) -> bool {
        let KeyChoice::Objects(objects) = &self.choice else { return false };
        objects.matching(&self.registry, self.registry.parse(key)).any(|own| own == pattern)
    }

    /// Whether the operator has named this very key.
    pub(super) fn names(&self, key: &[u8]) -> bool {
        match &self.choice {
            KeyChoice::Key(own) => key == own,
            KeyChoice::Prefix(_) => false,
            KeyChoice::Objects(objects) => {
                let mut matching = objects.matching(&self.registry, self.registry.parse(key));
                objects.key.as_deref() == Some(key) || matching.any(|it| it.name.is_some())
            }
        }
    }

    pub(super) fn patterns(&self) -> &[ObjectPattern] {
        match &self.choice {
            KeyChoice::Objects(objects) => &objects.patterns,
            KeyChoice::Key(_) | KeyChoice::Prefix(_) => &[],
        }
    }

    /// The namespaces that the operator has named.
    pub(super) fn namespaces(&self) -> Vec<&str> {
        let KeyChoice::Objects(objects) = &self.choice else { return Vec::new() };
        objects.whole_namespaces(&self.registry).chain(self.only_namespace()).collect()
    }

    fn only_namespace(&self) -> Option<&str> {
        match &self.choice {
            KeyChoice::Key(key) | KeyChoice::Prefix(key) => {
                Some(self.registry.parse(key).namespace).filter(|name| !name.is_empty())
            }
            KeyChoice::Objects(ObjectChoice { scope: NamespaceScope::Named(name), .. }) => {
                Some(name)
            }
            KeyChoice::Objects(_) => None,
        }
    }

    /// Whether an object may own a selected one, or be owned by one.
    pub(super) fn is_related(&self, it: ObjectKey<'_>) -> bool {
        let registry = self.registry.prefix.as_bytes();
        let has_objects = match &self.choice {
            KeyChoice::Key(key) | KeyChoice::Prefix(key) => {
                key.starts_with(registry) || registry.starts_with(key)
            }
            KeyChoice::Objects(_) => true,
        };
        let is_near = |only: &str| it.namespace.is_empty() || it.namespace == only;
        has_objects
            && it.is_kubernetes()
            && it.resource != "events"
            && self.only_namespace().is_none_or(is_near)
    }

    /// Whether objects may come back that are not selected, because selected ones own them.
    pub(super) fn may_have_dependents(&self) -> bool {
        let folder = self.registry.folder(DEFINITIONS);
        match &self.choice {
            KeyChoice::Key(key) | KeyChoice::Prefix(key) => {
                key.starts_with(&folder) || folder.starts_with(key)
            }
            KeyChoice::Objects(objects) => !objects.patterns.is_empty(),
        }
    }

    /// Whether the operator asks for some kinds or keys, and so wants to see all of their changes.
    pub(super) fn is_narrow(&self) -> bool {
        match &self.choice {
            KeyChoice::Key(_) => true,
            KeyChoice::Prefix(prefix) => !self.registry.prefix.as_bytes().starts_with(prefix),
            KeyChoice::Objects(objects) => {
                objects.patterns.len() > objects.whole_namespaces(&self.registry).count()
            }
        }
    }

    /// Whether the command line has a key or a prefix.
    pub(super) fn has_key(&self) -> bool {
        matches!(&self.choice, KeyChoice::Key(own) | KeyChoice::Prefix(own) if !own.is_empty())
    }

    /// A key in the operator's terms: as a key if the command line has one, and else by its name.
    #[must_use]
    pub fn label(&self, key: &[u8]) -> String {
        if self.has_key() { printable(key) } else { self.registry.name(key) }
    }
}
