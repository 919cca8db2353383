"""The sizes through which a network grows."""

from __future__ import annotations

from statemachine.commands.growth import NetworkSize
from statemachine.settings.game_configs import Network

#: Widths are multiples of this number, which suits the vector units of CPUs and GPUs.
CHANNEL_MULTIPLE = 16
MIN_GROWN_BLOCKS = 2


def enlarge_network(size: NetworkSize, limit: Network) -> NetworkSize:
    """Return the next size, which takes about three times the computation. Return `size` at the limit."""
    multiples = max(size.channels * 3 // 2 // CHANNEL_MULTIPLE, size.channels // CHANNEL_MULTIPLE + 1)
    channels = min(multiples * CHANNEL_MULTIPLE, limit.max_channels)
    blocks = min(max(size.blocks + max(size.blocks // 3, 1), MIN_GROWN_BLOCKS), limit.max_blocks)
    return NetworkSize(max(channels, size.channels), max(blocks, size.blocks))


def count_weights(size: NetworkSize) -> int:
    """Return the number of weights in the residual blocks, each of which has two 3x3 convolutions."""
    return size.blocks * 2 * 9 * size.channels**2
