"""A follower that asks for it receives the snapshot compressed."""

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest.mock import Mock

import httpx
import pytest
from starlette.datastructures import Headers

from executors.storage.compression import zstd
from ringrift_cluster.replication import compressed_snapshots, protocol
from ringrift_cluster.replication.compressed_snapshots import MEDIA_TYPE, CompressedSnapshot, decompress_download
from ringrift_cluster.replication.voter_client import VoterClient
from statemachine.snapshot_format import SnapshotDamaged
from tests.support.replication_feed import FeedServer

CONTENT = bytes(range(256)) * 2_000


async def test_a_follower_downloads_a_fraction_of_the_plain_snapshot(tmp_path: Path) -> None:
    feed, download = FeedServer(tmp_path), tmp_path / "download"
    feed.commit(*(f"w{number}" for number in range(50)))
    plain = (await feed.http.get(protocol.SNAPSHOT, headers={"accept-encoding": "zstd"})).content
    await VoterClient({"a": str(feed.http.base_url).rstrip("/")}, feed.http).download_snapshot(download)
    assert download.stat().st_size < len(plain) / 5
    for _ in range(2):  # The second time, the file is that of a voter without compression.
        decompress_download(download)
        assert download.read_bytes() == plain


async def test_a_download_resumes_only_within_the_same_compressed_file(tmp_path: Path) -> None:
    feed = FeedServer(tmp_path)
    feed.commit("w1")

    async def fetch(offset: int, etag: str) -> httpx.Response:
        headers = {"accept": MEDIA_TYPE, "range": f"bytes={offset}-", "if-range": etag}
        return await feed.http.get(protocol.SNAPSHOT, headers=headers)

    whole = await fetch(10, (await feed.http.get(protocol.SNAPSHOT)).headers["etag"])
    etag, size = whole.headers["etag"], len(whole.content)
    part = await fetch(10, etag)
    assert (whole.status_code, part.status_code, part.content) == (200, 206, whole.content[10:])
    assert part.headers["content-range"] == f"bytes 10-{size - 1}/{size}"
    assert (await fetch(size, etag)).content == whole.content
    feed.commit("w2")
    assert zstd.decompress((await fetch(10, etag)).content) == (await feed.http.get(protocol.SNAPSHOT)).content


async def test_followers_share_one_compression_but_not_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compressed_snapshots, "_compress_file", Mock(side_effect=[OSError(), bytearray(5)]))
    snapshot = CompressedSnapshot()
    requests = (snapshot.build_response(Path(), {"etag": '"1"'}, Headers()) for _ in range(10))
    failure, *responses = await asyncio.gather(*requests, return_exceptions=True)
    assert isinstance(failure, OSError)
    assert [response.headers["content-length"] for response in responses] == ["5"] * 9


@pytest.mark.parametrize(
    "data",
    [zstd.compress(CONTENT)[:-5], zstd.compress(CONTENT)[:4] + b"\xff" * 50, zstd.compress(CONTENT + b"x")],
    ids=["truncated", "corrupt", "too large"],
)
def test_a_bad_download_is_a_damaged_snapshot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, data: bytes) -> None:
    monkeypatch.setattr(protocol, "MAX_SNAPSHOT_BYTES", len(CONTENT))
    (tmp_path / "download").write_bytes(data)
    with pytest.raises(SnapshotDamaged):
        decompress_download(tmp_path / "download")
