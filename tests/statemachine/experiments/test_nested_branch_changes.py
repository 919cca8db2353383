"""A deeply nested change of a branch is refused, however much stack the replica has left."""

from __future__ import annotations

from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.errors import Code
from tests.support.state_machine import CONFIG, game_config, given, template


def test_the_refusal_is_the_same_whether_or_not_the_decoder_runs_out_of_stack() -> None:
    cluster = given(RaiseFeatureLevel(3), template(), game_config())
    specs = [
        BranchSpec(f"{CONFIG}.deep", CONFIG, "deep", {"weight": "[" * depth + "]" * depth}, anew=True)
        for depth in (100, 2_000)
    ]
    decodable, too_deep = (cluster.refuses(StartBranches((spec,)), Code.INVALID, "nested") for spec in specs)
    assert decodable == too_deep
