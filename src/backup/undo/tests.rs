use std::collections::BTreeMap;

use prost::Message as _;
use serde_json::{Value, json};

use super::journal::OpenLines;
use super::kube_object::{KubeObject, StoredEnvelope, StoredMetadata, StoredObject, StoredOwner};
use super::*;
use crate::backup::TimeMark;
use crate::base::Sub;
use crate::base::prng::Prng;
use crate::base::record::Record;
use crate::offline::import::record_of_event;
use crate::sim::backup::bucket::ModelBucket;
use crate::wire::mvccpb::{Event, KeyValue, event::EventType};

const NAMESPACE: &str = "namespaces/shop";

fn object(uid: &str, owner: &str, is_being_deleted: bool) -> Vec<u8> {
    let (kind, name) = ("ReplicaSet".to_owned(), owner.to_owned());
    let owners =
        Vec::from_iter((!owner.is_empty()).then(|| StoredOwner { kind, uid: name.clone(), name }));
    let deletion_timestamp = is_being_deleted.then(|| vec![8, 1]);
    let metadata = Some(StoredMetadata { uid: uid.to_owned(), deletion_timestamp, owners });
    let envelope = StoredEnvelope { object: StoredObject { metadata }.encode_to_vec() };
    [&b"k8s\0"[..], &envelope.encode_to_vec()].concat()
}

fn custom(uid: &str, spec: &Value) -> Vec<u8> {
    json!({"metadata": {"uid": uid}, "spec": spec}).to_string().into()
}

