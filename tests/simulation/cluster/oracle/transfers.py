"""Asserts that a job waits while its transfer advances, and that no node is penalized for another node's link."""

from __future__ import annotations

from dataclasses import dataclass, field

from statemachine.commands import Command
from statemachine.commands.jobs import FailJob, ReleaseJob
from statemachine.schema.jobs import LIVE_JOB, Desired, Job
from statemachine.schema.peers import Peer
from statemachine.work.gang_members import list_gang_members
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.inputs import Inputs
from tests.simulation.cluster.machines import STORAGE
from tests.simulation.cluster.network import Flow, Network
from tests.simulation.cluster.units import STEP_MS
from tests.simulation.cluster.world import World
from tests.support.node_failures import count_recorded_failures


@dataclass
class Wait:
    """A job that has waited for files, with the rows as they were after the last command."""

    job: Job
    node: Peer
    attempts: int
    #: When the job last waited for each file.
    waited_at_ms: dict[str, int] = field(default_factory=dict)
    #: Whether the agent or a deadline has ended the wait.
    has_timed_out: bool = False


class TransferOracle:
    def __init__(self, world: World, network: Network, inputs: Inputs) -> None:
        self._world = world
        self._waits: dict[str, Wait] = {}
        #: When a transfer last advanced, by digest and receiver. An upload has no receiver, since it serves all nodes.
        self._advanced_at_ms: dict[tuple[str, str], int] = {}
        #: When each node last uploaded a part of any file.
        self._uploaded_at_ms: dict[str, int] = {}
        network.progress_observers.append(self._observe_progress)
        inputs.wait_observers.append(self._observe_wait)
        inputs.timeout_observers.append(self._observe_timeout)
        world.cluster.observers.append(self._observe_command)

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.TRANSFERS, description)

    def observe_restore(self) -> None:
        self._waits.clear()

    def _observe_progress(self, flow: Flow) -> None:
        self._advanced_at_ms[flow.digest, "" if flow.is_upload else flow.target.name] = self._world.now_ms
        if flow.is_upload:
            self._uploaded_at_ms[flow.source.name] = self._world.now_ms

    def _is_advancing(self, digest: str, node: str) -> bool:
        return any(self._is_recent(self._advanced_at_ms.get((digest, receiver))) for receiver in ("", node))

    def _is_recent(self, at_ms: int | None) -> bool:
        return at_ms is not None and self._world.now_ms - at_ms <= STEP_MS

    def _observe_wait(self, job: Job, digest: str) -> None:
        state = self._world.state
        if job.job not in self._waits:
            self._waits[job.job] = Wait(job, state.peers[job.peer], state.work[job.work].attempts)
        self._waits[job.job].waited_at_ms[digest] = self._world.now_ms

    def _observe_timeout(self, job: Job, digest: str) -> None:
        if job.job not in self._waits:
            return
        # "The cluster learns of a node's changes with a delay", so it may blame the job's node for such a holder.
        self._waits[job.job].has_timed_out |= not self._has_holder_without_copy(digest)
        if self._is_advancing(digest, job.peer):
            self._report(f"{job.job} stopped waiting for {digest[:12]}, although its upload advances")
        elif self._is_stuck_behind_other_uploads(digest):
            self._report(f"{job.job} stopped waiting for {digest[:12]}, whose holder uploads other files first")

    def _has_holder_without_copy(self, digest: str) -> bool:
        file = self._world.state.artifacts.get(digest)
        holders = filter(None, map(self._world.machines.get, file.holders if file else ()))
        return any(holder.is_reachable and digest not in holder.disk.files for holder in holders)

    def _is_stuck_behind_other_uploads(self, digest: str) -> bool:
        """Return whether a file's only holder is uploading, and any storage node would accept the file."""
        machines = self._world.machines.values()
        holders = [machine for machine in machines if digest in machine.disk]
        storage = (machine for machine in machines if STORAGE in machine.facts.labels)
        is_storage_ready = all(machine.is_reachable and machine.disk.capacity_bytes is None for machine in storage)
        is_uploading = len(holders) == 1 and self._is_recent(self._uploaded_at_ms.get(holders[0].name))
        return is_uploading and is_storage_ready and self._world.machines["voter"].disk.capacity_bytes is None

    def _observe_command(self, command: Command) -> None:
        if not self._waits:
            return
        if isinstance(command, FailJob | ReleaseJob):
            jobs = self._world.state.jobs
            for member in list_gang_members(jobs, jobs[command.job]):
                if member.job in self._waits:
                    self._check_consequences(self._waits[member.job])
        self._update_waits()

    def check_deadlines(self) -> None:
        """Judge the jobs that the passing of time has ended. Call this after the cluster's clock has advanced."""
        jobs = self._world.state.jobs
        for name, wait in self._waits.items():
            if name not in jobs or wait.job.desired is not Desired.RUN or jobs[name].desired is Desired.RUN:
                continue
            if not self._list_awaited_digests(wait) or not all(
                map(self._is_node_in_service, list_gang_members(jobs, jobs[name]))
            ):
                continue
            if any(self._is_advancing(digest, wait.job.peer) for digest in self._list_awaited_digests(wait)):
                self._report(f"{name} was stopped while its transfer advanced: {jobs[name].reason}")
            wait.has_timed_out = True
            self._check_consequences(wait)
        self._update_waits()

    def _is_node_in_service(self, job: Job) -> bool:
        """Return whether neither an outage nor the deadline of a drain explains the end of a job."""
        machine, peer = self._world.machines.get(job.peer), self._world.state.peers.get(job.peer)
        return machine is not None and peer is not None and peer.status == "alive" and not peer.draining

    def _list_awaited_digests(self, wait: Wait) -> list[str]:
        return [digest for digest, at_ms in wait.waited_at_ms.items() if self._is_recent(at_ms)]

    def _check_consequences(self, wait: Wait) -> None:
        """Check what a wait that has timed out has cost the job's item and node, until its whole gang has ended."""
        state, job = self._world.state, wait.job
        machine, node = self._world.machines.get(job.peer), state.peers.get(job.peer)
        if machine is None or node is None or not wait.has_timed_out:
            return
        if state.work[job.work].attempts > wait.attempts:
            self._report(f"{job.work} lost an attempt while {job.job} waited for a file")
        if machine.link_bytes_per_s or machine.disk.capacity_bytes is not None or machine.defect:
            return  # The node may be at fault.
        if set(node.start_failures or ()) - set(wait.node.start_failures or ()):
            self._report(f"{job.peer} is avoided because {job.job} waited for another node: {node.start_failures}")
        if count_recorded_failures(node) > count_recorded_failures(wait.node):
            self._report(f"{job.job} counts towards a quarantine of {job.peer}, although it waited for another node")

    def _update_waits(self) -> None:
        state = self._world.state
        for name, wait in list(self._waits.items()):
            job = state.jobs.get(name)
            has_ended = job is None or all(row.actual not in LIVE_JOB for row in list_gang_members(state.jobs, job))
            if job is None or has_ended or state.work[job.work].status == "running" or job.peer not in state.peers:
                del self._waits[name]
            else:
                wait.job, wait.node = job, state.peers[job.peer]
