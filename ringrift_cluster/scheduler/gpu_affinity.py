"""Matches GPUs to board sizes: large boards prefer the faster GPUs of the cluster, and small boards the slower GPUs.

The size comes from the config's name, which is all that is known about the board of a submitted item. The measured time
per game cannot replace it, because a game with slow rules takes long and gains nothing from a faster GPU.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from functools import lru_cache
from statistics import fmean

from statemachine.state import State

MIN_LARGE_BOARD_WIDTH = 13
#: A name that ends in a board's width, which a player count and the name of a branch may follow.
BOARD_NAME = re.compile(r"(?:[^.]*[^.0-9](?P<width>[0-9]{1,2})|hexagonal)(?:_[0-9]+p)?(?:\..+)?")


@lru_cache(4096)
def is_large_board(config: str) -> bool | None:
    """Return whether a config is named after a large board, or None if its name tells no size."""
    match = BOARD_NAME.fullmatch(config)
    if match is None:
        return None
    # The largest board of RingRift, `hexagonal`, has no width in its name.
    return match["width"] is None or int(match["width"]) >= MIN_LARGE_BOARD_WIDTH


def find_max_power_for_small_boards(state: State, gpu_count_by_power: Counter[int]) -> int:
    """Return the highest GPU rating below the cluster's geometric mean, or 0 if no board should prefer any GPU."""
    counts = +gpu_count_by_power
    if len(counts) < 2:
        return 0
    sizes = {
        is_large_board(key)
        for key, config in state.configs().items()
        if config.enabled and state.resource_needs(config.selfplay.stage).gpus
    }
    # If no config plays on GPUs, users submit the items, and may do so for boards of both sizes.
    if sizes and not sizes.issuperset((True, False)):
        return 0
    mean_power = math.exp(fmean(map(math.log, counts), weights=counts.values()))
    return max(power for power in counts if power < mean_power)
