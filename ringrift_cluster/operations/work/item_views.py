"""Lists work items and summarizes the queue."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from ringrift_cluster.diagnostics.unreachable_jobs import list_unreachable_jobs
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.operations.evaluation.players import build_model_display_names
from ringrift_cluster.operations.lookups import paginate, split_commas, validate_status_filter
from ringrift_cluster.operations.work.job_views import format_item_command
from ringrift_cluster.operations.work.work_names import find_work_name, name_item
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.work import (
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
from statemachine.errors import Code
from statemachine.models import lineage
from statemachine.replica import ReplicaStatus
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus, get_last_job_id
from statemachine.state import State
from statemachine.work import gang_members
from statemachine.work.lost_results import has_lost_result
from statemachine.work.project_versions import name_code_version
from statemachine.work.queue import list_unfinished_lines


def list_pending_work_items(state: State, query: PendingPage) -> PendingItems:
    """List pending work items, highest priority first."""
    total = state.index.work_by_status[WorkStatus.PENDING]
    items = queries.pending_work_items(state, query.work_type, query.limit)
    return PendingItems([fill_in_spec_defaults(item) for item in items], total)


def find_items_with_active_jobs(state: State) -> Iterator[Work]:
    """Return the work items that have an active job."""
    names = dict.fromkeys(state.jobs[job].work for job_ids in state.index.live_jobs.values() for job in job_ids)
    owners = (state.work[name] for name in names)
    items = (item for owner in owners for item in (list_unfinished_lines(state, owner) if owner.shares else [owner]))
    return (item for item in items if item.status in LIVE_WORK)


def build_queue_status(state: State, replica: ReplicaStatus) -> QueueStatus:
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


def require_work_item(state: State, work_id: str) -> Work:
    item = state.work.get(work_id)
    if item is None:
        raise Problem(Code.NOT_FOUND, f"no work item {work_id!r} is known; its retention period may have expired")
    return item


def list_work_items(state: State, query: WorkFilter) -> WorkItems:
    """List work items, newest first."""
    requested_statuses = split_commas(query.status)
    for status in requested_statuses:
        validate_status_filter(status, WorkStatus)
    statuses = frozenset(requested_statuses) or frozenset(WorkStatus)

    def matches_query(item: Work) -> bool:
        spec = item.spec
        is_selected = query.work_type in ("", spec.work_type) and query.config in ("", spec.config)
        return (
            is_selected
            and item.status in statuses
            and not item.shares
            and (not query.lost or has_lost_result(state, item))
        )

    items = state.work
    if statuses <= LIVE_WORK and not query.after:
        items = {item.work: item for item in sorted(find_items_with_active_jobs(state), key=lambda item: item.seq)}
    page, cursor = paginate(items, query, matches_query)
    return WorkItems([fill_in_spec_defaults(item) for item in page], cursor)


def get_work_names(state: State, query: WorkNamesQuery) -> WorkNames:
    """Convert the IDs of work items, jobs and matches to readable names such as `Gating g2, batch 1`."""
    return WorkNames({key: name for key in split_commas(query.ids) if (name := find_work_name(state, key))})


#: Maximum number of jobs included in the response for one work item.
MAX_LISTED_JOBS = 20


def get_work_item(state: State, work_id: str, query: View) -> WorkView:
    """Get a work item and an explanation of its status."""
    item = require_work_item(state, work_id)
    numbers = range(item.grants, max(item.grants - MAX_LISTED_JOBS, 0), -1)
    # Clients take the first job for the item's log and outputs, so a reinstated job precedes its replacement.
    # The log of a shared job is that of its last line, which is the only one that starts an attempt there.
    shared_jobs = [item.job] if item.line and item.attempts else []
    job_ids = dict.fromkeys((*shared_jobs, get_last_job_id(item), *(f"{work_id}.{number}" for number in numbers)))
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
    unreachable = list_unreachable_jobs(state, [*jobs, *members])
    command = format_item_command(state, item) if item.command or item.line else ""
    code = name_code_version(state, item.spec.version)
    return WorkView(
        fill_in_spec_defaults(item),
        why,
        job,
        jobs,
        derivation,
        names,
        members,
        currency,
        name,
        unreachable,
        command,
        code,
        has_lost_result(state, item),
    )
