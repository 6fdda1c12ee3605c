"""Draws the charts of the README and of the performance page."""

import html
import math
from collections.abc import Callable, Iterator

import comparison
from comparison import Rounds
from members import Json

# The row and the figure in the results, the title, which direction is better, and the unit.
BARS = [
    ("pods", "flood/s", "Updates of 150,000 pods of 10 KB, with a watcher", "higher", "per second"),
    ("put-many", "put/s", "Writes of 256 bytes from 1,000 clients", "higher", "per second"),
    ("range-many", "range/s", "Linearizable reads from 1,000 clients", "higher", "per second"),
    ("watch-fan", "event/s", "Watch events to 100 watchers", "higher", "per second"),
    ("pods", "renew p99, ms", "Node leases during the pod updates, p99", "lower", "ms"),
    ("paced-500", "server CPU us/put", "CPU time per write, at 500 per second", "lower", "µs"),
    ("pods", "server RSS peak MiB", "Process memory during the pod updates", "lower", "MiB"),
]
COLOURS = {"Ringbolt": "#2463b0", "etcd": "#8a8f98"}
WIDTH, BAR_LEFT, BAR_MAX, ROW_HEIGHT = 760, 84, 510, 68

LEFT, RIGHT, TOP, BOTTOM = 64, 880, 76, 300
DECADES = ["1 ms", "10 ms", "100 ms", "1 s", "10 s"]
LINES = {"watch lag": "#d9822b", "all writes": "#2463b0"}


def text(x: float, y: float, words: str, style: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {style}>{html.escape(words)}</text>'


def picture(width: int, height: int, elements: Iterator[str]) -> str:
    size = f'viewBox="0 0 {width} {height}"'
    font = 'font-family="sans-serif" font-size="13" fill="#222"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} {font}>'
    return "\n".join(
        [head, '<rect width="100%" height="100%" fill="#fff"/>', *elements, "</svg>\n"]
    )


def headline(rounds_of: Callable[[str], Rounds]) -> str:
    """A pair of bars for each of some rows of perf/compare."""
    return picture(WIDTH, len(BARS) * ROW_HEIGHT + 8, bars(rounds_of))


def bars(rounds_of: Callable[[str], Rounds]) -> Iterator[str]:
    for number, (row, figure, title, better, unit) in enumerate(BARS):
        top = 22 + number * ROW_HEIGHT
        values = [comparison.median(rounds_of(row), name.lower(), figure) or 0 for name in COLOURS]
        yield text(BAR_LEFT, top, title, 'font-weight="bold"')
        yield text(WIDTH - 12, top, f"{better} is better", 'text-anchor="end" fill="#666"')
        for place, (server, colour) in enumerate(COLOURS.items()):
            value = values[place]
            y = top + 7 + place * 18
            length = BAR_MAX * value / max(values)
            yield text(BAR_LEFT - 8, y + 12, server, 'text-anchor="end"')
            yield f'<rect x="{BAR_LEFT}" y="{y}" width="{length:.0f}" height="15" fill="{colour}"/>'
            yield text(BAR_LEFT + length + 6, y + 12, f"{float(f'{value:.3g}'):,.0f} {unit}")


def timeline_of(run: Json) -> Json:
    """What the chart needs of a run of `bench cluster`. A line is pairs of a time and a p99."""
    length_ms = round(run["measured_seconds"] * 1000)
    marks = [[one["at_ms"], one["name"]] for one in run.get("marks", [])]
    found = {"length_ms": length_ms, "marks": marks}
    for series in (one for one in run["series"] if one["name"] in LINES):
        points = (one for one in series["points"] if one["done"] and one["at_ms"] < length_ms)
        found[series["name"]] = " ".join(f"{one['at_ms']},{one['p99_ns']}" for one in points)
    return found


def timeline(saved: Json) -> str:
    """The p99 of each second."""
    return picture(920, 332, lines(saved))


def y_of(ns: float) -> float:
    decades = min(math.log10(max(ns, 1e6) / 1e6), len(DECADES) - 1)
    return BOTTOM - decades / (len(DECADES) - 1) * (BOTTOM - TOP)


def label(x: float, y: float, words: str, anchor: str = "middle", colour: str = "#333") -> str:
    return text(x, y, words, f'text-anchor="{anchor}" fill="{colour}"')


def lines(saved: Json) -> Iterator[str]:
    length_ms = float(saved["length_ms"])

    def x_of(ms: float) -> float:
        return LEFT + ms / length_ms * (RIGHT - LEFT)

    yield label(LEFT, 20, "p99 of each second", "start")
    for decade, name in enumerate(DECADES):
        y = y_of(1e6 * 10**decade)
        colour = "#c33" if name == "100 ms" else "#ddd"
        yield f'<path d="M{LEFT} {y:.0f}H{RIGHT}" stroke="{colour}"/>'
        yield label(LEFT - 6, y + 4, name, "end")
    for minute in range(0, round(length_ms / 60_000) + 1, 2):
        yield label(x_of(minute * 60_000), BOTTOM + 20, f"{minute} min")
    for at_ms, name in saved["marks"]:
        if name != "new leader":
            x, y = x_of(at_ms), TOP - (6 if name == "compaction" else 24)
            yield f'<path d="M{x:.0f} {y + 4}V{BOTTOM}" stroke="#999" stroke-dasharray="3"/>'
            yield label(x, y, name)
    for number, (name, colour) in enumerate(LINES.items()):
        points = (map(int, pair.split(",")) for pair in saved[name].split())
        path = " ".join(f"{x_of(at_ms):.1f},{y_of(p99_ns):.0f}" for at_ms, p99_ns in points)
        yield f'<polyline points="{path}" fill="none" stroke="{colour}"/>'
        yield label(RIGHT - 90 * number, 20, name, "end", colour)
