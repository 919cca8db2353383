"""Asserts that a result is safe before anything depends on it, and that the wait for its copy costs no finished job.

The rule accepts one copy of a follower's result if only a follower behind NAT has room, because only the files of a
voter are fetched. The cluster may also rely on a holder that is down but not yet dead.
"""

from __future__ import annotations

from dataclasses import dataclass

from statemachine.commands import Command
from statemachine.commands.branches import TakeBackBranch, TakeOverBranch
from statemachine.commands.growth import SwitchNetwork
from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.commands.models import PromoteModel, RollbackModel
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.jobs import LIVE_JOB, Job
from statemachine.types import Output
from tests.simulation.cluster.disks import Disks
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.machines import STORAGE, Disk, Machine
from tests.simulation.cluster.network import Flow, Network
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import World

#: The longest time for which a job may wait while no upload advances, unless its node is ephemeral.
MAX_IDLE_WAIT_MS = 2 * MINUTE_MS


@dataclass
class FinishedJob:
    """A job whose program has succeeded, and whose result has not been reported yet."""

    machine: Machine
    outputs: tuple[Output, ...]
    advanced_at_ms: int
    #: The other permanent machines that could have taken all outputs at any time since the program ended.
    receivers: list[Machine]
    #: The disks that the other permanent machines had then, so that the later loss of a copy is no violation.
    disks: list[Disk]
    #: Whether the job's machine has lost its power or its network since then.
    was_interrupted: bool = False


class ResultOracle:
    def __init__(self, world: World, disks: Disks, network: Network) -> None:
        self._world = world
        self._disks = disks
        self._finished_jobs: dict[str, FinishedJob] = {}
        self._champions: dict[str, str] = {}
        network.progress_observers.append(self._observe_progress)
        world.cluster.observers.append(self._observe_command)

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.RESULTS, description)

    def observe_restore(self) -> None:
        self._finished_jobs.clear()
        self._champions = dict(self._world.state.index.champions)

    def observe_finish(self, machine: Machine, result: CompleteJob) -> None:
        if result.outputs:
            others = self._list_other_permanent_machines(machine)
            disks = [other.disk for other in others]
            finished = FinishedJob(machine, result.outputs, self._world.now_ms, others, disks)
            self._finished_jobs[result.job] = finished
            self._update_receivers(finished)

    def _list_other_permanent_machines(self, machine: Machine) -> list[Machine]:
        return [other for other in self._world.machines.values() if other.is_permanent and other is not machine]

    def _update_receivers(self, finished: FinishedJob) -> None:
        finished.receivers = [machine for machine in finished.receivers if self._can_receive(machine, finished)]

    def _can_receive(self, machine: Machine, finished: FinishedJob) -> bool:
        peer = self._world.state.peers.get(machine.name)
        if peer is None or peer.status != "alive" or not machine.is_reachable:
            return False
        if machine.is_behind_nat and finished.machine.role != "voter":
            return False
        return self._disks.measure_room_bytes(machine) >= sum(output.size_bytes for output in finished.outputs)

    def _observe_progress(self, flow: Flow) -> None:
        for finished in self._finished_jobs.values():
            if any(output.digest == flow.digest for output in finished.outputs):
                finished.advanced_at_ms = self._world.now_ms

    def check_waiting_jobs(self) -> None:
        """Call this after the faults and the deadlines of a step, and before the agents act."""
        world = self._world
        for name, finished in list(self._finished_jobs.items()):
            machine, job = finished.machine, world.state.jobs.get(name)
            self._update_receivers(finished)
            if name not in machine.uploads or not machine.is_reachable or machine.name not in world.machines:
                finished.was_interrupted = True
                finished.advanced_at_ms = world.now_ms
            if job is None or job.actual not in LIVE_JOB:
                del self._finished_jobs[name]
                if job is not None and machine.is_permanent:
                    self._check_failure(job, finished)
            elif not machine.is_ephemeral and world.now_ms - finished.advanced_at_ms > MAX_IDLE_WAIT_MS:
                self._report(f"{name} still waits on {machine.name}, although no upload advances")

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        match command:
            case CompleteJob(job=name) if name in self._finished_jobs:
                self._check_copies(self._finished_jobs.pop(name))
            case FailJob(job=name, error_class=error_class) if name in self._finished_jobs:
                finished = self._finished_jobs.pop(name)
                if error_class != "no_output":  # The result of a user's item may not suit that item.
                    self._check_failure(state.jobs[name], finished)
            case PromoteModel(config=key) | RollbackModel(config=key):
                self._check_new_champion(key)
            case TakeOverBranch() | TakeBackBranch() | SwitchNetwork():
                for key in sorted(state.index.champions.keys() - state.branches.keys()):
                    self._check_new_champion(key)
        self._champions = dict(state.index.champions)

    def _check_copies(self, finished: FinishedJob) -> None:
        self._update_receivers(finished)
        disks = finished.disks + [other.disk for other in self._list_other_permanent_machines(finished.machine)]
        for output in finished.outputs:
            is_needed = output.kind in ("model", TRAINING_STATE) and output.digest in self._world.state.artifacts
            if not is_needed or any(output.digest in disk for disk in disks):
                continue
            file = f"the {output.kind} {output.digest[:12]} on {finished.machine.name}"
            self._world.record_event("result with one copy", file)
            if finished.machine.is_ephemeral:
                self._report(f"{file} was published without a copy on a permanent machine")
            elif finished.receivers:
                self._report(f"{file} was published with one copy, although {finished.receivers[0].name} had room")

    def _check_failure(self, job: Job, finished: FinishedJob) -> None:
        if finished.was_interrupted:
            return
        self._update_receivers(finished)
        # Only storage nodes and voters take every kind of output.
        has_storage = any(node.role == "voter" or STORAGE in node.facts.labels for node in finished.receivers)
        if has_storage or not finished.machine.is_ephemeral:
            self._report(f"{job.job} had finished on {job.peer}, but is {job.actual}: {job.error or job.reason}")

    def _check_new_champion(self, key: str) -> None:
        state = self._world.state
        model = state.index.champions[key]
        if model == self._champions.get(key):
            return
        if any(machine.is_reachable and model in machine.disk for machine in self._world.machines.values()):
            return
        # "The cluster learns of a node's changes with a delay", so it may rely on a holder that is not yet dead.
        holders = state.artifacts[model].holders if model in state.artifacts else ()
        if all(peer.status == "dead" for peer in filter(None, map(state.peers.get, holders))):
            self._report(f"{model[:12]} became the champion of {key} without a reachable copy")
