"""A pipeline item whose input has been deleted gives up its slot, even if it was retried before an upgrade."""

from __future__ import annotations

from ringrift_cluster.controllers.training.train import find_unfinished_training_item, queue_training
from statemachine.commands.artifacts import ForgetArtifact
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.feature_levels import OBSOLETE_ITEM_CHECKS, SUPPORTED_FEATURE_LEVEL
from statemachine.types import ReasonCode
from tests.support.state_machine import (
    CONFIG,
    add_work,
    build_game_inputs,
    define_game_config,
    define_template,
    digest_of,
    given,
    join_node,
    play_games,
)


def test_a_retried_training_item_with_a_deleted_input_is_cancelled() -> None:
    name = f"training-{CONFIG}-g1-0"
    cluster = given(
        define_template(),
        define_game_config(),
        join_node("a"),
        *play_games("old"),
        *play_games("new"),
        level=OBSOLETE_ITEM_CHECKS - 1,
    )
    cluster.apply_steps(add_work(name, "training", inputs=build_game_inputs("old", "new"), unique=f"training/{CONFIG}"))
    cluster.apply_steps(CancelWork(name), ForgetArtifact(digest_of("old"), "expired"), RetryWork(name))
    # Later levels refuse the retry, but an upgraded cluster may still have such an item.
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    cluster.apply_steps(*queue_training(cluster.state))
    assert cluster.state.work[name].reason_code is ReasonCode.LOST_INPUT
    assert find_unfinished_training_item(cluster.state, CONFIG) is None
