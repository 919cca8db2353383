"""Lets a request wait briefly for a file that this node must fetch first."""

from __future__ import annotations

import asyncio

from ringrift_cluster.api.context import NodeFileServices

#: How long a request waits for the arrival of a file, and the shortest interval between its checks.
FETCH_WAIT_S, FETCH_POLL_S = 2.0, 0.001


async def fetch_file_and_wait(files: NodeFileServices, digest: str) -> bool:
    """Fetch a file into this node's store, and return whether it has arrived within `FETCH_WAIT_S`."""
    if storage := files.storage():
        storage.start_fetch_for_client(digest)
        waited_s = 0.0
        while waited_s < FETCH_WAIT_S:
            # The file can also arrive as an upload, so the end of the fetch is not the only event.
            pause_s = max(waited_s / 10, FETCH_POLL_S)
            await asyncio.sleep(pause_s)
            waited_s += pause_s
            if await asyncio.to_thread(files.blobs.path, digest):
                return True
    return False
