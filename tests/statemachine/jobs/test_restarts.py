"""Restarting a failed program on its node keeps the same job, fencing token and attempt."""

from __future__ import annotations

import msgspec
import pytest
from msgspec import UNSET

from ringrift_cluster.diagnostics.why import SchedulingExplainer
from statemachine.commands import decode_command, encode_command
from statemachine.commands.jobs import RestartJob, StopJob
from statemachine.commands.peers import RecordHeartbeats
from statemachine.commands.work import CancelWork
from statemachine.errors import Code
from statemachine.schema.jobs import Actual, Restarts
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Restart, Template
from statemachine.types import Beat, JobProgress
from tests.support.messages import mentions
from tests.support.node_failures import count_recorded_failures
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    complete_job,
    fail_job,
    given,
    join_node,
    start_job,
)


def restarted(count: int = 1, error_class: str = "cuda", error: str = "CUDA error: lost") -> RestartJob:
    return RestartJob("w.1", 1, count, error_class, error)


def running() -> StateMachineCluster:
    return given(join_node("a"), join_node("b"), add_work("w"), assign_work("w", "a"), start_job("w"))


def told(cluster: StateMachineCluster, counts: dict[str, int], total: dict[str, int] | None = None) -> None:
    beat = Beat("a", cluster.state.peers["a"].incarnation, None, (JobProgress("w.1", 1, counts, total or {}),))
    cluster.apply_steps(RecordHeartbeats((beat,)))


def test_a_restart_records_the_error_and_consumes_no_attempt() -> None:
    cluster = running()
    assert cluster.apply_steps(restarted()) == "run"
    job = cluster.job("w")
    assert job.restarts == Restarts(1, cluster.now_ms, "cuda", "CUDA error: lost")
    assert (job.actual, job.times_restarted, cluster.state.work["w"].attempts) == (Actual.RUNNING, 1, 1)
    assert cluster.events("JobRestarting") == ["w.1"]
    assert not count_recorded_failures(cluster.state.peers["a"]), "a failure that was healed speaks against nobody"
    cluster.apply_steps(restarted(2, "infrastructure", "killed"))
    assert cluster.job("w").times_restarted == 2
    assert cluster.apply_steps(complete_job("w"))["published"]
    assert cluster.state.work["w"].attempts == 1


def test_a_repeat_of_a_restart_is_answered_like_the_first_and_counts_once() -> None:
    cluster = running()
    cluster.apply_steps(restarted(2))
    before = cluster.job("w")
    assert cluster.apply_steps(restarted(2)) == "run"
    assert cluster.apply_steps(restarted(1)) == "run"
    assert cluster.job("w") == before
    assert cluster.events("JobRestarting") == ["w.1"]


def test_a_program_that_failed_before_anybody_saw_it_run_has_started_all_the_same() -> None:
    cluster = given(join_node("a"), add_work("w"), assign_work("w", "a"))
    assert cluster.apply_steps(restarted()) == "run"
    assert cluster.job("w").actual is Actual.RUNNING
    assert cluster.state.work["w"].attempts == 1


def test_a_restart_resets_progress_and_the_progress_timeout() -> None:
    cluster = running()
    told(cluster, {"games": 40}, {"games": 50})
    cluster.advance_time(20_000, beating=("a",))
    cluster.apply_steps(restarted())
    job = cluster.job("w")
    assert (job.counts, job.total, job.progress_at_ms) == ({}, {}, cluster.now_ms)
    told(cluster, {"games": 3})
    assert cluster.job("w").counts == {"games": 3}


def test_a_job_that_was_told_to_stop_is_not_started_again() -> None:
    cluster = running()
    cluster.apply_steps(StopJob("w.1", 1, "make room"))
    assert cluster.apply_steps(restarted()) == "stop"
    assert cluster.job("w").times_restarted == 0
    cancelled = running().when(CancelWork("w"))
    assert cancelled.apply_steps(restarted()) == "stop"


def test_a_restart_under_a_fence_that_is_over_is_refused() -> None:
    cluster = running()
    cluster.assert_refused(RestartJob("w.1", 7, 1, "cuda", "x"), Code.STALE_FENCE)
    cluster.assert_refused(RestartJob("w.9", 1, 1, "cuda", "x"), Code.NOT_FOUND)
    cluster.apply_steps(fail_job("w", "user"))
    cluster.assert_refused(restarted(), Code.ILLEGAL_TRANSITION, "'w.1'", "failed")
    lost = running()
    lost.advance_time(400_000).apply_steps(CancelWork("w"))
    assert lost.apply_steps(restarted()) == "stop"


def test_the_clock_of_a_jobs_limit_goes_on_over_its_restarts() -> None:
    cluster = running()
    began = cluster.job("w").started_at_ms
    cluster.advance_time(20_000, beating=("a",))
    cluster.apply_steps(restarted())
    assert cluster.job("w").started_at_ms == began


def test_why_says_how_often_it_was_started_again_and_what_it_failed_of() -> None:
    cluster = running()
    cluster.apply_steps(restarted(2))
    why = SchedulingExplainer(cluster.state).explain_item(cluster.state.work["w"])
    assert mentions(why.sentence, 2, "cuda", "CUDA error: lost")


def test_a_job_without_a_restart_is_written_as_it_always_was() -> None:
    job = running().job("w")
    assert job.restarts is UNSET
    assert "restarts" not in msgspec.to_builtins(job)
    again = msgspec.msgpack.decode(msgspec.msgpack.encode(job), type=type(job))
    assert again == job


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('{"attempts": 21}', "$.restart.attempts"),
        ('{"on": ["oom"]}', "$.restart.on"),
        ('{"jitter_percent": 101}', "$.restart.jitter_percent"),
        ('{"delay": 5}', "delay"),
        ('{"delay_ms": 5000, "cap_ms": 1000}', "cap_ms"),
        ('{"on": []}', "restart"),
    ],
)
def test_an_invalid_restart_policy_is_rejected_with_its_field(text: str, words: str) -> None:
    with pytest.raises(ValueError, match="template/t") as refused:
        settings_codec.decode_setting_json("template/t", f'{{"argv": ["x"], "restart": {text}}}')
    assert words in str(refused.value)


def test_a_template_starts_nothing_again_unless_it_says_so() -> None:
    plain = settings_codec.decode_setting_json("template/t", '{"argv": ["x"]}')
    asked = settings_codec.decode_setting_json("template/t", '{"argv": ["x"], "restart": {}}')
    assert isinstance(plain, Template)
    assert isinstance(asked, Template)
    assert plain.restart is None
    assert asked.restart == Restart(2, ("infrastructure", "cuda"), 10_000, 120_000, 25)


def test_the_command_is_on_the_wire_under_its_own_kind() -> None:
    assert decode_command(encode_command(restarted())) == restarted()
    with pytest.raises(msgspec.ValidationError, match=r"\$\.count"):
        decode_command(encode_command(restarted(0)))
