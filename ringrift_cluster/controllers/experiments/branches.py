"""Branches: end those that have used their machine time, and those that cannot learn.

Whether one is worth taking over is said in `experiments.branch_results`.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice, takewhile

from statemachine.accounting import spending
from statemachine.alarms.failing import IN_A_ROW
from statemachine.commands import Command
from statemachine.commands.branches import EndBranch
from statemachine.schema.branches import Branch, BranchStatus
from statemachine.settings import branches as branch_settings
from statemachine.state import State

HOUR_MS = 3_600_000


def end_branches(state: State) -> list[Command]:
    """End each branch whose machine time is used, or whose programs fail where those of its parent do not."""
    commands: list[Command] = []
    running = [row for row in state.branches.values() if row.status is BranchStatus.RUNNING]
    spent = spending.until_now(state, [row.branch for row in running]) if running else {}
    for row in running:
        budget = row.spec.machine_ms
        if reason := _broken(state, row):
            commands.append(EndBranch(row.branch, str(BranchStatus.FAILED), reason))
        elif budget and spent[row.branch].machine_ms - row.start.machine_ms >= budget:
            reason = f"it has used its {budget / HOUR_MS:g} hours of machine time"
            why = trouble(state, row)
            text = f"{reason}; {why}"[:256] if why else reason
            commands.append(EndBranch(row.branch, str(BranchStatus.COMPLETED), text))
    return commands


def trouble(state: State, row: Branch) -> str:
    """Why a branch that runs learns nothing now; empty while it does, and of one that is over."""
    if row.status is not BranchStatus.RUNNING:
        return ""
    if why := misfit(state, row):
        return why
    config = state.config(row.branch)
    if config is not None and not config.enabled:
        return f"config/{row.spec.parent} is not enabled"
    return next((_failed(state, stage, names) for stage, names in _failing(state, row)), "")


def misfit(state: State, row: Branch) -> str:
    """Why the changes of a branch do not fit the present settings of its parent; empty when they do."""
    parent = row.spec.parent
    try:
        branch_settings.settings_of(parent, state.settings[f"config/{parent}"].value, row.spec.changes)
    except ValueError as error:
        return f"its changes do not fit config/{parent} as it is now: {error}"
    return ""


def _broken(state: State, row: Branch) -> str:
    """Why a branch cannot learn; empty while it can, or while its parent has the same trouble."""
    for stage, names in _failing(state, row):
        if len(names) == IN_A_ROW and not _failures(state, row.spec.parent, stage, row.started_at_ms):
            return _failed(state, stage, names)
    return ""


def _failing(state: State, row: Branch) -> Iterator[tuple[str, list[str]]]:
    """The stages of a branch whose last items failed, with these."""
    config = state.config(row.branch)
    for stage in config.stages if config is not None else ():
        if stage != "evaluation" and (names := _failures(state, row.branch, stage, row.started_at_ms)):
            yield stage, names


def _failed(state: State, stage: str, names: list[str]) -> str:
    last = state.work[names[0]]
    which = f"{len(names)} {stage} items" if len(names) > 1 else f"{stage} item"
    return f"its last {which} failed; {last.work}: {last.reason}"[:256]


def _failures(state: State, key: str, stage: str, since_ms: int) -> list[str]:
    """The last items of a stage that failed for good since one brought something, newest first."""
    if stage == "selfplay":
        files = state.index.artifacts.get(("games", key), ())
        done = [state.artifacts[digest].created_at_ms for _, digest in islice(reversed(files), 1)]
    else:
        made = state.index.models.get(key, ())
        done = [state.models[digest].created_at_ms for _, digest in islice(reversed(made), 1)]
    since = max([since_ms, *done])
    newest = takewhile(lambda one: one[0] > since, reversed(state.index.failed.get((stage, key), ())))
    return [name for _, name in islice(newest, IN_A_ROW)]
