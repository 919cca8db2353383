"""The minimum free disk space below which a node accepts no jobs."""

from __future__ import annotations

from dataclasses import dataclass

from executors.machine.host import GIB, DiskSpace


@dataclass(frozen=True, slots=True)
class FreeSpaceThreshold:
    """Free space thresholds. A disk is low when its free space is below both the percentage and the absolute size.

    Using only the percentage would block jobs on a large disk with hundreds of free gigabytes. Using only
    the size would block jobs on every small disk.
    """

    percent: float = 10.0
    free_bytes: int = 20 * GIB

    def describe_disk_shortage(self, free: int, total: int, was_low: bool = False) -> str:
        """Return a low-disk message, or an empty string if there is enough free space.

        A disk that was low stays low until its free space is 20 % above a threshold.
        """
        hysteresis = 1.2 if was_low else 1.0
        free_percent = 100.0 * free / max(total, 1)
        if free_percent >= self.percent * hysteresis or free >= self.free_bytes * hysteresis:
            return ""
        return (
            f"low disk: {free / GIB:.1f} GiB free ({free_percent:.1f} %), the minimum is "
            f"{self.free_bytes / GIB:.1f} GiB or {self.percent:g} %"
        )

    def compute_min_free_bytes(self, total_bytes: int) -> int:
        """Return the number of free bytes below which a disk of this size is low."""
        return min(int(total_bytes * self.percent / 100), self.free_bytes)

    def compute_free_bytes_above_threshold(self, disk: DiskSpace) -> int:
        """Return the number of bytes that can still be written before the disk is low."""
        return max(disk.free_bytes - self.compute_min_free_bytes(disk.total_bytes), 0)
