"""How an agent gets the files of a job, and how long it waits for them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import Enum, auto

from executors.storage.fetch import FetchTimeouts
from statemachine.schema.jobs import Job
from statemachine.work.availability import reachable_holders
from tests.simulation.cluster.machines import Machine, Preparation
from tests.simulation.cluster.network import Delivery, Network
from tests.simulation.cluster.world import World

UNREACHABLE_MS = int(FetchTimeouts().unreachable_s * 1_000)
FETCH_FAILURE = "cannot fetch an input"


class Fetch(Enum):
    DONE = auto()
    WAITING = auto()
    FAILED = auto()


class Inputs:
    def __init__(self, world: World, network: Network) -> None:
        self._world = world
        self._network = network
        #: Called with a job and a digest in each step in which the job waits for that file.
        self.wait_observers: list[Callable[[Job, str], None]] = []
        #: Called with a job and a digest when the agent stops waiting for a holder that it cannot reach.
        self.timeout_observers: list[Callable[[Job, str], None]] = []

    def fetch(self, machine: Machine, job: Job, digests: Sequence[str]) -> Fetch:
        """Start or continue the concurrent downloads of files."""
        preparation = machine.preparations.setdefault(job.job, Preparation())
        preparation.digests.update(digests)
        result = Fetch.DONE
        for digest in [digest for digest in digests if digest not in machine.disk.files]:
            outcome = Fetch.FAILED if digest in preparation.failed_digests else self._fetch_file(machine, job, digest)
            if outcome is Fetch.FAILED:
                preparation.failed_digests.add(digest)
                return outcome
            if outcome is Fetch.WAITING:
                result = outcome
                for observe in self.wait_observers:
                    observe(job, digest)
        return result

    def _fetch_file(self, machine: Machine, job: Job, digest: str) -> Fetch:
        state = self._world.state
        holders = reachable_holders(state, state.artifacts.get(digest))
        if download := self._network.find_download(digest, holders, machine):
            outcomes = {Delivery.ARRIVED: Fetch.DONE, Delivery.UNDER_WAY: Fetch.WAITING}
            return outcomes.get(self._network.send(download), Fetch.FAILED)
        machines = (self._world.machines.get(name) for name, _ in holders if name != machine.name)
        if all(holder is not None and holder.is_reachable and not holder.is_behind_nat for holder in machines):
            return Fetch.FAILED  # Every holder has answered that it lacks the file.
        return self._wait_for_unreachable_holder(machine.preparations[job.job], job, digest)

    def _wait_for_unreachable_holder(self, preparation: Preparation, job: Job, digest: str) -> Fetch:
        """Wait as `ArtifactDownloader.fetch` does: each report of progress restarts the time limit."""
        now_ms = self._world.now_ms
        reported_at_ms = job.input_transfer.at_ms if job.input_transfer else 0
        if reported_at_ms != preparation.reported_at_ms:
            preparation.reported_at_ms = reported_at_ms
            preparation.unreachable_since.clear()
        if now_ms - preparation.unreachable_since.setdefault(digest, now_ms) <= UNREACHABLE_MS:
            return Fetch.WAITING
        for observe in self.timeout_observers:
            observe(job, digest)
        return Fetch.FAILED
