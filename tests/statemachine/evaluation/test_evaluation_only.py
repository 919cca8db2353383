"""A config that only plays tests and tournaments."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.errors import Code
from tests.support.state_machine import CONFIG, change_setting, define_game_config, given


def test_a_config_with_only_an_evaluation_needs_level_4_and_cannot_train() -> None:
    cluster = given(RaiseFeatureLevel(3), define_game_config())
    config = replace(cluster.state.configs()[CONFIG], enabled=False, evaluation_only=True)
    cluster.assert_refused(change_setting(f"config/{CONFIG}", config), Code.INVALID)
    cluster.apply_steps(RaiseFeatureLevel(4), change_setting(f"config/{CONFIG}", config))
    assert [*cluster.state.configs()[CONFIG].stages] == ["evaluation"]
    cluster.assert_refused(change_setting(f"config/{CONFIG}", replace(config, enabled=True)), Code.INVALID, "enabled")
