"""Gets the small files of a client's batch from other nodes, without storing them."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial

from executors.storage.batches import MAX_RESPONSE_BYTES, RELAY_TIMEOUT_S, decode_batch
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.forward import ForwardedRequest, forward_request, read_bounded_body
from ringrift_cluster.protocol.artifacts import ArtifactBatch
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.wire import encode_request
from statemachine.errors import UNDECODABLE


async def relay_batch(call: RequestContext, digests: Sequence[str], room_bytes: int) -> dict[str, bytes]:
    """Return the verified contents of as many of the files as fit."""
    storage = call.services.files.storage()
    request_batch = partial(request_batch_through_tunnel, call)
    return await storage.relay_batch_for_client(digests, room_bytes, request_batch) if storage else {}


async def request_batch_through_tunnel(call: RequestContext, node: str, digests: Sequence[str]) -> dict[str, bytes]:
    """Return a node's small files. That node uploads the larger ones to a voter, because a client waits for them."""
    request = ForwardedRequest("POST", "/artifacts/batch", body=encode_request(ArtifactBatch(tuple(digests))))
    try:
        async with asyncio.timeout(RELAY_TIMEOUT_S):
            response = await forward_request(call, node, request, retry_s=0.0)
        return decode_batch(await read_bounded_body(response, MAX_RESPONSE_BYTES, RELAY_TIMEOUT_S))
    except (Problem, TimeoutError, *UNDECODABLE):
        return {}  # The client then requests each file, and that response explains the failure.
