"""Cancels, retries and dismisses work items."""

from __future__ import annotations

from ringrift_cluster.operations.planning import Planner
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.work import Cancel, Dismiss, Retry
from statemachine.commands.work import CancelWork, DismissFailures, RetryWork
from statemachine.errors import Code


@Planner
def cancel_work_item(request: Cancel) -> CancelWork:
    return CancelWork(work=request.work_id, reason=request.reason)


@Planner
def retry_work_item(request: Retry) -> RetryWork:
    return RetryWork(work=request.work_id, reason=request.reason)


@Planner
def dismiss_failed_work(request: Dismiss) -> DismissFailures:
    has_filter = request.config is not None or request.work_type is not None
    if (request.work_id is not None) + has_filter + request.all != 1:
        raise Problem(Code.INVALID, "set exactly one of `work_id`, `all`, and the filters `config` and `work_type`")
    return DismissFailures(request.work_id or "", request.config, request.work_type or "", request.reason)
