"""Real nodes run a project's packages in the versions that the command line has resolved, and install them once."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.checkouts import write
from tests.support.node_commands import cli
from tests.support.node_processes import TestCluster
from tests.support.wheels import configure_air_gapped_machine, write_wheel

pytestmark = [pytest.mark.cluster, pytest.mark.system]

MANIFEST = r"""
configs = ["toy"]
[build]
packages = "requirements.txt"
[evaluation]
run = "python match.py {a} {b} {games}"
summary = '(?P<wins>\d+) won, (?P<losses>\d+) lost, (?P<draws>\d+) drawn'
seats_a = 1
"""


def test_nodes_and_edits_keep_the_resolved_versions(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wheels, project = configure_air_gapped_machine(tmp_path, monkeypatch), tmp_path / "toy"
    write_wheel(wheels, "board", "1")
    for name, text in {"ringrift.toml": MANIFEST, "requirements.txt": "board", "match.py": ""}.items():
        write(project, name, text=text)
    cluster = TestCluster(tmp_path / "cluster", voters=1, followers=2)
    try:
        cluster.start()
        api = ("--api", cluster.nodes["v1"].url)

        def run_on_each_node(script: str) -> list[list[str]]:
            commands = (("run", *api, "--project", "toy", "--node", node, "--", script) for node in ("f1", "f2"))
            return [cli(*command).strip().split(" ", 1) for command in commands]

        cli("projects", "add", str(project), "--no-try", *api)
        write_wheel(wheels, "board", "2")
        write_wheel(wheels, "dice", "1")
        origins = run_on_each_node("board")
        assert [label for label, _ in origins] == ["1", "1"]
        write(project, "match.py", text="# An edit")
        cli("projects", "update", str(project), *api)
        assert run_on_each_node("board") == origins
        write(project, "requirements.txt", text="board\ndice")
        cli("projects", "update", str(project), *api)
        assert [label for label, _ in run_on_each_node("dice")] == ["1", "1"]
        for (_, old_file), (_, new_file) in zip(origins, run_on_each_node("board"), strict=True):
            assert Path(new_file).samefile(old_file)
    finally:
        cluster.stop()
