"""Nodes and their GPUs: status, heartbeats, and taking a GPU out of placement."""

from __future__ import annotations

from fastapi import APIRouter, Response

from ringrift_cluster.api.dependencies import ADMIN, NODE, READ, Body, CurrentCall, CurrentState, Query
from ringrift_cluster.api.forward import ForwardedRequest, as_response, forward_request, is_other_node
from ringrift_cluster.api.openapi import refuses
from ringrift_cluster.api.reads import check_status, page_of, read_state
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import commit_once
from ringrift_cluster.diagnostics.why import Reasons
from ringrift_cluster.protocol.base import Outcome, View, answer_from
from ringrift_cluster.protocol.peers import (
    DrainedGpu,
    GpuList,
    GpuUse,
    GpuUses,
    GpuView,
    OfNode,
    PeerFilter,
    PeerList,
    PeerView,
    Taken,
    UndrainedGpu,
)
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.relay.asgi_request import RELAYED_CALLER
from statemachine.artifacts import last_copies
from statemachine.commands.peers import DrainGpu, RecordHeartbeats
from statemachine.errors import Code
from statemachine.schema.peers import PeerStatus
from statemachine.types import Beat

gpus_router = APIRouter(tags=["gpus"], route_class=ApiRoute)


@gpus_router.get("/gpus", dependencies=[READ])
def list_gpus(state: CurrentState, query: Query[OfNode]) -> GpuList:
    """All GPUs.

    As their nodes told them last; load and heat in coarse steps. Each node's `/metrics` has them in full.
    """
    found: list[GpuView] = []
    offered = 0
    for peer in state.peers.values():
        if query.node_id not in ("", peer.peer):
            continue
        drains = {drain.gpu: drain for drain in peer.gpu_drains}
        jobs = [state.jobs[name] for name in state.index.live_jobs_of(peer.peer)]
        takes_work = peer.status == "alive" and not peer.draining and not peer.facts.not_ready
        for gpu in peer.facts.gpus:
            on_it = [job.job for job in jobs if gpu.uuid in job.gpus]
            drain = drains.get(gpu.uuid)
            reason = (drain.reason or "by an operator") if drain else ""
            left_ms = max(drain.until_ms - state.now_ms, 1) if drain and drain.until_ms else 0
            found.append(GpuView(peer.peer, peer.status, gpu, on_it, reason, left_ms))
            offered += takes_work and not gpu.fault and drain is None
    return GpuList(found, len(found), offered)


@gpus_router.post("/admin/gpus/drain", dependencies=[ADMIN])
async def drain(call: CurrentCall, body: Body[DrainedGpu]) -> Outcome:
    """Take one GPU out of placement.

    It gets no new job; what runs on it goes on, and the node's other GPUs are not touched.
    """
    for_ms = round(body.for_seconds * 1000)
    command = DrainGpu(peer=body.node_id, gpu=body.gpu, drain=True, reason=body.reason, for_ms=for_ms)
    return await commit_once(call, command, body.request_id)


@gpus_router.post("/admin/gpus/undrain", dependencies=[ADMIN])
async def undrain(call: CurrentCall, body: Body[UndrainedGpu]) -> Outcome:
    """Put one GPU back into placement.

    Also one that its node doubted. A fault that the node still sees keeps it out all the same.
    """
    return await commit_once(call, DrainGpu(peer=body.node_id, gpu=body.gpu, drain=False), body.request_id)


router = APIRouter(tags=["peers"], route_class=ApiRoute)


@router.get("/peers", dependencies=[READ])
def listing(state: CurrentState, query: Query[PeerFilter]) -> PeerList:
    """All known nodes."""
    check_status(query.status, PeerStatus)
    rows, after = page_of(state.peers, query, lambda row: query.status in ("", row.status))
    alive = state.index.peers_by_status[PeerStatus.ALIVE]
    return PeerList(sorted(rows, key=lambda row: row.peer), alive, len(state.peers), after)


@router.get("/peers/{peer_id:any}/gpus", dependencies=[READ], responses=refuses("unreachable"))
async def gpu_use(call: CurrentCall, peer_id: str) -> GpuUses | Response:
    """What jobs take of the memory of a node's GPUs.

    As of its last look, at most a minute ago. GPUs that do not tell it, such as those of Macs, are left out.
    """
    if is_other_node(call, peer_id) and RELAYED_CALLER not in call.scope:
        if await read_state(call, lambda state: state.host(peer_id)) is not None:
            return GpuUses([])  # it has no agent of its own that could be asked
        return as_response(await forward_request(call, peer_id, ForwardedRequest("GET", f"/peers/{peer_id}/gpus")))
    uses = [
        answer_from(GpuUse, one, one.gpu, one.reading, gpu=one.gpu.uuid, jobs=dict(one.jobs))
        for one in call.services.gpus()
        if one.reading is not None
    ]
    return GpuUses(uses)


@router.get("/peers/{peer_id:any}", dependencies=[READ])
def show(state: CurrentState, peer_id: str, query: Query[View]) -> PeerView:
    """One node, its jobs, why it gets no more work, and the files that would be lost with it."""
    row = state.peers.get(peer_id)
    if row is None:
        raise Problem(Code.NOT_FOUND, f"no peer {peer_id!r} is known; a dead one is forgotten after its retention")
    jobs = [state.jobs[name] for name in state.index.live_jobs_of(peer_id)]
    copies = last_copies.summarize(state, peer_id, last_copies.on_node(state, peer_id))
    return PeerView(row, jobs, Reasons(state).of_node(row), copies)


@router.post("/heartbeat", dependencies=[NODE], responses=refuses(Code.STALE_INCARNATION))
async def heartbeat(call: CurrentCall, body: Body[Beat]) -> Taken:
    """A node's sign of life.

    JSON, or msgpack with `Content-Type: application/msgpack`. Answered once it was applied.

    `not_found` asks the node to join again; `stale_incarnation` tells it that a newer process has replaced it.
    """
    if (authorizer := call.services.authorizer) is not None:
        authorizer.authorize_command(call.caller, RecordHeartbeats((body,)))
    call.index = await call.services.heartbeats.record(body)
    return Taken(body.peer, call.index)
