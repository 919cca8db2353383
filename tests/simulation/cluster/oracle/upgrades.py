"""Asserts that the feature level rises when it is due and not before, and that an upgrade deletes no old output."""

from __future__ import annotations

from statemachine.commands import Command
from statemachine.commands.artifacts import ForgetArtifact
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.peers import JoinEphemeralPeer, JoinPeer
from statemachine.feature_levels import OUTPUT_EXPIRY, SUPPORTED_FEATURE_LEVEL
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import World

#: The documented delay of the raise.
DELAY_MS = 10 * MINUTE_MS
#: The further time that the raise may take, because failovers can interrupt the controllers.
TOLERANCE_MS = 2 * MINUTE_MS


class UpgradeOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: When each node last ran the previous release or, if it is permanent, started with the new release.
        self._delayed_at_ms: dict[str, int] = {}
        #: When the level was last held, or the cluster was last restored.
        self._excused_at_ms = 0
        #: The outputs other than games and models from the time when only those two kinds expired.
        self._permanent_outputs: set[str] = set()
        world.cluster.observers.append(self._observe_command)

    def observe_restore(self) -> None:
        """The nodes of the backup may delay the raise again."""
        self._delayed_at_ms.clear()
        self._excused_at_ms = self._world.now_ms

    def check_step(self) -> None:
        """Call this after the heartbeats of a step, and before its controllers run."""
        world = self._world
        if world.state.cluster.feature_level == SUPPORTED_FEATURE_LEVEL:
            return
        for name, machine in world.machines.items():
            if machine.heard_at_ms == world.now_ms and machine.facts.feature_level < SUPPORTED_FEATURE_LEVEL:
                self._delayed_at_ms[name] = world.now_ms
        if self._is_held():
            self._excused_at_ms = world.now_ms
        due_at_ms = max(self._excused_at_ms, *self._delayed_at_ms.values(), 0) + DELAY_MS
        if world.now_ms > due_at_ms + TOLERANCE_MS:
            self._report(f"the feature level has been due to rise for {world.now_ms - due_at_ms} ms")

    def _observe_command(self, command: Command) -> None:
        world = self._world
        match command:
            case JoinPeer(peer=name) if not isinstance(command, JoinEphemeralPeer):
                if name not in world.state.rentals.machines:
                    self._delayed_at_ms[name] = world.now_ms
            case RaiseFeatureLevel() if not world.is_serving_user and world.state.is_created:
                world.record_event("automatic raise")
                self._check_automatic_raise()
            case CompleteJob(outputs=outputs) if not world.state.cluster.supports(OUTPUT_EXPIRY):
                self._permanent_outputs.update(file.digest for file in outputs if file.kind not in ("games", "model"))
            case ForgetArtifact(digest=digest, reason=reason) if digest in self._permanent_outputs:
                self._report(f"retention ({reason}) deleted {digest[:12]}, an output from before level {OUTPUT_EXPIRY}")

    def _check_automatic_raise(self) -> None:
        world = self._world
        if self._is_held():
            self._report("the feature level rose although it was held")
        for name in sorted(world.state.peers.keys() & self._delayed_at_ms.keys()):
            if (waited_ms := world.now_ms - self._delayed_at_ms[name]) < DELAY_MS:
                self._report(f"the feature level rose {waited_ms} ms after {name} started or ran the previous release")

    def _is_held(self) -> bool:
        return not self._world.state.controller("upgrade").enabled

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.UPGRADES, description)
