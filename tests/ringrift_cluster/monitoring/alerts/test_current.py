"""Alerts for work that waits while no work of its type runs, and for permanent failures."""

from __future__ import annotations

import msgspec

from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine import settings as st
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.models import PromoteModel, RollbackModel
from statemachine.evaluation.gauntlets import get_regression_check_name_and_opponent
from statemachine.query_results import Alarm
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Step, Training
from statemachine.types import Evidence
from tests.support.messages import mentions
from tests.support.state_machine import (
    CONFIG,
    add_work,
    assign_work,
    build_pair_result,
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
    start_job,
    train_candidate,
)

LATE_MS = st.Timing().alarm_after_ms


def test_items_that_failed_for_good_are_an_alert() -> None:
    cluster = given(
        define_template(),
        join_node("a"),
        add_work("w", max_attempts=1),
        assign_work("w", "a"),
        start_job("w"),
        fail_job("w"),
    )
    (alarm,) = find_state_alerts(cluster.state)
    assert (alarm.kind, alarm.count) == ("dead_letters", 1)


def test_a_config_whose_stages_name_a_template_that_nobody_set_is_an_alert() -> None:
    stage = Stage(template="mine")
    config = GameConfig(stage, Selfplay(stage), Training(stage), Gate(stage))
    cluster = given(join_node("trainer"), change_setting(f"config/{CONFIG}", config))
    (alarm,) = find_state_alerts(cluster.state)
    assert (alarm.kind, alarm.count) == ("no_template", 4)
    assert mentions(alarm.sentence, CONFIG, "template/mine")
    cluster.apply_steps(
        *train_candidate("m", work_type="initial"), PromoteModel(CONFIG, digest_of("m"), "", Evidence("initial"))
    )
    assert find_state_alerts(cluster.state)[0].count == 3, "it needs no first model any more"
    cluster.apply_steps(change_setting(f"config/{CONFIG}", msgspec.structs.replace(config, enabled=False)))
    assert find_state_alerts(cluster.state) == ()
    step = Step("export", Stage("export"))
    cluster.apply_steps(
        change_setting(f"config/{CONFIG}", msgspec.structs.replace(config, steps=(step,))), define_template("mine")
    )
    assert "template/export" in find_state_alerts(cluster.state)[0].sentence
    cluster.apply_steps(define_template("export"))
    assert find_state_alerts(cluster.state) == ()


def test_nodes_that_are_there_and_take_no_work_are_named_in_an_alert_with_a_reason() -> None:
    cluster = given(*(join_node(name, not_ready="low disk") for name in "abcd"), join_node("e"))
    (alarm,) = find_state_alerts(cluster.state)
    assert (alarm.kind, alarm.count) == ("not_ready", 4)
    assert mentions(alarm.headline, "low disk", *"abcd")


def test_no_alert_for_a_node_that_is_schedulable_again_or_gone() -> None:
    cluster = given(join_node("a", not_ready="low disk"), join_node("b"))
    assert [(alarm.kind, alarm.count) for alarm in find_state_alerts(cluster.state)] == [("not_ready", 1)]
    assert find_state_alerts(cluster.advance_time(st.Timing().dead_after_ms, beating=("b",)).state) == ()
    cluster = given(join_node("a", not_ready="low disk"), join_node("a"))
    assert find_state_alerts(cluster.state) == ()


def test_candidates_whose_tests_failed_are_an_alert_until_a_later_one_has_a_verdict() -> None:
    cluster = given(
        define_template(),
        define_game_config(),
        *train_candidate("old"),
        *train_candidate("new"),
        *train_candidate("late"),
    )
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("old"), "", Evidence("initial")))

    def found() -> list[Alarm]:
        return [alarm for alarm in find_state_alerts(cluster.state) if alarm.kind == "failed_tests"]

    against = f"{digest_of('old')}@policy-only"
    cluster.apply_steps(StartGauntlet("g1", CONFIG, digest_of("new"), against))
    assert found() == []
    cluster.apply_steps(
        ConcludeGauntlet("g1", "abandoned", Evidence("gauntlet", note="4 failed: no such option --bord"))
    )
    (alarm,) = found()
    assert alarm.count == 1
    assert "no such option --bord" in alarm.sentence
    assert f"tests start {CONFIG} g2 --gating" in alarm.sentence
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("late"), digest_of("old"), Evidence("operator", note="good")))
    assert found() == []


def test_a_config_that_went_back_to_the_champion_before_is_an_alert_until_the_next_promotion() -> None:
    cluster = given(
        define_template(),
        define_game_config(),
        *train_candidate("old"),
        *train_candidate("new"),
        *train_candidate("late"),
    )
    old, new, late = digest_of("old"), digest_of("new"), digest_of("late")
    cluster.apply_steps(PromoteModel(CONFIG, old, "", Evidence("initial")))

    def found() -> list[Alarm]:
        return [alarm for alarm in find_state_alerts(cluster.state) if alarm.kind == "rolled_back"]

    def tested(name: str, verdict: str, wins: int = 0, losses: int = 0) -> Evidence:
        games = 2 * (wins + losses)
        cluster.apply_steps(StartGauntlet(name, CONFIG, new, participant("old"), floor_games=2))
        cluster.apply_steps(
            add_work(f"{name}-0", "evaluation", gauntlet=name), claim_work(name, work_types=("evaluation",))
        )
        cluster.apply_steps(
            complete_job(f"{name}-0", match=build_pair_result(participant("new"), participant("old"), wins, losses))
        )
        evidence = Evidence("gauntlet", name, games, games // 2, 3_000, -2_944, 2_944)
        cluster.apply_steps(ConcludeGauntlet(name, verdict, evidence))
        return evidence

    cluster.apply_steps(PromoteModel(CONFIG, new, old, tested("g", "accepted", wins=9)))
    watch = get_regression_check_name_and_opponent(cluster.state, cluster.state.models[new])
    assert watch is not None
    tested(watch[0], "rejected", losses=9)
    assert found() == []
    cluster.apply_steps(RollbackModel(CONFIG, old, new, "it lost"))
    (alarm,) = found()
    assert alarm.count == 1
    assert watch[0] in alarm.sentence
    cluster.apply_steps(PromoteModel(CONFIG, late, old, Evidence("operator", note="good")))
    assert found() == []
