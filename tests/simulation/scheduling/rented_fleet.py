"""A throughput simulation whose machines the real autoscaler rents and returns."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import count
from typing import Any

from ringrift_cluster.extensions.autoscaler.execution import AutoscalerNodeSettings
from ringrift_cluster.extensions.autoscaler.instances import ProviderInstance
from ringrift_cluster.extensions.autoscaler.offers import MachineOffer
from ringrift_cluster.extensions.autoscaler.runner import Autoscaler
from ringrift_cluster.supervise import TaskReport
from statemachine.nodes.rentals import machine_name_prefix
from statemachine.settings import Autoscaling, Machine, Rented
from tests.ringrift_cluster.extensions.autoscaler.rented_site import GpuCloud
from tests.simulation.scheduling.throughput import ProgramCosts, ThroughputSimulation
from tests.support.extensions import collect_all_alerts
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import change_setting

POLL_S = 60


class RentedFleet(ThroughputSimulation):
    """The first node runs no jobs, and receives the files of the machines that leave."""

    def __init__(self, costs: ProgramCosts, offers: Sequence[MachineOffer], *, seed: int = 1, **policy: Any) -> None:
        super().__init__(costs, seed=seed, step_s=10)
        self.add_nodes(1, slots=0)
        self.cloud = GpuCloud()
        self.cloud.offers = list(offers)
        #: The kinds of the alerts that have been active.
        self.alerts: set[str] = set()
        self._numbers = count(100)
        self._replica = MemoryReplica(clock_ms=lambda: self.elapsed_ms)
        self._replica.machine = self.machine
        self._autoscaler = Autoscaler(
            self._replica,
            AutoscalerNodeSettings(lambda: ("a=h:1/2",)),
            provider=lambda command: self.cloud,  # type: ignore[arg-type, return-value]
            fresh_name=lambda: str(next(self._numbers)),
        )
        defaults = {"budget_cents": 10**5, "day_budget_cents": 10**7, "min_nodes": 2}
        self.apply(change_setting("autoscaling", Autoscaling(enabled=True, provider=("x",), **(defaults | policy))))

    def add_rented_machines(self, machine_count: int, offer: MachineOffer) -> None:
        """Add machines that the autoscaler has rented for earlier work."""
        prefix = machine_name_prefix(self._replica.status().cluster_id)
        for _ in range(machine_count):
            name = f"{prefix}{next(self._numbers)}"
            machine = Machine(provider_id=name, rented=Rented(offer.type, offer.cents, self.state.now_ms))
            self.apply(change_setting(f"machine/{name}", machine))
            self.cloud.machines[name] = ProviderInstance(name, name)
        self._join_new_machines()

    def step(self) -> None:
        super().step()
        if self.elapsed_s % POLL_S:
            return
        self.run_controllers()
        asyncio.run(self._poll())
        self._join_new_machines()
        draining_nodes = [name for name in self.names if self.state.peers[name].draining]
        self.remove_nodes([name for name in draining_nodes if not self.state.index.live_jobs_of(name)])
        if self.elapsed_s % (5 * POLL_S) == 0:
            self.alerts.update(alert.kind for alert in collect_all_alerts(self.state))

    async def _poll(self) -> None:
        await self._autoscaler.poll(TaskReport("scaling"))
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    def _join_new_machines(self) -> None:
        facts_by_type = {offer.type: offer.facts for offer in self.cloud.offers}
        for name, machine in self.state.machines().items():
            if machine.rented and name in self.cloud.machines and name not in self._speeds:
                self._speeds[name] = 1
                self.join(name, facts_by_type[machine.rented.type])
