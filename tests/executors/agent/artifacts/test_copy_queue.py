"""The order and the concurrency of background copies."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator

import pytest

from executors.agent.artifacts.copy_queue import CopyQueue, Urgency
from executors.storage.limits import LARGE_FILE_BYTES
from statemachine.artifacts.replication import PlannedCopy
from tests.support.waiting import wait_until_async


class HeldCopies:
    """A queue whose copies run until the test finishes them."""

    def __init__(self) -> None:
        self.queue = CopyQueue()
        self.started: list[str] = []
        self.finished: dict[str, asyncio.Event] = defaultdict(asyncio.Event)

    def add(self, *copies: PlannedCopy, urgency: Urgency = Urgency.REQUIRED) -> None:
        self.queue.add_copies(copies, self._transfer, urgency)

    async def _transfer(self, copy: PlannedCopy) -> bool:
        self.started.append(copy.digest)
        await self.finished[copy.digest].wait()
        if copy.digest == "broken":
            raise RuntimeError("a bug")
        return copy.digest != "refused"

    async def expect_started(self, *digests: str) -> None:
        await wait_until_async(lambda: len(self.started) >= len(digests))
        assert self.started == list(digests)


@pytest.fixture
async def held() -> AsyncIterator[HeldCopies]:
    copies = HeldCopies()
    yield copies
    await copies.queue.cancel_copies()
    assert copies.queue.is_idle


def plan_copy(digest: str, size_bytes: int = LARGE_FILE_BYTES + 1, target: str = "s", **fields: object) -> PlannedCopy:
    return PlannedCopy(digest, size_bytes, "model", target, "", (), **fields)


async def test_small_and_awaited_files_pass_large_ones(held: HeldCopies) -> None:
    held.add(*map(plan_copy, "abcd"))
    held.add(plan_copy("small", 1))
    await held.expect_started("a", "b", "small")
    held.queue.set_awaited_digests(["d"])
    await held.expect_started("a", "b", "small", "d")


async def test_files_without_a_durable_copy_go_first(held: HeldCopies) -> None:
    held.add(*map(plan_copy, "ab"), plan_copy("spare", has_durable_copy=True))
    held.finished["a"].set()
    held.add(plan_copy("only"))
    await held.expect_started("a", "b", "only")


async def test_a_file_is_sent_to_one_target_at_a_time_and_is_not_queued_twice(held: HeldCopies) -> None:
    for _ in range(2):
        held.add(plan_copy("a"), plan_copy("a", target="other"))
    await held.expect_started("a")
    held.finished["a"].set()
    await held.queue.wait_until_idle()
    assert held.started == ["a", "a"]


async def test_a_large_copy_pauses_until_no_awaited_file_runs_or_it_is_awaited_itself(held: HeldCopies) -> None:
    held.queue.set_awaited_digests(["urgent"])
    held.add(*map(plan_copy, ("a", "b", "urgent")))
    first, second = (asyncio.create_task(held.queue.yield_to_awaited_files(plan_copy(name))) for name in "ab")
    await held.expect_started("urgent", "a", "b")
    held.queue.set_awaited_digests(["urgent", "a"])
    await first
    assert not second.done()
    held.finished["urgent"].set()
    held.finished["a"].set()
    await second


async def test_a_failure_frees_its_slot_and_is_remembered_during_the_retry(held: HeldCopies) -> None:
    held.add(*map(plan_copy, ("broken", "refused", "next")))
    for event in map(held.finished.__getitem__, ("broken", "refused", "next")):
        event.set()
    await held.queue.wait_until_idle()
    assert (held.started[-1], held.queue.is_retrying) == ("next", False)
    held.add(plan_copy("refused"))
    assert held.queue.is_retrying


async def test_optional_copies_take_no_slot_of_required_copies_or_of_each_other(held: HeldCopies) -> None:
    held.add(*map(plan_copy, ("spare", "next spare")), urgency=Urgency.SPARE)
    held.add(*map(plan_copy, ("model", "games")), urgency=Urgency.PREFETCH)
    held.add(*map(plan_copy, ("a", "games")))
    await held.expect_started("spare", "model", "a", "games")


async def test_nothing_waits_for_an_optional_copy(held: HeldCopies) -> None:
    held.queue.set_awaited_digests(["model"])
    held.add(*map(plan_copy, ("model", "games")), urgency=Urgency.PREFETCH)
    await held.expect_started("model")
    await held.queue.yield_to_awaited_files(plan_copy("checkpoint"))
    await held.queue.wait_until_idle()
    assert not held.queue.has_copy("games", "s")
    assert held.queue.list_awaited_copies() == []


async def test_a_required_copy_is_attempted_after_the_optional_copy_of_its_file(held: HeldCopies) -> None:
    for _ in range(2):
        held.add(plan_copy("a"), urgency=Urgency.PREFETCH)
    held.add(plan_copy("a"))
    assert not held.queue.is_idle
    held.finished["a"].set()
    await held.queue.wait_until_idle()
    assert held.started == ["a", "a"]
