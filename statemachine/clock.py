"""Converts between times on the cluster clock and ages in real time.

The cluster clock stands still while there is no leader. Leases and timeouts use that clock, whereas costs, idle time,
and the ages and dates that people read include its gaps. `statemachine/cluster/clock_gaps.py` records the gaps.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec import Struct

#: A shorter gap, such as an election, is not recorded until several gaps add up to this value.
MIN_GAP_MS = 5_000
#: A longer gap is charged only to machines that are known to have outlasted it. The cluster may have been shut down or
#: restored from a backup, and its machines may have ended long ago.
MAX_SHORT_GAP_MS = 3_600_000


class ClockGap(Struct, frozen=True, gc=False):
    """A period in which the cluster clock stood still."""

    #: The time at which the cluster clock stood still. Times up to and including this time precede the gap.
    at_ms: int
    #: The length of the period in real time.
    duration_ms: int

    @property
    def is_long(self) -> bool:
        return self.duration_ms > MAX_SHORT_GAP_MS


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

    def sum_gaps_ms(self, start_ms: int, end_ms: int) -> int:
        """Return the real time for which the clock stood still between two cluster times."""
        return sum(gap.duration_ms for gap in self.gaps if start_ms <= gap.at_ms < end_ms)

    def convert_to_real_ms(self, at_ms: int) -> int:
        """Return the real time from the cluster's start to a cluster time."""
        return at_ms + self.sum_gaps_ms(0, at_ms)

    def omit_long_gaps(self) -> ClusterClock:
        return ClusterClock(self.now_ms, tuple(gap for gap in self.gaps if not gap.is_long))

    def select_recent_period(self, duration_ms: int) -> TimeRange:
        """Return the period that ends now and has this length in real time. It can start within a gap."""
        start_ms = self.find_earliest_time_ms(duration_ms)
        gaps = tuple(gap for gap in self.gaps if gap.at_ms >= start_ms)
        if missing_ms := duration_ms - self.compute_age_ms(start_ms):
            start_ms -= 1
            gaps = (ClockGap(start_ms, missing_ms - 1), *gaps)
        return TimeRange(start_ms, ClusterClock(self.now_ms, gaps))


class TimeRange(NamedTuple):
    """The time from `start_ms` to `clock.now_ms`. The clock has only those parts of the gaps that are in the range."""

    start_ms: int
    clock: ClusterClock

    @property
    def end_ms(self) -> int:
        return self.clock.now_ms

    @property
    def duration_ms(self) -> int:
        """The length of the range in real time."""
        return self.clock.compute_age_ms(self.start_ms)
