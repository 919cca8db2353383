"""A sweep survives a faulty node, and its wrong lines neither exclude a healthy node nor repeat without end."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import pytest

from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from ringrift_cluster.operations.work.sweeps import get_work_progress
from ringrift_cluster.protocol.sweeps import WorkTypeQuery
from ringrift_cluster.scheduler.failing_sweeps import MIN_FAILURES, REPETITION_CONTROLLER, repeat_items_of_failing_nodes
from ringrift_cluster.scheduler.placement import place_work
from ringrift_cluster.scheduler.scheduling_pass import SchedulingPass
from statemachine.commands.jobs import CompleteJob, FailJob, ReportJob
from statemachine.commands.origins import Creator, Purpose, RowOrigin
from statemachine.commands.sweeps import LineOutcome, ReportLines
from statemachine.commands.work import AddWork4, CancelWork
from statemachine.jobs.quarantine import get_quarantine_duration_ms
from statemachine.schema.jobs import Job
from statemachine.settings import Controller
from tests.support.state_machine import (
    TEMPLATE,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    define_template,
    fail_job,
    given,
    join_node,
    start_job,
)
from tests.support.sweep_steps import SWEEP, add_lines, name_lines

STEP_MS = 1_000
MAX_STEPS = 3_000


class SweepRun:
    """Runs a sweep with the real scheduler. A line fails at once, or else succeeds after `line_ms`."""

    def __init__(self, slots: dict[str, int], fails: Callable[[int, str], bool], line_ms: int = 5_000) -> None:
        self.cluster = given(define_template(), *(join_node(name, count) for name, count in slots.items()))
        self.fails, self.line_ms = fails, line_ms
        #: The number and the node of each line that has ended.
        self.runs: list[tuple[int, str]] = []

    def step(self, step_ms: int = STEP_MS) -> None:
        cluster, state = self.cluster, self.cluster.state
        for controller in (repeat_items_of_failing_nodes, place_work):
            for command in controller(state):
                cluster.apply_steps(command)
        cluster.advance_time(step_ms, state.peers)
        for job in [state.jobs[name] for names in state.index.live_jobs.values() for name in names]:
            if job.work_type == SWEEP:
                self._run_job(job)

    def _run_job(self, job: Job) -> None:
        cluster = self.cluster
        shares = cluster.state.work[job.work].shares
        names = shares.names if shares else (job.work,)
        last_line = next((name for name in names if not self.fails(_number_of(name), job.peer)), names[-1])
        if not job.started_at_ms:
            cluster.apply_steps(ReportJob(job.job, job.fence, "running"))
            if shares:
                failed_lines = names[: names.index(last_line)]
                self.runs += [(_number_of(name), job.peer) for name in failed_lines]
                outcomes = tuple(LineOutcome(name, 1, 1, "user", "it broke") for name in failed_lines)
                cluster.apply_steps(ReportLines(job.job, job.fence, outcomes, last_line=last_line))
        else:
            last_line = names[-1]
        if self.fails(_number_of(last_line), job.peer):
            cluster.apply_steps(FailJob(job.job, job.fence, "user", "it broke", 1))
        elif job.started_at_ms and cluster.now_ms >= job.started_at_ms + self.line_ms:
            cluster.apply_steps(CompleteJob(job.job, job.fence))
        else:
            return
        self.runs.append((_number_of(last_line), job.peer))

    def wait(self, step_ms: int = STEP_MS) -> dict[str, int]:
        """Return the counts that `work wait` would report, which must be final."""
        for _ in range(MAX_STEPS):
            progress = get_work_progress(self.cluster.state, WorkTypeQuery(work_type=SWEEP))
            if not progress.unfinished:
                assert repeat_items_of_failing_nodes(self.cluster.state) == []
                return dict(progress.by_status)
            self.step(step_ms)
        raise AssertionError(f"the sweep has stalled at {progress}")

    def run_lines(self, count: int, step_ms: int = STEP_MS) -> dict[str, int]:
        self.cluster.apply_steps(add_lines(*range(1, count + 1)))
        return self.wait(step_ms)

    def list_blamed_nodes(self) -> list[str]:
        return [
            alert.faulty_node for alert in find_state_alerts(self.cluster.state) if alert.kind == "node_fails_sweep"
        ]

    def count_runs_on(self, node: str) -> int:
        return sum(peer == node for _, peer in self.runs)


def _number_of(name: str) -> int:
    return int(name.rpartition("-")[2])


def fails_on_bad_nodes(number: int, node: str) -> bool:
    return node.startswith("bad")


@pytest.mark.system
@pytest.mark.parametrize("line_ms", [1, 20_000])
def test_a_faulty_node_costs_a_sweep_no_line(line_ms):
    run = SweepRun({"a": 4, "bad": 1}, fails_on_bad_nodes, line_ms)
    assert run.run_lines(60) == {"completed": 60}
    assert run.list_blamed_nodes() == ["bad"]
    assert run.count_runs_on("bad") <= run.cluster.state.limits.failures_before_hold
    assert run.count_runs_on("a") == 60


@pytest.mark.system
@pytest.mark.parametrize(
    "slots", [{"a": 2, "bad": 32}, {"a": 2, "bad1": 2, "bad2": 2, "bad3": 2}], ids=["large node", "majority"]
)
def test_faulty_nodes_may_take_most_lines_before_any_has_succeeded(slots):
    run = SweepRun(slots, fails_on_bad_nodes)
    assert run.run_lines(30) == {"completed": 30}


def test_the_wrong_lines_of_a_faulty_node_fail_once_elsewhere():
    run = SweepRun({"a": 4, "bad": 1}, lambda number, node: node == "bad" or number % 4 == 0)
    assert run.run_lines(40) == {"completed": 30, "failed": 10}
    assert max(Counter(run.runs).values()) == 1


def test_a_node_that_breaks_during_short_lines_costs_no_line():
    run = SweepRun({"a": 8, "bad": 1}, lambda number, node: node == "bad" and len(run.runs) > 20, line_ms=1)
    assert run.run_lines(100) == {"completed": 100}


@pytest.mark.parametrize("slots", [{"a": 1}, {"a": 1, "b": 1}, {"a": 16, "b": 1, "c": 1}])
def test_a_sweep_of_wrong_lines_ends_promptly_and_blames_no_node(slots):
    run = SweepRun(slots, lambda number, node: True)
    start_ms = run.cluster.now_ms
    assert run.run_lines(200) == {"failed": 200}
    assert run.cluster.now_ms - start_ms < 30 * STEP_MS
    assert len(run.runs) <= 200 + (len(slots) - 1) * 3 * MIN_FAILURES
    assert run.list_blamed_nodes() == []


@pytest.mark.parametrize("slots", [{"a": 1}, {"a": 4, "b": 1}])
def test_a_block_of_wrong_lines_leaves_its_node_in_service(slots):
    run = SweepRun(slots, lambda number, node: 5 <= number < 25)
    assert run.run_lines(45) == {"completed": 25, "failed": 20}
    assert run.list_blamed_nodes() == []
    assert {node for number, node in run.runs if number >= 25} == set(slots)
    assert len(run.runs) <= 45 + MIN_FAILURES


@pytest.mark.parametrize("bad_nodes", [{"bad": 1}, {"bad": 2}, {"bad1": 1, "bad2": 1}], ids=["1", "2", "1 and 1"])
@pytest.mark.parametrize("line_ms", [1, 600_000])
def test_the_few_lines_that_a_faulty_node_has_failed_by_the_end_of_a_sweep_are_repeated(bad_nodes, line_ms):
    run = SweepRun({"good": 2, **bad_nodes}, fails_on_bad_nodes, line_ms)
    nodes = ["good", *(node for node, count in bad_nodes.items() for _ in range(count))]
    numbers = range(1, len(nodes) + 1)
    run.cluster.apply_steps(add_lines(*numbers), *map(assign_work, name_lines(*numbers), nodes, strict=True))
    assert run.wait(step_ms=10_000) == {"completed": len(nodes)}
    assert {node: run.count_runs_on(node) for node in bad_nodes} == bad_nodes
    assert run.list_blamed_nodes() == [node for node, count in bad_nodes.items() if count > 1]


@pytest.mark.parametrize(("is_wrong", "status"), [(False, "completed"), (True, "failed")])
def test_a_small_sweep_that_has_failed_on_one_node_runs_once_more(is_wrong, status):
    run = SweepRun({"a": 1, "b": 1, "bad": 3}, lambda number, node: is_wrong or node == "bad")
    run.cluster.apply_steps(add_lines(1, 2, 3), *(assign_work(name, "bad") for name in name_lines(1, 2, 3)))
    assert run.wait() == {status: 3}
    assert Counter(number for number, _ in run.runs) == {1: 2, 2: 2, 3: 2}
    assert run.list_blamed_nodes() == ([] if is_wrong else ["bad"])


@pytest.mark.parametrize("wrong_count", [1, 2, 5])
def test_the_wrong_lines_at_the_end_of_a_sweep_are_repeated_at_most_once(wrong_count):
    run = SweepRun({"a": 1, "b": 1, "c": 1, "d": 1}, lambda number, node: number > 12 - wrong_count)
    assert run.run_lines(12) == {"completed": 12 - wrong_count, "failed": wrong_count}
    assert max(Counter(number for number, _ in run.runs).values()) == 2
    assert run.list_blamed_nodes() == []


def test_cancelling_a_sweep_repeats_none_of_its_few_failed_lines():
    run = SweepRun({"a": 1, "bad": 1}, fails_on_bad_nodes)
    first, second, third = name_lines(1, 2, 3)
    run.cluster.apply_steps(add_lines(1, 2, 3), assign_work(first, "a"), assign_work(second, "bad"), fail_job(second))
    run.cluster.apply_steps(CancelWork(third))
    assert repeat_items_of_failing_nodes(run.cluster.state) == []


def test_a_faulty_node_gets_no_more_lines_however_long_the_sweep_lasts():
    run = SweepRun({"a": 1, "bad": 1}, fails_on_bad_nodes, line_ms=600_000)
    run.cluster.apply_steps(add_lines(*range(1, 21)))
    while not run.list_blamed_nodes():
        run.step(10_000)
    run_count, blamed_at_ms = run.count_runs_on("bad"), run.cluster.now_ms
    while run.count_runs_on("a") < 19:
        run.step(10_000)
    assert run.cluster.now_ms - blamed_at_ms > 2 * run.cluster.state.timing.failure_half_life_ms
    assert (run.count_runs_on("bad"), run.list_blamed_nodes()) == (run_count, ["bad"])
    assert run.wait(step_ms=10_000) == {"completed": 20}


def test_a_short_series_that_a_success_ends_is_not_repeated():
    run = SweepRun({"a": 4, "b": 1}, lambda number, node: number < MIN_FAILURES)
    assert run.run_lines(10) == {"completed": 11 - MIN_FAILURES, "failed": MIN_FAILURES - 1}
    assert len(run.runs) == 10


@pytest.mark.parametrize(("is_wrong", "status"), [(False, "completed"), (True, "failed")])
def test_trials_wait_for_a_node_with_other_work_while_the_other_lines_run(is_wrong, status):
    run = SweepRun({"a": 1, "b": 1}, lambda number, node: is_wrong or node == "a", line_ms=1)
    run.cluster.apply_steps(add_work("long"), assign_work("long", "b"), start_job("long"), add_lines(*range(1, 31)))
    for _ in range(2 * get_quarantine_duration_ms(run.cluster.state.timing) // 5_000):
        run.step(5_000)
    assert sorted(run.runs) == [(number, "a") for number in range(1, 31)]
    assert run.cluster.status("long") == "running"
    run.cluster.apply_steps(complete_job("long"))
    assert run.wait() == {status: 30}
    assert (run.count_runs_on("a"), run.count_runs_on("b")) == (30, MIN_FAILURES if is_wrong else 30)


def test_a_trial_waits_for_a_busy_node_although_its_own_node_has_succeeded_since():
    run = SweepRun({"a": 1, "b": 1}, lambda number, node: number == 2, line_ms=60_000)
    run.cluster.apply_steps(add_lines(1, 2), *map(assign_work, name_lines(1, 2), "ab", strict=True))
    run.step()
    run.cluster.apply_steps(*repeat_items_of_failing_nodes(run.cluster.state), add_lines(3))
    run.cluster.apply_steps(assign_work("grid-3", "b"), complete_job("grid-3"))
    assert run.wait() == {"completed": 2, "failed": 1}
    assert [node for number, node in run.runs if number == 2] == ["b", "a"]


def test_the_wait_for_a_sweep_does_not_depend_on_a_disabled_controller():
    run = SweepRun({"a": 1, "bad": 1}, fails_on_bad_nodes)
    run.cluster.apply_steps(add_lines(*range(1, 11)))
    for name in name_lines(*range(1, 11)):
        run.cluster.apply_steps(assign_work(name, "bad"), fail_job(name))
    query = WorkTypeQuery(work_type=SWEEP)
    assert get_work_progress(run.cluster.state, query).by_status == {"pending": 3, "failed": 7}
    run.cluster.apply_steps(change_setting(f"controller/{REPETITION_CONTROLLER}", Controller(enabled=False)))
    assert get_work_progress(run.cluster.state, query).by_status == {"failed": 10}


def test_a_node_that_joins_later_does_not_revive_an_ended_sweep():
    run = SweepRun({"a": 1}, lambda number, node: True)
    run.run_lines(12)
    run.cluster.advance_time(get_quarantine_duration_ms(run.cluster.state.timing), "a").apply_steps(join_node("b"))
    assert repeat_items_of_failing_nodes(run.cluster.state) == []


def test_a_repaired_node_returns_to_the_sweep():
    run = SweepRun({"a": 2, "bad": 1}, fails_on_bad_nodes)
    run.run_lines(12)
    run.fails = lambda number, node: False
    run.cluster.advance_time(run.cluster.state.timing.failure_half_life_ms, ("a", "bad"))
    run.cluster.apply_steps(join_node("bad", 1, incarnation=2))
    assert run.run_lines(15) == {"completed": 15}
    assert (run.list_blamed_nodes(), run.cluster.state.index.with_failure_series) == ([], set())


def test_an_idle_faulty_node_does_not_make_a_pass_scan_the_queue(monkeypatch):
    run = SweepRun({"a": 2, "bad": 1}, fails_on_bad_nodes)
    run.run_lines(12)
    run.cluster.apply_steps(add_lines(*range(100, 400)))
    blocked_items = []
    monkeypatch.setattr(SchedulingPass, "record_blocked_item", lambda _, item: blocked_items.append(item))
    assert [command.peer for command in place_work(run.cluster.state)] == ["a", "a"]
    assert len(blocked_items) == 1


@pytest.mark.parametrize("max_attempts", [1, 3])
def test_a_faulty_node_costs_a_grid_of_template_items_no_item(max_attempts):
    run = SweepRun({"a": 4, "bad": 1}, fails_on_bad_nodes)
    origin = RowOrigin(Creator.USER, Purpose.REQUEST)
    for number in range(30):
        options = {"params": {"rate": str(number)}, "max_attempts": max_attempts, "origin": origin}
        run.cluster.apply_steps(AddWork4(f"{SWEEP}-{number}", SWEEP, template=TEMPLATE, **options))
    assert run.wait() == {"completed": 30}
