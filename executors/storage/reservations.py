"""Reserves disk space for the files that are being written into an artifact store.

A writer opens a reservation for its partial file, and grows the reservation before it touches the file. The bytes that
all writers have yet to write count as used. Jobs and other programs write to the same disk without a reservation, so a
writer also confirms its reservation before each write.

A copy must leave the low-disk threshold free. A job's result exists nowhere else, so it may cross the threshold. No
writer may use the protected space, which the node needs for its own databases and its Raft log.
"""

from __future__ import annotations

import contextlib
import errno
import shutil
import stat
import time
from collections.abc import Callable
from pathlib import Path
from threading import Lock

#: The names of the partial files that a store creates start with one of these.
PARTIAL_PREFIXES = ("fetch-", "push-", "write-", "batch-", "adopt-")


class NoRoom(OSError):  # noqa: N818
    """A file does not fit on the disk. This is an OSError because the fault is local, and not the source's."""

    def __init__(self, size_bytes: int, shortage_bytes: int, min_free_bytes: int) -> None:
        super().__init__(
            errno.ENOSPC,
            f"the disk is {shortage_bytes} bytes short of room for a file of {size_bytes} bytes, because "
            f"{min_free_bytes} bytes must stay free; free up disk space, or lower disk_floor_gib",
        )

    def __str__(self) -> str:
        return str(self.strerror)


class Reservation:
    """The disk space of one partial file. Create it with `DiskReservations.open`."""

    def __init__(self, owner: DiskReservations, path: Path, *, is_result: bool) -> None:
        self._owner = owner
        self.path = path
        #: The partial files of a batch, which share this reservation.
        self.other_paths: frozenset[Path] = frozenset()
        self.is_result = is_result
        #: The size that the file may reach.
        self.size_bytes = 0
        #: How long the space stays reserved after `close`, for a file that arrives in several requests.
        self.keep_s = 0.0
        self.expires_s = float("inf")

    def grow(self, size_bytes: int) -> None:
        """Confirm that the file can reach its reserved size, and at least `size_bytes`. Blocks. Raises NoRoom."""
        self._owner.grow(self, max(size_bytes, self.size_bytes))

    def close(self) -> None:
        self._owner.close(self)


