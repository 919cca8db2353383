"""Asserts that all games of a test have the same conditions, and that the test's referee is retained."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands import Command
from statemachine.commands.jobs import CompleteJob
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.plans import Plan
from statemachine.work.project_versions import is_version_in_any_project
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.world import World
from tests.support.state_machine import resolve_secret


class ConditionsOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: The code version, template and needs of the first job of each test, by the test's name and start. After a
        #: restore, another test can have the same name.
        self._first_conditions: dict[tuple[str, int], tuple[str, object, object]] = {}
        world.cluster.observers.append(self._observe_command)

    def observe_restore(self) -> None:
        """Forget the tests that the backup lacks. The clock is set back, so even their start times can recur."""
        state = self._world.state
        for name, started_at_ms in list(self._first_conditions):
            if name not in state.plans and name not in state.gauntlets:
                del self._first_conditions[name, started_at_ms]

    def _find_running_test(self, name: str) -> Plan | Gauntlet | None:
        """Return a running test, unless it started before the upgrade and therefore follows the settings."""
        state = self._world.state
        test = state.plans.get(name) or state.gauntlets.get(name)
        return test if test is not None and test.conditions and test.status == "running" else None

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        if not isinstance(command, CompleteJob) or command.job not in state.jobs:
            return
        job = state.jobs[command.job]
        spec = state.work[job.work].spec
        test = self._find_running_test(spec.gauntlet)
        if test is None:
            return
        if template := state.template(spec.template):
            # Raising the feature level replaces the values with references, but the program gets the same values.
            template = replace(template, env={name: resolve_secret(state, text) for name, text in template.env.items()})
        conditions = (job.version or "", template, job.needs)
        if self._first_conditions.setdefault((spec.gauntlet, test.started_at_ms), conditions) != conditions:
            self._world.findings.report(Rule.CONDITIONS, f"{job.job} played under other conditions than earlier jobs")

    def check_step(self) -> None:
        state = self._world.state
        for (name, started_at_ms), (version, _, _) in list(self._first_conditions.items()):
            if version in state.artifacts and is_version_in_any_project(state, version):
                continue
            test = self._find_running_test(name)
            if test is None or test.started_at_ms != started_at_ms:
                # A finished test does not retain its referee, although voiding games can make it run again.
                del self._first_conditions[name, started_at_ms]
            else:
                self._world.findings.report(Rule.CONDITIONS, f"the referee of the running test {name} was removed")
