from __future__ import annotations

import msgspec
import pytest
from msgspec.structs import replace

from executors.game_rules.openspiel_rules import OpenSpielGameProperties
from ringrift_cluster.controllers.training.validation import BASELINE_CHECK_GAMES
from ringrift_cluster.extensions.learner import openspiel_settings
from ringrift_cluster.extensions.learner.luck_gate import adapt_gate_to_luck
from statemachine.settings.game_configs import GameConfig, count_games_per_group


def build_config(players: int = 2, games_between: int = 500, *, gpu: bool = False) -> GameConfig:
    facts = OpenSpielGameProperties("game", "Game", players, actions=2, position_bytes=500, plies=50)
    sizes = openspiel_settings.choose_default_hyperparameters(facts, gpu=gpu)
    sizes = replace(sizes, games_between=games_between, simulations=48)
    return openspiel_settings.build_openspiel_game_config(facts, sizes, gpu=gpu)


@pytest.mark.parametrize("players", [2, 3, 8])
@pytest.mark.parametrize(("games_between", "job_games"), [(16, 100), (5_000, 500)])
def test_matches_on_cpus_follow_the_generations_and_the_search(
    players: int, games_between: int, job_games: int
) -> None:
    config = adapt_gate_to_luck(build_config(players, games_between))
    assert msgspec.json.decode(msgspec.json.encode(config), type=GameConfig) == config
    group_games = count_games_per_group(players)
    assert job_games - group_games < config.gate.groups_per_job * group_games <= job_games
    assert config.gate.promote == "always"
    assert config.gate.baseline_games <= BASELINE_CHECK_GAMES
    assert (config.gate.stage.params["simulations"], config.gate.stage.params["opening_plies"]) == ("48", "0")


def test_a_config_on_gpus_keeps_its_gating_tests() -> None:
    config = build_config(gpu=True)
    gate = adapt_gate_to_luck(config).gate
    assert gate.stage.params == config.gate.stage.params | {"opening_plies": "0"}
    assert replace(gate, stage=config.gate.stage) == config.gate
