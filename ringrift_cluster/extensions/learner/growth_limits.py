"""The largest network that a training job of the built-in learner has the memory for."""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.config.network_sizes import count_weights, enlarge_network
from ringrift_cluster.config.settings_profiles import PipelineHyperparameters
from statemachine.commands.growth import NetworkSize
from statemachine.quantities import GIB
from statemachine.settings.game_configs import GameConfig, Network
from statemachine.types import Needs

#: No network grows beyond these sizes by default, however much memory it has.
CPU_LIMIT = Network(max_channels=128, max_blocks=10)
GPU_LIMIT = Network(max_channels=256, max_blocks=20)
#: An estimate of the training memory for one output of a convolution: its value before and after the normalization,
#: and a share of the gradients.
BYTES_PER_ACTIVATION = 11
#: A weight, its gradient and the optimizer's two moments.
BYTES_PER_WEIGHT = 16
#: The GPU memory of the CUDA context.
CUDA_BYTES = GIB
#: The RAM that training on the CPU reserves for the network. The training window may use only the remaining RAM.
CPU_NETWORK_BYTES = GIB


def estimate_training_bytes(size: NetworkSize, cells: int, batch_size: int) -> int:
    """Estimate the memory of a training step on a board with this many cells, without the training window."""
    activations = batch_size * cells * size.channels * (2 * size.blocks + 1)
    return BYTES_PER_ACTIVATION * activations + BYTES_PER_WEIGHT * count_weights(size)


def choose_growth_limit(size: NetworkSize, cells: int, batch_size: int, needs: Needs) -> Network:
    """Return growth settings whose maximum is the largest step from `size` that fits the training stage's memory."""
    limit = GPU_LIMIT if needs.gpus else CPU_LIMIT
    available_bytes = needs.vram_bytes - CUDA_BYTES if needs.gpus else CPU_NETWORK_BYTES
    while True:
        larger_size = enlarge_network(size, limit)
        if larger_size == size or estimate_training_bytes(larger_size, cells, batch_size) > available_bytes:
            return Network(max_channels=size.channels, max_blocks=size.blocks)
        size = larger_size


def enable_growth(config: GameConfig, sizes: PipelineHyperparameters, cells: int) -> GameConfig:
    """Return a new config of the built-in programs with the default growth settings."""
    size = NetworkSize(sizes.channels, sizes.blocks)
    needs = config.training.stage.needs or Needs()
    return replace(config, network=choose_growth_limit(size, cells, sizes.batch_size, needs))
