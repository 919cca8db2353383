"""Uploads inputs to an SSH host, and downloads logs and outputs from it.

Several chunks are in flight at a time. An interrupted transfer resumes before the chunks that were in flight, and the
digest of the complete file is verified at the end.
"""

from __future__ import annotations

import asyncio
import glob
import logging
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterable, Mapping
from contextlib import aclosing, asynccontextmanager
from functools import partial
from itertools import islice
from pathlib import Path, PurePosixPath
from typing import Any, Protocol
from weakref import WeakValueDictionary

from executors.results import result_format
from executors.results.result_format import decode_result
from executors.storage.download import Download, OffsetStream
from executors.storage.waiting_jobs import TransferPosition
from executors.threads import run_in_thread_pool
from ringrift_cluster.extensions.ssh_hosts.connection import RemoteError, SharedSshResources
from ringrift_cluster.extensions.ssh_hosts.remote import log_mirror
from ringrift_cluster.extensions.ssh_hosts.remote.frames import MAX_BODY_BYTES
from statemachine.errors import UNDECODABLE

log = logging.getLogger(__name__)

CHUNK_BYTES = 256 * 1024
#: Maximum number of chunks of one file that are in flight.
MAX_CHUNKS_IN_FLIGHT = 8
#: Minimum hashing speed that is expected of a host, in bytes per second.
MIN_HASH_BYTES_PER_S = 20_000_000
#: Time that a request may spend queued on the host behind other slow requests.
MAX_QUEUE_WAIT_S = 600.0
#: Maximum number of transfer attempts if the digest does not match.
MAX_TRANSFER_ATTEMPTS = 3
#: Files that are mirrored locally while the job runs, in addition to its output.
MIRRORED_FILES = ("shim.log", "progress.jsonl")
#: Job subdirectories from which outputs may be fetched.
OUTPUT_DIRS = ("out", "tree", "home")


class HostRequestSender(Protocol):
    """Sends a request to the host, retrying after a lost connection. Raises RemoteError and HostUnreachable."""

    async def __call__(self, op: str, body: bytes = b"", **fields: Any) -> Any: ...


class FileTransfer:
    """Transfers files to and from one host."""

    def __init__(self, calls: HostRequestSender, limits: SharedSshResources, host: str) -> None:
        self._call = calls
        self._limits = limits
        self._host = host
        self._upload_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def upload_artifact(self, path: Path) -> None:
        """Upload an artifact to the host, unless the host already has it. Raises OSError."""
        digest = path.name
        start = TransferPosition(digest, self._limits.gateway, self._host)
        async with (
            self._upload_locks.setdefault(digest, asyncio.Lock()),
            self._limits.waiting_jobs.occupy_slots(start, self._limits.transfers, ssh_host=self._host),
        ):
            for retries_left in reversed(range(MAX_TRANSFER_ATTEMPTS)):
                size = (await run_in_thread_pool(self._limits.disk, path.stat)).st_size
                remote_status = await self._call("have", digest=digest, within_s=_compute_hashing_timeout_s(size))
                if remote_status["whole"]:
                    return
                is_first_attempt = retries_left == MAX_TRANSFER_ATTEMPTS - 1
                resume_offset = compute_resume_offset(remote_status["partial"]) if is_first_attempt else 0
                requests = (self._upload_chunk(path, offset) for offset in range(resume_offset, size, CHUNK_BYTES))
                async with aclosing(_run_calls_pipelined(requests)) as uploads:
                    async for done_bytes in uploads:
                        self._limits.waiting_jobs.record_activity()
                        self._limits.waiting_jobs.record_position(start._replace(done_bytes=done_bytes), self._host)
                if not size:
                    await self._call("put", digest=digest, offset=0)
                try:
                    await self._call("verify", digest=digest, size=size, within_s=_compute_hashing_timeout_s(size))
                except RemoteError:
                    if not retries_left:
                        raise
                else:
                    return

    async def _upload_chunk(self, path: Path, offset: int) -> int:
        """Upload one chunk, and return the offset of its end."""
        data = await run_in_thread_pool(self._limits.disk, _read_file_chunk, path, offset, CHUNK_BYTES)
        await self._limits.limiter.wait_for_bandwidth(len(data))
        await self._call("put", data, digest=path.name, offset=offset)
        return offset + len(data)

    async def download_output(self, folder: Path, path: str, size: int) -> None:
        """Download one output. The file gets its final name only after its digest is verified. Raises OSError."""
        target = folder / path
        # Allow one extra chunk, because the file may have grown since the host reported its size.
        temp_path = target.with_name(target.name + ".fetched")
        download = Download(
            temp_path, size + CHUNK_BYTES, partial(run_in_thread_pool, self._limits.disk), self._limits.limiter
        )
        async with self._limits.transfers:
            await run_in_thread_pool(self._limits.disk, target.parent.mkdir, parents=True, exist_ok=True)
            request = self._call("hash", name=folder.name, path=path, within_s=_compute_hashing_timeout_s(size))
            hash_task = asyncio.ensure_future(request)
            if self._limits.reservations is not None:
                download.reservation = self._limits.reservations.open(temp_path, is_result=True)
            try:
                for _ in range(MAX_TRANSFER_ATTEMPTS):
                    local_digest = await download.download_remaining_bytes(
                        partial(self._open_output_stream_at_offset, folder.name, path, size)
                    )
                    if local_digest == (await asyncio.shield(hash_task))["sha256"]:
                        await run_in_thread_pool(self._limits.disk, temp_path.replace, target)
                        return
                    await download.discard()
            finally:
                hash_task.cancel()
                if download.reservation is not None:
                    download.reservation.close()
        raise OSError(
            f"output {path!r} from {self._host} failed its checksum in all {MAX_TRANSFER_ATTEMPTS} download attempts"
        )

    @asynccontextmanager
    async def _open_output_stream_at_offset(
        self, name: str, path: str, size: int, have: int
    ) -> AsyncIterator[OffsetStream]:
        """Yield a download source for the rest of an output, starting at byte `have`."""
        requests = (self._download_chunk(name, path, offset) for offset in range(have, size, CHUNK_BYTES))
        async with aclosing(_run_calls_pipelined(requests)) as chunks:
            yield have, chunks

    async def _download_chunk(self, name: str, path: str, offset: int) -> bytes:
        response = await self._call("get", name=name, path=path, offset=offset, most=CHUNK_BYTES)
        self._limits.waiting_jobs.record_activity()
        return bytes(response["body"][:CHUNK_BYTES])

    async def read_remote_file(self, name: str, path: str, max_bytes: int) -> bytes | None:
        """Return the beginning of a small remote file, up to the given size, or None if the file does not exist."""
        data = b""
        while len(data) < max_bytes:
            try:
                part = (await self._call("get", name=name, path=path, offset=len(data), most=MAX_BODY_BYTES))["body"]
            except RemoteError:
                return None
            if not part:
                break
            data += part
        return data[:max_bytes]

    async def describe_mirror(self, folder: Path) -> dict[str, Any]:
        """Return the fields `files` and `logs` of a poll, which tell the host what the local directory has."""
        return await run_in_thread_pool(self._limits.disk, _describe_mirror, folder)

    async def update_mirror(self, folder: Path, body: bytes, status: Mapping[str, Any]) -> bool:
        """Store the data from a poll. Return whether the host has more data.

        Data that cannot be written locally is fetched again by the next poll.
        """
        offset, has_more = 0, False
        for file, (start, count, size) in status["files"].items():
            data, offset = body[offset : offset + count], offset + count
            if file in MIRRORED_FILES and count:
                append = partial(_append_to_mirrored_file, folder / file, start, data)
                has_more |= await self._write_to_mirror(folder, file, append) and start + count < size
        for stream, header in status["logs"].items():
            data, offset = body[offset : offset + header["size"]], offset + header["size"]
            if stream in log_mirror.STREAMS:
                apply_update = partial(log_mirror.apply_update, folder, stream, header, data)
                has_more |= await self._write_to_mirror(folder, f"{stream}.log", apply_update) and header["has_more"]
        return has_more

    async def _write_to_mirror(self, folder: Path, file: str, write: Callable[[], None]) -> bool:
        try:
            await run_in_thread_pool(self._limits.disk, write)
        except OSError as error:
            log.warning(
                "event=host_file_fetch_failed host=%s folder=%s file=%s error=%s", self._host, folder.name, file, error
            )
            return False
        return True


