"""The conditions that a test records, and the retention of its code version."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.plans import ConditionOverrides, EndPlan, PinTemplate, StartPlan3
from statemachine.commands.work import CancelWork
from statemachine.errors import Code
from statemachine.evaluation.conditions import apply_conditions_of_test
from statemachine.feature_levels import TEST_CONDITIONS
from statemachine.settings.game_configs import Stage
from statemachine.types import Evidence, Format
from statemachine.work.pinned_templates import find_unlisted_pinned_version, get_source_template_name
from statemachine.work.project_versions import versions_in_use
from tests.support.pinned_tests import NEW, OLD, build_plan_command, change_evaluation, given_project
from tests.support.state_machine import (
    CONFIG,
    add_work,
    assign_work,
    change_setting,
    define_project,
    digest_of,
    train_candidate,
)


def test_a_plan_has_its_own_parameters_and_version():
    command = build_plan_command(ConditionOverrides({"tc": "60"}, NEW.digest))
    cluster = given_project().when(command, change_evaluation(tc="1", book="other"))
    config = cluster.state.config(CONFIG)
    stage = apply_conditions_of_test(cluster.state, config, "t").gate.stage
    cluster.apply_steps(add_work("w", template=stage.template), assign_work("w", "a"))
    assert (stage.params, cluster.job("w").version) == ({"tc": "60"}, NEW.digest)
    assert get_source_template_name(cluster.state, stage.template) == "run"
    assert apply_conditions_of_test(cluster.state, config, "unknown") == config
    assert cluster.apply_steps(command)["repeat"]
    cluster.assert_refused(build_plan_command(ConditionOverrides({"tc": "30"}, NEW.digest)), Code.CONFLICT)
    cluster.assert_refused(build_plan_command(ConditionOverrides({"tc": "60"}, OLD.digest)), Code.CONFLICT)


def test_conditions_require_a_config_and_a_listed_version():
    cluster = given_project()
    command = build_plan_command(ConditionOverrides(version=digest_of("unknown")))
    cluster.assert_refused(command, Code.INVALID)
    cluster.assert_refused(replace(command, config="other"), Code.NOT_FOUND)


def test_tests_share_a_pinned_template_and_a_missing_template_is_not_pinned():
    cluster = given_project().when(build_plan_command(), build_plan_command(name="u"))
    assert cluster.apply_steps(PinTemplate("missing", CONFIG)) == "missing"
    assert len(cluster.state.pinned_templates) == 1


def test_models_with_a_version_record_the_play_stage():
    cluster = given_project().when(*train_candidate("m"))
    config = replace(cluster.state.config(CONFIG), play=Stage("run", {"depth": "3"}))
    players = tuple(f"{digest_of('m')}@version:{version.digest[:12]}" for version in (OLD, NEW))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", config), StartPlan3("t", CONFIG, Format.FIXED, players, 2))
    assert cluster.state.plans["t"].conditions.params == {"depth": "3"}


@pytest.mark.parametrize("user", ["plan", "gauntlet", "item"])
def test_a_version_stays_listed_while_it_is_needed(user):
    cluster = given_project().when(*train_candidate("m"))
    name = cluster.apply_steps(PinTemplate("run", CONFIG))
    start, end = {
        "plan": (build_plan_command(), EndPlan("t", "cancelled")),
        "gauntlet": (
            StartGauntlet("g", CONFIG, digest_of("m"), "random"),
            ConcludeGauntlet("g", "superseded", Evidence(kind="gauntlet")),
        ),
        "item": (add_work("w", template=name), CancelWork("w")),
    }[user]
    cluster.apply_steps(start, define_project(NEW, OLD))
    assert OLD.digest in versions_in_use(cluster.state)
    assert not find_unlisted_pinned_version(cluster.state, name)
    cluster.assert_refused(define_project(NEW), Code.CONFLICT)
    cluster.apply_steps(end, define_project(NEW))
    assert find_unlisted_pinned_version(cluster.state, name) == OLD.digest


def test_a_gauntlet_from_before_an_upgrade_has_no_conditions():
    cluster = given_project(level=TEST_CONDITIONS - 1).when(
        *train_candidate("m"), StartGauntlet("g", CONFIG, digest_of("m"), "random")
    )
    cluster.apply_steps(define_project(NEW))
    assert not cluster.state.gauntlets["g"].conditions
