"""Scenarios in which a network stalls and grows."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.branches import EndBranch, TakeBackBranch
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.growth import SETTING, build_growing_config
from tests.simulation.cluster.programs import GROWING_CONFIG, find_input
from tests.simulation.cluster.users import REASON
from tests.support.state_machine import change_setting

FIRST_ATTEMPT = f"{GROWING_CONFIG}.grow1"


def stall_until_growth_starts(run: DirectedRun) -> None:
    run.start_cluster()
    # Every candidate with 4 channels clearly loses to the first champion, and every wider candidate clearly wins.
    run.programs.curve.elo_per_channel = 400
    run.programs.curve.elo_shortfalls = (4 * 400 + 200,)
    config = build_growing_config()
    assert config.network is not None
    network = replace(config.network, max_channels=8, max_blocks=0)  # The network can grow only once.
    # The config has used little machine time, so the default share would not pay for an attempt.
    run.send(change_setting(SETTING, replace(config, network=replace(network, attempt_percent=1_000))))
    run.wait_until(lambda: FIRST_ATTEMPT in run.state.branches)


def cancel_growth_attempt(run: DirectedRun) -> None:
    stall_until_growth_starts(run)
    run.send(EndBranch(FIRST_ATTEMPT, "cancelled", REASON))
    run.run_for(minutes=10)


def switch_to_larger_network(run: DirectedRun) -> None:
    stall_until_growth_starts(run)
    run.wait_until(lambda: run.state.branches[FIRST_ATTEMPT].taken_over)
    run.run_for(minutes=10)


def roll_back_switch_during_training(run: DirectedRun) -> None:
    """A candidate with the larger network arrives after the rollback, and would win a gating match."""
    stall_until_growth_starts(run)
    takeover = run.wait_until(lambda: run.state.branches[FIRST_ATTEMPT].taken_over)

    def is_training_larger_network() -> bool:
        items = (item for item in run.state.work.values() if item.spec.config == GROWING_CONFIG)
        return any(item.status == "running" and find_input(item, "init") == takeover.champion for item in items)

    run.wait_until(is_training_larger_network)
    run.send(TakeBackBranch(FIRST_ATTEMPT, REASON))
    run.run_for(minutes=40)
