"""Routes for the status of nodes and GPUs, and for heartbeats."""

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
from ringrift_cluster.operations.nodes.node_views import get_node, list_gpus, list_nodes
from ringrift_cluster.protocol.base import build_struct_from_attributes
from ringrift_cluster.protocol.peers import (
    GpuUse,
    GpuUses,
    Taken,
)
from ringrift_cluster.relay.asgi_request import RELAYED_CALLER
from statemachine.commands.peers import RecordHeartbeats
from statemachine.errors import Code, Rejected
from statemachine.types import Beat

gpus_router = Router("gpus")
gpus_router.add_reads({"/gpus": list_gpus})


router = Router("nodes")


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


router.add_reads({"/peers": list_nodes, "/peers/{peer_id:any}": get_node})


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
