"""A job's transfer counts as advancing only if its own file, or a file ahead of it in a queue, moves."""

from __future__ import annotations

import asyncio
from pathlib import Path

import httpx
import pytest

from executors.storage.fetch import ArtifactDownloader, FetchFailed
from executors.storage.store import BlobStore
from executors.storage.waiting_jobs import TransferPosition, WaitingJobs
from executors.types import FETCHED_BYTES_HEADER

START = TransferPosition("model", "holder")


def test_only_a_new_furthest_position_of_a_needed_file_is_an_advance() -> None:
    waiting_jobs = WaitingJobs()
    with waiting_jobs.track_job("w.1", "n1", ["model"]), waiting_jobs.track_job("w.2", "n1", ["games"]):
        waiting_jobs.record_position(START._replace(done_bytes=10))
        assert waiting_jobs.collect_advances("n1") == {}
        assert waiting_jobs.collect_advances("n1") == {START._replace(done_bytes=10): ["w.1"]}

        waiting_jobs.record_activity()
        waiting_jobs.record_position(START._replace(done_bytes=5))
        assert waiting_jobs.collect_advances("n1") == {}

        waiting_jobs.add_files("w.2", ["model"])
        waiting_jobs.record_position(START._replace(done_bytes=11))
        assert waiting_jobs.collect_advances("n1") == {START._replace(done_bytes=11): ["w.1", "w.2"]}
        waiting_jobs.record_position(START._replace(done_bytes=12))
    assert waiting_jobs.collect_advances("n1") == {}


def test_a_download_serves_every_ssh_host_and_an_upload_only_its_own() -> None:
    waiting_jobs, hosts = WaitingJobs(), ("h1", "h2")
    download, upload = START._replace(done_bytes=10), TransferPosition("model", "gate", "h1", 5)
    with waiting_jobs.track_job("w.1", "h1", ["model"]), waiting_jobs.track_job("w.2", "h2", ["model"]):
        assert [waiting_jobs.collect_advances(host) for host in hosts] == [{}, {}]
        waiting_jobs.record_position(download)
        assert [waiting_jobs.collect_advances(host) for host in hosts] == [{download: ["w.1"]}, {download: ["w.2"]}]
        waiting_jobs.record_position(upload, "h1")
        assert [waiting_jobs.collect_advances(host) for host in hosts] == [{upload: ["w.1"]}, {}]


async def test_a_transfer_advances_with_others_only_while_it_waits_for_a_slot() -> None:
    waiting_jobs, slots = WaitingJobs(), asyncio.Semaphore(0)
    has_started, has_slot, may_end = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def transfer() -> None:
        has_started.set()
        async with waiting_jobs.occupy_slots(START, slots):
            has_slot.set()
            await may_end.wait()

    with waiting_jobs.track_job("w.1", "n1", ["model"]):
        task = asyncio.create_task(transfer())
        await has_started.wait()
        assert [waiting_jobs.collect_advances("n1") for _ in range(2)] == [{}, {}]
        waiting_jobs.record_activity()
        assert waiting_jobs.collect_advances("n1") == {START: ["w.1"]}

        slots.release()
        await has_slot.wait()
        waiting_jobs.record_activity()
        assert waiting_jobs.collect_advances("n1") == {}
        may_end.set()
        await task
    assert not slots.locked()


@pytest.mark.parametrize("is_stalled_on_bucket", [False, True])
async def test_a_refusal_is_not_an_advance(tmp_path: Path, is_stalled_on_bucket: bool) -> None:
    headers = {FETCHED_BYTES_HEADER: "0"} if is_stalled_on_bucket else {}
    digest, blobs, reports = "ab" * 32, BlobStore(tmp_path), []
    async with httpx.AsyncClient(transport=httpx.MockTransport(lambda _: httpx.Response(503, headers=headers))) as http:
        downloader = ArtifactDownloader(blobs, http, "n1")
        with blobs.waiting_jobs.track_job("w.1", "n1", [digest]):
            for _ in range(4):
                with pytest.raises(FetchFailed):
                    await downloader.fetch_file_without_retry(digest, 10, [("holder", "http://holder:1")])
                reports.append(blobs.waiting_jobs.collect_advances("n1"))
    assert not any(reports)
