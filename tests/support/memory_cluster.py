"""An in-process cluster: the real state machine behind the protocol that the agent uses."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any

from msgspec.structs import replace

from executors.machine.host import HostClock
from statemachine.cluster.control import MAX_STEP_MS
from statemachine.commands import Command, decode_command, encode_command
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.jobs import ReinstateJob, ReplaceJob
from statemachine.commands.origins import Purpose
from statemachine.commands.peers import RecordHeartbeats, ReportPeerConnection
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.errors import Code, Done, Refused, Result
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.origins import add_item_origin, build_pipeline_origin
from statemachine.replica import CommittedProposal, NoLeader, OutcomeUnknown, ReadResult
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.settings import Timing
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from statemachine.state import State
from statemachine.types import Beat, Input, Needs
from tests.support.manual_clock import ManualClock
from tests.support.memory_replica import MemoryReplica
from tests.support.waiting import wait_until_async

QUICK = Timing(
    heartbeat_ms=100,
    suspect_after_ms=60_000,
    dead_after_ms=120_000,
    lease_ms={"default": 60_000},
    grace_ms=25_000,  # A shim measures the grace period in real time.
    backoff_ms=10,
)
DAY_MS = 86_400_000
#: For tests that advance the clock by minutes or hours at once, during which no agent can send a heartbeat.
PATIENT = replace(
    QUICK,
    suspect_after_ms=DAY_MS // 4,
    dead_after_ms=DAY_MS // 2,
    lease_ms={"default": DAY_MS // 4},
    start_within_ms=DAY_MS // 4,
)


class MemoryCluster(MemoryReplica):
    """A replica that shares a clock with its agents. Can simulate a disconnection and lost responses."""

    def __init__(self, level: int = SUPPORTED_FEATURE_LEVEL, clock: HostClock | None = None) -> None:
        self.clock = clock or ManualClock()
        started_s = self.clock.monotonic_s()
        super().__init__("memory", ("memory",), lambda: round((self.clock.monotonic_s() - started_s) * 1000), level)
        self.advance_time(2, step_ms=1)  # In the state, the time 0 means "never".
        self.is_disconnected = False
        #: Number of upcoming proposals that take effect but raise OutcomeUnknown.
        self.responses_to_lose = 0
        self.commands: list[Command] = []
        self.beats: list[Beat] = []
        #: Number of heartbeats and proposals received while disconnected.
        self.refused_heartbeats = 0
        self.refused_proposals = 0

    @property
    def state(self) -> State:
        return self.machine.state

    def apply(self, *commands: Command) -> list[Result]:
        return list(self.commit([encode_command(command) for command in commands]).results)

    def apply_commands(self, *commands: Command) -> list[Result]:
        """Apply commands that must succeed, as one entry."""
        results = self.apply(*commands)
        assert all(isinstance(r, Done) for r in results), results
        return results

    def change_setting(self, name: str, value: Template | Timing) -> None:
        self.apply_commands(ChangeSetting(name, settings_codec.encode(value)))

    def add_work(
        self,
        work: str,
        template: str,
        params: dict[str, str] | None = None,
        inputs: Sequence[Input] = (),
        work_type: str = "task",
        timeout_ms: int = 0,
        needs: Needs | None = None,
        unique: str = "",
    ) -> None:
        self.apply_commands(
            AddWork(
                work,
                work_type,
                template=template,
                params=params or {},
                inputs=tuple(inputs),
                timeout_ms=timeout_ms,
                needs=needs or Needs(),
                unique=unique,
            )
        )

    def place_work(self, work: str, peer: str, gpus: tuple[str, ...] = ()) -> Job:
        """Grant an item to a peer, as the leader's placement would."""
        self.apply_commands(PlaceWork(work, peer, self.state.peers[peer].incarnation, gpus))
        return self.state.jobs[self.state.work[work].job]

    def add_pipeline_work(self, item: AddWork) -> None:
        self.apply_commands(add_item_origin(item, build_pipeline_origin(Purpose.TRAINING)))

    def replace_job(self, job: Job) -> None:
        """Mark the node of a pipeline job as disconnected, and replace the job. The node's agent keeps running."""
        disconnection = ReportPeerConnection(job.peer, self.state.peers[job.peer].incarnation, True)
        self.apply_commands(disconnection, ReplaceJob(job.job, job.fence))

    def reinstate_job(self, job: Job) -> None:
        connection = ReportPeerConnection(job.peer, self.state.peers[job.peer].incarnation, False)
        self.apply_commands(connection, ReinstateJob(job.job, job.fence))

    def work(self, work: str) -> Work:
        return self.state.work[work]

    def jobs_of(self, work: str) -> list[Job]:
        return [job for job in self.state.jobs.values() if job.work == work]

    def advance_clock(self, duration_s: float) -> None:
        """Advance the clock of the cluster and its agents at once. No agent runs in between."""
        remaining_ms = round(duration_s * 1000)
        while remaining_ms > 0:
            step_ms = min(remaining_ms, MAX_STEP_MS)
            self.clock.advance(step_ms / 1000)
            self.commit(())
            remaining_ms -= step_ms

    def skip_backoff(self, work: str) -> None:
        """Advance the clock until a requeued item may be placed again."""
        self.advance_clock((self.work(work).ready_at_ms - self.state.now_ms) / 1000)

    async def advance_until(self, condition: Callable[[], object], max_heartbeats: int = 1_000) -> None:
        """Advance the clock until `condition` holds, waiting for an agent's request after each heartbeat interval."""

        def count_requests() -> int:
            return len(self.beats) + len(self.commands) + self.refused_heartbeats + self.refused_proposals

        for _ in range(max_heartbeats):
            if condition():
                return
            request_count = count_requests()
            self.advance_clock(self.state.timing.heartbeat_ms / 1000)
            await wait_until_async(lambda before=request_count: count_requests() > before or condition())
        raise AssertionError(f"the condition did not hold within {max_heartbeats} heartbeat intervals")

    # --- the protocol ---------------------------------------------------------------------------------

    async def read[T](self, query: Callable[[State], T], **_: Any) -> ReadResult[T]:
        """Read at any consistency level without an entry, so that simulated faults affect only proposals."""
        return ReadResult(query(self.state), self.machine.index)

    async def propose(self, commands: Sequence[bytes], *, timeout_s: float = 10.0) -> CommittedProposal:
        await asyncio.sleep(0)
        if self.is_disconnected:
            self.refused_proposals += 1
            raise NoLeader("the test has cut the cluster off")
        proposed = self.commit(commands)
        self.commands += map(decode_command, commands)
        if self.responses_to_lose:
            self.responses_to_lose -= 1
            raise OutcomeUnknown("the test has lost the answer")
        return proposed

    async def heartbeat(self, beat: Beat) -> int:
        await asyncio.sleep(0)
        if self.is_disconnected:
            self.refused_heartbeats += 1
            raise NoLeader("the test has cut the cluster off")
        (result,) = self.apply(RecordHeartbeats((beat,)))
        self.beats.append(beat)
        assert isinstance(result, Done)
        if result.value:
            raise Refused(Code(result.value[beat.peer]), str(result.value))
        return self.machine.index
