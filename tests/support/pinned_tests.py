"""A project with two code versions and a referee, for the tests of a test's conditions."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from statemachine.commands import Command
from statemachine.commands.plans import ConditionOverrides, StartPlan3
from statemachine.evaluation.conditions import NO_OVERRIDES
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.settings.game_configs import Stage
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template
from statemachine.types import Format
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    change_setting,
    define_game_config,
    define_project,
    digest_of,
    given,
    join_node,
)

OLD, NEW = ProjectVersion(digest_of("old code")), ProjectVersion(digest_of("new code"))
PLAYERS = ("heuristic", "random")


def define_referee(*options: str) -> Command:
    argv = ("{program}", "{tc}", *options)
    return change_setting("template/run", Template(argv, defaults={"program": "referee"}, project="othello"))


def change_evaluation(**params: str) -> Callable[[StateMachineCluster], Command]:
    """Build a step that sets the parameters of the evaluation stage, and audits every job."""

    def build_change(cluster: StateMachineCluster) -> Command:
        config = cluster.state.configs()[CONFIG]
        gate = replace(config.gate, stage=Stage("run", params), audit_permille=1_000)
        return change_setting(f"config/{CONFIG}", replace(config, gate=gate))

    return build_change


def given_project(level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    """Build a cluster with the node `a`, whose evaluations run version `OLD` with the parameter tc=10."""
    cluster = given(define_game_config(), level=level)
    cluster.apply_steps(join_node("a"), define_project(OLD, NEW), define_referee(), change_evaluation(tc="10"))
    return cluster


def build_plan_command(overrides: ConditionOverrides = NO_OVERRIDES, name: str = "t") -> StartPlan3:
    return StartPlan3(name, CONFIG, Format.FIXED, PLAYERS, 100, overrides=overrides)
