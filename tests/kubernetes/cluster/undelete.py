"""A Helm release with a StatefulSet is deleted in two ways, and comes back with its data."""

import json
import re
import shutil

import api
import deployment
import supplies
from cluster import FIRST, type_in
from commands import expect, say, until
from nodes import FILES, NODES

PAGE = "undelete.md"
PODS = ["db-0", "db-1"]
EXAMPLE = "--revision 114"


def backup(words: str, changes: dict[str, str]) -> str:
    """Types the page's one command of `ringbolt backup` that ends with these words."""
    variables = {"ringbolt backup": f"{deployment.backup_variables()}exec 2>&1\nringbolt backup"}
    return type_in(FIRST, PAGE, f"{words}\n", changes | variables)


def in_pods(script: str) -> list[str]:
    def run_in(pod: str) -> str:
        command = f"kubectl exec -n shop {pod} -- sh -c '{script}'"
        return until(f"{pod} runs", lambda: FIRST.run(command))

    return [run_in(pod) for pod in PODS]


def expect_data() -> None:
    """Each pod has its old volume and the old password, and the Service reaches both."""
    found = in_pods('read -r name password </data/owner; echo "$name $password $PASSWORD"')
    for pod, (name, old, now) in zip(PODS, map(str.split, found), strict=True):
        expect(name == pod and old == now, f"{pod} has the data of {name}, or a new password")
    calls = "for _ in {1..30}; do curl -sSf -m 5 http://10.96.0.81; done"
    until("both pods answer", lambda: set(FIRST.run(calls).split()) == set(PODS))


def install() -> None:
    """The backup runs. Helm installs a StatefulSet, whose pods write to their volumes."""
    deployment.set_up_backup()
    FIRST.install([supplies.helm()])
    shutil.copytree(FILES / "chart", FIRST.file("/src/chart"))
    # With a third volume, a new claim would be bound to an empty one.
    for node in NODES:
        term = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node.name]}
        spec = {
            "capacity": {"storage": "1Gi"},
            "accessModes": ["ReadWriteOnce"],
            "persistentVolumeReclaimPolicy": "Delete",
            "hostPath": {"path": "/var/lib/db", "type": "DirectoryOrCreate"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [term]}]}},
        }
        api.call(
            FIRST, "/api/v1/persistentvolumes", {"metadata": {"name": node.name}, "spec": spec}
        )
    FIRST.run("helm install db ./chart --namespace shop --create-namespace")
    in_pods('echo "$HOSTNAME $PASSWORD" >/data/owner; echo written')
    expect_data()


def bring_back(mistake: str) -> None:
    """Follows the page, from the line of the log that names this object."""
    deployment.wait_for_backup(api.create_config_map(FIRST, "deleted")[1])
    log = backup("--deletions --since 1h", {})
    say(f"the log is:\n{log}")
    moment = {
        EXAMPLE: re.findall(rf"terminating .*{mistake}.*before it: (--revision \d+)", log)[-1]
    }
    leader = re.findall(r"restart kube-controller-manager on (\S+)", backup(EXAMPLE, moment))
    expect(leader, "the plan does not ask for a restart")
    type_in(next(node for node in NODES if node.name == leader[0]), PAGE, "pidof")
    until("the plan sees the restart", lambda: "has restarted" in backup(EXAMPLE, moment))
    say(backup(f"{EXAMPLE} --confirm", moment))
    expect("Back already" in backup(f"{EXAMPLE} --confirm", moment), "a second run has failed")
    expect_data()
    releases = json.loads(FIRST.run("helm list --namespace shop --output json"))
    expect([one["status"] for one in releases] == ["deployed"], f"Helm has {releases}")


def delete_namespace() -> None:
    """kubectl deletes the namespace. The operator keeps the volumes in time."""
    FIRST.run("kubectl delete namespace shop --wait=false")
    type_in(FIRST, PAGE, "kubectl get pv")
    FIRST.run("kubectl wait --for=delete --timeout=5m namespace/shop")
    bring_back("namespace/shop")


def uninstall() -> None:
    """Helm uninstalls the release, and the claims go too. Afterwards Helm can upgrade it."""
    FIRST.run("helm uninstall db --namespace shop")
    until("the claims are gone", lambda: FIRST.run("kubectl get pvc -n shop -o name") == "")
    bring_back("secret/sh.helm.release")
    FIRST.run("helm upgrade db ./chart --namespace shop")
