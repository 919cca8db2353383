"""A program that writes to its inputs cannot damage its node's store."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.jobs import input_files
from executors.storage.store import BlobStore
from statemachine.commands.artifacts import RegisterArtifact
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
    monkeypatch.setattr(input_files, "ALWAYS_COPIED_BYTES", 0)
    blobs.working_copies.measure_room_bytes = lambda: 0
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
