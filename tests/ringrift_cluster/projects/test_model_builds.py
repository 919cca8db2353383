"""`model` in [build]: its validation, and the local builds of `workload adopt`, `update` and `try`."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.jobs.project_build import BuildFailed
from ringrift_cluster.projects import manifest, shell_commands
from ringrift_cluster.projects.manifest import BadProject
from ringrift_cluster.projects.manifest_tables import BuildCommands
from ringrift_cluster.projects.model_builds import LocalModelBuilder
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template

EXAMPLE = Path(__file__).parents[2] / "system/cluster/embedded_network" / manifest.FILE
MODEL_KEY = 'model = "make EVALFILE={model}"'


def create_builder(place: Path, command: str) -> LocalModelBuilder:
    tree = place / "a node's data" / "tree"
    tree.mkdir(parents=True)
    (tree / "engine").write_text("default network")
    commands = shell_commands.prepare_model_build_commands(BuildCommands(model=command))
    return LocalModelBuilder(ProjectVersion("a" * 64, model_build=commands), tree)


@pytest.mark.parametrize(
    "command",
    [
        "cp {model} engine",
        'cp "{model}" engine',
        "cp '{model}' engine",
        'net={model}; cat "$net" > engine  # don\'t read {model:.bin}',
        "cp {model} engine && echo damaged > {model}",
    ],
)
def test_each_model_gets_its_own_directory_however_the_placeholder_is_quoted(command: str, tmp_path: Path) -> None:
    builder = create_builder(tmp_path, command)
    inputs = {side: tmp_path / side for side in "ab"}
    for side, path in inputs.items():
        path.write_text(f"network {side}")
    template = Template(("referee", "{tree_a}", "{tree_b}"))
    trees = builder.add_model_trees(template, inputs).defaults
    for side, path in inputs.items():
        assert Path(trees[f"tree_{side}"], "engine").read_text() == path.read_text() == f"network {side}"
    assert builder.add_model_trees(template, inputs).defaults == trees


def test_a_model_may_be_a_directory(tmp_path: Path) -> None:
    (tmp_path / "net").mkdir()
    (tmp_path / "net/big").write_text("weights")
    tree = create_builder(tmp_path, "cp {model}/big engine").build_with_model(tmp_path / "net")
    assert (tree / "engine").read_text() == "weights"


def test_a_build_that_considers_the_old_engine_up_to_date_fails(tmp_path: Path) -> None:
    (tmp_path / "net").touch()
    with pytest.raises(BuildFailed):
        create_builder(tmp_path, "test -e engine || cp {model} engine").build_with_model(tmp_path / "net")


@pytest.mark.parametrize(
    ("old", "new", "mentioned"),
    [
        (MODEL_KEY, 'model = "make"', "{model}"),
        (MODEL_KEY, 'model = "make EVALFILE={model:.nnue}"', "{model:.nnue}"),
        (MODEL_KEY, 'run = "make EVALFILE={model}"', "`model`"),
        (MODEL_KEY, 'run = "make"', "{tree_model}"),
        ("{tree_model}/engine", "./engine", "[selfplay]"),
        ("{tree_b}/engine", "./engine", "{tree_b}"),
        ("{each:games}", "{each:games} {tree_model}", "[training]"),
    ],
)
def test_a_project_that_would_play_without_its_model_is_refused(
    old: str, new: str, mentioned: str, tmp_path: Path
) -> None:
    assert manifest.load_project(EXAMPLE.parent, "").build.model
    (tmp_path / manifest.FILE).write_text(EXAMPLE.read_text().replace(old, new))
    with pytest.raises(BadProject) as refusal:
        manifest.load_project(tmp_path, "")
    assert mentioned in str(refusal.value)


@pytest.mark.parametrize("command", ["echo ${model}", "python -c 'print(f\"{model}\")'", "cat <<E\nit's\nE"])
def test_braces_in_run_that_are_no_placeholder_stay_valid(command: str) -> None:
    assert shell_commands.prepare_build_commands(BuildCommands(run=command))[0].endswith(command)
