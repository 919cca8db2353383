"""Which GPUs suit which boards: the weakest the smallest ones, the strongest the largest.

Each size of board has as much of what all GPUs can do as its configs weigh.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Mapping
from functools import lru_cache
from typing import NamedTuple

from executors.jobs.templates import board_of

#: the width of boards whose names do not tell it: of a square with as many cells
WIDTHS = {"hexagonal": 22}
#: less of a GPU is none
ROUNDING = 1e-6
#: the boards of items that people queue where no config has settings
USUAL = {"hex8_2p": 1, "square8_2p": 1, "square19_2p": 1, "hexagonal_2p": 1}


class Suited(NamedTuple):
    """The GPUs that suit a size of board."""

    #: the power of the weakest and of the strongest
    least: int
    most: int
    #: the time on GPUs that its configs need, beside others that weigh as much: less on strong ones
    time: float

    def misses(self, power: int) -> int:
        """How much stronger or weaker a GPU is than these."""
        return max(self.least - power, power - self.most, 0)


@lru_cache(4096)
def size_of(config: str) -> int:
    """The size of a config's board as its name tells it; 0 when it does not. One more is twice as many cells."""
    board = board_of(config).get("board", "")
    found = re.search(r"[0-9]{1,3}$", board)
    width = WIDTHS.get(board, int(found[0]) if found else 0)
    return round(2 * math.log2(width)) if width > 1 else 0


def suitable_gpus(weights: Mapping[str, int], powers: Mapping[int, int]) -> dict[int, Suited]:
    """For each size of board its GPUs, when there are several sizes.

    `weights` has the configs that play on GPUs, `powers` how many GPUs have which power.
    """
    sizes: Counter[int] = Counter()
    for config, weight in weights.items():
        sizes[size_of(config)] += max(weight, 1)
    del sizes[0]
    left = {power: float(count) for power, count in sorted(powers.items()) if count}
    if len(sizes) < 2 or not left:
        return {}
    gpus, able = sum(left.values()), sum(count * speed(power) for power, count in left.items())
    found = {}
    for size, weight in sorted(sizes.items()):
        part = weight / sizes.total()
        kinds, taken = _take(left, part * able)
        found[size] = Suited(kinds[0], kinds[-1], taken / gpus / part)
    return found


def speed(power: int) -> float:
    """About how fast a GPU plays beside others."""
    return math.sqrt(power)


def _take(left: dict[int, float], able: float) -> tuple[list[int], float]:
    """Take the weakest GPUs that can do so much together: their kinds, and how many they are.

    A kind that is shared with larger boards is left to them.
    """
    kinds, taken = [], 0.0
    for power in list(left):
        part = min(left[power], able / speed(power))
        kinds.append(power)
        taken += part
        able -= part * speed(power)
        left[power] -= part
        if left[power] > ROUNDING:
            return kinds[:-1] or kinds, taken
        if len(left) > 1:
            del left[power]
        if able <= ROUNDING:
            break
    return kinds, taken
