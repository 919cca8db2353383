"""Asserts that every config keeps producing models, unless it needs an operator or lacks a suitable machine."""

from __future__ import annotations

from collections.abc import Sequence

from statemachine.commands import Command
from statemachine.commands.artifacts import RemoveArtifacts
from statemachine.commands.orphans import RegisterOrphan
from statemachine.origins import is_stage_item
from statemachine.query_results import Alarm
from statemachine.schema.work import OPEN_WORK
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.oracle.excuses import can_nodes_run_item, is_healthy_gpu_node, needs_operator
from tests.simulation.cluster.oracle.training import TrainingOracle
from tests.simulation.cluster.units import HOUR_MS, MINUTE_MS
from tests.simulation.cluster.world import World

#: The longest time without a model, for a config that competes for a few GPUs. The `recovery` rule bounds its stops.
MAX_SILENCE_MS = 3 * HOUR_MS
CHECK_INTERVAL_MS = 5 * MINUTE_MS
#: The time in which a running node must notice that its orphan has been registered.
MAX_REGISTRATION_MS = 10 * MINUTE_MS


class ProgressOracle:
    def __init__(self, world: World, training: TrainingOracle) -> None:
        self._world = world
        self._training = training
        self._explained_at_ms: dict[str, int] = {}
        #: When each orphan was first registered, by digest, node and incarnation of the node.
        self._registered_at_ms: dict[tuple[str, str, int], int] = {}
        world.cluster.observers.append(self._check_registration)

    def expect_models(self, key: str) -> None:
        self._explained_at_ms[key] = self._world.now_ms

    def list_expected_configs(self) -> list[str]:
        return list(self._explained_at_ms)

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

    def check_alerts(self, alerts: Sequence[Alarm]) -> None:
        now_ms = self._world.now_ms
        for key in self._explained_at_ms:
            if key in self._world.state.paused_configs or needs_operator(alerts, key):
                self._explained_at_ms[key] = now_ms
            silent_since_ms = max(self._explained_at_ms[key], self._training.trained_at_ms.get(key, 0))
            if self._lacks_machine(key):
                silent_since_ms = self._explained_at_ms[key] = min(silent_since_ms + CHECK_INTERVAL_MS, now_ms)
            silent_ms = now_ms - silent_since_ms
            if silent_ms > MAX_SILENCE_MS and (silent_ms > 2 * MAX_SILENCE_MS or not self._has_long_generation(key)):
                self.report_no_model(key, f"and no excuse for {silent_ms // HOUR_MS} hours")

    def _has_long_generation(self, key: str) -> bool:
        """Return whether a config's automatic generation has grown, and the config has played games within an hour."""
        state = self._world.state
        if state.configs()[key].training.games_between <= state.stored_configs[key].training.games_between:
            return False
        files = (state.artifacts[digest] for _, digest in state.index.artifacts.get(("games", key), ()))
        return any(state.now_ms - file.created_at_ms < HOUR_MS for file in files)

    def stop(self) -> None:
        """Expect no more models, because self-play has been stopped."""
        self._explained_at_ms.clear()

    def list_configs_without_model(self, since_ms: int) -> list[str]:
        return [key for key in self._explained_at_ms if self._training.trained_at_ms.get(key, 0) <= since_ms]

    def report_no_model(self, key: str, circumstances: str) -> None:
        items = (item for item in self._world.state.work.values() if item.spec.config == key)
        open_items = [f"{item.work} {item.status}" for item in items if item.status in OPEN_WORK]
        self._world.findings.report(Rule.PROGRESS, f"{key} has had no model {circumstances}; open: {open_items}")

    def _lacks_machine(self, key: str) -> bool:
        """Return whether the healthy nodes could not run an open stage of a config, even if they were idle."""
        world, state = self._world, self._world.state
        nodes = [name for name in state.peers if is_healthy_gpu_node(world, name)]
        items = (item for item in state.work.values() if item.spec.config == key and item.status in OPEN_WORK)
        return any(is_stage_item(item) and not can_nodes_run_item(world, nodes, item) for item in items)
