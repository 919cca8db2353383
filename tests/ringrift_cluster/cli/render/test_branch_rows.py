"""Branches in tables of configs."""

from __future__ import annotations

from ringrift_cluster.cli.render.branch_rows import beside_parents, called
from ringrift_cluster.protocol.status import BranchOf

BRANCHES = {name: BranchOf("hex", "x", True) for name in ("hex.x", "hex.y")}


def test_branches_stand_below_their_parent_and_all_else_stays_in_its_order() -> None:
    rows = ["square", "hex.y", "hex-big", "hex", "hex.other", "hex.x", "hex"]
    assert beside_parents(rows, str, BRANCHES) == ["square", "hex-big", "hex", "hex.other", "hex", "hex.y", "hex.x"]
    assert beside_parents(rows, str, {}) == rows
    assert beside_parents(["b", "hex.x", "a"], str, BRANCHES) == ["b", "hex.x", "a"]


def test_a_branch_is_called_one_and_keeps_its_id() -> None:
    assert [called(name, BRANCHES) for name in ("hex", "hex.other")] == ["hex", "hex.other"]
    assert called("hex.x", BRANCHES).startswith("hex.x ")
