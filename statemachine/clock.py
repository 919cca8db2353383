"""Converts between times on the cluster clock and ages in real time.

The cluster clock stands still while there is no leader. Leases, timeouts, limits and costs use that clock, whereas the
ages and dates that people read include its gaps. `statemachine/cluster/clock_gaps.py` records the gaps.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec import Struct


class ClockGap(Struct, frozen=True, gc=False):
    """A period in which the cluster clock stood still."""

    #: The time at which the cluster clock stood still. Times up to and including this time precede the gap.
    at_ms: int
    #: The length of the period in real time.
    duration_ms: int


class ClusterClock(NamedTuple):
    """The current time on the cluster clock, and the clock's gaps, oldest first."""

    now_ms: int = 0
    gaps: tuple[ClockGap, ...] = ()

    def compute_age_ms(self, at_ms: int) -> int:
        """Return the real time that has passed since a cluster time."""
        return self.now_ms - at_ms + sum(gap.duration_ms for gap in self.gaps if gap.at_ms >= at_ms)

    def find_earliest_time_ms(self, max_age_ms: int) -> int:
        """Return the earliest cluster time with at most this age. The result is negative before the cluster's start."""
        earliest_ms = self.now_ms - max_age_ms
        for gap in reversed(self.gaps):
            if gap.at_ms < earliest_ms:
                break
            earliest_ms = min(earliest_ms + gap.duration_ms, gap.at_ms + 1)
        return earliest_ms
