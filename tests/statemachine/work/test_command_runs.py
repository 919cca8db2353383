"""Work items that run a command line, and items for which exit code 0 is a complete result."""

from __future__ import annotations

from typing import Any

import pytest

from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine import queries
from statemachine.commands.jobs import StopJob
from statemachine.commands.work import AddWork, RetryWork, RunCommand
from statemachine.errors import Code
from statemachine.feature_levels import COMMAND_BATCHES, OPTIONAL_RESULTS, SUPPORTED_FEATURE_LEVEL
from statemachine.jobs import hung_jobs
from statemachine.queries import is_result_optional
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Step, Training
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import OutputRule
from statemachine.types import Needs, VoterInfo
from statemachine.work.command_runs import BATCH_INTERVAL_MS
from tests.support.node_failures import count_recorded_failures
from tests.support.state_machine import (
    TEMPLATE,
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    claim_work,
    complete_job,
    define_project,
    define_template,
    digest_of,
    fail_job,
    given,
    join_node,
    start_job,
)

HOUR_MS = 3_600_000


def run_command(work: str = "r", **fields: Any) -> RunCommand:
    return RunCommand(work, **{"argv": ("echo", "{out}"), "timeout_ms": 9 * HOUR_MS, **fields})


def given_nodes() -> StateMachineCluster:
    return given(*(join_node(name) for name in "abc"))


def start_command(cluster: StateMachineCluster, work: str = "r") -> None:
    cluster.apply_steps(run_command(work), assign_work(work, "a"), start_job(work))


def test_a_command_needs_no_setting_and_leaves_nothing_behind():
    cluster = given_nodes()
    start_command(cluster)
    (assignment,) = queries.node_job_assignments(cluster.state, "a")
    assert assignment.work.command
    assert assignment.work.command.argv == ("echo", "{out}")
    assert assignment.template is not None
    cluster.apply_steps(complete_job("r", counts={}))
    assert cluster.status("r") == "completed"
    assert not cluster.state.templates()
    assert not cluster.state.pinned_templates
    assert not cluster.state.totals
    assert not cluster.state.paces


def queue_and_get_priority(cluster: StateMachineCluster, work: str, priority: int = 1000) -> int:
    cluster.apply_steps(run_command(work, priority=priority))
    return cluster.state.work[work].spec.priority


@pytest.mark.parametrize(("level", "later_priority"), [(COMMAND_BATCHES - 1, 1000), (SUPPORTED_FEATURE_LEVEL, 50)])
def test_one_command_of_a_batch_is_urgent_at_a_time(level: int, later_priority: int):
    cluster = given(join_node("a"), level=level)
    assert queue_and_get_priority(cluster, "first") == 1000
    assert queue_and_get_priority(cluster, "second") == later_priority
    assert queue_and_get_priority(cluster, "explicit", 999) == 999
    cluster.apply_steps(assign_work("first", "a"), start_job("first"))
    cluster = cluster.copy_via_snapshot()
    assert queue_and_get_priority(cluster, "third") == later_priority
    cluster.apply_steps(complete_job("first", counts={}))
    assert cluster.apply_steps(run_command("second", priority=1000))["repeat"]
    assert queue_and_get_priority(cluster, "single") == 1000


def test_a_long_wait_admits_one_more_urgent_command():
    cluster = given()
    priorities = []
    for name in ("first", "second", "third"):
        priorities.append(queue_and_get_priority(cluster, name))
        cluster.advance_time(BATCH_INTERVAL_MS)
    assert priorities == [1000, 1000, 50]


def test_the_interval_of_a_batch_begins_again_when_its_urgent_command_starts():
    cluster = given(run_command("first", priority=1000))
    cluster.advance_time(BATCH_INTERVAL_MS)
    cluster.apply_steps(join_node("a"), assign_work("first", "a"), start_job("first"))
    assert queue_and_get_priority(cluster, "second") == 50
    cluster.advance_time(BATCH_INTERVAL_MS, beating=["a"])
    assert cluster.status("first") == "running"
    assert queue_and_get_priority(cluster, "single") == 1000


def test_repeating_a_request_queues_nothing_and_other_content_is_refused():
    cluster = given_nodes()
    cluster.apply_steps(run_command(), add_work("item"))
    assert cluster.apply_steps(run_command(at_ms=5))["repeat"]
    for other in (
        run_command(argv=("ls",)),
        run_command(env={"A": "1"}),
        run_command(timeout_ms=1),
        run_command("item"),
    ):
        cluster.assert_refused(other, Code.CONFLICT, other.work)


def test_a_gang_and_an_unknown_project_are_refused():
    cluster = given_nodes()
    cluster.assert_refused(run_command(needs=Needs(nodes=2)), Code.INVALID, "r")
    cluster.assert_refused(run_command(project="go"), Code.NOT_FOUND, "go")


def test_a_command_in_a_project_gets_its_selected_version_and_its_interpreter():
    version = ProjectVersion(digest_of("code"))
    cluster = given_nodes()
    cluster.apply_steps(
        define_project(version),
        define_template("other", defaults={"python": "/other/python"}),
        define_template("train", project="othello", defaults={"python": "/env/python"}),
        run_command(project="othello"),
        assign_work("r", "a"),
    )
    (assignment,) = queries.node_job_assignments(cluster.state, "a")
    assert assignment.version == version
    assert assignment.template is not None
    assert assignment.template.defaults == {"python": "/env/python"}


