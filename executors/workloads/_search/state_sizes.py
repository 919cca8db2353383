"""Measures the memory of OpenSpiel's states, which ranges from a few hundred bytes to tens of kilobytes in Go."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from typing import Any


class _HeapStatistics(ctypes.Structure):
    """glibc's `struct mallinfo`. Its counters wrap around at 4 GiB."""

    _fields_ = (("_before", ctypes.c_uint * 7), ("used_bytes", ctypes.c_uint), ("_after", ctypes.c_uint * 2))


def measure_state_bytes(states: Sequence[Any]) -> int:
    """Return the mean size of a copy of these states, or 0 with a C library other than glibc."""
    read_statistics = getattr(ctypes.CDLL(None), "mallinfo", None)
    if read_statistics is None:
        return 0
    read_statistics.restype = _HeapStatistics
    earlier_bytes = read_statistics().used_bytes
    copies = [state.clone() for state in states]
    return max(ctypes.c_int(read_statistics().used_bytes - earlier_bytes).value, 0) // len(copies)
