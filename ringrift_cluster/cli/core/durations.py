"""Parses the durations in command-line options, such as `90s` and `2h`."""

from __future__ import annotations

import re

from ringrift_cluster.cli.core.context import EXIT_USAGE, fail

_SECONDS_PER_UNIT = {"": 1.0, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86_400.0}


def parse_duration_seconds(text: str, option: str = "--deadline") -> float:
    """Parse `90`, `90s`, `10m`, `2h` or `1d`, or exit with a usage error."""
    match = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?)\s*([smhd]?)", text.strip())
    if match is None:
        raise fail(f"{option} {text!r} is not a duration; use a value such as 90s, 10m or 2h.", EXIT_USAGE)
    return float(match[1]) * _SECONDS_PER_UNIT[match[2]]
