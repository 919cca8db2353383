"""The uploads between the end of a program and its job's result. The real agent's code chooses and limits them."""

from __future__ import annotations

import types
from collections.abc import Generator
from types import SimpleNamespace
from typing import Any

from executors.agent.artifacts.output_uploads import OutputUploader
from executors.agent.artifacts.upload_history import UploadHistory
from executors.storage.upload import UploadFailed
from statemachine.artifacts.result_copies import UploadTarget
from statemachine.commands.jobs import ReportOutputUpload
from statemachine.queries import Assignment
from statemachine.schema.jobs import Job
from statemachine.types import Output
from tests.simulation.cluster.machines import Machine
from tests.simulation.cluster.network import Delivery, Flow
from tests.simulation.cluster.storage import Storage
from tests.simulation.cluster.transfers import NodeReplica
from tests.simulation.cluster.world import World


@types.coroutine
def wait_for_next_step(_seconds: float = 0) -> Generator[None]:
    """Replace `asyncio.sleep` in an uploader, which its agent resumes once per step without an event loop."""
    yield


class AgentReplica(NodeReplica):
    """Unlike the other parts of a node, the agent proposes commands that are not encoded."""

    propose: Any = NodeReplica.propose_all


class SimulatedUploader(OutputUploader):
    """Replaces only the transport of the real uploader."""

    def __init__(self, world: World, storage: Storage, machine: Machine, job: Job) -> None:
        backoff = SimpleNamespace(remaining_backoff_s=lambda node: 0)
        store: Any = SimpleNamespace(
            options=SimpleNamespace(ephemeral=machine.is_ephemeral),
            transfers=SimpleNamespace(backoff=backoff, is_address_usable=bool),
            upload_history=UploadHistory(),
        )
        replica: Any = AgentReplica(world)
        clock: Any = SimpleNamespace(boot_s=lambda: world.now_ms / 1_000)
        super().__init__(store, replica, clock, Assignment(job, world.state.work[job.work], None, (), 0))
        self._world = world
        self._storage = storage
        self._machine = machine

    async def _send_while_reporting(self, output: Output, target: UploadTarget) -> None:
        await self._transfer_file(output, target)

    async def _wait_for_fetch(self, output: Output, target: UploadTarget) -> None:
        self._world.event_counts["fetched output"] += 1
        await self._transfer_file(output, target)

    async def _transfer_file(self, output: Output, target: UploadTarget) -> None:
        receiver = self._world.machines.get(target.name)
        if receiver is None:
            raise UploadFailed(f"{target.name} no longer exists")
        while (delivery := self._send_bytes(output, target, receiver)) is Delivery.UNDER_WAY:
            self._world.event_counts["slow output"] += 1
            await wait_for_next_step()
            if self._is_cancelled(self._world.state):
                return
            position = self._storage.network.get_position(output.digest, receiver)
            self._record_position(output, target, position)
            self._report_transfer(output, target, done_bytes=position)
        if delivery is not Delivery.ARRIVED:
            raise UploadFailed(f"{target.name}: {delivery.name}")
        self._report_transfer(output, target, is_stored=True)

    def _send_bytes(self, output: Output, target: UploadTarget, receiver: Machine) -> Delivery:
        if target.must_fetch:
            return self._storage.network.send(Flow(output.digest, self._machine, receiver))
        return self._storage.transfers.upload(output.digest, self._machine, receiver)

    def _report_transfer(
        self, output: Output, target: UploadTarget, *, done_bytes: int = 0, is_stored: bool = False
    ) -> None:
        if self._is_reporting:
            reporter = target.name if target.must_fetch else self._machine.name
            report = ReportOutputUpload(reporter, self._job.job, output.digest, target.name, done_bytes, is_stored)
            self._world.cluster.apply(report)
