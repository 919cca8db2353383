"""The copies that nodes make in the background. The real agent's code orders them and reports on them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from types import SimpleNamespace
from typing import Any

from executors.agent.artifacts.awaited_files import AwaitedFileTracker
from executors.agent.artifacts.copy_queue import CopyQueue
from executors.storage.active_uploads import ActiveUpload
from executors.storage.node_watch import NodeWatch
from executors.storage.upload_failures import FORGET_AFTER_S, UploadFailures
from executors.storage.waiting_jobs import TransferPosition, WaitingJobs
from executors.types import StorageStatus
from ringrift_cluster.node.problem_reports import NodeProblemReporter
from statemachine.artifacts import replication
from statemachine.artifacts.replication import PlannedCopy
from statemachine.commands import Command
from statemachine.state import State
from tests.simulation.cluster.machines import Machine
from tests.simulation.cluster.network import Delivery, Flow, Network
from tests.simulation.cluster.world import World

#: Iterations of the event loop in which a copy ends, its slot is freed, and the next copy starts.
SETTLING_ITERATIONS = 4


class NodeReplica:
    """The calls with which a node reads and changes the cluster state."""

    def __init__(self, world: World) -> None:
        self._cluster = world.cluster

    def status(self) -> SimpleNamespace:
        return SimpleNamespace(ready=True)

    def live_state(self) -> State:
        return self._cluster.state

    async def read[T](self, query: Callable[[State], T]) -> T:
        return query(self._cluster.state)

    async def propose(self, commands: Sequence[bytes]) -> SimpleNamespace:
        return SimpleNamespace(results=self._cluster.apply_encoded(list(commands)))

    async def propose_all(self, commands: Sequence[Command]) -> None:
        if commands:
            self._cluster.apply(*commands)


class NodeCopies:
    """The copies of one node. For the real `AwaitedFileTracker`, it takes the place of `ArtifactReplicator`."""

    def __init__(self, world: World, network: Network, machine: Machine) -> None:
        self._world = world
        self._network = network
        self._machine = machine
        self.incarnation = machine.incarnation
        self.queue = CopyQueue()
        self.awaited_push_count = 0
        #: The copies that wait for the event loop, which the queue needs in order to start them.
        self._new_copies: list[tuple[PlannedCopy, Flow]] = []
        self._next_step = asyncio.Event()
        self._upload_failures = UploadFailures()
        self._failures_expire_at_s = 0.0
        self._waiting_jobs = WaitingJobs()
        #: The open `track_job` block of each job that is being prepared.
        self._tracked_jobs: dict[str, ExitStack] = {}
        self._active_uploads: list[ActiveUpload] = []
        replica: Any = NodeReplica(world)
        store: Any = SimpleNamespace(
            peer=machine.name,
            blobs=SimpleNamespace(waiting_jobs=self._waiting_jobs),
            transfers=SimpleNamespace(active_uploads=self._active_uploads),
        )
        replicator: Any = self
        self._tracker = AwaitedFileTracker(store, replica, replicator)
        self._reporter = NodeProblemReporter(machine.name, replica, tuple, self._build_status, self._read_clock_s)

    @property
    def is_idle(self) -> bool:
        has_transfers = self._new_copies or not self.queue.is_idle
        return not has_transfers and self._read_clock_s() >= self._failures_expire_at_s

    def _read_clock_s(self) -> float:
        return self._world.now_ms / 1_000

    def _build_status(self) -> StorageStatus:
        self._upload_failures.forget_lost_targets(NodeWatch(lambda: self._world.state).is_either_node_lost)
        return StorageStatus(failing_uploads=self._upload_failures.find_failing_targets(self._read_clock_s()))

    def send(self, flow: Flow) -> Delivery:
        delivery = self._network.send(flow)
        if flow.is_upload and delivery is Delivery.ARRIVED:
            self._upload_failures.record_success(flow.target.name, size_bytes=0)
            self.awaited_push_count += flow.digest in self.queue.awaited_digests
        elif flow.is_upload and delivery is not Delivery.UNDER_WAY:
            self._upload_failures.record_failure(flow.target.name, delivery.name, self._read_clock_s())
            self._failures_expire_at_s = self._read_clock_s() + FORGET_AFTER_S
        return delivery

    def start_copy(self, copy: PlannedCopy, flow: Flow) -> bool:
        """Make or queue a copy. Return False if it has failed at once."""
        if self._network.is_immediate(flow):
            return self.send(flow) is Delivery.ARRIVED
        self._new_copies.append((copy, flow))
        return True

    def continue_copies(self) -> None:
        """Queue the new copies, and let the running copies send their bytes of this step."""
        for copy, flow in self._new_copies:
            self.queue.add_copies([copy], partial(self._run_copy, flow))
        self._new_copies.clear()
        self._next_step.set()
        self._next_step = asyncio.Event()

    async def _run_copy(self, flow: Flow, copy: PlannedCopy) -> bool:
        plan = replication.plan_copies_of_files(self._world.state, [copy.digest])
        awaited_digests = self.queue.awaited_digests & {copy.digest}
        relays = replication.plan_relay_copies(self._world.state, awaited_digests, self._machine.name)
        if all(planned.target != copy.target for planned in (*plan.copies, *plan.fallbacks, *relays)):
            return True
        while True:
            if flow.is_upload:
                await self.queue.yield_to_awaited_files(copy)
            if (delivery := self.send(flow)) is not Delivery.UNDER_WAY:
                return delivery is Delivery.ARRIVED
            await self._next_step.wait()

    async def report(self, advanced_flows: Iterable[Flow]) -> None:
        """Report the progress of the files that jobs wait for, and the uploads that keep failing."""
        self._track_preparing_jobs()
        self._active_uploads.clear()
        for digest, source, target, is_upload in advanced_flows:
            position = self._network.get_position(digest, target)
            if is_upload and source is self._machine:
                self._active_uploads.append(ActiveUpload(digest, target.name, position))
            elif not is_upload and target is self._machine:
                self._waiting_jobs.record_position(TransferPosition(digest, source.name, done_bytes=position))
        await self._tracker.check_awaited_files()
        await self._reporter.report_changes()

    def _track_preparing_jobs(self) -> None:
        preparations = self._machine.preparations
        for job in self._tracked_jobs.keys() - preparations.keys():
            self._tracked_jobs.pop(job).close()
        for job, preparation in preparations.items():
            if job not in self._tracked_jobs:
                self._tracked_jobs[job] = ExitStack()
                self._tracked_jobs[job].enter_context(self._waiting_jobs.track_job(job, self._machine.name, ()))
            self._waiting_jobs.add_files(job, preparation.digests)

    async def prioritize_awaited_files(self, digests: Iterable[str]) -> None:
        self.queue.set_awaited_digests(digests)
        if not self._machine.is_behind_nat:
            return
        own_digests = sorted(self.queue.awaited_digests & self._machine.disk.files.keys())
        for copy in replication.plan_copies_of_files(self._world.state, own_digests).copies:
            target = self._world.machines.get(copy.target)
            if target is not None and copy.address and [name for name, _ in copy.sources] == [self._machine.name]:
                self.start_copy(copy, Flow(copy.digest, self._machine, target, is_upload=True))

    async def relay_files_through_voters(self, digests: Sequence[str]) -> None:
        started_digests = {upload.digest for upload in self._active_uploads}
        own_digests = [digest for digest in digests if digest in self._machine.disk.files]
        for copy in replication.plan_relay_copies(self._world.state, own_digests, self._machine.name):
            flow = Flow(copy.digest, self._machine, self._world.machines[copy.target], is_upload=True)
            if copy.digest not in started_digests and self.start_copy(copy, flow):
                started_digests.add(copy.digest)


class Transfers:
    def __init__(self, world: World, network: Network, loop: asyncio.AbstractEventLoop) -> None:
        self._world = world
        self._network = network
        self._loop = loop
        #: Only the nodes that have something to do, because most steps of a run have no slow transfer.
        self._nodes: dict[str, NodeCopies] = {}

    def _activate_node(self, machine: Machine) -> NodeCopies:
        if machine.name not in self._nodes:
            self._nodes[machine.name] = NodeCopies(self._world, self._network, machine)
        return self._nodes[machine.name]

    def upload(self, digest: str, source: Machine, target: Machine) -> Delivery:
        return self._activate_node(source).send(Flow(digest, source, target, is_upload=True))

    def start_copy(self, copy: PlannedCopy) -> bool:
        """Let the target download a file, or else let a holder upload it. Return False if neither is possible."""
        target = self._world.machines.get(copy.target)
        if target is None:
            return False
        if download := self._network.find_download(copy.digest, copy.sources, target):
            if self._network.is_immediate(download):
                return self._network.send(download) is Delivery.ARRIVED
            return self._activate_node(target).start_copy(copy, download)
        if not copy.address:
            return False  # The plan lets no holder push this copy.
        sources = self._network.list_sources(copy.digest, copy.sources)
        uploads = (Flow(copy.digest, source, target, is_upload=True) for source in sources)
        return any(self._activate_node(upload.source).start_copy(copy, upload) for upload in uploads)

    def step(self, connected: Mapping[str, Machine]) -> None:
        """Advance the transfers of the nodes that are connected to the cluster."""
        active_names = {flow.target.name for flow in self._network.list_flows()}
        active_names.update(self._world.state.index.with_problems)
        if any(job.unreachable_since for machine in connected.values() for job in machine.preparations.values()):
            active_names.update(name for name, machine in connected.items() if machine.is_behind_nat)
        for name, node in list(self._nodes.items()):
            has_stopped = name not in connected or connected[name].incarnation != node.incarnation
            if has_stopped or (node.is_idle and name not in active_names):
                self._stop_node(name)
        for name in sorted(active_names & connected.keys()):
            self._activate_node(connected[name])
        if self._nodes:
            self._loop.run_until_complete(self._advance_nodes())

    async def _advance_nodes(self) -> None:
        for node in self._nodes.values():
            node.continue_copies()
        for _ in range(SETTLING_ITERATIONS):
            await asyncio.sleep(0)
        advanced_flows = self._network.move_bytes()
        for node in self._nodes.values():
            await node.report(advanced_flows)

    def _stop_node(self, name: str) -> None:
        queue = self._nodes.pop(name).queue
        if not queue.is_idle:
            self._loop.run_until_complete(queue.cancel_copies())

    def close(self) -> None:
        for name in list(self._nodes):
            self._stop_node(name)
