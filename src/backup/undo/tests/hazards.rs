use super::*;

/// The plan for one deleted object. `then` is there at the moment, and `now` is written later.
fn plan_for(
    deleted: &(&str, Vec<u8>),
    then: &[(&str, Vec<u8>)],
    now: &[(&str, Vec<u8>)],
) -> UndeletePlan {
    let mut store = ModelStore::with(&[&[(SHOP, plain("n")), deleted.clone()], then].concat());
    now.iter().for_each(|(path, value)| store.set(path, value.clone()));
    store.delete(deleted.0);
    store.plan(&format!("/registry/{}", deleted.0))
}

#[test]
fn live_values_tell_whether_an_old_one_can_be_read() {
    let version = |name: &str| object("u", json!({"apiVersion": name}));
    let (lost, other) = ("secrets/shop/lost", "secrets/default/other");
    for (old, then, now, why, warning) in [
        (encrypted("old"), Some(encrypted("old")), None, "", ""),
        (encrypted("old"), None, Some(encrypted("new")), "k8s:enc:aescbc:v1:old", ""),
        (encrypted("old"), None, Some(plain("o")), "k8s:enc:aescbc:v1:old", ""),
        (encrypted("old"), None, Some(encrypted("old")), "", "another key of the same name"),
        (encrypted("old"), None, None, "", "no secrets to compare with"),
        (plain("s"), None, Some(encrypted("new")), "unencrypted", ""),
        (plain("s"), None, None, "", "no secrets to compare with"),
        (plain("s"), None, Some(plain("o")), "", ""),
        (b"junk".to_vec(), Some(plain("o")), None, "no known format", ""),
        (version("flow/v1beta3"), None, Some(version("flow/v1")), "flow/v1beta3", ""),
        (version("flow/v1"), None, Some(version("flow/v2")), "", ""),
    ] {
        let [then, now] = [then, now].map(|value| Vec::from_iter(value.map(|it| (other, it))));
        let plan = plan_for(&(lost, old), &then, &now);
        assert_has(reason(&plan, lost), why);
        assert_has(&warnings(&plan), warning);
    }
    for (secret, warning) in [(plain("s"), ""), (encrypted("k"), "no roles to compare with")] {
        let plan = plan_for(&("roles/shop/r", plain("r")), &[], &[(other, secret)]);
        assert_has(&warnings(&plan), warning);
    }
}

#[test]
fn a_custom_resource_has_to_fit_its_definition() {
    let path = "example.com/widgets/shop/w";
    let widget = (path, object("w", json!({"apiVersion": "example.com/v1", "kind": "Widget"})));
    let both = json!([{"name": "v1"}, {"name": "v2", "storage": true}]);
    for (spec, why, warning) in [
        (json!({"versions": both, "names": {"kind": "Widget"}, "scope": "Namespaced"}), "", ""),
        (json!({"versions": [{"name": "v2"}]}), "example.com/v1", ""),
        (json!({"names": {"kind": "Gadget"}}), "another kind", ""),
        (json!({"scope": "Cluster"}), "another scope", ""),
        (json!({"versions": both, "conversion": {"strategy": "Webhook"}}), "", "webhook"),
    ] {
        let plan = plan_for(&widget, &[], &[(WIDGETS, object("d", json!({"spec": spec})))]);
        assert_has(reason(&plan, path), why);
        assert_has(&warnings(&plan), warning);
    }
}

#[test]
fn work_is_not_done_twice() {
    let status = |status: Value| object("u", json!({"status": status}));
    let complete = json!({"conditions": [{"type": "Complete", "status": "True"}]});
    let expiring = object("u", json!({"spec": {"ttlSecondsAfterFinished": 0}, "status": complete}));
    let killed = json!({"metadata": {"deletionTimestamp": "now"}, "status": {"phase": "Failed"}});
    let released = json!({
        "spec": {"persistentVolumeReclaimPolicy": "Delete"}, "status": {"phase": "Released"},
    });
    let (job, pod) = ("jobs/shop/j", "pods/shop/p");
    for (path, then, later, why) in [
        (job, plain("u"), status(json!({"active": 1})), ""),
        (job, plain("u"), status(complete.clone()), "finished since"),
        (job, plain("u"), status(json!({"succeeded": 1})), "has run since"),
        (job, status(complete.clone()), status(complete.clone()), ""),
        (job, expiring.clone(), expiring, "delete it again"),
        (job, encrypted("k"), encrypted("k"), "has changed since"),
        (
            "cronjobs/shop/c",
            plain("u"),
            status(json!({"lastScheduleTime": "now"})),
            "has run since",
        ),
        (pod, plain("u"), status(json!({"phase": "Succeeded"})), "finished since"),
        (pod, plain("u"), object("u", killed), ""),
        (
            "example.com/runs/shop/r",
            plain("u"),
            status(json!({"finishedAt": "now"})),
            "finished since",
        ),
        ("persistentvolumes/v", plain("u"), object("u", released), "reclaimed"),
    ] {
        assert_has(reason(&plan_for(&(path, then), &[], &[(path, later)]), path), why);
    }
}

#[test]
fn a_job_whose_end_is_unknown_is_left_alone() {
    let job = "jobs/shop/j";
    let mut store = ModelStore::emptied(&[(job, plain("j"))]);
    store.records.pop();
    assert_has(reason(&store.plan("-n shop"), job), "not have its deletion");
}

