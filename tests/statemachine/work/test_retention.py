"""`retention.pipeline_items` limits the number of the pipeline's finished self-play and match items."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import asdict, replace

from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.origins import Creator, Purpose, RowOrigin
from statemachine.commands.work import AddWork4, CancelWork, DismissFailures, RetryWork
from statemachine.errors import Rejected
from statemachine.feature_levels import JOB_TIME_SUMS, PIPELINE_ITEM_LIMIT, SUPPORTED_FEATURE_LEVEL
from statemachine.nodes.rental_use import find_last_use_ms
from statemachine.settings import Machine, Rented, Retention, Timing
from statemachine.work import retention
from statemachine.work.retention import compute_job_history_ms, get_pipeline_item_limit
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.copy_plans import CREATE_CLUSTER
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    Step,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    define_template,
    digest_of,
    fail_job,
    given,
    join_node,
    start_job,
    train_candidate,
)

MIN_RETENTION_MS = 20_000
RENTED_NODE = "rented-5c0e1f7a-0badcafe"


@pytest.fixture(autouse=True)
def shorten_min_retention(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "MIN_RETENTION_MS", MIN_RETENTION_MS)


def add_item(name: str, purpose: Purpose = Purpose.SELFPLAY, creator: Creator = Creator.PIPELINE) -> AddWork4:
    return AddWork4(**asdict(add_work(name, max_attempts=1)), origin=RowOrigin(creator, purpose))


def run_item(name: str, node: str = "a") -> tuple[Step, ...]:
    return add_item(name), assign_work(name, node), start_job(name), complete_job(name)


def start_cluster(limit: int, *steps: Step, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    return given(
        define_template(),
        join_node("a"),
        change_setting("retention", Retention(pipeline_items=limit)),
        *steps,
        level=level,
    )


@pytest.mark.parametrize("level", [JOB_TIME_SUMS - 1, SUPPORTED_FEATURE_LEVEL])
def test_the_items_that_finished_first_are_deleted_with_their_jobs(level):
    cluster = start_cluster(2, add_item("late"), add_item("w0"), CancelWork("w0"), level=level)
    for name in ("w1", "w2", "w3"):
        cluster.advance_time(1_000).apply_steps(*run_item(name))
    cluster.advance_time(1_000).apply_steps(CancelWork("late"))
    end_of_deleted_jobs_ms = cluster.job("w2").finished_at_ms
    assert compute_job_history_ms(cluster.state) == cluster.state.retention.work_ms

    cluster.advance_time(MIN_RETENTION_MS)
    assert (set(cluster.state.work), set(cluster.state.jobs)) == ({"w3", "late"}, {"w3.1"})
    history = compute_job_history_ms(cluster.state), [row.jobs for row in cluster.state.job_times.values()]
    if level >= JOB_TIME_SUMS:
        assert history == (cluster.state.retention.work_ms, [2])
    else:
        assert history == (cluster.now_ms - end_of_deleted_jobs_ms, [])
    assert sum(totals.games for totals in cluster.state.totals.values()) == 30


def test_an_item_that_has_just_finished_is_retained():
    cluster = start_cluster(1, *run_item("w1"), *run_item("w2"))
    assert len(cluster.advance_time(MIN_RETENTION_MS - 1).state.work) == 2
    assert len(cluster.advance_time(1).state.work) == 1


@pytest.mark.parametrize("creator", Creator)
@pytest.mark.parametrize("purpose", Purpose)
def test_only_routine_items_of_the_pipeline_are_deleted(purpose, creator):
    cluster = start_cluster(1, add_item("w1", purpose, creator), CancelWork("w1"), *run_item("w2"))
    cluster.advance_time(MIN_RETENTION_MS)
    routine_purposes = ("selfplay", "gating", "equal_time", "regression_check", "rating")
    is_routine = creator is Creator.PIPELINE and purpose in routine_purposes
    assert set(cluster.state.work) == ({"w2"} if is_routine else {"w1", "w2"})


def test_the_deletion_of_items_without_jobs_creates_no_totals():
    cluster = start_cluster(1, add_item("w1"), CancelWork("w1"), add_item("w2"), CancelWork("w2"))
    cluster.advance_time(MIN_RETENTION_MS)
    assert (set(cluster.state.work), cluster.state.totals) == ({"w2"}, {})


@pytest.mark.parametrize("clearing_steps", [(), (DismissFailures(work="bad"),), run_item("w3")])
def test_a_failed_item_is_retained(clearing_steps):
    cluster = start_cluster(1, *run_item("w1"), *run_item("w2"), *run_item("bad")[:-1], fail_job("bad"))
    cluster.apply_steps(*clearing_steps)
    items = cluster.advance_time(MIN_RETENTION_MS).state.work
    assert len(items) == 2
    assert bool(items["bad"].cleared) is bool(clearing_steps)


def test_the_items_of_a_running_test_are_retained():
    test = StartGauntlet("gate", CONFIG, digest_of("m1"), "random")
    item = replace(add_item("w1", Purpose.GATING), work_type="evaluation", gauntlet="gate")
    cluster = start_cluster(1, *train_candidate("m1"), test, item, CancelWork("w1"), *run_item("w2"))
    assert "w1" in cluster.advance_time(MIN_RETENTION_MS).state.work


def test_a_retried_item_is_not_deleted():
    cluster = start_cluster(1, add_item("w1"), CancelWork("w1"), *run_item("w2"), RetryWork("w1"))
    assert set(cluster.advance_time(MIN_RETENTION_MS).state.work) == {"w1", "w2"}


def test_an_item_is_retained_while_another_item_depends_on_it():
    cluster = start_cluster(1, *run_item("w1"), add_work("next", depends_on=("w1",)), *run_item("w2"), *run_item("w3"))
    assert set(cluster.advance_time(MIN_RETENTION_MS).state.work) == {"w1", "next"}


def test_a_cancelled_item_is_retained_until_its_job_has_stopped():
    cluster = start_cluster(1, add_item("w1"), assign_work("w1", "a"), start_job("w1"))
    job = cluster.job("w1").job
    cluster.apply_steps(CancelWork("w1"), *run_item("w2"))
    cluster.advance_time(MIN_RETENTION_MS, beating=["a"])
    assert job in cluster.state.jobs


@pytest.mark.parametrize("is_still_rented", [True, False])
def test_a_rented_machine_keeps_its_last_useful_job(is_still_rented):
    cluster = start_cluster(1, join_node(RENTED_NODE))
    if is_still_rented:
        cluster.apply_steps(change_setting(f"machine/{RENTED_NODE}", Machine(rented=Rented("l4", 60))))
    cluster.apply_steps(*run_item("w1", RENTED_NODE), *run_item("w2", RENTED_NODE), *run_item("w3"))
    cluster.advance_time(MIN_RETENTION_MS)
    assert set(cluster.state.work) == ({"w2"} if is_still_rented else {"w3"})
    assert bool(find_last_use_ms(cluster.state, RENTED_NODE)) is is_still_rented


@pytest.mark.parametrize(("useful_item", "retained_items"), [(None, {"w2"}), ("w1", {"w1", "w2"}), ("w3", {"w3"})])
def test_a_rented_machine_keeps_the_jobs_that_failed_since_its_last_useful_job(useful_item, retained_items):
    machine = Machine(rented=Rented("l4", 60))
    cluster = start_cluster(1, join_node(RENTED_NODE), change_setting(f"machine/{RENTED_NODE}", machine))
    for name in ("w1", "w2", "w3", "w4"):
        cluster.advance_time(1_000)
        if name == "w2":
            item = replace(add_item(name), max_attempts=2)
            cluster.apply_steps(item, assign_work(name, RENTED_NODE), start_job(name), fail_job(name), CancelWork(name))
        else:
            cluster.apply_steps(*run_item(name, RENTED_NODE if name == useful_item else "a"))
    assert set(cluster.advance_time(MIN_RETENTION_MS).state.work) == retained_items


@pytest.mark.parametrize(
    ("initial_level", "limit"),
    [(PIPELINE_ITEM_LIMIT - 1, 0), (JOB_TIME_SUMS - 1, 100_000), (SUPPORTED_FEATURE_LEVEL, 20_000)],
)
def test_an_upgrade_keeps_the_default_limit(initial_level, limit):
    cluster = given(CREATE_CLUSTER, RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL), level=initial_level)
    assert get_pipeline_item_limit(cluster.state) == limit
    cluster.apply_steps(change_setting("retention", Retention(work_ms=60_000)))
    assert get_pipeline_item_limit(cluster.state) == limit


def test_a_limit_of_zero_retains_every_item():
    cluster = start_cluster(0, CREATE_CLUSTER, *run_item("w1"), *run_item("w2"))
    assert len(cluster.advance_time(MIN_RETENTION_MS).state.work) == 2


def test_an_earlier_feature_level_refuses_the_limit():
    cluster = given(level=PIPELINE_ITEM_LIMIT - 1)
    cluster.apply(change_setting("retention", Retention(pipeline_items=5)))
    assert isinstance(cluster.last, Rejected)


@pytest.mark.system
@pytest.mark.parametrize("seed", range(3))
def test_the_state_stays_bounded_and_a_restarted_replica_deletes_the_same_items(seed):
    rng = random.Random(seed)
    limit = 15
    cluster = start_cluster(
        limit, change_setting("timing", Timing(heartbeat_ms=3_000, grace_ms=1_000, lease_ms={"default": 10_000}))
    )
    replica = cluster.copy_via_snapshot().machine
    for number in range(200):
        name = f"w{number}"
        cluster.apply_steps(join_node("a", incarnation=number + 2), add_item(name))
        completion = run_item(name)[1:]
        endings = (completion, (*completion[:2], fail_job(name)), (CancelWork(name),))
        (steps,) = rng.choices(endings, weights=(6, 1, 3))
        cluster.apply_steps(*steps)
        cluster.advance_time(rng.choice((2_000, 4_000)))
        for index, term, entry in cluster.log:
            if index > replica.index:
                replica.apply(index, term, entry)
        assert replica.chain == cluster.machine.chain
        if rng.random() < 0.05:
            replica = cluster.copy_via_snapshot().machine
    failed_count = sum(item.status == "failed" for item in cluster.state.work.values())
    assert len(cluster.state.work) == limit + failed_count
    assert len(cluster.state.index.deadlines) < 4 * limit + 2 * failed_count
    assert not cluster.machine.internal_errors
    check_rows(cluster.state)
    check_indexes(cluster.state)
