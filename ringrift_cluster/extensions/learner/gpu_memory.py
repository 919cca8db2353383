"""Fits the RAM that the built-in programs reserve on GPUs to the nodes of the cluster."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from ringrift_cluster.config.settings_profiles import TRAINING_RAM_BYTES
from ringrift_cluster.extensions.learner.openspiel_settings import GPU_NEEDS, map_pipeline_stages
from ringrift_cluster.projects.requirements import fit_training_ram_bytes
from statemachine.quantities import GIB
from statemachine.schema.peers import Peer
from statemachine.settings.game_configs import GameConfig, Stage

#: torch and CUDA take about three quarters of this, and the training window gets the rest.
_SMALLEST_TRAINER = replace(GPU_NEEDS, ram_bytes=4 * GIB)


def fit_ram_to_nodes(config: GameConfig, nodes: Iterable[Peer]) -> GameConfig:
    """Return a config whose jobs fit on the largest node with a GPU. Without such a node, nothing changes."""
    max_bytes = fit_training_ram_bytes(nodes, _SMALLEST_TRAINER, TRAINING_RAM_BYTES)

    def limit_stage(stage: Stage) -> Stage:
        if stage.needs is None or not stage.needs.gpus:
            return stage
        return replace(stage, needs=replace(stage.needs, ram_bytes=min(stage.needs.ram_bytes, max_bytes)))

    return map_pipeline_stages(config, limit_stage)
