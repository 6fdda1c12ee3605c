"""Makes tables and sentences of the published results."""

import statistics
import sys
from collections.abc import Sequence

import comparison
import results
from members import Json
from results import Figures


def read_pair(load: str, *shared: str) -> tuple[Json, Json]:
    """The results of Ringbolt and of etcd. They must have the same machine and these fields."""
    ours, theirs = (results.read(load, server) for server in comparison.SERVERS)
    for field in ("machine", "model", *shared):
        if ours.get(field) != theirs.get(field):
            sys.exit(f"the two results of {load} differ in their {field}: measure both again")
    return ours, theirs


def compare(*names: str) -> str:
    """Rows of perf/compare."""
    cells = []
    for row in (comparison.ROWS[name] for name in names):
        ours, _ = read_pair(row.load, "commit", "command")
        figures = comparison.table_row(row, comparison.saved_rounds(row))
        cells.append(figures | {"commit": ours["commit"]})
    return comparison.markdown(cells)


def medians(result: Json) -> Figures:
    rounds = [one["figures"] for one in result["rounds"]]
    return {
        name: statistics.median(figures[name] for figures in rounds if name in figures)
        for name in rounds[-1]
    }


def lines_of(load: str) -> dict[str, dict[str, list[float]]]:
    """By the title of each line that a script has shown, the values of its figures."""
    has_etcd = results.path_of(load, "etcd", results.PUBLISHED).exists()
    saved = read_pair(load) if has_etcd else (results.read(load, "ringbolt"),)
    lines: dict[str, dict[str, list[float]]] = {}
    for result in saved:
        for figure, value in medians(result).items():
            title, _, name = figure.rpartition(": ")
            title = result.get("titles", {}).get(title, title)
            lines.setdefault(title, {}).setdefault(name, []).append(value)
    return lines


def source(loads: Sequence[str]) -> str:
    saved = [results.read(load, "ringbolt") for load in loads]
    commands = ", ".join(f"`{result['command']}`" for result in saved)
    commits = " and ".join(sorted({result["commit"] for result in saved}))
    return f"Measured with {commands} at commit {commits}."


def figures(loads: str, *columns: str) -> str:
    """A row for each line of some loads that has any of these figures. Commas separate loads."""
    rows = []
    for load in loads.split(","):
        lines = lines_of(load)
        for column in columns:
            if not any(column in line for line in lines.values()):
                sys.exit(f"the result of {load} has no figure {column!r}")
        for title, line in lines.items():
            cells = {name: " / ".join(map(results.plain, line.get(name, ()))) for name in columns}
            rows += [{"what": title} | cells] if any(cells.values()) else []
    return f"{comparison.markdown(rows)}\n\n{source(loads.split(','))}"
