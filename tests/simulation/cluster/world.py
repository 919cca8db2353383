"""Everything that exists in one run: the cluster, the machines and the clock."""

from __future__ import annotations

import heapq
import random
from collections import Counter
from collections.abc import Callable

from executors.storage.metadata import ArtifactMetadata
from ringrift_cluster.operations.permissions.admission import admit_command
from ringrift_cluster.operations.permissions.authorization import Caller
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands import Command
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.state import State
from statemachine.types import Scope
from tests.simulation.cluster.cluster import SimulatedCluster
from tests.simulation.cluster.findings import Findings
from tests.simulation.cluster.machines import Machine
from tests.simulation.cluster.units import HOUR_MS, MINUTE_MS, STEP_MS

#: The size of games, code, uploads of users and all other files that have no recorded size.
SMALL_FILE_BYTES = 1_000


class World:
    def __init__(self, rng: random.Random, level: int, trace: Callable[[str], None] | None = None) -> None:
        self.rng = rng
        #: The time outside the cluster. Unlike the cluster clock, a restore does not set it back.
        self.now_ms = 0
        #: Whether the command that observers receive comes from `request`, and not from a controller or a node.
        self.is_serving_user = False
        self.findings = Findings(lambda: self.now_ms)
        self.cluster = SimulatedCluster(rng, self.findings, level)
        #: The machines that exist, including those that are switched off. Their disks are intact.
        self.machines: dict[str, Machine] = {}
        #: The newest feature level of the release that new machines get.
        self.release_level = SUPPORTED_FEATURE_LEVEL
        #: The sizes of the files that jobs have written, by digest.
        self.file_sizes: dict[str, int] = {}
        #: How often each fault and operator action happened.
        self.event_counts: Counter[str] = Counter()
        self._trace = trace
        self._timers: list[tuple[int, int, Callable[[], object]]] = []
        self._serial = 0

    @property
    def state(self) -> State:
        return self.cluster.state

    def create_cluster(self) -> None:
        """Create the cluster with the release that introduced its feature level."""
        self.cluster.configure_first_voter()
        self.release_level = self.cluster.first_level

    def add_machines(self, *machines: Machine) -> None:
        for machine in machines:
            machine.install_release(self.release_level)
            self.machines[machine.name] = machine

    def next_serial(self) -> int:
        self._serial += 1
        return self._serial

    def record_event(self, event: str, subject: object = "") -> None:
        self.event_counts[event] += 1
        if self._trace is not None:
            self._trace(f"{self.now_ms / HOUR_MS:6.2f} h  {event} {subject}")

    def request(self, command: Command, scope: Scope = Scope.ADMIN) -> bool:
        """Send a command through `POST /propose` with a token of this scope. Return whether it took effect."""
        try:
            admitted_command = self._admit_command(command, scope)
        except Problem:
            outcome = "denied "
        else:
            self.is_serving_user = True
            outcome = "" if self.cluster.accepts(admitted_command) else "refused "
            self.is_serving_user = False
        self.record_event(f"{outcome}{type(command).__name__}", command)
        return not outcome

    def _admit_command(self, command: Command, scope: Scope) -> Command:
        if self.state.needs_upgrade:
            return command  # An old release has admitted the command. Today's API never sees such a state.
        return admit_command(self.state, Caller(scope, scope), command, is_encoded=True)

    def is_due_at_random(self, mean_minutes: float) -> bool:
        """Return whether an event that occurs every `mean_minutes` on average occurs in this step."""
        return self.rng.random() < STEP_MS / (mean_minutes * MINUTE_MS)

    def is_due_every(self, minutes: int) -> bool:
        return self.now_ms % (minutes * MINUTE_MS) == 0

    def schedule(self, minutes: float, action: Callable[[], object]) -> None:
        heapq.heappush(self._timers, (self.now_ms + int(minutes * MINUTE_MS), self.next_serial(), action))

    def advance_clock(self) -> None:
        """Advance both clocks by one step, and run the scheduled actions that are due."""
        self.now_ms += STEP_MS
        self.cluster.advance_clock()
        while self._timers and self._timers[0][0] <= self.now_ms:
            heapq.heappop(self._timers)[2]()

    def get_file_size(self, digest: str) -> int:
        return self.file_sizes.get(digest, SMALL_FILE_BYTES)

    def store_file(self, machine: Machine, digest: str) -> None:
        machine.disk.files.setdefault(digest, ArtifactMetadata(self.cluster.cluster_id))
        machine.disk.partial_bytes.pop(digest, None)

    def is_stored(self, digest: str) -> bool:
        """Return whether a file is on an intact disk, even on one that is switched off."""
        return any(digest in machine.disk for machine in self.machines.values())
