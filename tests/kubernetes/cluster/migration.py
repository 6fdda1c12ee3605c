"""A cluster on etcd moves to Ringbolt and back, by the manual's page on that."""

import re

import api
import cluster
import supplies
from cluster import FIRST, type_in
from commands import expect, say, until
from nodes import NODES, Node
from supplies import NEW_IMAGE, NEW_KUBERNETES

PAGE = "migrate.md"


def on_etcd() -> None:
    """kubeadm makes a cluster of three nodes on etcd, with a Deployment."""
    for node in NODES:
        cluster.boot(node, NEW_KUBERNETES)
    cluster.init(NEW_KUBERNETES)
    for node in NODES[1:]:
        cluster.join(node)
    for node in NODES:
        node.install([supplies.etcd() / "etcdctl", supplies.etcd() / "etcdutl"])
    cluster.expect_healthy()
    cluster.deploy_web()


def web_containers() -> dict[str, str]:
    pods = api.items(FIRST, cluster.WEB_PODS)
    return {
        name: pod["status"]["containerStatuses"][0]["containerID"] for name, pod in pods.items()
    }


def ready_since() -> dict[str, str]:
    nodes = api.items(FIRST, "/api/v1/nodes")
    return {name: cluster.ready_condition(it)["lastTransitionTime"] for name, it in nodes.items()}


def is_ringbolt(node: Node) -> bool:
    return "ringbolt_build_info" in cluster.metrics(node)


def connect_to_all_members(node: Node) -> None:
    say(f"connecting the API server of {node.name} to all members")
    type_in(node, PAGE, "--etcd-servers=")
    flag = node.run(f"grep etcd-servers {cluster.MANIFESTS}/kube-apiserver.yaml")
    expect(all(member.address in flag for member in NODES), f"it has only {flag.strip()}")
    until("it is ready", lambda: node.run("curl -sk -m 5 https://127.0.0.1:6443/readyz") == "ok")


def swap(node: Node) -> None:
    say(f"swapping the store's image on {node.name}")
    # podman would pull etcd's image.
    node.run(f"podman load -i /lab/{supplies.kubernetes_images(NEW_KUBERNETES).name}/etcd.tar")
    node.run(f"podman load -i /lab/{supplies.image_archive(NEW_IMAGE).name}")
    node.run(f"podman tag {NEW_IMAGE} localhost/ringbolt:latest")
    type_in(node, PAGE, "Containerfile.move")
    shown = "ringbolt utl move --data-dir /var/lib/etcd"
    until(f"{node.name} shows the move", lambda: " serves" in node.run(shown))
    until(f"{node.name} is healthy", lambda: type_in(node, PAGE, "endpoint health\n") or True)


def put_etcd_back(node: Node) -> None:
    say(f"putting etcd back on {node.name}")
    type_in(node, PAGE, "etcd-ringbolt.yaml")
    until("etcd runs alone", lambda: node.run("! pgrep -f 'move-fro[m]' && pidof etcd"))
    until(f"{node.name} is healthy", lambda: type_in(node, PAGE, "endpoint health\n") or True)


def move() -> None:
    """The live move. One node also goes back before the switch, and is swapped again."""
    binary = supplies.new_ringbolt()
    before = web_containers(), ready_since()
    with api.writes():
        for node in NODES:
            node.install([binary], "/root")
            type_in(node, PAGE, "utl move --check")
        type_in(FIRST, PAGE, "snapshot save")
        for node in NODES:
            connect_to_all_members(node)
        swap(FIRST)
        put_etcd_back(FIRST)
        for node in NODES:
            swap(node)
        say("switching")
        type_in(FIRST, PAGE, "--wait --switch")
        until("all are healthy", lambda: type_in(FIRST, PAGE, "endpoint health --cluster") or True)
        expect(all(map(is_ringbolt, NODES)), "etcd still serves")
        cluster.expect_healthy()
    expect(web_containers() == before[0], "pods of the Deployment have restarted")
    expect(ready_since() == before[1], f"the nodes are ready since {ready_since()}")
    cluster.replace_web_pods(FIRST)


def move_back() -> None:
    """The way back to etcd, by the runbook and the steps that the program prints."""
    before = web_containers()
    # The way back is an outage, and the kubelet waits before it restarts an API server.
    with api.writes(pause_max_s=300):
        steps = type_in(FIRST, "runbooks.md", "move-back --to 3.6")
        cluster.stop_pods("etcd")
        for node in NODES:
            if node != FIRST:
                node.install([FIRST.file("/src/back.db")], "/src")
            commands = re.findall(rf"ringbolt utl snapshot restore .* --name {node.name} .*", steps)
            expect(len(commands) == 1, f"no step restores {node.name}:\n{steps}")
            node.run(commands[0])
        for node in NODES:
            type_in(node, PAGE, "etcd-ringbolt.yaml")
        proof = re.findall(r"ringbolt ctl move-back --verify .*", steps)[0]
        say(until("the last step succeeds", lambda: FIRST.run(proof)))
        cluster.expect_healthy()
        expect(not any(map(is_ringbolt, NODES)), "Ringbolt still serves")
    expect(web_containers() == before, "pods of the Deployment have restarted")
    cluster.replace_web_pods(FIRST)
