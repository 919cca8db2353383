"""Adoption keeps the requirements that a project declares, and trial runs get the GPUs that they need."""

from __future__ import annotations

import json
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from executors.agent.interactive import trial_gpus
from ringrift_cluster.cli.app import app
from ringrift_cluster.projects import manifest
from ringrift_cluster.projects.capabilities import ProjectCapabilities
from ringrift_cluster.projects.pipeline_adaptation import adapt_project_pipeline
from ringrift_cluster.projects.sizing import ProgramSpeed
from statemachine.commands.cluster import ChangeSetting
from statemachine.settings import codec as settings_codec
from statemachine.types import Gpu, Needs
from tests.ringrift_cluster.cli.calls import runner
from tests.support.fake_voters import FakeVoter
from tests.support.messages import mentions
from tests.support.state_machine import join_node

STAGES = """
configs = ["g"]
[initial]
run = "touch {out}/model"
outputs = [{ glob = "model", kind = "model" }]
[selfplay]
run = "true {model}"
needs = { gpus = 1, vram_bytes = "1000B", labels = ["big"] }
[training]
run = "true {inputs:games}"
needs = { gpus = 1, ram_bytes = 8000000000 }
[evaluation]
run = "true {a} {b}"
needs = { cpu_slots = 2 }
"""
DECLARED = {
    "initial": Needs(),
    "selfplay": Needs(gpus=1, vram_bytes=1000, labels=("big",)),
    "training": Needs(gpus=1, ram_bytes=8_000_000_000),
    "evaluation": Needs(cpu_slots=2),
}
WITHOUT_GPUS = {stage: replace(needs, gpus=0, vram_bytes=0) for stage, needs in DECLARED.items()}
#: A match that fails as `.cuda()` does unless it was given the GPU `GPU-free`.
MATCH = """
if [ "$CUDA_VISIBLE_DEVICES" != GPU-free ]; then echo "RuntimeError: No CUDA GPUs are available" >&2; exit 1; fi
echo 2 won, 0 lost
"""
ONLY_MATCH = """
configs = ["g"]
[evaluation]
run = "sh match.sh"
summary = "(?P<wins>[0-9]+) won, (?P<losses>[0-9]+) lost"
"""
LOCAL_GPUS = [
    Gpu("GPU-hot", "", 9, fault="temperature"),
    Gpu("GPU-used", "", 8, foreign_bytes=4),
    Gpu("GPU-free", "", 8),
]


@pytest.fixture
def voter(tmp_path, server, monkeypatch):
    """A cluster without GPUs, used from a machine without GPUs."""
    voter = FakeVoter("a", tmp_path / "voter")
    voter.commit_commands(join_node("cpu"))
    server[0].replica = voter
    monkeypatch.setattr(trial_gpus, "scan_local_gpus", list)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setattr("ringrift_cluster.cli.commands.projects.registration_output.FIRST_JOB_TIMEOUT_S", 0)
    return voter


@pytest.fixture
def project(tmp_path):
    directory = tmp_path / "project"
    directory.mkdir()
    (directory / "match.sh").write_text(MATCH)
    return write_manifest(directory, STAGES)


def write_manifest(directory, text):
    Path(directory, manifest.FILE).write_text(text)
    return str(directory)


def read_needs(voter, key="g"):
    state = voter.machine.state
    return {name: state.resource_needs(stage) for name, stage in state.config(key).stages.items()}


def adopt(cli, project, *options):
    return json.loads(cli("projects", "add", project, "--no-try", "--json", *options))


def test_requirements_are_kept_without_a_gpu_node(cli, voter, project):
    result = adopt(cli, project)
    assert read_needs(voter) == DECLARED
    assert {entry["stage"]: msgspec.convert(entry["needs"], Needs) for entry in result["requirements"]} == DECLARED
    (warning,) = result["warnings"]
    assert mentions(warning, "[selfplay] [training]")
    assert voter.machine.state.config("g").gate.baselines == (), "an untested baseline could block every promotion"
    voter.commit_commands(join_node("gpu", gpus=1, labels=("big",)))
    assert adopt(cli, project)["warnings"] == []


def join_workstation(voter, foreign_bytes=0):
    command = join_node("workstation", labels=("big",))
    gpu = Gpu("gpu0", "RTX 4090", 24_564 << 20, foreign_bytes=foreign_bytes)
    voter.commit_commands(replace(command, facts=replace(command.facts, gpus=(gpu,))))


