"""Members with TLS on this machine, for the scripts in this folder."""

import argparse
import contextlib
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import IO

ROOT = Path(__file__).resolve().parent.parent
DATA = Path(os.environ.get("DATA", ROOT / "target/perf")).resolve()
PORT = int(os.environ.get("PORT", "24800"))
RINGBOLT = os.environ.get("RINGBOLT_BIN", str(ROOT / "target/release/ringbolt"))
VARIABLES = """\
RINGBOLT_BIN makes the load; the default is target/release/ringbolt. DATA is the folder for the
stores; the default is target/perf. PORT is the first port, and each member takes four.
The script needs Python 3.11 and openssl."""
MIB = 1 << 20


def program(name: str) -> str:
    """The absolute path of a program."""
    found = shutil.which(name)
    if not found:
        sys.exit(f"{name} is no program: run `cargo build --release`, or see --help")
    return os.path.abspath(found)


def argument_parser(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description=description,
        epilog=VARIABLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--server-flags",
        type=shlex.split,
        default=[],
        metavar="FLAGS",
        help="more flags for each member, as in --server-flags='--cores=1'",
    )
    return parser


def run(main: Callable[[], int]) -> None:
    """Runs a script so that a signal, too, ends its members and removes their stores."""
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    sys.exit(main())


def make_certificates(folder: Path) -> None:
    """An authority, and one certificate for all members and clients."""
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30"
    authority = "-keyout ca.key -out ca.crt -subj /CN=ca"
    member = (
        "-CA ca.crt -CAkey ca.key -keyout member.key -out member.crt -subj /CN=member "
        "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
    )
    for words in (authority, member):
        subprocess.run(f"{new} {words}".split(), cwd=folder, check=True, capture_output=True)


def peer_url(number: int) -> str:
    return f"https://127.0.0.1:{PORT + 4 * number + 1}"


class Member:
    """A server that is started at once."""

    def __init__(self, number: int, command: Sequence[str], folder: Path, logs: Path) -> None:
        port = PORT + 4 * number
        self.name = f"m{number}"
        self.url = f"https://127.0.0.1:{port}"
        self.metrics_url = f"http://127.0.0.1:{port + 2}"
        self.json_port = port + 3
        self.data = folder / self.name
        self.log = logs / f"{self.name}.log"
        self.command = [
            *command,
            f"--name={self.name}",
            f"--data-dir={self.data}",
            f"--listen-client-urls={self.url}",
            f"--advertise-client-urls={self.url}",
            f"--listen-peer-urls={peer_url(number)}",
            f"--initial-advertise-peer-urls={peer_url(number)}",
            f"--listen-metrics-urls={self.metrics_url}",
            # etcd recommends a port for gRPC alone. On a shared one its watches can starve.
            f"--listen-client-http-urls=http://127.0.0.1:{self.json_port}",
        ]
        for side in ("", "peer-"):
            self.command += [
                f"--{side}cert-file={folder}/member.crt",
                f"--{side}key-file={folder}/member.key",
                f"--{side}trusted-ca-file={folder}/ca.crt",
            ]
        self.log.write_bytes(b"")
        self.start()

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.command, env={}, stdout=log, stderr=log)

    def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        self.process.send_signal(how)
        self.process.wait()

    def expect_running(self) -> None:
        if (code := self.process.poll()) is not None:
            tail = self.log.read_text(errors="replace")[-2000:]
            sys.exit(f"{self.name} has ended with code {code}. The end of its log:\n{tail}")

    def page(self, path: str) -> str:
        """A page of the metrics port, or nothing if the member does not serve it."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(self.metrics_url + path, timeout=20) as answer:
                return str(answer.read().decode())
        except OSError:
            return ""

    def metric(self, name: str) -> float:
        found = re.search(rf"^{name} (\S+)", self.page("/metrics"), re.MULTILINE)
        return float(found[1]) if found else 0

    def wait_until_healthy(self, seconds: float = 60) -> None:
        deadline = time.monotonic() + seconds
        while '"true"' not in self.page("/health"):
            self.expect_running()
            if time.monotonic() > deadline:
                sys.exit(f"{self.name} is not healthy after {seconds} s")
            time.sleep(0.02)

    def disk_bytes(self) -> int:
        total = 0
        for path in self.data.rglob("*"):
            with contextlib.suppress(FileNotFoundError):
                total += path.stat().st_blocks * 512
        return total


class Cluster:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.members: list[Member] = []

    def leader(self) -> Member:
        for _ in range(300):
            for member in self.members:
                if member.metric("etcd_server_is_leader"):
                    return member
            time.sleep(0.1)
        sys.exit("the cluster has had no leader for 30 s")

    @contextlib.contextmanager
    def client(
        self, words: Sequence[str], at: Sequence[Member] = (), out: IO[str] | None = None
    ) -> Iterator[subprocess.Popen[str]]:
        """`ringbolt WORDS` at some members or all. The caller reads its standard error."""
        command = [
            program(RINGBOLT),
            *words,
            "--endpoints=" + ",".join(member.url for member in at or self.members),
            f"--cacert={self.folder}/ca.crt",
            f"--cert={self.folder}/member.crt",
            f"--key={self.folder}/member.key",
        ]
        with subprocess.Popen(
            command, env={}, stdout=out or subprocess.DEVNULL, stderr=subprocess.PIPE, text=True
        ) as process:
            try:
                yield process
            finally:
                process.kill()


@contextlib.contextmanager
def running(
    server: str, size: int, flags: Sequence[str], logs: Path | None = None
) -> Iterator[Cluster]:
    """A new, healthy cluster. Its members and stores are gone afterwards."""
    peers = ",".join(f"m{number}={peer_url(number)}" for number in range(size))
    command = [server, f"--initial-cluster={peers}", f"--quota-backend-bytes={100 << 30}", *flags]
    DATA.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=DATA) as name, contextlib.ExitStack() as stack:
        cluster = Cluster(Path(name))
        make_certificates(cluster.folder)
        for number in range(size):
            cluster.members.append(Member(number, command, cluster.folder, logs or cluster.folder))
            stack.callback(cluster.members[-1].stop)
        for member in cluster.members:
            member.wait_until_healthy()
        yield cluster


def measured_second(line: str) -> int | None:
    """The second of the measurement that a progress line of `ringbolt bench` is about."""
    found = re.match(r" *(\d+) s ", line)
    return int(found[1]) if found else None


def show_progress(text: str) -> None:
    """One line on a terminal, which the next one replaces."""
    if sys.stderr.isatty():
        print(f"\r\x1b[K{text.rstrip()}", end="", file=sys.stderr, flush=True)
