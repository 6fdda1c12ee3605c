"""The life of a cluster on Ringbolt, by the manual's section on kubeadm."""

import socket
import ssl
from pathlib import Path

import api
import cluster
import manual
import supplies
from cluster import FIRST, MANIFESTS, type_in
from commands import expect, run, say, until
from nodes import CERTIFICATES, NODES, Node
from supplies import NEW_IMAGE, NEW_KUBERNETES, OLD_IMAGE, OLD_KUBERNETES

PAGE = "deploy/README.md"
PATCHES = "--patches /etc/kubernetes/patches"
# The cluster has no CoreDNS.
UPGRADE_TO = (
    f"v{NEW_KUBERNETES} --yes --ignore-preflight-errors=CoreDNSUnsupportedPlugins,CoreDNSMigration"
)


def prepare(node: Node, binary: Path, image: str) -> None:
    cluster.install_tools(node, binary)
    archive = supplies.image_archive(image).name
    type_in(node, PAGE, "install -D -m 644 docs/deploy/seccomp.json")
    type_in(node, PAGE, "images import", {"target/ringbolt_*.oci.tar": f"/lab/{archive}"})
    type_in(node, PAGE, "patch=/etc/kubernetes/patches", {"localhost/ringbolt:0.2.0": image})


def create(version: str, binary: Path, image: str, count: int = len(NODES)) -> None:
    """Starts so many nodes, and makes a cluster of the first."""
    for node in NODES[:count]:
        cluster.boot(node, version)
        prepare(node, binary, image)
    cluster.init(version, manual.block(PAGE, "kind: InitConfiguration"))
    cluster.expect_healthy([FIRST])
    shown = type_in(FIRST, PAGE, "kubectl get pods -n kube-system")
    expect(f"etcd-{FIRST.name}" in shown, f"kubectl does not show the store's pod:\n{shown}")
    keys = type_in(FIRST, PAGE, "kubectl exec")
    expect(f"/registry/minions/{FIRST.name}" in keys.split(), f"the node has no key:\n{keys}")
    expect_image(FIRST, binary, image)
    cluster.deploy_web()


def expect_image(node: Node, binary: Path, image: str) -> None:
    """The store is this binary, runs from this image, and uses io_uring."""

    def running() -> list[str]:
        pod = api.call(node, f"{cluster.SYSTEM_PODS}/etcd-{node.name}")
        return [status["image"] for status in pod["status"].get("containerStatuses", [])]

    until(f"the store on {node.name} runs from {image}", lambda: running() == [image], 120)
    metrics = cluster.metrics(node)
    commit = run(binary, "--version").partition("Git SHA: ")[2].strip()
    expect(f'ringbolt_build_info{{commit="{commit}"' in metrics, f"{node.name} lacks {commit}")
    has_ring = 'ringbolt_io_backend{backend="uring"' in metrics
    expect(has_ring, f"the store on {node.name} does not use io_uring")


def init() -> None:
    """kubeadm init with Ringbolt 0.2.0, the keys in the store's pod, and a Deployment."""
    create(OLD_KUBERNETES, supplies.old_ringbolt(), OLD_IMAGE)


def join(count: int = len(NODES)) -> None:
    """Two more control-plane nodes join, under writes."""
    with api.writes(NODES[:count]):
        for node in NODES[1:count]:
            cluster.join(node, PATCHES)
        cluster.expect_healthy(NODES[:count])


def start(count: int = len(NODES)) -> None:
    """A cluster on this build."""
    create(NEW_KUBERNETES, supplies.new_ringbolt(), NEW_IMAGE, count)
    join(count)


def restart_kubelet(node: Node) -> None:
    """A new kubelet restarts all containers of its node, so the next node has to wait for that."""
    node.run("systemctl restart kubelet")

    def version() -> str:
        return str(
            api.call(node, f"/api/v1/nodes/{node.name}")["status"]["nodeInfo"]["kubeletVersion"]
        )

    until(f"{node.name} has the new kubelet", lambda: version() == f"v{NEW_KUBERNETES}")
    cluster.expect_healthy()


def upgrade() -> None:
    """kubeadm upgrade to the next Kubernetes, and from Ringbolt 0.2.0 to this build."""
    binary = supplies.new_ringbolt()
    with api.writes():
        for node in NODES:
            cluster.install_kubernetes(node, NEW_KUBERNETES, ["kubeadm"])
            cluster.load_images(node, supplies.kubernetes_images(NEW_KUBERNETES))
            prepare(node, binary, NEW_IMAGE)
        for node in NODES:
            say(f"kubeadm upgrade on {node.name}")
            if node == FIRST:
                type_in(node, PAGE, "kubeadm upgrade apply", {"VERSION": UPGRADE_TO})
            else:
                type_in(node, PAGE, "kubeadm upgrade node")
            expect_image(node, binary, NEW_IMAGE)
        for node in NODES:
            cluster.install_kubernetes(node, NEW_KUBERNETES, ["kubectl", "kubelet"])
            restart_kubelet(node)
    for node in NODES:
        version = api.call(node, "/version")["gitVersion"]
        expect(version == f"v{NEW_KUBERNETES}", f"{node.name} runs Kubernetes {version}")
    cluster.replace_web_pods(FIRST)


def serves_certificate(node: Node, port: int, name: str) -> bool:
    folder = node.file(CERTIFICATES)
    context = ssl.create_default_context(cafile=folder / "ca.crt")
    context.load_cert_chain(folder / "peer.crt", folder / "peer.key")
    with (
        socket.create_connection((node.address, port), timeout=10) as plain,
        context.wrap_socket(plain, server_hostname=node.address) as secure,
    ):
        served = secure.getpeercert(binary_form=True)
    return served == ssl.PEM_cert_to_DER_cert((folder / f"{name}.crt").read_text())


