"""Proposing the commands of controllers to the Raft log."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Sequence
from typing import Any, cast

import httpx
import pytest

from executors.pacing import LoopTimer
from ringrift_cluster.controllers import manager
from ringrift_cluster.controllers.manager import ControllerManager
from statemachine.commands import Command
from statemachine.commands.cluster import PauseCluster
from statemachine.commands.work import AddWork
from statemachine.entries import MAX_ENTRY_BYTES
from statemachine.state import State
from statemachine.types import Input
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import digest_of, join_node
from tests.support.waiting import wait_until_async


@pytest.fixture(autouse=True)
def _in_haste(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(manager, "LEADER_POLL_INTERVAL_S", 0.001)
    monkeypatch.setattr(manager, "MAX_IDLE_PAUSE_S", 0.001)


async def proposals(commands: Sequence[Command]) -> tuple[MemoryReplica, ControllerManager, list[Sequence[bytes]]]:
    """Run one iteration of a controller that returns `commands`, and capture the resulting proposals."""
    replica = MemoryReplica()
    seen: list[Sequence[bytes]] = []
    commit = replica.commit

    def noted(batch: Sequence[bytes]) -> Any:
        seen.append(batch)
        return commit(batch)

    replica.commit = noted  # type: ignore[method-assign]

    def policy(state: State) -> list[Command]:
        return [] if seen else list(commands)

    async with httpx.AsyncClient() as http:
        controllers = ControllerManager(cast(Any, replica), http=http, policies={"test": (policy, 5.0)})
        task = asyncio.create_task(controllers.run())
        while not (controllers.reports["test"].rounds or controllers.reports["test"].failed_rounds):
            await asyncio.sleep(0)
        task.cancel()
    return replica, controllers, seen


async def test_large_commands_are_batched_within_the_entry_size_limit() -> None:
    inputs = tuple(Input(f"games-{n:04d}.npz", digest_of(str(n))) for n in range(1_000))
    trainings = [AddWork(f"training-{n}", "training", f"config{n}", inputs=inputs) for n in range(12)]
    replica, _, seen = await proposals(trainings)
    assert list(replica.machine.state.work) == [f"training-{n}" for n in range(12)]
    assert all(sum(map(len, batch)) < MAX_ENTRY_BYTES for batch in seen)


async def test_a_command_that_the_log_could_not_take_holds_up_none_of_the_others() -> None:
    large = {str(n): "x" * 4_000 for n in range(100)}
    wanted = [AddWork("w1", "selfplay"), AddWork("w" * 97, "selfplay"), AddWork("w2", "selfplay", params=large)]
    replica, controllers, _ = await proposals([*wanted, AddWork("w3", "selfplay")])
    assert list(replica.machine.state.work) == ["w1", "w3"]
    assert controllers.refusals == {"unfit": 2}


async def test_a_rejected_command_is_not_proposed_again_after_every_entry() -> None:
    replica = MemoryReplica()
    wanted = AddWork("w1", "selfplay", template="nobody-set-it")

    async with httpx.AsyncClient() as http:
        controllers = ControllerManager(
            cast(Any, replica), http=http, policies={"test": (lambda state: [wanted], 60.0)}
        )
        task = asyncio.create_task(controllers.run())
        while not (controllers.reports["test"].rounds or controllers.reports["test"].failed_rounds):
            await asyncio.sleep(0)
        for _ in range(20):
            replica.advance_time(100)
            await asyncio.sleep(0.01)
        task.cancel()
    assert controllers.refusals == {"invalid": 1}


async def test_a_paused_cluster_is_left_as_it_is_until_it_goes_on() -> None:
    replica = MemoryReplica()
    replica.commit_commands(PauseCluster(paused=True, reason="power work"))

    def adding(name: str) -> manager.Policy:
        return lambda state: [] if name in state.work else [AddWork(name, "selfplay")]

    async with httpx.AsyncClient() as http:
        policies = {name: (adding(name), 0.01) for name in ("test", manager.UPGRADE_CONTROLLER)}
        controllers = ControllerManager(cast(Any, replica), http=http, policies=policies)
        task = asyncio.create_task(controllers.run())
        async with asyncio.timeout(30):
            while min(controllers.reports[name].rounds for name in policies) < 3:
                await asyncio.sleep(0.001)
            assert list(replica.machine.state.work) == [manager.UPGRADE_CONTROLLER]
            replica.commit_commands(PauseCluster(paused=False))
            while "test" not in replica.machine.state.work:
                await asyncio.sleep(0.001)
        task.cancel()


async def test_a_controller_with_a_backlog_runs_again_without_waiting() -> None:
    replica = MemoryReplica()
    left = [AddWork(f"w{n}", "selfplay") for n in range(3 * manager.MAX_BATCH_COMMANDS + 5)]

    def policy(state: State) -> list[Command]:
        found = left[: manager.MAX_BATCH_COMMANDS]
        del left[: manager.MAX_BATCH_COMMANDS]
        return list(found)

    async with httpx.AsyncClient() as http:
        controllers = ControllerManager(cast(Any, replica), http=http, policies={"test": (policy, 600.0)})
        task = asyncio.create_task(controllers.run())
        async with asyncio.timeout(30):
            while len(replica.machine.state.work) < 3 * manager.MAX_BATCH_COMMANDS + 5:
                await asyncio.sleep(0.001)
        task.cancel()


async def test_a_controller_runs_again_as_soon_as_its_inputs_change_and_not_before() -> None:
    replica = MemoryReplica()
    runs: dict[str, list[int]] = {"work": [], "peers": []}

    def count_rows(table: str) -> manager.Policy:
        def policy(state: State) -> list[Command]:
            runs[table].append(len(getattr(state, table)))
            return []

        return policy

    async def wait_until_seen(table: str, count: int) -> None:
        while count not in runs[table]:
            await asyncio.sleep(0)

    async with httpx.AsyncClient() as http, asyncio.timeout(30):
        policies = {table: (count_rows(table), 600.0) for table in runs}
        task = asyncio.create_task(ControllerManager(cast(Any, replica), http=http, policies=policies).run())
        await wait_until_seen("peers", 0)
        for count in range(1, 6):
            replica.commit_commands(AddWork(f"w{count}", "selfplay"))
            replica.advance_time(1_000)
            await wait_until_seen("work", count)
        assert runs["peers"] == [0]
        replica.commit_commands(join_node("a"))
        await wait_until_seen("peers", 1)
        task.cancel()


async def test_controllers_continue_after_the_process_was_frozen_during_a_run(monkeypatch) -> None:
    monkeypatch.setattr(manager, "MAX_COUNTED_RUN_S", 0.001)
    monkeypatch.setattr(manager, "MAX_COUNTED_FIT_S", 0.001)
    times_s = itertools.count(step=600)
    async with httpx.AsyncClient() as http:
        controllers = ControllerManager(
            MemoryReplica(),
            http=http,
            policies={"test": (lambda state: [], 0.001)},
            monotonic_s=times_s.__next__,
            thread_time_s=times_s.__next__,
        )
        task = asyncio.create_task(controllers.run())
        await wait_until_async(lambda: all(controllers.reports[name].rounds > 1 for name in ("test", "target_elo")))
        task.cancel()


@pytest.mark.parametrize("name", sorted(manager.DISPATCHERS))
async def test_a_dispatcher_sees_changes_that_precede_the_commit_of_its_commands(name: str) -> None:
    replica = MemoryReplica()

    def add_next_item(state: State) -> list[Command]:
        return [AddWork(f"w{len(state.work)}", "selfplay")] if len(state.work) < 3 else []

    async with httpx.AsyncClient() as http:
        task = asyncio.create_task(ControllerManager(replica, http=http, policies={name: (add_next_item, 600.0)}).run())
        await wait_until_async(lambda: len(replica.machine.state.work) == 3)
        task.cancel()
    assert list(replica.machine.state.work) == ["w0", "w1", "w2"]


@pytest.mark.parametrize("name", sorted(manager.DISPATCHERS))
async def test_a_free_slot_waits_neither_for_a_fixed_time_nor_for_a_busy_machine(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(manager, "MAX_IDLE_DISPATCH_PAUSE_S", 600.0)
    replica, wall_times_s = MemoryReplica(), [0.0]

    def add_next_item_slowly(state: State) -> list[Command]:
        wall_times_s[0] += 600
        return [AddWork(f"w{len(state.work)}", "selfplay")] if len(state.work) < 20 else []

    async with httpx.AsyncClient() as http:
        policies = {name: (add_next_item_slowly, 600.0)}
        controllers = ControllerManager(replica, http=http, policies=policies, monotonic_s=lambda: wall_times_s[0])
        task = asyncio.create_task(controllers.run())
        await wait_until_async(lambda: len(replica.machine.state.work) == 20)
        task.cancel()
    assert controllers.commands == 20


@pytest.mark.parametrize("duration_s", [0.001, 0.01, 0.1, 1.0])
def test_slow_controllers_leave_time_for_consensus(duration_s: float) -> None:
    factors = (
        manager.DISPATCH_SLEEP_FACTOR if name in manager.DISPATCHERS else manager.SLEEP_FACTOR
        for name in manager.POLICIES
    )
    pauses_s = (LoopTimer(0.0).compute_pause_s(duration_s, factor) for factor in factors)
    assert sum(duration_s / (duration_s + pause_s) for pause_s in pauses_s) < 0.8


async def test_controllers_that_wake_together_run_in_separate_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    replica = MemoryReplica()
    read_at_once = replica.read
    queued_runs: list[object] = []
    queue_lengths = set()

    async def read_in_next_turn(query: Any) -> Any:
        queued_runs.append(query)
        await asyncio.sleep(0)
        queue_lengths.add(len(queued_runs))
        queued_runs.remove(query)
        return await read_at_once(query)

    monkeypatch.setattr(replica, "read", read_in_next_turn)
    async with httpx.AsyncClient() as http:
        controllers = ControllerManager(replica, http=http)
        await asyncio.gather(
            *(controllers._run_controller_once(name, policy) for name, (policy, _) in manager.POLICIES.items())
        )
    assert queue_lengths == {1}
