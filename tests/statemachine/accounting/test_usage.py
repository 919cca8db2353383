"""Machine time used by each work type and config."""

from __future__ import annotations

from statemachine import settings as st
from statemachine.accounting import usage
from statemachine.schema.figures import Usage
from statemachine.types import Needs
from tests.support.state_machine import (
    CONFIG,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    fail_job,
    given,
    join_node,
    start_job,
)

MINUTE = 60_000
SHARED = Needs(gpus=1, vram_bytes=2**30)


def test_jobs_count_their_time_whether_they_succeed_or_fail():
    cluster = given(join_node("a"), add_work("good"), assign_work("good", "a"), start_job("good"))
    cluster.advance_time(2 * MINUTE, beating=("a",)).apply_steps(complete_job("good", 7))
    cluster.apply_steps(add_work("bad"), assign_work("bad", "a"), start_job("bad"))
    cluster.advance_time(MINUTE, beating=("a",)).apply_steps(fail_job("bad"))
    (row,) = cluster.state.usage.values()
    assert (row.work_type, row.config, row.on_gpu, row.games) == ("selfplay", CONFIG, False, 7)
    assert row.total_ms == 3 * MINUTE
    assert 2.9 * MINUTE < row.recent_ms < row.total_ms, "the first job has begun to fade"


def test_a_failed_job_is_progress_only_if_it_outlasts_the_last_permanent_failure():
    cluster = given(join_node("a"))
    for name, minutes, is_progress in (("crash", 0, False), ("late", 2, True), ("same", 2, False), ("later", 4, True)):
        cluster.apply_steps(add_work(name, max_attempts=1), assign_work(name, "a"), start_job(name))
        cluster.advance_time(minutes * MINUTE + 1, beating=("a",)).apply_steps(fail_job(name))
        (row,) = cluster.state.usage.values()
        assert (row.last_progress_ms == cluster.now_ms) is is_progress, name


def test_jobs_that_share_a_gpu_share_its_time():
    cluster = given(join_node("a", gpus=1))
    for name in ("one", "two"):
        cluster.apply_steps(add_work(name, needs=SHARED), assign_work(name, "a", ("gpu0",)), start_job(name))
    cluster.advance_time(MINUTE, beating=("a",)).apply_steps(complete_job("two"))
    (row,) = cluster.state.usage.values()
    assert (row.on_gpu, row.total_ms) == (True, MINUTE // 2)


def test_a_lost_job_counts_nothing():
    cluster = given(join_node("a"), add_work("w"), assign_work("w", "a"), start_job("w"))
    cluster.advance_time(400_000)
    assert cluster.status("w") == "pending"
    assert not cluster.state.usage


def test_usage_decays_by_half_after_an_hour():
    row = Usage("selfplay", CONFIG, on_gpu=True, total_ms=0, recent_ms=1_000, games=0, at_ms=0)
    hours = (0, 0.5, 1, 1.5, 2, 1_000)
    assert [usage.decayed_usage_ms(row, int(h * 3_600_000)) for h in hours] == [1_000, 750, 500, 375, 250, 0]


def test_a_kind_of_work_that_the_setting_does_not_name_has_the_default_share():
    cluster = given(change_setting("schedule", st.Schedule({"export": 5, "default": 2})))
    assert [cluster.state.schedule.weight_of_work_type(kind) for kind in ("export", "selfplay")] == [5, 2]
    assert st.Schedule({"export": 5}).weight_of_work_type("selfplay") == 15
