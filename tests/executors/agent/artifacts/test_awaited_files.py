"""Each route that a job's file can take reports its progress, so that the job waits."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Coroutine
from pathlib import Path
from typing import Any

import httpx
import msgspec
import pytest

from executors.agent.artifacts.awaited_files import CHECKS_PER_REPORT
from executors.agent.artifacts.service import StorageService
from executors.storage import batch_uploads
from executors.storage.batches import fetch_small_files
from executors.storage.download import OffsetStream
from executors.storage.fetch import PROXIED_SOURCE, FetchFailed
from executors.storage.upload import SEND_BYTES, Uploader
from statemachine.artifacts.replication import PlannedCopy
from statemachine.commands.artifacts import AddHolder, DropHolder
from statemachine.commands.jobs import ReportInputTransfer
from statemachine.queries import resolve_input
from statemachine.schema.artifacts import STORE
from statemachine.settings.templates import Template
from statemachine.types import Input
from tests.support.state_machine import join_node
from tests.support.storage_nodes import InProcessNetwork, StorageNode, StorageSite, connect_storage_nodes
from tests.support.waiting import wait_until_async

BUCKET = f"{STORE}bucket/prefix"
FIRST, SECOND = b"1" * 1_000, b"2" * 1_000
#: Larger than the buffer of a download, so that a part of the file reaches the disk.
LARGE = bytes(5 << 20)


@pytest.fixture
async def network(tmp_path: Path) -> AsyncIterator[InProcessNetwork]:
    async with connect_storage_nodes(tmp_path) as (_, network):
        yield network


@pytest.fixture
def site(network: InProcessNetwork) -> StorageSite:
    assert network.site is not None
    return network.site


class StalledLink:
    """A link, or a bucket behind it, that delivers the beginning of a content and then stalls."""

    name = BUCKET

    def __init__(self, beginning: bytes) -> None:
        self._beginning = beginning
        self.has_stalled = asyncio.Event()

    async def iter_chunks(self) -> AsyncIterator[bytes]:
        yield self._beginning
        await self.stall()

    async def stall(self) -> None:
        self.has_stalled.set()
        await asyncio.Event().wait()

    async def respond(self, request: httpx.Request) -> httpx.Response:
        return httpx.Response(200, content=self.iter_chunks())

    async def receive_first_piece(self, request: httpx.Request) -> None:
        if request.method == "PUT":
            assert isinstance(request.stream, httpx.AsyncByteStream)
            async for _ in request.stream:
                await self.stall()

    @contextlib.asynccontextmanager
    async def open(self, digest: str, have: int) -> AsyncIterator[OffsetStream]:
        yield 0, self.iter_chunks()

    async def put_metadata(self, record: object) -> None:
        """Accept the metadata that precedes each file."""

    async def put(self, digest: str, source: Path, record_position: Callable[[int], None], limiter: object) -> None:
        record_position(len(self._beginning))
        await self.stall()


@contextlib.asynccontextmanager
async def run_in_background(transfer: Coroutine[Any, Any, object]) -> AsyncIterator[None]:
    task = asyncio.create_task(transfer)
    try:
        yield
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


def assign_job(site: StorageSite, *digests: str) -> None:
    """Give the node `reader` a CPU slot and the job w.1, which needs the files."""
    site.cluster.apply_commands(join_node("reader", incarnation=2, boot="boot-reader"))
    site.cluster.change_setting("template/t", Template(argv=("true",)))
    site.cluster.add_work("w", "t", inputs=[Input(f"file{index}", digest) for index, digest in enumerate(digests)])
    site.cluster.place_work("w", "reader")


@contextlib.asynccontextmanager
async def prepare_job(reader: StorageNode, *digests: str) -> AsyncIterator[None]:
    """Assign a job, and track it as its runner does, until its first report is due."""
    assign_job(reader.site, *digests)
    with reader.blobs.waiting_jobs.track_job("w.1", reader.name, digests):
        assert await collect_next_reports(reader) == []
        yield


async def collect_next_reports(node: StorageNode) -> list[tuple[str, str, str, int]]:
    """Run the checks until a report is due. Return the digest, source, target and position of the new reports."""
    cluster = node.site.cluster
    earlier_count = len(cluster.commands)
    for _ in range(CHECKS_PER_REPORT):
        await node.storage.awaited_files.check_awaited_files()
    reports = [command for command in cluster.commands[earlier_count:] if isinstance(command, ReportInputTransfer)]
    for report in reports:
        transfer = cluster.state.jobs["w.1"].input_transfer
        assert transfer
        assert (transfer.digest, transfer.done_bytes) == (report.digest, report.done_bytes)
    return [(report.digest, report.source, report.target, report.done_bytes) for report in reports]


def create_file_in_bucket(site: StorageSite, content: bytes) -> str:
    digest = site.node("producer").create_artifact(content)
    site.cluster.apply_commands(AddHolder(digest, BUCKET), DropHolder(digest, "producer"))
    return digest


async def test_a_download_is_reported_only_while_it_advances(site: StorageSite, network: InProcessNetwork) -> None:
    digest, reader, link = site.node("holder").create_artifact(FIRST), site.node("reader"), StalledLink(FIRST[:10])
    network.intercept = link.respond
    async with prepare_job(reader, digest), run_in_background(reader.fetch(digest)):
        await link.has_stalled.wait()
        assert await collect_next_reports(reader) == [(digest, "holder", "reader", 10)]
        assert await collect_next_reports(reader) == []


async def test_a_download_that_waits_for_a_slot_advances_with_the_other_downloads(
    site: StorageSite, network: InProcessNetwork
) -> None:
    holder, reader, link = site.node("holder"), site.node("reader"), StalledLink(FIRST[:10])
    other_digest, digest = holder.create_artifact(FIRST), holder.create_artifact(SECOND)
    reader.transfers.slots = asyncio.Semaphore(1)
    network.intercept = link.respond
    async with prepare_job(reader, digest), run_in_background(reader.fetch(other_digest)):
        await link.has_stalled.wait()
        async with run_in_background(reader.fetch(digest)):
            await wait_until_async(lambda: reader.transfers.slots._waiters)
            assert await collect_next_reports(reader) == [(digest, "holder", "reader", 0)]
            assert await collect_next_reports(reader) == []


async def test_a_batch_download_reports_the_file_that_it_has_reached(
    site: StorageSite, network: InProcessNetwork
) -> None:
    holder, reader = site.node("holder"), site.node("reader")
    contents = {holder.create_artifact(content): content for content in (FIRST, SECOND)}
    files = [resolve_input(site.cluster.state, "", digest) for digest in contents]
    link = StalledLink(msgspec.msgpack.encode(contents)[:1_500])
    network.intercept = link.respond
    async with prepare_job(reader, *contents), run_in_background(fetch_small_files(reader.transfers, files)):
        await link.has_stalled.wait()
        assert await collect_next_reports(reader) == [(files[1].digest, "holder", "reader", 500)]
        assert await collect_next_reports(reader) == []


async def test_a_batch_upload_reports_the_file_that_it_has_reached(
    site: StorageSite, network: InProcessNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batch_uploads, "PIECE_BYTES", 1_500)
    hidden, link = site.node("hidden", reachable=False), StalledLink(b"")
    digests = [hidden.create_artifact(content) for content in (FIRST, SECOND)]
    copies = [PlannedCopy(digest, 1_000, "games", "s", f"{site.url}/s", ()) for digest in digests]
    network.intercept = link.receive_first_piece
    assign_job(site, *digests)
    async with run_in_background(batch_uploads.upload_small_files(hidden.transfers, copies)):
        await link.has_stalled.wait()
        assert await collect_next_reports(hidden) == [(digests[1], "hidden", "s", 500)]
        assert await collect_next_reports(hidden) == []


async def test_a_download_from_a_bucket_is_reported(site: StorageSite) -> None:
    bucket: Any = StalledLink(FIRST[:10])
    reader, digest = site.node("reader", object_store=bucket), create_file_in_bucket(site, FIRST)
    fetch = reader.transfers.fetch_file_without_retry(digest, len(FIRST), (), [("reader", "")])
    async with prepare_job(reader, digest), run_in_background(fetch):
        await bucket.has_stalled.wait()
        assert await collect_next_reports(reader) == [(digest, BUCKET, "reader", 10)]


async def test_a_download_from_a_bucket_through_another_node_is_reported(
    site: StorageSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("executors.storage.upload.STALLED_FETCH_S", float("inf"))
    # The test starts the fetch itself.
    monkeypatch.setattr(StorageService, "start_fetch_for_client", lambda service, digest: None)
    done_bytes = 3 << 20
    bucket: Any = StalledLink(LARGE[:done_bytes])
    gate, reader, digest = (
        site.node("gate", object_store=bucket),
        site.node("reader"),
        create_file_in_bucket(site, LARGE),
    )

    async def ask_gate() -> None:
        with pytest.raises(FetchFailed):
            await reader.transfers.fetch_file_without_retry(digest, len(LARGE), (), site.store_nodes(digest))

    async with prepare_job(reader, digest), run_in_background(gate.fetch(digest)):
        await bucket.has_stalled.wait()
        partial_path = gate.blobs.get_fetch_path(digest)
        await wait_until_async(lambda: partial_path.stat().st_size == done_bytes)
        await ask_gate()
        assert await collect_next_reports(reader) == [(digest, PROXIED_SOURCE, "gate", done_bytes)]
        await ask_gate()
        assert await collect_next_reports(reader) == []


async def test_an_upload_to_a_bucket_is_reported_until_the_bucket_fails(site: StorageSite) -> None:
    bucket: Any = StalledLink(FIRST[:10])
    hidden = site.node("hidden", reachable=False, object_store=bucket)
    digest = hidden.create_artifact(FIRST)
    assign_job(site, digest)
    rules = site.cluster.state.artifact_rules
    async with run_in_background(hidden.storage.replicator.replicate_next_batch(rules, push_immediately=False)):
        await bucket.has_stalled.wait()
        for _ in range(2):
            assert await collect_next_reports(hidden) == [(digest, "hidden", BUCKET, 10)]
        hidden.transfers.backoff.record_failure(BUCKET)
        assert await collect_next_reports(hidden) == []


async def test_an_upload_outside_the_replication_plan_is_reported_and_not_repeated(
    site: StorageSite, network: InProcessNetwork
) -> None:
    """A handover and a running job upload their checkpoints in this way."""
    hidden, link = site.node("hidden", reachable=False), StalledLink(b"")
    site.node("s", "storage")
    digest = hidden.create_artifact(LARGE, "checkpoint")
    copy = PlannedCopy(digest, len(LARGE), "checkpoint", "s", f"{site.url}/s", ())
    network.intercept = link.receive_first_piece
    assign_job(site, digest)
    async with run_in_background(Uploader(hidden.transfers).send(hidden.blobs.path_for_digest(digest), copy)):
        await link.has_stalled.wait()
        assert await collect_next_reports(hidden) == [(digest, "hidden", "s", SEND_BYTES)]
        await hidden.storage.replicator.queue.wait_until_idle()
        assert network.count_requests("PUT") == 1
