from __future__ import annotations

import pytest

from executors.agent.reconcile import OVERDUE_S, ActionKind, LocalJob, LocalJobPhase, StartCapacity, plan_job_actions
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.types import Needs

NOW = 1000.0


def assigned(
    job: str, fence: int, work: str, *, run: bool = True, started: bool = False, timeout_ms: int = 0, **more: object
) -> Job:
    return Job(
        job=job, work=work, work_type="selfplay", config="", peer="n", incarnation=1, fence=fence,
        desired=Desired.RUN if run else Desired.STOP, actual=Actual.RUNNING if started else Actual.PENDING,
        granted_at_ms=0, lease_ms=60_000, renewed_at_ms=0, needs=Needs(), timeout_ms=timeout_ms, **more,
    )  # type: ignore[arg-type]  # fmt: skip


def wanted(**more: object) -> Job:
    return assigned("j", 7, "w", **more)  # type: ignore[arg-type]


def held(phase: LocalJobPhase, **more: object) -> LocalJob:
    return LocalJob("j", 7, "w", phase, **more)  # type: ignore[arg-type]


def waits(**more: object) -> LocalJob:
    at = {"due_s": NOW, "lease_ends_s": NOW + 60, "started_at_s": NOW - 9, "gpus": ("g",)}
    return held(LocalJobPhase.WAITING, **(at | more))