def test_gpu_memory_that_is_in_use_for_the_moment_causes_no_warning(cli, voter, project):
    # A new cluster's node also reports its desktop this way until the feature level has been raised.
    join_workstation(voter, foreign_bytes=2 << 30)
    assert adopt(cli, project)["warnings"] == []


@pytest.mark.parametrize(
    ("requirement", "amounts"), [(f"vram_bytes = {24 << 30}", ("24,576", "24,564")), ("nodes = 2", (2, 0))]
)
def test_the_warning_about_an_unmet_requirement_has_both_amounts(cli, voter, project, requirement, amounts):
    join_workstation(voter)
    (warning,) = adopt(cli, write_manifest(project, STAGES.replace("ram_bytes = 8000000000", requirement)))["warnings"]
    assert mentions(warning, "[training]", *amounts)


def test_an_item_that_reserves_gpu_memory_without_a_gpu_gets_a_warning(cli, url, project):
    adopt(cli, project)
    for needs, is_warned in (("vram_bytes=1GiB", True), ("vram_bytes=1GiB,gpus=1", False)):
        words = ["work", "add", "initial", "g", "--needs", needs, "--json"]
        assert ("vram_bytes" in runner.invoke(app, words, env={"RINGRIFT_API": url}).output) is is_warned


def test_only_gpu_requirements_are_removed_and_an_update_keeps_that_choice(cli, voter, project):
    assert mentions(adopt(cli, project, "--no-gpus")["warnings"][0], "[selfplay] [training] --gpus")
    assert read_needs(voter) == WITHOUT_GPUS
    write_manifest(project, STAGES.replace("cpu_slots = 2", "cpu_slots = 3"))
    assert mentions(cli("projects", "update", project, "--no-try"), "[selfplay] [training] --gpus")
    assert read_needs(voter) == WITHOUT_GPUS | {"evaluation": Needs(cpu_slots=3)}


def test_an_added_requirement_reaches_a_config_with_manual_changes(cli, voter, project):
    adopt(cli, write_manifest(project, STAGES.replace("gpus = 1, ", "").replace('vram_bytes = "1000B", ', "")))
    cli("settings", "change", "config/g", "weight=20")
    cli("projects", "update", write_manifest(project, STAGES), "--no-try")
    assert read_needs(voter) == DECLARED


@pytest.mark.parametrize("author", ["adopt", "alice"])
def test_requirements_that_an_earlier_release_discarded_are_restored(cli, voter, project, author):
    adopt(cli, project)
    config = json.loads(settings_codec.encode(voter.machine.state.config("g")))
    for group in ("selfplay", "training", "gate"):
        config[group]["stage"]["needs"] = {}
    voter.commit_commands(ChangeSetting("config/g", json.dumps(config), by=author))
    warnings = adopt(cli, project, "--gpus")["warnings"]
    if author != "adopt":
        cli(*warnings[0].split("`")[1].split()[1:])
    assert read_needs(voter) == DECLARED


def test_a_requirement_from_configs_set_gets_no_advice_that_would_detach_the_config(cli, voter, project):
    adopt(cli, project)
    cli("configs", "set", "g", "evaluation.cpu_slots=1")
    result = adopt(cli, project)
    assert read_needs(voter)["evaluation"] == Needs(cpu_slots=1)
    assert any(mentions(note, "gate.stage.needs --reset") for note in result["notes"])
    assert not any(mentions(warning, "config/g") for warning in result["warnings"])


def test_changing_one_requirement_keeps_the_others(cli, voter, project):
    adopt(cli, project)
    cli("branch", "start", "g", "b", "selfplay.stage.needs.cpu_slots=2", "initial.needs.gpus=1")
    assert read_needs(voter, "g.b")["selfplay"] == replace(DECLARED["selfplay"], cpu_slots=2)
    cli("settings", "change", "config/g", "training.stage.needs.vram_bytes=5B", "training.stage.needs.nodes=2")
    assert read_needs(voter)["training"] == replace(DECLARED["training"], vram_bytes=5, nodes=2)


@pytest.mark.parametrize("source", [("--config", "g"), ("--template", "project-training")])
def test_an_item_with_its_own_needs_is_told_which_requirements_it_loses(cli, url, project, source):
    adopt(cli, project)
    words = ["work", "add", "training", *source, "--needs", "ram_bytes=1GiB"]
    warnings = runner.invoke(app, words, env={"RINGRIFT_API": url}).stderr
    assert "gpus=1" in warnings
    assert "ram_bytes" not in warnings


