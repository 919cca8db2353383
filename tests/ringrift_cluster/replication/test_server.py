from __future__ import annotations

import io
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.replication import protocol
from statemachine.replica import Halted
from statemachine.snapshot_format import read_snapshot_stream
from tests.support.follower_replica import wait_within_deadline
from tests.support.replication_feed import FeedServer


async def test_entries_after_a_position_come_in_order_with_their_chains(tmp_path: Path) -> None:
    feed = FeedServer(tmp_path)
    feed.commit("w1", "w2", "w3")
    batch = await feed.fetch_batch()
    assert [f.index for f in batch.frames] == [1, 2, 3]
    assert batch.frames[-1].chain == batch.source.chain == feed.voter.machine.chain
    standing = batch.source
    assert (standing.index, standing.through, standing.commit, standing.leader_id) == (3, 3, 3, "a")
    assert [f.index for f in (await feed.fetch_batch(2, feed.chain_at(2))).frames] == [3]
    assert (await feed.fetch_batch(3, feed.chain_at(3))).frames == []


async def test_message_is_limited_in_bytes_and_reports_its_last_index(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(protocol, "TARGET_BATCH_BYTES", 1)
    feed = FeedServer(tmp_path)
    feed.commit("w1", "w2", "w3")
    batch = await feed.fetch_batch()
    assert [f.index for f in batch.frames] == [1]
    assert (batch.source.through, batch.source.commit) == (1, 3)


async def test_a_position_that_cannot_be_continued_is_refused_with_its_reason(tmp_path: Path) -> None:
    feed = FeedServer(tmp_path, keep=2)
    feed.commit("w1", "w2", "w3", "w4")
    for params, code in (
        ({"after": 0}, protocol.ENTRIES_NOT_RETAINED),
        ({"after": 4}, protocol.OTHER_HISTORY),
        ({"after": 4, "cluster": "another"}, protocol.OTHER_CLUSTER),
    ):
        for seconds in (0, 10):
            answer = await feed.request_entries(seconds=seconds, **params)  # type: ignore[arg-type]
            assert (answer.status_code, answer.json()["code"]) == (409, code)
            assert answer.headers["content-type"] == "application/problem+json"


@pytest.mark.parametrize(
    "params",
    [
        {"after": "-1"},
        {"after": "1e3"},
        {"after": "x"},
        {"after": str(2**63)},
        {"chain": "zz"},
        {"chain": "00"},
        {"seconds": "nan"},
        {"seconds": "-1"},
        {"seconds": "7200"},
    ],
)
async def test_invalid_feed_request_is_refused(params: dict[str, str], tmp_path: Path) -> None:
    answer = await FeedServer(tmp_path).request_entries(**params)  # type: ignore[arg-type]
    assert (answer.status_code, answer.json()["code"]) == (400, "invalid")


async def test_followers_beyond_the_bound_are_sent_elsewhere(tmp_path: Path) -> None:
    feed = FeedServer(tmp_path, max_streams=2)
    feed.commit("w1")
    async with feed.open_stream(), feed.open_stream():
        refused = await feed.request_entries(seconds=10)
        assert (refused.status_code, refused.headers["retry-after"]) == (429, "1")
        assert refused.json()["code"] == "busy"
        # A request for a single message does not count as a stream.
        assert len((await feed.fetch_batch()).frames) == 1
    await wait_within_deadline(lambda: feed.router.streams == 0)
    async with feed.open_stream() as stream:
        assert (await stream.read_batch()).source.commit == 1


async def test_a_snapshot_comes_whole_or_in_ranges_of_the_same_file(tmp_path: Path) -> None:
    feed = FeedServer(tmp_path)
    feed.commit("w1", "w2")
    whole = await feed.http.get("/feed/snapshot")
    head, machine = read_snapshot_stream(io.BytesIO(whole.content))
    assert machine.chain == feed.voter.machine.chain
    assert whole.headers["ringrift-cluster"] == head.cluster_id == "memory"
    assert (whole.headers["ringrift-index"], whole.headers["ringrift-term"]) == ("2", "1")
    assert whole.headers["ringrift-chain"] == machine.chain.hex()
    etag = whole.headers["etag"]
    part = await feed.http.get("/feed/snapshot", headers={"range": "bytes=10-", "if-range": etag})
    assert (part.status_code, part.content) == (206, whole.content[10:])
    feed.commit("w3")
    newer = await feed.http.get("/feed/snapshot", headers={"range": "bytes=10-", "if-range": etag})
    assert newer.status_code == 200
    assert newer.headers["etag"] != etag


async def test_a_cluster_without_an_id_gives_no_snapshot_yet(tmp_path: Path) -> None:
    feed = FeedServer(tmp_path)
    feed.voter.override_status(cluster_id="")
    answer = await feed.http.get("/feed/snapshot")
    assert (answer.status_code, answer.json()["code"]) == (503, "not_ready")
    assert feed.voter.snapshots == 0


async def test_a_halted_voter_feeds_nobody(tmp_path: Path) -> None:
    feed = FeedServer(tmp_path)
    feed.voter.override_status(halted="the disk is full")
    answer = await feed.request_entries()
    assert (answer.status_code, answer.json()["detail"]) == (503, "the disk is full")

    async def halted(max_behind: int) -> Any:
        raise Halted("the disk is full")

    feed.voter.snapshot_file = halted  # type: ignore[method-assign]
    assert (await feed.http.get("/feed/snapshot")).json()["code"] == "halted"


async def test_the_feed_is_read_only_and_small(tmp_path: Path) -> None:
    feed = FeedServer(tmp_path)
    assert (await feed.http.post("/feed/entries")).status_code == 405
    assert (await feed.http.get("/feed/other")).status_code == 404


async def test_closing_unsubscribes_from_the_voter_and_ends_all_streams(tmp_path: Path) -> None:
    feed = FeedServer(tmp_path)
    feed.commit("w1")
    async with feed.open_stream() as stream, feed.open_stream() as others:
        await stream.read_batch()
        await others.read_batch()
        feed.router.close()
        assert await stream.read_remaining_batches() == []
        assert await others.read_remaining_batches() == []
        assert not feed.voter.window._subscribers
        # A stream requested after closing returns one message and creates no subscription.
        async with feed.open_stream() as late:
            assert len((await late.read_batch()).frames) == 1
            assert await late.read_remaining_batches() == []
    assert not feed.voter.window._subscribers
    assert feed.router.streams == 0
