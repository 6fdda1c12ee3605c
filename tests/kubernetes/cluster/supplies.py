"""Downloads and builds what the nodes consist of. Only Ringbolt's images are made for each run."""

import functools
import os
import shutil
from collections.abc import Callable
from pathlib import Path

from commands import ROOT, build, expect, run, say
from images import Files, with_libraries, write_image

LAB = Path(os.environ.get("LAB", ROOT / "target/cluster")).resolve()
OLD_KUBERNETES, NEW_KUBERNETES = "1.33.4", "1.34.3"
# No such host exists.
REPOSITORY = "registry.test"
PAUSE = f"{REPOSITORY}/pause:3.10"
OLD_RELEASE = "9c34ee7"
OLD_IMAGE, NEW_IMAGE = "localhost/ringbolt:0.2.0", "localhost/ringbolt:999.0.0"
WEB_IMAGE = f"{REPOSITORY}/web:1"
CHANNEL = ["--override-channels", "-c", "conda-forge"]
PACKAGES = (
    "systemd,systemd-sysv,dbus,containerd,runc,containernetworking-plugins,podman,haproxy,"
    "nftables,iptables,iproute2,procps,curl,jq,busybox-static"
)
# kubeadm's check before an upgrade runs `/pause -v`.
PAUSE_SCRIPT = b"""#!/bin/sh
[ "$1" != -v ] || exit 0
trap 'exit 0' INT TERM
while :; do sleep 100000 & wait; done
"""
# If kube-proxy 1.34.3 starts on the rules of an earlier process, no Service gets a route.
PROXY_SCRIPT = b"""#!/bin/sh
nft destroy table ip kube-proxy
exec /kube-proxy "$@"
"""
WEB_SCRIPT = b"""#!/bin/sh
trap 'exit 0' TERM
hostname >/tmp/index.html
httpd -f -p 8080 -h /tmp & wait
"""


def once(path: Path, what: str, make: Callable[[Path], object]) -> Path:
    """Makes a folder, unless an earlier run has completed it."""
    done = path.with_name(f"{path.name}.done")
    if not done.exists():
        say(f"{what}, once")
        shutil.rmtree(path, ignore_errors=True)
        path.parent.mkdir(parents=True, exist_ok=True)
        make(path)
        done.touch()
    return path


def debian() -> Path:
    """The file tree of a node: Debian 13 with systemd and containerd."""

    def make(root: Path) -> None:
        mirrors = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian")
        options = ["--variant=minbase", f"--include={PACKAGES}"]
        run("unshare", "--mount", "debootstrap", *options, "trixie", root, min(mirrors.split()))
        shutil.rmtree(root / "var/cache/apt/archives")

    return once(LAB / "debian", "installing Debian for the nodes", make)


def kubernetes(version: str) -> Path:
    """The folder with the programs of Kubernetes."""

    def make(prefix: Path) -> None:
        packages = [f"kubernetes-{part}={version}" for part in ("server", "node", "client")]
        run("micromamba", "create", "-q", "-y", "-p", prefix, *CHANNEL, *packages)

    return once(LAB / f"kubernetes-{version}", f"downloading Kubernetes {version}", make) / "bin"


def helm() -> Path:
    def make(prefix: Path) -> None:
        run("micromamba", "create", "-q", "-y", "-p", prefix, *CHANNEL, "kubernetes-helm")

    return once(LAB / "helm", "downloading Helm", make) / "bin/helm"


def etcd() -> Path:
    """The folder with etcd's tools, and etcd 3.6, which is the series that kubeadm 1.34 deploys."""

    def make(folder: Path) -> None:
        env = {**os.environ, "CGO_ENABLED": "0"}
        for name, module, package in [
            ("etcd", "etcd-3.6", "go.etcd.io/etcd/server/v3"),
            ("etcdutl", "etcd-3.6", "go.etcd.io/etcd/etcdutl/v3"),
            ("etcdctl", "etcdctl", "."),
        ]:
            source = ROOT / "tests/go" / module
            run("go", "build", "-C", source, "-o", folder / name, package, env=env)

    return once(LAB / "etcd", "building etcd", make)


def kubernetes_images(version: str) -> Path:
    """The folder with all images that kubeadm asks for, and one for a web server.

    kubeadm wants etcd's image even if a patch replaces it.
    """

    def make(folder: Path) -> None:
        folder.mkdir()
        programs, root = kubernetes(version), debian()
        busybox = {"/bin/sh": root / "usr/bin/busybox"}
        libraries = with_libraries(root, "/usr/sbin/nft")
        options = [f"--kubernetes-version={version}", f"--image-repository={REPOSITORY}"]
        for image in run(programs / "kubeadm", "config", "images", "list", *options).split():
            name = image.rpartition("/")[2].partition(":")[0]
            archive, path = folder / f"{name}.tar", f"/usr/local/bin/{name}"
            if name == "pause":
                write_image(archive, image, {**busybox, "/pause": PAUSE_SCRIPT}, "/pause")
            elif name == "etcd":
                write_image(archive, image, {path: etcd() / name}, path)
            elif name == "kube-proxy":
                own: Files = {path: PROXY_SCRIPT, "/kube-proxy": programs / name}
                write_image(archive, image, {**libraries, **busybox, **own}, path)
            elif name != "coredns":
                write_image(archive, image, {**libraries, path: programs / name}, path)
        write_image(folder / "sandbox.tar", PAUSE, {**busybox, "/pause": PAUSE_SCRIPT}, "/pause")
        write_image(folder / "web.tar", WEB_IMAGE, {**busybox, "/web": WEB_SCRIPT}, "/web")

    return once(LAB / f"images-{version}", f"making the images of Kubernetes {version}", make)


@functools.cache
def new_ringbolt() -> Path:
    if binary := os.environ.get("RINGBOLT_BIN"):
        return Path(binary).resolve()
    say("building Ringbolt as for a release")
    return ROOT / build(ROOT / "docs/deploy/build-binary").strip()


def old_ringbolt() -> Path:
    def make(folder: Path) -> None:
        is_shallow = run("git", "-C", ROOT, "rev-parse", "--is-shallow-repository").strip()
        expect(is_shallow == "false", "0.2.0 is built from the history: `git fetch --unshallow`")
        folder.mkdir()
        run("git", "-C", ROOT, "archive", f"--output={folder}/sources.tar", OLD_RELEASE)
        run("tar", "-x", "-C", folder, "-f", folder / "sources.tar")
        manifest, target = f"--manifest-path={folder}/Cargo.toml", f"--target-dir={folder}/target"
        build("cargo", "build", "--locked", "--profile=quick", manifest, target)

    if binary := os.environ.get("RINGBOLT_OLD_BIN"):
        return Path(binary).resolve()
    return once(LAB / "old-release", "building Ringbolt 0.2.0", make) / "target/quick/ringbolt"


def image_archive(name: str) -> Path:
    return LAB / f"ringbolt-{name.rpartition(':')[2]}.tar"


def make_image(binary: Path, name: str) -> None:
    """Makes Ringbolt's image with the script of a release."""
    run(ROOT / "docs/deploy/build-image", binary, name, image_archive(name))
