use prost::encoding::{bytes, uint64};

use super::*;
use crate::backup::undo::kube_object::KubeObject;
use crate::backup::undo::registry::ObjectKey;
use crate::base::prng::Prng;

const PATHS: [&str; 9] = [
    "services/specs/shop/web",
    "services/specs/default/web",
    "serving.example.com/services/shop/web",
    "example.com/widgets/shop/w",
    "ingress/shop/web",
    "networkpolicies/shop/web",
    "minions/n1",
    SHOP,
    "namespaces/kube-system",
];

fn store() -> ModelStore {
    let names = json!({"spec": {"names": {"kind": "Widget", "shortNames": ["wd"]}}});
    ModelStore::with(
        &[&PATHS.map(|path| (path, plain(path)))[..], &[(WIDGETS, object("d", names))]].concat(),
    )
}

#[test]
fn objects_are_selected_as_kubectl_names_them() {
    for (line, expected) in [
        ("-n shop service/web", &[0][..]),
        ("-n shop svc web", &[0]),
        ("-n shop all", &[0]),
        ("-n shop svc,sts,rc", &[0]),
        ("-n shop widgets.v1.example.com/w", &[3]),
        ("svc/web", &[1]),
        ("-A Services", &[1, 0]),
        ("-n shop service.serving.example.com/web", &[2]),
        ("-n shop wd/w ingress.networking.k8s.io/web", &[3, 4]),
        ("-n shop netpol,widgets.example.com", &[3, 5]),
        ("-n shop node/n1", &[6]),
        ("--etcd-prefix registry/ node/n1", &[6]),
    ] {
        let state = store().state(line);
        let selected = Vec::from_iter(state.selected().expect(line).into_iter().map(path_of));
        assert_eq!(selected, Vec::from_iter(expected.iter().map(|at| PATHS[*at])), "{line}");
    }
}

#[test]
fn the_name_of_each_object_selects_it() {
    let registry = store().state("-A").selection.registry;
    for path in PATHS.into_iter().filter(|path| *path != SHOP).chain([WIDGETS]) {
        let name = registry.name(format!("/registry/{path}").as_bytes());
        assert_eq!(
            store().state(&name).only_key().map(|(key, _)| path_of(key)),
            Ok(path),
            "{name}"
        );
    }
    assert_eq!(registry.name(b"/registry/pods/a\x1b/b\n"), r"-n a\x1b pod/b\n");
}

#[test]
fn a_wrong_name_or_prefix_gets_a_hint() {
    for (line, hint) in [
        ("-n shop service/webs", "-n shop service/web"),
        ("-n shop deployment/web", "-n shop ingress/web"),
        ("widget/w", "-n shop widget.example.com/w"),
        ("-n shop widgts", "-n shop widgets.example.com"),
        ("-n shop widget/w svc/wbe", "-n shop service/web"),
        ("-n shop ing,widgts", "Nothing matches widgts"),
        ("crd/widgets", "customresourcedefinition/widgets.example.com"),
        ("shop", "namespace/shop"),
        ("-n shpo", "-n shop"),
        ("/registry/services/shop/web", "-n shop service/web"),
        ("--prefix /registry/nodes/", "  nodes"),
        ("--etcd-prefix /tenant -n shop", "--etcd-prefix /registry"),
    ] {
        let why = store().try_plan(line, &[]).expect_err(line);
        assert_has(&why, hint);
    }
}

/// A message of protobuf.
fn message(fields: &[(u32, &[u8])]) -> Vec<u8> {
    let mut out = Vec::new();
    fields.iter().for_each(|(number, value)| bytes::encode(*number, &value.to_vec(), &mut out));
    out
}

#[test]
fn changed_bytes_of_an_object_cause_no_panic() {
    let mut port = Vec::new();
    uint64::encode(5, &30_000, &mut port);
    let metadata = message(&[(5, b"uid"), (13, &message(&[(4, b"owner")]))]);
    let service = message(&[(1, &metadata), (2, &message(&[(1, &port), (3, b"10.0.0.1")]))]);
    let protobuf = [&b"k8s\0"[..], &message(&[(2, &service)])].concat();
    let json =
        object("uid", json!({"spec": {"clusterIP": "10.0.0.1", "ports": [{"nodePort": 30_000}]}}));
    let key = |resource| ObjectKey { resource, namespace: "shop", name: "web" };
    let (mut prng, mut read) = (Prng::new(1), 0);
    for valid in [protobuf, json] {
        let holdings = KubeObject::read(key("services/specs"), &valid).map(|it| it.holdings());
        assert_eq!(holdings.expect("an object"), ["IP 10.0.0.1", "node port 30000"]);
        for resource in ["services/specs", "pods", "jobs", "persistentvolumes"].repeat(500) {
            let mut bytes = valid.clone();
            bytes[prng.below(valid.len() as u64) as usize] = prng.next_u64() as u8;
            if let Some(it) = KubeObject::read(key(resource), &bytes) {
                drop((it.holdings(), it.progress(), it.prerequisites(), it.owner_uids()));
                read += 1;
            }
        }
    }
    assert!((1..4_000).contains(&read), "{read}");
}
