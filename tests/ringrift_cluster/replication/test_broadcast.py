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


async def crowd(stack: AsyncExitStack, desk: FeedServer, count: int) -> list[FeedStream]:
    """Open `count` follower streams that are caught up and share the broadcast."""
    made = [await stack.enter_async_context(desk.listening()) for _ in range(count)]
    for words in made:
        await words.next()
    await wait_within_deadline(lambda: len(desk.router._broadcast._broadcast_group) == count)
    return made


async def test_stream_sends_existing_entries_and_then_new_ones(tmp_path: Path) -> None:
    desk = FeedServer(tmp_path, keepalive_interval_s=NEVER_S)
    desk.commit("w1", "w2")
    async with desk.listening() as words:
        first = await words.next()
        assert [f.index for f in first.frames] == [1, 2]
        desk.commit("w3")
        second = await words.next()
        assert [f.index for f in second.frames] == [3]
        assert second.source.chain == desk.voter.machine.chain
        assert second.source.clock_ms >= first.source.clock_ms


async def test_individual_and_shared_streams_send_the_same_data(tmp_path: Path) -> None:
    desk = FeedServer(tmp_path)
    desk.commit(*(f"w{n}" for n in range(30)))
    async with desk.listening() as early, desk.listening(20, desk.chain_at(20)) as late:
        desk.commit(*(f"x{n}" for n in range(30)))
        assert await early.entries(60) == list(range(1, 61))
        assert await late.entries(40) == list(range(21, 61))


async def test_burst_is_encoded_once_for_all_followers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    desk = FeedServer(tmp_path, keepalive_interval_s=NEVER_S, delay_per_follower_s=0.01, max_batch_delay_s=0.2)
    async with AsyncExitStack() as stack:
        followers = await crowd(stack, desk, 20)
        made: list[protocol.StreamBatch] = []

        def counting(batch: protocol.StreamBatch) -> bytes:
            made.append(batch)
            return message(batch)

        message = protocol.encode_message
        monkeypatch.setattr(protocol, "encode_message", counting)
        desk.commit("w1", "w2", "w3")
        assert {tuple(await words.entries(3)) for words in followers} == {(1, 2, 3)}
        assert len(made) <= 2


async def test_updates_are_batched_only_for_many_followers(tmp_path: Path) -> None:

    # The second group of followers joins the first, and both groups are counted.
    async def crowd(stack: AsyncExitStack, desk: FeedServer, count: int) -> None:
        for _ in range(count):
            await stack.enter_async_context(desk.listening(*_newest(desk)))
        at_least = desk.router.streams
        await wait_within_deadline(lambda: len(desk.router._broadcast._broadcast_group) == at_least)

    desk = FeedServer(tmp_path, keepalive_interval_s=NEVER_S, delay_per_follower_s=0.001, max_batch_delay_s=0.03)
    async with AsyncExitStack() as stack:
        await crowd(stack, desk, 3)
        desk.commit("w1")
        await wait_within_deadline(lambda: desk.router._broadcast._index == 1)
        assert desk.router._broadcast._pause_s < 0.03
        await crowd(stack, desk, 60)
        desk.commit("w2")
        await wait_within_deadline(lambda: desk.router._broadcast._index == 2)
        assert desk.router._broadcast._pause_s >= 0.03


def _newest(desk: FeedServer) -> tuple[int, str]:
    index = desk.voter.machine.index
    return (index, desk.chain_at(index)) if index else (0, "00" * 32)


async def test_idle_voter_sends_its_position_in_each_heartbeat(tmp_path: Path) -> None:
    desk = FeedServer(tmp_path, keepalive_interval_s=BEAT_S)
    desk.commit("w1")
    async with desk.listening() as words:
        await words.next()
        desk.voter.override_status(contact_age_ms=2_500)
        told = await words.until(lambda batch: batch.source.contact_age_ms == 2_500)
        assert (told.frames, told.source.index, told.source.commit) == ([], 1, 1)
        assert told.source.chain == desk.voter.machine.chain


async def test_an_index_without_an_entry_is_told_before_the_next_beat(tmp_path: Path) -> None:
    desk = FeedServer(tmp_path, keepalive_interval_s=NEVER_S)
    desk.commit("w1")
    async with AsyncExitStack() as stack:
        (words,) = await crowd(stack, desk, 1)
        status = desk.voter.status()
        desk.voter.status = lambda: replace(status, applied=2, commit=2)  # type: ignore[method-assign]
        desk.voter.window.notify_subscribers()
        told = await words.next()
        assert (told.frames, told.source.through) == ([], 2)


async def test_follower_ahead_of_its_voter_is_notified_until_it_catches_up(tmp_path: Path) -> None:
    desk, other = FeedServer(tmp_path, keepalive_interval_s=BEAT_S), FeedServer(tmp_path)
    for one in (desk, other):
        one.commit("w1")
    other.commit("w2", "w3")
    async with desk.listening(3, other.chain_at(3)) as words:
        for _ in range(3):
            told = await words.next()
            assert (told.frames, told.source.index, told.source.through, told.source.commit) == ([], 3, 3, 1)
        desk.commit("w2", "w3", "w4")
        assert await words.entries(1) == [4]
    async with desk.listening(9, "11" * 32) as words:
        await words.next()
        # A follower that is ahead does not delay the other followers.
        async with desk.listening(4, desk.chain_at(4)) as others:
            await others.next()
            desk.commit("w5")
            assert await others.entries(1) == [5]


