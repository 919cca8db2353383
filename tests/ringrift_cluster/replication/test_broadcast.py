from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.replication import broadcast as module
from ringrift_cluster.replication import protocol
from tests.support.follower_replica import wait_within_deadline
from tests.support.replication_feed import FeedServer, FeedStream

BEAT_S = 0.02
#: A heartbeat interval long enough that no heartbeat is sent during a test.
NEVER_S = 60.0


async def crowd(stack: AsyncExitStack, feed: FeedServer, count: int) -> list[FeedStream]:
    """Open `count` follower streams that are caught up and share the broadcast."""
    made = [await stack.enter_async_context(feed.open_stream()) for _ in range(count)]
    for stream in made:
        await stream.read_batch()
    await wait_within_deadline(lambda: len(feed.router._broadcast._broadcast_group) == count)
    return made


async def test_stream_sends_existing_entries_and_then_new_ones(tmp_path: Path) -> None:
    feed = FeedServer(tmp_path, keepalive_interval_s=NEVER_S)
    feed.commit("w1", "w2")
    async with feed.open_stream() as stream:
        first = await stream.read_batch()
        assert [f.index for f in first.frames] == [1, 2]
        feed.commit("w3")
        second = await stream.read_batch()
        assert [f.index for f in second.frames] == [3]
        assert second.source.chain == feed.voter.machine.chain
        assert second.source.clock_ms >= first.source.clock_ms


async def test_individual_and_shared_streams_send_the_same_data(tmp_path: Path) -> None:
    feed = FeedServer(tmp_path)
    feed.commit(*(f"w{n}" for n in range(30)))
    async with feed.open_stream() as early, feed.open_stream(20, feed.chain_at(20)) as late:
        feed.commit(*(f"x{n}" for n in range(30)))
        assert await early.read_entry_indexes(60) == list(range(1, 61))
        assert await late.read_entry_indexes(40) == list(range(21, 61))


async def test_burst_is_encoded_once_for_all_followers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    feed = FeedServer(tmp_path, keepalive_interval_s=NEVER_S, delay_per_follower_s=0.01, max_batch_delay_s=0.2)
    async with AsyncExitStack() as stack:
        followers = await crowd(stack, feed, 20)
        made: list[protocol.StreamBatch] = []

        def counting(batch: protocol.StreamBatch) -> bytes:
            made.append(batch)
            return message(batch)

        message = protocol.encode_message
        monkeypatch.setattr(protocol, "encode_message", counting)
        feed.commit("w1", "w2", "w3")
        assert {tuple(await stream.read_entry_indexes(3)) for stream in followers} == {(1, 2, 3)}
        assert len(made) <= 2


async def test_updates_are_batched_only_for_many_followers(tmp_path: Path) -> None:

    # The second group of followers joins the first, and both groups are counted.
    async def crowd(stack: AsyncExitStack, feed: FeedServer, count: int) -> None:
        for _ in range(count):
            await stack.enter_async_context(feed.open_stream(*_newest(feed)))
        at_least = feed.router.streams
        await wait_within_deadline(lambda: len(feed.router._broadcast._broadcast_group) == at_least)

    feed = FeedServer(tmp_path, keepalive_interval_s=NEVER_S, delay_per_follower_s=0.001, max_batch_delay_s=0.03)
    async with AsyncExitStack() as stack:
        await crowd(stack, feed, 3)
        feed.commit("w1")
        await wait_within_deadline(lambda: feed.router._broadcast._index == 1)
        assert feed.router._broadcast._pause_s < 0.03
        await crowd(stack, feed, 60)
        feed.commit("w2")
        await wait_within_deadline(lambda: feed.router._broadcast._index == 2)
        assert feed.router._broadcast._pause_s >= 0.03


def _newest(feed: FeedServer) -> tuple[int, str]:
    index = feed.voter.machine.index
    return (index, feed.chain_at(index)) if index else (0, "00" * 32)


