"""Routes that add, claim, cancel, retry and list work items."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Annotated

import msgspec

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import NODE, READ, SUBMIT
from ringrift_cluster.api.errors import rejection_to_problem
from ringrift_cluster.api.openapi import declare_error_codes
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.routing import CustomBodyDecoder
from ringrift_cluster.api.writes import REQUEST_ID, choose_resource_id, commit_command, propose
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.operations.evaluation.players import build_model_display_names
from ringrift_cluster.operations.lookups import paginate, split_commas, validate_status_filter
from ringrift_cluster.operations.work.new_items import (
    build_submission_reply,
    build_submitted_items,
    decode_legacy_selfplay_request,
    decode_submitted_work_items,
    sort_by_dependencies,
)
from ringrift_cluster.operations.work.work_names import find_work_name, name_item
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.work import (
    Added,
    AddedItems,
    Claim,
    Claimed,
    Grant,
    NewItems,
    NewWork,
    PendingItems,
    PendingPage,
    QueueStatus,
    WorkFilter,
    WorkItems,
    WorkNames,
    WorkNamesQuery,
    WorkView,
    fill_in_spec_defaults,
)
from statemachine import queries
from statemachine.commands.work import ClaimWork
from statemachine.errors import Code, Rejected, Result
from statemachine.models import lineage
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus, get_last_job_id
from statemachine.state import State
from statemachine.work import gang_members

router = Router("work")


@router.post("/work/add", dependencies=[SUBMIT])
async def add_work_items(
    call: RequestContext,
    body: Annotated[NewWork | list[NewWork] | NewItems, CustomBodyDecoder(decode_submitted_work_items)],
) -> Added | AddedItems:
    """Queue one or more work items.

    The body is a single item, a list of up to 1000 items, or an object with an `items` list. A size in `needs` is a
    number of bytes or a string such as `8GiB`.

    For a single item, the response is its result, or a problem document if the item is rejected. For a list, the
    response has one result per item.

    An item must provide every template parameter that has no default. An item without a template uses its config's
    template for that work type, unless external workers claim it. Generated item IDs are derived from the `Request-Id`
    header if it is present, so a retried request adds no duplicates.
    """
    services = call.services
    items = [body] if isinstance(body, NewWork) else body
    assert isinstance(items, list)  # `decode_submitted_work_items` unwraps the object form into a list.
    if not 0 < len(items) <= services.limits.items:
        raise Problem(Code.INVALID, f"a request must contain 1 to {services.limits.items} items, got {len(items)}")
    state, request_id = services.replica.live_state(), call.header(REQUEST_ID)
    commands = build_submitted_items(state, items, request_id, services.new_id, services.wall_ms())
    order, cycle = sort_by_dependencies(commands)
    results: list[Result] = [Rejected(Code.INVALID, f"the item is blocked by a dependency cycle: {cycle}")] * len(items)
    for n, result in zip(order, await propose(call, [commands[n] for n in order]), strict=True):
        results[n] = result
    reply = build_submission_reply(state, commands, results, call.index or 0)
    if not isinstance(body, NewWork):
        return reply
    if isinstance(results[0], Rejected):
        raise rejection_to_problem(results[0])
    return reply.results[0]


@router.post("/selfplay/start", dependencies=[SUBMIT])
@router.post("/dispatch_selfplay", dependencies=[SUBMIT])
async def start_selfplay(
    call: RequestContext, body: Annotated[NewWork, CustomBodyDecoder(decode_legacy_selfplay_request)]
) -> Added | AddedItems:
    """Queue a self-play work item.

    This route supports clients of the legacy orchestrator. It is equivalent to `POST /work/add`, except that the job
    parameters are top-level fields of the body.
    """
    return await add_work_items(call, body)


@router.post("/work/claim", dependencies=[NODE], responses=declare_error_codes(Code.INELIGIBLE, Code.PAUSED))
async def claim_work_items(call: RequestContext, body: Claim) -> Claimed:
    """Claim the highest-priority pending work items.

    This route is for external workers, which run the items themselves and renew their leases with `POST /work/renew`.
    """
    claim_id = choose_resource_id(call, body.claim_id, "claim")
    command = ClaimWork(
        claim=claim_id,
        peer=body.node_id,
        work_types=body.work_types or body.capabilities,
        configs=body.configs,
        limit=body.max_items,
    )
    outcome = await commit_command(call, command)
    items = [msgspec.convert({**grant, "work_id": grant["work"]}, Grant) for grant in outcome.result]
    first = items[0] if items else None
    return Claimed("claimed" if items else "no_work_available", claim_id, first, items, outcome.index)


@router.get("/work/pending", dependencies=[READ])
def list_pending_work_items(state: State, query: PendingPage) -> PendingItems:
    """List pending work items, highest priority first."""
    total = state.index.work_by_status[WorkStatus.PENDING]
    items = queries.pending_work_items(state, query.work_type, query.limit)
    return PendingItems([fill_in_spec_defaults(item) for item in items], total)


def find_items_with_active_jobs(state: State) -> Iterator[Work]:
    """Return the work items that have an active job."""
    names = dict.fromkeys(state.jobs[job].work for job_ids in state.index.live_jobs.values() for job in job_ids)
    items = (state.work[name] for name in names)
    return (item for item in items if item.status in LIVE_WORK)


@router.get("/work/status", dependencies=[READ])
async def get_queue_status(call: RequestContext, query: View) -> QueueStatus:
    """Get a summary of the work queue.

    The counts come from incrementally updated counters. The response also lists up to 10 pending and 100 active work
    items.
    """
    replica = call.services.replica.status()

    def build_queue_status(state: State) -> QueueStatus:
        view = queries.cluster_overview(state)
        return QueueStatus(
            total_items=sum(view.work_by_status.values()),
            by_status=view.work_by_status,
            by_type=view.work_by_type,
            pending=queries.pending_work_items(state, limit=10),
            running=list(islice(find_items_with_active_jobs(state), 100)),
            paused=view.cluster.paused,
            is_leader=replica.role == "leader",
            leader_id=replica.leader_id,
        )

    return await read_state(call, build_queue_status, query)


@router.get("/work", dependencies=[READ])
def list_work_items(state: State, query: WorkFilter) -> WorkItems:
    """List work items, newest first."""
    requested_statuses = split_commas(query.status)
    for status in requested_statuses:
        validate_status_filter(status, WorkStatus)
    statuses = frozenset(requested_statuses) or frozenset(WorkStatus)

    def matches_query(item: Work) -> bool:
        spec = item.spec
        return item.status in statuses and query.work_type in ("", spec.work_type) and query.config in ("", spec.config)

    items = state.work
    if statuses <= LIVE_WORK and not query.after:
        items = {item.work: item for item in sorted(find_items_with_active_jobs(state), key=lambda item: item.seq)}
    page, cursor = paginate(items, query, matches_query)
    return WorkItems([fill_in_spec_defaults(item) for item in page], cursor)


@router.get("/work_names", dependencies=[READ])
def get_work_names(state: State, query: WorkNamesQuery) -> WorkNames:
    """Convert the IDs of work items, jobs and matches to readable names such as `Gating g2, batch 1`."""
    return WorkNames({key: name for key in split_commas(query.ids) if (name := find_work_name(state, key))})


#: Maximum number of jobs included in the response for one work item.
MAX_LISTED_JOBS = 20


@router.get("/work/{work_id:any}", dependencies=[READ])
def get_work_item(state: State, work_id: str, query: View) -> WorkView:
    """Get a work item and an explanation of its status."""
    item = state.work.get(work_id)
    if item is None:
        raise Problem(Code.NOT_FOUND, f"no work item {work_id!r} is known; its retention period may have expired")
    numbers = range(item.grants, max(item.grants - MAX_LISTED_JOBS, 0), -1)
    # Clients take the first job for the item's log and outputs, so a reinstated job precedes its replacement.
    job_ids = dict.fromkeys((get_last_job_id(item), *(f"{work_id}.{number}" for number in numbers)))
    jobs = [state.jobs[job_id] for job_id in job_ids if job_id in state.jobs][:MAX_LISTED_JOBS]
    latest_job = jobs[0] if jobs else None
    derivation = lineage.build_lineage_record(state, item, latest_job) if latest_job is not None else None
    digests = [work_input.digest for work_input in item.spec.inputs] + (
        [item.reproduces.model] if item.reproduces else []
    )
    names = build_model_display_names(state, digests, derivation)
    members = (
        gang_members.list_gang_members(state.jobs, latest_job) if latest_job is not None and latest_job.gang else []
    )
    why = SchedulingExplainer(state).explain_item(item)
    job = state.jobs.get(item.job)
    currency, name = state.billing.currency, name_item(state, item)
    return WorkView(fill_in_spec_defaults(item), why, job, jobs, derivation, names, members, currency, name)
