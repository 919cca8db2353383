"""`run` and its routes, with a stand-in for the node that runs the command."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx
import pytest
from msgspec.structs import replace

from executors.results.pipe_errors import COMMAND_HINT
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.commands import run, run_output
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE
from ringrift_cluster.client import Client, Invalid, NewCommand, NotFound, Problem, Unreachable
from ringrift_cluster.operations.permissions.code_selection import UnknownWorkItemError, explain_why_command_needs_admin
from statemachine.commands import Command
from statemachine.commands.checkpoints import CheckpointContents, SaveCheckpoint2
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.jobs import CompleteJob, FailJob, ReportJob
from statemachine.commands.peers import LeavePeer, RemovePeer
from statemachine.commands.work import DEFAULT_COMMAND_TIMEOUT_MS, AddWork, PlaceWork, RetryWork, RunCommand
from statemachine.feature_levels import COMMAND_RESULTS, DEFAULT_TIME_LIMITS, SUPPORTED_FEATURE_LEVEL
from statemachine.types import Needs, Scope
from tests.ringrift_cluster.cli.calls import runner
from tests.support.fake_voters import FakeVoter
from tests.support.state_machine import digest_of, resolve_secret

STDOUT, STDERR = b"out\r\xff\n" * 20_000, b"\x1b[31merr\n"


def act_after_submission(monkeypatch: pytest.MonkeyPatch, act: Callable[[], object]) -> None:
    follow_command, pending_acts = run._follow_command, [act]

    def act_and_follow(*arguments: Any) -> Any:
        if pending_acts:
            pending_acts.pop()()
        return follow_command(*arguments)

    monkeypatch.setattr(run, "_follow_command", act_and_follow)


def execute(
    voter: FakeVoter,
    data_dir: Path,
    error_class: str,
    exit_code: int,
    error: str = "it failed",
    *,
    saves: bool = False,
    is_silent: bool = False,
) -> None:
    """Do what an agent does for the command `r`."""
    voter.commit_commands(PlaceWork("r", "gpu-1", 1))
    job = voter.machine.state.jobs[voter.machine.state.work["r"].job]
    folder = data_dir / "jobs" / f"{job.job}-{job.fence}"
    folder.mkdir(parents=True)
    for name, content in (("stdout.log", STDOUT), ("stderr.log", STDERR), ("exit.json", b"{}")):
        (folder / name).write_bytes(content)
    report: Command = CompleteJob(job.job, job.fence)
    if error_class:
        report = FailJob(job.job, job.fence, error_class, error, exit_code, is_silent=is_silent)
    checkpoint = SaveCheckpoint2(job.job, job.fence, digest_of(job.job), 5, CheckpointContents("a", "a"), final=True)
    voter.commit_commands(ReportJob(job.job, job.fence, "running"), *[checkpoint] * saves, report)


def invoke(url: str, *words: str) -> Any:
    default_id = () if words[:2] == ("--detach", "--id") else ("--id", "r")
    return runner.invoke(app, ["run", *default_id, *words], env={"RINGRIFT_API": url})


@pytest.mark.parametrize(
    ("error_class", "exit_code", "expected"),
    [("", 0, 0), ("user", 3, 3), ("timeout", 143, 124), ("lost", 0, 125), ("preempted", 143, 125)],
)
def test_both_streams_and_the_exit_code_arrive(
    voter: FakeVoter, url: str, tmp_path: Path, monkeypatch: Any, error_class: str, exit_code: int, expected: int
):
    act_after_submission(monkeypatch, lambda: execute(voter, tmp_path, error_class, exit_code))
    result = invoke(url, "--", "prog", "--json", "{x}")
    assert (result.exit_code, result.stdout_bytes) == (expected, STDOUT)
    assert result.stderr_bytes == STDERR if expected < 124 else result.stderr_bytes.startswith(STDERR)
    command = voter.machine.state.work["r"].command
    assert command
    assert command.argv == ("prog", "--json", "{x}")


@pytest.mark.parametrize(("error_class", "is_outcome_unknown"), [("lost", True), ("preempted", False)])
def test_a_command_whose_outcome_is_unknown_is_checked_before_a_retry(
    voter: FakeVoter, url: str, tmp_path: Path, monkeypatch: Any, error_class: str, is_outcome_unknown: bool
):
    act_after_submission(monkeypatch, lambda: execute(voter, tmp_path, error_class, 0))
    earlier_advice, retry_command, _ = invoke(url, "prog").stderr.partition("jobs retry r")
    assert retry_command
    assert ("jobs show r" in earlier_advice) is is_outcome_unknown


def test_a_command_continues_at_the_default_time_limit_and_all_of_its_output_arrives(
    voter: FakeVoter, url: str, tmp_path: Path, monkeypatch: Any
):
    read_status = Client.command_status

    def read_status_while_jobs_run(client: Client, work_id: str) -> Any:
        item = voter.machine.state.work[work_id]
        if not item.grants:
            execute(voter, tmp_path, "timeout", 143, saves=True)
            return replace(read_status(client, work_id), job="r.1")  # As while the first job was running.
        if item.status == "pending":
            voter.pass_time((item.ready_at_ms - voter.machine.state.now_ms) // 1000 + 1)
            execute(voter, tmp_path, "user", 3)
        return read_status(client, work_id)

    monkeypatch.setattr(Client, "command_status", read_status_while_jobs_run)
    result = invoke(url, "prog")
    assert (result.exit_code, result.stdout_bytes, result.stderr_bytes) == (3, 2 * STDOUT, 2 * STDERR)
    assert voter.machine.state.jobs["r.2"].timeout_ms == DEFAULT_COMMAND_TIMEOUT_MS


def test_a_chosen_time_limit_ends_a_command_even_if_it_equals_the_default(
    voter: FakeVoter, url: str, tmp_path: Path, monkeypatch: Any
):
    act_after_submission(monkeypatch, lambda: execute(voter, tmp_path, "timeout", 143, saves=True))
    assert invoke(url, "--timeout", "7d", "prog").exit_code == 124


@pytest.mark.parametrize("level", [COMMAND_RESULTS - 1, SUPPORTED_FEATURE_LEVEL])
def test_run_says_if_the_feature_level_keeps_no_files(url: str, voter: FakeVoter, level: int):
    result = invoke(url, "--detach", "prog")
    assert (result.stdout, "keeps no files" in result.stderr) == ("r\n", level < SUPPORTED_FEATURE_LEVEL)


@pytest.mark.parametrize("level", [DEFAULT_TIME_LIMITS - 1])
def test_a_request_with_the_default_time_limit_can_be_repeated_after_an_upgrade(url: str, voter: FakeVoter):
    with Client(url) as client:
        assert not client.run_command(NewCommand(("prog",), "r")).repeat
        assert client.add_sweep("s", ["true"]).queued == 1
        voter.commit_commands(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
        assert client.run_command(NewCommand(("prog",), "r")).repeat
        assert client.add_sweep("s", ["true", "false"]).queued == 1
    timeouts_ms = [item.spec.timeout_ms for item in voter.machine.state.work.values()]
    assert timeouts_ms == [DEFAULT_COMMAND_TIMEOUT_MS, DEFAULT_COMMAND_TIMEOUT_MS, 0]


@pytest.mark.parametrize(
    ("level", "error_class", "is_silent", "is_known"),
    [
        (SUPPORTED_FEATURE_LEVEL, "", False, True),
        (SUPPORTED_FEATURE_LEVEL, "user", True, True),
        (SUPPORTED_FEATURE_LEVEL, "user", False, False),
        (SUPPORTED_FEATURE_LEVEL, "lost", False, False),
        (COMMAND_RESULTS - 1, "", False, False),
    ],
)
def test_the_log_of_a_departed_node_is_empty_only_if_the_command_printed_nothing(
    voter: FakeVoter, url: str, tmp_path: Path, error_class: str, is_silent: bool, is_known: bool
):
    voter.commit_commands(RunCommand("r", ("prog",), 1_000))
    execute(voter, tmp_path / "other machine", error_class, 1, is_silent=is_silent)
    voter.commit_commands(LeavePeer("gpu-1", 1), RemovePeer("gpu-1"))
    for options in ([], ["-f"]):
        result = runner.invoke(app, ["logs", "r", *options], env={"RINGRIFT_API": url})
        assert (result.exit_code == 0, result.stdout) == (is_known, "")


def test_the_hint_about_pipes_is_printed(voter: FakeVoter, url: str, tmp_path: Path, monkeypatch: Any):
    act_after_submission(monkeypatch, lambda: execute(voter, tmp_path, "user", 1, f"it failed ({COMMAND_HINT})"))
    result = invoke(url, "--", "prog")
    assert result.exit_code == 1
    assert COMMAND_HINT.encode() in result.stderr_bytes


def test_the_output_resumes_after_a_lost_connection(voter: FakeVoter, url: str, tmp_path: Path, monkeypatch: Any):
    read_log = Client.job_log

    def read_one_chunk_and_fail(client: Client, *arguments: Any, **options: Any) -> Any:
        for chunk in read_log(client, *arguments, **options):
            yield chunk
            raise Unreachable(Problem("unreachable", "the connection was lost"))

    monkeypatch.setattr(Client, "job_log", read_one_chunk_and_fail)
    monkeypatch.setattr(run_output, "RETRY_INTERVAL_S", 0)
    act_after_submission(monkeypatch, lambda: execute(voter, tmp_path, "", 0))
    result = invoke(url, "prog")
    assert (result.exit_code, result.stdout_bytes, result.stderr_bytes) == (0, STDOUT, STDERR)


def test_ctrl_c_cancels_a_queued_command(voter: FakeVoter, url: str, monkeypatch: Any):
    act_after_submission(monkeypatch, lambda: signal.raise_signal(signal.SIGINT))
    result = invoke(url, "--json", "prog")
    assert (result.exit_code, json.loads(result.stdout)["exit_code"]) == (130, None)
    assert voter.machine.state.work["r"].status == "cancelled"


def test_detach_prints_the_id_and_stores_the_options(voter: FakeVoter, url: str):
    options = ("--node", "gpu-1", "--gpus", "1", "--needs", "ram_bytes=1GiB", "--timeout", "2h", "-e", "A=b=c")
    assert invoke(url, "--detach", *options, "prog").stdout == "r\n"
    item = voter.machine.state.work["r"]
    assert (item.spec.needs, item.spec.timeout_ms) == (Needs(gpus=1, ram_bytes=2**30, peers=("gpu-1",)), 7_200_000)
    assert httpx.get(f"{url}/work/r").json()["work"]["command"]["env"] == {"A": "b=c"}


def test_only_the_first_command_of_a_batch_is_urgent_in_every_client(voter: FakeVoter, url: str):
    for options in ("--id first", "--id second", "--id explicit --priority 1000", "--id first", "--id second"):
        assert invoke(url, "--detach", *options.split(), "prog").exit_code == 0
    with Client(url) as client:
        client.run_command(NewCommand(("prog",), "client", priority=1000))
    priorities = {name: item.spec.priority for name, item in voter.machine.state.work.items()}
    assert priorities == {"first": 1000, "second": 50, "explicit": 999, "client": 50}


def test_bad_requests_queue_nothing(voter: FakeVoter, url: str):
    for options in (["--needs", "nodes=2"], ["--gpus", "1", "--needs", "gpus=2"], ["--timeout", "0"], ["-e", "A"]):
        assert invoke(url, *options, "prog").exit_code == 2
    assert invoke(url, "--node", "gpu-2", "prog").exit_code == 125
    with Client(url) as client:
        with pytest.raises(NotFound):
            client.run_command(NewCommand(("prog",), project="go"))
        for argv, env in ((("",), {}), (("a\0",), {}), (("a",), {"A=": ""}), (("a",), {"CUDA_VISIBLE_DEVICES": "0"})):
            with pytest.raises(Invalid):
                client.run_command(NewCommand(argv, env=env))
    assert not voter.machine.state.work


def test_the_client_waits_for_the_outcome(voter: FakeVoter, url: str, tmp_path: Path):
    with Client(url) as client:
        command = NewCommand(("prog",), work_id="r")
        assert [client.run_command(command).repeat for _ in range(2)] == [False, True]
        assert not client.command_status("r").finished
        execute(voter, tmp_path, "user", 7)
        status = client.wait_for_command("r")
        assert (status.exit_code, status.job, status.node) == (7, "r.1", "gpu-1")
        client.work_retry("r")
        assert (client.command_status("r").job, client.command_status("r").exit_code) == ("", None)


def test_every_way_to_run_a_command_needs_an_administrator(voter: FakeVoter):
    voter.commit_commands(RunCommand("r", ("prog",), 1_000))
    state = voter.machine.state
    assert RunCommand.required_scope is Scope.ADMIN
    assert explain_why_command_needs_admin(state, RetryWork("r"))
    assert explain_why_command_needs_admin(state, AddWork("copy", "report", template=state.work["r"].spec.template))
    with pytest.raises(UnknownWorkItemError):
        explain_why_command_needs_admin(state, RetryWork("not-replicated-yet"))


@pytest.mark.system
@pytest.mark.parametrize(
    ("script", "exit_code", "queued_ids"),
    [
        ("{run} --id r -- python < lines", EXIT_USAGE, ()),
        ("mkfifo pipe; exec 3<> pipe; cat lines >&3; {run} --id r -- python <&3", EXIT_USAGE, ()),
        ("mkfifo pipe; exec 3<> pipe; {run} --id r -- python <&3", 0, ("r",)),
        ('while read line; do {run} --id "$line" -- python; done < lines', 0, ("a", "b")),
        ('cat lines | while read line; do {run} --id "$line" -- python; done', 0, ("a", "b")),
    ],
    ids=["file", "pipe", "open pipe without data", "loop over a file", "loop over a pipe"],
)
def test_input_for_the_command_is_refused_and_input_of_the_caller_is_left_alone(
    voter: FakeVoter, url: str, tmp_path: Path, script: str, exit_code: int, queued_ids: tuple[str, ...]
):
    (tmp_path / "lines").write_text("a\nb\n")
    command = ["bash", "-c", script.format(run=f"{sys.executable} -m ringrift_cluster run --detach --api {url}")]
    result = subprocess.run(command, cwd=tmp_path, stdin=subprocess.DEVNULL, timeout=60, check=False)
    assert (result.returncode, tuple(sorted(voter.machine.state.work))) == (exit_code, queued_ids)


def test_run_waits_through_an_outage_of_any_length(voter: FakeVoter, url: str, tmp_path: Path, monkeypatch: Any):
    read_status, outage_hours = Client.command_status, [0]

    def read_status_after_outage(client: Client, work_id: str) -> Any:
        if outage_hours[0] < 3:
            outage_hours[0] += 1
            raise Unreachable(Problem("unreachable", "no voter responds"))
        return read_status(client, work_id)

    monkeypatch.setattr(Client, "command_status", read_status_after_outage)
    monkeypatch.setattr(run, "time", SimpleNamespace(monotonic=lambda: 3600 * outage_hours[0], sleep=lambda _: None))
    act_after_submission(monkeypatch, lambda: execute(voter, tmp_path, "user", 3))
    result = invoke(url, "--", "prog")
    assert (result.exit_code, result.stdout_bytes) == (3, STDOUT)
    assert result.stderr.count("ringrift-node:") == 1


def test_a_variable_without_a_value_has_that_of_the_caller(voter: FakeVoter, url: str, monkeypatch):
    monkeypatch.delenv("COLOR", raising=False)
    assert invoke(url, "--detach", "-e", "COLOR", "true").exit_code == EXIT_USAGE
    monkeypatch.setenv("COLOR", "a=b c")
    assert invoke(url, "--detach", "-e", "COLOR", "true").exit_code == 0
    assert resolve_secret(voter.machine.state, voter.machine.state.work["r"].command.env["COLOR"]) == "a=b c"
