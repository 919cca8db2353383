"""Promotion without a gating match, and the alert that replaces the rollback."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import PromoteModel, RollbackModel
from statemachine.earlier_levels.regressions import check_ungated_champions_for_regression
from statemachine.errors import Code
from statemachine.feature_levels import CHAMPION_PERIODS, STRENGTH_TRENDS, SUPPORTED_FEATURE_LEVEL, UNGATED_PROMOTION
from statemachine.types import Evidence
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    build_pair_result,
    change_setting,
    define_game_config,
    define_template,
    digest_of,
    given,
    participant,
    train_candidate,
)


def promotion(name: str, previous: str) -> PromoteModel:
    return PromoteModel(CONFIG, digest_of(name), digest_of(previous), Evidence("ungated"))


def with_candidates(level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    cluster = given(define_template(), define_game_config(), *train_candidate("a"), level=level)
    cluster.apply_steps(
        PromoteModel(CONFIG, digest_of("a"), "", Evidence("initial")), *train_candidate("b"), *train_candidate("c")
    )
    return cluster


def ungated(level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    cluster = with_candidates(level)
    config = cluster.state.configs()[CONFIG]
    cluster.apply_steps(
        change_setting(f"config/{CONFIG}", replace(config, gate=replace(config.gate, promote="always")))
    )
    cluster.apply_steps(promotion("b", "a"))
    return cluster


def record(cluster: StateMachineCluster, model: str, opponent: str, wins: int, losses: int) -> None:
    result = build_pair_result(participant(model), participant(opponent), wins, losses)
    cluster.apply_steps(RecordMatch(f"match-{cluster.index}", CONFIG, result))


def has_alert(cluster: StateMachineCluster) -> bool:
    return any(alarm.kind == "regression" for alarm in find_state_alerts(cluster.state))


def test_only_a_config_without_a_gate_may_promote_without_a_match() -> None:
    with_candidates(level=UNGATED_PROMOTION - 1).assert_refused(promotion("b", "a"), Code.INVALID, "ungated")
    with_candidates().assert_refused(promotion("b", "a"), Code.EVIDENCE, "gate.promote")
    assert ungated().state.index.champions[CONFIG] == digest_of("b")


@pytest.mark.parametrize("level", [CHAMPION_PERIODS - 1, STRENGTH_TRENDS - 1])
def test_a_clear_regression_alerts_until_a_champion_catches_up(level: int) -> None:
    cluster = ungated(level)
    record(cluster, "b", "a", wins=20, losses=30)
    assert not has_alert(cluster)
    record(cluster, "b", "a", wins=20, losses=30)
    record(cluster, "b", "a", wins=0, losses=5)
    assert has_alert(cluster)

    cluster.apply_steps(promotion("c", "b"))
    comparison, _ = check_ungated_champions_for_regression(cluster.state, CONFIG, cluster.state.configs()[CONFIG])
    assert comparison is not None
    assert (comparison.model.digest, comparison.reference.digest) == (digest_of("c"), digest_of("a"))
    record(cluster, "c", "a", wins=4, losses=5)
    assert has_alert(cluster)
    record(cluster, "c", "a", wins=1, losses=0)
    assert not has_alert(cluster)


@pytest.mark.parametrize("level", [CHAMPION_PERIODS - 1, STRENGTH_TRENDS - 1])
def test_a_rollback_clears_the_alert(level: int) -> None:
    cluster = ungated(level)
    cluster.apply_steps(promotion("c", "b"))
    record(cluster, "b", "c", wins=10, losses=0)
    assert has_alert(cluster)
    cluster.advance_time(1).apply_steps(RollbackModel(CONFIG, digest_of("b"), digest_of("c"), "regression"))
    assert not has_alert(cluster)
