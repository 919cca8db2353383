"""`work add --each`, `work wait` and `work get --type`, with a stand-in for the node that runs the lines."""

from __future__ import annotations

import json
import random
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ringrift_cluster.cli.commands import jobs
from ringrift_cluster.client import Client, Conflict, Invalid, proposals
from ringrift_cluster.client.operations import sweeps
from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.commands.sweeps import MAX_LINE_CHARS, LineOutcome, PlaceLines, ReportLines
from statemachine.commands.work import AddWork, CancelWork, RunCommand
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.types import Output
from tests.ringrift_cluster.cli.commands.stored_outputs import Worker, contents, sha256
from tests.ringrift_cluster.cli.commands.stored_outputs import here as here
from tests.ringrift_cluster.cli.commands.stored_outputs import worker as worker
from tests.support.fake_voters import FakeVoter


def list_lines(voter: FakeVoter) -> dict[str, str]:
    return {name: item.line for name, item in voter.machine.state.work.items() if item.line}


def list_statuses(voter: FakeVoter) -> list[str]:
    return [item.status for item in voter.machine.state.work.values() if item.line]


def share_job(voter: FakeVoter, count: int) -> tuple[str, int]:
    voter.commit_commands(PlaceLines(tuple(f"s-{number}" for number in range(1, count + 1)), "gpu-1", 1))
    job = voter.machine.state.jobs[voter.machine.state.work["s-1"].job]
    return job.job, job.fence


def run_four_lines(worker: Worker, *, does_last_fail: bool = False) -> None:
    """Run the sweep `s`, whose first two lines have results."""
    worker.client.add_sweep("s", ["a", "b", "c", "d"])
    key = share_job(worker.voter, 4)
    data = worker.pack({"s-1/stdout.log": b"one", "s-1/result": b"1", "s-2/result": b"2"})
    outcomes = tuple(LineOutcome(f"s-{number}", 1, has_results=number < 3) for number in (1, 2, 3))
    worker.voter.commit_commands(
        ReportLines(*key, outcomes, Output("lines", sha256(data), len(data), SWEEP_RESULTS), "s-4"),
        FailJob(*key, "user", "it broke", 3) if does_last_fail else CompleteJob(*key),
    )
    (worker.folder / "archive").write_bytes(data)
    worker.client.upload(worker.folder / "archive")


