"""The alert of a failed item: what it says, and when it ends."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.diagnostics.error_lines import MAX_ERROR_CHARS, summarize_error
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from ringrift_cluster.monitoring.alerts.failed_work import MAX_LISTED_STAGES
from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches
from statemachine.commands.gauntlets import ConcludeGauntlet2, StartGauntlet
from statemachine.commands.models import PromoteModel
from statemachine.commands.plans import EndPlan, StartPlan
from statemachine.commands.work import CancelWork, DismissFailures, RetryWork
from statemachine.errors import Code
from statemachine.feature_levels import CLEARED_FAILURES, SUPPORTED_FEATURE_LEVEL
from statemachine.settings.game_configs import Stage, Step
from statemachine.types import Evidence, Format, ReasonCode
from tests.statemachine.invariants import check_indexes
from tests.support.messages import mentions
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    claim_work,
    complete_job,
    define_game_config,
    define_template,
    digest_of,
    fail_job,
    given,
    join_node,
    participant,
    produce_models,
    run_work,
    train_candidate,
)

TRACEBACK = """the program exited with code 1: KeyError: 'lr'
Traceback (most recent call last):
  File "/data/jobs/w.1-1/tree/main.py", line 7, in <module>
  File "/data/jobs/w.1-1/tree/net/train.py", line 41, in main
  File "/data/jobs/w.1-1/tree/.venv/lib/python3.12/site-packages/torch/optim.py", line 9, in step
  File "/usr/lib/python3.12/os.py", line 685, in __getitem__
