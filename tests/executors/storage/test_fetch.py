"""Fetching and sending between stores, through the real endpoints."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx
import pytest

from executors.storage.fetch import ArtifactDownloader, FetchFailed, FetchTimeouts
from executors.storage.limits import UPLOAD_BUFFER_BYTES, PeerBackoff, RateLimiter, UploadLimiter
from executors.storage.store import BlobStore
from statemachine.queries import ResolvedInput
from tests.executors.holders import DATA, DIGEST, Holder

QUICK = FetchTimeouts(unreachable_s=0.5, busy_s=20.0, pause_s=0.01)


class OrderedDownloader(ArtifactDownloader):
    """Transfers that ask holders in the order of their names."""

    def _shuffle_holders_deterministically(self, digest: str, holders: Any) -> list[tuple[str, str]]:
        return sorted(super()._shuffle_holders_deterministically(digest, holders))


def fetch(transfers: ArtifactDownloader, *addresses: str, size: int = len(DATA)) -> Path:
    item = ResolvedInput("net", DIGEST, size, tuple((f"n{i}", address) for i, address in enumerate(addresses)))

    async def again() -> ResolvedInput:
        return item

    async def go() -> Path:
        async with httpx.AsyncClient(timeout=5.0) as client:
            transfers.http = client
            return await transfers.fetch(item, again)

    return asyncio.run(go())


def node(root: Path, **more: Any) -> OrderedDownloader:
    return OrderedDownloader(BlobStore(root), httpx.AsyncClient(), "me", timeouts=QUICK, **more)


# --- whom to believe --------------------------------------------------------------------------------------------


def test_a_holder_that_serves_wrong_bytes_is_left_and_reported(tmp_path: Path, holder: Callable[..., Holder]) -> None:
    one, wrong, good = node(tmp_path), holder(DATA[:-1] + b"?"), holder()
    assert fetch(one, wrong.address, good.address).read_bytes() == DATA
    assert (one.unreported_corrupt_copies, one.unreported_fetched_files, one.has_unreported_changes.is_set()) == (
        {(DIGEST, "n0")},
        {DIGEST},
        True,
    )


def test_the_holder_that_completes_anothers_wrong_bytes_is_not_blamed(
    tmp_path: Path, holder: Callable[..., Holder]
) -> None:
    one, torn, good = node(tmp_path), holder(bytes(len(DATA)), break_after=120_000), holder()
    assert fetch(one, torn.address, good.address).read_bytes() == DATA
    assert one.unreported_corrupt_copies == set()
    assert good.ranges[-1] is None, "the whole file had to come from one that is right"


def test_what_an_earlier_process_left_unfinished_blames_nobody(tmp_path: Path, holder: Callable[..., Holder]) -> None:
    one, good = node(tmp_path), holder()
    (tmp_path / "partial" / f"fetch-{DIGEST}").write_bytes(bytes(1000))
    assert fetch(one, good.address).read_bytes() == DATA
    assert (one.unreported_corrupt_copies, good.ranges) == (set(), ["bytes=1000-", None])


def test_holder_that_sent_wrong_bytes_is_not_asked_again(tmp_path: Path, holder: Callable[..., Holder]) -> None:
    one, wrong = node(tmp_path), holder(DATA[:-1] + b"?")
    with pytest.raises(FetchFailed, match="n0"):
        fetch(one, wrong.address)
    assert len(wrong.ranges) == 1


def test_concurrent_fetches_into_one_store_download_once(tmp_path: Path, holder: Callable[..., Holder]) -> None:
    """The agents of a gateway's hosts share its store."""
    blobs, source = BlobStore(tmp_path), holder()

    async def go() -> list[Path]:
        async with httpx.AsyncClient(timeout=5.0) as client:
            agents = [ArtifactDownloader(blobs, client, name) for name in ("gateway", "host")]
            return await asyncio.gather(
                *(one.fetch_file_without_retry(DIGEST, len(DATA), [("n0", source.address)]) for one in agents),
            )

    assert [path.read_bytes() for path in asyncio.run(go())] == [DATA, DATA]
    assert source.ranges == [None]


# --- when to come back ------------------------------------------------------------------------------------------


def test_unresponsive_node_gets_increasing_but_bounded_backoff() -> None:
    now = [0.0]
    backoff = PeerBackoff(lambda: now[0], random.Random(1))
    waits = []
    for _ in range(12):
        backoff.record_failure("a")
        waits.append(backoff.remaining_backoff_s("a"))
        now[0] += waits[-1]
        assert backoff.remaining_backoff_s("a") == 0.0
    assert waits[0] <= 1.0 < waits[3] < waits[6] <= 60.0
    assert max(waits) <= 60.0
    backoff.record_failure("a")
    backoff.record_success("a")
    assert backoff.remaining_backoff_s("a") == 0.0
    backoff.record_failure("a")
    backoff.clear()
    assert backoff.remaining_backoff_s("a") == 0.0


def test_unreachable_holders_are_retried_until_the_timeout(tmp_path: Path, holder: Callable[..., Holder]) -> None:
    gone = holder()
    address = gone.address
    gone.close()
    with pytest.raises(FetchFailed) as error:
        fetch(node(tmp_path), address)
    assert error.value.unreachable
    assert "n0" in str(error.value)


async def test_node_transfers_respect_the_rate_limit() -> None:
    now = [100.0]

    async def sleep(seconds: float) -> None:
        now[0] += seconds

    pace = RateLimiter(1_000.0, lambda: now[0], sleep)
    for _ in range(10):
        await pace.wait_for_bandwidth(500)
    assert 104.9 <= now[0] <= 105.1
    free = RateLimiter(0.0, lambda: now[0], sleep)
    await free.wait_for_bandwidth(10**12)
    assert now[0] <= 105.1


async def test_a_small_transfer_does_not_wait_for_the_whole_of_a_large_one() -> None:
    finished: list[int] = []
    pace = RateLimiter(1_000.0, lambda: 0.0, lambda seconds: asyncio.sleep(0))

    async def transfer(size_bytes: int) -> None:
        await pace.wait_for_bandwidth(size_bytes)
        finished.append(size_bytes)

    await asyncio.gather(transfer(100_000), transfer(1_000))
    assert finished == [1_000, 100_000]


async def test_fetch_respects_the_nodes_rate_limit(tmp_path: Path, holder: Callable[..., Holder]) -> None:
    data = os.urandom(5_000_000)
    digest = hashlib.sha256(data).hexdigest()
    slept: list[float] = []

    async def sleep(seconds: float) -> None:
        slept.append(seconds)

    one = node(tmp_path, limiter=RateLimiter(1_000_000.0, lambda: 0.0, sleep))
    source = holder(data)

    async with httpx.AsyncClient() as client:
        one.http = client
        await one.fetch_file_without_retry(digest, len(data), [("n0", source.address)])
    assert slept[-1] >= 4.0
    assert one.fetched_bytes == len(data)


# --- how much one holder sends ----------------------------------------------------------------------------------


@pytest.mark.parametrize("upload_count", [1, 50, 200])
def test_concurrent_uploads_share_the_memory_and_each_gets_a_turn_every_second(upload_count: int) -> None:
    gate = UploadLimiter()
    with contextlib.ExitStack() as uploads:
        for _ in range(upload_count):
            uploads.enter_context(gate.track_upload())
        assert gate.choose_piece_bytes() * upload_count <= UPLOAD_BUFFER_BYTES
        gate.limiter.bytes_per_s = 1_000_000
        assert gate.choose_piece_bytes() * upload_count <= 1_000_000
