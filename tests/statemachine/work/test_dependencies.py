"""Dependencies: no item waits for a dependency that can never complete, and a completed dependency stays completed."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from statemachine.commands import Command
from statemachine.commands.work import AddWork2, CancelWork, RetryWork
from statemachine.errors import Code
from statemachine.feature_levels import STRICT_DEPENDENCIES, SUPPORTED_FEATURE_LEVEL
from statemachine.schema.work import LIVE_WORK, OPEN_WORK, WorkStatus
from statemachine.settings import Retention
from statemachine.types import Input, Take
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.messages import mentions
from tests.support.state_machine import (
    StateMachineCluster,
    add_claimable_work,
    change_setting,
    claim_work,
    complete_job,
    digest_of,
    fail_job,
    games_file,
    send_heartbeats,
)

KEPT_MS = 60_000


def build_cluster(*steps: Any, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    cluster = StateMachineCluster(level=level)
    cluster.apply_steps(change_setting("retention", Retention(work_ms=KEPT_MS)), *steps)
    return cluster


def fails(name: str) -> tuple[Any, ...]:
    return claim_work(f"c-{name}"), fail_job(name)


def waits(name: str, *others: str, **more: Any) -> Command:
    return add_claimable_work(name, depends_on=others, **more)


ONCE = add_claimable_work("first", max_attempts=1)


def test_an_item_may_depend_only_on_what_exists():
    cluster = build_cluster(add_claimable_work("first"))
    cluster.assert_refused(waits("second", "first", "frist"), Code.INVALID, "'second'", "'frist'")
    takes = (Take("games", "frist"),)
    cluster.assert_refused(AddWork2("x", "export", depends_on=("frist",), takes=takes), Code.INVALID, "'frist'")
    cluster.apply_steps(waits("second", "first"))


@pytest.mark.parametrize(
    ("ending", "words"),
    [
        ((claim_work("c"), fail_job("first")), ("'first'", "failed", "it broke")),
        ((CancelWork("first", "not needed"),), ("'first'", "cancelled", "not needed")),
        ((lambda cluster: cluster.advance_time(5_000) and send_heartbeats()(cluster),), ("'first'", "expired", "4000")),
    ],
)
def test_what_waits_for_an_item_ends_with_it_and_says_why(ending: tuple[Any, ...], words: tuple[str, ...]):
    first = replace(ONCE, ttl_ms=4_000)
    cluster = build_cluster(first, waits("second", "first"), waits("third", "second"), *ending)
    for name in ("second", "third"):
        row = cluster.state.work[name]
        assert row.status == "cancelled"
        assert all(word in row.reason for word in words), row.reason
    cluster.assert_refused(waits("late", "first"), Code.INVALID, "'first'", words[1])
    cluster.assert_refused(RetryWork("second"), Code.INVALID, "'first'", words[1])
    cluster.apply_steps(RetryWork("first"), RetryWork("second"), RetryWork("third"))
    check_rows(cluster.state)
    check_indexes(cluster.state)


@pytest.mark.many_cases
def test_a_long_chain_ends_in_one_step():
    count = 3_000
    links = (waits(f"w{n}", f"w{n - 1}", work_type=f"t{n % 9}") for n in range(1, count))
    cluster = build_cluster(add_claimable_work("w0"))
    cluster.apply(*links)
    cluster.apply_steps(CancelWork("w0"))
    assert cluster.state.index.work_by_status[WorkStatus.CANCELLED] == count


def test_a_missing_file_cancels_an_item_and_its_dependents():
    takes = (Take("model", "first", "model"),)
    cluster = build_cluster(
        add_claimable_work("first"),
        AddWork2("x", "export", depends_on=("first",), takes=takes),
    )
    cluster.apply_steps(
        waits("y", "x", "first"), claim_work("c"), complete_job("first", outputs=(games_file("g", 10),))
    )
    assert (cluster.status("x"), cluster.status("y")) == ("cancelled", "cancelled")
    assert mentions(cluster.state.work["y"].reason, "'first'", "model")


@pytest.mark.parametrize("twin", [False, True])
def test_what_completed_is_kept_as_long_as_something_that_depends_on_it_may_run(twin: bool):
    cluster = build_cluster(add_claimable_work("first", "play"), waits("second", "first", max_attempts=1))
    cluster.apply_steps(claim_work("c"), complete_job("first", outputs=(games_file("g", 10),)))
    cluster = cluster.copy_via_snapshot() if twin else cluster
    cluster.advance_time(3 * KEPT_MS)
    # The completed item's file can still be consumed, even by a second attempt.
    cluster.apply_steps(AddWork2("x", "export", depends_on=("first",), takes=(Take("games", "first"),)))
    assert cluster.state.work["x"].spec.inputs == (Input("games", digest_of("g")),)
    cluster.apply_steps(claim_work("d", limit=2), fail_job("second"), complete_job("x", counts={}))
    cluster.advance_time(KEPT_MS // 2)
    cluster.apply_steps(RetryWork("second"), claim_work("e"), complete_job("second"))
    cluster.advance_time(2_000)
    assert set(cluster.state.work) == {"x", "second"}
    cluster.advance_time(2 * KEPT_MS)
    assert not cluster.state.work
    assert not cluster.state.jobs


def test_released_levels_leave_such_items_waiting():
    cluster = build_cluster(
        ONCE, waits("second", "first"), waits("third", "nobody"), *fails("first"), level=STRICT_DEPENDENCIES - 1
    )
    cluster.advance_time(2 * KEPT_MS)
    assert {name: cluster.status(name) for name in cluster.state.work} == {"second": "pending", "third": "pending"}


NAMES = tuple(f"w{n}" for n in range(5))
names = st.sampled_from(NAMES)
adds = st.builds(lambda name, others: waits(name, *others, max_attempts=1), names, st.lists(names, max_size=3))
steps = st.one_of(
    adds,
    adds,
    names.map(CancelWork),
    names.map(RetryWork),
    st.integers(0, 999).map(lambda n: claim_work(f"claim{n}", limit=2)),
    names.map(lambda name: (name, complete_job)),
    names.map(lambda name: (name, fail_job)),
    st.sampled_from((1_000, KEPT_MS // 2, 2 * KEPT_MS)),
)


@pytest.mark.system
@pytest.mark.many_cases
@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(st.lists(steps, max_size=40))
def test_whatever_happens_every_item_that_waits_can_still_run(history: list[Any]):
    cluster = build_cluster()

    def end(name: str, how: Callable[[str], Any]) -> None:
        if name in cluster.state.work and cluster.state.work[name].status in LIVE_WORK:
            cluster.apply_steps(how(name))

    for step in history:
        if isinstance(step, int):
            cluster.advance_time(step)
        elif isinstance(step, tuple):
            end(*step)
        else:
            cluster.when(step)
        work = cluster.state.work
        for row in work.values():
            if row.status in OPEN_WORK:
                assert all(work[name].status in {*OPEN_WORK, WorkStatus.COMPLETED} for name in row.spec.depends_on)
    check_indexes(cluster.state)
    twin = cluster.copy_via_snapshot()
    for replica in (cluster, twin):
        for n in range(len(NAMES)):
            replica.apply_steps(claim_work(f"last{n}", limit=9))
            for name in [row.work for row in replica.state.work.values() if row.status in LIVE_WORK]:
                replica.apply_steps(complete_job(name))
        assert not replica.state.index.work_by_status[WorkStatus.PENDING]
        replica.advance_time(2 * KEPT_MS)
        assert not replica.state.work
    assert cluster.machine.chain == twin.machine.chain
