"""A change of a stage's requirements reaches the stage's items."""

from __future__ import annotations

import pytest

from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.feature_levels import ITEMS_FOLLOW_STAGE_NEEDS, SUPPORTED_FEATURE_LEVEL
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.types import Needs
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    add_work,
    assign_work,
    change_setting,
    define_game_config,
    define_template,
    given,
    join_node,
)

LARGE = Needs(cpu_slots=2)
SMALL = Needs(cpu_slots=1)
OWN = Needs(cpu_slots=3)


def define_config(needs: Needs | None, template: str = TEMPLATE) -> ChangeSetting:
    """Return a config whose self-play and training have these requirements."""
    stage, fixed_stage = Stage(template, needs=needs), Stage(TEMPLATE, needs=LARGE)
    return change_setting(
        f"config/{CONFIG}", GameConfig(fixed_stage, Selfplay(stage), Training(stage), Gate(fixed_stage))
    )


@pytest.mark.parametrize(
    ("level", "expected"), [(ITEMS_FOLLOW_STAGE_NEEDS - 1, LARGE), (SUPPORTED_FEATURE_LEVEL, SMALL)]
)
def test_only_the_items_that_copied_the_stage_get_its_new_needs(level: int, expected: Needs) -> None:
    cluster = given(define_template(), define_template("other"), join_node("a"), level=level)
    cluster.when(
        define_config(LARGE),
        define_game_config("other_2p"),
        add_work("pending", needs=LARGE),
        add_work("running", needs=LARGE),
        add_work("own-needs", needs=OWN),
        add_work("other-template", needs=LARGE, template="other"),
        add_work("other-stage", "evaluation", needs=LARGE),
        add_work("other-config", config="other_2p", needs=LARGE),
        assign_work("running", "a"),
        define_config(SMALL),
    )
    needs_by_item = {name: item.spec.needs for name, item in cluster.state.work.items()}
    assert needs_by_item == dict.fromkeys(needs_by_item, LARGE) | {
        "pending": expected,
        "running": expected,
        "own-needs": OWN,
    }
    assert cluster.job("running").needs == LARGE
    groups = [copy.state.index.group("selfplay", CONFIG) for copy in (cluster, cluster.copy_via_snapshot())]
    assert groups[0].pending_by_requirements == groups[1].pending_by_requirements


def test_an_item_keeps_its_needs_if_the_stage_gets_another_template() -> None:
    cluster = given(define_template(), define_template("other"), define_config(LARGE))
    cluster.when(add_work("w", needs=LARGE), define_config(SMALL, "other"))
    assert cluster.state.work["w"].spec.needs == LARGE


@pytest.mark.parametrize(
    ("level", "name", "template", "expected"),
    [
        (SUPPORTED_FEATURE_LEVEL, f"training-{CONFIG}-g1-0", TEMPLATE, SMALL),
        (ITEMS_FOLLOW_STAGE_NEEDS - 1, f"training-{CONFIG}-g1-0", TEMPLATE, LARGE),
        (SUPPORTED_FEATURE_LEVEL, f"training-{CONFIG}-g1-0", "other", LARGE),
        (SUPPORTED_FEATURE_LEVEL, "my-training", TEMPLATE, LARGE),
    ],
)
def test_a_retried_pipeline_item_gets_the_current_needs(level: int, name: str, template: str, expected: Needs) -> None:
    cluster = given(define_template(), define_template("other"), define_config(LARGE), level=level)
    cluster.when(add_work(name, "training", needs=LARGE, template=template), CancelWork(name))
    cluster.when(define_config(SMALL), RetryWork(name))
    assert cluster.state.work[name].spec.needs == expected


@pytest.mark.parametrize(
    ("changes", "needs", "expected"), [({}, LARGE, SMALL), ({"selfplay.stage.needs.cpu_slots": "3"}, OWN, OWN)]
)
def test_the_items_of_a_branch_follow_the_needs_that_it_inherits(
    changes: dict[str, str], needs: Needs, expected: Needs
) -> None:
    branch = BranchSpec(f"{CONFIG}.b", CONFIG, "b", changes, anew=True)
    cluster = given(define_template(), define_config(LARGE))
    ended_branch = BranchSpec(f"{CONFIG}.c", CONFIG, "c", anew=True)
    cluster.apply_steps(StartBranches((branch,)), StartBranches((ended_branch,)))
    cluster.apply_steps(EndBranch(ended_branch.branch, "cancelled", "done"))
    cluster.when(add_work("w", config=branch.branch, needs=needs), define_config(SMALL))
    assert cluster.state.work["w"].spec.needs == expected
