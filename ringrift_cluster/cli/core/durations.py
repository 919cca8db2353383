"""Parses the durations in command-line options, such as `90s` and `2h`."""

from __future__ import annotations

from executors.text import units
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from statemachine.quantities import SECONDS, Quantity


def parse_duration_seconds(text: str, option: str = "--deadline", quantity: Quantity = SECONDS) -> float:
    """Parse `90`, `90s`, `10min`, `2h` or `1d`, or exit with a usage error."""
    try:
        return float(units.parse_quantity(text, quantity))
    except ValueError as error:
        raise fail(f"{option} cannot be {text!r}: {error}.", EXIT_USAGE) from None
