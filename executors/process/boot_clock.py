"""The clock on which leases expire. The shim imports this module, so its rules apply here too."""

from __future__ import annotations

import time


def seconds_since_boot() -> float:
    """Return the boot-time clock in seconds, which includes time spent suspended."""
    # CLOCK_MONOTONIC pauses during suspend on Linux, but keeps running on macOS.
    clock = getattr(time, "CLOCK_BOOTTIME", None)
    return time.clock_gettime(time.CLOCK_MONOTONIC if clock is None else clock)
