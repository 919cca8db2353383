from __future__ import annotations

import msgspec
import pytest

from executors.game_rules.openspiel_rules import OpenSpielGameProperties
from ringrift_cluster.extensions.learner import openspiel_settings
from statemachine.settings.game_configs import GameConfig


def build_config(players: int = 2, plies: int = 200, choices: int = 20, *, gpu: bool = False) -> GameConfig:
    facts = OpenSpielGameProperties("game", "Game", players, 100, 500, plies, has_luck=True, choices=choices)
    sizes = openspiel_settings.choose_default_hyperparameters(facts, gpu=gpu)
    return openspiel_settings.build_openspiel_game_config(facts, sizes, gpu=gpu)


@pytest.mark.parametrize("players", [2, 3, 8])
@pytest.mark.parametrize(("plies", "choices"), [(2, 2), (200, 20), (3_000, 100)])
def test_a_config_on_cpus_compares_its_moves_and_accepts_an_equal_model(players: int, plies: int, choices: int) -> None:
    config = build_config(players, plies, choices)
    assert msgspec.json.decode(msgspec.json.encode(config), type=GameConfig) == config
    params = config.selfplay.stage.params
    assert int(params["considered"]) >= int(params["simulations"]) >= min(choices, 20)
    assert (config.gate.promote, config.gate.elo1) == ("test", 0)
    assert config.gate.floor_games <= config.gate.cap_games
    assert config.gate.stage.params["simulations"] == params["simulations"]


def test_a_config_on_gpus_promotes_only_a_gain() -> None:
    gate = build_config(gpu=True).gate
    assert gate.elo0 == 0 < gate.elo1
    assert gate.stage.params["opening_plies"] == "0"
