"""A cluster with the real scheduler and autoscaler, whose rented machines join by themselves and may be broken."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler.instances import ProviderInstance
from ringrift_cluster.extensions.autoscaler.offers import MachineOffer, build_peer_facts
from ringrift_cluster.scheduler.placement import place_work
from statemachine.commands import Command, encode_command
from statemachine.commands.gangs import ReportMemberReady
from statemachine.commands.jobs import CompleteJob, FailJob, ReleaseJob, ReportJob
from statemachine.commands.peers import JoinPeer, RecordHeartbeats
from statemachine.commands.work import CancelWork
from statemachine.query_results import Alarm
from statemachine.schema.jobs import LIVE_JOB, Actual, Desired, Job
from statemachine.settings import Timing
from statemachine.state import State
from statemachine.types import Beat, Needs, PeerFacts
from tests.ringrift_cluster.extensions.autoscaler.cloud_site import MINUTE_MS, Cloud, Site
from tests.support.extensions import collect_all_alerts
from tests.support.state_machine import add_work, change_setting

GIB = 2**30
L4 = MachineOffer("l4", 60, build_peer_facts(4, 16, 1, 24, ["fast"]))
#: The nodes send one heartbeat per minute.
TIMING = Timing(
    heartbeat_ms=MINUTE_MS,
    suspect_after_ms=2 * MINUTE_MS,
    dead_after_ms=3 * MINUTE_MS,
    lease_ms={"default": 4 * MINUTE_MS},
)


class Behavior(Struct, frozen=True):
    """How the node of a rented machine behaves. By default it matches the offer and completes each job."""

    facts: PeerFacts = L4.facts
    programs: dict[str, str] = {}
    #: `complete`, `ignore` the job, `hang` or `fail` in preparation, `crash` after the start, or keep on `running`.
    jobs: str = "complete"
    #: Minutes after the node has joined until jobs can start, as during a build.
    preparation_min: int = 0
    is_silent: bool = False


class GpuCloud(Cloud):
    def __init__(self) -> None:
        super().__init__()
        self.offers = [L4]

    async def types(self) -> list[MachineOffer]:
        return self.offers

    async def list(self) -> list[ProviderInstance]:
        return [ProviderInstance(name, name) for name in self.machines]


class RentedSite(Site):
    """`behavior_of` receives the number of the launch, starting at 0. The permanent node has no GPU."""

    def __init__(self, behavior_of: Callable[[int], Behavior] | Behavior, **policy: Any) -> None:
        super().__init__(**{"budget_cents": 2_000, **policy})
        self.cloud = self.gpu_cloud = GpuCloud()
        self.behavior_of = behavior_of if callable(behavior_of) else lambda _: behavior_of
        self.behaviors: dict[str, Behavior] = {}
        #: The minute in which each kind of alert was first seen, and the minutes for which each machine has existed.
        self.first_alerts: dict[str, int] = {}
        self.lifetimes: dict[str, int] = {}
        self.replica.commit_commands(change_setting("timing", TIMING), *(CancelWork(f"w{n}") for n in range(20)))

    @property
    def state(self) -> State:
        return self.replica.machine.state

    def add_items(self, count: int = 1, needs: Needs | None = None, stem: str = "item", **more: Any) -> None:
        self.replica.commit_commands(
            *(add_work(f"{stem}{n}", "report", needs=needs or Needs(gpus=1), **more) for n in range(count))
        )

    def alerts(self) -> dict[str, Alarm]:
        return {alarm.kind: alarm for alarm in collect_all_alerts(self.state)}

    async def wait(self, minutes: int, *, change_leader: bool = False) -> None:
        for _ in range(minutes):
            await self.poll(self.another() if change_leader else None)
            self.replica.advance_time(MINUTE_MS)
            self._run_nodes()
            for kind in self.alerts():
                self.first_alerts.setdefault(kind, self.state.now_ms // MINUTE_MS)

    def _run_nodes(self) -> None:
        for number, request in enumerate(self.cloud.created):
            if request.name not in self.behaviors:
                behavior = self.behaviors[request.name] = self.behavior_of(number)
                self.replica.commit_commands(JoinPeer(request.name, 1, "boot", "follower", "", behavior.facts))
        beats = [Beat("n", 1)]
        for name in self.cloud.machines:
            self.lifetimes[name] = self.lifetimes.get(name, 0) + 1
            if (behavior := self.behaviors.get(name)) and not behavior.is_silent:
                beats.append(Beat(name, 1, behavior.facts, programs=behavior.programs))
        self.replica.commit_commands(RecordHeartbeats(tuple(beats)))
        if self.state.controller("scheduler").enabled:
            self.replica.commit([encode_command(command) for command in place_work(self.state)])
        for beat in beats[1:]:
            for name in self.state.index.live_jobs_of(beat.peer):
                job = self.state.jobs[name]
                if job.actual in LIVE_JOB and (command := self._next_report(job, self.behaviors[beat.peer])):
                    self.replica.commit_commands(command)

    def _next_report(self, job: Job, behavior: Behavior) -> Command | None:
        if job.actual is Actual.RUNNING:
            if behavior.jobs == "crash":
                return FailJob(job.job, job.fence, "infrastructure", "no driver")
            return CompleteJob(job.job, job.fence) if behavior.jobs == "complete" else None
        if job.desired is Desired.STOP:
            return ReleaseJob(job.job, job.fence, "stopped")
        if behavior.jobs == "ignore":
            return None
        if behavior.jobs == "fail":
            return FailJob(job.job, job.fence, "infrastructure", "cannot fetch an input")
        is_preparing = self.lifetimes[job.peer] <= behavior.preparation_min
        if behavior.jobs == "hang" or is_preparing:
            return ReportJob(job.job, job.fence, "starting") if job.actual is Actual.PENDING else None
        if job.gang and not job.gang.may_start:
            return ReportMemberReady(job.job, job.fence, address="127.0.0.1", port=29_400)
        return ReportJob(job.job, job.fence, "running")


def reporting(**changes: Any) -> Behavior:
    """Return the behavior of a node whose facts differ from the offer."""
    return Behavior(replace(L4.facts, **changes))
