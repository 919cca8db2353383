"""Asserts that every config trains again once the faults have ended, and that the registration of an orphan lasts.

An orphan may need a second registration if its node was disconnected before it noticed the first. The rule does not
cover the trial config and the growing config, which users delete and pause at will.
"""

from __future__ import annotations

from statemachine.commands import Command
from statemachine.commands.artifacts import RemoveArtifacts
from statemachine.commands.orphans import RegisterOrphan
from statemachine.commands.peers import RecordHeartbeats
from statemachine.schema.work import OPEN_WORK
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.oracle.training import TrainingOracle
from tests.simulation.cluster.units import HOUR_MS, MINUTE_MS
from tests.simulation.cluster.world import World

#: The time without faults in which every config must produce a model, whatever the alerts say.
RECOVERY_HOURS = 4
#: The time in which a running node must notice that its orphan has been registered.
MAX_REGISTRATION_MS = 10 * MINUTE_MS


class ProgressOracle:
    def __init__(self, world: World, training: TrainingOracle) -> None:
        self._world = world
        self._training = training
        #: The configs that must train. Users pause and delete the others at will.
        self.expected_configs: list[str] = []
        #: When each orphan was first registered, by digest, node and incarnation of the node.
        self._registered_at_ms: dict[tuple[str, str, int], int] = {}
        world.cluster.observers.append(self._check_registration)
        world.cluster.observers.append(self._forget_registrations_of_cut_off_nodes)

    def expect_models(self, key: str) -> None:
        self.expected_configs = list(dict.fromkeys((*self.expected_configs, key)))

    def has_model_since(self, key: str, since_ms: int) -> bool:
        return self._training.trained_at_ms.get(key, 0) > since_ms

    def check_new_models(self, since_ms: int) -> bool:
        """Return whether every config has produced a model since the faults ended. Report a config that is late."""
        waiting_configs = [key for key in self.expected_configs if not self.has_model_since(key, since_ms)]
        if waiting_configs and self._world.now_ms - since_ms > RECOVERY_HOURS * HOUR_MS:
            items = (item for item in self._world.state.work.values() if item.spec.config in waiting_configs)
            open_items = [f"{item.work} {item.status}" for item in items if item.status in OPEN_WORK]
            description = f"no model of {waiting_configs} in {RECOVERY_HOURS} hours without faults; open: {open_items}"
            self._world.findings.report(Rule.PROGRESS, description)
        return not waiting_configs

    def _check_registration(self, command: Command) -> None:
        """Report an orphan that must be registered again although its node has been running since the first time."""
        if isinstance(command, RemoveArtifacts):
            registrations = self._registered_at_ms.items()
            self._registered_at_ms = {key: at_ms for key, at_ms in registrations if key[0] not in command.digests}
        if not isinstance(command, RegisterOrphan):
            return
        now_ms = self._world.now_ms
        for node in command.holders:
            key = command.digest, node, self._world.machines[node].incarnation
            if now_ms - self._registered_at_ms.setdefault(key, now_ms) > MAX_REGISTRATION_MS:
                self._world.findings.report(Rule.PROGRESS, f"{command.digest[:12]} is still an orphan on {node}")

    def _forget_registrations_of_cut_off_nodes(self, command: Command) -> None:
        """A node that is frozen or disconnected cannot notice a registration before retention deletes the file."""
        if not isinstance(command, RecordHeartbeats):
            return
        cut_off_nodes = {name for name, machine in self._world.machines.items() if machine.is_cut_off}
        for key, registered_at_ms in list(self._registered_at_ms.items()):
            is_recent = self._world.now_ms - registered_at_ms <= MAX_REGISTRATION_MS
            if is_recent and key[1] in cut_off_nodes:
                del self._registered_at_ms[key]