async def test_follower_ahead_with_a_divergent_history_is_disconnected(tmp_path: Path) -> None:
    desk = FeedServer(tmp_path, keepalive_interval_s=BEAT_S)
    desk.commit("w1")
    async with desk.listening(2, "11" * 32) as words:
        await words.next()
        desk.commit("w2", "w3")
        assert all(not batch.frames for batch in await words.rest())


async def test_slow_reader_receives_all_entries_without_buffering(tmp_path: Path) -> None:
    desk = FeedServer(tmp_path, keep=20_000)
    async with AsyncExitStack() as stack:
        slow, quick = await crowd(stack, desk, 2)
        count = 0
        while not slow.pipe.is_write_buffer_full:
            desk.commit(*(f"w{n}" for n in range(count, count + 500)))
            assert await quick.entries(500) == list(range(count + 1, count + 501))
            count += 500
        held = slow.pipe._unread
        desk.commit(*(f"x{n}" for n in range(1000)))
        assert len(await quick.entries(1000)) == 1000
        assert slow.pipe._unread <= held + 2 * protocol.TARGET_BATCH_BYTES
        assert await slow.entries(count + 1000) == list(range(1, count + 1001))
        # Once it has caught up, the slow reader rejoins the shared broadcast.
        await wait_within_deadline(lambda: len(desk.router._broadcast._broadcast_group) == 2)


async def test_a_slow_reader_that_fell_out_of_the_window_is_ended(tmp_path: Path) -> None:
    desk = FeedServer(tmp_path, keep=50)
    async with AsyncExitStack() as stack:
        slow, quick = await crowd(stack, desk, 2)
        count = 0
        while not slow.pipe.is_write_buffer_full:
            desk.commit(*(f"w{n}" for n in range(count, count + 50)))
            await quick.entries(50)
            count += 50
        for start in range(count, count + 500, 50):
            desk.commit(*(f"w{n}" for n in range(start, start + 50)))
            await quick.entries(50)
        got = [frame.index for batch in await slow.rest() for frame in batch.frames]
        assert got == list(range(1, len(got) + 1))
        assert len(got) < count + 500


@pytest.mark.parametrize("what", ["token", "time", "halted", "cluster", "history"])
async def test_a_stream_ends_when_its_reason_to_go_on_is_over(tmp_path: Path, what: str) -> None:
    desk = FeedServer(tmp_path, keepalive_interval_s=BEAT_S)
    desk.commit("w1")
    async with AsyncExitStack() as stack:
        chain = desk.chain_at(1)
        seconds = 0.1 if what == "time" else 60.0
        words = await stack.enter_async_context(_named(desk, chain, seconds))
        await words.next()
        match what:
            case "token":
                desk.good = False
            case "halted":
                desk.voter.override_status(halted="the disk is full")
            case "cluster":
                desk.voter.override_status(cluster_id="newer")
            case "history":
                # Simulate a snapshot that replaces the log.
                desk.voter.window.reset_to_snapshot(500)
        assert all(not batch.frames for batch in await words.rest())
        await wait_within_deadline(lambda: desk.router.streams == 0)
        assert not desk.router._broadcast._broadcast_group


def _named(desk: FeedServer, chain: str, seconds: float) -> Any:
    desk.voter.override_status(cluster_id="memory")
    return desk.listening(1, chain, seconds, cluster="memory")


async def test_disconnected_follower_is_removed(tmp_path: Path) -> None:
    desk = FeedServer(tmp_path, keepalive_interval_s=BEAT_S)
    async with desk.listening() as words:
        await words.next()
        async with desk.listening() as other:
            await other.next()
        await wait_within_deadline(lambda: desk.router.streams == 1)
        desk.commit("w1")
        assert await words.entries(1) == [1]
    await wait_within_deadline(lambda: desk.router.streams == 0 and not desk.router._broadcast._broadcast_group)


async def test_a_crowd_is_written_to_in_slices(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_STREAMS_PER_YIELD", 5)
    desk = FeedServer(tmp_path, keepalive_interval_s=NEVER_S)
    async with AsyncExitStack() as stack:
        followers = await crowd(stack, desk, 23)
        desk.commit("w1")
        seen = set()
        while len(seen) < 3:
            seen.add(sum(bool(words.pipe._parts) for words in followers))
            await asyncio.sleep(0)
        assert {tuple(await words.entries(1)) for words in followers} == {(1,)}


async def test_a_fault_of_the_writer_ends_the_streams(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    desk = FeedServer(tmp_path, keepalive_interval_s=BEAT_S)
    async with AsyncExitStack() as stack:
        (words,) = await crowd(stack, desk, 1)

        def fails(index: int, limit: int = 1000) -> Any:
            raise ZeroDivisionError

        monkeypatch.setattr(desk.voter, "applied_entries_after", fails)
        assert all(not batch.frames for batch in await words.rest())
