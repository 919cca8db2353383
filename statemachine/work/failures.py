"""Tracks which failed work items still need attention.

A failure is open until its stage succeeds, an operator dismisses it, or the item is retried. Clearing a failure changes
only its alert: the item stays failed, and the pipeline's backoff still counts it.
"""

from __future__ import annotations

from statemachine.commands.work import DismissFailures
from statemachine.errors import Code, Refused
from statemachine.feature_levels import CLEARED_FAILURES, FAILURE_SERIES
from statemachine.schema.work import Clearance, Work, WorkStatus
from statemachine.state import State
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.work.pinned_templates import get_source_template_name


def clear_failures_after_success(txn: Txn, completed: Work) -> None:
    """Clear the open failures of the work that a completed item shows to be working again."""
    spec = completed.spec
    open_failures = txn.state.index.open_failures.get((spec.work_type, spec.config))
    # A reproduction runs old code, so it says nothing about the stage.
    if open_failures is None or completed.reproduces or not txn.cluster.supports(CLEARED_FAILURES):
        return
    if completed.is_of_sweep:
        return  # Each line is another command, so its success says nothing about the failed ones.
    if completed.failed_on and completed.has_single_attempt and txn.cluster.supports(FAILURE_SERIES):
        return  # Its success blames another node, whose other failed items must be repeated too.
    template = get_source_template_name(txn.state, spec.template)
    is_stage = _is_template_of_stage(txn.state, completed, template)
    for failed_at_ms, name in open_failures:
        if is_stage:
            txn.work.change(name, cleared=Clearance.RECOVERED)
        elif failed_at_ms > completed.created_at_ms:
            # No controller replaces a user's item, so the success of another item of its batch must not hide it.
            break
        elif get_source_template_name(txn.state, txn.work.require(name).spec.template) == template:
            txn.work.change(name, cleared=Clearance.RECOVERED)


def _is_template_of_stage(state: State, item: Work, template: str) -> bool:
    config = state.config(item.spec.config)
    stage = config.stages.get(item.spec.work_type) if config is not None else None
    return stage is not None and stage.template == template


@handles(DismissFailures)
def dismiss_failures(txn: Txn, cmd: DismissFailures) -> int:
    """Dismiss the selected open failures, and return their number."""
    names = _select_one_failure(txn, cmd.work) if cmd.work else _select_open_failures(txn.state, cmd)
    for name in names:
        txn.work.change(name, cleared=Clearance.DISMISSED)
    if names:
        key = cmd.work or cmd.config or "all"
        txn.emit("FailuresDismissed", key, items=str(len(names)), config=cmd.config or "", reason=cmd.reason)
    return len(names)


def _select_one_failure(txn: Txn, name: str) -> list[str]:
    item = txn.work.require(name)
    if item.status is not WorkStatus.FAILED:
        raise Refused(
            Code.ILLEGAL_TRANSITION, f"work item {name!r} is {item.status}; only a failed item can be dismissed"
        )
    return [] if item.cleared or item.command else [name]


def _select_open_failures(state: State, cmd: DismissFailures) -> list[str]:
    if cmd.config and state.config(cmd.config) is None and all(key != cmd.config for _, key in state.index.failed):
        raise Refused(Code.NOT_FOUND, f"no config {cmd.config!r} is known; see `ringrift-node configs list`")
    names: list[str] = []
    # Sort for determinism: the order of the index's keys differs after a snapshot.
    for work_type, config in sorted(state.index.open_failures):
        if cmd.config in (None, config) and cmd.work_type in ("", work_type):
            names += [name for _, name in state.index.open_failures[work_type, config]]
    return names