def renew_on(node: Node) -> None:
    file = node.file(f"{CERTIFICATES}/server.crt")
    process, certificate = node.run("pidof etcd"), file.read_text()
    type_in(node, PAGE, "kubeadm certs renew")
    expect(file.read_text() != certificate, f"{node.name} has its old certificate")
    until("clients get the new certificate", lambda: serves_certificate(node, 2379, "server"), 30)
    until("peers get the new certificate", lambda: serves_certificate(node, 2380, "peer"), 30)
    expect(node.run("pidof etcd") == process, f"the store on {node.name} has restarted")


def renew() -> None:
    """kubeadm certs renew is followed without a restart."""
    with api.writes():
        for node in NODES:
            renew_on(node)


def failover() -> None:
    """The leader's node dies, and returns."""
    dead = cluster.leader()
    others = [node for node in NODES if node != dead]
    with api.writes() as writer:
        dead.kill()
        say(f"{dead.name} is dead, and {cluster.leader(others).name} leads")
        writer.expect_progress()
        cluster.expect_finding(others[0], "MemberIsDown")
        path = f"/api/v1/nodes/{dead.name}"
        until("the controllers miss it", lambda: not cluster.is_ready(api.call(others[0], path)))
        dead.start()
        cluster.expect_healthy()
    cluster.expect_web(dead)


def reset() -> None:
    """The leader's node is reset, and joins again."""
    node = cluster.leader()
    others = [other for other in NODES if other != node]
    with api.writes():
        say(f"kubeadm reset on {node.name}")
        node.run("kubeadm reset --force")
        others[0].run(f"kubectl delete node {node.name}")
        cluster.expect_healthy(others)
        prepare(node, supplies.new_ringbolt(), NEW_IMAGE)
        cluster.join(node, PATCHES)
        cluster.expect_healthy()
    expect_image(node, supplies.new_ringbolt(), NEW_IMAGE)
    cluster.expect_web(node)


def lose_quorum() -> None:
    """Two nodes die. The doctor finds the survivor, also after a restart without a quorum."""
    until("the doctor finds all well", lambda: FIRST.run("ringbolt ctl doctor"), 60)
    for node in NODES[1:]:
        node.kill()
    cluster.expect_finding(FIRST, "NoQuorum")
    FIRST.run("kill -KILL $(pidof etcd)")
    until("the member runs again", lambda: FIRST.run("sleep 5; pidof etcd"))
    gone = ",".join(node.name for node in NODES[1:])
    finding = cluster.expect_finding(FIRST, "RecoverFromSurvivor", f"--gone={gone}")
    expect(finding["survivor"] == FIRST.name, f"the doctor says {finding}")
    for node in NODES[1:]:
        node.start()
    cluster.expect_healthy()


def start_backup(more_flags: str = "") -> None:
    text = FIRST.run("cat docs/deploy/ringbolt-backup.yaml")
    text = text.replace("registry.example/ringbolt:0.2.0", NEW_IMAGE)
    FIRST.write(f"{MANIFESTS}/backup.yaml", text.replace("- run\n", f"- run\n{more_flags}"))


def wait_for_backup(revision: str) -> None:
    def stored() -> float:
        page = FIRST.run("curl -sSf -m 10 http://127.0.0.1:2382/metrics")
        return cluster.value_in(page, "ringbolt_backup_revision")

    until(f"the backup has revision {revision}", lambda: stored() >= int(revision))


def backup_variables() -> str:
    variables = manual.block("backup.md", "export RINGBOLT_ARCHIVE")
    return variables.replace("s3://backups/prod", "/backup/archive")


def set_up_backup() -> None:
    FIRST.run(f"mkdir -p /backup\n{backup_variables()}{manual.block('backup.md', 'backup keygen')}")
    start_backup()
    wait_for_backup(api.create_config_map(FIRST, "backed-up")[1])


def restore() -> None:
    """The shipped pod keeps a backup. The cluster goes back to it, by the runbook."""
    set_up_backup()
    wait_for_backup(revision := api.create_config_map(FIRST, "last")[1])
    wanted = api.config_maps(FIRST)
    FIRST.run("kubectl delete deployment web --cascade=foreground")
    wait_for_backup(api.create_config_map(FIRST, "later")[1])

    say(f"going back to revision {revision}")
    command = manual.block("backup.md", "backup restore --ago 5s")
    FIRST.run(backup_variables() + command.replace("--ago 5s", f"--revision {revision}"))
    for program in ["kube-apiserver", "etcd"]:
        cluster.stop_pods(program)
    for node in NODES:
        if node != FIRST:
            node.install([FIRST.file("/src/etcd.db")], "/src")
        own = "--name {} --initial-advertise-peer-urls https://{}:2380".format
        changes = {own("m2", "10.0.0.2"): own(node.name, node.address)}
        changes["--bump-revision 1000000000000 --mark-compacted"] = ""
        type_in(node, "runbooks.md", "--initial-cluster-token restored-1", changes)
    for program in ["etcd", "kube-apiserver"]:
        cluster.start_pods(program)
    for node in NODES:
        expect(api.config_maps(node) == wanted, f"{node.name} has other config maps than before")
        node.run("systemctl restart kubelet")
    cluster.expect_healthy()
    cluster.expect_web(FIRST)
    cluster.replace_web_pods(FIRST)
    start_backup("        - --new-cluster\n")
    wait_for_backup(api.create_config_map(FIRST, "restored")[1])
