"""Route that runs diagnostic checks on a node."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator

import msgspec
from starlette.responses import Response

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN
from ringrift_cluster.api.forward import ForwardedResponse, is_other_node, post_to_node
from ringrift_cluster.api.openapi import declare_error_codes
from ringrift_cluster.api.router import Router
from ringrift_cluster.protocol.doctor import DoctorReport, DoctorRequest
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.relay.asgi_request import RELAYED_CALLER
from ringrift_cluster.relay.protocol import KEEPALIVE_INTERVAL_S
from statemachine.errors import Code

router = Router("admin")


@router.post("/admin/doctor", dependencies=[ADMIN], responses=declare_error_codes("unreachable", Code.NOT_FOUND))
async def run_node_diagnostics(call: RequestContext, body: DoctorRequest) -> DoctorReport | Response:
    """Check a node's Python interpreter, job startup, GPUs, disk, clock and connections to the voters.

    The response status is 200 even if a check fails; see the `healthy` field. Testing torch can take minutes, during
    which the node sends blank lines before the JSON document. An SSH host is checked by its gateway node.
    """
    services = call.services
    node_id = body.node_id or services.replica.status().node_id
    # Use the last known state, so that the checks also work without a quorum, when they are needed most.
    state = services.replica.live_state()
    host = state.host(node_id) if state is not None else None
    examiner = host.gateway if host is not None else node_id
    if is_other_node(call, examiner):
        if RELAYED_CALLER in call.scope:
            raise Problem(Code.NOT_FOUND, f"this node is not the gateway of {node_id!r}; try again in a moment")
        return await post_to_node(call, examiner, "/admin/doctor", body)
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
