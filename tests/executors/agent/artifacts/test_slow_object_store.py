"""Transfers with a bucket that is slow, disconnects or stops responding. Timeouts are scaled down."""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import httpx
import pytest

from executors.agent.artifacts import object_store
from executors.agent.artifacts.object_store import Bucket, S3ObjectStore, StoreError, StoreMisconfigured
from executors.storage.fetch import ArtifactDownloader, FetchFailed
from executors.storage.limits import RateLimiter
from executors.storage.store import BlobStore
from tests.support import s3
from tests.support.slow_s3 import SlowBucket, slow_bucket
from tests.support.storage_nodes import resume_download
from tests.support.waiting import wait_until_async

pytest.importorskip("obstore", reason="obstore (ringrift-cluster[s3]) is not installed")

DATA = os.urandom(1_500_000)
DIGEST = hashlib.sha256(DATA).hexdigest()
KEY = f"{DIGEST[:2]}/{DIGEST}"
#: These tests make real pauses against real timeouts.
TIMING = pytest.mark.long("test-slow")


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch) -> Iterator[SlowBucket]:
    monkeypatch.setattr(object_store, "RETRY", {"max_retries": 0})
    with slow_bucket() as made:
        yield made


def store(bucket: SlowBucket, folder: Path) -> S3ObjectStore:
    return S3ObjectStore(Bucket("ours", "", bucket.url, credentials=s3.credentials(folder)), "c1")


