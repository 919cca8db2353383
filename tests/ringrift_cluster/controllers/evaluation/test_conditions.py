"""A test keeps the template, code version and parameters with which it started."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from executors.agent.interactive.stage_programs import StageProgram
from executors.agent.runner.steps.players import apply_plan_conditions
from ringrift_cluster.controllers.evaluation.audits import queue_evaluation_spot_checks
from ringrift_cluster.controllers.evaluation.match_plans import advance_match_plans
from ringrift_cluster.controllers.training.promotion import run_gauntlets
from ringrift_cluster.operations.evaluation.conditions import build_condition_overrides, build_conditions_view
from ringrift_cluster.operations.permissions.code_selection import explain_why_command_needs_admin
from ringrift_cluster.protocol.match_plans import NewPlan
from ringrift_cluster.protocol.problems import Problem
from statemachine import queries
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.models import PromoteModel
from statemachine.commands.plans import ConditionOverrides, StartPlan3
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL, TEST_CONDITIONS
from statemachine.settings.game_configs import Stage
from statemachine.types import Evidence, Format, Needs
from tests.support.messages import mentions
from tests.support.pinned_tests import (
    NEW,
    OLD,
    PLAYERS,
    build_plan_command,
    change_evaluation,
    define_referee,
    given_project,
)
from tests.support.state_machine import (
    CONFIG,
    add_work,
    assign_work,
    build_pair_result,
    change_setting,
    complete_job,
    define_project,
    digest_of,
    join_node,
    participant,
    train_candidate,
)

CHANGES = {
    "version": lambda cluster: define_project(NEW, OLD),
    "template": lambda cluster: define_referee("--strict"),
    "parameter": change_evaluation(tc="60"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_later_jobs_of_a_plan_have_its_original_conditions(change):
    cluster = given_project().when(build_plan_command())
    template = cluster.state.template("run")
    cluster.apply_steps(CHANGES[change])
    cluster = cluster.copy_via_snapshot()
    item, *_ = advance_match_plans(cluster.state)
    cluster.apply_steps(item, assign_work(item.work, "a"))
    (assignment,) = queries.node_job_assignments(cluster.state, "a")
    assert (assignment.template, assignment.version, assignment.work.spec.params["tc"]) == (template, OLD, "10")


def test_a_plan_from_before_an_upgrade_follows_the_settings():
    cluster = given_project(level=TEST_CONDITIONS - 1).when(build_plan_command())
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL), change_evaluation(tc="60"))
    item, *_ = advance_match_plans(cluster.state)
    assert (item.template, item.params["tc"]) == ("run", "60")
    assert build_conditions_view(cluster.state, cluster.state.plans["t"]) is None


@pytest.mark.parametrize("change", CHANGES)
def test_a_gating_match_restarts_after_a_change(change):
    cluster = given_project()
    cluster.apply_steps(
        *train_candidate("old"),
        PromoteModel(CONFIG, digest_of("old"), "", Evidence(kind="initial")),
        *train_candidate("new"),
        StartGauntlet("g", CONFIG, digest_of("new"), participant("old")),
    )
    assert not any(isinstance(command, ConcludeGauntlet) for command in run_gauntlets(cluster.state))
    cluster.apply_steps(CHANGES[change])
    (conclusion,) = run_gauntlets(cluster.state)
    assert conclusion.verdict == "superseded"


@pytest.mark.parametrize("is_part_of_test", [True, False])
def test_an_audit_runs_the_code_version_of_the_original(is_part_of_test):
    cluster = given_project().when(join_node("b"), build_plan_command())
    item = advance_match_plans(cluster.state)[0] if is_part_of_test else add_work("e", "evaluation")
    result = build_pair_result(*PLAYERS, 1)
    cluster.apply_steps(item, assign_work(item.work, "a"), complete_job(item.work, match=result))
    cluster.apply_steps(define_project(NEW, OLD))
    commands = queue_evaluation_spot_checks(cluster.state)
    cluster.apply_steps(*commands, assign_work(commands[-1].work, "b"))
    assert cluster.job(commands[-1].work).version == OLD.digest


def test_a_job_outside_a_test_is_not_audited_with_a_changed_template():
    cluster = given_project().when(join_node("b"))
    result = build_pair_result(*PLAYERS, 1)
    cluster.apply_steps(add_work("e", "evaluation"), assign_work("e", "a"), complete_job("e", match=result))
    cluster.advance_time(1_000).apply_steps(define_referee("--strict"))
    assert queue_evaluation_spot_checks(cluster.state) == []


def test_models_with_a_version_keep_the_parameters_of_the_play_stage():
    def set_depth(depth):
        play = Stage("run", {"depth": depth})
        return change_setting(f"config/{CONFIG}", replace(cluster.state.config(CONFIG), play=play))

    cluster = given_project().when(*train_candidate("m"))
    players = tuple(f"{digest_of('m')}@version:{version.digest[:12]}" for version in (OLD, NEW))
    cluster.apply_steps(set_depth("1"), StartPlan3("t", CONFIG, Format.FIXED, players, 10), set_depth("2"))
    current_program = StageProgram("play", queries.resolve_input(cluster.state, "model", ""), CONFIG, None)
    assert apply_plan_conditions(cluster.state, current_program, "t").params == {"depth": "1"}


def test_models_with_a_version_get_the_resources_of_two_play_programs():
    cluster = given_project().when(*train_candidate("m"))
    play = Stage("run", needs=Needs(gpus=1, vram_bytes=4, ram_bytes=8, labels=("big",)))
    players = tuple(f"{digest_of('m')}@version:{version.digest[:12]}" for version in (OLD, NEW))
    cluster.apply_steps(
        change_setting(f"config/{CONFIG}", replace(cluster.state.config(CONFIG), play=play)),
        StartPlan3("t", CONFIG, Format.FIXED, players, 10),
    )
    assert advance_match_plans(cluster.state)[-1].needs == Needs(gpus=1, ram_bytes=16, labels=("big",))


@pytest.mark.parametrize(("name", "suggestion"), [("tcc", "tc"), ("games", "--games"), ("seed", "seed")])
def test_a_parameter_without_effect_is_refused(name, suggestion):
    state = given_project().state
    with pytest.raises(Problem) as refusal:
        build_condition_overrides(state, state.config(CONFIG), PLAYERS, NewPlan(config=CONFIG, params={name: 1}))
    assert mentions(str(refusal.value), name, suggestion)


@pytest.mark.parametrize(
    ("overrides", "needs_admin"),
    [
        (ConditionOverrides({"tc": "60+0.6"}), False),
        (ConditionOverrides(version=OLD.digest), False),
        (ConditionOverrides(version=NEW.digest), True),
        (ConditionOverrides({"program": "other"}), True),
        (ConditionOverrides({"tc": "--plugin=other"}), True),
    ],
)
def test_only_an_administrator_chooses_the_code_of_a_test(overrides, needs_admin):
    reason = explain_why_command_needs_admin(given_project().state, build_plan_command(overrides))
    assert bool(reason) is needs_admin


@pytest.mark.parametrize("change", ["version", "template"])
def test_only_an_administrator_runs_an_outdated_pinned_template(change):
    cluster = given_project().when(build_plan_command())
    item = add_work("w", template=cluster.state.plans["t"].conditions.template)
    assert not explain_why_command_needs_admin(cluster.state, item)
    cluster.apply_steps(CHANGES[change])
    assert explain_why_command_needs_admin(cluster.state, item)
