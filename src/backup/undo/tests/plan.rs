use super::*;

#[test]
fn data_comes_first_and_the_namespace_last() {
    let objects = [
        (SHOP, plain("n")),
        ("validatingwebhookconfigurations/check", plain("h")),
        ("replicasets/shop/adopted", owned("r", "Deployment", "web")),
        ("deployments/shop/web", plain("web")),
        ("persistentvolumes/disk", plain("v")),
        ("secrets/shop/password", plain("s")),
        ("serviceaccounts/shop/default", plain("a")),
        ("configmaps/shop/a", owned("a2", "ConfigMap", "b")),
        ("configmaps/shop/b", owned("b", "ConfigMap", "a2")),
        (WIDGETS, plain("d")),
    ];
    let plan = ModelStore::emptied(&objects).plan("-A");
    assert_eq!(writes(&plan), [9, 6, 5, 3, 2, 4, 0, 1, 7, 8].map(|at| objects[at].0));
}

#[test]
fn data_is_written_in_the_transaction_of_its_owner() {
    let objects = [
        ("example.com/widgets/shop/db", plain("db")),
        ("statefulsets/shop/my-db", plain("set")),
        ("roles/shop/later", plain("r")),
        ("secrets/shop/one", owned("s1", "Widget", "db")),
        ("secrets/shop/two", owned("s2", "Widget", "db")),
        ("persistentvolumeclaims/shop/big-data-my-db-12", encrypted("k")),
        ("configmaps/shop/hidden", encrypted("k")),
    ];
    let plan = ModelStore::emptied(&objects).plan("-n shop");
    let steps =
        plan.steps.iter().map(|step| Vec::from_iter(step.iter().map(|it| path_of(&it.key))));
    let expected = [&[0, 3][..], &[4], &[1, 5], &[2, 6]];
    assert_eq!(
        Vec::from_iter(steps),
        expected.map(|step| Vec::from_iter(step.iter().map(|at| objects[*at].0)))
    );
}

#[test]
fn what_cannot_come_back_is_named() {
    let mut store = ModelStore::emptied(&[
        (SHOP, plain("n")),
        (WIDGETS, plain("d")),
        ("events/shop/e", plain("e")),
        ("configmaps/shop/going", terminating("g")),
        ("secrets/shop/new", plain("old")),
        ("example.com/widgets/shop/w", plain("w")),
        ("secrets/shop/of-widget", owned("s", "Widget", "w")),
        ("pods/shop/of-set", owned("p", "ReplicaSet", "r")),
        ("leases/shop/lock", plain("l")),
    ]);
    store.set("secrets/shop/new", plain("new"));
    let plan = store.plan("-n shop");
    assert_eq!((writes(&plan), plan.leased, plan.replaced.len()), (vec![SHOP], 1, 2));
    assert_has(reason(&plan, "configmaps/shop/going"), "was being deleted");
    assert_has(reason(&plan, "secrets/shop/new"), "created again");
    assert_has(reason(&plan, "example.com/widgets/shop/w"), "with crd/widgets.example.com");
    assert_has(reason(&plan, "secrets/shop/of-widget"), "its owner widget/w is gone");
    assert_has(&warnings(&plan), "-n shop secret/new: these objects were created again");
}

#[test]
fn a_definition_brings_its_resources_and_their_dependents() {
    let objects = [
        (WIDGETS, plain("d")),
        ("example.com/widgets/shop/w", plain("w")),
        ("deployments/shop/web", owned("web", "Widget", "w")),
        ("secrets/shop/deep", owned("s", "Deployment", "web")),
        ("secrets/shop/unrelated", plain("u")),
        ("configmaps/shop/hidden", encrypted("k")),
    ];
    for line in ["crd/widgets.example.com", &format!("/registry/{WIDGETS}")] {
        let plan = ModelStore::emptied(&objects).plan(line);
        assert_eq!(writes(&plan), [0, 1, 2, 3].map(|at| objects[at].0), "{line}");
        assert_has(&warnings(&plan), "hidden: this was deleted too");
    }
    let mut store = ModelStore::with(&objects);
    store.delete(objects[1].0);
    assert!(writes(&store.plan("crd")).is_empty());
    store.delete(objects[2].0);
    assert_eq!(writes(&store.plan("-n shop widget/w")), [1, 2].map(|at| objects[at].0));
    assert_eq!(writes(&store.plan("/registry/example.com/widgets/shop/w")), [objects[1].0]);
}

