"""The code versions, models, size limits, timeouts and lost results of sweeps, as the command line shows them."""

from __future__ import annotations

import io
import json
from pathlib import Path
from typing import Any

import httpx
import pytest

from executors.text import files as text_files
from ringrift_cluster.cli.commands import sweeps as sweep_commands
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED
from ringrift_cluster.client.operations import sweeps
from ringrift_cluster.protocol.sweeps import WorkProgress
from ringrift_cluster.raft.backup_archive import hash_artifact, read_backup_stream
from statemachine.commands.artifacts import ForgetArtifact
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.sweeps import PlaceLines, ReportLines
from statemachine.commands.work import CancelWork
from statemachine.schema.jobs import Job
from statemachine.schema.work import WorkStatus
from statemachine.settings.projects import ProjectVersion
from statemachine.snapshot_format import SnapshotDamaged
from tests.ringrift_cluster.cli.commands.stored_outputs import CONFIG, Worker
from tests.ringrift_cluster.cli.commands.stored_outputs import here as here
from tests.ringrift_cluster.cli.commands.stored_outputs import worker as worker
from tests.ringrift_cluster.cli.commands.test_sweeps import list_statuses, run_four_lines
from tests.support.fake_voters import FakeVoter
from tests.support.state_machine import define_project, join_node
from tests.support.sweep_steps import add_lines, end_line, name_lines

OLD, NEW = (ProjectVersion(digit * 64, commit=digit * 40) for digit in "ab")


def list_versions(voter: FakeVoter) -> list[str]:
    return [item.spec.version for item in voter.machine.state.work.values()]


def test_a_submission_in_several_requests_has_one_version(worker: Worker, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(sweeps, "MAX_LINES_PER_COMMAND", 1)
    worker.voter.commit_commands(define_project(OLD))

    def update_project(sent: int, total: int) -> None:
        worker.voter.commit_commands(define_project(NEW, OLD))

    assert worker.client.add_sweep("s", ["a", "b"], project="othello", on_progress=update_project).version == OLD.digest
    assert list_versions(worker.voter) == [OLD.digest] * 2


def test_results_name_their_versions_and_a_retry_can_change_them(cli: Any, worker: Worker, here: Path):
    for version, lines in ((OLD, ["a"]), (NEW, ["a", "b"])):
        worker.voter.commit_commands(define_project(version, *{OLD, NEW} - {version}))
        worker.client.add_sweep("s", lines, project="othello")
    worker.voter.commit_commands(CancelWork("s-1"), CancelWork("s-2"))
    for command in ("wait", "get"):
        text = cli("work", command, "--type", "s", code=1)
        assert OLD.title in text
        assert NEW.title in text
    assert OLD.title in cli("work", "show", "s-1")
    cli("jobs", "retry", "s-1")
    assert list_versions(worker.voter) == [OLD.digest, NEW.digest]
    worker.voter.commit_commands(CancelWork("s-1"))
    cli("jobs", "retry", "--type", "s", "--status", "cancelled", "--current-code")
    assert list_versions(worker.voter) == [NEW.digest] * 2


def test_a_line_gets_the_models_that_it_names(cli: Any, worker: Worker):
    digest = worker.add_model(b"weights")
    cli("work", "add", "s", "--each", "-", text=f"true\nplay {{model:{CONFIG}/g9}}", code=2)
    assert not worker.voter.machine.state.work
    reference = f"{{model:{CONFIG}/{digest[:12]}}}"
    cli("work", "add", "s", "--each", "-", text=f"play {reference} {reference} ${{x}} {{a,b}}")
    assert [file.digest for file in worker.voter.machine.state.work["s-1"].spec.inputs] == [digest]


def test_the_api_refuses_a_line_that_only_changes_its_shell(url: str):
    body = {"work_type": "s", "lines": [{"number": 1, "text": "cd src"}]}
    assert httpx.post(f"{url}/sweeps", json=body).json()["code"] == "invalid"


def test_a_sweep_with_lost_results_is_unsuccessful_and_repeats_only_those_lines(cli: Any, worker: Worker):
    run_four_lines(worker)
    cli("work", "wait", "--type", "s")
    worker.voter.commit_commands(ForgetArtifact(worker.client.outputs("s-1").outputs[0].digest))
    result = json.loads(cli("work", "wait", "--type", "s", "--json", code=1))
    assert [item["spec"]["work"] for item in result["unsuccessful"]] == ["s-1", "s-2"]
    cli("jobs", "retry", "--type", "s")
    assert list_statuses(worker.voter) == ["pending", "pending", "completed", "completed"]


def test_a_timeout_ends_only_the_wait(cli: Any, worker: Worker):
    worker.client.add_sweep("s", ["a"])
    assert worker.client.wait_for_work("s", timeout_s=0).unfinished == 1
    cli("work", "wait", "--type", "s", "--timeout", "1ms", code=124)
    assert list_statuses(worker.voter) == ["pending"]


def test_the_reason_of_a_wait_cannot_start_a_line():
    shown: list[str] = []
    progress = WorkProgress("s", {WorkStatus.PENDING: 1}, "a is being drained: x\ns: 1 completed")
    sweep_commands._create_progress_printer(lambda *lines: shown.extend(lines))(progress)
    assert len("\n".join(shown).splitlines()) == len(shown)


@pytest.mark.parametrize("option", ["--each", "--file"])
def test_an_endless_file_is_refused(cli: Any, monkeypatch: pytest.MonkeyPatch, option: str):
    monkeypatch.setattr(text_files, "MAX_TEXT_BYTES", 1 << 20)
    cli("work", "add", "s", option, "@/dev/zero", code=2)
    assert "MiB" in cli("work", "add", "s", option, "-", text="\n" * (2 << 20), code=2)


def test_a_stream_that_is_no_backup_is_not_read_to_its_end():
    stream = io.BytesIO(bytes(4 << 20))
    with pytest.raises(SnapshotDamaged):
        read_backup_stream(stream, hash_artifact)
    assert stream.tell() < 1 << 20


def start_shared_job(voter: FakeVoter) -> Job:
    """Give the first three of four lines to one job, in which the first line has ended."""
    voter.commit_commands(join_node("sweeper"), add_lines(1, 2, 3, 4), PlaceLines(name_lines(1, 2, 3), "sweeper", 1))
    job = voter.machine.state.jobs[voter.machine.state.work["grid-1"].job]
    voter.commit_commands(ReportLines(job.job, job.fence, (end_line(1),)))
    return job


@pytest.mark.parametrize("field", ["job", "work"])
def test_cancelling_a_shared_job_names_the_lines_that_it_cancels(cli: Any, worker: Worker, field: str):
    job = start_shared_job(worker.voter)
    outcomes = json.loads(cli("jobs", "cancel", getattr(job, field), "--json"))["items"]
    assert [outcome["work"] for outcome in outcomes] == ["grid-2", "grid-3"]
    statuses = [worker.voter.machine.state.work[name].status for name in name_lines(1, 2, 3, 4)]
    assert statuses == ["completed", "cancelled", "cancelled", "pending"]
    assert worker.voter.machine.state.jobs[job.job].desired == "stop"


def test_an_ended_shared_job_refers_to_its_sweep(cli: Any, worker: Worker):
    job = start_shared_job(worker.voter)
    worker.voter.commit_commands(ReportLines(job.job, job.fence, (), None, "grid-2"), CompleteJob(job.job, job.fence))
    assert "--type grid" in cli("jobs", "cancel", job.job, code=EXIT_REFUSED)
    assert "--type grid" in cli("jobs", "show", job.job)
