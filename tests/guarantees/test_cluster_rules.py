"""The guarantees that the state machine and the leader's controllers give, for each kind of work."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from ringrift_cluster.controllers.garbage_collection import expire_artifacts
from ringrift_cluster.controllers.health.replacement import replace_jobs_of_unreliable_nodes
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from ringrift_cluster.monitoring.alerts.late_work import find_late_work_alerts
from ringrift_cluster.operations.work.item_views import list_work_items
from ringrift_cluster.protocol.work import WorkFilter
from ringrift_cluster.scheduler.failing_sweeps import MIN_FAILURES, repeat_items_of_failing_nodes
from ringrift_cluster.scheduler.placement import place_work
from statemachine import queries
from statemachine.artifacts.needs import FileNeeds
from statemachine.artifacts.result_copies import list_upload_targets, select_irreplaceable_outputs
from statemachine.commands.artifacts import AddHolder, DropHolder, RegisterArtifact
from statemachine.commands.jobs import CompleteJob, FailJob, ReportOutputUpload, StartOutputUpload
from statemachine.commands.peers import LeavePeer, RecordHeartbeats
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.errors import Code
from statemachine.jobs.retries import GRANTS_PER_ATTEMPT
from statemachine.jobs.run_progress import MAX_FREE_TIMEOUTS
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.settings import Limits, Retention, Timing
from statemachine.settings.projects import ProjectVersion
from statemachine.types import Beat, Input, Needs
from tests.guarantees.kinds import (
    COMMANDS,
    INPUTS_PREVENT_SHARING,
    LINES,
    RUN_HAS_NO_INPUTS,
    SHARED_LINES,
    SWEEP,
    TEMPLATE_ITEMS,
    Kind,
    build_placement,
    build_request,
    name_neighbor,
)
from tests.guarantees.reported_items import ReportedItem
from tests.guarantees.table import checks
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.deletions import delete
from tests.support.gangs import assign_gang, start_gang
from tests.support.replacements import NODES, create_cluster, silence_nodes
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    define_project,
    digest_of,
    join_node,
    send_heartbeats,
)

LEASE_MS = Timing().lease_duration_ms(SWEEP)
RUN_NEVER_REPEATS = (Kind.RUN, "A command of `run` that has started is not repeated unless the user retries it.")


@pytest.fixture
def cluster() -> Iterator[StateMachineCluster]:
    cluster = create_cluster()
    yield cluster
    assert cluster.machine.internal_errors == 0, cluster.machine.last_internal_error
    check_rows(cluster.state)
    check_indexes(cluster.state)


def list_planned_nodes(item: ReportedItem) -> list[str]:
    """Return the node on which the scheduler would now place an item, if any."""
    placements = place_work(item.cluster.state)
    return [command.peer for command in placements if item.name in (getattr(command, "lines", ()) or [command.work])]


def list_alert_kinds(cluster: StateMachineCluster) -> set[str]:
    return {alert.kind for alert in (*find_state_alerts(cluster.state), *find_late_work_alerts(cluster.state))}


# --- results ----------------------------------------------------------------------------------------


@checks("The first complete result")
def test_a_late_result_counts_once(cluster: StateMachineCluster, kind: Kind) -> None:
    item = ReportedItem(cluster, kind)
    job, output = item.start(), item.build_output("late")
    silence_nodes(cluster, "a", ms=LEASE_MS)
    assert cluster.state.jobs[job.job].actual == "lost"
    reports = item.build_reports(job, output=output)
    cluster.apply_steps(send_heartbeats("a"), *reports, *reports)
    results = [row for row in cluster.state.jobs.values() if row.work == item.name and row.actual == "succeeded"]
    assert (item.row.status, [row.outputs for row in results]) == ("completed", [(output,)])
    assert cluster.state.artifacts[output.digest].holders == ("a",)


@checks("The first complete result", RUN_NEVER_REPEATS)
@pytest.mark.parametrize("order", ["ab", "ba"])
def test_only_the_first_of_two_results_counts(cluster: StateMachineCluster, kind: Kind, order: str) -> None:
    item = ReportedItem(cluster, kind)
    jobs = {"a": item.start("a")}
    silence_nodes(cluster, "a", ms=LEASE_MS)
    jobs["b"] = item.start("b")
    for node in order:
        cluster.apply_steps(send_heartbeats(node), *item.build_reports(jobs[node], output=item.build_output(node)))
    assert (item.row.status, item.job.outputs) == ("completed", (item.build_output(order[0]),))


@checks("The first complete result")
def test_a_result_does_not_undo_a_cancellation(cluster: StateMachineCluster, kind: Kind) -> None:
    item = ReportedItem(cluster, kind)
    job = item.start()
    cluster.apply_steps(CancelWork(item.name), *item.build_reports(job, output=item.build_output("late")))
    assert item.row.status == "cancelled"


@checks("Every work item has its own")
@pytest.mark.parametrize("error_class", ["", "user"])
def test_lists_and_counts_show_only_queued_items(cluster: StateMachineCluster, kind: Kind, error_class: str) -> None:
    item = ReportedItem(cluster, kind)
    names = {item.name, name_neighbor(item.name)} if kind in SHARED_LINES else {item.name}
    for step in (item.start, lambda: item.end(error_class)):
        step()
        assert {row.spec["work"] for row in list_work_items(cluster.state, WorkFilter()).items} == names
        assert sum(queries.cluster_overview(cluster.state).work_by_status.values()) == len(names)


@checks("A gang has all", (COMMANDS, "A command that needs several nodes is refused."))
def test_a_gang_starts_and_fails_as_a_whole(cluster: StateMachineCluster, kind: Kind) -> None:
    item = ReportedItem(cluster, kind, needs=Needs(nodes=2))
    cluster.assert_refused(assign_gang(item.name, "a", "unknown"), Code.NOT_FOUND)
    cluster.apply_steps(assign_gang(item.name, "a", "b"))
    first, second = start_gang(cluster, item.name)
    item.save_checkpoint("saved")
    cluster.apply_steps(FailJob(second.job, second.fence, "user", "it broke", 1))
    assert cluster.state.jobs[first.job].desired == "stop"
    cluster.apply_steps(FailJob(first.job, first.fence, "stopped", "it was stopped"))
    assert (item.row.status, item.row.attempts) == ("failed", 1)
    cluster.apply_steps(RetryWork(item.name), assign_gang(item.name, "b", "c"))
    checkpoints = {queries.node_job_assignments(cluster.state, node)[0].checkpoint.digest for node in "bc"}
    assert checkpoints == {digest_of("saved")}


# --- interruptions ----------------------------------------------------------------------------------


@checks("If a machine is lost", RUN_NEVER_REPEATS)
def test_the_work_of_a_lost_machine_continues_from_its_checkpoint(cluster: StateMachineCluster, kind: Kind) -> None:
    item = ReportedItem(cluster, kind)
    item.start("a")
    item.save_checkpoint("saved")
    cluster.apply_steps(AddHolder(digest_of("saved"), "c"))
    silence_nodes(cluster, "a", ms=LEASE_MS)
    assert (item.row.status, item.row.attempts) == ("pending", 0)
    assert list_planned_nodes(item) in (["b"], ["c"])
    item.start("b")
    assert item.find_offered_checkpoint() == digest_of("saved")


@checks("If a machine is lost", RUN_NEVER_REPEATS)
def test_an_item_falls_back_from_a_torn_checkpoint(cluster: StateMachineCluster, kind: Kind) -> None:
    item = ReportedItem(cluster, kind)
    item.start()
    item.save_checkpoint("good")
    item.save_checkpoint("torn", is_final=True)
    item.end("preempted")
    item.start()
    assert item.find_offered_checkpoint() == digest_of("torn")
    item.save_checkpoint("torn", is_final=True)
    item.end("user")
    item.start()
    assert item.find_offered_checkpoint() == digest_of("good")


@checks("The cluster runs your item again")
def test_only_the_pipeline_replaces_a_job_within_its_lease(cluster: StateMachineCluster, kind: Kind) -> None:
    item = ReportedItem(cluster, kind)
    item.start()
    silence_nodes(cluster, "a", ms=LEASE_MS - 1_000)
    cluster.apply_steps(*replace_jobs_of_unreliable_nodes(cluster.state))
    assert bool(list_planned_nodes(item)) == (kind is Kind.STAGE)


@checks("A command of `run` that has started")
@pytest.mark.parametrize("error_class", ["lost", "preempted", "infrastructure"])
def test_only_a_command_of_run_waits_for_a_retry(cluster: StateMachineCluster, kind: Kind, error_class: str) -> None:
    item = ReportedItem(cluster, kind)
    item.start()
    if error_class == "lost":
        cluster.apply_steps(LeavePeer("a", 1))
    else:
        item.end(error_class)
    assert item.row.status == ("failed" if kind is Kind.RUN else "pending")
    cluster.apply_steps(RetryWork(item.name))
    item.run("b")
    assert item.row.status == "completed"


@checks("An outage does not cancel")
def test_a_dependent_waits_for_a_late_result(cluster: StateMachineCluster, kind: Kind) -> None:
    item = ReportedItem(cluster, kind)
    job = item.start()
    cluster.apply_steps(add_work("dependent", "report", "", depends_on=(item.name,)))
    silence_nodes(cluster, "a", ms=2 * LEASE_MS)
    cluster.assert_placement_refused(assign_work("dependent", "b"), "dependency")
    cluster.apply_steps(send_heartbeats("a"), *item.build_reports(job), assign_work("dependent", "b"))
    assert cluster.status("dependent") == "claimed"


def count_runs_with_progress(item: ReportedItem, error_class: str, max_count: int) -> int:
    """Return after how many runs an item fails although each saves a new checkpoint, or else `max_count`."""
    item.cluster.apply_steps(change_setting("timing", Timing(backoff_ms=100, backoff_cap_ms=100)))
    item.cluster.apply_steps(change_setting("limits", Limits(failures_before_hold=2 * max_count)))
    while item.row.status == "pending" and item.row.grants < max_count:
        item.start()
        item.save_checkpoint(f"step {item.row.grants} of {item.job.job}", is_final=True)
        item.end(error_class)
    return item.row.grants


@checks("Interruptions never fail", RUN_NEVER_REPEATS)
def test_an_item_that_saves_progress_survives_its_interruptions(cluster: StateMachineCluster, kind: Kind) -> None:
    item, run_count = ReportedItem(cluster, kind), GRANTS_PER_ATTEMPT + 2
    assert count_runs_with_progress(item, "preempted", run_count) == run_count
    assert item.row.status == "pending"


@checks("An item that keeps saving new checkpoints can reach")
def test_an_item_that_saves_progress_survives_the_default_time_limit(cluster: StateMachineCluster, kind: Kind) -> None:
    item = ReportedItem(cluster, kind, timeout_ms=0)
    assert count_runs_with_progress(item, "timeout", 2 * MAX_FREE_TIMEOUTS) == MAX_FREE_TIMEOUTS + 1


@checks("An item that keeps saving new checkpoints can reach")
def test_a_time_limit_fails_an_item_that_has_chosen_it_or_saves_nothing(
    cluster: StateMachineCluster, kind: Kind
) -> None:
    assert count_runs_with_progress(ReportedItem(cluster, kind), "timeout", 2) == 1
    item = ReportedItem(cluster, kind, number=2, timeout_ms=0)
    item.run(error_class="timeout")
    assert item.row.status == "failed"


@checks("Interruptions never fail", RUN_NEVER_REPEATS)
def test_an_item_that_outlasts_two_nodes_waits_for_more_time(cluster: StateMachineCluster, kind: Kind) -> None:
    item, node_time_ms = ReportedItem(cluster, kind), 20_000
    for node in "ab":
        cluster.apply_steps(RecordHeartbeats((Beat(node, 1, remaining_ms=node_time_ms),)))
        item.start(node)
        cluster.advance_time(node_time_ms, NODES)
        item.end("stopped")
        cluster.apply_steps(LeavePeer(node, 1))
    cluster.apply_steps(RecordHeartbeats((Beat("c", 1, remaining_ms=node_time_ms),)))
    assert "node_time_limit" in list_alert_kinds(cluster)
    assert list_planned_nodes(item) == []
    cluster.apply_steps(join_node("permanent"))
    assert list_planned_nodes(item) == ["permanent"]


# --- placement and inputs ---------------------------------------------------------------------------


@checks("A work item never waits")
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_the_end_of_an_item_cancels_its_dependent(cluster: StateMachineCluster, kind: Kind, is_cancelled: bool) -> None:
    item = ReportedItem(cluster, kind)
    item.start()
    cluster.apply_steps(add_work("dependent", "report", "", depends_on=(item.name,)))
    if is_cancelled:
        cluster.apply_steps(CancelWork(item.name))
    else:
        item.end("user")
    assert cluster.status("dependent") == "cancelled"


@checks("A work item never waits", (Kind.RUN, "`run` takes no dependencies."))
def test_an_item_needs_dependencies_that_can_complete(cluster: StateMachineCluster, kind: Kind) -> None:
    cluster.apply_steps(add_work("first", "report", ""), add_work("ended", "report", ""), CancelWork("ended"))
    for dependency in ("missing", "ended", f"{SWEEP}-1"):
        *settings, request = build_request(kind, depends_on=(dependency,))
        cluster.apply_steps(*settings)
        cluster.assert_refused(request, Code.INVALID)
    item = ReportedItem(cluster, kind, depends_on=("first",))
    cluster.apply_steps(CancelWork("first"))
    assert item.row.status == "cancelled"


@checks("Your item runs the code version")
def test_only_the_pipeline_follows_an_update_of_the_code(cluster: StateMachineCluster, kind: Kind) -> None:
    old, new = ProjectVersion(digest_of("old")), ProjectVersion(digest_of("new"))
    cluster.apply_steps(define_project(old))
    item = ReportedItem(cluster, kind, project="othello")
    cluster.apply_steps(define_project(new, old))
    item.run(error_class="user")
    for current_code in (False, True):
        cluster.apply_steps(RetryWork(item.name, current_code=current_code))
        item.run(error_class="user")
    expected = (new, new, new) if kind is Kind.STAGE else (old, old, new)
    versions = [job.version for job in cluster.state.jobs.values() if job.work == item.name]
    assert versions == [version.digest for version in expected]


@checks("A job that requires a GPU")
def test_an_item_that_requires_a_gpu_gets_one(cluster: StateMachineCluster, kind: Kind) -> None:
    item = ReportedItem(cluster, kind, needs=Needs(gpus=1))
    assert list_planned_nodes(item) == []
    *requests, placement = build_placement(cluster.state, kind, item.name, "a")
    cluster.apply_steps(*requests)
    cluster.assert_refused(placement, Code.INELIGIBLE)
    cluster.apply_steps(join_node("g", gpus=1))
    cluster.apply_steps(*build_placement(cluster.state, kind, item.name, "g", ("gpu0",)))
    assert item.job.gpus == ("gpu0",)


# --- failing nodes and programs ---------------------------------------------------------------------


@checks("A program's failures count")
def test_a_program_that_succeeds_nowhere_blames_no_node(cluster: StateMachineCluster, kind: Kind) -> None:
    for number in range(1, 2 * cluster.state.limits.failures_before_hold):
        ReportedItem(cluster, kind, number).run("a", "user")
    node = cluster.state.peers["a"]
    assert (node.failures, node.held_until_ms) == (0, 0)
    assert "node_fails_sweep" not in list_alert_kinds(cluster)


@checks(
    "A node that fails a sweep's lines",
    RUN_NEVER_REPEATS,
    (Kind.STAGE, "The pipeline gives a stage several attempts, so its failures count toward a quarantine."),
)
def test_the_failures_of_a_faulty_node_are_repeated_elsewhere(cluster: StateMachineCluster, kind: Kind) -> None:
    ReportedItem(cluster, kind, 50).run("b")
    items = [ReportedItem(cluster, kind, number) for number in range(1, MIN_FAILURES + 2)]
    for item in items:
        item.run("a", "user")
    while repetitions := repeat_items_of_failing_nodes(cluster.state):
        cluster.apply_steps(*repetitions)
        while placements := place_work(cluster.state):
            cluster.apply_steps(*placements)
            for job in (cluster.job(placement.work) for placement in placements):
                assert job.peer != "a"
                cluster.apply_steps(CompleteJob(job.job, job.fence))
    assert {item.row.status for item in items} == {"completed"}
    alerts = find_state_alerts(cluster.state)
    assert [alert.faulty_node for alert in alerts if alert.kind == "node_fails_sweep"] == ["a"]
    for number in range(60, 80):
        ReportedItem(cluster, kind, number)
    assert {placement.peer for placement in place_work(cluster.state)} == {"b", "c"}


@checks("The cluster can explain")
def test_a_wait_has_a_reason_and_an_alert(cluster: StateMachineCluster, kind: Kind) -> None:
    item = ReportedItem(cluster, kind, needs=Needs(labels=("fast",)))
    assert "fast" in SchedulingExplainer(cluster.state).explain_item(item.row).sentence
    cluster.advance_time(cluster.state.timing.alarm_after_ms, NODES)
    alerts = find_late_work_alerts(cluster.state)
    assert any(alert.kind == "stalled" and item.name in alert.sentence for alert in alerts)


@checks("The cluster can explain", (Kind.RUN, "`run` reports a failure by its own exit code."))
def test_a_permanent_failure_raises_an_alert(cluster: StateMachineCluster, kind: Kind) -> None:
    ReportedItem(cluster, kind).run(error_class="user")
    assert "dead_letters" in list_alert_kinds(cluster)


# --- files ------------------------------------------------------------------------------------------


@checks("With default settings")
def test_a_result_is_copied_before_it_counts(cluster: StateMachineCluster, kind: Kind) -> None:
    cluster.apply_steps(join_node("storage", labels=("storage",)))
    item = ReportedItem(cluster, kind)
    job, output = item.start("storage"), item.build_output("result", template_kind="model")
    assert select_irreplaceable_outputs(cluster.state, cluster.state.work[job.work], job, [output]) == [output]
    target = list_upload_targets(cluster.state, job, output)[0].name
    cluster.apply_steps(
        StartOutputUpload(job.job, job.fence, output.digest, output.size_bytes, target),
        ReportOutputUpload("storage", job.job, output.digest, target, is_stored=True),
    )
    item.end(output=output)
    assert set(cluster.state.artifacts[output.digest].holders) == {"storage", target}
    assert target in NODES


@checks("You can retry", (Kind.STAGE, "The pipeline queues new items by itself when it has lost a file."))
def test_an_item_can_be_retried_once_its_result_is_lost(cluster: StateMachineCluster, kind: Kind) -> None:
    item = ReportedItem(cluster, kind)
    item.run(output=item.build_output("first"))
    cluster.assert_refused(RetryWork(item.name), Code.ILLEGAL_TRANSITION)
    cluster.apply_steps(DropHolder(digest_of("first"), "a"), RetryWork(item.name))
    item.run("b", output=item.build_output("second"))
    assert (item.row.status, item.job.outputs) == ("completed", (item.build_output("second"),))


@checks("Retention never deletes", RUN_HAS_NO_INPUTS, INPUTS_PREVENT_SHARING)
def test_an_input_is_retained_until_its_item_has_finished(cluster: StateMachineCluster, kind: Kind) -> None:
    digest = digest_of("input")
    cluster.apply_steps(RegisterArtifact(digest, 5, "book", "", "a"))
    item = ReportedItem(cluster, kind, inputs=(Input("book", digest),))
    for step, is_needed in ((lambda: None, True), (item.start, True), (item.end, False)):
        step()
        assert FileNeeds(cluster.state).is_needed(cluster.state.artifacts[digest]) == is_needed


@checks("The results of a sweep stay", (TEMPLATE_ITEMS, "The lifetime of a template's output depends on its kind."))
@pytest.mark.parametrize("error_class", ["", "user"])
def test_results_stay_as_long_as_their_item(cluster: StateMachineCluster, kind: Kind, error_class: str) -> None:
    retention_ms = 20_000
    cluster.apply_steps(change_setting("retention", Retention(work_ms=retention_ms)))
    item = ReportedItem(cluster, kind)
    item.run(error_class=error_class, output=item.build_output("result"))
    for _ in range(1 if kind is Kind.RUN else 10):
        cluster.advance_time(retention_ms - 1, NODES).apply_steps(*expire_artifacts(cluster.state))
        assert cluster.state.jobs[f"{item.name}.1"].outputs[0].digest in cluster.state.artifacts
    if kind is Kind.RUN:
        cluster.advance_time(1, NODES)
    else:
        cluster.apply_steps(delete(f"sweep/{SWEEP}"))
    assert (cluster.state.work, cluster.state.artifacts) == ({}, {})


@checks("A store that is full")
def test_a_full_store_holds_back_only_lines(cluster: StateMachineCluster, kind: Kind) -> None:
    cluster.apply_steps(join_node("storage", labels=("storage",), store_bytes=1_000))
    ReportedItem(cluster, kind, 50).run()  # After a short job, the scheduler lets lines share the next one.
    item = ReportedItem(cluster, kind)
    assert list_planned_nodes(item)
    cluster.apply_steps(RegisterArtifact(digest_of("results"), 800, SWEEP_RESULTS, "", "storage"))
    assert bool(list_planned_nodes(item)) == (kind not in LINES)
    assert ("store_full" in list_alert_kinds(cluster)) == (kind in LINES)
