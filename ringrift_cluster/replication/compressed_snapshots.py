"""Compresses a snapshot on its way to a follower. Stored snapshots stay uncompressed, so every release reads them."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

from starlette.datastructures import Headers
from starlette.responses import Response, StreamingResponse

from executors.storage.compression import zstd
from ringrift_cluster.replication import protocol
from statemachine.snapshot_format import SnapshotDamaged, copy_without_secrets

#: A follower asks for compression by accepting this type. Voters of earlier releases send the plain file anyway.
MEDIA_TYPE = "application/zstd"
_SIGNATURE = b"\x28\xb5\x2f\xfd"
_CHUNK_BYTES = 256 * 1024
_RESUMED_RANGE = re.compile(r"bytes=([0-9]{1,18})-")


class CompressedSnapshot:
    """The latest compressed snapshot, which all followers share. Use an instance on a single event loop."""

    def __init__(self) -> None:
        self._etag = ""
        self._content = bytearray()
        self._lock = asyncio.Lock()

    async def build_response(self, path: Path, headers: dict[str, str], request_headers: Headers) -> Response:
        """`headers` are those of the plain file. Raises OSError or SnapshotDamaged."""
        etag = headers["etag"].removesuffix('"') + '-zstd"'
        async with self._lock:
            if etag != self._etag:
                self._etag, self._content = "", bytearray()
                self._content = await asyncio.to_thread(_compress_file, path)
                self._etag = etag
            content = memoryview(self._content)
        headers = headers | {"etag": etag}
        size, status = len(content), 200
        resumed = _RESUMED_RANGE.fullmatch(request_headers.get("range", ""))
        if resumed and request_headers.get("if-range") == etag and (offset := int(resumed[1])) < size:
            headers["content-range"] = f"bytes {offset}-{size - 1}/{size}"
            content, status = content[offset:], 206
        headers["content-length"] = str(len(content))
        return StreamingResponse(_iter_chunks(content), status, headers, MEDIA_TYPE)


async def _iter_chunks(content: memoryview) -> AsyncIterator[bytes]:
    for offset in range(0, len(content), _CHUNK_BYTES):
        yield bytes(content[offset : offset + _CHUNK_BYTES])


def read_snapshot_for_follower(path: Path) -> Iterator[bytes]:
    """Yield a snapshot file without its secret values. Raises OSError or SnapshotDamaged."""
    with path.open("rb") as source:
        yield from copy_without_secrets(source)


def _compress_file(path: Path) -> bytearray:
    compressor, content = zstd.ZstdCompressor(), bytearray()
    for chunk in read_snapshot_for_follower(path):
        content += compressor.compress(chunk)
    content += compressor.flush()
    return content


def decompress_download(path: Path) -> None:
    """Replace a compressed file by its content, and leave any other file. Raises SnapshotDamaged or OSError."""
    with path.open("rb") as compressed:
        if compressed.read(len(_SIGNATURE)) != _SIGNATURE:
            return
        compressed.seek(0)
        path.unlink()
        try:
            with zstd.ZstdFile(compressed) as source, path.open("wb") as target:
                while chunk := source.read(_CHUNK_BYTES):
                    if target.tell() + len(chunk) > protocol.MAX_SNAPSHOT_BYTES:
                        raise SnapshotDamaged("the decompressed snapshot exceeds the maximum size")
                    target.write(chunk)
        except (EOFError, zstd.ZstdError) as error:
            raise SnapshotDamaged(f"cannot decompress the snapshot: {error}") from error
        except OSError:
            path.unlink(missing_ok=True)  # A partial file would keep the disk full.
            raise
