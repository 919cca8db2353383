"""`jobs rerun` and `jobs dismiss`, for a failed training job of a small project."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from executors.agent.interactive import trial_gpus
from executors.jobs.checkpoint_archive import pack_checkpoint_directory
from executors.jobs.templates import derive_seed_from_id
from ringrift_cluster.client import Client, Invalid
from ringrift_cluster.projects import code_versions, manifest
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.checkpoints import CheckpointContents, ReportResume
from statemachine.commands.jobs import FailJob, SaveCheckpoint
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.settings.projects import ProjectVersions
from statemachine.settings.templates import Template
from statemachine.types import Gpu, Input, Needs, PeerFacts
from tests.support.messages import mentions
from tests.support.state_machine import change_setting, digest_of

MANIFEST = """configs = ["toy"]
[initial]
run = "true"
[selfplay]
run = "true"
[evaluation]
run = "true"
[training]
run = "sh train.sh {out} {init} {state} {checkpoint} {seed} {lr} {epochs} {each:games}"
params = { lr = 1, epochs = 3 }
outputs = [{ glob = "model", kind = "model" }]
"""
FIXED_SCRIPT = 'echo "$(cat $2 $3/step $4/saved $8) $5 $6 $7 $(cat built)" | tee $1/model; touch leftover\n'


class FailedTraining:
    """A project whose training item `t` has failed twice. The second job resumed from a checkpoint."""

    def __init__(self, voter, services, tmp_path: Path) -> None:
        self.voter, self._blobs = voter, services.files.blobs
        self.checkout = tmp_path / "toy"
        self.checkout.mkdir()
        (self.checkout / "ringrift.toml").write_text(MANIFEST)
        (self.checkout / "train.sh").write_text("echo 'error: old code' >&2; exit 3\n")
        facts = PeerFacts(cpu_slots=4, gpus=(Gpu("GPU-0", memory_bytes=2**34),), feature_level=SUPPORTED_FEATURE_LEVEL)
        voter.commit_commands(JoinPeer("gpu-1", 2, "boot", "follower", "http://gpu-1:8770", facts))
        self._register_project(tmp_path)
        (tmp_path / "saved").mkdir()
        (tmp_path / "saved" / "saved").write_text("C")
        with (tmp_path / "checkpoint").open("wb") as file:
            pack_checkpoint_directory(tmp_path / "saved", file, comment="t")
        self._checkpoint = self._store((tmp_path / "checkpoint").read_bytes(), register=False)
        self.state_dir = tmp_path / "state"
        self.state_dir.mkdir()
        (self.state_dir / "step").write_text("S")

    def _store(self, data: bytes, *, register: bool = True) -> str:
        writer = self._blobs.writer(len(data))
        writer.write(data)
        digest = writer.commit()
        if register:
            self.voter.commit_commands(RegisterArtifact(digest, len(data), "file", "", "gpu-1"))
        return digest

    def _register_project(self, tmp_path: Path) -> None:
        project = msgspec.structs.replace(manifest.load_project(self.checkout, ""), cluster_project_name="toy")
        packed = code_versions.pack_project(project, tmp_path)
        versions = ProjectVersions((packed.version,), self._store(packed.file.read_bytes()), str(self.checkout))
        self.voter.commit_commands(change_setting("project/toy", versions))
        for stage in project.stages:
            template = code_versions.bind_template_to_code_version(stage.program, project)
            self.voter.commit_commands(change_setting(f"template/{stage.template}", template))
        self.voter.commit_commands(change_setting("config/toy", manifest.build_game_config(project, "toy")))

    def fail(self, *more_inputs: Input) -> None:
        inputs = (Input("init", self._store(b"M")), Input("games-0000.txt", self._store(b"G")), *more_inputs)
        params = {"lr": "1", "epochs": "5"}
        self.voter.commit_commands(
            AddWork("t", "training", "toy", template="toy-training", params=params, inputs=inputs, max_attempts=1)
        )
        for number, error_class in ((1, "preempted"), (2, "user")):
            self.voter.commit_commands(PlaceWork("t", "gpu-1", 2))
            job = self.voter.live_state().jobs[f"t.{number}"]
            report = SaveCheckpoint(job.job, job.fence, self._checkpoint, 1)
            resume = ReportResume(job.job, job.fence, self._checkpoint, CheckpointContents())
            self.voter.commit_commands(report if number == 1 else resume)
            self.voter.commit_commands(FailJob(job.job, job.fence, error_class, "killed", 3))


@pytest.fixture
def training(voter, server, tmp_path, monkeypatch) -> FailedTraining:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    failed = FailedTraining(voter, server[0], tmp_path)
    monkeypatch.chdir(failed.checkout)
    return failed


def fail_plain_item(voter, needs: Needs = Needs(), argv: tuple[str, ...] = ("true",)) -> None:
    template = Template(argv=argv, needs=needs)
    voter.commit_commands(
        change_setting("template/plain", template), AddWork("p", "report", template="plain", max_attempts=1)
    )
    voter.commit_commands(PlaceWork("p", "gpu-1", 2, ("GPU-0",) * needs.gpus))
    voter.commit_commands(FailJob("p.1", voter.live_state().jobs["p.1"].fence, "user", "it broke", 1))


def test_a_rerun_has_the_files_of_the_job_and_the_local_code_and_changes_nothing(cli, training):
    training.fail(Input("state", digest_of("expired")))
    (training.checkout / "train.sh").write_text(FIXED_SCRIPT)
    changed_manifest = MANIFEST.replace("lr = 1", "lr = 2") + '[build]\nrun = ["echo B > built"]\n'
    (training.checkout / "ringrift.toml").write_text(changed_manifest)
    index = training.voter.machine.index
    output = cli("jobs", "rerun", "t", "-i", f"state={training.state_dir}")
    # The edit of `lr` applies, but the cluster's value of `epochs` remains.
    assert f"MSCG {derive_seed_from_id('t')} 2 5 B" in output
    assert mentions(output, "projects update")
    assert training.voter.machine.index == index
    assert sorted(path.name for path in training.checkout.iterdir()) == ["ringrift.toml", "train.sh"]


def test_the_original_code_fails_again(cli, training):
    training.fail()
    (training.checkout / "train.sh").write_text(FIXED_SCRIPT)
    assert "error: old code" in cli("jobs", "rerun", "t.2", "--original", code=1)


def test_a_dry_run_prints_a_command_that_a_shell_can_run(cli, training, monkeypatch, tmp_path):
    training.fail()
    (training.checkout / "train.sh").write_text('echo "$(ls $4) $6"')
    monkeypatch.chdir(tmp_path)
    command = cli("jobs", "rerun", "t", "--dry-run", "-p", "lr=a b", "--checkpoint", "none")
    assert subprocess.check_output(["sh", "-c", command]) == b" a b\n"


@pytest.mark.parametrize(("config", "is_used"), [("toy", True), ("other", False)])
def test_the_working_directory_is_used_unless_it_is_another_project(
    cli, training, monkeypatch, tmp_path, config, is_used
):
    training.fail()
    (tmp_path / "clone").mkdir()
    (tmp_path / "clone" / "ringrift.toml").write_text(MANIFEST.replace("toy", config).replace("train.sh", "new.sh"))
    monkeypatch.chdir(tmp_path / "clone")
    assert ("new.sh" in cli("jobs", "rerun", "t", "--dry-run")) == is_used


def test_a_missing_input_is_named_and_only_some_games_may_be_missing(cli, training):
    training.fail(Input("games-0001.txt", digest_of("expired")), Input("state", digest_of("expired")))
    assert mentions(cli("jobs", "rerun", "t", code=5), "state", "--input")
    output = cli("jobs", "rerun", "t", "--dry-run", "--json", "-i", f"state={training.state_dir}")
    assert [Path(word).name for word in json.loads(output)["argv"] if "games-" in word] == ["games-0000.txt"]


def test_a_program_cannot_change_a_file_that_replaces_an_input(cli, training, tmp_path):
    training.fail()
    (tmp_path / "mine").write_text("mine")
    (training.checkout / "train.sh").write_text("echo changed > $2")
    cli("jobs", "rerun", "t", "-i", f"init={tmp_path / 'mine'}", "--debugger", "env")
    assert (tmp_path / "mine").read_text() == "mine"


def test_bad_options_are_refused(cli, training):
    training.fail()
    for options in (
        ("-p", "typo=1"),
        ("-i", "typo=train.sh"),
        ("-i", "init=typo"),
        ("--folder", "inside"),
        ("--code", "/"),
        ("--pdb", "--dry-run"),
        ("--original", "--code", "."),
    ):
        cli("jobs", "rerun", "t", *options, code=2)
    assert not (training.checkout / "inside").exists()
    cli("jobs", "rerun", "typo", code=5)


def test_a_template_without_a_project_gets_a_local_gpu(cli, training, monkeypatch):
    monkeypatch.setattr(trial_gpus, "scan_local_gpus", lambda: [Gpu("GPU-mine")])
    fail_plain_item(training.voter, Needs(gpus=1), ("printenv", "CUDA_VISIBLE_DEVICES"))
    assert mentions(cli("jobs", "rerun", "p"), "GPU-mine", "jobs retry p")


def test_the_python_debugger_opens_at_an_uncaught_exception(cli, training, tmp_path):
    program = "import pdb, sys; pdb.post_mortem = lambda _: open(sys.argv[1], 'w'); 1 / 0"
    fail_plain_item(training.voter, argv=(sys.executable, "-c", program, str(tmp_path / "debugged")))
    cli("jobs", "rerun", "p", "--pdb", code=1)
    assert (tmp_path / "debugged").exists()


@pytest.mark.parametrize(
    "selection", [("t",), ("t.2",), ("toy",), ("--config", "toy"), ("--type", "training"), ("--all",)]
)
def test_a_dismissal_ends_the_alert(cli, training, url, selection):
    training.fail()
    assert json.loads(cli("jobs", "dismiss", *selection, "--json"))["result"] == 1
    with Client(url) as client:
        assert not client.status().alarms


def test_a_pause_with_pending_work_is_one_alert(cli, voter):
    voter.commit_commands(AddWork("w", "report"))
    cli("pause")
    assert mentions(cli("status", "--check", code=1), "1 alert")


def test_a_dismissal_needs_one_known_target(cli, url):
    for selection in ((), ("t", "--all"), ("--all", "--type", "training")):
        cli("jobs", "dismiss", *selection, code=2)
    with Client(url) as client, pytest.raises(Invalid, match="work_id"):
        client.work_dismiss()
