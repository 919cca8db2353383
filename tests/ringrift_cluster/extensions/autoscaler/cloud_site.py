"""A one-node cluster with the real autoscaler, and fake providers that the test controls."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any

from ringrift_cluster.extensions.autoscaler.execution import AutoscalerNodeSettings
from ringrift_cluster.extensions.autoscaler.instances import ProviderInstance
from ringrift_cluster.extensions.autoscaler.offers import MachineOffer, build_peer_facts
from ringrift_cluster.extensions.autoscaler.provider import (
    LaunchRequest,
    MachineTypeUnavailable,
    ProviderFailed,
)
from ringrift_cluster.extensions.autoscaler.runner import Autoscaler
from ringrift_cluster.supervise import TaskReport
from statemachine.commands import decode_command, explain_invalid_command, required_feature_level
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.peers import RecordHeartbeats
from statemachine.replica import CommittedProposal, ReplicaError
from statemachine.settings import Autoscaling
from statemachine.types import Beat
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import add_work, change_setting, define_template, join_node

MINUTE_MS = 60_000


class Cloud:
    """A provider that never creates two machines with the same name."""

    def __init__(self) -> None:
        self.machines: dict[str, ProviderInstance] = {}
        self.created: list[LaunchRequest] = []
        self.sold_out: set[str] = set()
        #: Machines that `list` omits.
        self.hidden: set[str] = set()
        #: Additional machines with duplicate names.
        self.twins: list[ProviderInstance] = []
        #: Number of `destroy` calls, and whether `destroy` has no effect.
        self.destroyed, self.immortal = 0, False
        #: If set, `create` reports a failure but creates the machine.
        self.lies = False
        #: If set, `create` creates the machine but its response is lost.
        self.silent = False

    async def types(self) -> list[MachineOffer]:
        return [MachineOffer("small", 5, build_peer_facts(4, 16)), MachineOffer("large", 9, build_peer_facts(16, 64))]

    async def list(self) -> list[ProviderInstance]:
        return [one for name, one in self.machines.items() if name not in self.hidden] + self.twins

    async def create(self, wanted: LaunchRequest) -> ProviderInstance:
        if wanted.type in self.sold_out:
            raise MachineTypeUnavailable("zone exhausted")
        self.created.append(wanted)
        made = self.machines.setdefault(wanted.name, ProviderInstance(wanted.name, f"i-{len(self.machines)}"))
        if self.silent:
            await asyncio.Event().wait()
        if self.lies:
            raise ProviderFailed("the connection was closed")
        return made

    async def destroy(self, machine: ProviderInstance) -> None:
        self.destroyed += 1
        if machine in self.twins:
            self.twins.remove(machine)
        elif not self.immortal:
            self.machines.pop(machine.name, None)


class ValidatingReplica(MemoryReplica):
    """Refuses the commands that a leader would not append, and the changes of the settings in `frozen_settings`."""

    frozen_settings: Collection[str] = ()

    async def propose(self, commands: Sequence[bytes], *, timeout_s: float = 10.0) -> CommittedProposal:
        for data in commands:
            if problem := explain_invalid_command(data):
                raise ReplicaError(problem)
            command = decode_command(data)
            is_frozen = isinstance(command, ChangeSetting) and command.name in self.frozen_settings
            if is_frozen or required_feature_level(command) > self.machine.state.cluster.feature_level:
                raise ReplicaError("the command is invalid")
        return await super().propose(commands)


class Site:
    """A one-node cluster with 20 pending items, a cloud and an autoscaler."""

    def __init__(self, **policy: Any) -> None:
        self.replica, self.cloud, self.report = ValidatingReplica(), Cloud(), TaskReport("scaling")
        wanted = Autoscaling(**{"enabled": True, "provider": ("x",), "budget_cents": 99, "min_nodes": 1, **policy})
        work = (add_work(f"w{n}", template="run") for n in range(20))
        self.replica.commit_commands(change_setting("autoscaling", wanted), define_template(), join_node("n"), *work)
        #: Nodes that send heartbeats.
        self.up = {"n"}
        self.scaler = self.another()

    def another(self, *, poll_interval_s: float = 15.0, **place: Any) -> Autoscaler:
        """Create the autoscaler of the next leader."""
        access = AutoscalerNodeSettings(lambda: ("a=h:1/2",), **place)
        return Autoscaler(self.replica, access, provider=lambda command: self.cloud, poll_interval_s=poll_interval_s)  # type: ignore[arg-type, return-value]

    async def poll(self, scaler: Autoscaler | None = None, *, times: int = 1, each_ms: int = 0) -> None:
        """Poll `times` times, sending heartbeats from the live nodes between polls."""
        for _ in range(times):
            try:
                await (scaler or self.scaler).poll(self.report)
            finally:
                for _ in range(20):
                    await asyncio.sleep(0)
            if each_ms:
                self.replica.advance_time(each_ms)
                self.replica.commit_commands(RecordHeartbeats(tuple(Beat(name, 1) for name in sorted(self.up))))

    def join(self, *names: str) -> None:
        """Join the nodes of these machines and start their heartbeats."""
        self.replica.commit_commands(*map(join_node, names))
        self.up.update(names)

    @property
    def machines(self) -> dict[str, Any]:
        return self.replica.machine.state.machines()


def said(folder: Path, text: str) -> tuple[str, ...]:
    """Return a provider command that prints `text` for every request."""
    (folder / "answer").write_text(text)
    return ("/bin/sh", "-c", f"cat '{folder}/answer'")
