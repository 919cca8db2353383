"""Scenarios in which a pipeline waits: for games, for a repair, or for a person who promotes its models."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine import queries
from statemachine.settings import Controller
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.promotions import PromotingUser
from tests.simulation.cluster.scenario import SOLO_CONFIG
from tests.support.state_machine import change_setting


def train_beside_idle_node(run: DirectedRun) -> None:
    """Self-play waits for training, so one long job is the config's only progress."""
    run.start_cluster()
    config = run.add_config()
    selfplay = replace(config.selfplay, ahead_games=config.training.games_between)
    run.send(change_setting(f"config/{SOLO_CONFIG}", replace(config, selfplay=selfplay)))
    run.train_and_pause(generations=1)


def disable_selfplay_controller(run: DirectedRun) -> None:
    run.start_cluster()
    run.add_config()
    run.wait_for_champion()
    run.send(change_setting("controller/population", Controller(enabled=False)))
    run.run_for(minutes=45)


def promote_manually(run: DirectedRun) -> None:
    """A new config trains more models than may wait for the gate, before a person promotes one."""
    run.start_cluster()
    user = PromotingUser(run.world)
    user.switch_promotions(is_manual=True)
    config = run.add_config(promote="test")
    for _ in range(config.training.max_candidates + 2):
        run.require_new_models()
        run.step()
    user.promote_passed_candidate(SOLO_CONFIG)
    assert len(queries.champion_history(run.state, SOLO_CONFIG)) == 2
    run.require_new_models()
