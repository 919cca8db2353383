"""`workload adopt` and `workload update` give new templates the stop target `main`, and leave existing ones alone."""

import json
import sys
import tomllib
from pathlib import Path

import pytest

from ringrift_cluster.projects import manifest
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.feature_levels import STDIO_FILES, STOP_TARGETS, SUPPORTED_FEATURE_LEVEL
from tests.support.fake_voters import FakeVoter

STAGES = """
configs = ["g"]
[initial]
run = "touch {out}/model"
outputs = [{ glob = "model", kind = "model" }]
[selfplay]
run = "true {model}"
[evaluation]
run = "true {a} {b}"
[training]
run = "true {inputs:games}"
"""


@pytest.fixture
def voter(tmp_path, server, monkeypatch, level):
    voter = FakeVoter("a", tmp_path / "voter", level=level)
    server[0].replica = voter
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    return voter


def write_project(tmp_path, training_fields=""):
    (tmp_path / "p").mkdir(exist_ok=True)
    (tmp_path / "p" / manifest.FILE).write_text(STAGES + training_fields)
    return str(tmp_path / "p")


def register(cli, verb, project, *options):
    """Run the command, and return whether it advises changing the stop target."""
    result = json.loads(cli("projects", verb, project, "--no-try", "--json", *options))
    return any("stop_target" in note for note in result["notes"])


def list_main_templates(voter):
    return {name for name, template in voter.machine.state.templates().items() if template.stop_target == "main"}


def test_a_new_project_gets_main_unless_a_stage_declares_group(cli, voter, tmp_path):
    assert not register(cli, "add", write_project(tmp_path, 'stop_target = "group"'))
    assert list_main_templates(voter) == {"p-initial", "p-selfplay", "p-evaluation"}


@pytest.mark.system
@pytest.mark.parametrize("level", [STOP_TARGETS - 1])
def test_an_older_project_keeps_group_until_it_declares_main(cli, voter, tmp_path):
    assert register(cli, "add", write_project(tmp_path))
    assert not list_main_templates(voter)
    voter.commit_commands(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    assert register(cli, "update", write_project(tmp_path, "nice = 3"))
    assert not list_main_templates(voter)
    assert not register(cli, "update", write_project(tmp_path, 'stop_target = "main"'))
    assert list_main_templates(voter) == {"p-training"}
    assert not register(cli, "update", write_project(tmp_path))
    assert list_main_templates(voter) == {"p-training"}


@pytest.mark.parametrize(("level", "value"), [(STOP_TARGETS - 1, "main"), (SUPPORTED_FEATURE_LEVEL, "leader")])
def test_a_value_that_the_cluster_does_not_support_is_refused(cli, voter, tmp_path, value):
    project = write_project(tmp_path, f'stop_target = "{value}"')
    assert "stop_target" in cli("projects", "add", project, "--no-try", code=2)
    assert not voter.machine.state.templates()


def test_only_the_trainers_of_a_ringrift_checkout_get_main(cli, voter, tmp_path):
    builtin_manifest = Path(manifest.__file__).with_name(manifest.FILE)
    for name in tomllib.loads(builtin_manifest.read_text())["files"]:
        (tmp_path / "checkout" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "checkout" / name).touch()
    output = cli("projects", "add", str(tmp_path / "checkout"), "--dry-run", "--json", "--python", sys.executable)
    settings = json.loads(output)["settings"]
    main_names = {name for name, value in settings.items() if value.get("stop_target") == "main"}
    assert main_names == {"template/train", "template/train-distributed"}


@pytest.mark.parametrize("level", [STDIO_FILES - 1])
def test_stdio_is_refused_until_the_cluster_can_store_it(cli, voter, tmp_path):
    project = write_project(tmp_path, 'stdio = "files"')
    assert "`stdio`" in cli("projects", "add", project, "--no-try", code=2)
    assert not voter.machine.state.templates()
    voter.commit_commands(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    register(cli, "add", project)
    assert voter.machine.state.templates()["p-training"].stdio == "files"