def impatient_store(bucket: SlowBucket, folder: Path) -> S3ObjectStore:
    """Return a store with an inactivity timeout of half a second."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(object_store, "READ_TIMEOUT", timedelta(seconds=0.5))
        return store(bucket, folder)


@TIMING
def test_download_has_no_time_limit_while_bytes_arrive(bucket: SlowBucket, tmp_path: Path) -> None:
    bucket.objects[KEY] = DATA
    bucket.step_bytes, bucket.pause_s = 100_000, 0.08  # 1.2 s in total, more than twice the inactivity timeout.
    assert asyncio.run(resume_download(impatient_store(bucket, tmp_path), DIGEST, tmp_path / "target", len(DATA)))
    assert (tmp_path / "target").read_bytes() == DATA
    # A busy machine may cause one timeout; a limit on the total duration would interrupt the download repeatedly.
    assert sum(one.startswith("GET bytes") for one in bucket.asked) <= 1


@pytest.mark.parametrize("size_bytes", [0, len(DATA)])
def test_download_resumes_after_any_number_of_interruptions(
    size_bytes: int, bucket: SlowBucket, tmp_path: Path
) -> None:
    bucket.objects[KEY] = DATA
    bucket.breaks = [300_000] * 4
    assert asyncio.run(resume_download(store(bucket, tmp_path), DIGEST, tmp_path / "target", size_bytes))
    assert (tmp_path / "target").read_bytes() == DATA
    assert sum(one.startswith("GET bytes") for one in bucket.asked) == 4


@TIMING
def test_stalled_download_times_out_and_the_next_one_resumes(bucket: SlowBucket, tmp_path: Path) -> None:
    target = tmp_path / "target"
    bucket.objects[KEY] = DATA
    bucket.silent_after = 0
    target.write_bytes(DATA[:1_000_000])
    with pytest.raises(StoreError):
        asyncio.run(resume_download(impatient_store(bucket, tmp_path), DIGEST, target, len(DATA)))
    assert target.read_bytes() == DATA[:1_000_000]
    bucket.silent_after = None
    assert asyncio.run(resume_download(store(bucket, tmp_path), DIGEST, target, len(DATA)))
    assert target.read_bytes() == DATA
    assert bucket.asked[-1].startswith("GET bytes=1000000-")


@pytest.mark.parametrize("here", [DATA, DATA + b"more", b"x" * 2_000_000], ids=["whole", "longer", "another"])
def test_local_data_is_reused_unless_it_is_too_long(here: bytes, bucket: SlowBucket, tmp_path: Path) -> None:
    bucket.objects[KEY] = DATA
    (tmp_path / "target").write_bytes(here)
    assert asyncio.run(resume_download(store(bucket, tmp_path), DIGEST, tmp_path / "target", len(DATA)))
    assert (tmp_path / "target").read_bytes() == DATA


@TIMING
def test_slow_upload_completes_and_interrupted_parts_are_resent(
    bucket: SlowBucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_store, "PART_BYTES", 300_000)
    monkeypatch.setattr(object_store, "CONCURRENT_PARTS", 1)
    monkeypatch.setattr(object_store, "PART_TIMEOUT", timedelta(seconds=1))
    (tmp_path / "source").write_bytes(DATA)
    bucket.step_bytes, bucket.pause_s, bucket.lost_parts = 100_000, 0.1, 2  # 0.3 s a part
    asyncio.run(store(bucket, tmp_path).put(DIGEST, tmp_path / "source"))
    assert bucket.objects[KEY] == DATA


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_a_limited_upload_sends_each_part_when_it_has_the_bandwidth(
    bucket: SlowBucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_cancelled: bool
) -> None:
    monkeypatch.setattr(object_store, "PART_BYTES", 300_000)
    (tmp_path / "source").write_bytes(DATA)
    turns = asyncio.Semaphore(7)  # Each turn admits 100,000 bytes.
    limiter = RateLimiter(400_000, sleep=lambda _: turns.acquire())
    positions: list[int] = []
    upload = asyncio.create_task(store(bucket, tmp_path).put(DIGEST, tmp_path / "source", positions.append, limiter))
    await wait_until_async(lambda: len(bucket.parts) >= 2 and len(positions) >= 8)
    assert (sorted(bucket.parts), positions[-1]) == (["1", "2"], 800_000)

    if is_cancelled:
        upload.cancel()
    for _ in range(8):
        turns.release()
    await asyncio.wait([upload])
    if is_cancelled:
        await wait_until_async(lambda: "DELETE uploadId" in bucket.asked)
    assert bucket.objects.get(KEY) == (None if is_cancelled else DATA)


@pytest.mark.parametrize("size_bytes", [0, 300_000])
async def test_a_small_limited_upload_advances_while_it_waits_and_has_no_parts(
    bucket: SlowBucket, tmp_path: Path, size_bytes: int
) -> None:
    (tmp_path / "source").write_bytes(DATA[:size_bytes])
    positions: list[int] = []
    positions_at_waits = []

    async def record_wait(_: float) -> None:
        positions_at_waits.append(positions[-1])

    limiter = RateLimiter(400_000, sleep=record_wait)
    await store(bucket, tmp_path).put(DIGEST, tmp_path / "source", positions.append, limiter)
    assert positions_at_waits == list(range(100_000, size_bytes + 1, 100_000))
    assert (bucket.objects[KEY], bucket.parts) == (DATA[:size_bytes], {})


def test_deletion_works_without_batch_delete_support(bucket: SlowBucket, tmp_path: Path) -> None:
    bucket.objects[KEY] = DATA
    asyncio.run(store(bucket, tmp_path).delete(DIGEST))
    assert KEY not in bucket.objects


@TIMING
async def test_fetch_from_the_bucket_resumes_a_partial_download(bucket: SlowBucket, tmp_path: Path) -> None:
    bucket.objects[KEY] = DATA
    blobs = BlobStore(tmp_path / "files")

    async with httpx.AsyncClient(trust_env=False) as http:
        transfers = ArtifactDownloader(blobs, http, peer="n1", object_store=impatient_store(bucket, tmp_path))
        bucket.silent_after = 600_000
        bucket.step_bytes = 300_000
        partial = blobs.partial / f"fetch-{DIGEST}"
        while not partial.exists() or not partial.stat().st_size:
            # On a busy machine, the first attempts may fail before any bytes arrive.
            with pytest.raises(FetchFailed):
                await transfers.fetch_file_without_retry(DIGEST, len(DATA), (), [("n1", "")])
        bucket.silent_after = None
        assert not transfers.unreported_corrupt_copies
        transfers = ArtifactDownloader(blobs, http, peer="n1", object_store=store(bucket, tmp_path))
        path = await transfers.fetch_file_without_retry(DIGEST, len(DATA), (), [("n1", "")])
        assert path.read_bytes() == DATA
        assert bucket.asked[-1].startswith("GET bytes=")
        assert not transfers.unreported_corrupt_copies


async def test_an_unfinished_file_that_was_damaged_here_is_fetched_whole(bucket: SlowBucket, tmp_path: Path) -> None:
    bucket.objects[KEY] = DATA
    blobs = BlobStore(tmp_path / "files")
    (blobs.partial / f"fetch-{DIGEST}").write_bytes(bytes(700_000))

    async with httpx.AsyncClient(trust_env=False) as http:
        transfers = ArtifactDownloader(blobs, http, peer="n1", object_store=store(bucket, tmp_path))
        assert (await transfers.fetch_file_without_retry(DIGEST, len(DATA), (), [("n1", "")])).read_bytes() == DATA
        assert not transfers.unreported_corrupt_copies


@pytest.mark.parametrize(("excepted", "asked"), [("", "proxy"), ("127.0.0.1", "bucket")])
def test_requests_to_the_bucket_go_through_the_proxy_of_the_environment_unless_it_is_excepted(
    excepted: str, asked: str, bucket: SlowBucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("HTTP_PROXY", "ALL_PROXY", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    with slow_bucket() as proxy:
        monkeypatch.setenv("http_proxy", proxy.url)
        monkeypatch.setenv("no_proxy", excepted)
        assert not asyncio.run(resume_download(store(bucket, tmp_path), DIGEST, tmp_path / "target", len(DATA)))
        assert [name for name, one in (("proxy", proxy), ("bucket", bucket)) if one.asked] == [asked]


def test_credentials_of_a_file_are_used_alone_and_sent_to_the_configured_address_alone(
    bucket: SlowBucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with slow_bucket() as elsewhere:
        for name, value in {
            "AWS_ACCESS_KEY_ID": "of-a-role",
            "AWS_SECRET_ACCESS_KEY": "of-a-role",
            "AWS_SESSION_TOKEN": "of-a-role",
            "AWS_ENDPOINT_URL": elsewhere.url,
            "AWS_ENDPOINT_URL_S3": elsewhere.url,
        }.items():
            monkeypatch.setenv(name, value)
        (tmp_path / "source").write_bytes(DATA)
        asyncio.run(store(bucket, tmp_path).put(DIGEST, tmp_path / "source"))
        assert set(bucket.credentials) == {(s3.KEY, None)}
        with (tmp_path / "credentials").open("a") as file:
            file.write("aws_session_token = of-these-keys\n")
        place = Bucket("ours", "", bucket.url, credentials=tmp_path / "credentials")
        asyncio.run(S3ObjectStore(place, "c1").delete(DIGEST))
        assert set(bucket.credentials) == {(s3.KEY, None), (s3.KEY, "of-these-keys")}
        asyncio.run(S3ObjectStore(Bucket("ours", "", bucket.url), "c1").delete(DIGEST))
        assert bucket.credentials[-1] == ("of-a-role", "of-a-role")
        assert not elsewhere.asked


def test_a_service_without_conditional_writes_keeps_files_of_one_cluster_too(
    bucket: SlowBucket, tmp_path: Path
) -> None:
    bucket.conditions = False
    (tmp_path / "source").write_bytes(DATA)
    ours = store(bucket, tmp_path)
    asyncio.run(ours.put(DIGEST, tmp_path / "source"))
    assert bucket.objects[KEY] == DATA
    place = Bucket("ours", "", bucket.url, credentials=tmp_path / "credentials")
    with pytest.raises(StoreMisconfigured, match=r"\bc1\b"):
        asyncio.run(S3ObjectStore(place, "c2").delete(DIGEST))

    # If two clusters claim the prefix concurrently, the last write wins; the other cluster detects this before
    # deleting.
    bucket.objects["ringrift-cluster"] = b"c2"
    with pytest.raises(StoreMisconfigured, match=r"\bc2\b"):
        asyncio.run(ours.verify_owned_by_this_cluster())


async def test_an_upload_whose_parts_time_out_together_is_retried_one_part_at_a_time(
    bucket: SlowBucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from obstore.exceptions import GenericError

    async def put_over_slow_link(*_: object, chunk_size: int, max_concurrency: int) -> None:
        if max_concurrency > 1:
            raise GenericError("timed out")

    client = store(bucket, tmp_path)
    await client.verify_owned_by_this_cluster()
    monkeypatch.setattr(object_store, "PART_BYTES", 300_000)
    monkeypatch.setattr("obstore.put_async", put_over_slow_link)
    (tmp_path / "source").write_bytes(DATA)
    with pytest.raises(StoreError):
        await client.put(DIGEST, tmp_path / "source")
    await client.put(DIGEST, tmp_path / "source")
