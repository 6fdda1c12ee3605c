"""Starts servers on this machine, and runs clients against them. All scripts here use it."""

import argparse
import contextlib
import dataclasses
import json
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
from typing import IO, Any, Literal

ROOT = Path(__file__).resolve().parent.parent
DATA = Path(os.environ.get("DATA", ROOT / "target/perf")).resolve()
PORT = int(os.environ.get("PORT", "24800"))
RINGBOLT = os.environ.get("RINGBOLT_BIN", str(ROOT / "target/release/ringbolt"))
ETCD = os.environ.get("ETCD_BIN", str(ROOT / "perf/bin/etcd"))
VARIABLES = """\
RINGBOLT_BIN makes the load; the default is target/release/ringbolt. DATA is the folder for the
stores; the default is target/perf. RESULTS is the folder for the saved results; the default is
DATA/results. PORT is the first port, and each member takes four.
The script needs Python 3.11 and openssl."""
MIB = 1 << 20

Json = dict[str, Any]


@dataclasses.dataclass(frozen=True)
class Setup:
    """How the members of a cluster run."""

    # With "files" they have certificates of one authority. With "auto" they make their own.
    tls: Literal["files", "auto", "off"] = "files"
    # The words before the command of the member with this number, such as those of taskset.
    wrapper: Callable[[int], Sequence[str]] = lambda _: ()
    # The program for the clients.
    client: str = RINGBOLT
    data: Path = DATA
    # Where the logs outlive the cluster.
    logs: Path | None = None

    def url(self, port: int) -> str:
        return f"{'http' if self.tls == 'off' else 'https'}://127.0.0.1:{port}"

    def peer_url(self, number: int) -> str:
        return self.url(PORT + 4 * number + 1)

    def initial_cluster(self, size: int) -> str:
        return "--initial-cluster=" + ",".join(f"m{at}={self.peer_url(at)}" for at in range(size))


def program(name: str) -> str:
    """The absolute path of a program."""
    found = shutil.which(name)
    if not found:
        sys.exit(f"{name} is no program: run `cargo build --release`, or see --help")
    return os.path.abspath(found)


def build() -> None:
    """Builds Ringbolt and etcd, unless variables name their binaries."""
    if not os.environ.get("RINGBOLT_BIN"):
        subprocess.run(["cargo", "build", "--release", "--locked", "--quiet"], cwd=ROOT, check=True)
    if not os.environ.get("ETCD_BIN"):
        command = ["go", "build", "-trimpath", "-o", ETCD, "."]
        subprocess.run(command, cwd=ROOT / "tests/go/etcd", check=True)
    for binary in (RINGBOLT, ETCD):
        program(binary)


def argument_parser(description: str | None, epilog: str = "") -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description=description,
        epilog=f"{epilog}\n\n{VARIABLES}".lstrip(),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--server-flags",
        type=shlex.split,
        default=[],
        metavar="FLAGS",
        help="more flags for each member, as in --server-flags='--cores=1'",
    )
    parser.add_argument(
        "--save-as",
        default=Path(sys.argv[0]).name,
        metavar="NAME",
        help="the name of the saved result (%(default)s)",
    )
    return parser


def run(main: Callable[[], int]) -> None:
    """Runs a script so that a signal, too, ends its members and removes their stores."""
    numbers = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)

    def end(received: int, _: object) -> None:
        # A second signal must not interrupt that.
        for number in numbers:
            signal.signal(number, lambda *_: None)
        sys.exit(128 + received)

    for number in numbers:
        signal.signal(number, end)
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


@contextlib.contextmanager
def control_group(controller: str, name: str, limits: dict[str, str]) -> Iterator[list[str]]:
    """A group of cgroup v1 with these limits. Gives the wrapper that starts a member in it."""
    group = Path(f"/sys/fs/cgroup/{controller}/ringbolt-perf-{os.getpid()}-{name}")
    if not os.access(group.parent, os.W_OK):
        sys.exit(f"this load needs root and {group.parent}")
    group.mkdir()
    try:
        for file, limit in limits.items():
            (group / f"{controller}.{file}").write_text(limit)
        yield ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(group)]
    finally:
        group.rmdir()


