"""A program that writes to its inputs cannot damage its node's store."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.agent.runner.job_runner import JobRunner
from executors.jobs import input_files
from executors.results.linked_input_errors import LINKED_INPUTS_ADVICE
from executors.storage.store import BlobStore
from statemachine.commands import Command
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.jobs import FailJob
from statemachine.schema.work import WorkStatus
from statemachine.settings.templates import Template
from statemachine.types import Input
from tests.executors.agents import AgentNode, run_agent_node
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

DATA = b"weights"
REPORT_SUCCESS = """echo '{{"counts": {{"games": 1}}}}' > {job_dir}/result.json"""


@pytest.fixture
def blobs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> BlobStore:
    monkeypatch.setattr(input_files, "clone_file", lambda source, target: False)
    return BlobStore(tmp_path / "artifacts")


async def complete_job(node: AgentNode, blobs: BlobStore, script: str) -> Path:
    """Run a script that must succeed with the input `$0`, and return the stored file of that input."""
    digest = blobs.add(DATA)
    await node.agent.resources.replica.propose([RegisterArtifact(digest, len(DATA), "other", "", "n1")])
    template = Template(argv=("/bin/sh", "-c", f"{script} && {REPORT_SUCCESS}", "{job_dir}/inputs/init"))
    node.assign_job(template, inputs=(Input("init", digest),))
    await wait_until_async(lambda: node.cluster.work("w").status is WorkStatus.COMPLETED)
    return blobs.path_for_digest(digest)


async def test_a_program_that_saves_over_its_input_leaves_the_store_intact(tmp_path: Path, blobs: BlobStore) -> None:
    async with run_agent_node(tmp_path, blobs=blobs) as node:
        stored_file = await complete_job(node, blobs, 'chmod u+w "$0" && echo trained > "$0"')
        assert stored_file.read_bytes() == DATA


async def test_an_input_without_room_for_a_copy_is_read_only_even_for_root(
    tmp_path: Path, blobs: BlobStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(blobs.working_copies, "make_room", lambda *_, **__: False)
    async with run_agent_node(tmp_path, blobs=blobs) as node:
        stored_file = await complete_job(node, blobs, 'cat "$0" && ! cp /dev/null "$0"')
        assert stored_file.read_bytes() == DATA


@pytest.mark.parametrize("limit", ["quota", "disk"])
async def test_idle_copies_give_way(
    tmp_path: Path, blobs: BlobStore, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    copies = blobs.working_copies
    async with run_agent_node(tmp_path, blobs=blobs) as node:
        stored_file = await complete_job(node, blobs, 'cat "$0"')
        await wait_until_async(lambda: copies.idle_bytes == len(DATA))
        if limit == "quota":
            blobs.quota_bytes = blobs.used_bytes + 1
        else:
            monkeypatch.setattr(blobs.reservations, "measure_room_bytes", lambda *_: 2 - copies.idle_bytes)
        await node.agent.storage.evictor.evict()
        assert copies.idle_bytes == 0
        assert stored_file.exists()


async def fail_job(tmp_path: Path, blobs: BlobStore, monkeypatch: pytest.MonkeyPatch, script: str) -> tuple[str, bool]:
    """Return the error of a script with the input `$0`, and whether the input existed at the time of the report."""
    reports = []
    report_result = JobRunner.report_result_and_clean_up

    async def record_report(runner: JobRunner, command: Command | None) -> None:
        if isinstance(command, FailJob):
            reports.append((command.error, (runner.folder.path / "inputs/init").exists()))
        await report_result(runner, command)

    monkeypatch.setattr(JobRunner, "report_result_and_clean_up", record_report)
    async with run_agent_node(tmp_path, blobs=blobs) as node:
        digest = blobs.add(DATA)
        await node.agent.resources.replica.propose([RegisterArtifact(digest, len(DATA), "other", "", "n1")])
        template = Template(argv=("/bin/sh", "-c", script, "{job_dir}/inputs/init"))
        node.assign_job(template, inputs=(Input("init", digest),))
        await wait_until_async(lambda: bool(reports))
    return reports[0]


@pytest.mark.parametrize(
    ("has_room", "script", "has_advice"),
    [(False, 'echo > "$0"', True), (False, "exit 1", False), (True, "echo Permission denied; exit 1", False)],
)
async def test_only_an_access_error_with_linked_inputs_gets_advice(
    tmp_path: Path, blobs: BlobStore, monkeypatch: pytest.MonkeyPatch, has_room: bool, script: str, has_advice: bool
) -> None:
    monkeypatch.setattr(blobs.working_copies, "make_room", lambda *_, **__: has_room)
    error, _ = await fail_job(tmp_path, blobs, monkeypatch, script)
    assert (LINKED_INPUTS_ADVICE in error) == has_advice


async def test_a_failed_start_deletes_its_inputs_before_it_reports(
    tmp_path: Path, blobs: BlobStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_to_start(*arguments: object) -> None:
        raise OSError("mock")

    monkeypatch.setattr("executors.process.shim_client.start_shim", fail_to_start)
    _, has_inputs = await fail_job(tmp_path, blobs, monkeypatch, "true")
    assert not has_inputs
