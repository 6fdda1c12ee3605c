"""Saves the result of each load in a file of its own, and reads such files. See README.md."""

import contextlib
import dataclasses
import json
import os
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import members
from members import Json

FOLDER = Path(os.environ.get("RESULTS", members.DATA / "results")).resolve()
PUBLISHED = members.ROOT / "perf/results"

Figures = dict[str, float]


def output_of(*command: str | Path) -> str:
    """What a command prints, or nothing if it is not there."""
    try:
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()
    except FileNotFoundError:
        return ""


def last_change(built_at: str) -> str:
    """The last commit that had changed the server by then. Docs and simulators do not count."""
    git = ["git", "-C", str(members.ROOT)]
    sources = ["--", "src", ":!src/sim", "proto", "build.rs", "Cargo.toml", "Cargo.lock"]
    # Git's own abbreviation grows with the repository.
    commit, newest = (
        output_of(*git, "log", "-1", "--format=%H", at, *sources)[:7] for at in (built_at, "HEAD")
    )
    has_changes = commit == newest and output_of(*git, "diff", "HEAD", *sources)
    return (commit or built_at) + (", with changes" if has_changes else "")


@dataclasses.dataclass(frozen=True)
class Build:
    """What a binary says of itself."""

    server: str
    version: str
    commit: str

    @staticmethod
    def of(binary: str) -> "Build":
        said = dict(re.findall(r"^(.*?): (.*)", output_of(binary, "--version"), re.MULTILINE))
        if "Ringbolt Version" not in said:
            # The commit of a result of etcd is that of the generator.
            commit = Build.of(members.RINGBOLT).commit if binary != members.RINGBOLT else "unknown"
            return Build("etcd", said.get("etcd Version", "unknown"), commit)
        # Only a release build knows its commit.
        is_known = said["Git SHA"] != "unknown"
        commit = last_change(said["Git SHA"]) if is_known else "unknown"
        return Build("ringbolt", said["Ringbolt Version"], commit)


def machine() -> str:
    cpu = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGESIZE") / (1 << 30)
    members.DATA.mkdir(parents=True, exist_ok=True)
    file_system = output_of("findmnt", "-no", "FSTYPE", "-T", members.DATA) or "unknown"
    return (
        f"{len(os.sched_getaffinity(0))} cores of {cpu[1] if cpu else os.uname().machine}, "
        f"{memory_gib:.0f} GiB, Linux {os.uname().release.split('-')[0]}, {file_system}"
    )


class StealMeter:
    """Measures how much CPU time the host of this virtual machine gives to other guests."""

    def __init__(self) -> None:
        self.began = time.monotonic()
        self.before = self.stolen_seconds()

    @staticmethod
    def stolen_seconds() -> float:
        return int(Path("/proc/stat").read_text().split()[8]) / os.sysconf("SC_CLK_TCK")

    def cores(self) -> float:
        return (self.stolen_seconds() - self.before) / (time.monotonic() - self.began)


def command_line() -> str:
    """This script's command, without the folders of this machine."""
    words = [re.sub(r"(?<![^=])[~.\w-]*/(?:\S*/)?", "", word) for word in sys.argv[1:]]
    # The name of the result changes no figure.
    words = [word for word in words if not word.startswith("--save-as=")]
    return shlex.join([f"perf/{Path(sys.argv[0]).name}", *words])


def path_of(load: str, server: str, folder: Path = FOLDER) -> Path:
    return folder / f"{load}.{server}.json"


def write(result: Json, folder: Path = FOLDER) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    path = path_of(result["load"], result["server"], folder)
    part = path.with_suffix(".part")
    part.write_text(json.dumps(result, indent=1) + "\n")
    part.rename(path)


@dataclasses.dataclass
class Round:
    """What one run of a load has found."""

    figures: Figures = dataclasses.field(default_factory=dict)
    # What has to be the same in results that are compared, such as the model of the load.
    settings: dict[str, str] = dataclasses.field(default_factory=dict)
    timeline: Json | None = None

    def show(self, title: str, measured: Figures) -> None:
        """Prints figures on one line, and adds them as "TITLE: NAME"."""
        self.figures |= {f"{title}: {name}": value for name, value in measured.items()}
        cells = ", ".join(in_words(name, value) for name, value in measured.items())
        print(f"{title:24} {cells}", flush=True)


@contextlib.contextmanager
def measuring(load: str, binary: str, command: str = "") -> Iterator[Round]:
    """Gives a round to fill in, and saves it unless it fails.

    The round joins those that are saved if nothing else differs, and otherwise replaces them.
    """
    found = Round()
    steal = StealMeter()
    yield found
    if not found.figures:
        return
    result: Json = {"load": load, **dataclasses.asdict(Build.of(binary)), "machine": machine()}
    result |= {"command": command or command_line(), **found.settings}
    path = path_of(load, result["server"])
    saved = json.loads(path.read_text()) if path.exists() else {}
    rounds = saved.pop("rounds", [])
    figures = {name: round(value, 4) for name, value in found.figures.items()}
    newest: Json = {"steal_cores": round(steal.cores(), 3), "figures": figures}
    newest |= {"timeline": found.timeline} if found.timeline else {}
    write(result | {"rounds": [*rounds, newest] if saved == result else [newest]})


def read(load: str, server: str, folder: Path = PUBLISHED) -> Json:
    path = path_of(load, server, folder)
    if not path.exists():
        sys.exit(f"there is no result {path}: run perf/all")
    return dict(json.loads(path.read_text()))


def in_words(name: str, value: float) -> str:
    """The name of a figure is "WHAT, UNIT", or only one of the two."""
    what, _, unit = name.partition(", ")
    if name in ("s", "MiB", "per second"):
        return f"{plain(value)} {name}"
    return f"{what} {plain(value)} {unit}".rstrip()


def plain(value: float) -> str:
    """Three significant digits, or all before the point."""
    if abs(value) >= 99.95 or isinstance(value, int) or not value:
        return f"{value:,.0f}"
    return f"{value:.1f}" if abs(value) >= 9.995 else f"{value:.2f}"
