"""Operator routes: shutdown, leadership transfer, draining, pausing, and finding jobs of unresponsive workers."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.context import ShutdownRequest
from ringrift_cluster.api.dependencies import ADMIN, READ
from ringrift_cluster.api.forward import ForwardedResponse, is_other_node, post_to_node
from ringrift_cluster.api.openapi import declare_error_codes
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.routes import status as probes
from ringrift_cluster.api.writes import commit_command, record_audit_event
from ringrift_cluster.controllers.upgrade import UPGRADE_CONTROLLER, explain_delay, list_delaying_nodes
from ringrift_cluster.protocol.admin import (
    AdminHealth,
    RestartOrder,
    SavedRequest,
    Shutdown,
    ShuttingDown,
    StaleJob,
    StaleJobs,
)
from ringrift_cluster.protocol.base import Outcome, View
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.status import NotReady
from ringrift_cluster.protocol.voters import FeatureLevel, Raise, Transfer, Transferred
from statemachine.cluster.control import nodes_below_feature_level
from statemachine.cluster.reliability import is_node_reliable
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.errors import Code
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.indexes.deadlines import lease_end_ms
from statemachine.schema.jobs import Actual, Job
from statemachine.state import State

router = Router("admin")


@router.get("/admin/health", dependencies=[READ])
async def get_component_health(call: RequestContext) -> AdminHealth:
    """Get the health of each component of this node."""
    services = call.services
    replica_status = services.replica.status()
    return AdminHealth(
        health=probes.check_liveness(services),
        readiness=probes.check_readiness(replica_status, services.process.closing()),
        replica=replica_status,
        agent=services.agent(),
        loops=dict(services.process.loops()),
        open_streams=services.load.streams,
    )


@router.post("/admin/shutdown", status_code=202, dependencies=[ADMIN], responses=declare_error_codes("unreachable"))
async def shut_down_node(call: RequestContext, body: Shutdown) -> ForwardedResponse | ShuttingDown:
    """Stop a node.

    If the node is the leader, it transfers leadership first. Unless `stop_jobs` is set, its jobs keep running, and the
    node reattaches to them when it starts again.
    """
    if is_other_node(call, body.node_id):
        return await post_to_node(call, body.node_id, "/admin/shutdown", body)
    status = call.services.replica.status()
    node = status.node_id
    action = "is transferring leadership and shutting down" if status.role == "leader" else "is shutting down"
    await record_audit_event(call, "shutdown", node)
    call.services.process.shutdown(ShutdownRequest(body.reason or "requested over HTTP", body.stop_jobs))
    state = call.services.replica.live_state()
    is_ephemeral = state is not None and node in state.peers and state.peers[node].ephemeral
    jobs = (
        "its jobs will be stopped with their grace period"
        if body.stop_jobs or is_ephemeral
        else "its jobs keep running and will be reattached when the node starts again"
    )
    return ShuttingDown(node, f"this node {action}; {jobs}")


@router.post("/admin/restart", status_code=202, dependencies=[ADMIN], responses=declare_error_codes("unreachable"))
async def restart_node(call: RequestContext, body: RestartOrder) -> ForwardedResponse | ShuttingDown:
    """Restart a node's process.

    The node shuts down gracefully and replaces itself with a new process, which runs the currently installed release.
    """
    if is_other_node(call, body.node_id):
        return await post_to_node(call, body.node_id, "/admin/restart", body)
    node = call.services.replica.status().node_id
    await record_audit_event(call, "restart", node)
    call.services.process.shutdown(ShutdownRequest(body.reason or "requested over HTTP", stop_jobs=False, restart=True))
    return ShuttingDown(node, "this node is restarting; its jobs keep running and will be reattached")


@router.post("/admin/election/start", dependencies=[ADMIN])
async def transfer_leadership(call: RequestContext, body: Transfer) -> Transferred:
    """Transfer leadership to another voter.

    The leader stops proposing commands, waits for the target voter to catch up, and then lets that voter take over.
    """
    voters = call.services.replica.status().voters
    if body.target is not None and body.target not in voters:
        raise Problem(Code.NOT_FOUND, f"{body.target} is not a voter; the voters are {', '.join(voters)}")
    await record_audit_event(call, "leadership", body.target or "")
    return Transferred(await call.services.replica.transfer_leadership(body.target))


@router.get("/admin/feature-level", dependencies=[READ])
def get_feature_level(state: State, query: View) -> FeatureLevel:
    """Get the cluster's feature level and the nodes that do not support the next level."""
    level = state.cluster.feature_level
    outdated_nodes = [
        NotReady(peer.peer, peer.status, peer.facts.release, peer.facts.feature_level)
        for peer in nodes_below_feature_level(state, level + 1)
    ]
    is_held = not state.controller(UPGRADE_CONTROLLER).enabled
    delaying_nodes = list_delaying_nodes(state) if level < SUPPORTED_FEATURE_LEVEL else []
    delays = {node.peer: explain_delay(state, node) for node in delaying_nodes}
    return FeatureLevel(level, SUPPORTED_FEATURE_LEVEL, outdated_nodes, is_held, delays)


