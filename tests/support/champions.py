"""Clusters without controllers, whose config has a champion and self-play games."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.models import PromoteModel
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.settings import Retention
from statemachine.types import Evidence
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    change_setting,
    define_game_config,
    define_template,
    digest_of,
    given,
    join_node,
    play_games,
    train_candidate,
)


def league(*names: str, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    """Build a cluster in which the models were promoted in order, so the last model is the champion."""
    cluster = given(
        define_template(),
        define_game_config(),
        *(step for name in names for step in train_candidate(name)),
        level=level,
    )
    for number, name in enumerate(names):
        previous = digest_of(names[number - 1]) if number else ""
        cluster.apply_steps(PromoteModel(CONFIG, digest_of(name), previous, Evidence("operator", note="by hand")))
        cluster.advance_time(1_000)
    return cluster


def playing(level: int = SUPPORTED_FEATURE_LEVEL, **training: int) -> StateMachineCluster:
    """Build a config with a champion that retains one window of 20 games, and finished work items for 1 minute."""
    cluster = league("m0", level=level)
    config = cluster.state.configs()[CONFIG]
    config = replace(config, training=replace(config.training, window_games=20, **training))
    cluster.apply_steps(join_node("a"), change_setting(f"config/{CONFIG}", config))
    cluster.apply_steps(change_setting("retention", Retention(window_multiple=1, work_ms=60_000, rejected_models=0)))
    return cluster


def play(cluster: StateMachineCluster, *names: str, config: str = CONFIG) -> None:
    cluster.apply_steps(*(step for name in names for step in play_games(name, config=config)))


def digests(*names: str) -> list[str]:
    return [digest_of(name) for name in names]