async def test_idle_voter_sends_its_position_in_each_heartbeat(tmp_path: Path) -> None:
    feed = FeedServer(tmp_path, keepalive_interval_s=BEAT_S)
    feed.commit("w1")
    async with feed.open_stream() as stream:
        await stream.read_batch()
        feed.voter.override_status(contact_age_ms=2_500)
        told = await stream.read_until(lambda batch: batch.source.contact_age_ms == 2_500)
        assert (told.frames, told.source.index, told.source.commit) == ([], 1, 1)
        assert told.source.chain == feed.voter.machine.chain


async def test_an_index_without_an_entry_is_told_before_the_next_beat(tmp_path: Path) -> None:
    feed = FeedServer(tmp_path, keepalive_interval_s=NEVER_S)
    feed.commit("w1")
    async with AsyncExitStack() as stack:
        (stream,) = await crowd(stack, feed, 1)
        status = feed.voter.status()
        feed.voter.status = lambda: replace(status, applied=2, commit=2)  # type: ignore[method-assign]
        feed.voter.window.notify_subscribers()
        told = await stream.read_batch()
        assert (told.frames, told.source.through) == ([], 2)


async def test_follower_ahead_of_its_voter_is_notified_until_it_catches_up(tmp_path: Path) -> None:
    feed, other = FeedServer(tmp_path, keepalive_interval_s=BEAT_S), FeedServer(tmp_path)
    for one in (feed, other):
        one.commit("w1")
    other.commit("w2", "w3")
    async with feed.open_stream(3, other.chain_at(3)) as stream:
        for _ in range(3):
            told = await stream.read_batch()
            assert (told.frames, told.source.index, told.source.through, told.source.commit) == ([], 3, 3, 1)
        feed.commit("w2", "w3", "w4")
        assert await stream.read_entry_indexes(1) == [4]
    async with feed.open_stream(9, "11" * 32) as stream:
        await stream.read_batch()
        # A follower that is ahead does not delay the other followers.
        async with feed.open_stream(4, feed.chain_at(4)) as others:
            await others.read_batch()
            feed.commit("w5")
            assert await others.read_entry_indexes(1) == [5]


async def test_follower_ahead_with_a_divergent_history_is_disconnected(tmp_path: Path) -> None:
    feed = FeedServer(tmp_path, keepalive_interval_s=BEAT_S)
    feed.commit("w1")
    async with feed.open_stream(2, "11" * 32) as stream:
        await stream.read_batch()
        feed.commit("w2", "w3")
        assert all(not batch.frames for batch in await stream.read_remaining_batches())


async def test_slow_reader_receives_all_entries_without_buffering(tmp_path: Path) -> None:
    feed = FeedServer(tmp_path, keep=20_000)
    async with AsyncExitStack() as stack:
        slow, quick = await crowd(stack, feed, 2)
        count = 0
        while not slow.pipe.is_write_buffer_full:
            feed.commit(*(f"w{n}" for n in range(count, count + 500)))
            assert await quick.read_entry_indexes(500) == list(range(count + 1, count + 501))
            count += 500
        held = slow.pipe._unread
        feed.commit(*(f"x{n}" for n in range(1000)))
        assert len(await quick.read_entry_indexes(1000)) == 1000
        assert slow.pipe._unread <= held + 2 * protocol.TARGET_BATCH_BYTES
        assert await slow.read_entry_indexes(count + 1000) == list(range(1, count + 1001))
        # Once it has caught up, the slow reader rejoins the shared broadcast.
        await wait_within_deadline(lambda: len(feed.router._broadcast._broadcast_group) == 2)


async def test_a_slow_reader_that_fell_out_of_the_window_is_ended(tmp_path: Path) -> None:
    feed = FeedServer(tmp_path, keep=50)
    async with AsyncExitStack() as stack:
        slow, quick = await crowd(stack, feed, 2)
        count = 0
        while not slow.pipe.is_write_buffer_full:
            feed.commit(*(f"w{n}" for n in range(count, count + 50)))
            await quick.read_entry_indexes(50)
            count += 50
        for start in range(count, count + 500, 50):
            feed.commit(*(f"w{n}" for n in range(start, start + 50)))
            await quick.read_entry_indexes(50)
        got = [frame.index for batch in await slow.read_remaining_batches() for frame in batch.frames]
        assert got == list(range(1, len(got) + 1))
        assert len(got) < count + 500


