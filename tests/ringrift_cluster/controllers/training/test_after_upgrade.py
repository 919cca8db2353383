"""The upgrade of an old cluster neither replaces a champion nor resumes the gating tests that an operator stopped."""

from __future__ import annotations

import pytest

from ringrift_cluster.diagnostics.pipeline import PipelineInspector
from statemachine import queries
from statemachine.commands.cluster import UpgradeOldCluster
from statemachine.conditions import Wait
from statemachine.feature_levels import (
    MANUAL_PROMOTIONS,
    MINIMUM_FEATURE_LEVEL,
    REGRESSION_CHECKS,
    SUPPORTED_FEATURE_LEVEL,
)
from statemachine.settings import Controller
from tests.support.fleet import Fleet
from tests.support.staged_pipelines import Pipeline
from tests.support.state_machine import change_setting

CONFIG = "connect4_2p"
UPGRADE = UpgradeOldCluster(SUPPORTED_FEATURE_LEVEL)
DISABLE_PROMOTIONS = change_setting("controller/promotion", Controller(enabled=False))


def run_rounds(fleet: Fleet, count: int) -> None:
    for _ in range(count):
        fleet.run_round()


@pytest.mark.parametrize(("level", "stays_off"), [(MANUAL_PROMOTIONS - 1, True), (MINIMUM_FEATURE_LEVEL - 1, False)])
def test_a_disabled_promotion_controller_keeps_its_meaning_until_it_changes(level: int, stays_off: bool) -> None:
    fleet = Pipeline(score=1, level=level)
    fleet.run_until(lambda: queries.champion_digest(fleet.state, fleet.key))
    run_gauntlets = fleet.policies.pop("promotion")
    fleet.apply(DISABLE_PROMOTIONS)
    fleet.run_until(lambda: len(fleet.trained()) == 4)
    states = {model.state for model in fleet.trained()}

    fleet.apply(UPGRADE)
    fleet.policies["promotion"] = run_gauntlets
    run_rounds(fleet, 20)
    assert (states <= fleet.stored_states(), not fleet.state.gauntlets) == (stays_off, stays_off)
    assert (PipelineInspector(fleet.state).examine_stage(fleet.key, "evaluation").code is Wait.PERSON) == stays_off

    fleet.apply(change_setting("controller/promotion", Controller()), DISABLE_PROMOTIONS)
    fleet.run_until(lambda: fleet.state.gauntlets)


@pytest.mark.parametrize(("level", "is_kept"), [(REGRESSION_CHECKS - 1, True), (MINIMUM_FEATURE_LEVEL - 1, False)])
def test_only_a_champion_from_before_regression_checks_is_exempt_from_them(level: int, is_kept: bool) -> None:
    fleet = Fleet(level=level, score=lambda work: 0 if work.startswith("watch") else 4)
    check_champions = fleet.policies.pop("watch")
    while len(queries.champion_history(fleet.state, CONFIG)) < 2:
        fleet.run_round()
    champion = queries.champion_digest(fleet.state, CONFIG)

    fleet.apply(UPGRADE)
    policies = fleet.policies = fleet.policies | {"watch": check_champions}
    fleet.keep_policies("watch", "placement")
    run_rounds(fleet, 20)
    assert (queries.champion_digest(fleet.state, CONFIG) == champion) == is_kept

    fleet.policies = policies
    run_rounds(fleet, 40)
    assert any(name.startswith(f"watch-{CONFIG}") for name in fleet.state.gauntlets), "later champions are checked"
