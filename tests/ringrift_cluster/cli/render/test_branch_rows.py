"""Branches in tables of configs."""

from __future__ import annotations

from ringrift_cluster.cli.render.branch_rows import format_config_label, group_branches_under_parents
from ringrift_cluster.protocol.status import BranchOf

BRANCHES = {name: BranchOf("hex", "x", True) for name in ("hex.x", "hex.y")}


def test_branches_stand_below_their_parent_and_all_else_stays_in_its_order() -> None:
    rows = ["square", "hex.y", "hex-big", "hex", "hex.other", "hex.x", "hex"]
    assert group_branches_under_parents(rows, str, BRANCHES) == [
        "square",
        "hex-big",
        "hex",
        "hex.other",
        "hex",
        "hex.y",
        "hex.x",
    ]
    assert group_branches_under_parents(rows, str, {}) == rows
    assert group_branches_under_parents(["b", "hex.x", "a"], str, BRANCHES) == ["b", "hex.x", "a"]


def test_branch_row_is_labelled_and_keeps_its_id() -> None:
    assert [format_config_label(name, BRANCHES) for name in ("hex", "hex.other")] == ["hex", "hex.other"]
    assert format_config_label("hex.x", BRANCHES).startswith("hex.x ")
