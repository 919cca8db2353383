"""The GPU test runs the network that users train."""

from __future__ import annotations

import sys

import pytest

from executors.game_rules.openspiel_rules import measure_game_properties
from executors.gpu_test.networks import BUILT_IN_NETWORK, OPENSPIEL_NETWORK, choose_network
from ringrift_cluster.extensions.learner import openspiel_settings


@pytest.mark.system
def test_the_network_is_that_of_a_default_openspiel_config_on_gpus() -> None:
    game = measure_game_properties(OPENSPIEL_NETWORK.openspiel)
    sizes = openspiel_settings.choose_default_hyperparameters(game, gpu=True)
    stage = openspiel_settings.build_openspiel_game_config(game, sizes, gpu=True).initial
    template = openspiel_settings.build_openspiel_job_templates()[stage.template]
    parameters = {**template.defaults, **stage.params}
    del parameters["openspiel"]
    assert set(choose_network().init_arguments) == {f"--{name}={value}" for name, value in parameters.items()}


@pytest.mark.parametrize("module", ["pyspiel", "onnx"])
def test_a_built_in_game_is_used_without_the_extra(monkeypatch: pytest.MonkeyPatch, module: str) -> None:
    monkeypatch.setitem(sys.modules, module, None)
    assert choose_network() == BUILT_IN_NETWORK