#[test]
fn a_named_object_brings_its_namespace_and_a_key_does_not() {
    let (account, secret) = ("serviceaccounts/shop/default", "secrets/shop/s");
    let mut store = ModelStore::emptied(&[
        (SHOP, plain("n")),
        (account, plain("a")),
        (secret, plain("s")),
        ("secrets/shop/other", plain("o")),
    ]);
    assert_eq!(writes(&store.plan("-n shop secret/s")), [account, secret, SHOP]);
    assert_eq!(writes(&store.plan("ns/shop")).len(), 4);
    assert_has(reason(&store.plan("/registry/secrets/shop/s"), secret), "--namespace shop");
}

#[test]
fn a_second_run_brings_the_namespace_that_the_first_has_not_reached() {
    let secret = "secrets/shop/s";
    let mut store = ModelStore::emptied(&[(SHOP, plain("n")), (secret, plain("s"))]);
    store.set(secret, plain("s"));
    let plan = store.plan("-n shop secret/s");
    assert_eq!(writes(&plan), [SHOP]);
    assert_has(&warnings(&plan), "only the listed objects");
}

#[test]
fn a_definition_that_was_applied_again_gets_its_resources() {
    let widget = "example.com/widgets/shop/w";
    let mut store = ModelStore::emptied(&[(WIDGETS, plain("d")), (widget, plain("w"))]);
    store.set(WIDGETS, plain("new"));
    assert_eq!(writes(&store.plan("crd/widgets.example.com")), [widget]);
}

#[test]
fn the_archive_tells_an_encrypted_object_from_a_new_one() {
    let (secret, value) = ("secrets/shop/s", |end: &str| [encrypted("k"), end.into()].concat());
    for (first, is_futile) in [("old", false), ("new", true)] {
        let mut store = ModelStore::emptied(&[(secret, value("old"))]);
        [first, "updated"].into_iter().for_each(|end| store.set(secret, value(end)));
        assert_eq!(store.plan("-n shop").is_futile, is_futile, "{first}");
    }
    let mut store = ModelStore::with(&[(secret, value("old"))]);
    store.set(secret, value("updated"));
    assert_has(reason(&store.plan("-n shop secret/s"), secret), "may be terminating");
}

#[test]
fn a_second_store_has_no_namespaces_and_no_owners() {
    let map = "configmaps/shop/c";
    let plan = ModelStore::emptied(&[(map, owned("c", "Deployment", "web"))]).plan("-n shop");
    assert_eq!(writes(&plan), [map]);
    assert_has(&warnings(&plan), "this store has no namespaces");
}

#[test]
fn a_namespace_that_is_or_was_terminating_is_refused() {
    let map = ("configmaps/shop/c", plain("c"));
    let mut was = ModelStore::emptied(&[(SHOP, terminating("n")), map.clone()]);
    let mut is = ModelStore::emptied(&[(SHOP, plain("n")), map.clone()]);
    is.set(SHOP, terminating("n"));
    for (store, text) in [(&mut was, "was terminating"), (&mut is, "is still terminating")] {
        assert_has(&store.try_plan("-n shop", &[]).expect_err(text), text);
        let plan = store.plan("--prefix /registry/configmaps/");
        assert_has(reason(&plan, map.0), text);
        assert!(plan.is_futile);
    }
    let mut hidden = ModelStore::emptied(&[(SHOP, encrypted("k")), (SHOP, encrypted("k")), map]);
    assert_has(&warnings(&hidden.plan("-n shop")), "may have been terminating");
}

#[test]
fn an_object_that_is_being_deleted_is_not_called_present() {
    let claim = "persistentvolumeclaims/shop/data";
    let mut store = ModelStore::with(&[(claim, plain("c"))]);
    assert_eq!(store.plan("-n shop").present, 1);
    store.set(claim, terminating("c"));
    let plan = store.plan("-n shop");
    assert!(plan.is_futile && plan.present == 0);
    assert_has(&warnings(&plan), "keep the volumes");
}

#[test]
fn history_that_a_living_controller_has_deleted_stays_away() {
    let (web, old) = ("deployments/shop/web", "replicasets/shop/old");
    let mut store =
        ModelStore::with(&[(web, plain("web")), (old, owned("r", "Deployment", "web"))]);
    store.delete(old);
    let plan = store.plan("-n shop");
    assert!(writes(&plan).is_empty() && !plan.is_futile);
    assert!(store.plan("-n shop rs/old").is_futile);
    assert_eq!(writes(&store.try_plan("-n shop", &["rs/old"]).expect("a plan")), [old]);
    store.delete(web);
    assert_eq!(writes(&store.plan("-n shop")), [web, old]);
}
