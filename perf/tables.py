"""Makes tables and sentences of the published results."""

import re
import statistics
import sys
from collections.abc import Iterable, Sequence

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
    if len(ours["rounds"]) != len(theirs["rounds"]):
        sys.exit(f"one of the two results of {load} lacks a round: run perf/all")
    if len({frozenset(one["figures"]) for one in ours["rounds"] + theirs["rounds"]}) > 1:
        sys.exit(f"a round of {load} lacks a figure: measure both again")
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


def command_of(result: Json) -> str:
    """The command of a result, for any server."""
    return re.sub(r"^(\S+) (ringbolt|etcd)\b", r"\1 SERVER", result["command"])


def results_of(load: str, is_paired: bool) -> Sequence[Json]:
    if not is_paired:
        return [results.read(load, "ringbolt")]
    ours, theirs = read_pair(load, "commit")
    if command_of(ours) != command_of(theirs):
        sys.exit(f"the two results of {load} differ in their command: measure both again")
    return ours, theirs


def lines_of(saved: Sequence[Json]) -> dict[str, dict[str, list[float]]]:
    """By the title of each line that a script has shown, the values of its figures."""
    lines: dict[str, dict[str, list[float]]] = {}
    for result in saved:
        for figure, value in medians(result).items():
            title, _, name = figure.rpartition(": ")
            lines.setdefault(title, {}).setdefault(name, []).append(value)
    return lines


def source(loads: Iterable[str], is_paired: bool) -> str:
    saved = [results.read(load, "ringbolt") for load in loads]
    *others, last = (f"`{command_of(one) if is_paired else one['command']}`" for one in saved)
    commands = f"{', '.join(others)} and {last}" if others else last
    commits = " and ".join(sorted({result["commit"] for result in saved}))
    return f"Measured with {commands} at commit {commits}."


def labelled(word: str) -> tuple[str, str]:
    """What "NAME as LABEL" names, and what the table calls it."""
    name, _, label = word.partition(" as ")
    return name, label or name.rpartition(": ")[2]


def figures(*words: str, is_paired: bool = False) -> str:
    """The words are the columns, "rows", and the rows.

    A column names a figure. A row names a load, and as "LOAD: TITLE" a line that it has shown.
    """
    split = words.index("rows")
    columns = dict(map(labelled, words[:split]))
    rows, loads = [], []
    for row, label in map(labelled, words[split + 1 :]):
        load, _, title = row.partition(": ")
        line = lines_of(results_of(load, is_paired)).get(title, {})
        cells = {
            head: " / ".join(map(results.plain, line.get(n, ()))) for n, head in columns.items()
        }
        if not any(cells.values()):
            sys.exit(f"the row {row!r} has none of the figures {', '.join(columns)}")
        rows.append({"what": label} | cells)
        loads.append(load)
    for head in columns.values():
        if not any(row[head] for row in rows):
            sys.exit(f"no row of {loads[0]} has a figure for the column {head!r}")
    return f"{comparison.markdown(rows)}\n\n{source(dict.fromkeys(loads), is_paired)}"


def pairs(*words: str) -> str:
    """The same, with Ringbolt / etcd in each cell."""
    return figures(*words, is_paired=True)


def nodes_sentence(link: str) -> str:
    """How many nodes each server carries. `link` leads to the page about the load."""
    ours, theirs = read_pair("nodes", "method", "generator")
    our_nodes, their_nodes = (one["rounds"][-1]["figures"]["nodes"] for one in (ours, theirs))
    return (
        f"On the same {ours['machine'].partition(' of ')[0]}, three members of Ringbolt "
        f"{ours['version']} carry a [simulated load of Kubernetes {ours['model']}]({link})\n"
        f"for **{our_nodes:,.0f} nodes**. "
        f"Three members of etcd {theirs['version']} carry it for {their_nodes:,.0f}."
    )


def nodes() -> str:
    """The largest run of each server that has held."""
    columns = {
        "nodes": "holds with nodes",
        "missed with": "misses with",
        "p99 of writes, ms": "p99 of writes, ms",
        "p99 of watch events, ms": "p99 of watch events, ms",
        "cores": "cores",
        "memory, MiB": "memory, MiB",
        "disk, MiB": "disk, MiB",
    }
    rows = []
    for result in read_pair("nodes", "method", "generator"):
        is_etcd = result["server"] == "etcd"
        name = f"etcd {result['version']}" if is_etcd else f"Ringbolt at {result['commit']}"
        found = result["rounds"][-1]["figures"]
        cells = {title: results.plain(found[figure]) for figure, title in columns.items()}
        steal = results.plain(result["rounds"][-1]["steal_cores"])
        rows.append({"server": name, **cells, "steal time, cores": steal})
    return comparison.markdown(rows)
