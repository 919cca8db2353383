"""Ends experiment branches that have exhausted their machine-time budget or cannot train.

`experiments.branch_results` reports whether a branch outperforms its parent config.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from ringrift_cluster.controllers.obstacles import describe_settings_conflict
from ringrift_cluster.scheduler.selfplay_failures import MIN_CONSECUTIVE_FAILURES
from statemachine.accounting import spending
from statemachine.commands import Command
from statemachine.commands.branches import EndBranch
from statemachine.schema.branches import Branch, BranchStatus
from statemachine.state import State

HOUR_MS = 3_600_000


def end_over_budget_or_failing_branches(state: State) -> list[Command]:
    """End each branch that has exhausted its budget, or whose jobs keep failing while those of its parent succeed."""
    commands: list[Command] = []
    running = [branch for branch in state.branches.values() if branch.status is BranchStatus.RUNNING]
    if not running:
        return []
    spent = spending.compute_spending_by_config(state, [branch.branch for branch in running])
    for branch in running:
        failure = _describe_failures_blocking_training(state, branch)
        if failure:
            commands.append(EndBranch(branch.branch, str(BranchStatus.FAILED), failure))
            continue
        budget_ms = branch.spec.machine_ms
        used_ms = spent[branch.branch].machine_ms - branch.start.machine_ms
        if budget_ms and used_ms >= budget_ms:
            reason = f"the branch has used its machine-time budget of {budget_ms / HOUR_MS:g} h"
            stall = explain_why_branch_is_stalled(state, branch)
            if stall:
                reason = f"{reason}; {stall}"[:256]
            commands.append(EndBranch(branch.branch, str(BranchStatus.COMPLETED), reason))
    return commands


def explain_why_branch_is_stalled(state: State, branch: Branch) -> str:
    """Explain why a running branch is not training. Return "" if the branch is training or has ended."""
    if branch.status is not BranchStatus.RUNNING:
        return ""
    if conflict := describe_settings_conflict(state, branch.branch):
        return conflict
    if branch.branch in state.paused_configs:
        return f"{branch.spec.parent} is paused"
    # The settings of a growth attempt are always disabled.
    config = state.config(branch.spec.parent if branch.growth else branch.branch)
    if config is not None and not config.enabled:
        return f"config/{branch.spec.parent} is not enabled"
    for stage, names in _iter_failing_stages(state, branch):
        return _describe_failures(state, stage, names)
    return ""


def _describe_failures_blocking_training(state: State, branch: Branch) -> str:
    """Describe the repeated failures that prevent a branch from training.

    Return "" if there are none, or if the same stage also fails for the parent config.
    """
    for stage, names in _iter_failing_stages(state, branch):
        if len(names) != MIN_CONSECUTIVE_FAILURES:
            continue
        parent_failures = _list_recently_failed_items(state, branch.spec.parent, stage, branch.started_at_ms)
        if not parent_failures:
            return _describe_failures(state, stage, names)
    return ""


def _iter_failing_stages(state: State, branch: Branch) -> Iterator[tuple[str, list[str]]]:
    """Yield each stage of a branch whose latest work items failed, with the names of those items."""
    config = state.config(branch.branch)
    if config is None:
        return
    for stage in config.stages:
        if stage == "evaluation":
            continue
        names = _list_recently_failed_items(state, branch.branch, stage, branch.started_at_ms)
        if names:
            yield stage, names


def _describe_failures(state: State, stage: str, names: list[str]) -> str:
    last_failure = state.work[names[0]]
    description = f"{len(names)} {stage} items" if len(names) > 1 else f"{stage} item"
    return f"the last {description} failed; {last_failure.work}: {last_failure.reason}"[:256]


def _list_recently_failed_items(state: State, key: str, stage: str, since_ms: int) -> list[str]:
    """Return the work items of a stage that have failed permanently since its last output, newest first."""
    if stage == "selfplay":
        files = state.index.artifacts.get(("games", key), ())
        output_times_ms = [state.artifacts[digest].created_at_ms for _, digest in islice(reversed(files), 1)]
    else:
        models = state.index.models.get(key, ())
        output_times_ms = [state.models[digest].created_at_ms for _, digest in islice(reversed(models), 1)]
    cutoff_ms = max([since_ms, *output_times_ms])
    names = []
    failures = reversed(state.index.failed.get((stage, key), ()))
    for failed_at_ms, name in islice(failures, MIN_CONSECUTIVE_FAILURES):
        if failed_at_ms <= cutoff_ms:
            break
        names.append(name)
    return names
