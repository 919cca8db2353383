"""Reads the part of a cluster's state that commands determine, without times, paths and random IDs."""

from __future__ import annotations

import re
import sys
from collections import Counter
from collections.abc import Iterator
from typing import Any

import httpx

from ringrift_cluster.protocol.wire import FEATURE_LEVEL_HEADER
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until

#: The fields of each row, by names such as `work/hello-1` and `spec.params.games`.
Rows = dict[str, dict[str, Any]]

COMPARED_FIELDS = {
    "cluster": ("paused", "pause_reason"),
    "peers": ("role", "draining", "drain_reason"),
    "work": ("spec", "command", "status", "counts", "metrics", "error_class", "attempts", "outputs"),
    "artifacts": ("kind", "config", "counts", "size_bytes"),
    "models": ("config", "generation", "status", "kept"),
    "tokens": ("scope", "peer", "uses", "ended"),
    "config_controls": ("paused", "reason", "limits"),
    "plans": ("spec", "status", "sprt", "options", "conditions", "winner"),
    "gauntlets": ("spec",),
    "searches": ("spec", "status", "generation"),
    "branches": ("spec", "status"),
    "populations": ("spec",),
}
#: The fields whose values depend on the time or on chance.
VARYING_FIELD = re.compile(r".*at_ms|limits\.\d+\.start|spec\.(params\.)?seed")
#: The length of the shortest random ID. A digest has the same label as its abbreviations.
ID_DIGITS = 10
HEX_ID = re.compile(rf"(?<![0-9a-f])[0-9a-f]{{{ID_DIGITS},64}}(?![0-9a-f])")
OPEN_STATUSES = ("pending", "claimed", "running")


def flatten_fields(value: Any, name: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the leaves of a JSON value with dotted names. A list of plain values is a leaf."""
    if isinstance(value, list) and any(isinstance(element, dict) for element in value):
        yield name, f"<list of {len(value)}>"
        value = dict(enumerate(value))
    if not isinstance(value, dict):
        yield name, value
        return
    for key, element in value.items():
        yield from flatten_fields(element, f"{name}.{key}" if name else key)


class EffectReader:
    """Reads a cluster through the REST API, so that the result does not depend on the client under test."""

    def __init__(self, cluster: TestCluster, script_text: str) -> None:
        self._cluster = cluster
        self._node = cluster.nodes["v1"]
        self._script_words = set(re.findall(r"[\w-]+", script_text))
        self._labels: dict[str, str] = {}
        self._label_counts: Counter[str] = Counter()
        self._setting_values: dict[tuple[str, str], Any] = {}

    def read_rows(self) -> Rows:
        """Return the compared rows. If the nodes have slots, first wait for the items, tests and searches to end."""
        tables = wait_until(self._read_settled_tables, "the work of the script to end", 90.0)
        rows = {f"settings/{name}": self._read_setting(row) for name, row in tables["settings"].items()}
        for table, fields in COMPARED_FIELDS.items():
            for key, row in tables[table].items():
                for identifier in HEX_ID.findall(key):
                    self._assign_label(identifier, table)
                rows[f"{table}/{key}"] = {field: row[field] for field in fields if field in row}
        return {self.normalize_text(key): self._normalize_row(row) for key, row in rows.items()}

    def normalize_text(self, text: str) -> str:
        text = text.replace(str(self._cluster.folder), "<directory>")
        text = text.replace(sys.executable, "<python>")
        return HEX_ID.sub(lambda match: self._labels.get(match[0][:ID_DIGITS], "<id>"), text)

    def _normalize_row(self, row: Any) -> dict[str, Any]:
        fields = flatten_fields(row)
        return {name: self._normalize_value(value) for name, value in fields if not VARYING_FIELD.fullmatch(name)}

    def _normalize_value(self, value: Any) -> Any:
        if isinstance(value, list):
            return [self._normalize_value(element) for element in value]
        return self.normalize_text(value) if isinstance(value, str) else value

    def _assign_label(self, identifier: str, kind: str) -> None:
        if identifier[:ID_DIGITS] not in self._labels:
            self._label_counts[kind] += 1
            self._labels[identifier[:ID_DIGITS]] = f"<{kind} {self._label_counts[kind]}>"

    def _read_setting(self, row: dict[str, Any]) -> Any:
        """Return a setting with its defaults, which the stored text can omit."""
        key = (row["name"], row["value"])
        if key not in self._setting_values:
            headers = {**self._node.headers, FEATURE_LEVEL_HEADER: str(SUPPORTED_FEATURE_LEVEL)}
            # The nodes use plain HTTP, and loading the CA bundle takes longer than a request.
            response = httpx.get(f"{self._node.url}/settings/{row['name']}", headers=headers, timeout=30, verify=False)
            self._setting_values[key] = response.raise_for_status().json()["value"]
        return self._setting_values[key]

    def _read_settled_tables(self) -> dict[str, Any] | None:
        # A dump is a local read, which on a voter that is not the leader could miss the step's write.
        self._node.get("/settings/billing?consistency=linearizable")
        tables: dict[str, Any] = self._node.get("/state/dump")["tables"]
        for artifact in sorted(tables["artifacts"].values(), key=lambda row: row["seq"]):
            if artifact["kind"] in ("model", "project"):
                self._assign_label(artifact["digest"], artifact["kind"])
        # Controllers add items and their outputs at their own pace, and 0.5.0 does not store who added an item.
        tables["work"] = {
            key: item for key, item in tables["work"].items() if key in self._script_words or item.get("command")
        }
        tables["artifacts"] = {
            key: row for key, row in tables["artifacts"].items() if row["kind"] == "games" and not row["job"]
        }
        # A row without a pause or a limit means the same as no row.
        tables["config_controls"] = {
            key: row for key, row in tables["config_controls"].items() if row["paused"] or row["limits"]
        }
        for item in tables["work"].values():
            item["outputs"] = tables["jobs"].get(item["job"], {}).get("outputs", [])
        statuses = [row["status"] for table in ("work", "plans", "searches") for row in tables[table].values()]
        if self._node.cpu_slots and any(status in OPEN_STATUSES for status in statuses):
            return None
        return tables
