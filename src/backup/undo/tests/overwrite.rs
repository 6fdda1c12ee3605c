use super::*;

fn plan(store: &mut ModelStore, path: &str) -> Result<OverwritePlan, String> {
    let state = store.state(&format!("/registry/{path}"));
    OverwritePlan::make(&state, store, &[]).map_err(|why| format!("{why:?}"))
}

#[test]
fn only_the_same_object_with_the_same_addresses_is_set_back() {
    let service = |port: u16| object("u", json!({"spec": {"ports": [{"nodePort": port}]}}));
    let endpoints = |ip: &str| object("u", json!({"subsets": [{"addresses": [{"ip": ip}]}]}));
    let (map, changed) = ("configmaps/shop/c", object("u", json!({"data": {"a": "b"}})));
    let finalized = object("u", json!({"metadata": {"finalizers": ["example.com/clean-up"]}}));
    let set = |replicas: u8| {
        let policy = json!({"whenScaled": "Delete"});
        let spec = json!({"replicas": replicas, "persistentVolumeClaimRetentionPolicy": policy});
        object("u", json!({"spec": spec}))
    };
    let service_of_hook = json!({"clientConfig": {"service": {"namespace": "a", "name": "gone"}}});
    let hook = object("u", json!({"webhooks": [service_of_hook]}));
    let mut cases = vec![
        (map, plain("u"), finalized, "lose a finalizer"),
        ("statefulsets/shop/s", set(1), set(3), "delete the claims"),
        ("statefulsets/shop/s", set(3), set(1), ""),
        ("validatingwebhookconfigurations/h", hook, plain("u"), "service/gone is gone"),
        (map, plain("u"), changed.clone(), ""),
        (map, plain("old"), changed.clone(), "another UID"),
        (map, terminating("u"), changed.clone(), "was being deleted"),
        (map, owned("u", "Widget", "w"), changed.clone(), "another owner"),
        (map, encrypted("old"), encrypted("new"), "unlikely to read"),
        ("services/specs/shop/s", service(30_000), service(30_001), "node port 30000"),
        ("services/endpoints/shop/s", endpoints("a"), endpoints("b"), "IP a"),
        ("jobs/shop/j", plain("u"), object("u", json!({"status": {"succeeded": 1}})), "has run"),
    ];
    let refused = [
        SHOP,
        WIDGETS,
        "persistentvolumes/v",
        "persistentvolumeclaims/shop/c",
        "pods/shop/p",
        "minions/n",
    ];
    cases.extend(refused.map(|path| (path, plain("u"), changed.clone(), "is not for")));
    for (path, then, now, why) in cases {
        let mut store = ModelStore::with(&[("services/specs/a/other", plain("s")), (path, then)]);
        store.set(path, now);
        assert_has(&plan(&mut store, path).err().unwrap_or_default(), why);
    }
}

#[test]
fn an_encrypted_object_is_known_by_the_revision_of_its_creation() {
    let (path, changed) = ("secrets/shop/s", [encrypted("k"), b"!".to_vec()].concat());
    let mut store = ModelStore::with(&[(path, encrypted("k"))]);
    store.set(path, changed.clone());
    assert_has(&plan(&mut store, path).expect("a plan").warnings[0], "cannot read");
    store.delete(path);
    assert_has(&plan(&mut store, path).expect_err("it is missing"), "does not exist");
    store.set(path, changed);
    assert_has(&plan(&mut store, path).expect_err("it is new"), "created again");
}

#[test]
fn it_fails_if_the_object_changes_meanwhile() {
    let (path, version) = ("configmaps/shop/c", |number: u8| object("u", json!({"data": number})));
    let mut store = ModelStore::with(&[(path, version(1))]);
    store.set(path, version(2));
    let early = plan(&mut store, path).expect("a plan");
    store.set(path, version(3));
    assert!(early.write(&mut store).is_err());
    let late = plan(&mut store, path).expect("a plan");
    assert_eq!((late.write(&mut store), late.live.value), (Ok(()), version(3)));
    assert_eq!(store.keys.into_values().next().map(|live| live.value), Some(version(1)));
}
