"""Heartbeats are gathered, proposed together, and acknowledged only once they are applied."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest
from msgspec.structs import astuple

from ringrift_cluster.controllers.health.heartbeat_batches import STALE_S, HeartbeatCollector
from statemachine.commands import decode_command
from statemachine.commands.base import MAX_COMMAND_BYTES
from statemachine.commands.peers import JoinPeer, RecordHeartbeats
from statemachine.errors import Code, Refused
from statemachine.replica import NoLeader
from statemachine.types import Beat, Gpu, JobProgress, MachineLoad, NotReadyCode, PeerFacts
from tests.support.memory_replica import MemoryReplica


async def joined(*names: str) -> MemoryReplica:
    replica = MemoryReplica()
    for name in names:
        replica.commit_commands(JoinPeer(name, 1, f"boot-{name}", "follower", f"http://{name}", PeerFacts(cpu_slots=1)))
    replica.proposed.clear()
    return replica


@contextlib.asynccontextmanager
async def running(collector: HeartbeatCollector) -> AsyncIterator[None]:
    task = asyncio.create_task(collector.run())
    try:
        yield
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


async def test_beats_that_arrive_together_leave_as_one_command() -> None:
    replica = await joined("a", "b", "c")
    collector = HeartbeatCollector(replica, every_s=0.0, monotonic_s=lambda: 0.0)
    waiting = [asyncio.create_task(collector.record(Beat(name, 1))) for name in "abc"]
    await asyncio.sleep(0)
    async with running(collector):
        indexes = await asyncio.gather(*waiting)
    assert len(set(indexes)) == 1
    (command,) = [decode_command(data) for data in replica.proposed]
    assert isinstance(command, RecordHeartbeats)
    assert sorted(beat.peer for beat in command.beats) == ["a", "b", "c"]


async def test_a_newer_beat_of_one_peer_replaces_the_one_that_waits_and_answers_both() -> None:
    replica = await joined("a")
    collector = HeartbeatCollector(replica, every_s=0.0, monotonic_s=lambda: 0.0)
    facts = PeerFacts(cpu_slots=3)
    first = asyncio.create_task(collector.record(Beat("a", 1, facts)))
    await asyncio.sleep(0)
    second = asyncio.create_task(collector.record(Beat("a", 1, None, (JobProgress("j", 1, {"games": 5}),))))
    await asyncio.sleep(0)
    async with running(collector):
        assert await first == await second
    (command,) = [decode_command(data) for data in replica.proposed]
    assert isinstance(command, RecordHeartbeats)
    (beat,) = command.beats
    assert beat.facts == facts, "the facts of the older beat are not lost"
    assert beat.progress[0].counts == {"games": 5}


async def test_a_newer_beat_keeps_every_field_that_it_omits() -> None:
    replica = await joined("a")
    collector = HeartbeatCollector(replica, every_s=0.0, monotonic_s=lambda: 0.0)
    progress = (JobProgress("j", 1, {"games": 5}),)
    full_beat = Beat(
        "a", 1, PeerFacts(), progress, MachineLoad(1, 1), {}, (), {}, NotReadyCode.PREEMPTED, ("torch",), 9, 34
    )
    assert None not in astuple(full_beat), "give each field of a heartbeat a value"
    acknowledgements = [asyncio.create_task(collector.record(beat)) for beat in (full_beat, Beat("a", 1))]
    await asyncio.sleep(0)
    async with running(collector):
        await asyncio.gather(*acknowledgements)
    assert [decode_command(data) for data in replica.proposed] == [RecordHeartbeats((full_beat,))]


@pytest.mark.parametrize(
    "beat",
    [
        Beat("b", 1, PeerFacts(gpus=(Gpu("not a name"),))),
        Beat("b", 1, None, (JobProgress("j", 1, {"games": 2**41}),)),
        Beat("b", 1, None, (JobProgress("j", 1, {"games": 2**65}),)),
        Beat("b", 1, PeerFacts(hostname="\udcff")),
    ],
    ids=["a GPU of no name", "a count that is too large", "a number that no wire has", "text that is no UTF-8"],
)
async def test_an_invalid_heartbeat_is_rejected_without_affecting_its_batch(beat: Beat) -> None:
    replica = await joined("a", "b")
    collector = HeartbeatCollector(replica, every_s=0.0, monotonic_s=lambda: 0.0)
    good = asyncio.create_task(collector.record(Beat("a", 1)))
    bad = asyncio.create_task(collector.record(beat))
    await asyncio.sleep(0)
    async with running(collector):
        assert await good > 0
        with pytest.raises(Refused, match=r"\bb\b") as refused:
            await bad
    assert refused.value.code == Code.INVALID


@pytest.mark.parametrize(
    ("beat", "code"), [(Beat("stranger", 1), Code.NOT_FOUND), (Beat("a", 0), Code.STALE_INCARNATION)]
)
async def test_the_state_machine_rejects_only_the_offending_heartbeat(beat: Beat, code: Code) -> None:
    replica = await joined("a", "b")
    collector = HeartbeatCollector(replica, every_s=0.0, monotonic_s=lambda: 0.0)
    refused = asyncio.create_task(collector.record(beat))
    taken = asyncio.create_task(collector.record(Beat("b", 1)))
    await asyncio.sleep(0)
    async with running(collector):
        await taken
        with pytest.raises(Refused) as caught:
            await refused
    assert caught.value.code == code


async def test_a_stale_heartbeat_is_dropped_and_reported() -> None:
    now = 0.0
    replica = await joined("a")
    collector = HeartbeatCollector(replica, every_s=0.0, monotonic_s=lambda: now)
    late = asyncio.create_task(collector.record(Beat("a", 1)))
    await asyncio.sleep(0)
    now = STALE_S + 1
    async with running(collector):
        with pytest.raises(NoLeader, match="'a'"):
            await late
    assert replica.proposed == []


async def test_without_a_leader_nobody_is_acknowledged() -> None:
    replica = await joined("a")
    replica.proposal_error = NoLeader("nobody leads")
    collector = HeartbeatCollector(replica, every_s=0.0, monotonic_s=lambda: 0.0)
    async with running(collector):
        with pytest.raises(NoLeader):
            await collector.record(Beat("a", 1))


async def test_heartbeats_full_of_progress_never_make_a_command_that_is_too_large() -> None:
    names = [f"n{n}" for n in range(120)]
    replica = await joined(*names)
    collector = HeartbeatCollector(replica, every_s=0.0, monotonic_s=lambda: 0.0)
    told = tuple(JobProgress(f"selfplay-hex8_2p-{k}.1", k, {"games": k, "positions": 9 * k}) for k in range(64))
    waiting = [asyncio.create_task(collector.record(Beat(name, 1, None, told))) for name in names]
    await asyncio.sleep(0)
    async with running(collector):
        await asyncio.gather(*waiting)
    assert len(replica.proposed) > 1
    assert all(len(data) < MAX_COMMAND_BYTES for data in replica.proposed)
