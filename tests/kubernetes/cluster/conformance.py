"""Kubernetes' conformance tests of sig-api-machinery."""

import os
import re
from pathlib import Path

import cluster
import supplies
from cluster import FIRST
from commands import ROOT, expect, run, say
from images import Files, write_image
from nodes import NODES
from supplies import LAB, NEW_IMAGE, NEW_KUBERNETES, PAUSE_SCRIPT, once

FOCUS = r"\[sig-api-machinery\].*\[Conformance\]"
LOG = "/var/log/conformance.log"


def programs() -> Path:
    """The folder with the tests, and with the programs that they run in pods."""

    def make(folder: Path) -> None:
        folder.mkdir()
        source = LAB / f"source-{NEW_KUBERNETES}"
        run(ROOT / "tests/kubernetes/fetch.sh", "k8s.io/kubernetes", f"v{NEW_KUBERNETES}", source)
        env = {**os.environ, "CGO_ENABLED": "0", "GOFLAGS": "-mod=mod"}
        flags = f"-ldflags=-s -w -X k8s.io/component-base/version.gitVersion=v{NEW_KUBERNETES}"
        run(
            "go", "test", "-C", source, "-c", "-vet=off", flags, "-o", folder, "./test/e2e", env=env
        )
        packages = ["./test/images/agnhost", "k8s.io/sample-apiserver"]
        run("go", "build", "-C", source, flags, "-o", folder, *packages, env=env)

    return once(LAB / "conformance", "building the conformance tests", make)


def names(program: str) -> list[str]:
    """What the tests call the images of a program."""
    listed = run(programs() / "e2e.test", "--list-images").split()
    return [image for image in listed if f"/{program}:" in image]


def images() -> Path:
    """The tests ask nothing of the pods with nginx but that they run, so these only pause."""

    def make(folder: Path) -> None:
        folder.mkdir()
        shell: Files = {"/bin/sh": supplies.debian() / "usr/bin/busybox"}
        for program in ["agnhost", "sample-apiserver", "busybox", "nginx", "pause"]:
            built, path = programs() / program, f"/{program}"
            files = {**shell, path: built if built.exists() else PAUSE_SCRIPT}
            for number, image in enumerate(names(program)):
                write_image(folder / f"{program}-{number}.tar", image, files, path)

    return once(LAB / "conformance-images", "making their images", make)


def conformance() -> None:
    """Kubernetes' conformance tests of sig-api-machinery."""
    for node in NODES:
        cluster.load_images(node, images())
        # One test runs a second API server with a store of its own.
        node.run(f"ctr -n k8s.io images tag --force {NEW_IMAGE} {' '.join(names('etcd'))}")
    say(f"their output goes to {FIRST.file(LOG)}")
    flags = f"--provider=skeleton --ginkgo.no-color --ginkgo.v --ginkgo.focus='{FOCUS}'"
    FIRST.run(f"/lab/{programs().name}/e2e.test {flags} &>{LOG} || true", timeout=7200)
    output = FIRST.file(LOG).read_text(errors="replace")
    print(*re.findall(r"^(?: +\[FAIL\] |Ran \d+ of |FAIL! |SUCCESS! ).*", output, re.M), sep="\n")
    expect(re.search(r"^SUCCESS! -- [1-9]", output, re.M), "the conformance tests have not passed")
