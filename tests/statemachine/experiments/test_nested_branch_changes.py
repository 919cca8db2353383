"""A deeply nested change of a branch is refused in the same way by every replica."""

from __future__ import annotations

import pytest

from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.errors import Code
from statemachine.feature_levels import BRANCH_NESTING_CHECK, SUPPORTED_FEATURE_LEVEL
from statemachine.settings.codec import MAX_DEPTH
from tests.support.state_machine import CONFIG, define_game_config, define_template, given


def nested(depth: int) -> StartBranches:
    changes = {"weight": "[" * depth + "]" * depth}
    return StartBranches((BranchSpec(f"{CONFIG}.deep", CONFIG, "deep", changes, anew=True),))


def test_the_refusal_is_the_same_whether_or_not_the_decoder_runs_out_of_stack() -> None:
    cluster = given(define_template(), define_game_config())
    decodable, too_deep = (cluster.assert_refused(nested(depth), Code.INVALID, MAX_DEPTH) for depth in (100, 2_000))
    assert decodable == too_deep


@pytest.mark.parametrize(
    ("level", "code"), [(BRANCH_NESTING_CHECK - 1, Code.INTERNAL), (SUPPORTED_FEATURE_LEVEL, Code.INVALID)]
)
def test_an_undecodable_change_keeps_the_code_of_release_0_3_0_at_its_level(level: int, code: Code) -> None:
    cluster = given(define_template(), define_game_config(), level=level)
    cluster.assert_refused(nested(100), Code.INVALID)
    cluster.assert_refused(nested(1_000), code)


@pytest.mark.parametrize("prefix", ["", '"' + "]" * 1_000 + '\\"",'], ids=["plain", "after brackets in a string"])
def test_a_change_that_another_one_overwrites_is_refused_where_python_3_11_cannot_decode_it(prefix: str) -> None:
    def start_branch(depth: int) -> StartBranches:
        changes = {"training.stage.params.a": f"[{prefix}{'[' * depth}{']' * depth}]", "training.stage.params": "{}"}
        return StartBranches((BranchSpec(f"{CONFIG}.deep", CONFIG, "deep", changes, anew=True),))

    cluster = given(define_template(), define_game_config())
    cluster.assert_refused(start_branch(1_000), Code.INVALID)
    cluster.apply_steps(start_branch(900))
    assert f"{CONFIG}.deep" in cluster.state.branches
