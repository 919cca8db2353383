"""A config that only plays tests and tournaments."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.errors import Code
from statemachine.feature_levels import EVALUATION_ONLY_CONFIGS, SUPPORTED_FEATURE_LEVEL
from tests.support.state_machine import CONFIG, change_setting, define_game_config, given


def test_a_config_with_only_an_evaluation_needs_level_4_and_cannot_train() -> None:
    cluster = given(define_game_config(), level=EVALUATION_ONLY_CONFIGS - 1)
    config = replace(cluster.state.configs()[CONFIG], enabled=False, evaluation_only=True)
    cluster.assert_refused(change_setting(f"config/{CONFIG}", config), Code.INVALID)
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL), change_setting(f"config/{CONFIG}", config))
    assert [*cluster.state.configs()[CONFIG].stages] == ["evaluation"]
    cluster.assert_refused(change_setting(f"config/{CONFIG}", replace(config, enabled=True)), Code.INVALID, "enabled")
