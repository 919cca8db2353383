"""Configs whose self-play always fails: the backoff before the next item, and the message to the operator."""

from __future__ import annotations

from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from ringrift_cluster.scheduler.selfplay_failures import (
    MAX_BACKOFF_MS,
    MIN_BACKOFF_MS,
    MIN_CONSECUTIVE_FAILURES,
    find_selfplay_failures,
)
from statemachine.commands.work import RetryWork
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from tests.support.messages import integers_in, mentions
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    change_setting,
    claim_work,
    complete_job,
    define_game_config,
    define_template,
    fail_job,
    games_file,
    given,
)

MINUTE = 60_000


def fail(cluster: StateMachineCluster, *names: str) -> None:
    for name in names:
        work = f"selfplay-{CONFIG}-{name}"
        cluster.apply_steps(
            add_work(work, max_attempts=1), claim_work(f"claim-{name}"), fail_job(work, error="no such flag")
        )


def pause_ms(cluster: StateMachineCluster) -> int:
    found = find_selfplay_failures(cluster.state, CONFIG)
    return found.retry_at_ms - cluster.state.now_ms if found else 0


def hopeless() -> StateMachineCluster:
    cluster = given(define_template(), define_game_config()).advance_time(MINUTE)
    fail(cluster, *"abc")
    return cluster


def test_one_failure_or_two_change_nothing() -> None:
    cluster = given(define_template(), define_game_config()).advance_time(MINUTE)
    fail(cluster, *"ab")
    assert len("ab") < MIN_CONSECUTIVE_FAILURES
    assert find_selfplay_failures(cluster.state, CONFIG) is None
    assert "failing_selfplay" not in [alarm.kind for alarm in find_state_alerts(cluster.state)]


def test_the_pause_doubles_with_each_failure_up_to_a_limit() -> None:
    cluster = hopeless()
    pauses = [pause_ms(cluster)]
    for name in "defghi":
        cluster.advance_time(pauses[-1])
        assert pause_ms(cluster) == 0
        fail(cluster, name)
        pauses.append(pause_ms(cluster))
    assert pauses == [MIN_BACKOFF_MS * n for n in (1, 1, 2, 4, 8, 8, 8)]
    assert pauses[-1] == MAX_BACKOFF_MS


def test_people_are_told_what_fails_and_when_it_is_tried_again() -> None:
    cluster = hopeless()
    (alarm,) = [alarm for alarm in find_state_alerts(cluster.state) if alarm.kind == "failing_selfplay"]
    assert mentions(alarm.sentence, 3, 10, f"selfplay-{CONFIG}-c", "no such flag")
    cluster.advance_time(MIN_BACKOFF_MS)
    found = find_selfplay_failures(cluster.state, CONFIG)
    assert found is not None
    assert found.retry_at_ms <= cluster.now_ms
    assert mentions(found.describe_throttling_and_last_error(cluster.now_ms), found.work, found.reason)
    assert integers_in(found.describe_throttling(cluster.now_ms)) == [3], "no waiting time is given"


def test_new_games_a_setting_change_or_a_retry_reset_the_backoff() -> None:
    cluster = hopeless().advance_time(MINUTE)
    cluster.apply_steps(add_work("good"), claim_work("c"), complete_job("good", outputs=(games_file("g", 10),)))
    assert find_selfplay_failures(cluster.state, CONFIG) is None
    stage = Stage(template="run")
    more = GameConfig(stage, Selfplay(stage), Training(stage), Gate(stage), weight=20)
    for change in (change_setting(f"config/{CONFIG}", more), define_template(nice=5)):
        cluster = hopeless().advance_time(MINUTE)
        cluster.apply_steps(change)
        assert find_selfplay_failures(cluster.state, CONFIG) is None
    cluster = hopeless()
    cluster.apply_steps(RetryWork(f"selfplay-{CONFIG}-a"))
    assert find_selfplay_failures(cluster.state, CONFIG) is None


def test_failures_of_what_people_added_do_not_count() -> None:
    cluster = given(define_template(), define_game_config()).advance_time(MINUTE)
    for name in "abcd":
        cluster.apply_steps(add_work(name, max_attempts=1), claim_work(f"claim-{name}"), fail_job(name))
    assert find_selfplay_failures(cluster.state, CONFIG) is None
    assert find_selfplay_failures(cluster.state, "nothing") is None
