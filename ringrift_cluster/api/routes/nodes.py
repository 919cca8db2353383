"""Routes for node and GPU status, heartbeats, and draining individual GPUs."""

from __future__ import annotations

from fastapi import Response

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import NODE, READ
from ringrift_cluster.api.errors import rejection_to_problem
from ringrift_cluster.api.forward import ForwardedRequest, forward_request, is_other_node, to_streaming_response
from ringrift_cluster.api.openapi import declare_error_codes
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import admit
from ringrift_cluster.diagnostics.idle_nodes import explain_node
from ringrift_cluster.diagnostics.machine_time import get_fleet_time
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.operations.lookups import paginate, validate_status_filter
from ringrift_cluster.protocol.base import View, build_struct_from_attributes
from ringrift_cluster.protocol.peers import (
    GpuList,
    GpuUse,
    GpuUses,
    GpuView,
    NodeIdFilter,
    PeerFilter,
    PeerList,
    PeerView,
    Taken,
)
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.relay.asgi_request import RELAYED_CALLER
from statemachine.artifacts import last_copies
from statemachine.cluster.reliability import is_node_reliable
from statemachine.commands.peers import RecordHeartbeats
from statemachine.errors import Code, Rejected
from statemachine.queries import count_reliable_nodes
from statemachine.schema.peers import PeerStatus
from statemachine.state import State
from statemachine.types import Beat

gpus_router = Router("gpus")


@gpus_router.get("/gpus", dependencies=[READ])
def list_gpus(state: State, query: NodeIdFilter) -> GpuList:
    """List all GPUs.

    The values are those last reported by each node, with utilization and temperature rounded to coarse steps. Exact
    values are available from each node's `/metrics`.
    """
    gpus: list[GpuView] = []
    available_count = 0
    for peer in state.peers.values():
        if query.node_id not in ("", peer.peer):
            continue
        drains = {drain.gpu: drain for drain in peer.gpu_drains}
        jobs = [state.jobs[name] for name in state.index.live_jobs_of(peer.peer)]
        schedulable = is_node_reliable(peer) and not peer.draining and not peer.facts.not_ready
        for gpu in peer.facts.gpus:
            job_ids = [job.job for job in jobs if gpu.uuid in job.gpus]
            drain = drains.get(gpu.uuid)
            reason = (drain.reason or "by an operator") if drain else ""
            drain_remaining_ms = max(drain.until_ms - state.now_ms, 1) if drain and drain.until_ms else 0
            gpus.append(GpuView(peer.peer, peer.status, gpu, job_ids, reason, drain_remaining_ms))
            available_count += schedulable and not gpu.fault and drain is None
    return GpuList(gpus, len(gpus), available_count)


router = Router("nodes")


@router.get("/peers", dependencies=[READ])
def list_nodes(state: State, query: PeerFilter) -> PeerList:
    """List all known nodes."""
    validate_status_filter(query.status, PeerStatus)
    peers, after = paginate(state.peers, query, lambda peer: query.status in ("", peer.status))
    alive = count_reliable_nodes(state)
    fleet_time = get_fleet_time(state)
    machine_time = {peer.peer: shares for peer in peers if (shares := fleet_time.compute_shares([peer]))}
    return PeerList(sorted(peers, key=lambda peer: peer.peer), alive, len(state.peers), after, machine_time)


@router.get("/peers/{peer_id:any}/gpus", dependencies=[READ], responses=declare_error_codes("unreachable"))
async def get_gpu_memory_usage(call: RequestContext, peer_id: str) -> GpuUses | Response:
    """Get the GPU memory usage of each job on a node.

    The values come from the node's latest GPU scan, which is at most one minute old. GPUs that do not report memory
    usage, such as those in Macs, are omitted.
    """
    if is_other_node(call, peer_id) and RELAYED_CALLER not in call.scope:
        if await read_state(call, lambda state: state.host(peer_id)) is not None:
            return GpuUses([])  # An SSH host has no agent to query.
        return to_streaming_response(
            await forward_request(call, peer_id, ForwardedRequest("GET", f"/peers/{peer_id}/gpus"))
        )
    uses = [
        build_struct_from_attributes(
            GpuUse, telemetry, telemetry.gpu, telemetry.reading, gpu=telemetry.gpu.uuid, jobs=dict(telemetry.jobs)
        )
        for telemetry in call.services.gpus()
        if telemetry.reading is not None
    ]
    return GpuUses(uses)


@router.get("/peers/{peer_id:any}", dependencies=[READ])
def get_node(state: State, peer_id: str, query: View) -> PeerView:
    """Get a node, its jobs, the reason it receives no more work, and the artifacts stored only on it."""
    peer = state.peers.get(peer_id)
    if peer is None:
        raise Problem(
            Code.NOT_FOUND, f"no peer {peer_id!r} is known; dead nodes are removed after the retention period"
        )
    jobs = [state.jobs[name] for name in state.index.live_jobs_of(peer_id)]
    copies = last_copies.summarize_last_copies(state, peer_id, last_copies.last_copies_on_node(state, peer_id))
    machine_time = get_fleet_time(state).compute_shares([peer])
    return PeerView(peer, jobs, explain_node(SchedulingExplainer(state), peer), copies, machine_time)


@router.post("/heartbeat", dependencies=[NODE], responses=declare_error_codes(Code.STALE_INCARNATION))
async def record_heartbeat(call: RequestContext, body: Beat) -> Taken:
    """Record a node's heartbeat.

    The body is JSON, or msgpack with `Content-Type: application/msgpack`. The response is sent after the heartbeat has
    been applied.

    The error `not_found` means that the node must join again. `stale_incarnation` means that a newer process has
    replaced the sender.
    """
    # The heartbeat reaches the log in a batch, so it is not checked against the feature level here.
    (decision,) = await admit(call, [RecordHeartbeats((body,))], is_encoded=True)
    if isinstance(decision, Rejected):
        raise rejection_to_problem(decision)
    call.index = await call.services.heartbeats.record(body)
    return Taken(body.peer, call.index)
