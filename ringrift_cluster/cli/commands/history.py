"""The command that shows figures over time."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import date, datetime, time, timedelta
from typing import Annotated

from ringrift_cluster.cli.core.command import Argument, Option
from ringrift_cluster.cli.core.context import EXIT_USAGE, CliCall, fail
from ringrift_cluster.cli.render.format import Quantity
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.protocol.history import MAIN, History

BARS = "▁▂▃▄▅▆▇█"
#: values that fit into a line of a terminal
WIDTH = 48


def history(
    call: CliCall,
    series: Annotated[
        list[str] | None, Argument(help="Names, such as 'elo/*' or 'node/gpu-1/*'; else the main ones.")
    ] = None,
    hours: Annotated[float, Option(help="How far back.", min=0.1, max=168)] = 24,
    day: Annotated[str, Option(help="One day instead: today, yesterday, or its date, such as 2026-01-31.")] = "",
) -> None:
    """Show figures of the last hours, or of one day of the last week."""
    wanted = series or [*MAIN, "games_per_hour/*", "elo/*"]
    begin, end = day_of(day, datetime.now()) if day else (-round(hours * 3600), 0)
    call.emit(call.client.history(*wanted, begin=begin, end=end, step=max((end - begin) // WIDTH, 60)), _lines)


def day_of(text: str, now: datetime) -> tuple[int, int]:
    """The first second of a day of this machine's calendar, and its last one so far. Exits when it is no day."""
    ago = {"today": 0, "yesterday": 1}.get(text.lower())
    try:
        day = date.fromisoformat(text) if ago is None else now.date() - timedelta(days=ago)
    except ValueError as error:
        raise fail(f"--day {text!r} is none; write today, yesterday or a date, 2026-01-31.", EXIT_USAGE) from error
    begin, end = (datetime.combine(one, time.min) for one in (day, day + timedelta(days=1)))
    return round(begin.timestamp()), round(min(end, now).timestamp())


def _lines(value: History) -> Iterable[Printable]:
    rows = [(name, values, [one for one in values if one is not None]) for name, values in value.series.items()]
    yield Table(
        ["series", "last", "least", "most", "in all", "course"],
        (
            (
                name,
                *(Quantity(f"{one:,.0f}") for one in (known[-1], min(known), max(known))),
                Quantity(f"{value.counts[name]:,}" if name in value.counts else ""),
                course(values),
            )
            for name, values, known in rows
            if known
        ),
        empty="nothing was noted of this; a voter notes its figures once a minute",
    )
    for warning in value.warnings:
        yield f"! {warning.sentence}"


def course(values: Sequence[float | None]) -> str:
    """The values as bars, and a blank where there is none."""
    known = [value for value in values if value is not None]
    low, high = min(known), max(known)
    step = (high - low) / (len(BARS) - 1) or 1
    return "".join(" " if value is None else BARS[round((value - low) / step)] for value in values)
