"""The tables that compare the calls of Kubernetes with those of `ringbolt bench cluster`."""

import json
import sys
from collections.abc import Callable, Iterator

import comparison
import results

TOLERANCE = 0.25
WRITES = ("create", "update", "delete")
# The resources that change when a pod is replaced, and their names in the tables.
WORKLOAD = {
    "pods": "pods",
    "events": "events",
    "replicasets": "ReplicaSets",
    "deployments": "Deployments",
    "endpointslices": "EndpointSlices",
    "endpoints": "Endpoints",
}
RESOURCES = {"node leases": "node leases", "nodes": "nodes"} | WORKLOAD
# Why a figure of the model may differ by more than the tolerance.
REASONS = {
    "other gets, and compares that fail": "Left out. They are 5 % of the calls for a pod.",
    "progress requests per minute": "The generator measures the lag of each watch with them.",
    "lease grants per minute": "Most are for the API server's own registration, whatever the size.",
    "other calls per minute": "Left out. They do not grow with the cluster.",
    "events, new in an update": "One write in 13 updates an event. The generator creates one.",
    "Endpoints, compressed alone": "The made-up field names vary more than the real ones.",
}


class Count:
    """What tests/kubernetes/apiserver/census.sh has saved of one side."""

    def __init__(self, side: str) -> None:
        self.saved = json.loads((results.PUBLISHED / f"census-{side}.json").read_text())
        self.minutes = self.saved["seconds"] / 60
        self.servers = self.saved["api_servers"]
        self.replaced = self.sum("pods", ["delete"])

    def sum(self, resource: str, kinds: tuple[str, ...] | list[str], field: str = "calls") -> float:
        counts = self.saved["calls"].get(resource, {})
        return float(sum(counts.get(kind, {}).get(field, 0) for kind in kinds))

    def total(self, kinds: tuple[str, ...] | list[str], field: str = "calls") -> float:
        return sum(self.sum(resource, kinds, field) for resource in self.saved["calls"])

    def mean(self, resource: str, kinds: list[str], field: str) -> float:
        return self.sum(resource, kinds, field) / max(self.sum(resource, kinds), 1)

    def calls(self) -> Iterator[tuple[str, str, float]]:
        node_minutes = self.saved["nodes"] * self.minutes
        for resource in ("node leases", "nodes"):
            writes = self.sum(resource, WRITES) / node_minutes
            yield "node and minute", f"writes of {resource}", writes
        for resource, name in WORKLOAD.items():
            yield "replaced pod", f"writes of {name}", self.sum(resource, WRITES) / self.replaced
        written = sum(self.sum(resource, WRITES, "bytes") for resource in WORKLOAD)
        yield "replaced pod", "KB in these writes", written / 1000 / self.replaced
        yield "replaced pod", "gets of pods", self.sum("pods", ["get"]) / self.replaced
        others = sum(self.sum(name, ["get", "conflict"]) for name in RESOURCES if name != "pods")
        others += self.sum("pods", ["conflict"])
        yield "replaced pod", "other gets, and compares that fail", others / self.replaced
        unordered = self.mean("events", ["create"], "descending")
        yield "100 events", "keys below the one before in their namespace", 100 * unordered
        yield from (("API server", name, value) for name, value in self.of_api_server())

    def of_api_server(self) -> Iterator[tuple[str, float]]:
        minutes = self.minutes * self.servers
        watched = self.total(["watch event"], "bytes") / self.servers
        yield "bytes of watch events for each byte written", watched / self.total(WRITES, "bytes")
        # An API server lists its own leases every ten seconds.
        lists = [self.sum(name, ["list"]) for name in self.saved["calls"] if name != "masterleases"]
        cached = sum(count > 0 for count in lists)
        yield "minutes between two lists of a cached resource", minutes * cached / sum(lists)
        listed = sum(self.mean(resource, ["list"], "bytes") for resource in RESOURCES)
        yield "KB for each node in one list of all", listed / 1000 / self.saved["nodes"]
        yield "counts of events per minute", self.sum("events", ["count", "list of keys"]) / minutes
        yield "progress requests per minute", self.total(["progress request"]) / minutes
        yield "lease grants per minute", self.total(["LeaseGrant"]) / minutes
        rest = (counts for name, counts in self.saved["calls"].items() if name not in RESOURCES)
        kinds = (one for counts in rest for kind, one in counts.items() if "progress" not in kind)
        yield "other calls per minute", sum(one["calls"] for one in kinds) / minutes

    def values(self, resource: str) -> dict[str, float]:
        stored = self.saved["stored"][resource]
        return {
            "bytes": stored["bytes"] / stored["objects"],
            "compressed alone": stored["compressed_alone"] / stored["objects"],
            "side by side": stored["compressed_side_by_side"] / stored["objects"],
            "new in an update": self.mean(resource, ["update"], "new_bytes"),
        }


def reason(name: str, counted: float, modelled: float) -> str:
    """Why two figures differ. Without a reason they must not."""
    if abs(modelled - counted) <= TOLERANCE * counted:
        return ""
    if name not in REASONS:
        sys.exit(f"{name}: Kubernetes has {counted:.3g}, and the model {modelled:.3g}")
    return REASONS[name]


def calls_table(judge: Callable[[str, float, float], str] = reason) -> str:
    rows = []
    for real, model in zip(Count("kubernetes").calls(), Count("model").calls(), strict=True):
        each, name, counted = real
        cells = {"for each": each, "what": name, "counted": results.plain(counted)}
        cells |= {"modelled": results.plain(model[2])}
        rows.append(cells | {"why they differ": judge(name, counted, model[2])})
    return comparison.markdown(rows)


def values_table(judge: Callable[[str, float, float], str] = reason) -> str:
    rows = []
    for resource, name in RESOURCES.items():
        cells = {"counted / modelled": name}
        model = Count("model").values(resource)
        reasons = []
        for column, counted in Count("kubernetes").values(resource).items():
            if why := judge(f"{name}, {column}", counted, model[column]):
                reasons.append(why)
            cells[column] = f"{counted:,.0f} / {model[column]:,.0f}" if counted else "-"
        rows.append(cells | {"why they differ": " ".join(reasons)})
    return comparison.markdown(rows)