@router.post("/admin/feature-level", dependencies=[ADMIN])
async def raise_feature_level(call: RequestContext, body: Raise) -> Outcome:
    """Raise the feature level at once, even if it is held.

    This node, all voters and all live nodes must support the new level. The level cannot be lowered, so a request for
    a level that the cluster has already reached succeeds and changes nothing. `result` is the cluster's level.
    """
    current_level = await read_state(call, lambda state: state.cluster.feature_level)
    if body.level < current_level:
        await record_audit_event(call, "confirm feature level", str(body.level))
        return Outcome(current_level, call.services.replica.status().applied)
    if body.level > SUPPORTED_FEATURE_LEVEL:
        message = (
            f"this node's release supports feature levels up to {SUPPORTED_FEATURE_LEVEL}; "
            f"first install a release that supports level {body.level}"
        )
        raise Problem(Code.INVALID, message)
    return await commit_command(call, RaiseFeatureLevel(level=body.level))


MAX_STALE_JOBS = 1_000


class StaleJobQuery(View, frozen=True, kw_only=True):
    silent_s: Annotated[
        float,
        Meta(ge=0, le=10**7, description="Only list external workers that have not reported for this many seconds."),
    ] = 30.0


STALE_JOBS_MESSAGE = (
    "nothing was reset: the work item of an unresponsive worker is requeued automatically when its lease expires; "
    "if you know that the worker is dead, send the request in the job's `reset` field to requeue the item now"
)
NO_STALE_JOBS_MESSAGE = (
    "all workers that hold work items are responsive; POST /admin/jobs/reset-stale?silent_s=0 lists every item "
    "held by an external worker, with the request that releases it"
)


def _build_job_reset_request(job: Job) -> SavedRequest:
    """Build the request that takes a job away from a dead worker without counting against `max_attempts`."""
    job_fields: dict[str, str | int] = {"job": job.job, "fence": job.fence}
    if job.actual is Actual.RUNNING:
        return SavedRequest("POST", "/work/fail", {**job_fields, "error_class": "lost", "error": "its worker is dead"})
    return SavedRequest("POST", "/work/release", {**job_fields, "reason": "its worker is dead"})


def find_stale_jobs(state: State, silent_ms: float) -> list[StaleJob]:
    """Return the jobs of unresponsive workers, longest unresponsive first."""
    stale = []
    for peer, job_ids in state.index.live_jobs.items():
        peer_record = state.peers.get(peer)
        is_reliable = peer_record is not None and is_node_reliable(peer_record)
        for job_id in job_ids:
            job = state.jobs[job_id]
            if job.replaced:
                continue  # The job holds no work item that a reset could release.
            lease_remaining_ms = lease_end_ms(job, state.peers) - state.now_ms
            unresponsive_ms = job.lease_ms - lease_remaining_ms
            status = peer_record.status if peer_record else "unknown"
            is_unresponsive = unresponsive_ms >= silent_ms if job.claim else not is_reliable
            if lease_remaining_ms <= 0 or is_unresponsive:
                stale.append(
                    StaleJob(
                        job_id,
                        job.work,
                        peer,
                        status,
                        lease_remaining_ms,
                        unresponsive_ms,
                        _build_job_reset_request(job),
                    )
                )
    return sorted(stale, key=lambda job: (-job.silent_ms, job.job))


@router.post("/admin/jobs/reset-stale", dependencies=[READ])
def list_stale_jobs(state: State, query: StaleJobQuery) -> StaleJobs:
    """List the jobs of unresponsive workers.

    This request changes nothing, because the work items are requeued automatically when their leases expire. Each job
    is listed with a request that releases it immediately.
    """
    jobs = find_stale_jobs(state, 1000 * query.silent_s)
    detail = STALE_JOBS_MESSAGE if jobs else NO_STALE_JOBS_MESSAGE
    if len(jobs) > MAX_STALE_JOBS:
        detail = f"{len(jobs)} jobs are stale, and the {MAX_STALE_JOBS} longest unresponsive are listed; {detail}"
    return StaleJobs(jobs[:MAX_STALE_JOBS], detail)