STOP = wanted(run=False, reason="drained")
TABLE = [
    ("a grant is started", [wanted()], [], StartCapacity(), ActionKind.START),
    ("a start waits for a free process", [wanted()], [], StartCapacity(processes=0), None),
    ("a start waits for the spawn rate", [wanted()], [], StartCapacity(starts=0), None),
    ("a start waits while the lease is not fresh", [wanted()], [], StartCapacity(pause_reason="no heartbeat"), None),
    (
        "a node that refuses work hands it back",
        [wanted()],
        [],
        StartCapacity(refusal_reason="low disk"),
        ActionKind.RELEASE,
    ),
    (
        "a start waits for the memory of its GPU",
        [wanted(gpus=("g",))],
        [],
        StartCapacity(unsettled_gpus=frozenset("g")),
        None,
    ),
    (
        "a process that the cluster believes in and that is not here is lost",
        [wanted(started=True)],
        [],
        StartCapacity(),
        ActionKind.LOST,
    ),
    ("what never started is handed back on stop", [STOP], [], StartCapacity(), ActionKind.RELEASE),
    (
        "a stop of something running elsewhere in time is lost",
        [wanted(run=False, started=True)],
        [],
        StartCapacity(),
        ActionKind.LOST,
    ),
    ("preparing goes on", [wanted()], [held(LocalJobPhase.PREPARING)], StartCapacity(), None),
    ("preparing is called off on stop", [STOP], [held(LocalJobPhase.PREPARING)], StartCapacity(), ActionKind.RELEASE),
    (
        "preparing is called off once",
        [STOP],
        [held(LocalJobPhase.PREPARING, ordered_at_s=NOW - 1)],
        StartCapacity(),
        None,
    ),
    ("running goes on", [wanted(started=True)], [held(LocalJobPhase.RUNNING)], StartCapacity(), None),
    (
        "running goes on although the report is not applied yet",
        [wanted()],
        [held(LocalJobPhase.RUNNING)],
        StartCapacity(),
        None,
    ),
    ("running is stopped on stop", [STOP], [held(LocalJobPhase.RUNNING)], StartCapacity(), ActionKind.STOP),
    (
        "running within its limit goes on",
        [wanted(timeout_ms=10_000)],
        [held(LocalJobPhase.RUNNING, started_at_s=NOW - 9)],
        StartCapacity(),
        None,
    ),
    (
        "running over its limit is stopped",
        [wanted(timeout_ms=10_000)],
        [held(LocalJobPhase.RUNNING, started_at_s=NOW - 10)],
        StartCapacity(),
        ActionKind.STOP,
    ),
    ("stopping has its grace", [STOP], [held(LocalJobPhase.STOPPING, stop_by_s=NOW)], StartCapacity(), None),
    (
        "stopping past its grace is killed",
        [STOP],
        [held(LocalJobPhase.STOPPING, stop_by_s=NOW - OVERDUE_S - 1)],
        StartCapacity(),
        ActionKind.KILL,
    ),
    (
        "a kill is not repeated at once",
        [STOP],
        [held(LocalJobPhase.STOPPING, stop_by_s=NOW - 60, ordered_at_s=NOW - 1)],
        StartCapacity(),
        None,
    ),
    (
        "a kill that did nothing is repeated",
        [STOP],
        [held(LocalJobPhase.STOPPING, stop_by_s=NOW - 60, ordered_at_s=NOW - 6)],
        StartCapacity(),
        ActionKind.KILL,
    ),
    ("an end is reported in peace", [wanted(started=True)], [held(LocalJobPhase.ENDED)], StartCapacity(), None),
    ("a stop comes too late for an end", [STOP], [held(LocalJobPhase.ENDED)], StartCapacity(), None),
    (
        "a report is not repeated while the view lags",
        [wanted(started=True)],
        [held(LocalJobPhase.REPORTED)],
        StartCapacity(),
        None,
    ),
    (
        "what waits is started again when it is time",
        [wanted(started=True)],
        [waits()],
        StartCapacity(),
        ActionKind.RESTART,
    ),
    ("what waits is left in peace before", [wanted(started=True)], [waits(due_s=NOW + 1)], StartCapacity(), None),
    ("what waits is told to stop", [STOP], [waits(due_s=NOW + 9)], StartCapacity(), ActionKind.GIVE_UP),
    (
        "what waits when its time is over",
        [wanted(timeout_ms=10_000)],
        [waits(started_at_s=NOW - 10)],
        StartCapacity(),
        ActionKind.GIVE_UP,
    ),
    ("what waits when its lease is over", [wanted()], [waits(lease_ends_s=NOW)], StartCapacity(), ActionKind.GIVE_UP),
    (
        "what waits on a node that refuses work",
        [wanted()],
        [waits()],
        StartCapacity(refusal_reason="low disk"),
        ActionKind.GIVE_UP,
    ),
    (
        "what waits on a node that is drained",
        [wanted()],
        [waits()],
        StartCapacity(no_restart_reason="drained"),
        ActionKind.GIVE_UP,
    ),
    (
        "what waits and whose GPU is drained",
        [wanted()],
        [waits()],
        StartCapacity(closed_gpus=frozenset("g")),
        ActionKind.GIVE_UP,
    ),
    ("what waits for the memory of its GPU", [wanted()], [waits()], StartCapacity(unsettled_gpus=frozenset("g")), None),
    (
        "what waits while the lease is not fresh",
        [wanted()],
        [waits()],
        StartCapacity(pause_reason="no heartbeat"),
        None,
    ),
    ("what waits for the spawn rate", [wanted()], [waits()], StartCapacity(starts=0), None),
    (
        "what waits has its process already",
        [wanted()],
        [waits()],
        StartCapacity(processes=1, new_jobs=0),
        ActionKind.RESTART,
    ),
    ("what waits and is not ours is forgotten", [], [waits()], StartCapacity(), ActionKind.FORGET),
    ("what waits and is not ours is forgotten once", [], [waits(ordered_at_s=NOW - 1)], StartCapacity(), None),
    ("what runs and is not ours is killed", [], [held(LocalJobPhase.RUNNING)], StartCapacity(), ActionKind.KILL),
    (
        "what stops and is not ours is killed",
        [],
        [held(LocalJobPhase.STOPPING, stop_by_s=NOW + 50)],
        StartCapacity(),
        ActionKind.KILL,
    ),
    (
        "what prepares and is not ours is forgotten",
        [],
        [held(LocalJobPhase.PREPARING)],
        StartCapacity(),
        ActionKind.FORGET,
    ),
    ("what ended and is not ours is forgotten", [], [held(LocalJobPhase.ENDED)], StartCapacity(), ActionKind.FORGET),
    ("what is reported and not ours needs nothing", [], [held(LocalJobPhase.REPORTED)], StartCapacity(), None),
]


@pytest.mark.parametrize(
    ("desired", "actual", "room", "kind"), [row[1:] for row in TABLE], ids=[row[0] for row in TABLE]
)
def test_the_table_of_single_cases(
    desired: list[Job], actual: list[LocalJob], room: StartCapacity, kind: ActionKind | None
) -> None:
    actions = plan_job_actions(desired, actual, NOW, room)
    assert [a.kind for a in actions] == ([kind] if kind else [])
    assert all(a.reason and (a.job, a.fence) == ("j", 7) for a in actions)


def test_a_new_fence_ends_the_old_attempt_and_the_new_one_waits_for_its_end() -> None:
    new = assigned("w.2", 9, "w")
    old = LocalJob("w.1", 7, "w", LocalJobPhase.RUNNING)
    (kill,) = plan_job_actions([new], [old], NOW, StartCapacity())
    assert (kill.kind, kill.job, kill.fence) == (ActionKind.KILL, "w.1", 7)