class DiskReservations:
    """The reservations of one store. Thread-safe. Methods that do not block are safe to call on an event loop."""

    def __init__(
        self,
        partial_dir: Path,
        compute_threshold_bytes: Callable[[int], int] = lambda total_bytes: 0,
        protected_bytes: int = 0,
        clock_s: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create the reservations. `compute_threshold_bytes` returns the low-disk threshold for a disk's size."""
        self._partial_dir = partial_dir
        self._compute_threshold_bytes = compute_threshold_bytes
        self.protected_bytes = protected_bytes
        self._clock_s = clock_s
        #: Returns the bytes that starting jobs have yet to write to their working copies.
        self.measure_working_copy_bytes: Callable[[], int] = lambda: 0
        #: Changed only by atomic operations, so that an event loop never waits for the lock.
        self._reservations: set[Reservation] = set()
        #: Held while a reservation grows or a partial file is deleted.
        self._lock = Lock()

    def open(self, path: Path, *, is_result: bool = False) -> Reservation:
        """Return an empty reservation, which the caller must grow and then close."""
        reservation = Reservation(self, path, is_result=is_result)
        self._reservations.add(reservation)
        return reservation

    def close(self, reservation: Reservation) -> None:
        if reservation.keep_s:
            reservation.expires_s = self._clock_s() + reservation.keep_s
        else:
            self._reservations.discard(reservation)

    def grow(self, reservation: Reservation, size_bytes: int) -> None:
        """Reserve the space for a file of `size_bytes`. Blocks. Raises NoRoom."""
        with self._lock:
            for earlier in self._list_reservations():
                if earlier.path == reservation.path and earlier.expires_s < float("inf"):
                    self._reservations.discard(earlier)
            shortage_bytes = self.measure_shortage_bytes(reservation.path, size_bytes, is_result=reservation.is_result)
            if shortage_bytes:
                min_free_bytes = self.protected_bytes if reservation.is_result else self.measure_min_free_bytes()
                raise NoRoom(size_bytes, shortage_bytes, min_free_bytes)
            reservation.size_bytes = size_bytes

    def count_reserved_bytes(self, except_for: Path | None = None) -> int:
        """Return the total size that the files in progress will reach."""
        return sum(other.size_bytes for other in self._list_reservations() if other.path != except_for)

    def measure_min_free_bytes(self) -> int:
        """Return the free space that copies must leave. Blocks."""
        return max(self._compute_threshold_bytes(self.measure_disk_bytes()), self.protected_bytes)

    def measure_disk_bytes(self) -> int:
        """Return the size of the disk. Blocks."""
        return shutil.disk_usage(self._partial_dir).total

    def measure_room_bytes(self, except_for: Path | None = None) -> int:
        """Return the number of bytes that further copies may take, which is negative on a low disk. Blocks."""
        return self._measure_unreserved_bytes(except_for) - self.measure_min_free_bytes()

    def measure_shortage_bytes(self, path: Path, size_bytes: int, *, is_result: bool = False) -> int:
        """Return the number of bytes that must be freed before a partial file can reach `size_bytes`. Blocks."""
        unwritten_bytes = _measure_unwritten_bytes(path, size_bytes)
        if not unwritten_bytes:
            return 0
        if is_result:
            # Copies in progress give way: their next write finds that their space is gone.
            room_bytes = shutil.disk_usage(self._partial_dir).free - self.protected_bytes
            room_bytes -= self._measure_promised_bytes(path, only_results=True)
        else:
            room_bytes = self.measure_room_bytes(path)
        return max(unwritten_bytes - room_bytes, 0)

    def _measure_unreserved_bytes(self, except_for: Path | None) -> int:
        # Measure the files first, so that bytes written in between count twice instead of not at all.
        promised_bytes = self._measure_promised_bytes(except_for)
        return shutil.disk_usage(self._partial_dir).free - promised_bytes

    def _measure_promised_bytes(self, except_for: Path | None, *, only_results: bool = False) -> int:
        return self.measure_working_copy_bytes() + sum(
            _measure_unwritten_bytes(other.path, other.size_bytes)
            for other in self._list_reservations()
            if other.path != except_for and (other.is_result or not only_results)
        )

    def _list_reservations(self) -> set[Reservation]:
        now = self._clock_s()
        expired = [reservation for reservation in self._reservations.copy() if reservation.expires_s <= now]
        self._reservations.difference_update(expired)
        return self._reservations.copy()

    def delete_idle_partial_files(self, is_space_needed: Callable[[], bool], except_for: Path | None = None) -> None:
        """Delete partial files without a reservation, oldest first, while `is_space_needed` returns True. Blocks."""
        for path in self._list_partial_files():
            if not is_space_needed():
                return
            # Closing the file frees its blocks, which can take seconds and therefore happens outside the lock.
            with contextlib.suppress(FileNotFoundError, PermissionError), path.open("rb", buffering=0), self._lock:
                if path != except_for and not self._is_reserved(path):
                    path.unlink()

    def _is_reserved(self, path: Path) -> bool:
        return any(path == other.path or path in other.other_paths for other in self._list_reservations())

    def _list_partial_files(self) -> list[Path]:
        files = []
        for path in self._partial_dir.iterdir():
            with contextlib.suppress(FileNotFoundError):
                status = path.lstat()
                if path.name.startswith(PARTIAL_PREFIXES) and stat.S_ISREG(status.st_mode):
                    files.append((status.st_mtime, path))
        return [path for _, path in sorted(files)]


def measure_partial_file(path: Path) -> int:
    """Return the size of a partial file, or 0 if it does not exist. Blocks."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def _measure_unwritten_bytes(path: Path, size_bytes: int) -> int:
    return max(size_bytes - measure_partial_file(path), 0)
