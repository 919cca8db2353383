"""Scenarios in which the self-play of one node succeeds with worthless games."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.work.excluded_nodes import list_exclusions
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.machines import GameDefect
from tests.simulation.cluster.scenario import SOLO_CONFIG
from tests.support.state_machine import change_setting


def _spoil_games(run: DirectedRun, defect: GameDefect) -> None:
    run.start_cluster(gpu_nodes=4)
    config = run.add_config()
    selfplay = replace(config.selfplay, stock=8)
    run.send(change_setting(f"config/{SOLO_CONFIG}", replace(config, selfplay=selfplay)))
    run.wait_for_models(1)
    run.world.machines[run.wait_for_running_job("selfplay").peer].game_defect = defect
    run.wait_until(lambda: list_exclusions(run.state))
    run.wait_for_models(2)
    # The administrator repairs and readmits the node.
    run.wait_until(lambda: not list_exclusions(run.state))
    run.wait_for_models(2)


def play_one_move_games(run: DirectedRun) -> None:
    _spoil_games(run, GameDefect.ONE_MOVE)


def play_fast_nonsense(run: DirectedRun) -> None:
    _spoil_games(run, GameDefect.NONSENSE)
