"""`VoterClient`: streams the Raft log and downloads snapshots from a voter."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import httpx

from executors.storage.download import (
    Download,
    OffsetStream,
    TransferInterrupted,
    build_resume_headers,
    get_response_offset_and_stream,
)
from executors.storage.errors import BlobError, FileTooLarge
from ringrift_cluster.connections.voters import (
    CONNECT_TIMEOUT_S,
    VoterConnection,
    describe_voter_error,
    enforce_response_deadline,
    read_response_body,
)
from ringrift_cluster.protocol.http_errors import describe_error
from ringrift_cluster.protocol.problems import Problem, ProblemDocument, decode_problem_document
from ringrift_cluster.replication import compressed_snapshots, protocol
from statemachine.errors import UNDECODABLE

#: Maximum time to receive one complete stream message or error response.
MESSAGE_TIMEOUT_S = 20.0
#: Switch to another voter after this long without data. A healthy voter sends a message every 0.5 seconds.
IDLE_TIMEOUT_S = 3.0
#: A stream that ends before this fraction of its requested duration is treated as a failure.
_MIN_DURATION_FRACTION = 0.9
#: Upper bound on the relative drift between the monotonic clocks of two nodes.
MAX_CLOCK_DRIFT = 0.001


class VoterFailed(Exception):  # noqa: N818 - describes a condition
    """A voter was unreachable or sent an invalid response. Another voter may succeed."""


class TokenNoLongerValid(Problem):
    """This node's token has expired or was revoked. `token_end` gives the cause."""


class LogPositionRefused(Problem):
    """The voter cannot resume replication from this follower's log position. `code` gives the reason."""


@dataclass(frozen=True, slots=True)
class ReceivedBatch:
    """A received stream message. `read_at_s` is a lower bound on the time when the voter read it from its log."""

    batch: protocol.StreamBatch
    read_at_s: float


class VoterClient(VoterConnection):
    """A `VoterConnection` that can also stream the Raft log and download a snapshot from the current voter."""

    async def stream_entries(
        self, cluster: str, after: int, chain: bytes, seconds: float
    ) -> AsyncGenerator[ReceivedBatch]:
        """Yield the current voter's entries after a log position for `seconds`. Close the generator to stop early.

        Raises VoterFailed (including when the voter closes the stream early), LogPositionRefused or TokenNoLongerValid.
        """
        voter = self.current_voter
        params: dict[str, str | int | float] = {
            "cluster": cluster,
            "after": after,
            "chain": chain.hex(),
            "seconds": seconds,
        }
        requested_at = self._clock()
        try:
            async with self._http.stream(
                "GET",
                self._urls[voter] + protocol.ENTRIES,
                params=params,
                # Disable compression, because a small compressed message could expand beyond the size limits.
                headers={"accept-encoding": "identity"},
                timeout=httpx.Timeout(CONNECT_TIMEOUT_S, read=IDLE_TIMEOUT_S),
            ) as response:
                if response.status_code != 200:
                    problem = await _read_error_response(response)
                    if response.status_code == 409:
                        raise LogPositionRefused(problem.code, problem.detail)
                    raise _build_request_error(voter, response.status_code, problem)
                async with aclosing(self._read_batches(response, voter, requested_at)) as batches:
                    async for received in batches:
                        yield received
        except httpx.HTTPError as error:
            raise VoterFailed(f"voter {voter} is not responding ({describe_error(error)})") from error
        if self._clock() - requested_at < seconds * _MIN_DURATION_FRACTION:
            raise VoterFailed(f"voter {voter} closed the replication stream early")

    async def _read_batches(
        self, response: httpx.Response, voter: str, requested_at: float
    ) -> AsyncGenerator[ReceivedBatch]:
        decoder = protocol.MessageDecoder()
        complete_at, first_clock_ms = requested_at, None
        async for chunk in response.aiter_raw():
            try:
                batches = decoder.decode_batches(chunk)
            except UNDECODABLE as error:
                raise VoterFailed(f"cannot decode a message from voter {voter}: {error}") from error
            now = self._clock()
            for batch in batches:
                source = batch.source
                if first_clock_ms is None:
                    first_clock_ms = source.clock_ms
                self.leader = source.leader_id
                # The voter read the first message after the request was sent. Its clock shows how much later it read
                # each subsequent message, regardless of network delay.
                elapsed_s = (source.clock_ms - first_clock_ms - 1) / 1000
                yield ReceivedBatch(batch, min(now, requested_at + elapsed_s * (1 - MAX_CLOCK_DRIFT)))
            if batches or not decoder.has_partial_frame:
                complete_at = now
            elif now - complete_at > MESSAGE_TIMEOUT_S:
                raise VoterFailed(f"receiving a message from voter {voter} took more than {MESSAGE_TIMEOUT_S:g} s")
        if decoder.has_partial_frame:
            raise VoterFailed(f"the stream from voter {voter} ended in the middle of a message")

    async def download_snapshot(self, target: Path) -> None:
        """Download the current voter's snapshot to a file, resuming after connection failures.

        The file may be compressed, and is not verified. Raises VoterFailed, TokenNoLongerValid or OSError.
        """
        voter, etag = self.current_voter, ""

        @asynccontextmanager
        async def request_remainder(offset: int) -> AsyncGenerator[OffsetStream]:
            nonlocal etag
            headers = build_resume_headers(offset) | {"if-range": etag} if etag else build_resume_headers(0)
            headers["accept"] = f"{compressed_snapshots.MEDIA_TYPE}, */*"
            url, timeout = self._urls[voter] + protocol.SNAPSHOT, httpx.Timeout(30.0, connect=CONNECT_TIMEOUT_S)
            try:
                async with self._http.stream("GET", url, headers=headers, timeout=timeout) as response:
                    if response.status_code not in (200, 206):
                        problem = await _read_error_response(response)
                        raise _build_request_error(voter, response.status_code, problem)
                    etag = response.headers.get("etag", "")
                    yield get_response_offset_and_stream(response, offset)
            except httpx.HTTPError as error:
                raise TransferInterrupted(describe_error(error)) from error

        try:
            await Download(target, protocol.MAX_SNAPSHOT_BYTES, asyncio.to_thread).download_remaining_bytes(
                request_remainder
            )
        except FileTooLarge as error:
            raise VoterFailed(f"the snapshot from voter {voter} exceeds the maximum size") from error
        except BlobError as error:
            raise VoterFailed(f"failed to download the snapshot from voter {voter} ({error})") from error


def _build_request_error(voter: str, status: int, problem: ProblemDocument) -> VoterFailed | TokenNoLongerValid:
    """Return the exception for a rejected stream or snapshot request.

    Only an expired or revoked token is fatal. After any other error, another voter may accept the request.
    """
    if problem.code == "token_over":
        return TokenNoLongerValid(problem.code, problem.detail, token_end=problem.token_end)
    return VoterFailed(describe_voter_error(voter, status, problem))


async def _read_error_response(response: httpx.Response) -> ProblemDocument:
    async with enforce_response_deadline(MESSAGE_TIMEOUT_S):
        return decode_problem_document(await read_response_body(response))
