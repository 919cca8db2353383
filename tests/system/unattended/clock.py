"""Converts the cluster's clock, which stands still while there is no leader, to the host's wall clock."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple


class ClockReading(NamedTuple):
    clock_ms: int
    wall_time_s: float


def convert_to_wall_time_s(readings: Sequence[ClockReading], clock_ms: int) -> float:
    """The clock only falls behind, and a reading can be outdated, so the later reading with the least lag is best."""
    later_readings = [reading for reading in readings if reading.clock_ms >= clock_ms] or readings[-1:]
    return min(reading.wall_time_s - (reading.clock_ms - clock_ms) / 1000 for reading in later_readings)
