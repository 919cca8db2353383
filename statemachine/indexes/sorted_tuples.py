"""A sorted collection that scales to a million tuples.

`sortedcontainers.SortedList` is slower to change, has no type annotations, and would delay the start of every command.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator

_MAX_BLOCK_SIZE = 1024


class SortedTuples[Key: tuple[object, ...]]:
    """Distinct tuples in ascending order. Adding or discarding a tuple takes O(log n + block size) time."""

    __slots__ = ("_blocks", "_firsts", "_size")

    def __init__(self) -> None:
        self._blocks: list[list[Key]] = []
        self._firsts: list[Key] = []
        self._size = 0

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[Key]:
        for block in self._blocks:
            yield from block

    def __reversed__(self) -> Iterator[Key]:
        for block in reversed(self._blocks):
            yield from reversed(block)

    def add(self, key: Key) -> None:
        """Insert `key`, which must not be in the collection."""
        self._size += 1
        if not self._blocks:
            self._blocks.append([key])
            self._firsts.append(key)
            return
        block = self._blocks[-1]
        if key > block[-1]:
            # Fast path: most new keys sort last.
            block_index = len(self._blocks) - 1
            block.append(key)
        else:
            block_index = max(bisect_right(self._firsts, key) - 1, 0)
            block = self._blocks[block_index]
            insort(block, key)
            self._firsts[block_index] = block[0]
        if len(block) > _MAX_BLOCK_SIZE:
            upper_half = block[_MAX_BLOCK_SIZE // 2 :]
            del block[_MAX_BLOCK_SIZE // 2 :]
            self._blocks.insert(block_index + 1, upper_half)
            self._firsts.insert(block_index + 1, upper_half[0])

    def discard(self, key: Key) -> None:
        """Remove `key` if it is in the collection."""
        block_index = bisect_right(self._firsts, key) - 1
        if block_index < 0:
            return
        block = self._blocks[block_index]
        i = bisect_left(block, key)
        if i == len(block) or block[i] != key:
            return
        del block[i]
        self._size -= 1
        if block:
            self._firsts[block_index] = block[0]
        else:
            del self._blocks[block_index]
            del self._firsts[block_index]
