"""Alerts for configs that do not improve, and for models that are worse than a constant prediction."""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from ringrift_cluster.monitoring.alerts.learning import (
    FLAT_IN_A_ROW,
    IDLE_ALERT_DELAYS,
    IDLE_FACTOR,
    REJECTED_IN_A_ROW,
    WORSE_IN_A_ROW,
    find_learning_problems,
    latest_training_metrics,
)
from statemachine import settings as st
from statemachine.commands.cluster import PauseCluster
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.models import PromoteModel
from statemachine.query_results import Alarm
from statemachine.types import Evidence
from tests.support.messages import mentions
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    build_pair_result,
    change_setting,
    claim_work,
    complete_job,
    define_game_config,
    define_template,
    digest_of,
    given,
    model_file,
    participant,
    train_candidate,
)

GUESSING = {"constant_value_loss": "0.6931", "constant_policy_loss": "1.9"}
LEARNT = {**GUESSING, "validation_value_loss": "0.58", "validation_policy_loss": "1.2", "dead_units": "2 of 32"}
MINUTE_MS = 60_000


def learning(*trainings: dict[str, str]) -> StateMachineCluster:
    """Build a cluster with a champion and one trained model for each set of metrics."""
    cluster = given(define_template(), define_game_config(), *train_candidate("first", work_type="initial"))
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("first"), "", Evidence("initial")))
    for number, metrics in enumerate(trainings):
        train(cluster, f"m{number}", metrics)
    return cluster


def train(cluster: StateMachineCluster, name: str, metrics: dict[str, str]) -> None:
    work = f"train-{name}"
    cluster.apply_steps(add_work(work, "training"), claim_work(f"claim-{work}", "trainer", work_types=("training",)))
    cluster.apply_steps(complete_job(work, counts={}, metrics=metrics, outputs=(model_file(name),)))


def reject(cluster: StateMachineCluster, name: str) -> None:
    cluster.apply_steps(StartGauntlet(name, CONFIG, digest_of(name), participant("first"), floor_games=2))
    row = cluster.state.config(CONFIG)
    assert row is not None
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(row, gate=replace(row.gate, floor_games=2))))
    evaluation = f"{name}-0"
    cluster.apply_steps(
        add_work(evaluation, "evaluation", gauntlet=name), claim_work(evaluation, work_types=("evaluation",))
    )
    cluster.apply_steps(
        complete_job(evaluation, match=build_pair_result(participant(name), participant("first"), losses=9))
    )
    cluster.apply_steps(ConcludeGauntlet(name, "rejected", Evidence("gauntlet", name, 18, 9, -3_000, -2_944, 2_944)))


def found(cluster: StateMachineCluster) -> dict[str, Alarm]:
    return {alarm.kind: alarm for alarm in group_into_alerts(find_learning_problems(cluster.state))}


def test_models_that_know_less_than_a_constant_guess_are_an_alert_with_their_loss() -> None:
    worse = {**LEARNT, "validation_value_loss": "0.7204"}
    cluster = learning(LEARNT, *[worse] * (WORSE_IN_A_ROW - 1))
    assert found(cluster) == {}
    train(cluster, "last", worse)
    alarm = found(cluster)["worse_than_guessing"]
    assert alarm.count == 1
    assert mentions(alarm.sentence, CONFIG, "0.7204", "0.6931")
    assert "training.window_games" in alarm.sentence
    train(cluster, "better", LEARNT)
    assert found(cluster) == {}
    assert latest_training_metrics(cluster.state, CONFIG) == LEARNT


def test_the_advice_against_overfitting_names_the_memory_if_it_limits_the_window() -> None:
    limited = {**LEARNT, "validation_value_loss": "0.7204", "omitted_positions": "2434"}
    sentence = found(learning(*[limited] * WORSE_IN_A_ROW))["worse_than_guessing"].sentence
    assert "training.stage.needs.ram_bytes" in sentence
    assert "training.window_games" not in sentence


def test_every_config_is_counted_and_those_that_are_off_are_not() -> None:
    cluster = learning(*[{**LEARNT, "validation_value_loss": "1"}] * WORSE_IN_A_ROW)
    row = cluster.state.config(CONFIG)
    assert row is not None
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(row, enabled=False)))
    assert found(cluster) == {}


def test_trainings_that_report_no_losses_raise_no_alert() -> None:
    assert found(learning(*[{}] * 6)) == {}
    assert found(learning(*[{**GUESSING, "validation_value_loss": "nan", "dead_units": "many"}] * 6)) == {}
    assert latest_training_metrics(given().state, CONFIG) == {}


def test_losses_that_stay_at_a_constant_guess_are_an_alert() -> None:
    flat = {**GUESSING, "validation_value_loss": "0.6930", "validation_policy_loss": "1.8999"}
    assert found(learning(*[flat] * (FLAT_IN_A_ROW - 1))) == {}
    alarm = found(learning(*[flat] * FLAT_IN_A_ROW))["not_learning"]
    assert [reason.code for reason in alarm.reasons] == ["flat"]
    assert mentions(alarm.sentence, CONFIG, FLAT_IN_A_ROW)
    policy_learns = {**flat, "validation_policy_loss": "1.5"}
    assert found(learning(*[policy_learns] * FLAT_IN_A_ROW)) == {}


def test_a_score_head_of_which_most_is_dead_is_an_alert() -> None:
    (reason,) = found(learning({**LEARNT, "dead_units": "30 of 32"}))["not_learning"].reasons
    assert (reason.code, reason.count) == ("dead_units", 30)
    assert mentions(reason.detail, 30, 32)


def test_candidates_that_are_all_rejected_are_an_alert_until_one_is_champion() -> None:
    cluster = learning(*[LEARNT] * REJECTED_IN_A_ROW)
    for number in range(REJECTED_IN_A_ROW):
        assert found(cluster) == {}
        reject(cluster, f"m{number}")
    (reason,) = found(cluster)["not_learning"].reasons
    assert (reason.code, reason.count) == ("rejected", REJECTED_IN_A_ROW)
    train(cluster, "good", LEARNT)
    assert "not_learning" in found(cluster), "it has no verdict yet"
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("good"), digest_of("first"), Evidence("operator", note="good")))
    assert found(cluster) == {}


def test_a_config_that_has_not_trained_for_much_longer_than_usual_is_an_alert() -> None:
    cluster = learning(LEARNT)
    cluster.advance_time(30 * MINUTE_MS)
    train(cluster, "m1", LEARNT)
    cluster.advance_time(IDLE_FACTOR * 30 * MINUTE_MS - MINUTE_MS)
    assert found(cluster) == {}
    cluster.advance_time(MINUTE_MS)
    (reason,) = found(cluster)["not_learning"].reasons
    assert reason.code == "idle"
    assert mentions(reason.detail, 150)
    cluster.apply_steps(PauseCluster(True, "a test"))
    assert found(cluster) == {}


def test_the_first_trainings_of_a_config_may_take_their_time() -> None:
    cluster = learning()
    assert found(cluster.advance_time(2 * IDLE_ALERT_DELAYS * st.Timing().alarm_after_ms)) == {}