def count_body_bytes(status: Mapping[str, Any]) -> int:
    """Return the number of bytes in the body of a poll that belong to the job with this status."""
    file_sizes = [int(count) for _, count, _ in status["files"].values()]
    return sum(file_sizes) + sum(int(header["size"]) for header in status["logs"].values())


def extract_output_globs_from_result(result: bytes) -> list[str]:
    """Return glob patterns for the outputs listed in a result.json, or an empty list if it cannot be decoded."""
    try:
        outputs = decode_result(result).outputs
    except UNDECODABLE:
        return []
    return [f"out/{glob.escape(output.path)}" for output in outputs if result_format.is_inside_out_dir(output.path)]


def validate_output_path(path: str) -> str:
    """Return an output path reported by a host. Raises OSError if it is outside the output directories."""
    parts = PurePosixPath(path).parts
    if len(parts) < 2 or parts[0] not in OUTPUT_DIRS or ".." in parts or path.startswith("/") or "\0" in path:
        raise OSError(f"the host reported the output path {path!r}, which is outside out/")
    return path


def compute_resume_offset(size: int) -> int:
    """Return the offset up to which a partial file is known to have no gaps. Chunks can arrive out of order."""
    return max(size // CHUNK_BYTES - MAX_CHUNKS_IN_FLIGHT, 0) * CHUNK_BYTES


def _compute_hashing_timeout_s(size: int) -> float:
    return MAX_QUEUE_WAIT_S + size / MIN_HASH_BYTES_PER_S


async def _run_calls_pipelined[T](calls: Iterable[Coroutine[Any, Any, T]]) -> AsyncGenerator[T]:
    """Yield the results of `calls` in order, running up to `MAX_CHUNKS_IN_FLIGHT` concurrently. A failure cancels the
    rest.
    """
    todo = iter(calls)
    tasks = deque(asyncio.create_task(call) for call in islice(todo, MAX_CHUNKS_IN_FLIGHT))
    try:
        while tasks:
            yield await tasks[0]
            tasks.popleft()
            tasks.extend(asyncio.create_task(call) for call in islice(todo, 1))
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _file_size_bytes(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def _describe_mirror(folder: Path) -> dict[str, Any]:
    return {
        "files": {name: _file_size_bytes(folder / name) for name in MIRRORED_FILES},
        "logs": {stream: log_mirror.describe_copy(folder, stream) for stream in log_mirror.STREAMS},
    }


def _append_to_mirrored_file(path: Path, start: int, data: bytes) -> None:
    """Append to a mirrored file. If the remote file was truncated, start a new local file."""
    if not start and _file_size_bytes(path):
        if path.suffix == ".log":
            path.replace(path.with_name(path.name + ".1"))
        else:
            path.unlink()
    with path.open("ab") as file:
        if file.tell() == start:  # Otherwise a concurrent poll has already appended this data.
            file.write(data)


def _read_file_chunk(path: Path, offset: int, max_bytes: int) -> bytes:
    with path.open("rb") as file:
        file.seek(offset)
        return file.read(max_bytes)
