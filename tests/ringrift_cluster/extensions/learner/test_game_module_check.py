"""The advice that follows an error of a user's game module."""

from __future__ import annotations

from pathlib import Path

import pytest

from ringrift_cluster.extensions.learner.game_module_check import check_game
from ringrift_cluster.projects.manifest import BadProject
from tests.support.python_games import write_files


def test_the_error_of_a_lone_init_file_names_the_package_directory(tmp_path: Path) -> None:
    pytest.importorskip("pyspiel")
    init_file = {"__init__.py": "from .first.rules import register\n"}
    package = write_files(tmp_path / "games", {**init_file, "first/rules.py": ""})
    tree = write_files(tmp_path / "tree", init_file)
    with pytest.raises(BadProject) as raised:
        check_game(package / "__init__.py", tree, "first")
    assert str(package) in str(raised.value).split()
