"""`projects add` and `projects update` with configs and files that the cluster already has, or has deleted."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from ringrift_cluster.cli.commands.projects import add
from ringrift_cluster.cli.commands.projects.registration_trials import TrialResultsForPlayerCount, upload_initial_models
from ringrift_cluster.client import Client, Conflict
from ringrift_cluster.projects import manifest
from ringrift_cluster.projects.capabilities import ProjectCapabilities
from ringrift_cluster.projects.stage_trials import StageResult
from statemachine.cluster import tombstones
from statemachine.errors import Code, Refused
from tests.ringrift_cluster.cli.commands.projects.test_requirements import STAGES, adopt, voter, write_manifest
from tests.support.messages import mentions
from tests.support.state_machine import change_setting

__all__ = ["voter"]


@pytest.fixture
def project(tmp_path):
    directory = tmp_path / "project"
    directory.mkdir()
    return write_manifest(directory, STAGES)


def store_player_count(voter, key, players):
    config = replace(voter.machine.state.config(key), players=players)
    voter.commit_commands(replace(change_setting(f"config/{key}", config), by="adopt"))


def test_a_config_keeps_the_players_that_an_earlier_release_read_from_its_name(cli, voter, project):
    stages = STAGES.replace('["g"]', '["ludo_4"]')
    assert mentions(adopt(cli, write_manifest(project, stages))["warnings"], "ludo_4p")
    assert voter.machine.state.config("ludo_4").players == 2
    store_player_count(voter, "ludo_4", 4)
    for cpu_slots, command in enumerate((["add"], ["update"], ["add", "--reset"]), start=3):
        write_manifest(project, stages.replace("cpu_slots = 2", f"cpu_slots = {cpu_slots}"))
        result = json.loads(cli("projects", *command, project, "--no-try", "--json"))
        assert voter.machine.state.config("ludo_4").players == 4
        assert not mentions(result["warnings"], "ludo_4")


def test_a_suffix_that_changes_the_players_of_a_config_is_reported(cli, voter, project):
    adopt(cli, project, "--config", "ludo_4p")
    store_player_count(voter, "ludo_4p", 3)
    warnings = adopt(cli, project, "--config", "ludo_4p")["warnings"]
    assert voter.machine.state.config("ludo_4p").players == 4
    assert mentions(warnings[-1], "ludo_4p 3 4")


@pytest.mark.system
@pytest.mark.parametrize("gpus", [0, 1])
@pytest.mark.parametrize("baselines", [(), ("random",)])
def test_a_reset_without_trials_keeps_the_findings_of_earlier_trials(
    cli, voter, project, tmp_path, monkeypatch, gpus, baselines
):
    def read_findings():
        gate = voter.machine.state.config("g").gate
        template = voter.machine.state.template(gate.stage.template)
        return gate.harness, gate.baselines, bool(gate.baseline_games), template.seats_a

    stages = STAGES if gpus else STAGES.replace("gpus = 1, ", "").replace('vram_bytes = "1000B", ', "")
    write_manifest(project, stages)
    capabilities = ProjectCapabilities(baselines=baselines, seats_match_results=False)
    trial = TrialResultsForPlayerCount(["g"], tmp_path / "trial", [], capabilities)
    with monkeypatch.context() as patches:
        patches.setattr(add, "run_trials", lambda *arguments, run: [trial])
        adopt(cli, project)
    findings = read_findings()
    assert findings == ("evaluation", baselines, bool(baselines), None)
    cli("configs", "set", "g", "training.window_games=987654")
    adopt(cli, project, "--reset")
    assert read_findings() == findings
    assert voter.machine.state.stored_configs["g"].training.window_games != 987654
    write_manifest(project, f'{stages}[loop.gate]\nbaselines = ["heuristic"]\n')
    adopt(cli, project, "--reset")
    assert voter.machine.state.config("g").gate.baselines == ("heuristic",)


def test_an_update_outside_a_project_names_the_command_to_run(cli, project, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert "projects add DIRECTORY" in cli("projects", "update", code=2)
    adopt(cli, project)
    output = cli("projects", "update", code=2)
    assert "projects update DIRECTORY" in output
    assert project in output
    assert not mentions(output, "add")


def test_only_a_deleted_config_may_refuse_the_first_model(cli, url, project, tmp_path, monkeypatch):
    monkeypatch.setattr(tombstones, "build_deleted_config_error", lambda config: Refused(Code.CONFLICT, "reworded"))
    model_file = tmp_path / "model"
    model_file.write_text("weights")
    stage = StageResult("initial", "project-initial", file=str(model_file))
    local_project = manifest.load_project(tmp_path / "project", "")
    adopt(cli, project)
    cli("configs", "delete", "g", "--stop", "--yes")
    with Client(url) as client:

        def upload_model(key):
            return upload_initial_models(client, local_project, [TrialResultsForPlayerCount([key], tmp_path, [stage])])

        assert upload_model("g") == {}
        assert upload_model("first").keys() == {"first"}
        with pytest.raises(Conflict):
            upload_model("second")


@pytest.mark.system
@pytest.mark.parametrize("value", [None, False, True])
def test_only_a_new_config_starts_to_replace_jobs(cli, voter, project, value):
    state = voter.machine.state
    adopt(cli, project)
    assert state.config("g").replace_jobs is True
    earlier_config = replace(state.config("g"), replace_jobs=None)
    voter.commit_commands(replace(change_setting("config/g", earlier_config), by="adopt"))
    if value is not None:
        cli("configs", "set", "g", f"replace_jobs={json.dumps(value)}")
    for command in (["add"], ["update"], ["add", "--reset"]):
        result = json.loads(cli("projects", *command, project, "--no-try", "--json"))
        assert state.config("g").replace_jobs is value
        assert not mentions(result.get("warnings", []), "replace_jobs")
