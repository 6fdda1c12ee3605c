use serde_json::json;

use super::*;
use crate::backup::undo::tests::{
    ModelStore, SHOP, WIDGETS, encrypted, object, owned, plain, selection, terminating,
};

/// A key, and its value. An empty one is a deletion.
type Change<'c> = (&'c str, Vec<u8>);

const GONE: Vec<u8> = Vec::new();
const RECORD: &str = "secrets/shop/sh.helm.release.v1.web.v2";

/// The lines of `--deletions`, each as its revision, its key or its number of keys, and the
/// suggestion. The first change has the revision 2, and each is a second after the last.
/// The archive lacks the changes of the ranges, and has a base after each.
fn deletions(line: &str, changes: &[Change<'_>], gaps: &[std::ops::Range<usize>]) -> Vec<String> {
    let (mut store, mut lines) = (ModelStore::default(), Vec::new());
    let tell = &mut |selection: &KeySelection, event| {
        if let JournalEvent::Line(line) = event {
            let what = match line.burst.values().map(|(count, _)| count).sum() {
                0_usize => selection.registry.short_name(&line.key),
                count => count.to_string(),
            };
            let suggestion = match line.suggestion.expect("it is a deletion") {
                Suggestion::Exact(_, revision) => revision.to_string(),
                Suggestion::LastKnown(_, revision) => format!("last {revision}"),
                doubt => format!("{doubt:?}"),
            };
            lines.push(format!("{} {what}: {suggestion}", line.revisions.0));
        }
        true
    };
    let mut journal = Journal::new(selection(line), 0, true, true, tell);
    for (at, (path, value)) in changes.iter().enumerate() {
        let mark = |revision: i64| TimeMark { revision, time_ms: 1_000 * revision.cast_unsigned() };
        if gaps.iter().any(|gap| gap.end == at) {
            journal.causes.is_some().then(|| journal.end(None));
            let mut causes = DeletionCauses::new(Timeline(1), mark(store.revision()));
            store.records.iter().for_each(|record| journal.load(&mut causes, record));
            journal.begin(causes);
        }
        if value.is_empty() {
            store.delete(path)
        } else {
            store.set(path, value.clone())
        }
        if !gaps.iter().any(|gap| gap.contains(&at)) {
            journal.add(store.records.last().expect("it was added"));
            journal.pass(mark(store.revision()));
        }
    }
    journal.end(None);
    lines
}

/// The same for an archive that has all changes.
fn all_deletions(line: &str, changes: &[Change<'_>]) -> Vec<String> {
    deletions(line, changes, std::slice::from_ref(&(0..0)))
}

#[test]
fn a_namespace_takes_its_objects_along_and_its_former_life_does_not_count() {
    let maps = ["a", "b", "c", "d", "e"].map(|name| format!("configmaps/shop/{name}"));
    let mut changes = vec![(SHOP, plain("n"))];
    changes.extend(maps.iter().map(|path| (&path[..], plain(path))));
    changes.extend([(SHOP, terminating("n")), ("events/shop/e", GONE)]);
    changes.extend(maps.iter().map(|path| (&path[..], GONE)));
    changes.extend([(SHOP, GONE), (SHOP, plain("new")), (&maps[0], plain("x")), (&maps[0], GONE)]);
    let expected = ["8 namespace/shop: 7", "10 6: 7", "18 configmap/a: 17"];
    assert_eq!(all_deletions("-n shop", &changes), expected);
    assert_eq!(all_deletions("-n shop cm/b", &changes), ["11 configmap/b: 7"]);
}

#[test]
fn a_definition_and_an_owner_take_others_along() {
    let (widget, secret) = ("example.com/widgets/shop/w", "secrets/shop/s");
    let changes = [
        (WIDGETS, plain("d")),
        (widget, plain("w")),
        (secret, owned("s", "Widget", "w")),
        (WIDGETS, terminating("d")),
        (widget, GONE),
        (WIDGETS, GONE),
        (secret, GONE),
        // After an undelete the owner is no cause any more.
        (widget, plain("w")),
        (secret, owned("s", "Widget", "w")),
        (secret, GONE),
    ];
    assert_eq!(all_deletions("-n shop secrets", &changes), ["8 secret/s: 4", "11 secret/s: 10"]);
}

#[test]
fn an_uninstallation_begins_with_the_update_of_its_record() {
    let status = |status: &str| object("r", json!({"metadata": {"labels": {"status": status}}}));
    let annotations =
        json!({"meta.helm.sh/release-name": "web", "meta.helm.sh/release-namespace": "shop"});
    let (role, other, old) =
        ("clusterroles/web", "configmaps/shop/c", "secrets/shop/sh.helm.release.v1.web.v1");
    let readable = [plain("o"), status("pending"), status("deployed"), status("uninstalling")];
    for [first, pending, deployed, uninstalling] in [readable, [(); 4].map(|()| encrypted("k"))] {
        let changes = [
            (old, first),
            (RECORD, pending),
            (role, object("role", json!({"metadata": {"annotations": annotations}}))),
            (RECORD, deployed),
            (other, plain("c")),
            (old, GONE),
            (RECORD, uninstalling),
            (role, GONE),
            (other, GONE),
            (RECORD, GONE),
        ];
        let mut lines = all_deletions("", &changes);
        lines.retain(|line| *line != "8 secret/sh.helm.release.v1.web.v2: 7");
        let expected =
            ["9 clusterrole/web: 7", "10 configmap/c: 9", "11 secret/sh.helm.release.v1.web.v2: 7"];
        assert_eq!(lines, expected);
    }
}

#[test]
fn an_encrypted_update_begins_an_uninstallation_only_if_that_comes_to_its_end() {
    let (secret, hidden) = ("secrets/shop/db", || encrypted("k"));
    let (update, edit) = ((RECORD, hidden()), ("configmaps/shop/other", plain("c")));
    let (deletion, purge) = ((secret, GONE), (RECORD, GONE));
    let installed = [(SHOP, plain("n")), (secret, hidden()), update.clone(), update.clone()];
    let doomed = (SHOP, terminating("n"));
    // The suggestions right after the installation, and if that is long ago.
    for (later, expected) in [
        (&[&update, &deletion, &purge][..], ["5", "5"]),
        (&[&update, &deletion, &edit, &purge], ["5", "5"]),
        (&[&update, &edit, &deletion, &purge], ["Encrypted", "5"]),
        (&[&update, &deletion, &update], ["Encrypted", "5"]),
        (&[&update, &update, &deletion, &purge], ["Encrypted", "5"]),
        (&[&update, &edit, &update, &deletion, &purge], ["Encrypted", "Encrypted"]),
        (&[&update, &edit, &deletion], ["7", "7"]),
        (&[&update, &update, &deletion], ["7", "7"]),
        (&[&update, &doomed, &deletion, &purge], ["6", "6"]),
    ] {
        let changes = Vec::from_iter(installed.iter().chain(later.iter().copied()).cloned());
        let suggestions = [0..0, 0..4].map(|gap| {
            let lines = deletions("-n shop secret/db", &changes, &[gap]);
            lines[0].rsplit(' ').next().expect("a suggestion").to_owned()
        });
        assert_eq!(suggestions, expected, "{:?}", Vec::from_iter(later.iter().map(|it| it.0)));
    }
}

#[test]
fn an_owner_that_went_unseen_leaves_no_exact_revision() {
    let (owner, secret) = ("configmaps/shop/c", "secrets/shop/s");
    let changes = [
        (SHOP, plain("n")),
        (owner, plain("c")),
        (secret, owned("s", "ConfigMap", "c")),
        (owner, GONE),
        (secret, GONE),
    ];
    let (line, late) = ("-n shop secrets", std::slice::from_ref(&(0..4)));
    assert_eq!(deletions(line, &changes, late), ["6 secret/s: OwnerUnseen"]);
    assert_eq!(deletions(line, &changes, &[0..0, 3..4]), ["6 secret/s: last 4"]);
}

#[test]
fn routine_deletions_have_no_line_unless_they_are_asked_for() {
    let finished = json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}});
    let objects = [
        ("pods/shop/p", owned("p", "ReplicaSet", "r")),
        ("example.com/ports/shop/p", owned("port", "Pod", "p")),
        ("events/shop/e", plain("e")),
        ("jobs/shop/done", object("j", finished)),
        ("pods/shop/bare", plain("b")),
        ("jobs/shop/running", plain("k")),
        ("persistentvolumeclaims/shop/c", owned("c", "Pod", "p")),
    ];
    let changes = [objects.clone(), objects.map(|(path, _)| (path, GONE))].concat();
    assert_eq!(
        all_deletions("", &changes),
        ["13 pod/bare: 12", "14 job/running: 13", "15 persistentvolumeclaim/c: 8"]
    );
    assert_eq!(all_deletions("-n shop pods", &changes), ["9 pod/p: 8", "13 pod/bare: 12"]);
}