KeyError: 'lr'"""


def build_cluster(level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    return given(define_template(), define_template("other"), define_game_config(), join_node("a"), level=level)


def fail(cluster: StateMachineCluster, name: str, work_type: str = "selfplay", config: str = CONFIG, **more) -> None:
    item = add_work(name, work_type, config, max_attempts=1, **more)
    if item.template:
        cluster.apply_steps(item, join_node(name), assign_work(name, name), fail_job(name, error=TRACEBACK))
    else:
        cluster.apply_steps(item, claim_work(name), fail_job(name))


def count_failures(cluster: StateMachineCluster) -> dict[tuple[str, str], int]:
    check_indexes(cluster.state)
    alarms = find_state_alerts(cluster.state)
    return {(alarm.config, alarm.work_type): alarm.count for alarm in alarms if alarm.kind == "dead_letters"}


def add_champion(cluster: StateMachineCluster) -> None:
    promotion = PromoteModel(CONFIG, digest_of("m"), "", Evidence("initial"))
    cluster.apply_steps(*produce_models(add_work("first", "initial", template="other"), "m"), promotion)


def test_the_alert_names_the_config_the_stage_the_exception_and_the_next_commands():
    cluster = build_cluster()
    fail(cluster, "w", "training")
    (alarm,) = find_state_alerts(cluster.state)
    assert (alarm.config, alarm.work_type, alarm.work) == (CONFIG, "training", "w")
    assert mentions(alarm.sentence, CONFIG, "training", "KeyError: 'lr' (net/train.py:41)", "logs w", "jobs rerun w")
    assert "jobs dismiss w" in alarm.sentence
    assert "KeyError" not in alarm.headline, "the webhook must not receive a program's output"


@pytest.mark.parametrize(
    ("error", "summary"),
    [
        ("the program exited with code 2: bad flag\nusage\nbad flag", "the program exited with code 2: bad flag"),
        (TRACEBACK.replace("KeyError: 'lr'", "fatal", 1), "the program exited with code 1: fatal"),
        ("the program was killed\n" + TRACEBACK.partition("\n")[2], "the program was killed"),
        ('a: E\n  File "/v/tree/lib/python3.11/site-packages/torch/nn.py", line 3, in f\nE', "a: E (nn.py:3)"),
        ('a: E\n[rank0]:   File "/opt/x.py", line 3, in f\n  File "<string>", line 1\n[rank0]: E', "a: E (x.py:3)"),
        ("x" * 1000, "x" * (MAX_ERROR_CHARS - 3) + "..."),
    ],
)
def test_only_the_exception_that_failed_the_job_gets_a_location(error, summary):
    assert summarize_error(error) == summary


def test_an_item_of_an_external_worker_is_not_offered_for_a_rerun():
    cluster = build_cluster()
    fail(cluster, "w", "report", "", template="")
    (alarm,) = find_state_alerts(cluster.state)
    assert "rerun" not in alarm.sentence


@pytest.mark.parametrize("level", [CLEARED_FAILURES - 1, SUPPORTED_FEATURE_LEVEL])
def test_a_success_clears_only_its_own_stage(level):
    cluster = build_cluster(level)
    for name, work_type, config in (("s", "selfplay", CONFIG), ("t", "training", CONFIG), ("o", "selfplay", "go")):
        fail(cluster, name, work_type, config)
    cluster.apply_steps(*run_work(add_work("partial"), stopped=True))
    assert len(count_failures(cluster)) == 3
    cluster.apply_steps(*run_work(add_work("good")))
    assert ((CONFIG, "selfplay") in count_failures(cluster)) == (level < CLEARED_FAILURES)
    assert count_failures(cluster).keys() >= {(CONFIG, "training"), ("go", "selfplay")}
    assert cluster.status("s") == "failed"


def test_a_one_off_item_is_cleared_only_by_a_later_item_of_its_template():
    cluster = build_cluster()
    cluster.apply_steps(add_work("sibling", "report"))
    cluster.advance_time(1)
    fail(cluster, "w", "report")
    cluster.apply_steps(assign_work("sibling", "a"), complete_job("sibling"))
    cluster.apply_steps(*run_work(add_work("unrelated", "report", template="other")))
    assert count_failures(cluster) == {(CONFIG, "report"): 1}
    cluster.apply_steps(*run_work(add_work("again", "report")))
    assert count_failures(cluster) == {}


@pytest.mark.parametrize(
    ("command", "remaining"),
    [
        (DismissFailures("s1"), 3),
        (DismissFailures(config=CONFIG), 1),
        (DismissFailures(config=CONFIG, work_type="selfplay"), 2),
        (DismissFailures(config=""), 3),
        (DismissFailures(), 0),
    ],
)
def test_a_dismissal_clears_the_selected_failures_once(command, remaining):
    cluster = build_cluster()
    for arguments in (("s1",), ("s2",), ("t", "training"), ("r", "report", "")):
        fail(cluster, *arguments)
    assert cluster.apply_steps(command) == 4 - remaining
    assert cluster.apply_steps(command) == 0
    assert sum(count_failures(cluster.copy_via_snapshot()).values()) == remaining
    assert len(cluster.events("FailuresDismissed")) == 1


def test_a_dismissed_item_raises_the_alert_if_it_fails_again():
    cluster = build_cluster()
    fail(cluster, "w")
    cluster.assert_refused(CancelWork("w"), Code.ILLEGAL_TRANSITION, "jobs dismiss w")
    cluster.apply_steps(DismissFailures("w"), RetryWork("w"), assign_work("w", "a"), fail_job("w"))
    assert count_failures(cluster) == {(CONFIG, "selfplay"): 1}


def test_a_dismissal_of_something_else_than_a_failure_is_refused():
    cluster = build_cluster()
    cluster.apply_steps(add_work("w"))
    cluster.assert_refused(DismissFailures("w"), Code.ILLEGAL_TRANSITION, "pending")
    cluster.assert_refused(DismissFailures("typo"), Code.NOT_FOUND, "typo")
    cluster.assert_refused(DismissFailures(config="typo"), Code.NOT_FOUND, "typo")


def test_dismissed_self_play_failures_return_with_the_next_failure():
    cluster = build_cluster().advance_time(1)
    for number in range(3):
        fail(cluster, f"selfplay-{CONFIG}-{number}")
    assert {alarm.kind for alarm in find_state_alerts(cluster.state)} == {"dead_letters", "failing_selfplay"}
    cluster.apply_steps(DismissFailures(config=CONFIG))
    assert find_state_alerts(cluster.state) == ()
    fail(cluster, f"selfplay-{CONFIG}-3")
    assert {alarm.kind for alarm in find_state_alerts(cluster.state)} == {"dead_letters", "failing_selfplay"}


def test_many_failing_stages_are_counted_but_not_listed():
    cluster = build_cluster()
    for number in range(MAX_LISTED_STAGES + 2):
        fail(cluster, f"w{number}", f"type{number}")
    assert [alarm.count for alarm in find_state_alerts(cluster.state)] == [1] * MAX_LISTED_STAGES + [2]


@pytest.mark.parametrize(("status", "alerts"), [("cancelled", 0), ("abandoned", 1)])
def test_only_an_abandoned_test_leaves_its_failures_open(status, alerts):
    cluster = build_cluster()
    cluster.apply_steps(StartPlan("t", CONFIG, Format.ROUND_ROBIN, ("random", "heuristic"), 2))
    fail(cluster, "e", "evaluation", gauntlet="t")
    assert len(count_failures(cluster)) == 1
    cluster.apply_steps(EndPlan("t", status))
    assert len(count_failures(cluster)) == alerts
    cluster.apply_steps(*run_work(add_work("good", "evaluation")))
    assert count_failures(cluster) == {}


@pytest.mark.parametrize(("code", "alerts"), [(ReasonCode.CANCELLED, 0), (ReasonCode.OTHER, 1)])
def test_an_undecided_candidate_outlasts_a_dismissal_until_its_config_is_paused(code, alerts):
    cluster = build_cluster()
    add_champion(cluster)
    cluster.apply_steps(*train_candidate("c"))
    cluster.apply_steps(StartGauntlet("g", CONFIG, digest_of("c"), participant("m")))
    fail(cluster, "e", "evaluation", gauntlet="g")
    cluster.apply_steps(ConcludeGauntlet2("g", "abandoned", Evidence("sprt", note="cancelled: enough"), code=code))
    assert len(count_failures(cluster)) == alerts
    cluster.apply_steps(DismissFailures())
    assert [alarm.kind for alarm in find_state_alerts(cluster.state)] == ["failed_tests"]
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(cluster.state.configs()[CONFIG], enabled=False)))
    assert find_state_alerts(cluster.state) == ()


def test_work_that_will_not_run_again_raises_no_alert():
    cluster = build_cluster()
    config, branch = cluster.state.configs()[CONFIG], f"{CONFIG}.b"
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(config, steps=(Step("shuffle", Stage("run")),))))
    fail(cluster, f"initial-{CONFIG}-0", "initial")
    fail(cluster, f"training-{CONFIG}-g2-0-shuffle", "shuffle")
    assert len(count_failures(cluster)) == 2
    add_champion(cluster)
    cluster.apply_steps(StartBranches((BranchSpec(branch, CONFIG, "b"),)))
    fail(cluster, "w", config=branch)
    assert count_failures(cluster).keys() == {(CONFIG, "shuffle"), (branch, "selfplay")}
    cluster.apply_steps(EndBranch(branch, "cancelled", "enough"), change_setting(f"config/{CONFIG}", config))
    assert count_failures(cluster) == {}


def test_a_training_item_that_the_pipeline_has_replaced_is_not_retried():
    cluster = build_cluster()
    failed, replacement = f"training-{CONFIG}-g1-0", f"training-{CONFIG}-g1-1"
    fail(cluster, failed, "training", unique="u")
    item = add_work(replacement, "training", unique="u")
    cluster.apply_steps(item)
    cluster.assert_refused(RetryWork(failed), Code.CONFLICT, replacement)
    cluster.apply_steps(*produce_models(item, "m"))
    cluster.assert_refused(RetryWork(failed), Code.CONFLICT, CONFIG)
