"""Whether a failed program is restarted, and after what delay."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from executors.agent.runner.restart_policy import (
    NON_RESTARTABLE_ERRORS,
    ProcessFailureDetails,
    RestartDenied,
    add_restart_count_to_error,
    compute_backoff_s,
    decide_restart_delay_s,
    exited_without_stop_request,
)
from executors.process.shim_client import ExitRecord
from statemachine.settings.templates import Restart

POLICY = Restart(attempts=3, on=("infrastructure", "cuda", "user"), delay_ms=1_000, cap_ms=3_000, jitter_percent=50)


NOW = 1_000.0


def failed(error_class: str = "cuda", **more: Any) -> ProcessFailureDetails:
    return ProcessFailureDetails(
        error_class,
        **(
            {"restarts": 0, "exited_without_request": True, "all_processes_exited": True, "lease_ends_s": NOW + 60}
            | more
        ),
    )


#: Each refusal differs in one value from a case that is restarted. The last column is the delay, or None.
TABLE = [
    ("a class that may pass", POLICY, failed(), 1.0),
    ("a class the template names", POLICY, failed("user"), 1.0),
    ("a class it does not name", replace(POLICY, on=("cuda",)), failed("user"), None),
    ("a policy of none", replace(POLICY, attempts=0), failed(), None),
    ("told to stop, or by its lease", POLICY, failed(exited_without_request=False), None),
    ("with processes that are left", POLICY, failed(all_processes_exited=False), None),
    ("memory", POLICY, failed("oom"), None),
    ("somebody else's SIGTERM", POLICY, failed("preempted"), None),
    ("its limit", POLICY, failed("timeout"), None),
    ("made nothing, or a verdict without its files", POLICY, failed("no_output"), None),
    ("lost", POLICY, failed("lost"), None),
    ("stopped", POLICY, failed("stopped"), None),
    ("the last start of its budget", POLICY, failed(restarts=2), 3.0),
    ("the budget is used up", POLICY, failed(restarts=3), None),
    ("its lease is over", POLICY, failed(lease_ends_s=NOW), None),
    ("no time for another", POLICY, failed(limit_s=NOW + 1), None),
    ("time for another", POLICY, failed(limit_s=NOW + 1.1), 1.0),
]


@pytest.mark.parametrize(("policy", "what", "answer"), [row[1:] for row in TABLE], ids=[row[0] for row in TABLE])
def test_the_table_of_restarts(policy: Restart, what: ProcessFailureDetails, answer: float | None) -> None:
    if answer is None:
        with pytest.raises(RestartDenied):
            decide_restart_delay_s(policy, what, NOW, 0.0)
    else:
        assert decide_restart_delay_s(policy, what, NOW, 0.0) == answer


@pytest.mark.parametrize("error_class", NON_RESTARTABLE_ERRORS)
def test_some_failures_are_not_restarted_even_if_the_template_names_them(error_class: str) -> None:
    with pytest.raises(RestartDenied, match=error_class):
        decide_restart_delay_s(replace(POLICY, on=(error_class,)), failed(error_class), NOW, 0.0)


@pytest.mark.parametrize(
    ("restarts", "draw", "waits"),
    [(0, 0.0, 1.0), (0, 0.5, 1.25), (1, 0.0, 2.0), (2, 0.0, 3.0), (3, 0.0, 3.0), (19, 0.9, 4.35)],
)
def test_delay_doubles_up_to_its_cap_before_jitter_is_applied(restarts: int, draw: float, waits: float) -> None:
    assert compute_backoff_s(POLICY, restarts, draw) == pytest.approx(waits)


policies = st.builds(
    Restart,
    attempts=st.integers(0, 20),
    on=st.lists(st.sampled_from(("infrastructure", "cuda", "user")), unique=True, min_size=1).map(tuple),
    delay_ms=st.integers(0, 600_000),
    cap_ms=st.integers(0, 600_000),
    jitter_percent=st.integers(0, 100),
)


failures = st.builds(
    ProcessFailureDetails,
    error_class=st.sampled_from((*NON_RESTARTABLE_ERRORS, "infrastructure", "cuda", "user", "poisoned", "hung")),
    restarts=st.integers(0, 25),
    exited_without_request=st.booleans(),
    all_processes_exited=st.booleans(),
    lease_ends_s=st.floats(0, 2_000),
    limit_s=st.one_of(st.just(0.0), st.floats(0, 5_000)),
)


@pytest.mark.system
@given(policy=policies, what=failures, now_s=st.floats(0, 2_000), draw=st.floats(0, 1, exclude_max=True))
def test_a_restart_is_within_its_budget_its_bounds_its_lease_and_its_time(
    policy: Restart, what: ProcessFailureDetails, now_s: float, draw: float
) -> None:
    try:
        delay_s = decide_restart_delay_s(policy, what, now_s, draw)
    except RestartDenied:
        return
    assert what.restarts < policy.attempts
    assert what.error_class in policy.on
    assert what.error_class not in NON_RESTARTABLE_ERRORS
    assert what.exited_without_request
    assert what.all_processes_exited
    assert now_s < what.lease_ends_s
    longest = policy.cap_ms * (1 + policy.jitter_percent / 100) / 1000
    assert min(policy.delay_ms, policy.cap_ms) / 1000 <= delay_s <= longest
    assert not what.limit_s or now_s + delay_s < what.limit_s


@given(policy=policies)
def test_no_program_is_started_again_more_often_than_its_template_allows(policy: Restart) -> None:
    for restarts in range(policy.attempts):
        assert decide_restart_delay_s(policy, failed(policy.on[0], restarts=restarts), NOW - 1e6, 0.0) >= 0
    with pytest.raises(RestartDenied):
        decide_restart_delay_s(policy, failed(policy.on[0], restarts=policy.attempts), NOW - 1e6, 0.0)


def test_shim_reports_who_terminated_the_program() -> None:
    assert exited_without_stop_request(ExitRecord(1, 0, "exited"), "")
    assert exited_without_stop_request(ExitRecord(127, 0, "spawn"), "")
    assert exited_without_stop_request(None, ""), "whoever killed the shim told the program nothing"
    assert not exited_without_stop_request(ExitRecord(1, 0, "exited"), "asked")
    assert not any(exited_without_stop_request(ExitRecord(0, 15, cause), "") for cause in ("stop", "kill", "lease"))


def test_error_text_includes_the_restart_count() -> None:
    assert add_restart_count_to_error(0, "it broke") == "it broke"
    for count in (1, 2):
        assert str(count) in add_restart_count_to_error(count, "it broke")
        assert "it broke" in add_restart_count_to_error(count, "it broke")
