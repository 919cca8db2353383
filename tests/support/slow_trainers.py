"""A simulated fleet of GPUs whose trainer can use the games of only a few of them."""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.config.settings_profiles import GPU_BATCH_SIZE, TRAINING_RAM_BYTES
from statemachine.commands.peers import RecordHeartbeats
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.types import Beat, Needs
from tests.simulation.scheduling.step_loop import GIB
from tests.simulation.scheduling.throughput import H100, ProgramCosts, ThroughputSimulation

SLOW_TRAINER_KEY = "connect4_2p"


def start_slow_gpu_trainer() -> ThroughputSimulation:
    simulation = ThroughputSimulation(ProgramCosts(2, 1, 0.1, step_s=4), step_s=10)
    simulation.add_nodes(9, gpu=H100)
    stage = Stage("training", {"batch_size": str(GPU_BATCH_SIZE)}, Needs(gpus=1, ram_bytes=TRAINING_RAM_BYTES))
    config = GameConfig(
        Stage("initial"),
        Selfplay(Stage("selfplay", needs=Needs(gpus=1)), games_per_job=20, ahead_games=80),
        Training(stage, 40, 400, steps_per_thousand_games=120, pacing="independent"),
        Gate(Stage("evaluation"), promote="always", baselines=(), watch_games=0, rating_games=0),
    )
    simulation.set_config(SLOW_TRAINER_KEY, config)
    simulation.run(200)
    return simulation


def add_large_node(simulation: ThroughputSimulation, gpu_count: int, ram_gib: int = 200) -> None:
    (name,) = simulation.add_nodes(1, gpu=H100, gpu_count=gpu_count)
    facts = replace(simulation.state.peers[name].facts, ram_bytes=ram_gib * GIB)
    simulation.apply(RecordHeartbeats((Beat(name, 1, facts),)))
