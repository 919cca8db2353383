"""Every long make target is in the release check or is left out on purpose, and every long test has a target."""

from __future__ import annotations

import os
import re
import shutil
import sys
from itertools import chain
from pathlib import Path

import pytest

from tests.support import selection
from tests.support.release_check.catalog import (
    CHECK_VARIABLES,
    MAKEFILES,
    OTHER_TARGETS,
    RECIPES,
    ROOT,
    SEPARATE_CHECKS,
    build_release_plan,
    require_programs,
    require_root,
)

RELEASE_TARGETS = [check.name for check in build_release_plan("0" * 40).checks if check.command[0] == "make"]
MARKER = re.compile(r"\bmark\.long\(([^)]*)\)")


def runs_marked_tests(target: str, recipe: str, file: Path) -> bool:
    """Return whether a recipe runs the tests of a file that are marked with its target."""
    selections = re.findall(rf"--long {re.escape(target)} (.*)", recipe)
    return "$(LONG_TESTS)" in recipe or any(map(file.is_relative_to, " ".join(selections).split()))


def test_every_make_target_is_classified_once() -> None:
    assert sorted([*RELEASE_TARGETS, *SEPARATE_CHECKS, *OTHER_TARGETS]) == sorted(RECIPES)


def test_every_variable_that_the_release_check_sets_reaches_its_recipe() -> None:
    definitions = MAKEFILES[1].read_text()
    assert set(re.findall(r"^(\w+) \?=", definitions, re.MULTILINE)) <= set(CHECK_VARIABLES)
    for check in chain.from_iterable(build_release_plan("0" * 40).lanes):
        for assignment in check.command[2:]:
            recipe = re.sub(r"\$\((LONG_TESTS|WORKERS)\)", "$(JOBS)", RECIPES[check.name])
            assert f"$({assignment.partition('=')[0]})" in recipe, check


def test_the_product_determines_the_seeds() -> None:
    def list_commands(digest: str) -> list[tuple[str, ...]]:
        return [check.command for check in build_release_plan(digest).checks]

    assert list_commands("a" * 40) == list_commands("a" * 40) != list_commands("b" * 40)


def test_checks_that_start_nodes_without_pytest_are_isolated() -> None:
    for target in (*RELEASE_TARGETS, *SEPARATE_CHECKS):
        assert not re.findall(r"-m tests\.(?!simulation)\S+", RECIPES[target]), f"use $(ISOLATED) in {target}"


def test_a_check_runs_every_marked_test() -> None:
    recipes = {target: RECIPES[target] for target in (*RELEASE_TARGETS, *SEPARATE_CHECKS)}
    markers = {
        (argument.strip('"'), file.relative_to(ROOT))
        for file in (ROOT / "tests").rglob("*.py")
        if file != Path(selection.__file__)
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


def test_the_checks_that_start_openssh_report_a_missing_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "which", lambda name, path=None: None)
    checks = {check.name: check for check in build_release_plan("0" * 40).checks}
    for name in ("test-slow", "test-fleet-lifecycle"):
        assert "sshd" in checks[name].find_skip_reason()
