"""Matches GPUs to board sizes: the weakest GPUs get the smallest boards, and the strongest get the largest.

Each board size receives a part of the total GPU throughput that is proportional to the weights of its configs.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Mapping
from functools import lru_cache
from typing import NamedTuple

from executors.jobs.templates import parse_config_key

#: For boards whose name does not include a width, the width of a square with the same number of cells.
EQUIVALENT_BOARD_WIDTHS = {"hexagonal": 22}
#: A smaller fraction of a GPU is treated as zero.
EPSILON = 1e-6
#: Default config weights for user-submitted work items, used if no GPU config has settings.
DEFAULT_WEIGHTS = {"hex8_2p": 1, "square8_2p": 1, "square19_2p": 1, "hexagonal_2p": 1}


class GpuPowerRange(NamedTuple):
    """The range of GPUs that is preferred for a board size."""

    #: The power ratings of the weakest and the strongest GPU in the range.
    least: int
    most: int
    #: The GPU time that these configs need relative to other configs of equal weight. It is lower on stronger GPUs.
    time: float

    def measure_distance_from_range(self, power: int) -> int:
        """Return how far a GPU's power is outside this range, or 0 if it is inside."""
        return max(self.least - power, power - self.most, 0)


@lru_cache(4096)
def infer_board_size_class(config: str) -> int:
    """Infer the board size class from a config's name, or return 0. The cell count doubles with each class."""
    board = parse_config_key(config).get("board", "")
    width_match = re.search(r"[0-9]{1,3}$", board)
    if board in EQUIVALENT_BOARD_WIDTHS:
        width = EQUIVALENT_BOARD_WIDTHS[board]
    elif width_match:
        width = int(width_match[0])
    else:
        return 0
    if width <= 1:
        return 0
    return round(2 * math.log2(width))


def assign_gpu_ranges_to_board_sizes(weights: Mapping[str, int], powers: Mapping[int, int]) -> dict[int, GpuPowerRange]:
    """Return the preferred GPUs for each board size. The result is empty unless there are several board sizes.

    `weights` holds the weight of each config that runs self-play on GPUs. `powers` maps a power rating to the number of
    GPUs with that rating.
    """
    weight_by_size: Counter[int] = Counter()
    for config, weight in weights.items():
        weight_by_size[infer_board_size_class(config)] += max(weight, 1)
    del weight_by_size[0]
    unassigned = {power: float(count) for power, count in sorted(powers.items()) if count}
    if len(weight_by_size) < 2 or not unassigned:
        return {}
    total_gpu_count = sum(unassigned.values())
    total_throughput = sum(count * estimate_selfplay_speed(power) for power, count in unassigned.items())
    ranges = {}
    for size, weight in sorted(weight_by_size.items()):
        fraction = weight / weight_by_size.total()
        assigned_powers, gpu_count = _take_weakest_gpus_for_throughput(unassigned, fraction * total_throughput)
        relative_time = gpu_count / total_gpu_count / fraction
        ranges[size] = GpuPowerRange(assigned_powers[0], assigned_powers[-1], relative_time)
    return ranges


def estimate_selfplay_speed(power: int) -> float:
    """Estimate the relative self-play speed of a GPU from its power rating."""
    return math.sqrt(power)


def _take_weakest_gpus_for_throughput(unassigned: dict[int, float], throughput: float) -> tuple[list[int], float]:
    """Assign the weakest GPUs that together provide the given throughput. Return their power ratings and their count.

    A power rating that is shared with larger boards is omitted from the result, unless it is the only one.
    """
    assigned_powers = []
    gpu_count = 0.0
    for power in list(unassigned):
        speed = estimate_selfplay_speed(power)
        count = min(unassigned[power], throughput / speed)
        assigned_powers.append(power)
        gpu_count += count
        throughput -= count * speed
        unassigned[power] -= count
        if unassigned[power] > EPSILON:
            return assigned_powers[:-1] or assigned_powers, gpu_count
        if len(unassigned) > 1:
            del unassigned[power]
        if throughput <= EPSILON:
            break
    return assigned_powers, gpu_count