#[test]
fn what_another_object_has_now_does_not_come_back() {
    let status = json!({"loadBalancer": {"ingress": [{"ip": "a"}]}});
    let balancer = |port| json!({"spec": {"ports": [{"port": port}]}, "status": status});
    let on_host = json!({"spec": {"nodeName": "n", "containers": [{"ports": [{"hostPort": 80}]}]}});
    let device = json!({"status": {"allocation": {"devices": {"results": [{"device": "gpu"}]}}}});
    for (resource, fields, why) in [
        ("services/specs/shop", json!({"spec": {"clusterIP": "10.0.0.1"}}), "IP 10.0.0.1"),
        ("services/specs/shop", json!({"spec": {"clusterIP": "None"}}), ""),
        ("services/specs/shop", json!({"spec": {"ports": [{"nodePort": 30_000}]}}), "node port"),
        ("services/specs/shop", balancer(443), "port 443 of a"),
        ("pods/shop", json!({"status": {"podIP": "10.1.0.7"}}), "IP 10.1.0.7"),
        ("pods/shop", json!({"spec": {"hostNetwork": true}, "status": {"podIP": "a"}}), ""),
        ("pods/shop", on_host, "port 80 on n"),
        ("minions", json!({"spec": {"podCIDR": "10.1.0.0/24"}}), "pod network"),
        ("persistentvolumes", json!({"spec": {"csi": {"volumeHandle": "vol-1"}}}), "disk vol-1"),
        ("resourceclaims/shop", device, "gpu"),
    ] {
        let (old, new) = (format!("{resource}/old"), format!("{resource}/new"));
        let deleted = (&old[..], object("old", fields.clone()));
        assert_has(reason(&plan_for(&deleted, &[], &[(&new, object("new", fields))]), &old), why);
        assert_has(
            reason(&plan_for(&deleted, &[], &[(&new, object("new", balancer(80)))]), &old),
            "",
        );
    }

    let (path, pod) = ("services/endpoints/shop/e", object("p", json!({"status": {"podIP": "a"}})));
    let subsets = json!({"subsets": [{"addresses": [{"ip": "a", "targetRef": {"name": "own"}}]}]});
    for (holder, why) in [("pods/shop/own", ""), ("pods/shop/other", "pod/other has its IP a")] {
        let plan = plan_for(&(path, object("e", subsets.clone())), &[], &[(holder, pod.clone())]);
        assert_has(reason(&plan, path), why);
    }

    let path = "persistentvolumeclaims/shop/data";
    let claim = (path, object("c", json!({"spec": {"volumeName": "v"}})));
    for (uid, why) in [("c", ""), ("", ""), ("other", "has its volume v")] {
        let bound =
            json!({"spec": {"claimRef": {"namespace": "shop", "name": "data", "uid": uid}}});
        let plan = plan_for(&claim, &[], &[("persistentvolumes/v", object("v", bound))]);
        assert_has(reason(&plan, path), why);
    }
}

#[test]
fn an_object_needs_its_prerequisites() {
    let hook =
        json!({"webhooks": [{"clientConfig": {"service": {"namespace": "shop", "name": "s"}}}]});
    let claim = json!({"namespace": "shop", "name": "c", "uid": "needed"});
    let volume = json!({"spec": {"persistentVolumeReclaimPolicy": "Delete", "claimRef": claim}});
    let token = json!({"type": "kubernetes.io/service-account-token",
        "metadata": {"annotations": {"kubernetes.io/service-account.name": "ci"}}});
    let client = json!({"service": {"namespace": "shop", "name": "s"}});
    let converted = json!({"spec": {"conversion": {"webhookClientConfig": client}}});
    for (path, fields, needed, why) in [
        (WIDGETS, converted, "services/specs/shop/s", "could not be listed"),
        ("mutatingwebhookconfigurations/h", hook, "services/specs/shop/s", "would fail"),
        ("persistentvolumes/v", volume, "persistentvolumeclaims/shop/c", "delete its disk"),
        ("secrets/shop/t", token, "serviceaccounts/shop/ci", "would delete it"),
        ("pods/shop/p", json!({"spec": {"nodeName": "n"}}), "minions/n", "could not run"),
    ] {
        let mut store =
            ModelStore::emptied(&[(path, object("u", fields)), (needed, plain("needed"))]);
        assert_has(reason(&store.plan(&format!("/registry/{path}")), path), why);
        assert_eq!(writes(&store.plan("-A")), [needed, path]);
    }
}

#[test]
fn force_writes_only_the_keys_that_it_names() {
    let (one, two) = ("secrets/shop/one", "secrets/shop/two");
    let mut store = ModelStore::emptied(&[(one, encrypted("old")), (two, encrypted("old"))]);
    store.set("secrets/shop/new", encrypted("new"));
    for word in ["secret/one", "shop/secret/one", "/registry/secrets/shop/one"] {
        let plan = store.try_plan("-n shop", &[word]).expect("a plan");
        assert_eq!(writes(&plan), [one]);
        assert_has(&warnings(&plan), "--force writes it, although");
    }
    for word in ["secrets", "secret/three"] {
        assert_has(&store.try_plan("-n shop", &[word]).expect_err(word), "names no object");
    }
}
