"""Batches of small files keep the limits, checks and durability of single downloads."""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import Sequence
from pathlib import Path

import httpx
import pytest

from executors.storage import batches
from executors.storage.batches import fetch_small_files
from executors.storage.limits import RateLimiter
from ringrift_cluster.client import AsyncClient, Refused
from statemachine.queries import resolve_input
from tests.ringrift_cluster.small_files.conftest import create_files
from tests.support.storage_nodes import InProcessNetwork, StorageNode, StorageSite
from tests.support.waiting import wait_until_async


async def fetch(node: StorageNode, digests: Sequence[str]) -> set[str]:
    state = node.site.cluster.state
    return await fetch_small_files(node.transfers, [resolve_input(state, "", digest) for digest in digests])


def corrupt(node: StorageNode, digest: str) -> None:
    path = node.blobs.path_for_digest(digest)
    path.chmod(0o644)
    path.write_bytes(path.read_bytes()[::-1])


async def test_small_files_arrive_in_batches_and_others_are_left_to_the_caller(
    site: StorageSite, network: InProcessNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batches, "SMALL_FILE_BYTES", 100)
    monkeypatch.setattr(batches, "MAX_BATCH_BYTES", 400)
    holder, reader = site.node("holder"), site.node("reader")
    lost, *small = create_files(holder, 8)
    large = holder.create_artifact(bytes(101))
    holder.blobs.path_for_digest(lost).unlink()
    assert await fetch(reader, [lost, large, *small, *small]) == set(small)
    assert len(network.requests) == 2
    assert reader.blobs.digests() == reader.transfers.unreported_fetched_files == set(small)
    assert (reader.blobs.used_bytes, reader.blobs.file_count, reader.transfers.fetched_files) == (700, 7, 7)
    assert batches.read_batch(holder.blobs, [large, *small]).keys() == set(small[:4])
    assert await fetch(reader, small) == set()
    assert len(network.requests) == 2


async def test_a_corrupt_file_is_reported_and_fetched_from_another_holder(site: StorageSite) -> None:
    first, second, reader = site.node("first"), site.node("second"), site.node("reader")
    digests = create_files(first, 3)
    second.create_artifact(first.blobs.path_for_digest(digests[0]).read_bytes())
    corrupt(first, digests[0])
    corrupt(first, digests[1])
    assert await fetch(reader, digests) == reader.blobs.digests() == {digests[0], digests[2]}
    assert reader.transfers.unreported_corrupt_copies == {(digests[0], "first"), (digests[1], "first")}


@pytest.mark.parametrize(
    ("status", "body"),
    [(405, b""), (200, b"not msgpack"), (200, bytes(3_000_000))],
    ids=["0.4.0", "garbage", "oversized"],
)
async def test_a_holder_without_working_batches_is_asked_for_single_files(
    site: StorageSite, network: InProcessNetwork, status: int, body: bytes
) -> None:
    async def answer_batches(request: httpx.Request) -> httpx.Response | None:
        return httpx.Response(status, stream=httpx.ByteStream(body)) if request.method == "POST" else None

    network.intercept = answer_batches
    holder, storage = site.node("holder"), site.node("s", "storage")
    digests = create_files(holder, 4)
    site.set_artifact_rules('{"files_per_job": 2}')
    rules = site.cluster.state.artifact_rules
    await storage.storage.replicator.replicate_next_batch(rules, push_immediately=False)
    await storage.storage.replicator.continue_backlog(rules)
    assert storage.blobs.digests() == set(digests)
    assert network.count_requests("POST") == 1


async def test_a_batch_is_synced_before_it_is_reported(site: StorageSite, monkeypatch: pytest.MonkeyPatch) -> None:
    holder, reader = site.node("holder"), site.node("reader")
    digests = create_files(holder, 3)
    paths = [reader.blobs.path_for_digest(digest) for digest in digests]
    #: The number of files that had their final name when each inode was last synced.
    synced: dict[int, int] = {}

    def record_sync(descriptor: int) -> None:
        assert not reader.transfers.unreported_fetched_files
        synced[os.fstat(descriptor).st_ino] = sum(map(Path.exists, paths))

    monkeypatch.setattr(os, "fsync", record_sync)
    await fetch(reader, digests)
    assert [synced[path.stat().st_ino] for path in paths] == [0, 0, 0]
    assert [synced[path.parent.stat().st_ino] for path in paths] == [3, 3, 3]
    assert reader.blobs.root.stat().st_ino in synced


async def test_a_listing_reports_a_file_as_soon_as_its_fetch_has_ended(site: StorageSite) -> None:
    """A fetch that finds its file in the store, as after a crash, does not report the file."""
    holder, reader = site.node("holder"), site.node("reader")
    digest = holder.create_artifact(b"games")
    async with reader.blobs.fetching.setdefault(digest, asyncio.Lock()):
        reader.blobs.add(b"games")
        listing = asyncio.create_task(reader.storage.inventory.reconcile())
        await wait_until_async(lambda: reader.storage.inventory.listed_at_ms)
        assert site.artifact_row(digest).holders == ("holder",)
    await listing
    assert site.artifact_row(digest).holders == ("holder", "reader")


async def test_a_failed_sync_leaves_nothing_behind(site: StorageSite, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(descriptor: int) -> None:
        raise OSError(errno.ENOSPC, "full")

    holder, reader = site.node("holder"), site.node("reader")
    digests = create_files(holder, 3)
    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(OSError, match="full"):
        await fetch(reader, digests)
    assert reader.blobs.digests() == reader.transfers.unreported_fetched_files == set()
    assert not any(reader.blobs.partial.iterdir())


async def test_both_nodes_apply_their_bandwidth_limits(site: StorageSite) -> None:
    waits: dict[str, float] = {}

    def create_limiter(name: str) -> RateLimiter:
        async def record_wait(seconds: float) -> None:
            waits[name] = seconds

        return RateLimiter(1_000, lambda: 0.0, record_wait)

    holder, reader = site.node("holder"), site.node("reader")
    holder.services.files.gate.limiter, reader.transfers.limiter = create_limiter("sender"), create_limiter("receiver")
    await fetch(reader, create_files(holder, 3, size_bytes=10_000))
    assert waits == pytest.approx({"sender": 30, "receiver": 30}, rel=0.01)


async def test_only_batches_count_towards_the_limit_of_batches(
    site: StorageSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("executors.storage.fetch.parse_retry_after_s", lambda *_: 0.0)
    site.set_artifact_rules('{"uploads_per_holder": 1}')
    holder, reader = site.node("holder"), site.node("reader")
    digests = create_files(holder, 3)
    gate = holder.services.files.gate
    with gate.track_upload(is_batch=True):
        assert await fetch(reader, digests) == set()
        await reader.fetch(digests[0])
    with gate.track_upload():
        assert await fetch(reader, digests) == set(digests[1:])
    assert (gate.sent_bytes, gate.active_upload_count, gate.active_batch_count) == (300, 0, 0)


async def test_the_client_verifies_a_batch(site: StorageSite, network: InProcessNetwork) -> None:
    holder = site.node("holder")
    digest = holder.create_artifact(b"games")
    async with AsyncClient(f"{site.url}/holder", transport=network) as client:
        assert await client.download_batch([digest, "ab" * 32]) == {digest: b"games"}
        corrupt(holder, digest)
        with pytest.raises(Refused) as refusal:
            await client.download_batch([digest])
    assert refusal.value.code == "digest_mismatch"