def process_field(pid: int, file: str, name: str) -> int:
    """A number in a file like /proc/PID/status."""
    text = Path(f"/proc/{pid}/{file}").read_text()
    return int(re.findall(rf"^{name}:\s+(\d+)", text, re.MULTILINE)[0])


def cpu_seconds(pid: int) -> float:
    ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


def page(url: str) -> str:
    """A page of a local port, or nothing if it is not served."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(url, timeout=20) as answer:
            return str(answer.read().decode())
    except OSError:
        return ""


def metric(url: str, name: str) -> float:
    found = re.search(rf"^{name} (\S+)", page(f"{url}/metrics"), re.MULTILINE)
    return float(found[1]) if found else 0


class Member:
    """A server that is started at once."""

    def __init__(self, number: int, command: Sequence[str], folder: Path, setup: Setup) -> None:
        port = PORT + 4 * number
        self.name = f"m{number}"
        self.wrapper = setup.wrapper(number)
        self.url = setup.url(port)
        self.metrics_url = f"http://127.0.0.1:{port + 2}"
        self.json_port = port + 3
        self.data = folder / self.name
        self.log = (setup.logs or folder) / f"{self.name}.log"
        self.command = [
            *command,
            f"--name={self.name}",
            f"--data-dir={self.data}",
            f"--listen-client-urls={self.url}",
            f"--advertise-client-urls={self.url}",
            f"--listen-peer-urls={setup.peer_url(number)}",
            f"--initial-advertise-peer-urls={setup.peer_url(number)}",
            f"--listen-metrics-urls={self.metrics_url}",
            # etcd recommends a port for gRPC alone. On a shared one its watches can starve.
            f"--listen-client-http-urls=http://127.0.0.1:{self.json_port}",
        ]
        for side in ("", "peer-"):
            if setup.tls == "auto":
                self.command.append(f"--{side}auto-tls")
            elif setup.tls == "files":
                self.command += [
                    f"--{side}cert-file={folder}/member.crt",
                    f"--{side}key-file={folder}/member.key",
                    f"--{side}trusted-ca-file={folder}/ca.crt",
                ]
        self.log.write_bytes(b"")
        self.start()

    def start(self) -> None:
        with self.log.open("ab") as log:
            command = [*self.wrapper, *self.command]
            self.process = subprocess.Popen(command, env={}, stdout=log, stderr=log)

    def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        self.process.send_signal(how)
        self.process.wait()

    def expect_running(self) -> None:
        if (code := self.process.poll()) is not None:
            tail = self.log.read_text(errors="replace")[-2000:]
            sys.exit(f"{self.name} has ended with code {code}. The end of its log:\n{tail}")

    def metric(self, name: str) -> float:
        return metric(self.metrics_url, name)

    def cpu_seconds(self) -> float:
        return cpu_seconds(self.process.pid)

    def memory_mib(self, field: str = "VmRSS") -> float:
        return process_field(self.process.pid, "status", field) / 1024

    def cached_mib(self) -> float:
        """How much of the data directory is in the kernel's page cache."""
        files = [str(path) for path in self.data.rglob("*") if path.is_file()]
        command = ["fincore", "--bytes", "--noheadings", "--output=RES", *files]
        # A file may be gone meanwhile.
        sizes = subprocess.run(command, capture_output=True, check=False).stdout
        return sum(map(int, sizes.split())) / MIB

    def take_peak_mib(self) -> float:
        """The most memory since the start, or since the last call."""
        peak = self.memory_mib("VmHWM")
        Path(f"/proc/{self.process.pid}/clear_refs").write_text("5")
        return peak

    def wait_until_healthy(self, seconds: float = 60) -> None:
        deadline = time.monotonic() + seconds
        while '"true"' not in page(f"{self.metrics_url}/health"):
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
    def __init__(self, command: Sequence[str], folder: Path, setup: Setup) -> None:
        self.command = command
        self.folder = folder
        self.setup = setup
        self.members: list[Member] = []

    def add(self, *flags: str) -> Member:
        """Starts one more member."""
        command = [*self.command, *flags]
        self.members.append(Member(len(self.members), command, self.folder, self.setup))
        return self.members[-1]

    def start(self, some: Sequence[Member] = (), seconds: float = 60) -> None:
        """Starts some members or all again, and waits until they are healthy."""
        for member in some or self.members:
            member.start()
        for member in some or self.members:
            member.wait_until_healthy(seconds)

    def stop(self, some: Sequence[Member] = ()) -> None:
        for member in some or self.members:
            member.stop()

    def leader(self) -> Member:
        for _ in range(300):
            for member in self.members:
                if member.metric("etcd_server_is_leader"):
                    return member
            time.sleep(0.1)
        sys.exit("the cluster has had no leader for 30 s")

    def client_command(self, words: Sequence[str], at: Sequence[Member] = ()) -> list[str]:
        """`ringbolt WORDS` for some members or all."""
        files = {"cacert": "ca.crt", "cert": "member.crt", "key": "member.key"}
        security = {
            "files": [f"--{flag}={self.folder / file}" for flag, file in files.items()],
            "auto": ["--insecure-skip-tls-verify"],
            "off": [],
        }
        endpoints = ",".join(member.url for member in at or self.members)
        flags = [f"--endpoints={endpoints}", *security[self.setup.tls]]
        return [program(self.setup.client), *words, *flags]

    @contextlib.contextmanager
    def client(
        self, words: Sequence[str], at: Sequence[Member] = (), out: IO[str] | None = None
    ) -> Iterator[subprocess.Popen[str]]:
        """Runs a client in the background. The caller reads its standard error."""
        with subprocess.Popen(
            self.client_command(words, at),
            env={},
            stdout=out or subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    def call(self, *words: str, at: Sequence[Member] = (), data: bytes = b"") -> str:
        """Runs a client to its end, and returns its output. A failure ends the script."""
        command = self.client_command(words, at)
        done = subprocess.run(command, env={}, input=data, capture_output=True, check=False)
        if done.returncode:
            for member in at or self.members:
                member.expect_running()
            sys.exit(done.stderr.decode(errors="replace")[-2000:])
        return done.stdout.decode(errors="replace")

    @contextlib.contextmanager
    def load(self, words: str, at: Sequence[Member] = ()) -> Iterator[Callable[[], Json]]:
        """Runs `ringbolt bench WORDS` in the background. Gives a function that awaits its run."""
        flags = ["bench", *words.split(), "--quiet", "--json=-"]
        with tempfile.TemporaryFile("w+") as out, self.client(flags, at, out) as bench:

            def result() -> Json:
                said = bench.communicate()[1]
                if bench.returncode:
                    sys.exit(f"ringbolt bench {words} has failed: {said[-2000:]}")
                out.seek(0)
                return dict(json.load(out)["runs"][0])

            yield result

    def bench(self, words: str, at: Sequence[Member] = ()) -> Json:
        with self.load(words, at) as result:
            return result()

    def revision(self) -> int:
        return int(json.loads(self.call("ctl", "get", "x", "-w", "json"))["header"]["revision"])


@contextlib.contextmanager
def running(
    server: str, size: int, flags: Sequence[str], setup: Setup | None = None
) -> Iterator[Cluster]:
    """A new, healthy cluster. Its members and stores are gone afterwards."""
    setup = setup or Setup()
    command = [server, setup.initial_cluster(size), f"--quota-backend-bytes={100 << 30}", *flags]
    for folder in (setup.data, setup.logs or setup.data):
        folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=setup.data) as name:
        cluster = Cluster(command, Path(name), setup)
        try:
            if setup.tls == "files":
                make_certificates(cluster.folder)
            for _ in range(size):
                cluster.add()
            for member in cluster.members:
                member.wait_until_healthy()
            yield cluster
        finally:
            cluster.stop()


def measured_second(line: str) -> int | None:
    """The second of the measurement that a progress line of `ringbolt bench` is about."""
    found = re.match(r" *(\d+) s ", line)
    return int(found[1]) if found else None


def show_progress(text: str) -> None:
    """One line on a terminal, which the next one replaces."""
    if sys.stderr.isatty():
        print(f"\r\x1b[K{text.rstrip()}", end="", file=sys.stderr, flush=True)
