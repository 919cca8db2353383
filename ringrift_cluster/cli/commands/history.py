"""The `cluster history` command, which shows metrics over time."""

from __future__ import annotations

import math
import sys
from collections.abc import Iterable, Sequence
from datetime import date, datetime, time, timedelta
from typing import Annotated

from ringrift_cluster.cli.core.clock import fetch_clock
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.render.champions import format_rollbacks
from ringrift_cluster.cli.render.format import Quantity
from ringrift_cluster.cli.render.output import get_output_width
from ringrift_cluster.cli.render.table import GAP, Printable, Table
from ringrift_cluster.protocol.history import DEFAULT_SERIES, History
from statemachine.clock import ClockGap, ClusterClock
from statemachine.quantities import HOURS

BARS = "▁▂▃▄▅▆▇█"
ROLLBACK_MARK = "R"
#: The number of intervals of a trend, and the width to which a narrow terminal may reduce it.
WIDTH, MIN_TREND_WIDTH = 48, 8


def show_metric_history(
    call: CliContext,
    series: Annotated[
        list[str] | None, Argument(help="Series names, such as 'elo/*' or 'node/gpu-1/*'. Default: the main series.")
    ] = None,
    hours: Annotated[float, Option(help="Number of past hours to include.", quantity=HOURS, min=0.1, max=168)] = 24,
    day: Annotated[
        str, Option(help="Show one day instead: today, yesterday, or a date such as 2026-01-31.", excludes="--hours")
    ] = "",
) -> None:
    """Show metrics for recent hours or a day of the past week.

    The columns last, min and max are samples. The trend shows the mean of each interval, and R marks a rollback.
    """
    patterns = series or [*DEFAULT_SERIES, "games_per_hour/*", "elo/*"]
    begin, end = parse_day_to_time_range(day, datetime.now()) if day else (-round(hours * 3600), 0)
    history = call.client.history(*patterns, begin=begin, end=end, step=max((end - begin) // WIDTH, 60))
    width = sys.maxsize if call.wide else get_output_width(sys.stdout)
    call.emit(history, lambda value: _format_history_report(value, width, fetch_clock(call.client).gaps))


def parse_day_to_time_range(text: str, now: datetime) -> tuple[int, int]:
    """Return the start and end of a local calendar day as Unix times, with the end capped at `now`.

    Exits with an error if `text` is not a valid day.
    """
    days_ago = {"today": 0, "yesterday": 1}.get(text.lower())
    try:
        day = date.fromisoformat(text) if days_ago is None else now.date() - timedelta(days=days_ago)
    except ValueError as error:
        raise fail(
            f"invalid --day {text!r}: expected today, yesterday, or a date such as 2026-01-31.", EXIT_USAGE
        ) from error
    begin, end = (datetime.combine(boundary, time.min) for boundary in (day, day + timedelta(days=1)))
    return round(begin.timestamp()), round(min(end, now).timestamp())


def _format_history_report(
    value: History, width: int = sys.maxsize, gaps: tuple[ClockGap, ...] = ()
) -> Iterable[Printable]:
    clock = ClusterClock(value.clock_ms, gaps)
    names = [
        name
        for name, means in value.series.items()
        if name in value.summaries or any(mean is not None for mean in means)
    ]
    headings = ["series", "last", "min", "max", "total"]
    rows = [_format_series_figures(value, name) for name in names]
    # A shortened trend would lose its newest intervals, so the intervals are merged until the trend fits.
    used_width = sum(max(map(len, column)) + len(GAP) for column in zip(headings, *rows, strict=True))
    trend_width = max(width - used_width, MIN_TREND_WIDTH)
    yield Table(
        [*headings, "trend"],
        ([*row, _render_trend(value, name, trend_width, clock)] for name, row in zip(names, rows, strict=True)),
        empty="no samples were recorded for this query; voters sample their metrics once a minute",
    )
    if value.rollbacks:
        yield f"{ROLLBACK_MARK} marks a rollback:"
        yield from format_rollbacks(value.rollbacks, clock)
    for warning in value.warnings:
        yield f"! {warning.sentence}"


def _format_series_figures(value: History, name: str) -> list[str]:
    summary = value.summaries.get(name)
    figures = [f"{sample:,.0f}" for sample in (summary.last, summary.min, summary.max)] if summary else ["", "", ""]
    total = f"{value.counts[name]:,}" if name in value.counts else ""
    return [name, *map(Quantity, (*figures, total))]


def _render_trend(value: History, name: str, width: int, clock: ClusterClock) -> str:
    means = value.series[name]
    group_size = max(math.ceil(len(means) / width), 1)
    groups = [
        [mean for mean in means[start : start + group_size] if mean is not None]
        for start in range(0, len(means), group_size)
    ]
    trend = list(render_sparkline([sum(group) / len(group) if group else None for group in groups]))
    for rollback in value.rollbacks:
        if name == f"elo/{rollback.config}" and trend:
            rollback_s = (value.wall_ms - clock.compute_age_ms(rollback.started_at_ms)) // 1000
            interval = (rollback_s - value.begin) // (value.step * group_size)
            trend[min(max(interval, 0), len(trend) - 1)] = ROLLBACK_MARK
    return "".join(trend)


def render_sparkline(values: Sequence[float | None]) -> str:
    """Render the values as a sparkline, with a space for each missing value."""
    samples = [value for value in values if value is not None]
    low, high = min(samples, default=0), max(samples, default=0)
    step = (high - low) / (len(BARS) - 1) or 1
    return "".join(" " if value is None else BARS[round((value - low) / step)] for value in values)
