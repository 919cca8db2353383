"""Sorts long lists in a worker thread. One call of `sorted` would hold the GIL long enough to delay Raft heartbeats."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from heapq import merge
from itertools import islice
from typing import Any

CHUNK_SIZE = 8_000


def sort_in_chunks[T](values: Iterable[T], key: Callable[[T], Any] = lambda value: value) -> list[T]:
    """Return the same list as `sorted`."""
    remaining = iter(values)
    chunks = []
    while chunk := sorted(islice(remaining, CHUNK_SIZE), key=key):
        chunks.append(chunk)
    return list(merge(*chunks, key=key))
