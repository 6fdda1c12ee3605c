use super::*;

fn failure(outcome: Result<(), UndeleteError>) -> String {
    outcome.err().map(|why| format!("{why:?}")).unwrap_or_default()
}

fn lease(holder: &str) -> Vec<u8> {
    object("l", json!({"spec": {"holderIdentity": holder}}))
}

#[test]
fn it_fails_if_a_written_object_is_deleted_again() {
    let mut store =
        ModelStore::emptied(&[("secrets/shop/a", plain("a")), ("secrets/shop/b", plain("b"))]);
    store.doomed = vec!["secrets/shop/b"];
    assert_has(
        &failure(store.undelete("-n shop")),
        "1 of 2 keys were deleted again: -n shop secret/b",
    );
    assert_eq!(store.undelete("-n shop"), Ok(()));
}

#[test]
fn it_fails_if_all_is_skipped_unless_an_earlier_run_has_done_the_rest() {
    let (map, going) = ("configmaps/shop/c", "secrets/shop/going");
    let mut store = ModelStore::emptied(&[(map, plain("c")), (going, terminating("g"))]);
    assert_has(&failure(store.undelete("-n shop secrets")), "all of them were left alone");
    assert_eq!([(); 2].map(|()| store.undelete("-n shop")), [Ok(()), Ok(())]);
    assert_eq!(store.plan("-n shop").back, 1);
}

#[test]
fn a_job_that_came_back_and_has_finished_is_not_written_again() {
    let job = "jobs/shop/j";
    let mut store = ModelStore::emptied(&[(job, plain("j"))]);
    assert_eq!(store.undelete("-n shop"), Ok(()));
    store.set(
        job,
        object("j", json!({"status": {"conditions": [{"type": "Failed", "status": "True"}]}})),
    );
    store.delete(job);
    let revision = store.revision();
    assert_eq!((store.undelete("-n shop"), store.revision()), (Ok(()), revision));
}

#[test]
fn what_needs_an_object_that_has_lost_its_race_is_left_alone() {
    let (owner, other) = ("configmaps/shop/owner", "secrets/shop/other");
    let objects = [
        (owner, plain("owner")),
        ("secrets/shop/s", owned("s", "ConfigMap", "owner")),
        (other, plain("o")),
    ];
    let mut store = ModelStore::emptied(&objects);
    let (state, plan, mut events) = (store.state("-n shop"), store.plan("-n shop"), String::new());
    [owner, other].into_iter().for_each(|path| store.set(path, plain("new")));
    let outcome = plan.carry_out(&state, &mut store, 0, &mut |it| events += &format!("{it:?}"));
    assert_has(&failure(outcome), "all of them were left alone");
    assert_has(&events, "it needs an object that was left alone");
    assert_has(&events, "secret/other: these objects were created again");
}

#[test]
fn the_lease_tells_whether_the_garbage_collector_has_restarted() {
    let objects = [
        (WIDGETS, plain("d")),
        ("example.com/widgets/shop/w", plain("w")),
        ("secrets/shop/s", owned("s", "Widget", "w")),
    ];
    let deleted_under = |holders: &[&str]| {
        let mut store = ModelStore::with(&objects);
        holders.iter().for_each(|holder| store.set(CONTROLLERS_LEASE, lease(holder)));
        objects.iter().for_each(|(path, _)| store.delete(path));
        store
    };
    let mut unknown = deleted_under(&[]);
    assert_has(&warnings(&unknown.plan("crd")), "unless you have done that");
    assert_eq!((unknown.undelete("crd"), unknown.paused_ms), (Ok(()), 62_000));

    let mut store = deleted_under(&["m1_first", "m2_second"]);
    assert_has(&warnings(&store.plan("crd")), "restart kube-controller-manager on m2 first");
    assert_has(&failure(store.undelete("crd")), "may delete some of them at any time");
    store.set(CONTROLLERS_LEASE, lease("m2_third"));
    assert_eq!(store.undelete("crd"), Ok(()));
    assert_has(&store.plan("crd").forecast.effects.join("\n"), "has restarted");
}

#[test]
fn an_encrypted_secret_may_have_an_owner() {
    for (owner, is_overdue) in [("example.com/widgets/shop/w", true), ("configmaps/shop/c", false)]
    {
        let objects = [(owner, plain("o")), ("secrets/shop/s", encrypted("k"))];
        let mut store = ModelStore::with(&objects);
        store.set(CONTROLLERS_LEASE, lease("a"));
        objects.iter().for_each(|(path, _)| store.delete(path));
        let plan = store.plan("-n shop");
        assert_has(&warnings(&plan), "restart kube-controller-manager");
        assert_eq!(plan.forecast.is_restart_overdue, is_overdue);
    }
}

#[test]
fn an_encrypted_secret_counts_as_a_dependent_only_if_it_comes_back() {
    let objects = [
        (SHOP, plain("n")),
        ("example.com/widgets/shop/w", plain("w")),
        ("secrets/shop/s", encrypted("k")),
    ];
    for (line, is_overdue) in [("-n shop widget/w", false), ("-n shop", true)] {
        let mut store = ModelStore::with(&objects);
        store.set(CONTROLLERS_LEASE, lease("a"));
        objects.iter().for_each(|(path, _)| store.delete(path));
        assert_eq!(store.plan(line).forecast.is_restart_overdue, is_overdue, "{line}");
    }
}

#[test]
fn a_workload_does_not_fail_for_want_of_a_restart() {
    let (web, set) = ("deployments/shop/web", "replicasets/shop/r");
    let objects = [
        (CONTROLLERS_LEASE, lease("a")),
        (web, plain("web")),
        (set, owned("r", "Deployment", "web")),
    ];
    let mut store = ModelStore::with(&objects);
    [web, set].into_iter().for_each(|path| store.delete(path));
    assert_has(&warnings(&store.plan("-n shop")), "restart kube-controller-manager");
    assert_eq!(store.undelete("-n shop"), Ok(()));
}
