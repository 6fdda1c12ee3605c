//! Guesses what the operator has meant, when the archive has none of the selected keys.

use std::collections::{BTreeMap, BTreeSet};

use super::registry::{NAMESPACES, printable};
use super::selection::{KeyChoice, KeySelection, NamespaceScope, ObjectPattern};
use crate::console::args::typos;

const GUESSES_MAX: usize = 5;
const DISTANCE_MAX: usize = 2;
/// Every cluster has this key, after its API server's prefix.
const SYSTEM_NAMESPACE: &[u8] = b"/namespaces/kube-system";

/// Sees the keys of the archive pass by.
#[derive(Default)]
pub(super) struct SelectionHints {
    has_objects: bool,
    prefixes: BTreeSet<String>,
    /// The places of the patterns that a key has matched. Any other selection has the place 0.
    matched: BTreeSet<usize>,
    /// For the other places: guesses, each with its distance from what was asked for.
    guesses: BTreeMap<usize, BTreeSet<(usize, String)>>,
}

/// The number of typos between two names, if it is small for their length.
fn distance(typed: &str, name: &str) -> Option<usize> {
    let limit = typed.len().div_ceil(2).min(DISTANCE_MAX);
    let is_near = typed.len().abs_diff(name.len()) <= limit;
    let count = is_near.then(|| typos(typed, name)).filter(|count| *count <= limit);
    count.or(name.starts_with(typed).then_some(DISTANCE_MAX))
}

impl SelectionHints {
    pub(super) fn see(&mut self, selection: &KeySelection, key: &[u8], is_selected: bool) {
        if let Some(prefix) = key.strip_suffix(SYSTEM_NAMESPACE)
            && self.prefixes.len() < GUESSES_MAX
        {
            self.prefixes.insert(printable(if prefix.is_empty() { b"/" } else { prefix }));
        }
        let (it, patterns) = (selection.registry.parse(key), selection.patterns());
        self.has_objects |= it.is_kubernetes();
        for place in 0..patterns.len().max(1) {
            if self.matched.contains(&place) {
                continue;
            } else if is_selected
                && (patterns.len() < 2 || selection.is_matched(&patterns[place], key))
            {
                self.matched.insert(place);
                self.guesses.remove(&place);
            } else if it.is_kubernetes() && it.resource != "events" {
                let guesses = self.guesses.entry(place).or_default();
                guesses.extend(guess(selection, patterns.get(place), key));
                if guesses.len() > GUESSES_MAX {
                    guesses.pop_last();
                }
            }
        }
    }

    /// Sentences for the operator. There are none if the selection looks right.
    pub(super) fn texts(&self, selection: &KeySelection) -> Vec<String> {
        let (own, patterns) =
            (selection.registry.prefix.trim_end_matches('/'), selection.patterns());
        let has_found = self.prefixes.iter().any(|prefix| prefix.trim_end_matches('/') == own)
            || !self.matched.is_empty() && selection.has_key();
        let mut texts = Vec::new();
        if !has_found && !self.prefixes.is_empty() {
            let prefixes = Vec::from_iter(self.prefixes.iter().cloned()).join(" or ");
            texts.push(format!(
                "The archive has no cluster below {own}/. Give the API server's prefix: \
                 --etcd-prefix {prefixes}"
            ));
        } else if self.matched.is_empty() && !self.has_objects && !selection.has_key() {
            texts.push(format!("The archive has no object below {own}/: check --etcd-prefix."));
        }
        let unmatched = patterns.iter().enumerate().filter(|(at, _)| !self.matched.contains(at));
        let unmatched = unmatched.filter(|_| patterns.len() > 1);
        texts.extend(unmatched.map(|(_, pattern)| format!("Nothing matches {pattern}.")));
        let guesses = Vec::from_iter(self.guesses.values().flatten().map(|(_, text)| &text[..]));
        texts.extend(
            (!guesses.is_empty())
                .then(|| format!("Did you mean this?\n  {}", guesses.join("\n  "))),
        );
        texts
    }
}

/// The words that would select an object, if they are like those that were typed.
fn guess(
    selection: &KeySelection,
    pattern: Option<&ObjectPattern>,
    key: &[u8],
) -> Option<(usize, String)> {
    let (registry, it) = (&selection.registry, selection.registry.parse(key));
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
    let Some(pattern) = pattern else {
        let count = distance(namespace, it.name).filter(|_| it.resource == NAMESPACES)?;
        return Some((count, format!("-n {}", it.name.escape_debug())));
    };
    let is_elsewhere = usize::from(!it.namespace.is_empty() && it.namespace != namespace);
    let has_kind = || registry.is_called(it.resource, &pattern.kind);
    let count = match &pattern.name {
        // The kind is missing.
        None if pattern.kind == it.name => 0,
        None if has_kind() => return Some((is_elsewhere, kind())),
        None => {
            let count = distance(&pattern.kind, registry.plural(it.resource).split('.').next()?)?;
            return Some((is_elsewhere + count, kind()));
        }
        Some(name) if name == it.name => usize::from(!has_kind()),
        Some(name) => distance(name, it.name).filter(|_| has_kind())?,
    };
    Some((count + is_elsewhere, registry.name(key)))
}
