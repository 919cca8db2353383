"""A command of `run`, a line alone and a line in a shared job keep the same results, however they end."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.agent.runner.steps import commands, shared_lines
from executors.results.command_results import OMISSIONS_FILE
from statemachine.commands.work import CancelWork, RunCommand
from statemachine.feature_levels import COMMAND_RESULTS
from statemachine.jobs.command_results import has_produced_nothing
from statemachine.schema.jobs import Job
from tests.executors.agent.test_sweeps import HOUR_MS, read_results, start_lines, wait_for_cleanup
from tests.executors.agents import AgentNode, run_agent_node
from tests.support.waiting import wait_until_async

pytestmark = [pytest.mark.system, pytest.mark.parametrize("kind", ["run", "alone", "shared"])]


@pytest.fixture(autouse=True)
def wide_window(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_lines, "SHARING_WINDOW_MS", HOUR_MS)


def start_command(node: AgentNode, kind: str, text: str) -> Job:
    """Start the work item `s-1`."""
    if kind != "run":
        return start_lines(node, [text] if kind == "alone" else [text, "true"])
    node.cluster.apply_commands(RunCommand("s-1", ("bash", "-c", text), HOUR_MS))
    return node.cluster.place_work("s-1", "n1")


async def test_a_failed_command_keeps_its_files_and_names_those_that_it_omits(tmp_path: Path, kind: str):
    text = 'ls; echo a > a; echo b > "$RINGRIFT_OUT/b"; echo A=1 > .env; echo start; echo "bad rate" >&2; exit 2'
    async with run_agent_node(tmp_path) as node:
        await wait_for_cleanup(node, start_command(node, kind, text))
        results, (job,) = read_results(node, "s-1"), node.cluster.jobs_of("s-1")
        assert b".env" in results.pop(OMISSIONS_FILE)
        assert results == {"a": b"a\n", "b": b"b\n", "stdout.log": b"start\n", "stderr.log": b"bad rate\n"}
        assert (node.cluster.work("s-1").status, job.exit_code) == ("failed", 2)
        assert ".env" in job.outputs[0].omitted
        assert job.error.splitlines()[0].endswith("bad rate")


@pytest.mark.parametrize(("text", "is_silent"), [("exit 2", True), ("echo a; exit 2", False)])
async def test_results_that_cannot_be_stored_are_not_mistaken_for_silence(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str, text: str, is_silent: bool
):
    async def fail_to_store(*_: object) -> None:
        raise OSError("the disk is full")

    monkeypatch.setattr(commands, "store_archive", fail_to_store)
    async with run_agent_node(tmp_path) as node:
        await wait_for_cleanup(node, start_command(node, kind, text))
        assert has_produced_nothing(node.cluster.jobs_of("s-1")[0]) == is_silent


async def test_the_output_is_whole_beyond_the_limit_of_logs(tmp_path: Path, kind: str):
    async with run_agent_node(tmp_path) as node:
        size_bytes = 2 * node.agent.resources.options.max_log_bytes
        await wait_for_cleanup(node, start_command(node, kind, f"head -c {size_bytes} <(yes)"))
        assert read_results(node, "s-1") == {"stdout.log": b"y\n" * (size_bytes // 2)}


async def test_a_cancelled_command_keeps_its_results(tmp_path: Path, kind: str):
    started = tmp_path / "started"
    async with run_agent_node(tmp_path) as node:
        job = start_command(node, kind, f"echo a > a; echo up; touch {started}; exec sleep 600")
        await wait_until_async(started.exists)
        node.cluster.apply_commands(CancelWork("s-1"))
        await wait_for_cleanup(node, job)
        assert node.cluster.work("s-1").status == "cancelled"
        assert read_results(node, "s-1") == {"a": b"a\n", "stdout.log": b"up\n"}


async def test_a_command_whose_process_had_to_be_killed_has_failed(tmp_path: Path, kind: str):
    async with run_agent_node(tmp_path) as node:
        await wait_for_cleanup(node, start_command(node, kind, "echo a > a; sleep 600 &"))
        (job,) = node.cluster.jobs_of("s-1")
        assert node.cluster.work("s-1").status == "failed"
        assert "'sleep'" in job.error
        assert "`wait`" in job.error
        assert read_results(node, "s-1")["a"] == b"a\n"


@pytest.mark.parametrize("exit_code", [0, 2])
async def test_a_command_ends_at_the_previous_level_too(tmp_path: Path, kind: str, exit_code: int):
    async with run_agent_node(tmp_path, level=COMMAND_RESULTS - 1) as node:
        await wait_for_cleanup(node, start_command(node, kind, f"echo a > a; touch .env; exit {exit_code}"))
        assert [job.exit_code for job in node.cluster.jobs_of("s-1")] == [exit_code]
        assert node.cluster.work("s-1").status == ("failed" if exit_code else "completed")
        if kind != "run" and not exit_code:
            assert read_results(node, "s-1").keys() == {"a", OMISSIONS_FILE}
