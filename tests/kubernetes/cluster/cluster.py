"""What an operator does with the nodes, and sees of them, whatever the store is."""

import json
import re
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import api
import manual
import supplies
from api import Json
from commands import expect, run, say, until
from nodes import FILES, NODES, STATE, Node

MANIFESTS = "/etc/kubernetes/manifests"
SYSTEM_PODS = "/api/v1/namespaces/kube-system/pods"
WEB_PODS = "/api/v1/namespaces/default/pods"
CONTROL_PLANE = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"]
FIRST = NODES[0]


def type_in(node: Node, page: str, words: str, changes: dict[str, str] | None = None) -> str:
    """Runs the block of the manual that has these words. `changes` adapts its example values."""
    script = manual.block(page, words)
    for old, new in (changes or {}).items():
        expect(old in script, f"the block with `{words}` in docs/{page} lacks `{old}`")
        script = script.replace(old, new)
    return node.run(script)


def boot(node: Node, version: str) -> None:
    """Starts a node on which all is installed that kubeadm expects."""
    node.create()
    node.write("/etc/containerd/config.toml", (FILES / "containerd.toml").read_text())
    node.write("/etc/haproxy/haproxy.cfg", (FILES / "haproxy.cfg").read_text())
    node.write("/etc/systemd/system/kubelet.service", (FILES / "kubelet.service").read_text())
    addresses = {"type": "host-local", "subnet": node.pod_network, "routes": [{"dst": "0.0.0.0/0"}]}
    network = {
        "cniVersion": "1.0.0",
        "name": "pods",
        "plugins": [{"type": "ptp", "ipam": addresses}],
    }
    # containerd takes the first file there, and podman has installed one too.
    node.write("/etc/cni/net.d/10-pods.conflist", json.dumps(network))
    node.start()
    install_kubernetes(node, version, ["kubeadm", "kubectl", "kubelet"])
    load_images(node, supplies.kubernetes_images(version))
    node.run("systemctl enable kubelet")


def install_kubernetes(node: Node, version: str, programs: list[str]) -> None:
    node.install(supplies.kubernetes(version) / name for name in programs)


def load_images(node: Node, folder: Path) -> None:
    node.run(f"for image in /lab/{folder.name}/*; do ctr -n k8s.io images import $image; done")


def init(version: str, more_configuration: str = "") -> None:
    say(f"kubeadm init on {FIRST.name}, with Kubernetes {version}")
    own = (FILES / "kubeadm.yaml").read_text() + f"kubernetesVersion: v{version}\n"
    FIRST.write("/src/kubeadm.yaml", "---\n".join(filter(None, [own, more_configuration])))
    printed = type_in(FIRST, "deploy/README.md", "kubeadm init")
    command = re.search(r"kubeadm join (?:.*\\\n)+.*--control-plane.*", printed)
    expect(command, "kubeadm init prints no command for further control-plane nodes")
    (STATE / "join").write_text(command[0] if command else "")
    admit_pods(FIRST)


def join(node: Node, flags: str = "") -> None:
    say(f"kubeadm join on {node.name}")
    node.run(f"{(STATE / 'join').read_text()} {flags}")
    admit_pods(node)


def admit_pods(node: Node) -> None:
    node.run(f"kubectl taint node {node.name} node-role.kubernetes.io/control-plane-")


def deploy_web() -> None:
    FIRST.run("kubectl apply -f -", (FILES / "web.yaml").read_text())
    expect_web(FIRST)


def expect_web(node: Node) -> None:
    """All pods of the Deployment are ready, and each of them answers through the Service."""

    def all_answer() -> bool:
        pods = api.items(node, WEB_PODS)
        answers = node.run("for _ in {1..30}; do curl -sSf -m 5 http://10.96.0.80; done").split()
        conditions = {name: ready_condition(pod) for name, pod in pods.items()}
        expect(len(pods) == 3 and all(map(is_ready, pods.values())), f"they are {conditions}")
        expect(set(answers) == set(pods), f"of {sorted(pods)}, {set(answers)} answer")
        return True

    until("the pods of the Deployment answer", all_answer)


def replace_web_pods(node: Node) -> None:
    """This works only if the controllers, the scheduler and the kubelets follow the store."""
    before = set(api.items(node, WEB_PODS))
    node.run("kubectl rollout restart deployment web")
    until("the old pods are gone", lambda: not before & set(api.items(node, WEB_PODS)), 400)
    expect_web(node)


def ready_condition(item: Json) -> Json:
    conditions = item["status"].get("conditions", [])
    return next((one for one in conditions if one["type"] == "Ready"), {})


def is_ready(item: Json) -> bool:
    return bool(ready_condition(item).get("status") == "True")


def expect_healthy(nodes: Sequence[Node] = NODES) -> None:
    """Each of these nodes is ready with its control plane, and they are the store's voters."""

    def is_healthy(node: Node) -> bool:
        pods = api.items(node, SYSTEM_PODS)
        names = [f"{program}-{node.name}" for program in CONTROL_PLANE]
        waiting = [name for name in names if name not in pods or not is_ready(pods[name])]
        expect(not waiting, f"not ready: {waiting}")
        node.run("curl -sSf -m 5 http://127.0.0.1:2381/readyz")
        return is_ready(api.call(node, f"/api/v1/nodes/{node.name}"))

    for node in nodes:
        until(f"{node.name} is healthy", partial(is_healthy, node))
    members = json.loads(nodes[0].run("etcdctl member list -w json"))["members"]
    voters = sorted(member["name"] for member in members if not member.get("isLearner"))
    expect(voters == [node.name for node in nodes], f"the voters are {voters}")


def install_tools(node: Node, ringbolt: Path) -> None:
    """Ringbolt's program, also as the node's etcdctl."""
    run("install", ringbolt, node.file("/usr/local/bin/ringbolt"))
    node.run("ln -sf ringbolt /usr/local/bin/etcdctl")


def metrics(node: Node) -> str:
    return node.run("curl -sSf -m 10 http://127.0.0.1:2381/metrics")


def value_in(page: str, metric: str) -> float:
    values = re.findall(rf"^{metric} (\S+)$", page, re.MULTILINE)
    expect(values, f"the metric {metric} is missing")
    return float(values[0])


def leader(nodes: Sequence[Node] = NODES) -> Node:
    def find() -> Node | None:
        leaders = (node for node in nodes if value_in(metrics(node), "etcd_server_is_leader"))
        return next(leaders, None)

    return until("the store has a leader", find)


def expect_finding(node: Node, name: str, flags: str = "") -> dict[str, str]:
    def find() -> dict[str, str] | None:
        report = json.loads(node.run(f"ringbolt ctl doctor -w json {flags} || true"))
        return next((found for found in report["findings"] if found["name"] == name), None)

    finding = until(f"the doctor on {node.name} finds {name}", find, 120)
    say(f"the doctor says: {finding['evidence']}")
    return finding


def stop_pods(program: str) -> None:
    """The kubelet stops a static pod when its manifest is gone."""
    for node in NODES:
        node.run(f"mv {MANIFESTS}/{program}.yaml /root/stopped-{program}.yaml")
    has_stopped = f"! pidof {program} && echo stopped"
    until(f"{program} has stopped", lambda: all(node.run(has_stopped) for node in NODES))


def start_pods(program: str) -> None:
    for node in NODES:
        node.run(f"mv /root/stopped-{program}.yaml {MANIFESTS}/{program}.yaml")
