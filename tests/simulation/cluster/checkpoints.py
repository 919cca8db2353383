"""The checkpoint directories of the programs, and what the agents report about them."""

from __future__ import annotations

from typing import NamedTuple

from executors.agent.runner.steps.checkpoints import is_checkpoint_stranded
from statemachine.artifacts import checkpoint_needs
from statemachine.commands.checkpoints import CheckpointContents, ReportResume, SaveCheckpoint2
from statemachine.schema.jobs import Job
from statemachine.work import checkpoints
from tests.simulation.cluster.inputs import Fetch, Inputs
from tests.simulation.cluster.machines import Machine
from tests.simulation.cluster.storage import Storage
from tests.simulation.cluster.units import MIB
from tests.simulation.cluster.world import World
from tests.support.state_machine import digest_of

LOAD_ERROR = "the checkpoint is truncated"
CHECKPOINT_BYTES = 128 * MIB


class Save(NamedTuple):
    """What a program has saved. Several archives can hold one save, with different logs."""

    serial: int
    is_torn: bool

    @property
    def contents(self) -> CheckpointContents:
        return CheckpointContents(str(self.serial), str(self.serial))


class Checkpoints:
    def __init__(self, world: World, storage: Storage, inputs: Inputs) -> None:
        self._world = world
        self._storage = storage
        self._inputs = inputs
        #: The save in each archive, by digest.
        self.saves: dict[str, Save] = {}
        #: The save in the directory of each started job, by fencing token.
        self._directories: dict[int, Save] = {}
        #: The fencing tokens of the jobs that could not fetch the checkpoint that the cluster chose.
        self.substitutes: set[int] = set()
        #: The fencing tokens of the jobs whose programs have saved, and of those that have registered such a save.
        self._saving_jobs: set[int] = set()
        self.advanced_jobs: set[int] = set()

    def fetch(self, machine: Machine, job: Job) -> str | None:
        """Return the digest of the first checkpoint that a node can fetch, "" if there is none, or None to wait."""
        state = self._world.state
        for digest in checkpoints.list_digests_to_restore(state, state.work[job.work]):
            is_skipped = digest not in machine.disk.files and is_checkpoint_stranded(state, digest)
            outcome = Fetch.FAILED if is_skipped else self._inputs.fetch(machine, job, [digest])
            if outcome is not Fetch.FAILED:
                return digest if outcome is Fetch.DONE else None
            self.substitutes.add(job.fence)
        return ""

    def restore(self, job: Job, digest: str) -> None:
        state = self._world.state
        if digest:
            self._directories[job.fence] = self.saves[digest]
        if not job.rank and (digest or state.work[job.work].checkpoints):
            contents = self.saves[digest].contents if digest else CheckpointContents()
            self._world.cluster.apply(ReportResume(job.job, job.fence, digest, contents))

    def is_torn(self, job: Job) -> bool:
        return job.fence in self._directories and self._directories[job.fence].is_torn

    def save(self, job: Job, *, is_torn: bool = False) -> None:
        self._directories[job.fence] = Save(self._world.next_serial(), is_torn)
        self._saving_jobs.add(job.fence)

    def pack(self, machine: Machine, job: Job, *, final: bool) -> None:
        """Register and upload a job's directory, if it has files."""
        world, save = self._world, self._directories.get(job.fence)
        if save is None or job.rank:
            return
        digest = digest_of(f"checkpoint {world.next_serial()}")
        self.saves[digest] = save
        world.file_sizes[digest] = CHECKPOINT_BYTES
        self._storage.store(machine, [digest])
        command = SaveCheckpoint2(job.job, job.fence, digest, CHECKPOINT_BYTES, save.contents, final)
        if world.cluster.accepts(command):
            if job.fence in self._saving_jobs:
                self.advanced_jobs.add(job.fence)
            self._storage.upload(
                machine, digest, checkpoint_needs.list_nodes_to_replicate_checkpoint_to(world.state, digest)
            )
