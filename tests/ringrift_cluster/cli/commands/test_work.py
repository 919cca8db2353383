"""`ringrift-node work`, `jobs` and `logs`."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner

from executors.jobs.job_dir import id_to_file_name
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.commands import jobs as job_commands
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND
from statemachine.commands.jobs import FailJob, ReleaseJob, ReportJob, RestartJob
from statemachine.commands.work import AddWork, CancelWork, ClaimWork, PlaceWork, RetryWork
from statemachine.types import Needs
from tests.support.fake_voters import FakeVoter
from tests.support.messages import mentions
from tests.support.state_machine import join_node


def test_an_item_that_failed_names_the_command_that_shows_its_last_words(cli: Any, voter: FakeVoter) -> None:
    cli("work", "add", "--file", "-", text='{"work_type": "selfplay", "work_id": "w1", "max_attempts": 1}')
    assert "ringrift-node logs" not in cli("work", "show", "w1")
    voter.commit_commands(ClaimWork("c-1", "gpu-1"))
    voter.commit_commands(FailJob("w1.1", 1, "user", "KeyError: 'board'", 1))
    shown = cli("work", "show", "w1")
    assert shown.count("KeyError: 'board'") == 1
    assert "ringrift-node logs w1.1" in shown


def test_an_item_that_runs_says_for_how_long(cli: Any, voter: FakeVoter) -> None:
    cli("work", "add", "selfplay", "--id", "w1")
    voter.commit_commands(ClaimWork("c-1", "gpu-1"), ReportJob("w1.1", 1, "running"))
    voter.advance_time(2_000)
    assert "  2 s" in cli("work", "show", "w1")


def test_jobs_say_how_often_their_program_was_started_again(cli: Any, voter: FakeVoter) -> None:
    cli("work", "add", "selfplay", "--id", "w1")
    voter.commit_commands(ClaimWork("c-1", "gpu-1"))
    voter.commit_commands(RestartJob("w1.1", 1, 2, "cuda", "CUDA error: lost"))
    shown = " ".join(cli("jobs").split())
    assert mentions(shown, "2 cuda")


def test_an_item_names_its_files_and_needs(cli: Any, voter: FakeVoter, tmp_path: Path) -> None:
    options = [
        "-i",
        f"a={'0' * 64}",
        "-i",
        "b=sp-1:games.db",
        "--depends-on",
        "w0,w1",
        "--needs",
        "gpus=1,labels=x,labels=y",
    ]
    voter.commit_commands(*(AddWork(name, "export") for name in ("w0", "w1", "sp-1")))
    cli("work", "add", "export", "--id", "e1", *options)
    row = voter.machine.state.work["e1"]
    assert [i.name for i in row.spec.inputs] == ["a"]
    assert row.spec.depends_on == ("w0", "w1", "sp-1")
    assert row.spec.needs == Needs(gpus=1, labels=("x", "y"))
    assert "nothing" in cli("work", "add", "x", "-i", "a=nothing", code=2)
    assert mentions(cli("work", "add", "x", "--needs", "gpu=1", code=2), "gpu gpus")


def test_many_items_come_from_a_count_a_file_or_stdin(cli: Any, voter: FakeVoter, tmp_path: Path) -> None:
    assert mentions(cli("work", "add", "x", "--id", "n", "--count", "3"), 3)
    assert len(voter.machine.state.work) == 3
    file = tmp_path / "items.json"
    file.write_text('[{"work_type":"x","work_id":"f1"},{"work_type":"x","work_id":"f2"}]')
    cli("work", "add", "--file", f"@{file}")
    cli("work", "add", "--file", "-", text='{"work_type":"x","work_id":"s1"}')
    assert {"f1", "f2", "s1"} < set(voter.machine.state.work)
    file.write_text('[{"work_type":"x","work_id":"f1","priority":1},{"work_type":"x","work_id":"f3"}]')
    assert mentions(cli("work", "add", "--file", str(file), code=1), "f1 conflict")  # the @ is easily forgotten
    assert "none.json" in cli("work", "add", "--file", "none.json", code=2)


def test_items_of_a_table_that_was_saved_as_json_are_read_as_they_were_meant(cli: Any, voter: FakeVoter) -> None:
    cells = (
        '{"work_type":"x","work_id":"t%d","priority":%s,"ttl_seconds":null,"params":{"games":50.0,"rate":0.5,"x":null}}'
    )
    for number, priority in enumerate(("60", "60.0", '"60"')):
        cli("work", "add", "--file", "-", text=cells % (number, priority))
        spec = voter.machine.state.work[f"t{number}"].spec
        assert (spec.priority, spec.ttl_ms, spec.params) == (60, 0, {"games": "50", "rate": "0.5"})
    assert "$[0].priority" in cli("work", "add", "--file", "-", text="[" + cells % (9, "60.5") + "]", code=2)


def test_following_the_log_of_a_queued_item_waits_for_its_job(
    cli: Any, voter: FakeVoter, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start_job(seconds: float) -> None:
        if voter.machine.state.jobs:
            return
        voter.commit_commands(ClaimWork("c-1", "gpu-1"))
        folder = tmp_path / "jobs" / f"{id_to_file_name('w1.1')}-1"
        folder.mkdir(parents=True)
        (folder / "stdout.log").write_text("one\n")
        (folder / "exit.json").write_text("{}")

    monkeypatch.setattr(job_commands, "time", SimpleNamespace(sleep=start_job))
    cli("work", "add", "selfplay", "--id", "w1")
    cli("logs", "w1", code=5)
    assert cli("logs", "w1", "-f") == "one\n"


@pytest.mark.parametrize("outcome", ["running", "failed again", "cancelled"])
def test_following_the_log_of_an_item_waits_for_its_queued_retry(
    cli: Any, voter: FakeVoter, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, outcome: str
) -> None:
    def start_job(number: int) -> FailJob:
        voter.commit_commands(ClaimWork(f"c-{number}", f"gpu-{number}"))
        job = voter.machine.state.jobs[f"w1.{number}"]
        folder = tmp_path / "jobs" / f"{id_to_file_name(job.job)}-{job.fence}"
        folder.mkdir(parents=True)
        (folder / "stdout.log").write_text(f"attempt {number}\n")
        (folder / "exit.json").write_text("{}")
        return FailJob(job.job, job.fence, "user", "KeyError: 'board'", 1)

    def end_wait(seconds: float) -> None:
        if "w1.2" in voter.machine.state.jobs:
            return
        if outcome == "cancelled":
            voter.commit_commands(CancelWork("w1"))
            return
        voter.commit_commands(CancelWork("w1"), RetryWork("w1"))  # A manual retry has no delay.
        failure = start_job(2)
        if outcome == "failed again":
            voter.commit_commands(failure)

    monkeypatch.setattr(job_commands, "time", SimpleNamespace(sleep=end_wait))
    cli("work", "add", "--file", "-", text='{"work_type": "selfplay", "work_id": "w1", "max_attempts": 5}')
    voter.commit_commands(start_job(1))
    assert voter.machine.state.work["w1"].status == "pending"
    assert cli("logs", "w1") == cli("logs", "w1.1", "-f") == "attempt 1\n"
    assert cli("logs", "w1", "-f") == ("attempt 1\n" if outcome == "cancelled" else "attempt 2\n")


@pytest.mark.parametrize("name", ["w1", "w1.1"])
@pytest.mark.parametrize("is_started", [True, False])
def test_following_the_log_of_an_assigned_job_waits_for_its_node(
    cli: Any, voter: FakeVoter, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, is_started: bool
) -> None:
    def end_wait(seconds: float) -> None:
        if not is_started:
            voter.commit_commands(ReleaseJob("w1.1", 1, "the node is stopping"))
            return
        folder = tmp_path / "jobs" / f"{id_to_file_name('w1.1')}-1"
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "stdout.log").write_text("one\n")
        (folder / "exit.json").write_text("{}")

    node = voter.status().node_id
    cli("settings", "set", "template/echo", '{"argv": ["echo"]}')
    voter.commit_commands(join_node(node), AddWork("w1", "misc", template="echo"), PlaceWork("w1", node, 1))
    monkeypatch.setattr(job_commands, "time", SimpleNamespace(sleep=end_wait))
    if is_started:
        assert cli("logs", name, "-f") == "one\n"
    else:
        cli("logs", name, "-f", code=EXIT_NOT_FOUND)


def test_a_failure_that_is_reported_after_the_end_of_the_log_is_shown(
    cli: Any, voter: FakeVoter, url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cli("work", "add", "selfplay", "--id", "w1")
    voter.commit_commands(ClaimWork("c-1", "gpu-1"))
    folder = tmp_path / "jobs" / f"{id_to_file_name('w1.1')}-1"
    folder.mkdir(parents=True)
    (folder / "stdout.log").write_text("one\n")
    (folder / "exit.json").write_text("{}")
    failure = FailJob("w1.1", 1, "user", "KeyError: 'board'", 1)
    monkeypatch.setattr(job_commands, "time", SimpleNamespace(sleep=lambda seconds: voter.commit_commands(failure)))
    result = CliRunner().invoke(app, ["logs", "w1", "-f"], env={"RINGRIFT_API": url})
    assert (result.exit_code, result.stdout) == (0, "one\n")
    assert "w1.1" in result.stderr


def test_following_a_log_ends_if_the_item_is_cancelled_in_the_queue(
    cli: Any, voter: FakeVoter, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(job_commands, "time", SimpleNamespace(sleep=lambda _: voter.commit_commands(CancelWork("w1"))))
    cli("work", "add", "selfplay", "--id", "w1")
    cli("logs", "w1", "-f", code=5)
    assert voter.machine.state.work["w1"].status == "cancelled"


@pytest.mark.parametrize(
    "step", ["ringrift_cluster.cli.app.expand_aliases", "ringrift_cluster.cli.core.context.CliContext.connect"]
)
def test_ctrl_c_before_the_first_request_exits_with_130(cli: Any, monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    def interrupt(*args: object, **options: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(step, interrupt)
    cli("work", "list", code=130)


def test_a_log_is_printed_and_followed_to_its_end(cli: Any, voter: FakeVoter, tmp_path: Path) -> None:
    folder = tmp_path / "jobs" / f"{id_to_file_name('w1.1')}-7"
    folder.mkdir(parents=True)
    (folder / "stdout.log").write_text("one\ntwo\nthree\n")
    (folder / "exit.json").write_text("{}")
    assert cli("logs", "w1.1") == "one\ntwo\nthree\n"
    assert cli("logs", "w1.1", "--tail", "1").strip() == "three"
    assert cli("logs", "w1.1", "-f") == "one\ntwo\nthree\n"
    assert json.loads(cli("logs", "w1.1", "--json")) == {"job": "w1.1", "text": "one\ntwo\nthree\n"}
    assert "unknown.1" in cli("logs", "unknown.1", code=5)


@pytest.mark.parametrize(("tail", "expected"), [(0, ""), (2, "998\n999\n"), (200, "800\n801\n"), (5000, "0\n1\n")])
def test_a_followed_log_starts_at_its_last_lines(
    cli: Any, voter: FakeVoter, tmp_path: Path, tail: int, expected: str
) -> None:
    folder = tmp_path / "jobs" / f"{id_to_file_name('w1.1')}-7"
    folder.mkdir(parents=True)
    (folder / "stdout.log").write_text("".join(f"{number}\n" for number in range(1000)))
    (folder / "exit.json").write_text("{}")
    output = cli("logs", "w1.1", "-f", "--tail", str(tail))
    assert (output[: len(expected)], len(output.splitlines())) == (expected, min(tail, 1000))
