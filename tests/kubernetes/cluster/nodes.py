"""The machines of the cluster: containers of runc with systemd, on a network of their own.

    this machine
    └── the lab: namespaces for processes, mounts and the network, with a bridge that leads nowhere
        ├── m1  10.0.0.1   systemd, containerd, kubelet, haproxy
        ├── m2  10.0.0.2
        └── m3  10.0.0.3

The names and addresses are those of the manual's examples. A node has its own cgroups, and can set
only the sysctls of its own network. When the first process of the lab ends, all others end too.
"""

import contextlib
import ctypes
import hashlib
import json
import os
import shutil
import signal
import subprocess
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from commands import ROOT, Failure, expect, run, until
from supplies import LAB, debian

FILES = Path(__file__).parent / "files"
STATE = LAB / "running"
CGROUP = f"ringbolt-cluster-{hashlib.sha256(bytes(LAB)).hexdigest()[:8]}"
GATEWAY = "10.0.0.254"
CLONE_NEWNET = 0x4000_0000
# Those for modules, the clock, raw devices and resource limits are missing.
CAPABILITIES = (
    "AUDIT_WRITE BPF CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID IPC_LOCK IPC_OWNER KILL "
    "MKNOD NET_ADMIN NET_BIND_SERVICE NET_RAW SETFCAP SETGID SETPCAP SETUID SYS_ADMIN SYS_CHROOT "
    "SYS_NICE SYS_PTRACE"
)
CERTIFICATES = "/etc/kubernetes/pki/etcd"
ENVIRONMENT = [
    "PATH=/usr/local/bin:/usr/sbin:/usr/bin",
    "HOME=/root",
    "KUBECONFIG=/etc/kubernetes/admin.conf",
    f"ETCDCTL_CACERT={CERTIFICATES}/ca.crt",
    f"ETCDCTL_CERT={CERTIFICATES}/healthcheck-client.crt",
    f"ETCDCTL_KEY={CERTIFICATES}/healthcheck-client.key",
]


def lab_pid() -> int | None:
    """The first process of the lab. Its command line names the folder, unlike a stranger's."""
    with contextlib.suppress(OSError):
        parent = int((STATE / "pid").read_text())
        pid = int(Path(f"/proc/{parent}/task/{parent}/children").read_text() or 0)
        if bytes(STATE) in Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0"):
            return pid
    return None


def running_lab() -> int:
    if pid := lab_pid():
        return pid
    raise Failure("no cluster is running; start one with `run up`")


def in_lab(*words: str | Path) -> list[str | Path]:
    return ["nsenter", f"--target={running_lab()}", "--mount", "--net", "--pid", *words]


def runc(*words: str | Path) -> list[str | Path]:
    return in_lab("runc", f"--root={STATE}/runc", *words)


def open_lab(stays: bool) -> None:
    """Unless the lab stays, the kernel ends it with this process."""
    expect(not lab_pid(), "another run has started a cluster")
    close_lab()
    STATE.mkdir(parents=True)
    unshare = ["unshare", "--mount", "--net", "--pid", "--mount-proc", "--kill-child"]
    reaper = ["bash", "-c", "while :; do sleep 100000; done", str(STATE)]
    command = [*([] if stays else ["setpriv", "--pdeathsig=KILL"]), *unshare, *reaper]
    with open(STATE / "lab.log", "w") as log:
        holder = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
        )
    (STATE / "pid").write_text(str(holder.pid))
    until("the lab has started", lambda: Path(f"/proc/{lab_pid()}/exe").resolve().name == "bash")
    switch = f"link add switch up type bridge\naddress add {GATEWAY}/24 dev switch\n"
    run(*in_lab("ip", "-batch", "-"), stdin=switch)


@contextlib.contextmanager
def network() -> Iterator[None]:
    """Meanwhile this thread and its new ones reach only the nodes."""

    def enter(namespace: IO[str]) -> None:
        has_entered = ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET) == 0
        expect(has_entered, "cannot change the network namespace")

    with open("/proc/self/ns/net") as own, open(f"/proc/{running_lab()}/ns/net") as theirs:
        enter(theirs)
        try:
            yield
        finally:
            enter(own)


def close_lab() -> None:
    """Ends all processes of the nodes, and removes their cgroups and disks."""
    if pid := lab_pid():
        os.kill(pid, signal.SIGKILL)
    until("the cgroups of the nodes are removed", remove_cgroups, 60)
    if STATE.exists():
        shutil.rmtree(STATE)


def remove_cgroups() -> bool:
    root = Path("/sys/fs/cgroup")
    for top in [root / CGROUP, *root.glob(f"*/{CGROUP}")]:
        for folder, _, _ in os.walk(top, topdown=False):
            os.rmdir(folder)
    return True


