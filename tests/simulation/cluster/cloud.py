"""A provider of rented machines with its own bill, and the real autoscaler that calls it."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from types import SimpleNamespace
from typing import Any, NamedTuple

from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler.execution import AutoscalerNodeSettings
from ringrift_cluster.extensions.autoscaler.instances import ProviderInstance
from ringrift_cluster.extensions.autoscaler.offers import MachineOffer
from ringrift_cluster.extensions.autoscaler.provider import LaunchRequest, ProviderFailed
from ringrift_cluster.extensions.autoscaler.runner import Autoscaler
from ringrift_cluster.security.secret_text import hash_secret
from ringrift_cluster.supervise import CommandRejected, TaskReport
from statemachine.clock import MAX_SHORT_GAP_MS
from statemachine.commands import decode_command
from statemachine.commands.cluster import ChangeSetting
from statemachine.feature_levels import REAL_TIME_COSTS
from statemachine.replica import NoLeader, ReplicaError
from statemachine.state import State
from tests.simulation.cluster.batch_queue import BatchQueue, has_batch_queue
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.machines import Machine, build_facts
from tests.simulation.cluster.units import HOUR_MS, STEP_MS
from tests.simulation.cluster.world import World

#: Only rented machines are offered with this much GPU memory.
OFFERED_GIB = 24
OFFER = MachineOffer("l4", 100, build_facts("offer", gpus=1, gpu_gib=OFFERED_GIB))
BOOT_MINUTES = 2


class Charge(NamedTuple):
    """A period in which a machine was billed, in true time."""

    start_ms: int
    end_ms: int
    is_outage: bool = False


def sum_cents(charges: Iterable[Charge], since_ms: int = 0) -> float:
    return OFFER.cents * sum(max(charge.end_ms - max(charge.start_ms, since_ms), 0) for charge in charges) / HOUR_MS


@dataclass
class Invoice:
    """What the provider charges for one machine."""

    machine: Machine
    #: The ID of the cluster that launched the machine.
    cluster_id: str
    launched_at_ms: int
    #: The charges that the cluster must count.
    charges: list[Charge] = field(default_factory=list)
    #: The long outages after which the machine has not been listed yet.
    unconfirmed_charges: list[Charge] = field(default_factory=list)
    #: The outages at a feature level that does not count them.
    optional_charges: list[Charge] = field(default_factory=list)

    @property
    def all_charges(self) -> list[Charge]:
        return [*self.charges, *self.unconfirmed_charges, *self.optional_charges]


class Provider:
    """The provider's side of the protocol. A call that fails may still have taken effect."""

    def __init__(self, world: World, seed: int) -> None:
        """Create the provider. For some seeds, its machines are pilots, which wait in `queue` before they start."""
        self._world = world
        self.has_queue = has_batch_queue(seed)
        self.queue = BatchQueue(world, seed)
        #: The invoice of every machine that was ever launched, by name.
        self.invoices: dict[str, Invoice] = {}
        self.failure_chance = 0.0
        #: The GPUs that the machines really have.
        self.delivered_gpus = 1
        self.delivered_gib: float = OFFERED_GIB
        self.is_behind_nat = False
        #: Called with each machine before the autoscaler terminates it.
        self.termination_observers: list[Callable[[Machine], None]] = []
        world.cluster.outage_observers.append(self._charge_outage)

    def list_machines(self) -> list[Machine]:
        return [machine for machine in self._world.machines.values() if machine.is_rented]

    def _iter_open_invoices(self) -> Iterable[Invoice]:
        # The cluster learns of a pilot's start only from a listing, so the boot of a pilot is not charged.
        return (self.invoices[machine.name] for machine in self.list_machines() if machine.is_on or not self.has_queue)

    def charge_step(self) -> None:
        wall_ms = self._world.cluster.wall_ms
        for invoice in self._iter_open_invoices():
            last = invoice.charges[-1] if invoice.charges else None
            if last is not None and not last.is_outage and last.end_ms == wall_ms - STEP_MS:
                invoice.charges[-1] = Charge(last.start_ms, wall_ms)
            else:
                invoice.charges.append(Charge(wall_ms - STEP_MS, wall_ms))

    def _charge_outage(self, outage_ms: int) -> None:
        cluster = self._world.cluster
        charge = Charge(cluster.wall_ms - outage_ms, cluster.wall_ms, is_outage=True)
        for invoice in self._iter_open_invoices():
            if not cluster.state.cluster.supports(REAL_TIME_COSTS):
                invoice.optional_charges.append(charge)
            elif outage_ms > MAX_SHORT_GAP_MS:
                invoice.unconfirmed_charges.append(charge)
            else:
                invoice.charges.append(charge)

    async def types(self) -> list[MachineOffer]:
        return [replace(OFFER, max_queued=3) if self.has_queue else OFFER]

    async def list(self) -> Sequence[ProviderInstance]:
        self._fail_at_random()
        for pilot in self.queue.pop_due_pilots():
            self._start_machine(pilot.request, pilot.cluster_id)
        if not self._world.cluster.has_just_elected:
            for invoice in self._iter_open_invoices():
                invoice.charges += invoice.unconfirmed_charges
                invoice.unconfirmed_charges.clear()
        running = [ProviderInstance(machine.name, machine.name) for machine in self.list_machines()]
        return [*running, *self.queue.list_instances()]

    async def create(self, request: LaunchRequest) -> ProviderInstance:
        if not self._world.state.autoscaling.enabled:
            self._world.findings.report(Rule.SPENDING, f"the disabled autoscaler launched {request.name}")
        self._fail_at_random()
        if self.has_queue:
            self.queue.submit(request)
        else:
            self._start_machine(request, self._world.cluster.cluster_id)
        self._fail_at_random()
        return ProviderInstance(request.name, request.name)

    def _start_machine(self, request: LaunchRequest, cluster_id: str) -> None:
        world = self._world
        join_token = world.state.index.tokens.get(hash_secret(request.join_token))
        machine = Machine(
            request.name,
            build_facts(request.name, gpus=self.delivered_gpus, gpu_gib=self.delivered_gib),
            is_ephemeral=self.has_queue,
            is_rented=True,
            join_token=join_token.name if join_token else "unknown",
            is_on=False,
            is_behind_nat=self.is_behind_nat,
            stops_before_joining=world.rng.random() < self.failure_chance,
        )
        world.add_machines(machine)
        self.invoices[machine.name] = Invoice(machine, cluster_id, world.now_ms)
        world.schedule(BOOT_MINUTES, machine.power_on)
        world.record_event("launch", machine.name)

    async def destroy(self, instance: ProviderInstance) -> None:
        self._fail_at_random()
        if self.queue.pilots.pop(instance.name, None):
            self._world.record_event("cancelled pilot", instance.name)
        if machine := self._world.machines.get(instance.name):
            self._world.record_event("termination", machine.name)
            for observe in self.termination_observers:
                observe(machine)
            del self._world.machines[machine.name]
        self._fail_at_random()

    def _fail_at_random(self) -> None:
        if self._world.rng.random() < self.failure_chance:
            raise ProviderFailed("the provider's API timed out")