/// Without a value it is a deletion. Events have a lease.
fn record(path: &str, value: &[u8], revision: i64, version: i64) -> Record {
    let kv = KeyValue {
        key: format!("/registry/{path}").into(),
        mod_revision: revision,
        ..KeyValue::default()
    };
    let (create_revision, lease) = (revision + 1 - version, i64::from(path.starts_with("events")));
    let event = match value {
        [] => Event { r#type: EventType::Delete.into(), kv: Some(kv), prev_kv: None },
        _ => Event {
            kv: Some(KeyValue {
                value: value.to_vec().into(),
                create_revision,
                version,
                lease,
                ..kv
            }),
            ..Event::default()
        },
    };
    record_of_event(&event, Sub(0)).expect("a change")
}

fn shop() -> KeySelection {
    KeySelection {
        choice: KeyChoice::Namespace("shop".to_owned()),
        registry: "/registry".to_owned(),
    }
}

struct Live(BTreeMap<Vec<u8>, Vec<u8>>);

impl LiveCluster for Live {
    fn get(&mut self, key: &[u8]) -> Result<Option<LiveKey>, String> {
        Ok(self.0.get(key).map(|value| LiveKey {
            key: key.to_vec(),
            value: value.clone(),
            create_revision: 99,
            version: 2,
        }))
    }

    fn scan(&mut self, prefix: &[u8], visit: &mut dyn FnMut(LiveKey)) -> Result<(), String> {
        let keys: Vec<_> = self.0.keys().filter(|key| key.starts_with(prefix)).cloned().collect();
        keys.iter()
            .try_for_each(|key| self.get(key).map(|live| visit(live.expect("it was listed"))))
    }
}

type Objects<'a> = &'a [(&'a str, Vec<u8>)];

fn plan(
    selection: KeySelection,
    then: Objects<'_>,
    now: Objects<'_>,
) -> Result<UndeletePlan, String> {
    let mut state = SelectedState::new(selection, &ModelBucket::new(0))?;
    then.iter()
        .zip(2..)
        .try_for_each(|((path, value), revision)| state.add(&record(path, value, revision, 1)))?;
    let now = now.iter().map(|(path, value)| (format!("/registry/{path}").into(), value.clone()));
    UndeletePlan::make(&state, &mut Live(now.collect()))
}

fn paths<'k>(keys: impl IntoIterator<Item = &'k Vec<u8>>) -> Vec<String> {
    keys.into_iter()
        .map(|key| String::from_utf8_lossy(&key["/registry/".len()..]).into_owned())
        .collect()
}

#[test]
fn the_namespace_comes_first_and_owners_precede_their_dependents() {
    let then = [
        ("pods/shop/adopted", object("p", "r", false)),
        ("secrets/shop/s", b"k8s:enc:aescbc:v1:key1:...".to_vec()),
        (NAMESPACE, object("n", "", false)),
        ("replicasets/shop/r", object("r", "d", false)),
        ("deployments/shop/d", object("d", "", false)),
        ("configmaps/shop/a", object("a", "b", false)),
        ("configmaps/shop/b", object("b", "a", false)),
        ("pods/other/shop", object("o", "", false)),
        ("example.com/clusterwidgets/shop", custom("c", &Value::Null)),
        ("persistentvolumeclaims/shop/data", object("v", "", false)),
    ];
    let plan = plan(shop(), &then, &[]).expect("a plan");
    let expected = [2, 9, 4, 3, 0, 1, 6, 5].map(|at| then[at].0);
    assert_eq!((paths(&plan.writes), plan.unread), (expected.map(str::to_owned).into(), 1));
}

#[test]
fn claims_come_back_together_with_their_stateful_set() {
    let encrypted = || b"k8s:enc:".to_vec();
    let then = [
        (NAMESPACE, object("n", "", false)),
        ("statefulsets/shop/owner", object("s", "", false)),
        ("statefulsets/shop/my-db", encrypted()),
        ("configmaps/shop/later", encrypted()),
        ("persistentvolumeclaims/shop/data-owner-1", object("c", "s", false)),
        ("persistentvolumeclaims/shop/big-data-my-db-12", encrypted()),
        ("persistentvolumeclaims/shop/data-other-1", encrypted()),
    ];
    let plan = plan(shop(), &then, &[]).expect("a plan");
    assert_eq!(paths(&plan.writes), [0, 1, 4, 2, 5, 3, 6].map(|at| then[at].0));
}

#[test]
fn the_plan_warns_of_what_kubernetes_may_delete_again() {
    let namespace = (NAMESPACE, object("n", "", false));
    let then = [namespace.clone(), ("pods/shop/p", object("p", "r", false))];
    let warnings = |now: Objects<'_>| plan(shop(), &then, now).expect("a plan").warnings.join("\n");
    let owner = |uid| [namespace.clone(), ("replicasets/shop/r", object(uid, "", false))];
    assert_eq!(warnings(&owner("r")), "");
    for now in [&owner("new")[..], &[]] {
        assert!(warnings(now).contains("1 in all, such as /registry/pods/shop/p"));
    }
    assert!(warnings(&[(NAMESPACE, b"k8s:enc:".to_vec())]).contains("may be terminating"));

    let mut state = SelectedState::new(shop(), &ModelBucket::new(0)).expect("a file");
    state.add(&record(NAMESPACE, b"k8s:enc:", 5, 2)).expect("room");
    let plan = UndeletePlan::make(&state, &mut Live(BTreeMap::new())).expect("a plan");
    assert!(plan.warnings[0].contains("may have been terminating"));
}

#[test]
fn an_encrypted_object_that_has_changed_is_not_called_new() {
    let [then, now] = [b"k8s:enc:1", b"k8s:enc:2"].map(|it| [("secrets/shop/s", it.to_vec())]);
    assert!(plan(shop(), &then, &now).is_ok_and(|it| it.skipped[0].1.contains("may be the old")));
}

#[test]
fn a_claim_that_was_created_again_is_counted() {
    let claim = |uid| [("persistentvolumeclaims/shop/c", object(uid, "", false))];
    let count = |now| plan(shop(), &claim("old"), &claim(now)).map(|it| it.recreated_claims);
    assert_eq!((count("old"), count("new")), (Ok(0), Ok(1)));
}

#[test]
fn what_cannot_come_back_is_named() {
    let service = |uid, ip: &str, port: u16| {
        custom(uid, &json!({"clusterIP": ip, "ports": [{"nodePort": port}]}))
    };
    let then = [
        (NAMESPACE, object("n", "", false)),
        ("events/shop/e", object("e", "", false)),
        ("pods/shop/going", object("g", "", true)),
        ("serviceaccounts/shop/default", object("old", "", false)),
        ("example.com/widgets/shop/w", custom("w", &Value::Null)),
        ("services/specs/shop/ip", service("i", "10.0.0.1", 0)),
        ("services/specs/shop/port", service("p", "10.0.0.2", 30_000)),
        ("services/specs/shop/headless", service("h", "None", 0)),
        ("example.com/gadgets/shop/g", custom("g", &Value::Null)),
    ];
    let now = [
        then[0].clone(),
        ("serviceaccounts/shop/default", object("new", "", false)),
        ("services/specs/other/a", service("a", "10.0.0.1", 30_000)),
        ("services/specs/other/b", service("b", "None", 0)),
        (
            "apiextensions.k8s.io/customresourcedefinitions/gadgets.example.com",
            custom("d", &Value::Null),
        ),
    ];
    let plan = plan(shop(), &then, &now).expect("a plan");
    assert_eq!(paths(&plan.writes), [then[7].0, then[8].0]);
    assert_eq!(
        paths(plan.skipped.iter().map(|(key, _)| key)),
        [2, 3, 4, 5, 6].map(|at| then[at].0)
    );
    assert_eq!((plan.present, plan.leased), (1, 1));
}

#[test]
fn a_namespace_that_is_or_was_terminating_is_refused() {
    let [active, terminating] = [false, true].map(|it| (NAMESPACE, object("n", "", it)));
    let (pod, pods) =
        (("pods/shop/p", object("p", "", false)), KeyChoice::Prefix(b"/registry/pods/".into()));
    for selection in [shop(), KeySelection { choice: pods, ..shop() }] {
        let refusal =
            |then: &(_, _), now| plan(selection.clone(), &[then.clone(), pod.clone()], now).err();
        assert!(refusal(&terminating, &[]).is_some_and(|why| why.contains("was terminating")));
        let now = std::slice::from_ref(&terminating);
        assert!(refusal(&active, now).is_some_and(|why| why.contains("is still terminating")));
    }
    let alone = KeySelection { choice: KeyChoice::Key(b"/registry/pods/shop/p".into()), ..shop() };
    assert!(
        plan(alone, &[active, pod], &[]).is_ok_and(|it| it.skipped[0].1.contains("--namespace"))
    );
}

/// The deletions of the namespace shop. The changes begin at revision 3, and are a second apart.
fn deletions(changes: &[(&str, &[u8])]) -> Vec<JournalLine> {
    let (selection, mut lines, mut open) = (shop(), Vec::new(), OpenLines::default());
    let print = &mut |line| {
        lines.push(line);
        Ok(())
    };
    let mut journal = Journal {
        selection: &selection,
        since_ms: 0,
        only_deletions: true,
        sums_bursts: true,
        print,
    };
    let mark = |revision: i64| TimeMark { revision, time_ms: 1_000 * revision.cast_unsigned() };
    for ((path, value), revision) in changes.iter().zip(3..) {
        journal.add(&mut open, &record(path, value, revision, 2));
        journal.pass(&mut open, mark(revision)).expect("printed");
    }
    journal.end(&mut open, mark(changes.len() as i64 + 2)).expect("printed");
    lines
}

#[test]
fn the_journal_shows_where_a_deletion_began_and_sums_up_its_burst() {
    use ChangeKind::{Deleted, Terminating, Updated};
    let readable =
        [(5_000, (5, 5), Some(4), Terminating, 0), (7_000, (7, 15), Some(4), Deleted, 7)];
    // Either update may be the one, so the burst suggests nothing.
    let encrypted = [
        (5_000, (5, 5), Some(4), Updated, 0),
        (6_000, (6, 6), Some(5), Updated, 0),
        (7_000, (7, 15), None, Deleted, 7),
    ];
    for (namespace, own) in [(&object("n", "", true)[..], &readable[..]), (b"k8s:enc:", &encrypted)]
    {
        let mut changes = vec![("pods/shop/early", &[][..]), ("pods/shop/p", b"x")];
        changes.extend([(NAMESPACE, namespace); 2]);
        changes.extend([("pods/shop/p", &[][..]); 6]);
        changes.extend([("events/shop/e", &[][..]), ("pods/other/p", &[]), (NAMESPACE, &[])]);
        changes.push(("pods/shop/late", &[]));
        let lines = deletions(&changes).into_iter().map(|line| {
            (line.time_ms, line.revisions, line.before, line.kind, line.burst.values().sum())
        });
        let early = (3_000, (3, 3), Some(2), Deleted, 0_usize);
        let expected = [&[early], own, &[(16_000, (16, 16), Some(15), Deleted, 0)]].concat();
        assert_eq!(Vec::from_iter(lines), expected);
    }
}

#[test]
fn the_deletion_of_an_object_with_finalizers_begins_with_its_update() {
    let (claim, held) = ("persistentvolumeclaims/shop/c", object("c", "", true));
    let lines = deletions(&[(claim, &held), (claim, &held), (claim, &[])]);
    assert_eq!(Vec::from_iter(lines.iter().map(|it| (it.revisions.0, it.before))), [(5, Some(2))]);
    let lines = deletions(&[(claim, b"k8s:enc:"), (claim, &[])]);
    assert_eq!(Vec::from_iter(lines.iter().map(|it| (it.revisions.0, it.before))), [(4, None)]);
}

#[test]
fn changed_bytes_of_an_object_cause_no_panic() {
    let (mut prng, mut read) = (Prng::new(1), 0);
    for valid in [object("uid", "owner", true), custom("uid", &json!({"ports": [{"nodePort": 1}]}))]
    {
        for _ in 0..2_000 {
            let mut bytes = valid.clone();
            bytes[prng.below(valid.len() as u64) as usize] = prng.next_u64() as u8;
            read += usize::from(KubeObject::read(&bytes, true).is_some());
        }
    }
    assert!((1..4_000).contains(&read), "{read}");
}
