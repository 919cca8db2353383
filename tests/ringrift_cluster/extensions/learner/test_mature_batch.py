"""A mature config on CPUs trains with a larger batch, unless memory or the user's own value forbids that."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from executors.game_rules.openspiel_rules import measure_game_properties
from ringrift_cluster.controllers.training.train import compute_scheduled_training_params
from ringrift_cluster.extensions.learner.openspiel_settings import MATURE_POSITIONS
from ringrift_cluster.operations.configs.config_warnings import list_config_warnings
from statemachine.schema.figures import Totals
from statemachine.settings.game_configs import GameConfig
from tests.ringrift_cluster.operations import test_learner_values
from tests.ringrift_cluster.operations.test_learner_values import HEX, Cluster

cluster = test_learner_values.cluster

MANY_GAMES = 10**7


def compute_training_params(config: GameConfig, games: int) -> dict[str, str]:
    totals = Totals("hex", games=games, games_at_training=games - 100)
    return config.training.stage.params | compute_scheduled_training_params(config, totals)


def test_only_the_batch_changes_when_a_config_matures(cluster: Cluster) -> None:
    mature_games = MATURE_POSITIONS // measure_game_properties(HEX[1]).plies
    young_params = compute_training_params(cluster.get_config(), mature_games - 1)
    assert young_params["batch_size"] == "64"
    assert compute_training_params(cluster.get_config(), mature_games) == young_params | {"batch_size": "256"}


@pytest.mark.system
@pytest.mark.parametrize(
    ("words", "batch_size"),
    [
        (("--openspiel", "hex(board_size=13)"), "128"),
        (("--openspiel", "hex(board_size=7)", "--channels", "512", "--blocks", "20"), "64"),
        ((*HEX, "--gpu"), "512"),
        ((*HEX, "batch_size=32"), "32"),
        ((*HEX, "batch_size=64"), "64"),
    ],
)
def test_memory_and_the_options_limit_the_batch(cluster: Cluster, words: tuple[str, ...], batch_size: str) -> None:
    cluster.run("configs", "create", "other", *words)
    assert compute_training_params(cluster.get_config("other"), MANY_GAMES)["batch_size"] == batch_size


@pytest.mark.parametrize(("name", "value"), [("batch_size", "64"), ("batch_size", "32"), ("learning_rate", "0.01")])
def test_a_set_value_replaces_only_its_own_schedule(cluster: Cluster, name: str, value: str) -> None:
    default_params = compute_training_params(cluster.get_config(), MANY_GAMES)
    cluster.run("configs", "set", "hex", f"{name}={value}")
    assert compute_training_params(cluster.get_config(), MANY_GAMES) == default_params | {name: value}


@pytest.mark.parametrize(("name", "count"), [("batch_size", 1), ("learning_rate", 1), ("weight_decay", 0)])
def test_a_write_of_the_setting_warns_about_a_scheduled_parameter(cluster: Cluster, name: str, count: int) -> None:
    config = cluster.get_config()
    stage = replace(config.training.stage, params=config.training.stage.params | {name: "1"})
    changed_config = replace(config, training=replace(config.training, stage=stage))
    assert len(list_config_warnings(cluster.voter.machine.state, "hex", changed_config)) == count
    assert cluster.run("configs", "set", "hex", f"{name}=1")["warnings"] == []


def test_the_advice_for_several_gpus_names_the_scheduled_batch(cluster: Cluster) -> None:
    schedule = '{"0": {"learning_rate": "0.001", "batch_size": "192"}}'
    cluster.run("settings", "change", "config/hex", f"training.params_by_games={schedule}")
    assert any("192" in warning for warning in cluster.run("configs", "set", "hex", "training.gpus=4")["warnings"])