@pytest.mark.parametrize("phase", LocalJobPhase)
def test_the_next_job_of_an_item_starts_only_after_the_cleanup_of_the_previous_job(phase: LocalJobPhase) -> None:
    desired = [assigned("w.2", 9, "w"), assigned("other.1", 10, "other")]
    previous = LocalJob("w.1", 7, "w", phase, ordered_at_s=NOW)
    actions = plan_job_actions(desired, [previous], NOW, StartCapacity())
    started = [action.job for action in actions if action.kind is ActionKind.START]
    assert started == (["w.2", "other.1"] if phase is LocalJobPhase.REPORTED else ["other.1"])


def test_a_gpu_of_an_attempt_that_is_being_ended_is_not_granted_again_yet() -> None:
    new = assigned("b.1", 9, "b", gpus=("g0",))
    stopping = LocalJob("a.1", 7, "a", LocalJobPhase.STOPPING, stop_by_s=NOW + 9, gpus=("g0",))
    assert plan_job_actions([new, assigned("a.1", 7, "a", run=False)], [stopping], NOW, StartCapacity()) == []


def test_a_gpu_shared_by_decision_of_the_cluster_is_no_obstacle() -> None:
    new = assigned("b.1", 9, "b", gpus=("g0",))
    running = LocalJob("a.1", 7, "a", LocalJobPhase.RUNNING, gpus=("g0",))
    assert [
        a.kind for a in plan_job_actions([new, assigned("a.1", 7, "a", started=True)], [running], NOW, StartCapacity())
    ] == [ActionKind.START]


@pytest.mark.parametrize(("is_uploading", "is_assigned"), [(True, True), (True, False), (False, True)])
def test_a_shared_gpu_does_not_wait_for_the_upload_of_an_assigned_job(is_uploading: bool, is_assigned: bool) -> None:
    ended = LocalJob("a.1", 7, "a", LocalJobPhase.ENDED, gpus=("g0",), is_uploading=is_uploading)
    desired = [assigned("b.1", 9, "b", gpus=("g0",)), *[assigned("a.1", 7, "a", started=True)] * is_assigned]
    kinds = [action.kind for action in plan_job_actions(desired, [ended], NOW, StartCapacity())]
    assert (ActionKind.START in kinds) == (is_uploading and is_assigned)


def test_node_never_starts_more_jobs_than_its_limit() -> None:
    waiting = LocalJob("a.1", 7, "a", LocalJobPhase.WAITING, due_s=NOW, lease_ends_s=NOW + 60)
    desired = [assigned("a.1", 7, "a", started=True), *(assigned(f"w{i}.1", 20 + i, f"w{i}") for i in range(5))]
    assert [a.job for a in plan_job_actions(desired, [waiting], NOW, StartCapacity(starts=3))] == [
        "a.1",
        "w0.1",
        "w1.1",
    ]
    assert [a.job for a in plan_job_actions(desired, [waiting], NOW, StartCapacity(processes=3))] == [
        "a.1",
        "w0.1",
        "w1.1",
    ]
    assert [a.job for a in plan_job_actions(desired, [waiting], NOW, StartCapacity(new_jobs=1))] == ["a.1", "w0.1"]


def test_no_attempt_of_an_item_begins_while_another_one_waits() -> None:
    waiting = LocalJob("w.1", 7, "w", LocalJobPhase.WAITING, due_s=NOW, lease_ends_s=NOW + 60)
    assert [a.kind for a in plan_job_actions([assigned("w.2", 9, "w")], [waiting], NOW, StartCapacity())] == [
        ActionKind.FORGET
    ]


def test_starts_follow_stops_in_assignment_order_within_the_limits() -> None:
    desired = [assigned(f"w{i}.1", 20 - i, f"w{i}") for i in range(10)] + [assigned("s.1", 1, "s", run=False)]
    actual = [LocalJob("x.1", 2, "x", LocalJobPhase.RUNNING), LocalJob("s.1", 1, "s", LocalJobPhase.RUNNING)]
    actions = plan_job_actions(desired, actual, NOW, StartCapacity(processes=5, starts=9))
    assert [a.kind for a in actions] == [
        ActionKind.KILL,
        ActionKind.STOP,
        ActionKind.START,
        ActionKind.START,
        ActionKind.START,
    ]
    assert [a.job for a in actions[2:]] == ["w9.1", "w8.1", "w7.1"]


def test_a_plan_that_was_performed_leaves_nothing_to_do() -> None:
    desired = [assigned(f"w{i}.1", i, f"w{i}", run=i % 2 == 0) for i in range(20)]
    first = plan_job_actions(desired, [], NOW, StartCapacity())
    assert len(first) == 20
    after = [
        LocalJob(
            a.job, a.fence, a.job[:-2], LocalJobPhase.PREPARING if a.kind is ActionKind.START else LocalJobPhase.ENDED
        )
        for a in first
    ]
    assert plan_job_actions(desired, after, NOW, StartCapacity()) == []
