"""Asserts that a failed stage has an alert until its success or a dismissal, and that a long GPU drain has one.

No alert is required for an item whose test has ended or whose config has its first model. The stages after the fifth
share one alert.
"""

from __future__ import annotations

from collections.abc import Sequence

from ringrift_cluster.monitoring.alerts.failed_work import find_failed_work
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from statemachine.cluster.reliability import is_node_reliable
from statemachine.commands import Command
from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.commands.peers import DrainGpu
from statemachine.commands.work import DismissFailures
from statemachine.query_results import Alarm
from statemachine.schema.work import Work
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.programs import is_from_user
from tests.simulation.cluster.scenario import CONFIGS
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import World

MAX_UNREPORTED_DRAIN_MS = 5 * MINUTE_MS


class AlertsOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: The node, the GPU and the end of each automatic drain that needs an alert.
        self._long_drains: set[tuple[str, str, int]] = set()
        world.cluster.observers.append(self._observe_command)

    def check_alerts(self, alerts: Sequence[Alarm]) -> None:
        state = self._world.state
        drains = {(node.peer, drain.gpu, drain.until_ms) for node in state.peers.values() for drain in node.gpu_drains}
        self._long_drains &= drains
        nodes = [state.peers[name] for name, _, until_ms in self._long_drains if until_ms > state.now_ms]
        in_service = sorted(node.peer for node in nodes if is_node_reliable(node) and not node.draining)
        if in_service and all(alert.kind != "gpu_faults" for alert in alerts):
            self._world.findings.report(Rule.ALERTS, f"{in_service[0]} has drained a GPU for long, without an alert")

    def _list_reported_stages(self) -> set[tuple[str, str]]:
        """Return the config and work type of each alert. Both are empty for the alert that counts further stages."""
        return {(alert.config, alert.work_type) for alert in group_into_alerts(find_failed_work(self._world.state))}

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        if isinstance(command, DrainGpu) and command.is_automatic and command.for_ms > MAX_UNREPORTED_DRAIN_MS:
            self._long_drains.add((command.peer, command.gpu, state.now_ms + command.for_ms))
        elif isinstance(command, DismissFailures) and not command.work:
            stages = (stage for stage in self._list_reported_stages() if command.work_type in ("", stage[1]))
            if any(config and command.config in (None, config) for config, _ in stages):
                self._world.findings.report(Rule.ALERTS, f"an alert remains after {command}")
        elif isinstance(command, CompleteJob | FailJob):
            job = state.jobs[command.job]
            item = state.work[job.work]
            if item.spec.config in CONFIGS and item.finished_at_ms == state.now_ms and not job.rank:
                self._check_finished_item(item, has_succeeded=job.actual == "succeeded")

    def _check_finished_item(self, item: Work, *, has_succeeded: bool) -> None:
        stage, reported = (item.spec.config, item.spec.work_type), self._list_reported_stages()
        if item.status == "completed" and has_succeeded and stage in reported and not is_from_user(item):
            self._world.findings.report(Rule.ALERTS, f"the alert of {stage} remains after {item.work} has succeeded")
        state = self._world.state
        test = state.gauntlets.get(item.spec.gauntlet) or state.plans.get(item.spec.gauntlet)
        has_first_model = item.spec.work_type == "initial" and item.spec.config in state.index.champions
        is_needed = not has_first_model and (test is None or test.status == "running")
        if item.status == "failed" and is_needed and not reported & {stage, ("", "")}:
            self._world.findings.report(Rule.ALERTS, f"{item.work} has failed without an alert")
