//! Guesses what the operator has meant, when the archive has none of the selected keys.

use std::collections::BTreeSet;

use super::registry::{NAMESPACES, ObjectKey, printable};
use super::selection::{KeyChoice, KeySelection, NamespaceScope};
use crate::console::args::typos;

const GUESSES_MAX: usize = 5;
/// Every cluster has this key, after its API server's prefix.
const SYSTEM_NAMESPACE: &[u8] = b"/namespaces/kube-system";

/// Sees the keys of the archive pass by.
#[derive(Default)]
pub(super) struct SelectionHints {
    has_match: bool,
    has_objects: bool,
    prefixes: BTreeSet<String>,
    /// Each with its distance from what was asked for.
    guesses: BTreeSet<(usize, String)>,
}

/// The number of typos between two names, if it is small for their length.
fn distance(typed: &str, name: &str) -> Option<usize> {
    let limit = (typed.len() / 2).min(2);
    let is_near = typed.len().abs_diff(name.len()) <= limit;
    is_near.then(|| typos(typed, name)).filter(|count| *count <= limit)
}

impl SelectionHints {
    pub(super) fn see(&mut self, selection: &KeySelection, key: &[u8], is_selected: bool) {
        if let Some(prefix) = key.strip_suffix(SYSTEM_NAMESPACE)
            && self.prefixes.len() < GUESSES_MAX
        {
            self.prefixes.insert(printable(if prefix.is_empty() { b"/" } else { prefix }));
        }
        let it = selection.registry.parse(key);
        self.has_match |= is_selected;
        self.has_objects |= it.is_kubernetes();
        if !self.has_match && it.is_kubernetes() && it.resource != "events" {
            self.guesses.extend(guess(selection, key, it));
            while self.guesses.len() > GUESSES_MAX {
                self.guesses.pop_last();
            }
        }
    }

    /// Sentences for the operator. There are none if the selection looks right.
    pub(super) fn texts(&self, selection: &KeySelection) -> Vec<String> {
        let own = selection.registry.prefix.trim_end_matches('/');
        let is_own = self.prefixes.iter().any(|prefix| prefix.trim_end_matches('/') == own);
        let is_named = matches!(selection.choice, KeyChoice::Objects(_)) && !self.has_match;
        let mut texts = Vec::new();
        let has_found = is_own || self.has_match && self.has_objects;
        if !has_found && !self.prefixes.is_empty() {
            let prefixes = Vec::from_iter(self.prefixes.iter().cloned()).join(" or ");
            texts.push(format!(
                "The archive has no cluster below {own}. Give the API server's prefix: \
                 --etcd-prefix {prefixes}"
            ));
        } else if is_named && !self.has_objects {
            texts.push(format!("The archive has no object below {own}: check --etcd-prefix."));
        }
        if !self.has_match && !self.guesses.is_empty() {
            let guesses = Vec::from_iter(self.guesses.iter().map(|(_, text)| &text[..]));
            texts.push(format!("Did you mean this?\n  {}", guesses.join("\n  ")));
        }
        texts
    }
}

/// The words that would select an object, if they are like those that were typed.
fn guess(selection: &KeySelection, key: &[u8], it: ObjectKey<'_>) -> Option<(usize, String)> {
    let registry = &selection.registry;
    let kind = || match it.namespace {
        "" => registry.plural(it.resource),
        namespace => format!("-n {} {}", namespace.escape_debug(), registry.plural(it.resource)),
    };
    let objects = match &selection.choice {
        KeyChoice::Key(own) => {
            let mut parts = str::from_utf8(own).ok()?.rsplit('/');
            let count = distance(parts.next()?, it.name)?;
            let others =
                parts.filter(|part| *part == it.namespace || registry.is_called(it.resource, part));
            return Some((count + 2 - others.take(2).count(), registry.name(key)));
        }
        KeyChoice::Prefix(own) => {
            let parts = || str::from_utf8(own).unwrap_or_default().split('/');
            let is_elsewhere = !parts().any(|part| part == it.namespace && !part.is_empty());
            let has_kind = parts().any(|part| registry.is_called(it.resource, part));
            return has_kind.then(|| (usize::from(is_elsewhere), kind()));
        }
        KeyChoice::Objects(objects) => objects,
    };
    let namespace = match &objects.scope {
        NamespaceScope::Named(name) => name,
        NamespaceScope::Default => "default",
        NamespaceScope::All => it.namespace,
    };
    if objects.patterns.is_empty() {
        let count = distance(namespace, it.name).filter(|_| it.resource == NAMESPACES)?;
        return Some((count, format!("-n {}", it.name.escape_debug())));
    }
    let is_elsewhere = usize::from(!it.namespace.is_empty() && it.namespace != namespace);
    let guesses = objects.patterns.iter().filter_map(|pattern| {
        let has_kind = || registry.is_called(it.resource, &pattern.kind);
        let Some(name) = &pattern.name else {
            let plural = registry.plural(it.resource);
            let count = distance(&pattern.kind, plural.split('.').next()?);
            return Some((is_elsewhere + if has_kind() { 0 } else { count? }, kind()));
        };
        let count = distance(name, it.name)? + is_elsewhere + usize::from(!has_kind());
        (count <= 2).then(|| (count, registry.name(key)))
    });
    guesses.min()
}
