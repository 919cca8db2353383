"""Asserts that a failed stage raises an alert, and that only its success or a dismissal ends that alert."""

from __future__ import annotations

from ringrift_cluster.monitoring.alerts.failed_work import find_failed_work_alerts
from statemachine.commands import Command
from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.commands.work import DismissFailures
from statemachine.feature_levels import CLEARED_FAILURES
from statemachine.schema.work import Work
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.programs import is_from_user
from tests.simulation.cluster.scenario import CONFIGS
from tests.simulation.cluster.world import World


class AlertsOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        world.cluster.observers.append(self._observe_command)

    def _list_reported_stages(self) -> set[tuple[str, str]]:
        """Return the config and work type of each alert. Both are empty for the alert that counts further stages."""
        return {(alert.config, alert.work_type) for alert in find_failed_work_alerts(self._world.state)}

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        if isinstance(command, DismissFailures) and not command.work:
            stages = (stage for stage in self._list_reported_stages() if command.work_type in ("", stage[1]))
            if any(config and command.config in (None, config) for config, _ in stages):
                self._world.findings.report(Rule.ALERTS, f"an alert remains after {command}")
        elif isinstance(command, CompleteJob | FailJob) and state.cluster.supports(CLEARED_FAILURES):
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
