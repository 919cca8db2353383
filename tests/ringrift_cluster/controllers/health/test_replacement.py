"""Which jobs leave an unreliable node, and which of two jobs continues when that node returns."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.config.settings_profiles import builtin_job_templates
from ringrift_cluster.controllers.health.replacement import replace_jobs_of_unreliable_nodes
from statemachine.commands.jobs import FailJob, RenewJobs
from statemachine.commands.origins import Purpose
from statemachine.commands.work import AddWork, CancelWork
from statemachine.settings import Timing
from statemachine.types import JobProgress
from tests.support.replacements import START_ON_A, TRAINING, add_pipeline_origin, create_cluster, silence_nodes
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    StateMachineCluster,
    Step,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    define_game_config,
    join_node,
    model_file,
    send_heartbeats,
    start_job,
)

USE_BUILTIN_PROGRAM = change_setting(f"template/{TEMPLATE}", next(iter(builtin_job_templates(0).values())))
HEARTBEAT_MS = Timing().heartbeat_ms


def run_controller(cluster: StateMachineCluster) -> list[str]:
    """Apply the controller's commands, and return the jobs that are then meant to run."""
    while commands := replace_jobs_of_unreliable_nodes(cluster.state):
        cluster.apply_steps(*commands)
    return [job.job for job in cluster.state.jobs.values() if job.desired == "run"]


def start_replacement() -> StateMachineCluster:
    cluster = create_cluster(USE_BUILTIN_PROGRAM, TRAINING, *START_ON_A)
    silence_nodes(cluster, "a")
    run_controller(cluster)
    cluster.apply_steps(assign_work("w", "b"), start_job("w"))
    return cluster


@pytest.mark.parametrize(
    ("item", "has_started", "status"),
    [
        (TRAINING, True, "pending"),
        (add_pipeline_origin(add_work("w", "evaluation"), Purpose.GATING), True, "pending"),
        (add_pipeline_origin(add_work("w"), Purpose.SELFPLAY), True, "running"),
        (add_work("w", "training"), True, "running"),
        (add_work("w", "training"), False, "pending"),
    ],
)
def test_the_jobs_that_leave_a_suspect_node(item: AddWork, has_started: bool, status: str) -> None:
    cluster = create_cluster(USE_BUILTIN_PROGRAM, item, *START_ON_A[: 1 + has_started])
    silence_nodes(cluster, "a", ms=Timing().suspect_after_ms - 1)
    assert not replace_jobs_of_unreliable_nodes(cluster.state)
    silence_nodes(cluster, "a", ms=1)
    run_controller(cluster)
    assert cluster.status("w") == status


@pytest.mark.parametrize(
    ("is_builtin", "setting", "status"),
    [(True, None, "pending"), (True, False, "running"), (False, None, "running"), (False, True, "pending")],
)
def test_the_setting_also_applies_to_a_node_that_is_already_lost(
    is_builtin: bool, setting: bool | None, status: str
) -> None:
    cluster = create_cluster(*[USE_BUILTIN_PROGRAM] * is_builtin, define_game_config(), TRAINING, *START_ON_A)
    silence_nodes(cluster, "a", ms=Timing().dead_after_ms)
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(cluster.state.config(CONFIG), replace_jobs=setting)))
    run_controller(cluster)
    assert cluster.status("w") == status


@pytest.mark.parametrize(
    ("progress", "winner"),
    [
        ({}, "w.1"),
        ({"w.1": (50, 100), "w.2": (49, 100)}, "w.1"),
        ({"w.1": (50, 100), "w.2": (51, 100)}, "w.2"),
        ({"w.1": (50, 100), "w.2": (20, 60)}, "w.2"),
    ],
)
def test_the_job_that_is_further_along_continues(progress: dict[str, tuple[int, int]], winner: str) -> None:
    cluster = start_replacement()
    cluster.apply_steps(send_heartbeats("a"))
    assert run_controller(cluster) == ["w.1", "w.2"]
    for job, (steps, total) in progress.items():
        cluster.apply_steps(
            RenewJobs((JobProgress(job, cluster.state.jobs[job].fence, {"steps": steps}, {"steps": total}),))
        )
    silence_nodes(cluster, ms=HEARTBEAT_MS)
    assert run_controller(cluster) == [winner] == [cluster.job("w").job]


def test_the_run_time_decides_if_the_counters_disagree() -> None:
    cluster = start_replacement()
    for job, counts in (("w.1", {"batches": 1, "epochs": 8}), ("w.2", {"batches": 6, "epochs": 1})):
        cluster.apply_steps(
            RenewJobs((JobProgress(job, cluster.state.jobs[job].fence, counts, dict.fromkeys(counts, 9)),))
        )
    silence_nodes(cluster, ms=HEARTBEAT_MS)
    assert run_controller(cluster) == ["w.1"]


def test_a_node_that_returns_without_its_processes_does_not_stop_the_replacement() -> None:
    cluster = start_replacement()
    cluster.apply_steps(join_node("a", incarnation=2), send_heartbeats("a"))
    run_controller(cluster)
    cluster.apply_steps(FailJob("w.1", cluster.state.jobs["w.1"].fence, "lost", "no process survived"))
    silence_nodes(cluster, ms=HEARTBEAT_MS)
    assert run_controller(cluster) == ["w.2"]


@pytest.mark.parametrize("ending", [CancelWork("w"), complete_job("w", outputs=(model_file("model"),))])
def test_a_replaced_job_is_stopped_when_its_item_has_finished(ending: Step) -> None:
    cluster = start_replacement()
    cluster.apply_steps(ending)
    assert run_controller(cluster) == []


def test_one_job_remains_when_several_lost_nodes_return_together() -> None:
    cluster = start_replacement()
    silence_nodes(cluster, "a", "b")
    assert (run_controller(cluster), cluster.status("w")) == (["w.1", "w.2"], "pending")
    silence_nodes(cluster, ms=HEARTBEAT_MS)
    assert run_controller(cluster) == ["w.1"] == [cluster.job("w").job]


def test_a_node_that_keeps_disappearing_causes_no_further_replacement() -> None:
    cluster = start_replacement()
    for _ in range(5):
        cluster.apply_steps(send_heartbeats("a"))
        run_controller(cluster)
        silence_nodes(cluster, "a")
        assert (run_controller(cluster), cluster.job("w").job) == (["w.1", "w.2"], "w.2")
