"""Parses the durations in command-line options, such as `90s` and `2h`."""

from __future__ import annotations

from executors.text import units
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.render.unit_values import warn_about_unit_values
from ringrift_cluster.protocol.unit_warnings import Dimension, UnitValue


def parse_duration_seconds(text: str, option: str = "--deadline") -> float:
    """Parse `90`, `90s`, `10m`, `2h` or `1d`, or exit with a usage error. Warn about a doubtful spelling."""
    try:
        seconds = units.parse_duration_seconds(text)
    except ValueError:
        raise fail(f"{option} {text!r} is not a duration; use a value such as 90s, 10m or 2h.", EXIT_USAGE) from None
    warn_about_unit_values([UnitValue(option, Dimension.DURATION, text, seconds * 1000)])
    return seconds