#[test]
fn a_burst_ends_at_an_object_that_its_revision_does_not_have() {
    let maps = ["a", "b", "c", "d", "e"].map(|name| format!("configmaps/shop/{name}"));
    let web = |generation: u8, replicas: u8| {
        let fields = json!({"metadata": {"generation": generation}, "status": replicas});
        ("deployments/shop/web", object("w", fields))
    };
    for (update, expected) in
        [(web(1, 2), &["8 6: 7"][..]), (web(2, 1), &["8 5: 7", "14 deployment/web: 13"])]
    {
        let mut changes = vec![web(1, 1)];
        changes.extend(maps.iter().map(|path| (&path[..], plain(path))));
        changes.extend(maps.iter().map(|path| (&path[..], GONE)));
        changes.extend([update, ("deployments/shop/web", GONE)]);
        assert_eq!(all_deletions("-n shop", &changes), expected);
    }
}

#[test]
fn a_finalizer_does_not_hide_a_deletion() {
    let claim = "persistentvolumeclaims/shop/c";
    let changes =
        [(claim, plain("c")), (claim, terminating("c")), (claim, terminating("c")), (claim, GONE)];
    let (name, line) = ("persistentvolumeclaim/c", "-n shop");
    assert_eq!(all_deletions(line, &changes[..2]), [format!("3 {name}: 2")]);
    assert_eq!(all_deletions(line, &changes)[1], format!("5 {name}: 2"));
    let late = std::slice::from_ref(&(0..2));
    assert_eq!(deletions(line, &changes, late), [format!("5 {name}: BeganEarlier")]);
}

