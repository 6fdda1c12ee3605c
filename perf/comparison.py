"""The rows of perf/compare: their figures in a run, and their tables."""

import dataclasses
import re
import statistics
import tomllib
from collections.abc import Sequence
from pathlib import Path

import results
from members import MIB, Json
from results import Figures

SERVERS = ("ringbolt", "etcd")
FLOOD = (
    "rate:flood p99:renew p99:lease_event p99:health p99:quiet_write failed:renew cpu:flood "
    "written:flood rss"
)
# What each kind of figure is called. NAME is its series.
TITLES = {
    "rate": "NAME/s",
    "failed": "NAME failed",
    "p50": "NAME p50, ms",
    "p99": "NAME p99, ms",
    "mbs": "NAME MB/s",
    "cpu": "server CPU us/NAME",
    "busy": "server CPU ms/s",
    "rss": "server RSS peak MiB",
    "syncs": "log syncs/op",
    "written": "KiB to the disk/NAME",
}
# The columns of the two forms of tables, and the kinds of figures that they show.
LATENCY_COLUMNS = {
    "per second": ("rate", "mbs", "busy"),
    "p50, ms": ("p50",),
    "p99, ms": ("p99",),
    "CPU, us each": ("cpu",),
}
FLOOD_COLUMNS = {
    "per second": ("rate",),
    "CPU, us each": ("cpu",),
    "KiB written each": ("written",),
    "memory, MiB": ("rss",),
    "leases: p99, ms": ("p99",),
    "failed": ("failed",),
}
UNITS = {"mbs": " MB", "busy": " ms of CPU"}

# For each server, the figures of each round.
Rounds = dict[str, list[Figures]]


@dataclasses.dataclass(frozen=True)
class Row:
    name: str
    about: str
    bench: str
    figures: str = FLOOD
    at: str = ""
    seconds: int = 0
    ringbolt_flags: Sequence[str] = ()
    cross_check: str = ""
    has_cloud_disk: bool = False

    @property
    def load(self) -> str:
        return f"compare-{self.name}"

    def kinds(self) -> list[tuple[str, str]]:
        """The kind and the series of each figure."""
        parts = (figure.partition(":") for figure in self.figures.split())
        return [(kind, series.replace("_", " ")) for kind, _, series in parts]


ROWS = {
    name: Row(name, **fields)
    for name, fields in tomllib.loads(Path(__file__).with_name("rows.toml").read_text()).items()
}


def title_of(kind: str, series: str) -> str:
    name = "event" if series == "watch lag" else series.removesuffix(", alone")
    return TITLES[kind].replace("NAME", name or "op")


def figure_of(run: Json, kind: str, name: str) -> float | None:
    """Nothing if the run does not tell."""
    series: Json = next((one for one in run["series"] if one["name"] == name), {})
    seconds = run["measured_seconds"]
    operations = sum(one["in_window"] for one in run["series"] if not one["is_derived"])

    def total(field: str) -> float | None:
        known = [one[field] for one in run["servers"] if one["pid"] and one[field] is not None]
        return sum(known) if known else None

    def per(amount: float | None, count: float) -> float | None:
        return amount / count if amount is not None and count else None

    match kind:
        case "rate":
            return per(series.get("in_window"), seconds)
        case "failed":
            return sum(series.get("errors", {}).values())
        case "p50" | "p99":
            return per(series.get("latency", {}).get(f"{kind}_ns"), 1e6)
        case "mbs":
            found = (one for one in run["figures"] if (one["name"], one["unit"]) == (name, "MB/s"))
            return next((one["value"] for one in found), None)
        case "cpu":
            return per(total("cpu_us"), series.get("in_window", 0) if name else operations)
        case "busy":
            return per(total("cpu_us"), seconds * 1000)
        case "rss":
            return per(total("rss_peak_bytes"), MIB)
        case "syncs":
            return per(total("syncs"), operations)
        case "written":
            return per(total("written_bytes"), 1024 * operations)
    raise ValueError(f"{kind} is no kind of figure")


def figures_of(row: Row, run: Json) -> Figures:
    found = {title_of(*kind): figure_of(run, *kind) for kind in row.kinds()}
    return {title: value for title, value in found.items() if value is not None}