@pytest.mark.parametrize("what", ["token", "time", "halted", "cluster", "history"])
async def test_a_stream_ends_when_its_reason_to_go_on_is_over(tmp_path: Path, what: str) -> None:
    feed = FeedServer(tmp_path, keepalive_interval_s=BEAT_S)
    feed.commit("w1")
    async with AsyncExitStack() as stack:
        chain = feed.chain_at(1)
        seconds = 0.1 if what == "time" else 60.0
        stream = await stack.enter_async_context(_named(feed, chain, seconds))
        await stream.read_batch()
        match what:
            case "token":
                feed.is_token_valid = False
            case "halted":
                feed.voter.override_status(halted="the disk is full")
            case "cluster":
                feed.voter.override_status(cluster_id="newer")
            case "history":
                # Simulate a snapshot that replaces the log.
                feed.voter.window.reset_to_snapshot(500)
        assert all(not batch.frames for batch in await stream.read_remaining_batches())
        await wait_within_deadline(lambda: feed.router.streams == 0)
        assert not feed.router._broadcast._broadcast_group


def _named(feed: FeedServer, chain: str, seconds: float) -> Any:
    feed.voter.override_status(cluster_id="memory")
    return feed.open_stream(1, chain, seconds, cluster="memory")


async def test_disconnected_follower_is_removed(tmp_path: Path) -> None:
    feed = FeedServer(tmp_path, keepalive_interval_s=BEAT_S)
    async with feed.open_stream() as stream:
        await stream.read_batch()
        async with feed.open_stream() as other:
            await other.read_batch()
        await wait_within_deadline(lambda: feed.router.streams == 1)
        feed.commit("w1")
        assert await stream.read_entry_indexes(1) == [1]
    await wait_within_deadline(lambda: feed.router.streams == 0 and not feed.router._broadcast._broadcast_group)


async def test_a_crowd_is_written_to_in_slices(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_STREAMS_PER_YIELD", 5)
    feed = FeedServer(tmp_path, keepalive_interval_s=NEVER_S)
    async with AsyncExitStack() as stack:
        followers = await crowd(stack, feed, 23)
        feed.commit("w1")
        seen = set()
        while len(seen) < 3:
            seen.add(sum(bool(stream.pipe._parts) for stream in followers))
            await asyncio.sleep(0)
        assert {tuple(await stream.read_entry_indexes(1)) for stream in followers} == {(1,)}


async def test_a_fault_of_the_writer_ends_the_streams(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    feed = FeedServer(tmp_path, keepalive_interval_s=BEAT_S)
    async with AsyncExitStack() as stack:
        (stream,) = await crowd(stack, feed, 1)

        def fails(index: int, limit: int = 1000) -> Any:
            raise ZeroDivisionError

        monkeypatch.setattr(feed.voter, "applied_entries_after", fails)
        assert all(not batch.frames for batch in await stream.read_remaining_batches())


async def test_the_broadcast_continues_after_the_voter_was_frozen_during_a_write(tmp_path: Path, monkeypatch) -> None:
    feed = FeedServer(tmp_path, keepalive_interval_s=BEAT_S)
    write_message = feed.router._broadcast._write_to_broadcast_group

    async def freeze_during_write(message: bytes, previous_index: int) -> float:
        return await write_message(message, previous_index) + 600

    async with AsyncExitStack() as stack:
        (stream,) = await crowd(stack, feed, 1)
        monkeypatch.setattr(feed.router._broadcast, "_write_to_broadcast_group", freeze_during_write)
        for index in (1, 2):
            feed.commit(f"w{index}")
            assert await stream.read_entry_indexes(1) == [index]