@pytest.mark.parametrize(("encoding", "newline"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n")])
def test_each_command_keeps_its_text_and_its_line_number(cli: Any, voter: FakeVoter, here: Path, encoding, newline):
    lines = ["awk '{print $1}' \"é\u2028\"", "", "  # comment", "\techo {out} \\\\ "]
    Path("{a}.txt").write_bytes(newline.join(lines).encode(encoding))
    cli("work", "add", "s", "--each", "{a}.txt", "--needs=gpus=1,ram_bytes=8B", "--timeout=50ms", "--priority=7")
    assert list_lines(voter) == {"s-1": lines[0], "s-4": lines[3].strip()}
    spec = voter.machine.state.work["s-4"].spec
    assert (spec.needs.gpus, spec.needs.ram_bytes, spec.timeout_ms, spec.priority) == (1, 8, 50, 7)


@pytest.mark.parametrize(
    "line",
    ["echo a \\", "a\0b", "x" * (MAX_LINE_CHARS + 1), "export A=1", "play {model:hex8_2p/g9}"],
    ids=["continued", "nul", "long", "state", "model"],
)
def test_an_invalid_line_queues_nothing_even_if_it_belongs_to_a_later_request(cli: Any, voter: FakeVoter, line: str):
    assert "1501" in cli("work", "add", "s", "--each", "-", text="true\n" * 1500 + line, code=2)
    assert not voter.machine.state.work


@pytest.mark.parametrize(
    "words", [["selfplay"], ["bad name"], ["s", "--project=none"], ["s", "--needs=nodes=2"], ["s", "--needs=peers=x"]]
)
def test_invalid_options_queue_nothing(cli: Any, voter: FakeVoter, words: list[str]):
    cli("work", "add", *words, "--each", "-", text="true", code=5 if "none" in words[-1] or "peers" in words[-1] else 2)
    assert not voter.machine.state.work


@pytest.mark.parametrize("lines", ["true", [], ["# nothing", ""], [["echo", "a"]]])
def test_a_sweep_needs_a_list_with_a_command(worker: Worker, lines: Any):
    with pytest.raises(Invalid):
        worker.client.add_sweep("s", lines)


@pytest.mark.parametrize("seed", range(3))
def test_repeating_an_interrupted_submission_queues_each_line_once(worker: Worker, seed: int):
    rng = random.Random(seed)
    lines = ["𝄞" * rng.choice((0, 1, 100, MAX_LINE_CHARS)) for _ in range(20)]

    def interrupt(sent: int, total: int) -> None:
        raise InterruptedError

    with pytest.raises(InterruptedError):
        worker.client.add_sweep("s", lines, on_progress=interrupt)
    earlier_count = len(list_lines(worker.voter))
    result = worker.client.add_sweep("s", lines)
    assert list_lines(worker.voter) == {f"s-{number}": line for number, line in enumerate(lines, 1) if line}
    assert (result.existing, result.queued) == (earlier_count, len(list_lines(worker.voter)) - earlier_count)
    assert result.queued


def test_a_changed_line_refuses_the_new_lines_too(worker: Worker):
    worker.client.add_sweep("s", ["", "a"])
    with pytest.raises(Conflict):
        worker.client.add_sweep("s", ["new", "b"])
    assert list_lines(worker.voter) == {"s-2": "a"}


def test_the_wait_ends_with_the_last_item_and_lists_the_unsuccessful_ones(cli: Any, worker: Worker, monkeypatch):
    monkeypatch.setattr(sweeps, "MAX_POLL_PAUSE_S", 0.0)
    run_four_lines(worker, does_last_fail=True)
    worker.client.add_sweep("s", ["a", "b", "c", "d", "e", "f"])
    unfinished_counts = []

    def cancel_next_line(progress: Any) -> None:
        unfinished_counts.append(progress.unfinished)
        worker.voter.commit_commands(CancelWork(f"s-{4 + progress.unfinished}"))

    progress = worker.client.wait_for_work("s", on_progress=cancel_next_line)
    assert (unfinished_counts, progress.by_status) == ([2, 1], {"completed": 3, "failed": 1, "cancelled": 2})
    result = json.loads(cli("work", "wait", "--type", "s", "--json", code=1))
    assert [item["spec"]["work"] for item in result["unsuccessful"]] == ["s-4", "s-5", "s-6"]
    assert "it broke" in cli("work", "wait", "--type", "s", code=1)
    cli("work", "wait", "--type", "mistyped", code=5)


def test_a_retry_by_type_repeats_only_the_failed_lines(cli: Any, worker: Worker):
    run_four_lines(worker, does_last_fail=True)
    result = json.loads(cli("jobs", "retry", "--type", "s", "--json"))
    assert [item["work"] for item in result["items"]] == ["s-4"]
    assert list_statuses(worker.voter) == ["completed"] * 3 + ["pending"]


def test_the_log_of_a_shared_job_belongs_only_to_its_last_line(worker: Worker, monkeypatch: pytest.MonkeyPatch):
    worker.client.add_sweep("s", ["true"] * 3)
    key = share_job(worker.voter, 3)
    assert [worker.client.work(f"s-{number}").jobs for number in (1, 2, 3)] == [[], [], []]
    report = ReportLines(*key, (LineOutcome("s-1", 1),), None, "s-2")
    monkeypatch.setattr(jobs, "time", SimpleNamespace(sleep=lambda _: worker.voter.commit_commands(report)))
    assert jobs._resolve_job_id(worker.client, "s-1", wait=True) == "s-1.1"
    assert jobs._resolve_job_id(worker.client, "s-2", wait=True) == key[0]


def test_the_wait_names_a_silent_node_that_holds_lines(worker: Worker):
    worker.client.add_sweep("s", ["true"] * 3)
    share_job(worker.voter, 3)
    assert not worker.client.work_progress("s").why
    worker.voter.pass_time(60)
    assert "gpu-1" in worker.client.work_progress("s").why


def test_the_wait_prints_the_command_that_resumes_a_cancelled_sweep(cli: Any, worker: Worker):
    worker.client.add_sweep("s", ["true"] * 2)
    cli("jobs", "cancel", "--type", "s", "--yes")
    cli(*cli("work", "wait", "--type", "s", code=1).split("`")[-2].split()[1:])
    assert list_statuses(worker.voter) == ["pending"] * 2


def test_cancelling_a_sweep_takes_few_requests_and_stops_its_shared_job(cli: Any, worker: Worker, monkeypatch):
    monkeypatch.setattr(proposals, "COMMANDS_PER_REQUEST", 10)
    worker.client.add_sweep("s", ["true"] * 25)
    job, _ = share_job(worker.voter, 3)
    running = json.loads(cli("work", "list", "--status", "claimed,running", "--json"))["items"]
    assert [item["spec"]["work"] for item in running] == ["s-3", "s-2", "s-1"]
    assert worker.client.work("s-2").job.job == job
    index = worker.voter.status().applied
    cli("jobs", "cancel", "--type", "s", "--yes")
    assert worker.voter.status().applied == index + 3
    assert set(list_statuses(worker.voter)) == {"cancelled"}
    assert worker.voter.machine.state.jobs[job].desired == "stop"


def test_each_line_gets_its_own_directory_and_nothing_is_replaced(cli: Any, worker: Worker, here: Path):
    run_four_lines(worker)
    cli("work", "wait", "--type", "s")
    expected = {"s/s-1/stdout.log": b"one", "s/s-1/result": b"1", "s/s-2/result": b"2"}
    for unchanged_count in (0, 2):
        assert json.loads(cli("work", "get", "--type", "s", "--json"))["unchanged_files"] == unchanged_count
        assert contents(here) == expected
    Path("s/s-2").rename("moved")
    assert json.loads(cli("work", "get", "--type", "s", "--json"))["unchanged_files"] == 1
    Path("s/s-1/result").write_bytes(b"edited")
    before = contents(here)
    assert "s-1" in cli("work", "get", "--type", "s", code=2)
    assert contents(here) == before


def test_one_line_is_downloaded_without_the_others_of_its_archive(cli: Any, worker: Worker, here: Path):
    run_four_lines(worker)
    cli("work", "get", "s-1", "--out", ".")
    cli("work", "get", "s-1", "--out", ".")
    cli("work", "get", "s-2", "--out", ".", code=2)
    cli("work", "get", "s-2", "s-2", code=2)
    assert contents(here) == {"stdout.log": b"one", "result": b"1"}


def test_an_incomplete_sweep_is_downloaded_but_is_no_success(cli: Any, worker: Worker, here: Path):
    run_four_lines(worker, does_last_fail=True)
    cli("work", "get", "--type", "s", code=1)
    assert len(contents(here)) == 3


def test_items_of_a_template_are_downloaded_by_type(cli: Any, worker: Worker, here: Path):
    worker.complete("a/b", {"result": b"1"}, "file")
    worker.complete("a-b", {"result": b"2"}, "file")
    cli("work", "get", "--type", "other", "--out", "all")
    assert contents(here) == {"all/a%2Fb/result": b"1", "all/a-b/result": b"2"}
    cli("work", "get", "--type", "mistyped", code=5)
    cli("work", "get", code=2)


def test_an_item_without_outputs_names_the_command_that_explains_it(cli: Any, worker: Worker, url: str):
    run_four_lines(worker, does_last_fail=True)
    worker.voter.commit_commands(AddWork("queued", "other"), RunCommand("command", ("true",), 1000))
    for work, command in {"s-3": "logs", "s-4": "logs", "queued": "why", "command": "why"}.items():
        assert f"{command} {work}" in cli("work", "get", work, code=5)
    with Client(url) as client:
        assert client.work_progress("other").why


@pytest.mark.parametrize(
    ("words", "command"),
    [("add s -- echo hi", "run --"), ("cancel --type s", "jobs cancel"), ("retry --type s", "jobs retry")],
)
def test_a_misplaced_request_names_the_command_that_serves_it(cli: Any, words: str, command: str):
    assert f"ringrift-node {command}" in cli("work", *words.split(), code=2)
