"""Echoes the durations and sizes that a command stores, and prints the warnings about their spellings."""

from __future__ import annotations

from collections.abc import Iterable

from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.protocol.unit_warnings import UnitValue, describe_doubt, format_amount


def format_unit_value(value: UnitValue) -> str:
    return f"{value.name}: {format_amount(value.dimension, value.amount)}"


def format_unit_values(values: Iterable[UnitValue]) -> list[str]:
    """Return an indented line for each distinct value, to follow the confirmation of a command."""
    return list(dict.fromkeys(f"  {format_unit_value(value)}" for value in values))


def warn_about_unit_values(values: Iterable[UnitValue]) -> None:
    """Print a warning on stderr for each ambiguous or implausible value, also if stdout is JSON."""
    for warning in dict.fromkeys(map(describe_doubt, values)):
        if warning:
            print_text(f"warning: {warning}", err=True)
