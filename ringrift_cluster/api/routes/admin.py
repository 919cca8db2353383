"""Operator routes: health checks, shutdown, leadership transfer, the feature level and stale jobs."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator

import msgspec
from starlette.responses import Response

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.context import ShutdownRequest
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.forward import ForwardedResponse, is_other_node, post_to_node
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.routes.status import check_liveness
from ringrift_cluster.api.writes import commit_command, record_audit_event
from ringrift_cluster.operations.cluster.feature_levels import get_feature_level, plan_level_raise
from ringrift_cluster.operations.cluster.status import check_readiness
from ringrift_cluster.operations.nodes.stale_jobs import (
    list_stale_jobs,
)
from ringrift_cluster.protocol.admin import (
    AdminHealth,
    RestartOrder,
    Shutdown,
    ShuttingDown,
)
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.doctor import DoctorReport, DoctorRequest
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.voters import Raise, Transfer, Transferred
from ringrift_cluster.relay.asgi_request import RELAYED_CALLER
from ringrift_cluster.relay.protocol import KEEPALIVE_INTERVAL_S
from statemachine.errors import Code

router = Router("admin")
router.add_reads({"/admin/feature-level": get_feature_level})
router.post("/admin/jobs/reset-stale", dependencies=[READ])(list_stale_jobs)


@router.get("/admin/health", dependencies=[READ])
async def get_component_health(call: RequestContext) -> AdminHealth:
    """Get the health of each component of this node."""
    services = call.services
    replica_status = services.replica.status()
    return AdminHealth(
        health=check_liveness(services),
        readiness=check_readiness(replica_status, services.process.closing()),
        replica=replica_status,
        agent=services.agent(),
        loops=dict(services.process.loops()),
        open_streams=services.load.streams,
    )


@router.write
async def shut_down_node(call: RequestContext, body: Shutdown) -> ForwardedResponse | ShuttingDown:
    if is_other_node(call, body.node_id):
        return await post_to_node(call, body.node_id, body.route.path, body)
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


@router.write
async def restart_node(call: RequestContext, body: RestartOrder) -> ForwardedResponse | ShuttingDown:
    if is_other_node(call, body.node_id):
        return await post_to_node(call, body.node_id, body.route.path, body)
    node = call.services.replica.status().node_id
    await record_audit_event(call, "restart", node)
    call.services.process.shutdown(ShutdownRequest(body.reason or "requested over HTTP", stop_jobs=False, restart=True))
    return ShuttingDown(node, "this node is restarting; its jobs keep running and will be reattached")


@router.write
async def transfer_leadership(call: RequestContext, body: Transfer) -> Transferred:
    voters = call.services.replica.status().voters
    if body.target is not None and body.target not in voters:
        raise Problem(Code.NOT_FOUND, f"{body.target} is not a voter; the voters are {', '.join(voters)}")
    await record_audit_event(call, "leadership", body.target or "")
    return Transferred(await call.services.replica.transfer_leadership(body.target))


@router.write
async def raise_feature_level(call: RequestContext, body: Raise) -> Outcome:
    current_level = await read_state(call, lambda state: state.cluster.feature_level)
    if body.level < current_level:
        await record_audit_event(call, "confirm feature level", str(body.level))
        return Outcome(current_level, call.services.replica.status().applied)
    return await commit_command(call, plan_level_raise(body.level))


@router.write
async def run_node_diagnostics(call: RequestContext, body: DoctorRequest) -> DoctorReport | Response:
    services = call.services
    node_id = body.node_id or services.replica.status().node_id
    # Use the last known state, so that the checks also work without a quorum, when they are needed most.
    state = services.replica.live_state()
    host = state.host(node_id) if state is not None else None
    examiner = host.gateway if host is not None else node_id
    if is_other_node(call, examiner):
        if RELAYED_CALLER in call.scope:
            raise Problem(Code.NOT_FOUND, f"this node is not the gateway of {node_id!r}; try again in a moment")
        return await post_to_node(call, examiner, body.route.path, body)
    if services.doctor is None:
        raise Problem(Code.NOT_FOUND, "cannot run the checks: this node does not run an agent")
    examination = asyncio.ensure_future(services.doctor(node_id))

    async def stream_report_with_keepalives() -> AsyncGenerator[bytes]:
        # Whitespace is valid before a JSON document, and it prevents read timeouts in clients and proxies.
        while not (await asyncio.wait([examination], timeout=KEEPALIVE_INTERVAL_S))[0]:
            yield b"\n"
        yield msgspec.json.encode(examination.result())

    async def cancel_checks() -> None:
        examination.cancel()

    return ForwardedResponse(stream_report_with_keepalives(), cancel_checks, "application/json")