def saved_rounds(row: Row, folder: Path = results.PUBLISHED) -> Rounds:
    saved = {server: results.read(row.load, server, folder) for server in SERVERS}
    return {server: [one["figures"] for one in saved[server]["rounds"]] for server in SERVERS}


def median(rounds: Rounds, server: str, title: str) -> float | None:
    values = [figures[title] for figures in rounds[server] if title in figures]
    return statistics.median(values) if values else None


def ratios(rounds: Rounds, title: str) -> list[float]:
    """Ringbolt's figure divided by etcd's, for each round."""
    pairs = zip(rounds["ringbolt"], rounds["etcd"], strict=False)
    return [
        ours[title] / theirs[title] for ours, theirs in pairs if title in ours and theirs.get(title)
    ]


def report(rounds: Rounds) -> str:
    """Each figure of each round, with the median and the range of the ratios."""

    def cell(value: float | None) -> str:
        if value is None:
            return "-"
        return results.plain(value).replace(",", "") if value >= 0.9995 else f"{value:.4f}"

    lines = [f"  {'':26} {'ringbolt':28} {'etcd':28} {'ratio':>8}  lowest..highest"]
    for title in {title: () for server in SERVERS for one in rounds[server] for title in one}:
        cells = [" ".join(cell(one.get(title)) for one in rounds[server]) for server in SERVERS]
        verdict = f"{'-':>8}"
        if found := ratios(rounds, title):
            verdict = f"{statistics.median(found):8.3g}  {min(found):.3g}..{max(found):.3g}"
        lines.append(f"  {title:26} {cells[0]:28} {cells[1]:28} {verdict}")
    return "\n".join(lines)


def read_report(text: str) -> dict[str, Rounds]:
    """The last rounds of each row in what perf/compare has printed."""
    found = {}
    for name, block in re.findall(r"^([a-z][a-z0-9-]*): .*\n((?:  .*\n)+)", text, re.MULTILINE):
        rounds: Rounds = {server: [] for server in SERVERS}
        for line in block.partition("  by etcd")[0].splitlines():
            if not re.fullmatch(r"  [a-zA-Z].*( [\d.e+-]+\.\.[\d.e+-]+| -)", line):
                continue
            # The rounds of both servers, and then the ratio with its range, or a dash.
            cells = line[29:].split()
            count = (len(cells) - 1) // 2
            for place, cell in enumerate(cells[: 2 * count]):
                own = rounds[SERVERS[place // count]]
                own.extend({} for _ in range(count - len(own)))
                if cell != "-":
                    own[place % count][line[2:28].strip()] = float(cell)
        found[name] = rounds
    return found


def short(value: float | None) -> str:
    if value is None:
        return "-"
    if value >= 9995:
        return f"{results.plain(value / 1000)}k"
    return results.plain(value).replace(",", "")


def table_row(row: Row, rounds: Rounds) -> dict[str, str]:
    """The cells of a row, by their columns. Each shows Ringbolt / etcd."""
    cells = {"load": row.about}
    for column, kinds in (FLOOD_COLUMNS if row.figures == FLOOD else LATENCY_COLUMNS).items():
        cells[column] = "-"
        if shown := next((one for one in row.kinds() if one[0] in kinds), None):
            both = (short(median(rounds, server, title_of(*shown))) for server in SERVERS)
            cells[column] = " / ".join(both) + UNITS.get(shown[0], "")
    if row.figures != FLOOD:
        costs = (title_of(*one) for one in row.kinds() if one[0] in ("cpu", "busy"))
        found = ratios(rounds, next(costs, ""))
        cells["CPU ratio"] = f"{statistics.median(found):.2f}" if found else "-"
    return cells


def markdown(rows: Sequence[dict[str, str]]) -> str:
    """A table. Rows with other columns begin another one."""
    lines: list[str] = []
    columns: list[str] = []
    for cells in rows:
        if list(cells) != columns:
            columns = list(cells)
            lines += ["", f"| {' | '.join(columns)} |", "|---" * len(columns) + "|"]
        lines.append(f"| {' | '.join(cells.values())} |")
    return "\n".join(lines[1:])
