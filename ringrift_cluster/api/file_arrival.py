"""Lets a request wait briefly for a file that this node must fetch first."""

from __future__ import annotations

import asyncio

from ringrift_cluster.api.context import NodeFileServices

#: How long, and at what interval, a request checks for the arrival of a file.
FETCH_WAIT_S, FETCH_POLL_S = 2.0, 0.01


async def fetch_file_and_wait(files: NodeFileServices, digest: str) -> bool:
    """Fetch a file into this node's store, and return whether it has arrived within `FETCH_WAIT_S`."""
    if storage := files.storage():
        storage.start_fetch_for_client(digest)
        for _ in range(round(FETCH_WAIT_S / FETCH_POLL_S)):
            await asyncio.sleep(FETCH_POLL_S)
            if await asyncio.to_thread(files.blobs.path, digest):
                return True
    return False
