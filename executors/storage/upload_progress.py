"""Measures how far the upload of a file has come, on its receiver or from a third node that waits for the file."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

import httpx

from executors.storage.store import BlobStore
from executors.storage.upload import ACTIVE_UPLOAD_S, measure_incoming_uploads
from executors.types import FETCHED_BYTES_HEADER, TARGET_HEADER

#: A client waits for the response, so a receiver that is down must not delay it for long.
PROGRESS_TIMEOUT_S = 3.0


def count_incoming_bytes(blobs: BlobStore, digest: str) -> int:
    """Return the position of the furthest active upload of a file to this store, or 0. Blocks."""
    return max(measure_incoming_uploads(blobs, digest, ACTIVE_UPLOAD_S).values(), default=0)


async def query_incoming_bytes(http: httpx.AsyncClient, addresses: Mapping[str, str], digest: str) -> int:
    """Return the position of the furthest transfer of a file to one of the nodes, or 0. The keys are node IDs."""

    async def query_node(node: str) -> int:
        url = f"{addresses[node].rstrip('/')}/artifacts/{digest}"
        try:
            response = await http.head(url, headers={TARGET_HEADER: node}, timeout=PROGRESS_TIMEOUT_S)
            return int(response.headers.get(FETCHED_BYTES_HEADER, "0"))
        except httpx.HTTPError, httpx.InvalidURL, ValueError:
            return 0

    return max(await asyncio.gather(*map(query_node, addresses)), default=0)
