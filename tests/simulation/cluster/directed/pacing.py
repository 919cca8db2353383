"""Scenarios with a config whose stages run independently."""

from __future__ import annotations

from msgspec.structs import replace

from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.machines import Machine, build_facts
from tests.simulation.cluster.scenario import SOLO_CONFIG, build_game_config
from tests.support.state_machine import change_setting


def _add_independent_config(run: DirectedRun, **sizes: int) -> None:
    config = build_game_config(nodes=1, promote="test", has_stages=False)
    selfplay = replace(config.selfplay, played_by="newest", stock=1)
    training = replace(config.training, pacing="independent", **sizes)
    run.send(change_setting(f"config/{SOLO_CONFIG}", replace(config, selfplay=selfplay, training=training)))
    run.wait_for_champion()


def add_machines(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    _add_independent_config(run, games_between=5_000)
    for name in ("gpu-2", "gpu-3", "gpu-4"):
        run.add_node(Machine(name, build_facts(name, gpus=1)))
    run.run_for(minutes=45)


def collapse_training(run: DirectedRun) -> None:
    """The trainer has a state, so its later models descend from the collapsed model."""
    run.start_cluster(gpu_nodes=3)
    run.programs.curve.elo_gains = (-300,)
    # The window reaches back to the games of the weak model.
    _add_independent_config(run, games_between=600, window_games=20_000)
    # The gate stays closed until a weak model has played games.
    run.world.cluster.crashing_controllers.add("promotion")
    champion = run.state.index.champions[SOLO_CONFIG]
    run.wait_until(lambda: any(row.kind == "games" and row.parent != champion for row in run.state.artifacts.values()))
    run.world.cluster.crashing_controllers.clear()
    run.wait_until(lambda: run.state.training_lines[SOLO_CONFIG].collapse)
    run.run_for(minutes=90)