#[test]
fn encryption_leaves_a_deletion_without_a_revision() {
    let (map, widget) = ("configmaps/shop/c", "example.com/widgets/other/w");
    let mut changes =
        Vec::from([SHOP, map, map, SHOP, widget, widget].map(|it| (it, encrypted("k"))));
    changes.extend([map, SHOP, widget].map(|path| (path, GONE)));
    let expected = [
        "5 namespace/shop: 4",
        "8 configmap/c: Encrypted",
        "9 namespace/shop: Encrypted",
        "10 widget.example.com/w: Encrypted",
    ];
    assert_eq!(all_deletions("", &changes), expected);
}

#[test]
fn a_deletion_in_a_gap_is_found_by_the_states_around_it() {
    let [gone, new, held, kept] =
        ["secrets/a/gone", "secrets/b/new", "secrets/c/held", "secrets/d/kept"];
    let mut changes = Vec::from([gone, new, held, kept].map(|path| (path, plain(path))));
    changes.extend([(gone, GONE), (new, GONE), (new, plain("other")), (held, terminating(held))]);
    changes.push((held, GONE));
    let expected = [
        "9 secret/gone: last 5",
        "9 secret/new: last 5",
        "9 secret/held: last 5",
        "10 secret/held: last 5",
    ];
    assert_eq!(deletions("", &changes, &[0..0, 4..8]), expected);
}
