"""Projects with directories, several files between stages, training state and stages after training."""

from __future__ import annotations

import sys
import tomllib
from pathlib import Path

import jsonschema_rs
import pytest

from ringrift_cluster.projects import manifest, stage_layout
from ringrift_cluster.projects.capabilities import ProjectCapabilities
from ringrift_cluster.projects.manifest import BadProject, Project
from ringrift_cluster.projects.manifest_schema import build_project_file_schema
from ringrift_cluster.projects.passed_trials import PREFIX, TrialResultCache
from ringrift_cluster.projects.pipeline_adaptation import adapt_project_pipeline
from ringrift_cluster.projects.sizing import ProgramSpeed
from ringrift_cluster.projects.stage_trials import StageResult, run_stage_trials
from ringrift_cluster.projects.trial_files import TrialOutputFile, build_output_warnings
from tests.support.messages import mentions, raises_with

SCRIPTS = {
    "init.sh": "mkdir $1/net; echo 0 > $1/net/model.bin",
    "play.sh": "cat $1/model.bin > $2/rows.npz; echo '(;GM[1])' > $2/games.sgfs",
    "shuffle.sh": "for n in 10 2 1; do echo $n of $2 > $1/data$n.npz; done",
    "train.sh": 'out=$1 state=$2; shift 2; mkdir $out/ckpt; cat "$@" | tee $state/seen > $out/ckpt/rows',
    "export.sh": "mkdir $2/net; cp $1/rows $2/net/model.bin",
    "match.sh": "cat $1/model.bin $2/model.bin && echo 3 won, 1 lost",
}
FILE = """
configs = ["go_2p"]
[export]
after = "training"
run = "sh export.sh {weights} {out}"
outputs = [{ dir = "net/", kind = "model" }]
[initial]
run = "sh init.sh {out}"
outputs = [{ dir = "net", kind = "model" }]
[selfplay]
run = "sh play.sh {model} {out}"
outputs = [{ glob = "*.npz", kind = "games" }, { glob = "*.sgfs", kind = "records", count = "lines", unit = "games" }]
[shuffle]
run = "sh shuffle.sh {out} {games_seen}"
outputs = [{ glob = "*.npz", kind = "rows" }]
[training]
run = "sh train.sh {out} {state} {each:data}"
outputs = [{ dir = "ckpt", kind = "weights" }]
[evaluation]
run = "sh match.sh {a} {b}"
summary = "(?P<wins>[0-9]+) won, (?P<losses>[0-9]+) lost"
[loop.gate]
promote = "always"
"""


def load(place: Path, text: str = FILE, **scripts: str) -> Project:
    checkout = place / "go"
    checkout.mkdir(exist_ok=True)
    for name, content in {manifest.FILE: text, **SCRIPTS, **{f"{k}.sh": v for k, v in scripts.items()}}.items():
        (checkout / name).write_text(content)
    return manifest.load_project(checkout, "")


def tried(project: Project, place: Path) -> dict[str, StageResult]:
    place.mkdir()
    passed = TrialResultCache(project, project.checkout, "go_2p", place)
    results = run_stage_trials(project, "go_2p", sys.executable, place, run=True, cores=2, passed=passed)
    return {result.stage: result for result in results}


def test_the_stages_are_ordered_and_the_last_one_must_produce_the_model(tmp_path: Path) -> None:
    quantize = '[quantize]\nafter = "export"\nrun = "true {model}"\n[export]'
    project = load(tmp_path, FILE.replace("[export]", quantize))
    config = manifest.build_game_config(project, "go_2p")
    assert [*config.stages] == ["initial", "selfplay", "shuffle", "training", "export", "quantize", "evaluation"]
    programs = {stage.name: stage.program for stage in project.stages}
    assert [name for name, program in programs.items() if "model" in program.require_outputs] == ["initial", "quantize"]
    assert [name for name, program in programs.items() if program.state] == ["training"]
    jsonschema_rs.validator_for(build_project_file_schema()).validate(tomllib.loads(FILE))


def test_a_parameter_named_state_keeps_its_meaning(tmp_path: Path) -> None:
    project = load(tmp_path, FILE.replace("[training]", "[training]\nparams = { state = 'cold' }"))
    assert not any(stage.program.state for stage in project.stages)


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ('after = "training"', 'after = "selfplay"', "[export] selfplay training"),
        ('after = "training"', 'after = "export"', "[export] training"),
        ('after = "training"', "after = 1", "export.after"),
        ("[shuffle]", '[shuffle]\nafter = "training"', "[shuffle] [export]"),
        ("[evaluation]", '[evaluation]\nafter = "export"', "[evaluation] after"),
        ("{weights}", "{wieghts}", "{wieghts} weights"),
        ("{weights}", "{state}", "[export] {state}"),
        ("[shuffle]", "[shuffle]\nstate = true", "[shuffle] state"),
        ('dir = "ckpt"', 'dir = "."', "[training] dir"),
        ('dir = "ckpt"', 'dir = "ckpt", glob = "*"', "[training] glob"),
        ('dir = "ckpt"', 'dir = "ckpt", count = "lines", unit = "rows"', "[training] ckpt"),
    ],
)
def test_invalid_connections_are_refused(tmp_path: Path, old: str, new: str, words: str) -> None:
    with raises_with(BadProject, words):
        load(tmp_path, FILE.replace(old, new))


