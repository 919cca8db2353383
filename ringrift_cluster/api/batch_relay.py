"""Gets the small files of a client's batch from other nodes, without storing them."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from executors.storage.batches import MAX_RESPONSE_BYTES, RELAY_TIMEOUT_S, decode_batch
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.forward import ForwardedRequest, forward_request, read_bounded_body
from ringrift_cluster.protocol.artifacts import ArtifactBatch
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.wire import encode_request
from statemachine.errors import UNDECODABLE


async def relay_batch(call: RequestContext, digests: Sequence[str], room_bytes: int) -> dict[str, bytes]:
    """Return the verified contents of as many of the files as fit."""

    async def request_through_tunnel(node: str, node_digests: Sequence[str]) -> dict[str, bytes]:
        request = ForwardedRequest("POST", "/artifacts/batch", body=encode_request(ArtifactBatch(tuple(node_digests))))
        try:
            async with asyncio.timeout(RELAY_TIMEOUT_S):
                response = await forward_request(call, node, request, retry_s=0.0)
            return decode_batch(await read_bounded_body(response, MAX_RESPONSE_BYTES, RELAY_TIMEOUT_S))
        except (Problem, TimeoutError, *UNDECODABLE):
            return {}  # The client then requests each file, and that response explains the failure.

    storage = call.services.files.storage()
    return await storage.relay_batch_for_client(digests, room_bytes, request_through_tunnel) if storage else {}
