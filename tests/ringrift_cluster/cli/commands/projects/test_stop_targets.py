"""`workload adopt` and `workload update` give new templates the stop target `main`, and leave existing ones alone."""

import json
import sys
import tomllib
from pathlib import Path

import pytest
from msgspec.structs import replace

from ringrift_cluster.projects import manifest
from tests.support.fake_voters import FakeVoter
from tests.support.state_machine import change_setting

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
def voter(tmp_path, server, monkeypatch):
    voter = FakeVoter("a", tmp_path / "voter")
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
def test_an_older_project_keeps_group_until_it_declares_main(cli, voter, tmp_path):
    register(cli, "add", write_project(tmp_path))
    for name, template in list(voter.machine.state.templates().items()):
        voter.commit_commands(
            replace(change_setting(f"template/{name}", replace(template, stop_target="group")), by="adopt")
        )
    assert register(cli, "update", write_project(tmp_path, "nice = 3"))
    assert not list_main_templates(voter)
    assert not register(cli, "update", write_project(tmp_path, 'stop_target = "main"'))
    assert list_main_templates(voter) == {"p-training"}
    assert not register(cli, "update", write_project(tmp_path))
    assert list_main_templates(voter) == {"p-training"}


def test_an_unknown_value_is_refused(cli, voter, tmp_path):
    project = write_project(tmp_path, 'stop_target = "leader"')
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


def test_the_stdio_of_a_stage_is_stored(cli, voter, tmp_path):
    register(cli, "add", write_project(tmp_path, 'stdio = "files"'))
    assert voter.machine.state.templates()["p-training"].stdio == "files"
