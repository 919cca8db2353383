"""`make long-checks` covers every long make target and every test with the marker `long`."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path

import pytest

from tests.support.long_checks.catalog import CHECKS, MAKEFILES, OTHER_TARGETS, ROOT, require_programs, require_root

RULE = re.compile(r"^([a-z][a-z0-9_-]*):(?!=).*\n((?:\t.*\n)*)", re.MULTILINE)
RECIPES = dict(RULE.findall("".join(file.read_text() for file in MAKEFILES).replace("\\\n", " ")))
MARKER = re.compile(r"\bmark\.long\(([^)]*)\)")


def runs_marked_tests(target: str, recipe: str, file: Path) -> bool:
    """Return whether a recipe runs the tests of a file that are marked with its target."""
    selections = re.findall(rf"--long {re.escape(target)} (.*)", recipe)
    return "$(LONG_TESTS)" in recipe or any(map(file.is_relative_to, " ".join(selections).split()))


def test_every_make_target_is_classified_once() -> None:
    assert sorted([*(check.target for check in CHECKS), *OTHER_TARGETS]) == sorted(RECIPES)


def test_a_check_runs_every_marked_test() -> None:
    recipes = {check.target: RECIPES[check.target] for check in CHECKS}
    markers = {
        (argument.strip('"'), file.relative_to(ROOT))
        for file in (ROOT / "tests").rglob("*.py")
        for argument in MARKER.findall(file.read_text())
    }
    assert markers
    assert not {
        (target, file) for target, file in markers if not runs_marked_tests(target, recipes.get(target, ""), file)
    }


@pytest.mark.parametrize(
    ("recipe", "is_run"),
    [
        ("\t$(LONG_TESTS)\n", True),
        ("\tpytest --long gang tests/other.py tests/cluster\n", True),
        ("\tpytest --long gang tests/other.py\n", False),
        ("\tpytest --long voters tests/cluster\n", False),
        ("\tpytest tests/cluster\n", False),
    ],
)
def test_a_recipe_covers_only_its_own_marker_and_paths(recipe: str, is_run: bool) -> None:
    assert runs_marked_tests("gang", recipe, Path("tests/cluster/test_gangs.py")) == is_run


def test_a_requirement_names_what_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    assert not require_programs(f"no-such-program or {sys.executable}")()
    reason = require_programs(sys.executable, "no-such-program")()
    assert "no-such-program" in reason
    assert sys.executable not in reason
    for user_id in (0, 1000):
        monkeypatch.setattr(os, "geteuid", lambda user_id=user_id: user_id)
        assert bool(require_root()) == bool(user_id)