class LeaderReplica:
    """The replica that the autoscaler of one leader uses. It fails once another leader has been elected."""

    def __init__(self, world: World) -> None:
        self._cluster = world.cluster
        self._term = world.cluster.term

    @property
    def is_leader(self) -> bool:
        return self._term == self._cluster.term

    def status(self) -> SimpleNamespace:
        return SimpleNamespace(
            role="leader" if self.is_leader else "follower",
            ready=True,
            clock_ms=self._cluster.state.now_ms,
            cluster_id=self._cluster.cluster_id,
        )

    async def read(self, query: Callable[[State], Any]) -> SimpleNamespace:
        return SimpleNamespace(value=query(self._cluster.state))

    async def read_secrets(self, ids: Collection[str]) -> dict[str, str]:
        return self._cluster.state.secrets.get_values(ids)

    async def propose(self, commands: Sequence[bytes]) -> SimpleNamespace:
        if not self.is_leader:
            raise NoLeader("the leader has failed")
        for command in map(decode_command, commands):
            if isinstance(command, ChangeSetting) and command.name in self._cluster.unwritable_settings:
                raise ReplicaError("the command is invalid")
        results = self._cluster.apply_encoded(list(commands))
        if self._cluster.count_leader_proposal():
            raise NoLeader("the leader failed after the commit")
        return SimpleNamespace(results=results)


class Scaling:
    """Polls the autoscaler of the current leader. A new leader starts without the memory of its predecessor."""

    def __init__(self, world: World, provider: Provider, loop: asyncio.AbstractEventLoop) -> None:
        self._world = world
        self._provider = provider
        self._loop = loop
        self._start_autoscaler()

    def _start_autoscaler(self) -> None:
        world = self._world
        self._replica: Any = LeaderReplica(world)
        self._autoscaler = Autoscaler(
            self._replica,
            AutoscalerNodeSettings(lambda: ("voter",), requires_join_token=True),
            provider=lambda command: self._provider,
            monotonic_s=lambda: world.now_ms / 1_000,
            fresh_name=partial(_format_serial, world),
        )

    def step(self) -> None:
        if not self._replica.is_leader:
            self._start_autoscaler()
        self._loop.run_until_complete(self._poll())
        self._provider.charge_step()

    async def _poll(self) -> None:
        with contextlib.suppress(ReplicaError, CommandRejected, ProviderFailed):
            await self._autoscaler.poll(TaskReport("scaling"))
        await asyncio.sleep(0)  # Lets the provider calls run, which the poll starts as tasks.


def _format_serial(world: World) -> str:
    return f"{world.next_serial():08x}"
