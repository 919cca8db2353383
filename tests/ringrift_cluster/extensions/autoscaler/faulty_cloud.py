"""Simulates autoscaling on a faulty cloud in virtual time.

    python -m tests.ringrift_cluster.extensions.autoscaler.faulty_cloud

The real `Autoscaler` runs on three voters that share one real state machine. The cloud's responses are late, incomplete
or wrong; machines start late, never or twice; and leaders are killed at random. The cloud's actual machines are
compared with the cluster state.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from asyncio import events
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Any
from unittest import mock

from ringrift_cluster.extensions.autoscaler.costs import RentalCosts, compute_rental_costs
from ringrift_cluster.extensions.autoscaler.execution import AutoscalerNodeSettings
from ringrift_cluster.extensions.autoscaler.offers import MachineOffer, build_peer_facts
from ringrift_cluster.extensions.autoscaler.provider import (
    LaunchRequest,
    MachineTypeUnavailable,
    ProviderFailed,
    ProviderInstance,
)
from ringrift_cluster.extensions.autoscaler.runner import Autoscaler
from ringrift_cluster.supervise import TaskReport
from statemachine.commands.jobs import CompleteJob, ReportJob
from statemachine.commands.peers import RecordHeartbeats
from statemachine.commands.work import CancelWork, PlaceWork
from statemachine.replica import CommittedProposal, NoLeader, ReplicaStatus
from statemachine.settings import Autoscaling, Timing
from statemachine.types import Beat
from tests.simulation.raft.loop import Clock, VirtualLoop
from tests.simulation.raft.world import InvariantError, World
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import add_work, change_setting, define_template, join_node

HOUR_S, MINUTE_S = 3600.0, 60.0
#: Simulation step for heartbeats, the clock and invariant checks.
STEP_S = 180.0
#: Maximum staleness of the cloud's listings. `late_ms` must be longer.
LATE_S = 600.0
POLICY = Autoscaling(
    enabled=True,
    provider=("cloud",),
    budget_cents=60,
    min_nodes=1,
    max_nodes=12,
    pending_per_node=2,
    idle_ms=20 * 60_000,
    late_ms=900_000,
)
#: Timeouts scaled to the simulation step.
TIMING = Timing(heartbeat_ms=180_000, suspect_after_ms=400_000, dead_after_ms=900_000, lease_ms={"default": 900_000})
BUDGETS: tuple[dict[str, int], ...] = ({}, {"day_budget_cents": 300}, {"month_budget_cents": 3000})
PRICES = {"small": 5, "large": 9, "broken": 4}


@dataclass
class Rented:
    """A machine that exists in the cloud and incurs costs."""

    name: str
    number: int
    type: str
    began: float
    #: Time at which the machine's node joins. A machine of a broken type never joins.
    joins: float
    ended: float = float("inf")
    joined: bool = False


@dataclass
class Cloud:
    """A provider whose responses are late, incomplete or malformed."""

    world: World
    faults: bool = True
    machines: list[Rented] = field(default_factory=list)
    asked: list[LaunchRequest] = field(default_factory=list)
    #: Machines that the autoscaler tried to terminate but did not create.
    wronged: list[str] = field(default_factory=list)
    strangers: tuple[str, ...] = ()
    on_create: Callable[[], None] = lambda: None

    def odds(self, probability: float) -> bool:
        return self.faults and self.world.draw_bool(probability)

    def running(self) -> list[Rented]:
        self.machines = [one for one in self.machines if self.world.now < one.ended + LATE_S]
        return [one for one in self.machines if one.began <= self.world.now < one.ended]

    async def types(self) -> list[MachineOffer]:
        if self.odds(0.05):
            raise ProviderFailed("no types today")
        return [MachineOffer(name, cents, build_peer_facts(4, 16)) for name, cents in PRICES.items()]

    async def list(self) -> list[ProviderInstance]:
        if self.odds(0.02):
            await asyncio.sleep(60.0)
            raise ProviderFailed("`list` did not end within 60 s")
        await asyncio.sleep(self.world.draw_uniform(0.1, 5.0))
        if self.odds(0.05):
            raise ProviderFailed("internal error")
        if self.odds(0.03):
            return []
        as_of = self.world.now - (self.world.draw_uniform(0.0, LATE_S) if self.odds(0.5) else 0.0)
        found = [ProviderInstance(one.name, str(one.number)) for one in self.machines if one.began <= as_of < one.ended]
        found = [one for one in found if not self.odds(0.1)] + [ProviderInstance(name, name) for name in self.strangers]
        return found + found[:1] if self.odds(0.1) else found

    async def create(self, wanted: LaunchRequest) -> ProviderInstance:
        self.asked.append(wanted)
        self.on_create()
        if self.odds(0.1):
            raise MachineTypeUnavailable("there are none")
        if self.odds(0.1):
            raise ProviderFailed("quota exceeded")
        lag = self.world.draw_uniform(0.0, LATE_S) if self.odds(0.3) else 0.0
        boot = self.world.draw_uniform(60.0, 50 * MINUTE_S) if self.odds(0.3) else 90.0
        began = self.world.now + lag
        never = wanted.type == "broken" or self.odds(0.02)
        made = Rented(wanted.name, len(self.asked), wanted.type, began, float("inf") if never else began + boot)
        if self.odds(0.1):
            made.ended = began + self.world.draw_uniform(60.0, 5 * HOUR_S)  # The cloud preempts the machine.
        self.machines.append(made)
        if self.odds(0.15):
            raise ProviderFailed("the connection was closed")
        if self.odds(0.05):
            await asyncio.sleep(1800.0)
            raise ProviderFailed("`create` did not end within 1800 s")
        await asyncio.sleep(self.world.draw_uniform(1.0, 600.0))
        return ProviderInstance(made.name, str(made.number))

    async def destroy(self, machine: ProviderInstance) -> None:
        if machine.name in self.strangers:
            self.wronged.append(machine.name)
        if self.odds(0.1):
            raise ProviderFailed("try again later")
        if self.odds(0.02):
            await asyncio.sleep(1800.0)
            raise ProviderFailed("`destroy` did not end within 1800 s")
        await asyncio.sleep(self.world.draw_uniform(1.0, 120.0))
        if not self.odds(0.05):
            for one in self.running():
                if one.name == machine.name:
                    one.ended = self.world.now
        if self.odds(0.1):
            raise ProviderFailed("the connection was closed")


class Voter:
    """A voter with the shared Raft log and its own autoscaler, which stops when the voter stops."""

    def __init__(self, site: Site, name: str) -> None:
        self.name, self._site = name, site
        self.read, self.read_secrets = site.log.read, site.log.read_secrets
        self.start()

    def start(self) -> None:
        world = self._site.world
        clock = Clock(world, 1.0, 0.0)
        self.loop = VirtualLoop(world, clock)
        self.loop.enter()
        self.report = TaskReport("scaling")
        self.scaler = Autoscaler(
            self,  # type: ignore[arg-type]
            AutoscalerNodeSettings(lambda: ("a=h:1/2",), requires_join_token=True),
            provider=lambda _: self._site.cloud,  # type: ignore[arg-type, return-value]
            poll_interval_s=STEP_S,
            monotonic_s=clock,
            wall_s=clock,
            fresh_name=lambda: f"{world.rng.getrandbits(32):08x}",
        )
        self.loop.create_task(self.scaler.run(self.report))

    def status(self) -> ReplicaStatus:
        leads = self._site.leader == self.name
        return replace(self._site.log.status(), node_id=self.name, role="leader" if leads else "voter")

    async def propose(self, commands: Sequence[bytes], *, timeout_s: float = 10.0) -> CommittedProposal:
        await asyncio.sleep(0.01)
        if not self._site.leader:
            raise NoLeader("nobody leads")
        done = self._site.log.commit(commands)
        await asyncio.sleep(0.01)
        return done


class Site:
    """The simulated voters, cloud and varying workload, with invariant checks."""

    def __init__(self, seed: int, *, faults: bool = True, **policy: Any) -> None:
        self.world, self.log = World(seed), MemoryReplica()
        self.faults = faults
        self.log.override_status(cluster_id="0123456789abcdef")
        self.policy = replace_policy(POLICY, **policy)
        self.cloud = Cloud(self.world, faults, strangers=("rented-89abcdef-00000001", "rented-01234567-0badcafe"))
        self.cloud.on_create = self._check_need
        self.leader = "a"
        self.log.commit_commands(
            change_setting("timing", TIMING),
            change_setting("autoscaling", self.policy),
            define_template(),
            join_node("n"),
        )
        self.voters = {name: Voter(self, name) for name in "abc"}
        self._work = 0
        self._waiting: deque[str] = deque()
        #: Number of waiting items before the last step.
        self._waited = 0
        self._unknown_since: dict[int, float] = {}
        #: Actual cost of the machines in each step.
        self.cents: deque[float] = deque(maxlen=int(30 * 24 * HOUR_S / STEP_S))
        self.busy = True

    def __enter__(self) -> Site:
        return self

    def __exit__(self, *_: object) -> None:
        """Stop all simulated processes, so that they do not affect later tests."""
        for voter in self.voters.values():
            voter.loop.kill()
        events._set_running_loop(None)

    # Simulated events

    def run(self, hours: float) -> None:
        """Let virtual time pass."""
        until = self.world.now + hours * HOUR_S
        step = mock.patch("statemachine.cluster.control.MAX_STEP_MS", int(STEP_S * 1000))
        with step, mock.patch("ringrift_cluster.extensions.autoscaler.runner.CHECK_INTERVAL_S", STEP_S / 2):
            try:
                while self.world.now < until:
                    self.world.run_until(self.world.now + STEP_S)
                    self._step()
                    self._check()
            finally:
                # Later code must not mistake the virtual event loop for the running loop.
                events._set_running_loop(None)

    def _step(self) -> None:
        world = self.world
        if self.faults and world.draw_bool(STEP_S / (2 * HOUR_S)):
            self._kill_leader()
        if not self.leader:
            return
        self.log.advance_time(int(STEP_S * 1000), int(STEP_S * 1000))
        running = self.cloud.running()
        state = self.log.machine.state
        for one in running:
            if one.joins <= world.now and one.name not in state.peers:
                self.log.commit_commands(join_node(one.name))
                self._run_first_job(one.name)
                one.joined = True
        alive = {"n", *(one.name for one in running if one.joins <= world.now)}
        self.log.commit_commands(RecordHeartbeats(tuple(Beat(name, 1) for name in sorted(alive & state.peers.keys()))))
        self._waited = len(self._waiting)
        if self.busy and len(self._waiting) < 25 and world.draw_bool(STEP_S / HOUR_S):
            names = [f"w{self._work + n}" for n in range(world.rng.randrange(1, 25))]
            self.log.commit_commands(*(add_work(name, template="run") for name in names))
            self._waiting += names
            self._work += len(names)
        elif self._waiting and world.draw_bool(STEP_S * len(alive) / (10 * MINUTE_S)):
            self.log.commit_commands(CancelWork(self._waiting.popleft()))

    def _run_first_job(self, name: str) -> None:
        """Complete one job on a new node. The autoscaler would otherwise suspend its type, because it runs nothing."""
        work = f"first-{self.log.machine.index}"
        self.log.commit_commands(add_work(work, "report", template="run"), PlaceWork(work, name, 1))
        job = self.log.machine.state.jobs[f"{work}.1"]
        self.log.commit_commands(ReportJob(job.job, job.fence, "running"), CompleteJob(job.job, job.fence))

    def _kill_leader(self) -> None:
        """Kill the leader at an arbitrary point. Another voter takes over, possibly after a delay, and the old leader
        restarts.
        """
        killed = self.voters[self.leader]
        others = sorted(self.voters.keys() - {self.leader})
        killed.loop.kill()
        self.leader = ""

        def lead() -> None:
            self.leader = self.world.rng.choice(others)
            self.log.override_status(term=self.log.reported_status.term + 1)

        self.world.schedule_after(self.world.draw_uniform(1.0, 60.0), lead)
        self.world.schedule_after(self.world.draw_uniform(61.0, 300.0), killed.start)

    # Invariants

    def _check(self) -> None:
        state, now = self.log.machine.state, self.world.now
        known = {name for name, machine in state.machines().items() if machine.rented is not None}
        running = self.cloud.running()
        unknown = [one for one in running if one.name not in known]
        since = {one.number: self._unknown_since.get(one.number, now) for one in unknown}
        self._unknown_since = since
        for one in unknown:
            if now - since[one.number] > 30 * MINUTE_S:
                raise InvariantError(
                    f"{one.name} has run for {now - since[one.number]:.0f} s and the log does not have it"
                )
        rate = sum(PRICES[one.type] for one in running)
        self.cents.append(rate * STEP_S / HOUR_S)
        late = sum(PRICES[one.type] for one in unknown)
        if rate > self.policy.budget_cents + late:
            raise InvariantError(f"machines cost {rate} cents an hour, and {self.policy.budget_cents} are allowed")
        if len(running) > self.policy.max_nodes + len(unknown):
            raise InvariantError(f"{len(running)} machines run, and {self.policy.max_nodes} are allowed")
        if self.world.rng.random() < 0.05:
            self._check_costs(compute_rental_costs(state.rentals, state.cost_clock))
        names = [one.name for one in running]
        if len(set(names)) < len(names):
            raise InvariantError("a machine was made twice")
        if self.cloud.wronged:
            raise InvariantError(f"{self.cloud.wronged[0]} was ended, which is not ours")

    def _check_need(self) -> None:
        """Check, when a machine is requested, that the work needs more machines than exist."""
        rows = self.log.machine.state.machines()
        given_back = {name for name, machine in rows.items() if machine.rented is not None and machine.rented.ending}
        there = sum(one.ended > self.world.now and one.name not in given_back for one in self.cloud.machines)
        # An item may have finished since the scaling decision.
        needed = -(-max(len(self._waiting), self._waited) // self.policy.pending_per_node) - 1
        if there >= max(needed, 1):
            self.world.fail(f"{needed} machines are needed, {there} are there, and another one is rented")

    def _check_costs(self, said: RentalCosts) -> None:
        day = sum(islice(reversed(self.cents), int(24 * HOUR_S / STEP_S)))
        month = sum(self.cents)
        for real, counted, budget in (
            (day, said.day, self.policy.day_budget_cents),
            (month, said.month, self.policy.month_budget_cents),
        ):
            # The cluster clock stops while there is no leader, and late machines are charged only from when they
            # appear.
            if counted < real * 0.97 - 5:
                raise InvariantError(f"machines cost {real:.0f} cents, and {counted} are counted")
            if budget is not None and real > budget:
                raise InvariantError(f"machines cost {real:.0f} cents in a day or month, and {budget} are allowed")

    def rest(self) -> None:
        """Remove all work and check that every machine is terminated."""
        self.busy = False
        self.log.commit_commands(*map(CancelWork, self._waiting))
        self._waiting.clear()
        self.run(8)
        left = [one.name for one in self.cloud.running()]
        rows = [name for name, machine in self.log.machine.state.machines().items() if machine.rented is not None]
        if left or rows:
            raise InvariantError(f"there is no work for 8 hours, and there are still {left}, and in the log {rows}")


def replace_policy(policy: Autoscaling, **fields: Any) -> Autoscaling:
    from msgspec.structs import replace as changed

    return changed(policy, **fields)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--hours", type=float, default=200.0)
    given = parser.parse_args()
    began, broken = time.monotonic(), 0
    for seed in range(given.first_seed, given.first_seed + given.seeds):
        with Site(seed, **BUDGETS[seed % len(BUDGETS)]) as site:
            try:
                site.run(given.hours)
                site.rest()
            except InvariantError as error:
                broken += 1
                print(f"seed {seed}, hour {(site.world.now - 1000) / HOUR_S:.2f}: {error}")
    hours = given.seeds * given.hours
    print(f"{given.seeds} seeds, {hours:g} virtual hours in {time.monotonic() - began:.1f} s, {broken} broken")
    sys.exit(broken > 0)


if __name__ == "__main__":
    main()
