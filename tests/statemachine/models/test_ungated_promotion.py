"""Promotion without a gating match."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.models import PromoteModel
from statemachine.errors import Code
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL, UNGATED_PROMOTION
from statemachine.types import Evidence
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    change_setting,
    define_game_config,
    define_template,
    digest_of,
    given,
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


def ungated() -> StateMachineCluster:
    cluster = with_candidates()
    config = cluster.state.configs()[CONFIG]
    cluster.apply_steps(
        change_setting(f"config/{CONFIG}", replace(config, gate=replace(config.gate, promote="always")))
    )
    cluster.apply_steps(promotion("b", "a"))
    return cluster


def test_only_a_config_without_a_gate_may_promote_without_a_match() -> None:
    with_candidates(level=UNGATED_PROMOTION - 1).assert_refused(promotion("b", "a"), Code.INVALID, "ungated")
    with_candidates().assert_refused(promotion("b", "a"), Code.EVIDENCE, "gate.promote")
    assert ungated().state.index.champions[CONFIG] == digest_of("b")
