"""File transfer with an SSH host: inputs to the host, logs and outputs back.

Several pieces are transferred at a time. An interrupted transfer continues before the pieces that were in progress, and
both ends compare the digest of the whole file at the end.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Coroutine, Iterable, Mapping
from concurrent.futures import Executor
from contextlib import aclosing, asynccontextmanager
from functools import partial
from itertools import islice
from pathlib import Path, PurePosixPath
from typing import Any, Protocol, TypeVar
from weakref import WeakValueDictionary

from executors.drivers.ssh.connection import RemoteError
from executors.drivers.ssh.remote.frames import MAX_BODY_BYTES
from executors.results import collect, outcome
from executors.results.outcome import decode_result
from executors.storage.download import Download, Rest
from executors.storage.limits import RateLimiter
from executors.threads import on_thread
from statemachine.errors import UNDECODABLE

log = logging.getLogger(__name__)
T = TypeVar("T")

CHUNK_BYTES = 256 * 1024
#: pieces of a file that are sent or requested at a time
WINDOW = 8
#: bytes a second at which a host must at least be able to hash a file
SLOWEST_HASH = 20_000_000
#: time that a request may wait on the host for other long requests
QUEUE_S = 600.0
#: how often a file is transferred when its digest is wrong
TRIES = 3
#: files of a job that are fetched while it runs
MIRRORED = ("stdout.log", "stderr.log", "shim.log", "progress.jsonl")
#: directories from which files are fetched
PARTS = ("out", "tree", "home")


class Calls(Protocol):
    """Calls the remote server, again after a lost connection. Raises RemoteError and HostUnreachable."""

    async def __call__(self, op: str, body: bytes = b"", **fields: Any) -> Any: ...


class FileTransfer:
    """Transfers files of one host. `transfers` and `limiter` are shared by all hosts."""

    def __init__(
        self, calls: Calls, disk: Executor, transfers: asyncio.Semaphore, limiter: RateLimiter, host: str
    ) -> None:
        self._call = calls
        self._disk = disk
        self._transfers = transfers
        self._limiter = limiter
        self._host = host
        self._sending: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def send(self, path: Path) -> None:
        """Send a file of the store to the host, unless it is there. Raises OSError."""
        digest = path.name
        async with self._sending.setdefault(digest, asyncio.Lock()), self._transfers:
            for left in reversed(range(TRIES)):
                have = await self._call("have", digest=digest)
                if have["whole"]:
                    return
                size = (await on_thread(self._disk, path.stat)).st_size
                done = contiguous_bytes(have["partial"]) if left == TRIES - 1 else 0
                async with aclosing(_ahead(self._put(path, at) for at in range(done, size, CHUNK_BYTES))) as sent:
                    async for _ in sent:
                        pass
                if not size:
                    await self._call("put", digest=digest, offset=0)
                try:
                    await self._call("verify", digest=digest, size=size, within_s=_hash_timeout_s(size))
                except RemoteError:
                    if not left:
                        raise
                else:
                    return

    async def _put(self, path: Path, offset: int) -> None:
        data = await on_thread(self._disk, _read, path, offset, CHUNK_BYTES)
        await self._limiter.take(len(data))
        await self._call("put", data, digest=path.name, offset=offset)

    async def fetch(self, folder: Path, path: str, size: int) -> None:
        """Fetch one output; it gets its name here after its digest was compared. Raises OSError."""
        target = folder / path
        # The last piece may bring what was added since the host told the size.
        draft = target.with_name(target.name + ".fetched")
        download = Download(draft, size + CHUNK_BYTES, partial(on_thread, self._disk), self._limiter)
        async with self._transfers:
            await on_thread(self._disk, target.parent.mkdir, parents=True, exist_ok=True)
            request = self._call("hash", name=folder.name, path=path, within_s=_hash_timeout_s(size))
            hashing = asyncio.ensure_future(request)
            try:
                for _ in range(TRIES):
                    actual = await download.complete(partial(self._rest, folder.name, path, size))
                    if actual == (await asyncio.shield(hashing))["sha256"]:
                        await on_thread(self._disk, draft.replace, target)
                        return
                    await download.discard()
            finally:
                hashing.cancel()
        raise OSError(f"its output {path!r} arrived {TRIES} times with other bytes than it has on {self._host}")

    @asynccontextmanager
    async def _rest(self, name: str, path: str, size: int, have: int) -> AsyncIterator[Rest]:
        """An output as a source."""
        async with aclosing(_ahead(self._get(name, path, at) for at in range(have, size, CHUNK_BYTES))) as pieces:
            yield have, pieces

    async def _get(self, name: str, path: str, offset: int) -> bytes:
        answer = await self._call("get", name=name, path=path, offset=offset, most=CHUNK_BYTES)
        return bytes(answer["body"][:CHUNK_BYTES])

    async def read(self, name: str, path: str, most: int) -> bytes | None:
        """The first `most` bytes of a small file; None when it does not exist."""
        data = b""
        while len(data) < most:
            try:
                part = (await self._call("get", name=name, path=path, offset=len(data), most=MAX_BODY_BYTES))["body"]
            except RemoteError:
                return None
            if not part:
                break
            data += part
        return data[:most]

    async def local_sizes(self, folder: Path) -> dict[str, int]:
        """How many bytes of each mirrored file are here."""
        return await on_thread(self._disk, mirrored_sizes, folder)

    async def mirror(self, folder: Path, body: bytes, files: Mapping[str, Any]) -> bool:
        """Append what a poll returned of the mirrored files; returns whether there is more.

        What cannot be written here is fetched again by the next poll.
        """
        at, more = 0, False
        for file, (start, count, size) in files.items():
            data, at = body[at : at + count], at + count
            if file in MIRRORED and count:
                try:
                    await on_thread(self._disk, _append, folder / file, start, data)
                except OSError as error:
                    log.warning(
                        "event=host_file_fetch_failed host=%s folder=%s file=%s error=%s",
                        self._host,
                        folder.name,
                        file,
                        error,
                    )
                    continue
                more = more or start + count < size
        return more


def named_outputs(result: bytes) -> list[str]:
    """The outputs that a result.json names, as glob patterns; none when it cannot be read."""
    try:
        outputs = decode_result(result).outputs
    except UNDECODABLE:
        return []
    return [f"out/{_literal(output.path)}" for output in outputs if outcome.is_below_out(output.path)]


def _literal(path: str) -> str:
    return "".join(f"[{c}]" if c in "*?[" else c for c in path)


def output_pattern(pattern: str) -> str:
    return pattern if pattern.split("/")[0] in collect.OTHER_DIRS else f"out/{pattern}"


def checked_output(path: str) -> str:
    """The path that a host gives for an output, if it is within the output directories. Raises OSError."""
    parts = PurePosixPath(path).parts
    if len(parts) < 2 or parts[0] not in PARTS or ".." in parts or path.startswith("/") or "\0" in path:
        raise OSError(f"the host names the output {path!r}, which is not below out/")
    return path


def contiguous_bytes(size: int) -> int:
    """How much of an interrupted file certainly has no gap, as pieces arrive out of order."""
    return max(size // CHUNK_BYTES - WINDOW, 0) * CHUNK_BYTES


def _hash_timeout_s(size: int) -> float:
    return QUEUE_S + size / SLOWEST_HASH


async def _ahead(calls: Iterable[Coroutine[Any, Any, T]]) -> AsyncGenerator[T, None]:
    """The results of calls in order, while the next ones are under way. The first failure cancels them."""
    todo = iter(calls)
    tasks = deque(asyncio.create_task(call) for call in islice(todo, WINDOW))
    try:
        while tasks:
            yield await tasks[0]
            tasks.popleft()
            tasks.extend(asyncio.create_task(call) for call in islice(todo, 1))
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def mirrored_sizes(folder: Path) -> dict[str, int]:
    return {name: _size(folder / name) for name in MIRRORED}


def _append(path: Path, start: int, data: bytes) -> None:
    """Append to a mirrored file. A file that begins again on the host begins again here."""
    if not start and _size(path):
        if path.suffix == ".log":
            path.replace(path.with_name(path.name + ".1"))
        else:
            path.unlink()
    with path.open("ab") as file:
        if file.tell() == start:  # else a concurrent poll has appended it already
            file.write(data)


def _read(path: Path, offset: int, most: int) -> bytes:
    with path.open("rb") as file:
        file.seek(offset)
        return file.read(most)
