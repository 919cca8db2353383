"""Draws games per hour against the number of workers, from runs of `make test-real-fleet ARGS=--keep`."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from pathlib import Path

import msgspec

from tests.system.real_fleet.cases import CASES
from tests.system.real_fleet.figures import START_MINUTES, compute_figures
from tests.system.real_fleet.record import Record
from tests.system.real_fleet.workload import Workload


def draw_chart(rates: Mapping[int, float], path: Path) -> None:
    from matplotlib.figure import Figure

    counts = sorted(rates)
    figure = Figure(figsize=(7, 3.6), layout="constrained")
    axes = figure.subplots()
    axes.plot(counts, [rates[count] / 1000 for count in counts], marker="o", label="Measured")
    limits = [count * 3600 / Workload().game_ms for count in counts]
    axes.plot(counts, limits, linestyle=":", color="gray", label="Without start-up, transfers, training or matches")
    axes.set_title("Real nodes behind NAT (sleeping programs, emulated network)")
    axes.set(xlabel="Workers", ylabel="Thousand games per hour", xticks=counts, ylim=(0, None))
    axes.grid(alpha=0.3)
    axes.legend()
    figure.savefig(path, dpi=130)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("runs", type=Path, nargs="+", help="the directories of the runs")
    parser.add_argument("--chart", type=Path, required=True, help="write the chart to this PNG file")
    options = parser.parse_args()
    records = [msgspec.json.decode((folder / "record.json").read_bytes(), type=Record) for folder in options.runs]
    period = START_MINUTES, CASES["workers-50"].minutes
    rates = {len(record.rentals): compute_figures(record, *period).games_per_hour for record in records}
    draw_chart(rates, options.chart)


if __name__ == "__main__":
    main()