def test_no_other_item_and_no_external_worker_can_run_a_command():
    cluster = given_nodes()
    cluster.apply_steps(run_command())
    template = cluster.state.work["r"].spec.template
    cluster.assert_refused(AddWork("copy", "report", template=template), Code.INVALID)
    assert cluster.state.template("r") is None
    assert cluster.apply_steps(claim_work("claim", "worker")) == []


@pytest.mark.parametrize(
    ("error_class", "exit_code"),
    [("user", 1), ("user", 137), ("oom", 137), ("shared_memory", 1), ("infrastructure", 1), ("preempted", 143),
     ("stopped", 143), ("lost", 0), ("timeout", 143)],
)  # fmt: skip
def test_a_command_that_has_started_runs_again_only_after_a_retry(error_class: str, exit_code: int):
    cluster = given_nodes()
    start_command(cluster)
    cluster.apply_steps(fail_job("r", error_class, exit_code=exit_code))
    assert (cluster.status("r"), cluster.state.work["r"].error_class) == ("failed", error_class)
    cluster.apply_steps(RetryWork("r"), assign_work("r", "b"))


@pytest.mark.parametrize(("has_started", "status"), [(True, "failed"), (False, "pending")])
def test_the_loss_of_a_node_requeues_only_a_command_that_has_not_started(has_started: bool, status: str):
    cluster = given_nodes()
    cluster.apply_steps(run_command(), assign_work("r", "a"), *([start_job("r")] if has_started else []))
    cluster.advance_time(cluster.job("r").lease_ms + 2_000)
    assert cluster.status("r") == status


def test_a_restore_cancels_the_commands_that_may_have_started_since_the_backup():
    cluster = given_nodes()
    start_command(cluster, "running")
    cluster.apply_steps(run_command("queued"), run_command("assigned"), assign_work("assigned", "b"), add_work("item"))
    cluster.machine.begin_new_cluster("restored", VoterInfo("a", "a:1"), "test")
    statuses = [cluster.status(name) for name in ("queued", "assigned", "running", "item")]
    assert statuses == ["cancelled", "cancelled", "running", "pending"]
    assert cluster.job("assigned").desired == "stop"
    cluster.apply_steps(RetryWork("queued"))


def test_failing_commands_raise_no_alert_and_count_against_no_node():
    cluster = given_nodes()
    for number in range(cluster.state.limits.failures_before_hold + 1):
        start_command(cluster, f"r{number}")
        cluster.apply_steps(fail_job(f"r{number}"))
    start_command(cluster)
    job = cluster.job("r")
    cluster.apply_steps(StopJob(job.job, job.fence, "it hangs", "hung"), complete_job("r", counts={}))
    assert (count_recorded_failures(cluster.state.peers["a"]), cluster.state.peers["a"].held_until_ms) == (0, 0)
    assert find_state_alerts(cluster.state) == ()


def test_short_jobs_do_not_make_a_long_command_look_hung():
    cluster = given_nodes()
    for number in range(hung_jobs.MIN_GAP_SAMPLES):
        name = f"short{number}"
        cluster.apply_steps(add_work(name, "command", ""), assign_work(name, "a"), start_job(name), complete_job(name))
    start_command(cluster)
    cluster.apply_steps(add_work("item", "command", ""), assign_work("item", "a"), start_job("item"))
    cluster.advance_time(cluster.state.timing.hung_floor_ms + 2_000, beating="a")
    assert hung_jobs.explain_if_hung(cluster.state, cluster.job("item"))
    assert not hung_jobs.explain_if_hung(cluster.state, cluster.job("r"))


def is_optional(spec: AddWork, level: int = SUPPORTED_FEATURE_LEVEL, **template: Any) -> bool:
    stage = Stage(template=TEMPLATE)
    config = GameConfig(stage, Selfplay(stage), Training(stage), Gate(stage), steps=(Step("export", stage),))
    cluster = given(define_template(**template), change_setting("config/go", config), level=level)
    return is_result_optional(cluster.state, Work(spec, WorkStatus.PENDING, 1, 0, 0))


def test_only_one_off_work_needs_no_result():
    assert is_optional(add_work("w", "report", ""))
    assert is_optional(add_work("w", "report", "go"))
    assert not is_optional(add_work("w", "report", ""), level=OPTIONAL_RESULTS - 1)
    assert not is_optional(add_work("w", "export", "go"))
    assert not is_optional(add_work("w", "report", "", gauntlet="test-1"))
    assert not is_optional(add_work("search/s/0/1", "report", ""))
    assert not is_optional(add_work("w", "report", "", template="missing"))
    for work_type in ("initial", "selfplay", "training", "evaluation", "audit", "search"):
        assert not is_optional(add_work("w", work_type, ""))


@pytest.mark.parametrize(
    "declaration",
    [{"outputs": (OutputRule("*.txt", "text"),)}, {"summary": "(?P<n>.)"}, {"result": ("cat",)},
     {"require_outputs": ("text",)}, {"require_counts": ("n",)}, {"state": True}],
)  # fmt: skip
def test_a_declared_output_is_required(declaration: dict[str, Any]):
    assert not is_optional(add_work("w", "report", ""), **declaration)
