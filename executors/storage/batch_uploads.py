"""Uploads many small artifacts with one request, because a request costs far more than the bytes of a small file.

A batch is only a shortcut. The caller uploads every file that it did not deliver with `Uploader`, which also explains
failures.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncGenerator, Mapping, Sequence

import httpx
import msgspec

from executors.storage.active_uploads import ActiveUpload
from executors.storage.batches import (
    FALLBACK_S,
    accepts_batches,
    locate_offset_in_batch,
    read_batch,
    split_into_batches,
)
from executors.storage.fetch import ArtifactDownloader
from executors.types import TARGET_HEADER
from statemachine.artifacts.replication import PlannedCopy
from statemachine.errors import UNDECODABLE
from statemachine.queries import ResolvedInput

log = logging.getLogger(__name__)

#: The number of bytes that are sent between calls to the rate limiter.
PIECE_BYTES = 64 * 1024


class _StoredBatch(msgspec.Struct):
    stored: frozenset[str]


async def upload_small_files(transfers: ArtifactDownloader, copies: Sequence[PlannedCopy]) -> set[str]:
    """Upload small files that have the same target, and return the digests of those that it stored. Raises OSError."""
    target, address = copies[0].target, copies[0].address
    stored: set[str] = set()
    for sizes in split_into_batches([ResolvedInput("", copy.digest, copy.size_bytes, ()) for copy in copies]):
        if not accepts_batches(transfers, target):
            break
        try:
            with transfers.active_uploads.track_upload(next(iter(sizes)), target) as upload:
                stored |= await _upload_batch(transfers, address, sizes, upload)
        except (httpx.HTTPError, httpx.InvalidURL, *UNDECODABLE) as error:
            transfers.no_batches_until_s[target] = transfers.clock_s() + FALLBACK_S
            log.debug("event=batch_failed target=%s error=%s", target, str(error) or type(error).__name__)
    return stored


async def _upload_batch(
    transfers: ArtifactDownloader, address: str, sizes: Mapping[str, int], upload: ActiveUpload
) -> frozenset[str]:
    body = msgspec.msgpack.encode(await transfers.blobs.run_in_thread(read_batch, transfers.blobs, sizes))

    async def iter_pieces(content: bytes) -> AsyncGenerator[bytes]:
        for start in range(0, len(content), PIECE_BYTES):
            piece = content[start : start + PIECE_BYTES]
            await transfers.limiter.wait_for_bandwidth(len(piece))
            upload.digest, upload.done_bytes = locate_offset_in_batch(sizes, start + len(piece))
            yield piece

    url = f"{address.rstrip('/')}/artifacts/batch/contents"
    headers = {
        "content-length": str(len(body)),
        "content-type": "application/octet-stream",
        TARGET_HEADER: upload.target,
    }
    async with contextlib.aclosing(iter_pieces(body)) as pieces:
        response = await transfers.http.put(url, content=pieces, headers=headers)
    response.raise_for_status()
    return msgspec.json.decode(response.content, type=_StoredBatch).stored.intersection(sizes)
