"""A client of the API servers, and one that keeps writing."""

import http.client
import json
import ssl
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from commands import Failure, expect, say, until
from nodes import NODES, Node

Json = Any
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
PAUSE_MAX_S = 60
WRITE_EVERY_S = 0.2
# kubeadm's certificate for that purpose belongs to the cluster's administrators.
CLIENT = "/etc/kubernetes/pki/apiserver-kubelet-client"


def call(node: Node, path: str, body: Json = None, timeout: int = 30) -> Json:
    """Gets an object from the API server of a node, or creates one."""
    context = ssl.create_default_context(cafile=node.file("/etc/kubernetes/pki/ca.crt"))
    context.load_cert_chain(node.file(f"{CLIENT}.crt"), node.file(f"{CLIENT}.key"))
    connection = http.client.HTTPSConnection(node.address, 6443, timeout=timeout, context=context)
    try:
        method, content = ("POST", json.dumps(body)) if body else ("GET", None)
        connection.request(method, path, content, {"Content-Type": "application/json"})
        answer = connection.getresponse()
        text = answer.read().decode()
    except (OSError, http.client.HTTPException) as error:
        raise Failure(f"{node.name} does not answer {path}: {error}") from None
    finally:
        connection.close()
    expect(answer.status < 300, f"{node.name} answers {path} with {answer.status}: {text[:300]}")
    return json.loads(text)


def items(node: Node, path: str) -> dict[str, Json]:
    return {item["metadata"]["name"]: item for item in call(node, path)["items"]}


def create_config_map(node: Node, prefix: str, timeout: int = 30) -> tuple[str, str]:
    """Its name and its revision."""
    body = {"metadata": {"generateName": f"{prefix}-"}, "data": {"filler": "x" * 2000}}
    made = call(node, CONFIG_MAPS, body, timeout)["metadata"]
    return made["name"], made["resourceVersion"]


def config_maps(node: Node) -> dict[str, str]:
    found = until(f"{node.name} lists the config maps", lambda: items(node, CONFIG_MAPS))
    return {name: item["metadata"]["resourceVersion"] for name, item in found.items()}


class Writer:
    """Creates config maps, and turns to the next node when a call fails."""

    def __init__(self) -> None:
        self.acknowledged: dict[str, str] = {}
        self.failed = 0
        self.longest_pause = 0.0
        self.last_success = time.monotonic()
        self.stop = threading.Event()

    def work(self) -> None:
        while not self.stop.wait(WRITE_EVERY_S):
            try:
                name, revision = create_config_map(NODES[self.failed % len(NODES)], "written", 10)
            except (Failure, OSError):
                self.failed += 1
                continue
            self.acknowledged[name] = revision
            now = time.monotonic()
            self.longest_pause = max(self.longest_pause, now - self.last_success)
            self.last_success = now

    def expect_progress(self) -> None:
        now = time.monotonic()
        until("a write succeeds", lambda: self.last_success > now, 120)


@contextmanager
def writes(readers: Sequence[Node] = NODES, pause_max_s: int = PAUSE_MAX_S) -> Iterator[Writer]:
    """Writes meanwhile. Afterwards these nodes must show every write that was acknowledged."""
    writer = Writer()
    thread = threading.Thread(target=writer.work)
    thread.start()
    try:
        writer.expect_progress()
        yield writer
        writer.expect_progress()
    finally:
        writer.stop.set()
        thread.join()
    for node in readers:
        lost = writer.acknowledged.items() - config_maps(node).items()
        expect(not lost, f"{node.name} lacks {len(lost)} acknowledged writes: {sorted(lost)[:5]}")
    say(
        f"{len(writer.acknowledged)} writes meanwhile, none lost; {writer.failed} calls failed, "
        f"and the longest pause was {writer.longest_pause:.1f} s"
    )
    expect(writer.longest_pause < pause_max_s, f"writes have paused for over {pause_max_s} s")
