"""Retention keeps the games that a config with independent stages still needs."""

from __future__ import annotations

import random

import pytest

from ringrift_cluster.controllers.garbage_collection import find_expired_artifacts
from statemachine.commands.models import RefuseModel
from statemachine.schema.figures import Totals
from statemachine.settings import Retention
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.state import State
from statemachine.work.window_size import count_games_to_retain, count_window_games
from tests.support.state_machine import CONFIG, change_setting, digest_of, play_games
from tests.support.training_lines import LineCluster

STAGE = Stage("run")


@pytest.mark.parametrize("seed", range(20))
def test_the_retained_games_cover_any_automatic_window(seed: int) -> None:
    rng = random.Random(seed)
    games_between, window_games, ahead_games, games = (int(10 ** rng.uniform(1, 6)) for _ in range(4))
    training = Training(STAGE, games_between, window_games, pacing="independent")
    config = GameConfig(STAGE, Selfplay(STAGE, ahead_games=ahead_games), training, Gate(STAGE))
    totals = Totals(CONFIG, games=games)
    state = State()
    state.retention = Retention(window_multiple=1)
    assert count_games_to_retain(state, CONFIG, config, totals) >= count_window_games(state, CONFIG, config, totals)


@pytest.mark.parametrize("has_collapsed", [False, True])
def test_the_games_of_a_collapsed_model_displace_no_older_games(has_collapsed: bool) -> None:
    cluster = LineCluster(keeps_state=False, pacing="independent", window_games=1, fixed_sizes=("window_games",))
    cluster.apply_steps(change_setting("retention", Retention(window_multiple=1)))
    cluster.train("g1")
    cluster.apply_steps(*play_games("older", model="g0"), *play_games("newer", model="g1"))
    if has_collapsed:
        cluster.apply_steps(RefuseModel(CONFIG, digest_of("g1"), "the model cannot play"))
    expired_digests = {digest for digest, _ in find_expired_artifacts(cluster.state)}
    assert (digest_of("older") in expired_digests) is not has_collapsed
