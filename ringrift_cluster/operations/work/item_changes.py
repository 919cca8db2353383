"""Claims, cancels, retries and dismisses work items."""

from __future__ import annotations

import msgspec

from ringrift_cluster.operations.planning import Planner, Proposal, Sender
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.work import Cancel, Claim, Claimed, Dismiss, Grant, Retry
from statemachine.commands.work import CancelWork, ClaimWork, DismissFailures, RetryWork
from statemachine.errors import Code


@Planner
def claim_work_items(request: Claim, sender: Sender) -> Proposal[Claimed]:
    claim_id = sender.choose_resource_id(request.claim_id, "claim")

    def build_reply(outcome: Outcome) -> Claimed:
        items = [msgspec.convert({**grant, "work_id": grant["work"]}, Grant) for grant in outcome.result]
        first = items[0] if items else None
        return Claimed("claimed" if items else "no_work_available", claim_id, first, items, outcome.index)

    command = ClaimWork(
        claim=claim_id,
        peer=request.node_id,
        work_types=request.work_types or request.capabilities,
        configs=request.configs,
        limit=request.max_items,
    )
    return Proposal(command, build_reply)


@Planner
def cancel_work_item(request: Cancel) -> CancelWork:
    return CancelWork(work=request.work_id, reason=request.reason)


@Planner
def retry_work_item(request: Retry) -> RetryWork:
    return RetryWork(work=request.work_id, reason=request.reason, current_code=request.current_code)


@Planner
def dismiss_failed_work(request: Dismiss) -> DismissFailures:
    has_filter = request.config is not None or request.work_type is not None
    if (request.work_id is not None) + has_filter + request.all != 1:
        raise Problem(Code.INVALID, "set exactly one of `work_id`, `all`, and the filters `config` and `work_type`")
    return DismissFailures(request.work_id or "", request.config, request.work_type or "", request.reason)
