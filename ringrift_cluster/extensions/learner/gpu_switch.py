"""Moves a config of the built-in programs from CPUs to GPUs.

The network, the learning rates and the search of rated games stay as they are, so that training continues smoothly and
the ratings remain comparable. The cluster adjusts the automatic sizes to the faster machines.
"""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from ringrift_cluster.cli.render.output import print_warnings
from ringrift_cluster.client import Client
from ringrift_cluster.config.settings_profiles import TRAINING_RAM_BYTES
from ringrift_cluster.extensions.learner.gpu_memory import fit_ram_to_nodes
from ringrift_cluster.extensions.learner.openspiel_settings import GPU_JOB_MS, GPU_NEEDS, GPU_SELFPLAY_CORES
from ringrift_cluster.protocol.wire import decode_response
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.search_depth import GPU_CONCURRENT_GAMES


def move_config_to_gpus(client: Client, key: str) -> None:
    row = client.setting(f"config/{key}")
    config = fit_ram_to_nodes(require_gpus(decode_response(row.value, GameConfig)), client.peers().peers)
    value = msgspec.Raw(settings_codec.encode(config).encode())
    print_warnings(*client.change_setting(row.name, value, expected_version=row.version, by="cli").warnings)


def require_gpus(config: GameConfig) -> GameConfig:
    """Return the config with the requirements of a new GPU config, and with self-play jobs that fill a GPU."""
    selfplay, training, gate = config.selfplay, config.training, config.gate
    selfplay_stage = replace(
        selfplay.stage,
        needs=replace(GPU_NEEDS, cpu_slots=GPU_SELFPLAY_CORES),
        params={**selfplay.stage.params, "batch": str(GPU_CONCURRENT_GAMES)},
    )
    job_ms = selfplay.job_ms if "games_per_job" in training.fixed_sizes else selfplay.job_ms or GPU_JOB_MS
    training_stage = replace(training.stage, needs=replace(GPU_NEEDS, ram_bytes=TRAINING_RAM_BYTES))
    return replace(
        config,
        selfplay=replace(selfplay, stage=selfplay_stage, job_ms=job_ms),
        training=replace(training, stage=training_stage),
        gate=replace(gate, stage=replace(gate.stage, needs=GPU_NEEDS)),
    )
