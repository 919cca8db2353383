"""Scenarios that disturb an A/B test between a champion and its clearly weaker predecessor."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine import queries
from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches
from statemachine.commands.configs import ResumeConfig
from statemachine.commands.matches import VoidNodeMatches
from statemachine.commands.plans import OneSidedSprt, StartPlan2
from statemachine.types import Format
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.machines import Defect, Machine, build_facts
from tests.simulation.cluster.scenario import (
    SOLO_CONFIG,
)
from tests.simulation.cluster.units import HOUR_MS
from tests.simulation.cluster.users import REASON
from tests.support.state_machine import change_setting

TEST = "comparison"


def update_code_during_test(run: DirectedRun) -> None:
    _train_players(run)
    # Close hypotheses need many games, so the test queues more items after the update.
    _start_test(run, elo_margin=5)
    run.wait_for_running_job("evaluation")
    run.administrator.upload_new_code()
    _wait_for_end_of_test(run)


def outlast_retention_in_test(run: DirectedRun) -> None:
    """The test loses its only node for longer than finished items are retained."""
    _train_players(run)
    run.send(change_setting("retention", replace(run.state.retention, work_ms=HOUR_MS)))
    earlier_records = run.list_files("records")
    _start_test(run, elo_margin=5)
    run.wait_until(lambda: any(item.spec.gauntlet == TEST and item.finished_at_ms for item in run.state.work.values()))
    records = [digest for digest in run.list_files("records") if digest not in earlier_records]
    run.world.machines["gpu-1"].power_off()
    run.run_for(minutes=75)
    assert run.state.plans[TEST].status == "running"
    assert records
    assert set(records) <= run.state.artifacts.keys()


def end_branch_during_test(run: DirectedRun) -> None:
    _train_players(run)
    branch = BranchSpec(f"{SOLO_CONFIG}.trial", SOLO_CONFIG, "trial")
    run.send(ResumeConfig(SOLO_CONFIG))
    run.send(StartBranches((branch,)))
    _start_test(run, config=branch.branch)
    run.send(EndBranch(branch.branch, "cancelled", REASON))
    run.shut_down()


def play_beside_biased_node(run: DirectedRun) -> None:
    _play_beside_bad_node(run, Defect.BIASED)


def play_beside_node_that_cannot_start_player(run: DirectedRun) -> None:
    _play_beside_bad_node(run, Defect.PLAYER_CANNOT_START)


def void_games_of_finished_test(run: DirectedRun) -> None:
    _train_players(run)
    _start_test(run)
    _wait_for_end_of_test(run)
    for node in sorted({match.peer for match in run.state.matches.values()}):
        run.send(VoidNodeMatches(node, REASON, 0))
    run.run_for(minutes=15)


def _play_beside_bad_node(run: DirectedRun, defect: Defect) -> None:
    _train_players(run)
    run.add_bad_node(defect)
    run.run_for(minutes=5)  # The oracle then counts the healthy node as available.
    # With close hypotheses, the first job of the healthy node cannot decide the test alone.
    _start_test(run, elo_margin=10)
    run.run_for(minutes=20)
    # A test waits for a third node if the results of two nodes conflict.
    run.add_node(Machine("gpu-2", build_facts("gpu-2", gpus=1)))
    _wait_for_end_of_test(run)


def _train_players(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    run.add_config()
    run.train_and_pause(generations=1)


def _start_test(run: DirectedRun, config: str = SOLO_CONFIG, elo_margin: int = 40) -> None:
    players = tuple(f"{digest}@policy-only" for digest in queries.champion_history(run.state, SOLO_CONFIG))
    run.send(StartPlan2(TEST, config, Format.SEQUENTIAL, players, 600, sprt=OneSidedSprt(0, 1_000 * elo_margin)))


def _wait_for_end_of_test(run: DirectedRun) -> None:
    run.wait_until(lambda: run.state.plans[TEST].status != "running")