def test_a_second_attempt_repeats_only_the_trials_that_a_fix_can_affect(tmp_path: Path) -> None:
    first = tried(load(tmp_path, export="echo fatal error: no such layer; exit 1"), tmp_path / f"{PREFIX}1")
    assert "no such layer" in first["export"].problem
    project = load(tmp_path)
    second = tried(project, tmp_path / f"{PREFIX}2")

    assert [name for name, result in second.items() if result.problem or not result.reused] == ["export"]
    assert Path(second["export"].file, "model.bin").read_text() == "1 of 1\n2 of 1\n10 of 1\n"
    assert not list(build_output_warnings(project, {name: result.outputs for name, result in second.items()}))

    def record(**scripts: str) -> str:
        changed = load(tmp_path, **scripts)
        return TrialResultCache(changed, changed.checkout, "go_2p", tmp_path).build_record_file_name(
            changed.stages[0], {}, {}
        )

    assert record() == record(train="changed") != record(init="changed")
    assert record(init=". train.sh") != record(init=". train.sh", train="changed")


def test_a_directory_that_is_declared_as_a_file_is_named_as_the_cause(tmp_path: Path) -> None:
    results = tried(load(tmp_path, FILE.replace('dir = "net",', 'glob = "net",')), tmp_path / "runs")
    assert 'dir = "net"' in results["initial"].problem


@pytest.mark.parametrize("run", [True, False])
def test_a_stage_cannot_feed_its_output_back_into_the_training_window(tmp_path: Path, run: bool) -> None:
    project = load(tmp_path, FILE.replace('kind = "rows"', 'kind = "games"'))
    results = run_stage_trials(project, "go_2p", sys.executable, tmp_path, run=run)
    assert [result.stage for result in results if result.problem] == ["shuffle"]


@pytest.mark.parametrize("saving", ["true", "mkdir $state/empty", "touch $out/optimizer"])
def test_a_trainer_that_leaves_its_state_empty_is_refused(tmp_path: Path, saving: str) -> None:
    script = f"{SCRIPTS['train.sh']}; rm $state/seen; {saving}"
    results = tried(
        load(tmp_path, FILE.replace("init.sh {out}", "init.sh {out} {state}"), train=script), tmp_path / "r"
    )
    assert [name for name, result in results.items() if result.problem] == ["training"]
    assert "{state}" in results["training"].problem


def test_unread_files_and_several_models_cause_warnings(tmp_path: Path) -> None:
    project = load(tmp_path, FILE.replace("{each:data}", "{data}"))
    names = {
        "initial": {"net": "model"},
        "selfplay": {"rows.npz": "games", "games.sgfs": "records", "play.log": "log"},
        "shuffle": {"data1.npz": "rows", "data2.npz": "rows"},
        "training": {"ckpt": "weights", "state": "training-state"},
        "export": {"epoch_9": "model", "epoch_10": "model"},
    }
    outputs = {
        stage: [TrialOutputFile(f"/{stage}/{name}", kind) for name, kind in names[stage].items()] for stage in names
    }
    log, data, models = build_output_warnings(project, outputs)
    assert mentions(log, "play.log [selfplay]")
    assert mentions(data, "data2.npz [shuffle] {each:data}")
    assert mentions(models, "[export] epoch_10")


@pytest.mark.parametrize(
    ("table", "job_ms"),
    [
        ("", 20_000),
        ("[loop.selfplay]\ngames_per_job = 30", 0),
        ("[loop.selfplay]\nstock = 1\nahead_games = 10", 0),
        ("[loop.selfplay]\nstock = 1\njob_ms = 5000", 5_000),
        ("floor_games = 900\n[loop.training]\ngames_between = 100000", 20_000),
    ],
)
def test_chosen_sizes_neither_disable_nor_contradict_those_of_the_file(tmp_path: Path, table: str, job_ms: int) -> None:
    partly_measured = ProjectCapabilities(speeds={"evaluation": ProgramSpeed(0.0, 1.0)})
    project = adapt_project_pipeline(load(tmp_path, FILE + table), partly_measured, 2, 2, None)
    assert manifest.build_game_config(project, "go_2p").selfplay.job_ms == job_ms


def test_evaluation_games_get_one_note(tmp_path: Path) -> None:
    project = load(tmp_path, FILE)
    programs = {stage.name: stage.program for stage in project.stages}
    outputs = {name: [TrialOutputFile("/games.pgn", "games")] if name == "evaluation" else [] for name in programs}
    notes = [
        *build_output_warnings(project, outputs),
        *stage_layout.iter_evaluation_notes(programs["evaluation"], ["games"]),
    ]
    (note,) = [note for note in notes if "[evaluation]" in note]
    assert not note.startswith("warning")


def test_trials_share_a_cache_and_a_trial_that_fills_it_is_timed_again(tmp_path: Path) -> None:
    text = FILE.replace("{out} {games_seen}", "{out} {games_seen} {cache}")
    text = text.replace("export.sh {weights} {out}", "export.sh {weights} {out} {cache}")
    shuffle = f"echo shuffle >> {tmp_path}/runs; echo compiled > $3/kernel; {SCRIPTS['shuffle.sh']}"
    export = f"set -e; echo export >> {tmp_path}/runs; test -e $3/kernel; {SCRIPTS['export.sh']}"
    results = tried(load(tmp_path, text, shuffle=shuffle, export=export), tmp_path / "trials")
    assert [result.problem for result in results.values() if result.problem] == []
    assert (tmp_path / "runs").read_text().split() == ["shuffle", "shuffle", "export"]
