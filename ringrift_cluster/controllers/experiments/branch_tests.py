"""Starts the sequential test that decides a finished experiment with one run per side."""

from __future__ import annotations

from itertools import count

from ringrift_cluster.controllers.evaluation.pairings import rated_player_name
from ringrift_cluster.controllers.experiments.branch_results import MACHINE_TIME, MEASURES
from ringrift_cluster.controllers.experiments.branch_snapshots import (
    ExperimentRuns,
    group_branches_by_experiment,
    snapshot_config_and_branches,
)
from ringrift_cluster.controllers.experiments.branch_timelines import build_compared_runs, explain_missing_verdict
from ringrift_cluster.controllers.experiments.branches import end_over_budget_or_failing_branches
from statemachine import generated_ids
from statemachine.accounting import spending
from statemachine.commands import AttributedCommand, Command
from statemachine.commands.branches import CompareBranch
from statemachine.commands.origins import Purpose
from statemachine.commands.plans import StartPlan
from statemachine.origins import build_pipeline_origin
from statemachine.schema.branches import Branch, BranchStatus
from statemachine.state import State
from statemachine.types import Format

#: The difference in Elo that the test detects.
DETECTED_ELO = 50
#: The error rate is low, because the difference between two runs with equal settings adds errors of its own.
ERROR_MILLI = 10
MAX_GAMES = 4_000


def finish_experiments(state: State) -> list[Command]:
    """End each branch that has exhausted its budget or cannot train, and start the test of each finished experiment."""
    return end_over_budget_or_failing_branches(state) + _compare_finished_experiments(state)


def _compare_finished_experiments(state: State) -> list[Command]:
    """Make the comparison of each experiment final once all its runs have finished."""
    if not any(branch.is_comparison_due for branch in state.branches.values()):
        return []
    commands: list[Command] = []
    for group in group_branches_by_experiment(state.branches.values()).values():
        due_runs = [run for run in group.runs if run.is_comparison_due]
        if not due_runs or any(run.status is BranchStatus.RUNNING for run in group.runs):
            continue
        if len(group.runs) == 1 and _is_parent_catching_up(state, group.runs[0]):
            continue
        test = _build_test(state, group)
        origin = build_pipeline_origin(Purpose.TEST)
        commands += (
            AttributedCommand(origin, CompareBranch(run.branch, test if run is due_runs[0] else None))
            for run in due_runs
        )
    return commands


def _is_parent_catching_up(state: State, branch: Branch) -> bool:
    """Without this wait, the test could play an earlier champion of the branch than a promotion would take."""
    parent = branch.spec.parent
    spent = spending.compute_spending_by_config(state, [parent, branch.branch])
    is_training = any(state.index.count_live_jobs(stage, parent) for stage in ("selfplay", "training"))
    return is_training and branch.taken_over is None and spent[parent].machine_ms < spent[branch.branch].machine_ms


def _build_test(state: State, group: ExperimentRuns) -> StartPlan | None:
    family = snapshot_config_and_branches(state, group.parent)
    champions = build_compared_runs(family, group, MEASURES[MACHINE_TIME]).champions
    if len(set(champions)) < 2 or explain_missing_verdict(family, group):
        return None
    # A branch that resumes after a rollback is tested again.
    names = (generated_ids.build_branch_test_id(f"{group.parent}.{group.name}", number) for number in count(1))
    name = next(name for name in names if name not in state.plans and name not in state.gauntlets)
    players = tuple(rated_player_name(digest, family.config) for digest in champions)
    note = f"decides the experiment {group.name}"
    return StartPlan(
        name, group.parent, Format.SEQUENTIAL, players, MAX_GAMES, elo=DETECTED_ELO, error_milli=ERROR_MILLI, note=note
    )
