"""Schedules a larger training batch for a mature OpenSpiel config on CPUs.

A young network learns most from new games, so training samples each position about once. The games of a mature config
have a deeper search, so they cost more, and contain more than the network can learn from one sample. With the same
steps, a larger batch samples each position more often, and costs less per sample than further steps would.
"""

from __future__ import annotations

from msgspec.structs import replace

from executors.game_rules.openspiel_rules import OpenSpielGameProperties
from ringrift_cluster.extensions.learner.growth_limits import CPU_NETWORK_BYTES, estimate_training_bytes
from ringrift_cluster.extensions.learner.openspiel_settings import MATURE_POSITIONS
from statemachine.commands.growth import NetworkSize
from statemachine.settings.game_configs import GameConfig

MATURE_BATCH_SIZES = (128, 256)


def schedule_mature_batch(config: GameConfig, facts: OpenSpielGameProperties) -> GameConfig:
    """Return a new config with the largest mature batch that fits into memory after its network has fully grown."""
    assert config.network is not None
    largest_network = NetworkSize(config.network.max_channels, config.network.max_blocks)
    fitting_sizes = [
        batch_size
        for batch_size in MATURE_BATCH_SIZES
        if estimate_training_bytes(largest_network, facts.cells, batch_size) <= CPU_NETWORK_BYTES
    ]
    if not fitting_sizes:
        return config
    mature_games = MATURE_POSITIONS // facts.plies
    schedule = dict(config.training.params_by_games)
    schedule[mature_games] = schedule.get(mature_games, {}) | {"batch_size": str(max(fitting_sizes))}
    return replace(config, training=replace(config.training, params_by_games=schedule))
