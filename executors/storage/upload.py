"""Uploading a file to another node in pieces: the sender and the receiver.

Files are normally fetched by the node that wants them. A node that nobody can reach sends them instead.
"""

from __future__ import annotations

import contextlib
import hashlib
import time
from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import msgspec
from msgspec import Struct

from executors.storage.download import write_all
from executors.storage.durable_files import sha256_of
from executors.storage.fetch import Transfers
from executors.storage.store import BlobError, BlobStore, FileTooLarge, WrongDigest
from statemachine.artifacts.replication import Copy
from statemachine.errors import UNDECODABLE

#: bytes in one request: the most that is lost when a connection through a proxy breaks
PIECE_BYTES = 8 * 1024 * 1024
#: the upload fails after this many answers without progress
TRIES = 4
#: an unfinished file that has not grown for this time does not count towards the limit of uploads
ABANDONED_S = 120.0


class UploadFailed(BlobError):  # noqa: N818
    """The file could not be sent; the text contains the target's answer."""


class UploadProgress(Struct, frozen=True):
    """How much of a file the target has."""

    received_bytes: int
    stored: bool


class Uploader:
    """The sending side. Belongs to one event loop."""

    def __init__(self, transfers: Transfers) -> None:
        self._transfers = transfers

    async def send(self, path: Path, copy: Copy) -> None:
        """Send what the target lacks of a file; returns when the target has stored and verified it.

        Raises UploadFailed and OSError.
        """
        url = f"{copy.address.rstrip('/')}/artifacts/{copy.digest}"
        backoff = self._transfers.backoff
        try:
            await self._send(path, url, copy)
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            backoff.failed(copy.target)
            raise UploadFailed(f"{copy.target} at {copy.address}: {str(error) or type(error).__name__}") from error
        except UploadFailed:
            backoff.failed(copy.target)
            raise
        backoff.answered(copy.target)

    async def _send(self, path: Path, url: str, copy: Copy) -> None:
        http = self._transfers.http
        at = self._read(await http.get(f"{url}/upload"), url)
        idle = 0
        while not at.stored:
            if at.received_bytes > copy.size_bytes or idle >= TRIES:
                raise UploadFailed(f"{copy.target} takes nothing more of {copy.digest} after {at.received_bytes} bytes")
            data = await self._piece(path, at.received_bytes)
            await self._transfers.limiter.take(len(data))
            first, before = at.received_bytes, at
            part = f"{first}-{first + len(data) - 1}" if data else "*"
            headers = {"Content-Range": f"bytes {part}/{copy.size_bytes}"}
            answer = await http.put(url, content=data, headers=headers)
            if answer.status_code == httpx.codes.CONFLICT:
                answer = await http.get(f"{url}/upload")
            at = self._read(answer, url)
            idle = idle + 1 if at.received_bytes <= before.received_bytes else 0

    def _read(self, response: httpx.Response, url: str) -> UploadProgress:
        if response.status_code not in (200, 201, 202):
            raise UploadFailed(
                f"it answered {response.status_code} to {response.request.method} {url}: {_detail(response)}"
            )
        if response.status_code == 201:
            return UploadProgress(0, True)
        try:
            return msgspec.json.decode(response.content, type=UploadProgress)
        except UNDECODABLE as error:
            raise UploadFailed(f"it answered {response.status_code} to {url} with something else: {error}") from error

    async def _piece(self, path: Path, start: int) -> bytes:
        def read() -> bytes:
            with path.open("rb") as file:
                file.seek(start)
                return file.read(PIECE_BYTES)

        return await self._transfers.blobs.run(read)


def _detail(response: httpx.Response) -> str:
    try:
        return str(msgspec.json.decode(response.content).get("detail", ""))[:300]
    except (*UNDECODABLE, AttributeError):
        return response.text[:100]


class QuotaExceeded(BlobError):  # noqa: N818
    """The file does not fit into the store's quota."""


class WrongOffset(BlobError):  # noqa: N818
    """The piece does not continue the unfinished file."""

    def __init__(self, received_bytes: int) -> None:
        super().__init__(f"{received_bytes} bytes are here; the next piece begins there")
        self.received_bytes = received_bytes


class UploadBusy(BlobError):  # noqa: N818
    """The same file is being received from this sender, or too many others are."""


class UploadReceiver:
    """The receiving side. Each sender has its own unfinished file. Belongs to one event loop."""

    def __init__(self, blobs: BlobStore, most: int = 64) -> None:
        self._blobs = blobs
        #: files that are received at a time
        self._most = most
        self._writing: set[Path] = set()

    def received(self, digest: str, sender: str) -> int:
        """How many bytes of a file this sender has sent; blocks on the disk."""
        path = self._path(digest, sender)
        return path.stat().st_size if path.exists() else 0

    def check_room(self, size_bytes: int) -> None:
        """Raises QuotaExceeded."""
        blobs = self._blobs
        if blobs.quota_bytes and blobs.taken_bytes + size_bytes > blobs.quota_bytes:
            raise QuotaExceeded(
                f"the file has {size_bytes} bytes, and the store's quota of {blobs.quota_bytes} is used up"
            )

    async def take(
        self, digest: str, sender: str, start: int, size_bytes: int, body: AsyncIterator[bytes]
    ) -> tuple[int, bool]:
        """Append one piece; returns the bytes received so far, and whether the file is complete, verified and stored.

        What came before the connection broke is kept.
        Raises WrongOffset, UploadBusy, QuotaExceeded, TooLarge, WrongDigest and OSError.
        """
        path = self._path(digest, sender)
        others = self._writing | await self._blobs.run(self._recent)
        if path in self._writing or len(others - {path}) >= self._most:
            raise UploadBusy("the same file is being received, or too many are; come back")
        self._writing.add(path)
        try:
            have = await self._blobs.run(self.received, digest, sender)
            if start != have:
                raise WrongOffset(have)
            self.check_room(size_bytes - have)
            have = await self._append(path, size_bytes, body)
            if have < size_bytes:
                return have, False
            await self._blobs.run(self._finish, path, digest)
            return have, True
        finally:
            self._writing.discard(path)

    def _recent(self) -> set[Path]:
        """Unfinished files that have grown lately; blocks."""
        found, since_s = set(), time.time() - ABANDONED_S
        for path in self._blobs.partial.glob("push-*"):
            with contextlib.suppress(FileNotFoundError):
                if path.stat().st_mtime > since_s:
                    found.add(path)
        return found

    async def _append(self, path: Path, size_bytes: int, body: AsyncIterator[bytes]) -> int:
        def write(data: bytearray) -> None:
            if file.tell() + len(data) > size_bytes:
                raise FileTooLarge(f"more came than the {size_bytes} bytes that were announced")
            file.write(data)

        file = await self._blobs.run(path.open, "ab")
        try:
            await write_all(body, write, self._blobs.run)
        finally:
            await self._blobs.run(file.close)
        return path.stat().st_size

    def _finish(self, path: Path, digest: str) -> None:
        actual = sha256_of(path)
        if actual != digest:
            path.unlink(missing_ok=True)
            raise WrongDigest(f"the bytes have the digest {actual}, not {digest}; send the file again")
        self._blobs.add_verified(path, digest)

    def _path(self, digest: str, sender: str) -> Path:
        self._blobs.location(digest)  # a name that is no digest is refused
        # One file per sender, so that none can damage another's upload.
        tag = hashlib.blake2b(sender.encode(), digest_size=6).hexdigest()
        return self._blobs.partial / f"push-{digest}-{tag}"
