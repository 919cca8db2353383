"""Times every command, the client's reads and the dashboard's views against the time that their data needs.

    python -m tests.bench.interfaces [--rows REGEX] [--clusters small aged] [--delays-ms 0 150] [--against COMMIT]

README.md describes the method.
"""

from __future__ import annotations

import argparse
import re
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from tests.bench.interfaces_clusters import CLUSTERS, load_aged_tables, run_site
from tests.bench.interfaces_link import open_link
from tests.bench.interfaces_probes import Measurement, Probe, Row, list_rows
from tests.bench.interfaces_rows import UNTIMED_COMMANDS, UNTIMED_METHODS
from tests.bench.releases import CURRENT, Release, alternate
from tests.bench.results import machine
from tests.compat.upgrade import unpack


class Result(NamedTuple):
    row: str
    cluster: str
    delay_ms: int
    #: The median measurement of each release. The ranking uses the first.
    measurements: list[Measurement]

    @property
    def gap_s(self) -> float:
        return self.measurements[0].seconds - self.measurements[0].needed_s


def measure_cluster(
    cluster: str, releases: Sequence[Release], rows: Sequence[Row], delays_ms: Sequence[int], rounds: int
) -> Iterator[Result]:
    with ExitStack() as stack:
        tables = load_aged_tables() if cluster == "aged" else None
        sites = [stack.enter_context(run_site(release, tables, len(delays_ms))) for release in releases]
        for number, delay_ms in enumerate(delays_ms):
            links = [stack.enter_context(open_link(site.gateway_ports[number], delay_ms / 1000)) for site in sites]
            probes = [Probe(site, link, stack) for site, link in zip(sites, links, strict=True)]
            for row in rows:
                samples: dict[Probe, list[Measurement]] = defaultdict(list)
                for probe in alternate(probes, rounds):
                    samples[probe].append(row.measure(probe, row.argument))
                yield Result(row.name, cluster, delay_ms, [_choose_median(samples[probe]) for probe in probes])


def _choose_median(samples: list[Measurement]) -> Measurement:
    """Return a failed sample if there is one, so that the table shows the failure."""
    return next((sample for sample in samples if sample.problem), sorted(samples)[(len(samples) - 1) // 2])


def format_result(result: Result) -> str:
    figures = (
        [f"{1000 * one.seconds:,.0f}", one.round_trips, f"{one.size_bytes / 1000:,.0f}", f"{1000 * one.needed_s:,.0f}"]
        for one in result.measurements
    )
    cells = [" → ".join(map(str, column)) for column in zip(*figures, strict=True)]
    gaps = " → ".join(f"{1000 * (one.seconds - one.needed_s):,.0f}" for one in result.measurements)
    problems = "".join(f" FAILED: {one.problem}" for one in result.measurements if one.problem)
    return f"| `{result.row}`{problems} | {result.cluster} | {result.delay_ms} | {' | '.join(cells)} | {gaps} |"


def main(arguments: Sequence[str] | None = None) -> list[Result]:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", default="", help="measure the rows whose name matches this regular expression")
    parser.add_argument("--clusters", nargs="+", choices=CLUSTERS, default=CLUSTERS)
    parser.add_argument("--delays-ms", nargs="+", type=int, default=[0, 150], help="the round-trip times of the links")
    parser.add_argument("--rounds", type=int, default=1, help="report the median of this many measurements")
    parser.add_argument("--against", metavar="COMMIT", help="also run this commit, and rank by its gaps")
    options = parser.parse_args(arguments)
    rows = [row for row in list_rows() if re.search(options.rows, row.name)]
    if not rows:
        parser.error(f"no row matches {options.rows!r}; rows have names such as `jobs list` and `client.jobs`")
    results = []
    with TemporaryDirectory(prefix="release-") as folder:
        baselines = [Release(options.against, unpack(options.against, Path(folder, "tree")))] if options.against else []
        for cluster in options.clusters:
            for result in measure_cluster(cluster, [*baselines, CURRENT], rows, options.delays_ms, options.rounds):
                print(format_result(result), file=sys.stderr, flush=True)
                results.append(result)
    print(f"\n{machine()}\n")
    print("| Row | Cluster | Delay, ms | Time, ms | Round trips | kB | Data needs, ms | Gap, ms |")
    print("|---|---|--:|--:|--:|--:|--:|--:|")
    print(*map(format_result, sorted(results, key=lambda result: -result.gap_s)), sep="\n", end="\n\n")
    if not options.rows:
        for kind, names_by_reason in (("command", UNTIMED_COMMANDS), ("method", UNTIMED_METHODS)):
            for reason, names in names_by_reason.items():
                print(f"Not timed, because the {kind} {reason}: {names}")
    return results


if __name__ == "__main__":
    main()
