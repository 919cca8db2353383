"""Asserts that failed pilots are cancelled, that held pilots are reported, and that no other pilot is given up."""

from __future__ import annotations

from collections.abc import Sequence

from statemachine.query_results import Alarm
from tests.simulation.cluster.batch_queue import BatchQueue
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import World

#: The time within which a failed pilot must be cancelled, and a held pilot must be reported.
MAX_BLOCKED_MS = 25 * MINUTE_MS
#: The time for which a site may leave a failed pilot before it releases it.
MIN_FAILED_MS = 4 * MINUTE_MS


class PilotOracle:
    def __init__(self, world: World, queue: BatchQueue) -> None:
        self._world = world
        self._queue = queue
        #: When faults began or the cluster was last restored.
        self._since_ms: int | None = None

    def restart_deadlines(self) -> None:
        self._since_ms = self._world.now_ms

    def check_step(self) -> None:
        records = self._world.state.rentals.machines
        for name, pilot in self._queue.pilots.items():
            has_failed = pilot.blocked == "failed" and self._world.now_ms - pilot.submitted_at_ms >= MIN_FAILED_MS
            if name in records and records[name].node == "failed" and not has_failed:
                self._report(f"the {pilot.blocked or 'waiting'} pilot {name} counts as a failed launch")

    def check_alerts(self, alerts: Sequence[Alarm]) -> None:
        if self._since_ms is None:
            return
        kinds = {alert.kind for alert in alerts}
        for name, pilot in self._queue.pilots.items():
            blocked_ms = self._world.now_ms - max(pilot.submitted_at_ms, self._since_ms)
            is_foreign = pilot.cluster_id != self._world.cluster.cluster_id
            expected_alert = "unknown_machines" if is_foreign else {"held": "held_pilots"}.get(pilot.blocked)
            if pilot.blocked and blocked_ms > MAX_BLOCKED_MS and expected_alert not in kinds:
                self._report(f"the {pilot.blocked} pilot {name} has waited for {blocked_ms // MINUTE_MS} min")

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.SPENDING, description)
