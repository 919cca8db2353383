"""Which jobs count as use of a rented machine, and the alerts about machines and types that run nothing."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from statemachine.nodes.rental_use import HOUR_MS, time_since_useful_job_ms
from statemachine.nodes.rentals import machine_name_prefixes_before_restore, reset_machine_type_record
from statemachine.query_results import Alarm
from statemachine.settings import Autoscaling, Machine, Rental, Rentals, Rented, Retention
from statemachine.settings.autoscaling import MachineFailure, MachineReport, MachineSize, MachineTypeRecord
from statemachine.types import VoterInfo
from tests.statemachine.invariants import check_indexes
from tests.support.extensions import collect_all_alerts
from tests.support.messages import mentions, numbers_in
from tests.support.state_machine import (
    StateMachineCluster,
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

NAME, MINUTE_MS = "rented-5c0e1f7a-0badcafe", 60_000
RENTED, RENTAL = Rented("l4", 60), Rental("l4", 60, 0, "joined")
OFFERED = MachineSize(4, 16 << 30, 1 << 50, 1, 24 << 30, ("fast",))


def rented_cluster(rental: Rental = RENTAL, **types: MachineTypeRecord) -> StateMachineCluster:
    records = (
        change_setting(f"machine/{NAME}", Machine(rented=RENTED)),
        change_setting("rentals", Rentals({NAME: rental}, types=types)),
    )
    return given(define_template(), join_node(NAME), add_work("x"), *records)


def alerts(cluster: StateMachineCluster) -> dict[str, Alarm]:
    return {alarm.kind: alarm for alarm in collect_all_alerts(cluster.state)}


@pytest.mark.parametrize(
    ("minutes", "ending", "is_useful"),
    [
        (1, complete_job("x"), True),
        (1, fail_job("x", "preempted"), True),
        (1, fail_job("x", "infrastructure"), False),
        (10, fail_job("x", "infrastructure"), True),
        (1, None, False),
        (10, None, True),
    ],
)
def test_a_job_counts_as_use_unless_it_fails_early(minutes: int, ending: Any, is_useful: bool) -> None:
    cluster = rented_cluster()
    cluster.apply_steps(assign_work("x", NAME), start_job("x"))
    cluster.advance_time(minutes * MINUTE_MS, beating=[NAME])
    cluster.apply_steps(*filter(None, [ending]))
    assert time_since_useful_job_ms(cluster.state, NAME, RENTED, RENTAL) == (0 if is_useful else cluster.state.now_ms)
    check_indexes(cluster.state)


def test_a_machine_whose_job_failed_is_reported_even_while_it_is_terminated() -> None:
    cluster = rented_cluster(replace(RENTAL, ending_ms=HOUR_MS))
    cluster.advance_time(MINUTE_MS, beating=[NAME]).apply_steps(assign_work("x", NAME), fail_job("x", "infrastructure"))
    assert "idle_machines" in alerts(cluster.advance_time(HOUR_MS))


def test_an_idle_machine_waits_for_its_turn_behind_the_machines_that_existed_since_its_last_job() -> None:
    cluster = rented_cluster()
    cluster.apply_steps(change_setting("autoscaling", Autoscaling(provider=("x",), down_pause_ms=10 * MINUTE_MS)))
    cluster.advance_time(5 * MINUTE_MS, beating=[NAME]).apply_steps(
        assign_work("x", NAME), start_job("x"), complete_job("x")
    )
    ended = {f"rented-{minute}": replace(RENTAL, gone=True, billed_ms=minute * MINUTE_MS) for minute in (4, 6)}
    cluster.apply_steps(change_setting("rentals", Rentals({NAME: RENTAL, **ended})))
    assert "idle_machines" not in alerts(cluster.advance_time(79 * MINUTE_MS))
    assert "idle_machines" in alerts(cluster.advance_time(2 * MINUTE_MS))


def test_a_machine_does_not_count_as_unused_for_the_time_whose_jobs_were_deleted() -> None:
    cluster = rented_cluster()
    cluster.apply_steps(
        change_setting("retention", Retention(work_ms=MINUTE_MS)),
        assign_work("x", NAME),
        start_job("x"),
        complete_job("x"),
    )
    cluster.advance_time(3 * MINUTE_MS, beating=[NAME])
    assert (cluster.state.index.useful_jobs, time_since_useful_job_ms(cluster.state, NAME, RENTED, RENTAL)) == (
        {},
        MINUTE_MS,
    )


@pytest.mark.parametrize(
    ("changes", "may_terminate", "is_reported"),
    [
        ({}, False, True),
        ({}, True, False),
        ({"node": "awaited"}, True, True),
        ({"ending_ms": HOUR_MS}, False, False),
        ({"cents": 0}, False, False),
        ({"queued_ms": 1}, False, False),
    ],
)
def test_a_paid_machine_is_reported_after_an_idle_hour(
    changes: dict[str, Any], may_terminate: bool, is_reported: bool
) -> None:
    cluster = rented_cluster(replace(RENTAL, **changes))
    cluster.apply_steps(change_setting("autoscaling", Autoscaling(provider=("x",), dry_run=not may_terminate)))
    assert "idle_machines" not in alerts(cluster.advance_time(59 * MINUTE_MS))
    alarm = alerts(cluster.advance_time(2 * MINUTE_MS)).get("idle_machines")
    assert (alarm is not None) is is_reported
    assert alarm is None or {61, 60} <= numbers_in(alarm.headline)


@pytest.mark.parametrize(
    ("size", "words"),
    [
        (replace(OFFERED, gpu_memory_bytes=23_034 << 20), "24576 23034"),
        (replace(OFFERED, labels=()), "fast"),
        (replace(OFFERED, disk_bytes=1 << 30), "1024"),
    ],
)
def test_the_alert_about_a_small_type_names_the_amounts_and_the_cost(size: MachineSize, words: str) -> None:
    reports = tuple(MachineReport(f"rented-{n}", n, size, was_too_small=True) for n in (1, 2))
    record = MachineTypeRecord(OFFERED, reports, wasted_cents=77)
    assert mentions(alerts(rented_cluster(l4=record))["unsuitable_machines"].sentence, f"l4 77 {words}")
    assert not alerts(rented_cluster(l4=replace(record, reports=reports[:1])))


def test_two_failures_of_one_program_raise_an_alert_until_the_type_is_retried() -> None:
    failures = tuple(MachineFailure(f"rented-{n}", n, "training", "no driver", 0) for n in (1, 2))
    record = MachineTypeRecord(OFFERED, failures=failures)
    alarm = alerts(rented_cluster(l4=record))["unsuitable_machines"]
    assert ("no driver" in alarm.sentence, "no driver" in alarm.headline) == (True, False)
    assert not alerts(rented_cluster(l4=replace(record, failures=(failures[0], replace(failures[1], program="other")))))
    assert reset_machine_type_record(reset_machine_type_record(record)) == MachineTypeRecord(
        OFFERED, ignored_before_ms=3
    )


def test_earlier_name_prefixes_come_from_the_recorded_ids_and_the_known_machines() -> None:
    cluster = rented_cluster()
    assert machine_name_prefixes_before_restore(cluster.state, "5c0e1f7a99") == ()
    cluster.machine.begin_new_cluster("0123456789", VoterInfo("a", "127.0.0.1:1"), "restore", "abcdef0123")
    assert machine_name_prefixes_before_restore(cluster.state, "0123456789") == ("rented-5c0e1f7a-", "rented-abcdef01-")
