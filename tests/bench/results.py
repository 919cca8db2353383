"""The figures that the benchmarks measured, and the table that compares them."""

from __future__ import annotations

import os
import platform
import statistics
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

Figures = dict[str, float]


@dataclass(frozen=True)
class Row:
    """One of our measurements, with that of a reference system if there is one."""

    text: str
    ours: str
    anchor: str
    unit: str

    def line(self, figures: Figures) -> tuple[str, ...]:
        ours, anchor = figures.get(self.ours), figures.get(self.anchor)
        ratio = f"{ours / anchor:.2f} x" if ours is not None and anchor else "-"
        return self.text, shown(ours, self.unit), shown(anchor, self.unit), ratio


def shown(value: float | None, unit: str) -> str:
    if value is None:
        return "-"
    return f"{value:,.0f} {unit}" if value >= 100 else f"{value:.2f} {unit}"


ROWS = (
    Row("in process, one client, p50", "propose.1.p50_ms", "etcd.1.p50_ms", "ms"),
    Row("in process, 64 in flight", "propose.64.per_s", "etcd.64.per_s", "/s"),
    Row("in process, 512 in flight", "propose.512.per_s", "etcd.512.per_s", "/s"),
    Row("HTTP, one client, one add, p50", "http.1.p50_ms", "etcd.1.p50_ms", "ms"),
    Row("HTTP, 64 clients, single adds", "http.64.per_s", "etcd.64.per_s", "/s"),
    Row("HTTP, batches of 100, operations", "http.batch.ops_per_s", "etcd.512.per_s", "/s"),
    Row("full cycles, batches of 100", "http.batch.cycles_per_s", "postgres.cycles_per_s", "/s"),
    Row("failover after kill -9, median", "failover.kill.median_s", "etcd.kill.median_s", "s"),
    Row("failover after kill -9, worst", "failover.kill.worst_s", "etcd.kill.median_s", "s"),
    Row("a silent leader, median", "failover.silent.median_s", "etcd.silent.median_s", "s"),
    Row("feed, 1,000 followers: commands taken", "feed.per_s", "", "/s"),
    Row("feed: arrival p99", "feed.arrival_p99_ms", "", "ms"),
    Row("feed: add p99, with against without", "feed.add_p99_ms", "feed.alone_add_p99_ms", "ms"),
    Row("feed: idle voter", "feed.idle_cpu_percent", "", "% of a core"),
    Row("heartbeats of 10,000 peers: busiest voter", "heartbeats.cpu_percent", "", "% of a core"),
    Row("longest stall of a consensus thread, fsync apart", "stall.consensus_ms", "", "ms"),
    Row("longest stall of an HTTP loop", "stall.http_ms", "", "ms"),
)


@dataclass
class Results:
    """The collected measurements, and a record of those that could not be taken."""

    figures: Figures = field(default_factory=dict)
    missing: list[str] = field(default_factory=list)

    def record(self, name: str, value: float) -> None:
        self.figures[name] = value

    def record_worst(self, name: str, value: float) -> None:
        self.figures[name] = max(self.figures.get(name, 0.0), value)

    def not_measured(self, sentence: str) -> None:
        self.missing.append(sentence)
        print(sentence, flush=True)

    def record_load(self, name: str, in_flight: int, seconds: float, latencies: Sequence[float]) -> None:
        """Record and print the rate, p50 and p99 of a closed loop."""
        cuts = statistics.quantiles(latencies, n=100) if len(latencies) > 1 else [0.0] * 99
        self.record(f"{name}.{in_flight}.per_s", len(latencies) / seconds)
        self.record(f"{name}.{in_flight}.p50_ms", cuts[49] * 1000)
        self.record(f"{name}.{in_flight}.p99_ms", cuts[98] * 1000)
        print(
            f"{name}: {in_flight} in flight: {len(latencies) / seconds:,.0f}/s, "
            f"p50 {cuts[49] * 1000:.2f} ms, p99 {cuts[98] * 1000:.2f} ms",
            flush=True,
        )

    def table(self) -> str:
        """Render the table as Markdown, omitting rows in which neither side was measured."""
        head = ("figure (3 voters, clients on the same machine)", "ours", "reference", "ratio")
        rows = [row.line(self.figures) for row in ROWS if {row.ours, row.anchor} & set(self.figures)]
        lines = [f"| {' | '.join(cells)} |" for cells in (head, ("---",) * len(head), *rows)]
        return "\n".join([*lines, *(f"Not measured: {sentence}" for sentence in self.missing)])


def machine() -> str:
    """Describe the machine in one line."""
    model = next(
        (
            line.split(":")[1].strip()
            for line in Path("/proc/cpuinfo").read_text().splitlines()
            if line.startswith("model name")
        ),
        platform.processor(),
    )
    system = platform.freedesktop_os_release()["PRETTY_NAME"]
    load_1m = os.getloadavg()[0]
    return f"{model}, {os.cpu_count()} cores, {system}, Python {platform.python_version()}, load {load_1m:.1f} before"
