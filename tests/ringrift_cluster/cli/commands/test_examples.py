"""The command `examples`, which prints the files of `ringrift_cluster/deploy`."""

from __future__ import annotations

import json

from click.testing import CliRunner

from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.commands.examples import FOLDER

runner = CliRunner()


def test_every_shipped_file_is_listed_and_printed_byte_for_byte() -> None:
    listed = json.loads(runner.invoke(app, ["cluster", "examples", "--json"]).stdout)
    shipped = {path.relative_to(FOLDER).as_posix() for path in FOLDER.rglob("*") if path.is_file()}
    # `init` writes the starter project.
    assert set(listed) == {name for name in shipped if "__pycache__" not in name and not name.startswith("starter/")}
    for name in listed:
        assert runner.invoke(app, ["cluster", "examples", name]).stdout_bytes == (FOLDER / name).read_bytes()


def test_a_file_is_found_without_its_folder_and_near_names_are_told() -> None:
    assert (
        runner.invoke(app, ["cluster", "examples", "rules.yml"]).stdout_bytes
        == (FOLDER / "prometheus/rules.yml").read_bytes()
    )
    refused = runner.invoke(app, ["cluster", "examples", "rule.yml"])
    assert (refused.exit_code, refused.stdout) == (5, "")
    assert "prometheus/rules.yml" in refused.stderr