def test_a_project_without_gpu_requirements_is_told_that_gpus_stay_unused(cli, voter, project):
    write_manifest(project, ONLY_MATCH)
    assert adopt(cli, project)["warnings"] == []
    voter.commit_commands(join_node("gpu", gpus=1))
    assert mentions(adopt(cli, project)["warnings"][0], "needs gpus")
    assert read_needs(voter) == {"evaluation": Needs()}


@pytest.mark.parametrize(("cpu_variant", "gpus"), [("", 1), ("cpu = { epochs = 1 }\n", 0)])
def test_the_gpu_of_a_bundled_template_yields_only_to_a_cpu_variant(cli, voter, project, cpu_variant, gpus):
    write_manifest(project, f'configs = ["hex8_2p"]\n[evaluation]\ntemplate = "compare-models"\n{cpu_variant}')
    assert mentions(adopt(cli, project)["warnings"][0], "[evaluation]")
    assert read_needs(voter, "hex8_2p")["evaluation"].gpus == gpus
    adopt(cli, project, "--gpus")
    adopt(cli, project)
    assert read_needs(voter, "hex8_2p")["evaluation"].gpus == 1, "GPU nodes may be absent only for the moment"


def test_trials_get_a_healthy_free_gpu_only_if_they_need_one(cli, project, monkeypatch):
    monkeypatch.setattr(trial_gpus, "scan_local_gpus", lambda: LOCAL_GPUS)
    assert "needs = { gpus = 1 }" in cli("projects", "add", write_manifest(project, ONLY_MATCH), code=1)
    cli("projects", "add", write_manifest(project, ONLY_MATCH + "needs = { gpus = 1 }"))
    cli("projects", "try", "project-evaluation")


def test_a_machine_without_a_gpu_offers_a_way_to_continue_before_and_after_the_trial(cli, project):
    output = cli("projects", "add", write_manifest(project, ONLY_MATCH + "needs = { gpus = 1 }"), code=1)
    before, _, after = output.partition("No CUDA GPUs")
    assert "--no-try" in before
    assert "--no-try" in after


def test_a_trial_on_a_node_gets_a_gpu_of_that_node(cli, voter, server, tmp_path, monkeypatch):
    monkeypatch.setattr(server[0].files, "trials", tmp_path / "trials")
    template = tmp_path / "template.json"
    argv = ["sh", "-c", "echo got=$CUDA_VISIBLE_DEVICES"]
    template.write_text(json.dumps({"argv": argv, "summary": "got=(?P<got>.*)", "needs": {"gpus": 2}}))
    voter.commit_commands(join_node("a", gpus=1))
    started, ended = map(json.loads, cli("projects", "try", f"@{template}", "--node", "a", "--json").splitlines())
    assert mentions(started["warning"], 2, 1)
    assert ended["report"]["metrics"]["got"] == "gpu0"


@pytest.mark.parametrize("gpus", [(), ("GPU-free",)])
def test_only_speeds_that_were_measured_on_a_gpu_decide_the_sizes(project, gpus):
    loaded = manifest.load_project(Path(project), "", gpus=True)
    loaded = replace(loaded, stages=tuple(replace(stage, trial_gpus=gpus) for stage in loaded.stages))

    def choose_sizes(game_s):
        speeds = dict.fromkeys(("selfplay", "training"), ProgramSpeed(1.0, game_s))
        return adapt_project_pipeline(loaded, ProjectCapabilities(speeds=speeds), 1, 2, None).loop

    assert (choose_sizes(0.5) != choose_sizes(50.0)) is bool(gpus)


@pytest.mark.parametrize("exit_code", [0, 1])
def test_the_cache_of_the_trials_is_deleted_even_if_a_trial_fails(cli, project, tmp_path, exit_code):
    Path(project, "match.sh").write_text(f"touch $1/kernel {tmp_path}/ran && echo 2 won, 0 lost; exit {exit_code}")
    write_manifest(project, ONLY_MATCH.replace("match.sh", "match.sh {cache}"))
    cli("projects", "add", project, code=exit_code)
    assert (tmp_path / "ran").exists()
    assert not list(tmp_path.rglob("kernel"))