@dataclass(frozen=True)
class Node:
    number: int

    @property
    def name(self) -> str:
        return f"m{self.number}"

    @property
    def address(self) -> str:
        return f"10.0.0.{self.number}"

    @property
    def pod_network(self) -> str:
        return f"10.244.{self.number}.0/24"

    def file(self, path: str) -> Path:
        """Where this machine has a file of the node."""
        return STATE / self.name / "disk" / path.lstrip("/")

    def write(self, path: str, text: str) -> None:
        self.file(path).parent.mkdir(parents=True, exist_ok=True)
        self.file(path).write_text(text)

    def install(self, programs: Iterable[Path], folder: str = "/usr/local/bin") -> None:
        run("install", "-D", "-t", self.file(folder), *programs)

    def command(self, *words: str, options: Iterable[str] = ()) -> list[str | Path]:
        variables = [f"--env={variable}" for variable in ENVIRONMENT]
        return runc("exec", *variables, *options, self.name, *words)

    def run(self, script: str, stdin: str = "", timeout: int = 900) -> str:
        """Runs commands as root, in a folder that stands for the root of the repository."""
        shell = self.command("bash", "-e", "-o", "pipefail", "-c", script)
        return run(*shell, stdin=stdin, timeout=timeout, title=f"on {self.name}, `{script}`")

    def create(self) -> None:
        """Makes its disk. The node sees the manual in /src/docs, and the supplies in /lab."""
        expect(not self.file("/").exists(), f"{self.name} exists; this step needs a new cluster")
        self.file("/").parent.mkdir()
        run("cp", "-a", "--reflink=auto", debian(), self.file("/"))
        self.install([FILES / "boot"])
        hosts = "".join(f"{node.address} {node.name}\n" for node in NODES)
        self.write("/etc/hosts", f"127.0.0.1 localhost\n{hosts}")
        self.write("/etc/hostname", self.name)
        self.write("/etc/resolv.conf", "")
        self.write("/etc/machine-id", f"{self.number:032}\n")
        for unit in ["systemd-sysctl", "systemd-binfmt", "systemd-modules-load", "getty@"]:
            self.file(f"/etc/systemd/system/{unit}.service").symlink_to("/dev/null")
        shutil.rmtree(self.file("/etc/systemd/system/timers.target.wants"))
        (STATE / self.name / "config.json").write_text(json.dumps(self.specification()))

    def specification(self) -> dict[str, object]:
        capabilities = [f"CAP_{name}" for name in CAPABILITIES.split()]
        mounts = [
            ("/proc", "proc", "proc", []),
            ("/dev", "tmpfs", "tmpfs", ["mode=755"]),
            ("/dev/pts", "devpts", "devpts", ["newinstance", "ptmxmode=0666"]),
            ("/dev/shm", "tmpfs", "tmpfs", []),
            ("/run", "tmpfs", "tmpfs", ["mode=755"]),
            ("/sys", "sysfs", "sysfs", ["ro"]),
            ("/sys/fs/cgroup", "cgroup", "cgroup", ["rw"]),
            ("/src/docs", "bind", str(ROOT / "docs"), ["bind", "ro"]),
            ("/lab", "bind", str(LAB), ["bind", "ro"]),
        ]
        fields = ("destination", "type", "source", "options")
        namespaces = ["cgroup", "ipc", "mount", "network", "pid", "uts"]
        return {
            "ociVersion": "1.0.2",
            "hostname": self.name,
            "root": {"path": "disk"},
            "process": {
                "args": ["/usr/local/bin/boot"],
                "cwd": "/src",
                "env": [ENVIRONMENT[0], "container=runc"],
                "capabilities": dict.fromkeys(["bounding", "effective", "permitted"], capabilities),
            },
            "mounts": [dict(zip(fields, mount, strict=True)) for mount in mounts],
            "linux": {
                "namespaces": [{"type": name} for name in namespaces],
                "cgroupsPath": f"/{CGROUP}/{self.name}",
                # The pod of kube-proxy is privileged, so it asks for all devices.
                "resources": {"devices": [{"allow": True, "access": "rwm"}]},
                "readonlyPaths": ["/proc/sys", "/proc/sysrq-trigger", "/proc/irq"],
                "sysctl": {"net.ipv4.ip_forward": "1"},
            },
        }

    def start(self) -> None:
        bundle = STATE / self.name
        with open(bundle / "console.log", "a") as log:
            create = runc("create", f"--bundle={bundle}", self.name)
            ended = subprocess.run(create, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        expect(ended.returncode == 0, (bundle / "console.log").read_text())
        pid = json.loads(run(*runc("state", self.name)))["pid"]
        # With the same hardware address, the others reach a node at once after its return.
        peer = f"peer name eth0 address 02:00:00:00:00:0{self.number} netns {pid}"
        run(*in_lab("ip", *f"link add {self.name} master switch up type veth {peer}".split()))
        setup = ["link set eth0 up", f"address add {self.address}/24 dev eth0"]
        setup += [f"route add {it.pod_network} via {it.address}" for it in NODES if it != self]
        setup += ["link set lo up", f"route add default via {GATEWAY}", ""]
        run(*in_lab("nsenter", f"-t{pid}", "--net", "ip", "-batch", "-"), stdin="\n".join(setup))
        run(*runc("start", self.name))
        until(f"containerd runs on {self.name}", lambda: self.run("ctr version", timeout=30), 120)

    def kill(self) -> None:
        """As if it lost its power: its cable goes first, so no connection is closed."""
        run(*in_lab("ip", "link", "delete", self.name))
        run(*runc("kill", self.name, "KILL"))
        until(f"{self.name} is gone", lambda: run(*runc("delete", "--force", self.name)) == "", 60)


NODES = (Node(1), Node(2), Node(3))
