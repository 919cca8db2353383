"""A controller that keeps crashing or being rejected is an alert on every node, until the controller succeeds."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from dataclasses import replace
from itertools import count, islice

import httpx
import pytest

from executors.backoff import Backoff
from ringrift_cluster import supervise
from ringrift_cluster.controllers import manager
from ringrift_cluster.monitoring.alerts.summary import find_health_alerts
from ringrift_cluster.node.problem_reports import NodeProblemReporter
from ringrift_cluster.supervise import PERSISTENT_FAILURE_COUNT, TaskReport
from statemachine.commands import Command, command_wire_name
from statemachine.commands.cluster import ChangeSetting, PauseCluster
from statemachine.commands.work import AddWork
from statemachine.replica import NoLeader
from statemachine.state import State
from tests.support.memory_replica import MemoryReplica
from tests.support.messages import mentions
from tests.support.state_machine import join_node


class CrashingLeader:
    """The leader `a`, whose training controller crashes while `is_broken` is set."""

    def __init__(self, http: httpx.AsyncClient) -> None:
        self.is_broken = True
        #: The first of these commands is proposed in each run.
        self.commands: Iterable[Command] = ()
        self.replica = MemoryReplica()
        self.replica.commit_commands(join_node("a"))
        self.controllers = manager.ControllerManager(
            self.replica, http=http, policies={"training": (self._decide, 0.001)}
        )
        self.report = self.controllers.reports["training"]
        self.reporter = NodeProblemReporter(
            "a", self.replica, tuple, lambda: None, collect_failing_tasks=self._collect_errors
        )

    def _decide(self, state: State) -> list[Command]:
        if self.is_broken:
            raise KeyError("champion")
        return list(islice(self.commands, 1))

    def _collect_errors(self) -> dict[str, str]:
        return {"training": self.report.persistent_error} if self.report.persistent_error else {}

    async def run_and_report(self, runs: int) -> None:
        target = self.report.rounds + self.report.failed_rounds + runs
        async with asyncio.timeout(30):
            while self.report.rounds + self.report.failed_rounds < target:
                await asyncio.sleep(0.001)
        await self.reporter.report_changes()

    def read_alerts_of_follower(self) -> dict[str, str]:
        status = replace(self.replica.status(), node_id="f", role="follower")
        return {alert.kind: alert.sentence for alert in find_health_alerts(self.replica.machine.state, status, {})}


@pytest.fixture
async def leader(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[CrashingLeader]:
    monkeypatch.setattr(supervise, "BACKOFF", Backoff(0.001, 0.001))
    monkeypatch.setattr(manager, "MAX_IDLE_PAUSE_S", 0.001)
    async with httpx.AsyncClient(transport=httpx.MockTransport(lambda _: httpx.Response(503))) as http:
        node = CrashingLeader(http)
        task = asyncio.create_task(node.controllers.run())
        await node.run_and_report(PERSISTENT_FAILURE_COUNT)
        yield node
        task.cancel()


async def test_the_alert_outlasts_a_pause_and_ends_with_a_success(leader: CrashingLeader) -> None:
    assert mentions(leader.read_alerts_of_follower()["task_failing"], "training KeyError champion")
    leader.replica.commit_commands(PauseCluster(paused=True))
    await leader.run_and_report(2)
    leader.report.mark_healthy(leader.report.failed_rounds)
    await leader.run_and_report(1)
    assert "task_failing" in leader.read_alerts_of_follower()
    leader.is_broken = False
    leader.replica.commit_commands(PauseCluster(paused=False))
    await leader.run_and_report(2)
    assert leader.read_alerts_of_follower() == {}


async def test_the_report_of_a_silent_node_is_ignored(leader: CrashingLeader) -> None:
    leader.replica.advance_time(leader.replica.machine.state.timing.suspect_after_ms + 1)
    assert "task_failing" not in leader.read_alerts_of_follower()


@pytest.mark.parametrize(
    "command",
    [AddWork("w" * 97, "selfplay"), AddWork("w", "selfplay", template="none"), ChangeSetting("timing", "{}", 9)],
    ids=["too long", "invalid", "always stale"],
)
async def test_a_controller_whose_commands_keep_being_rejected_is_failing(
    leader: CrashingLeader, command: Command
) -> None:
    leader.is_broken = False
    await leader.run_and_report(2)
    leader.commands = [command]
    await leader.run_and_report(PERSISTENT_FAILURE_COUNT + 2)
    assert mentions(leader.read_alerts_of_follower()["task_failing"], "training", command_wire_name(command))


async def test_rejections_that_stale_state_explains_are_no_failures(leader: CrashingLeader) -> None:
    leader.is_broken = False
    await leader.run_and_report(2)
    failed_rounds = leader.report.failed_rounds
    leader.commands = (ChangeSetting("timing", "{}", version) for version in count(9))
    await leader.run_and_report(2 * PERSISTENT_FAILURE_COUNT)
    assert leader.controllers.refusals["conflict"] >= PERSISTENT_FAILURE_COUNT
    assert leader.report.failed_rounds == failed_rounds


def test_occasional_crashes_and_leader_changes_are_not_persistent() -> None:
    report = TaskReport("training")
    for _ in range(2 * PERSISTENT_FAILURE_COUNT):
        report.record_success(0.0)
        report.record_failure(KeyError("champion"))
    for _ in range(2 * PERSISTENT_FAILURE_COUNT):
        report.record_failure(NoLeader("no leader"))
    assert not report.persistent_error


@pytest.mark.parametrize("has_lost_leadership", [True, False])
def test_a_healthy_run_or_the_loss_of_leadership_ends_a_persistent_error(has_lost_leadership: bool) -> None:
    report = TaskReport("task")
    for _ in range(PERSISTENT_FAILURE_COUNT):
        report.record_failure(KeyError("champion"))
    assert report.persistent_error
    if has_lost_leadership:
        report.mark_idle()
    else:
        report.mark_healthy(report.failed_rounds)
    assert not report.persistent_error
