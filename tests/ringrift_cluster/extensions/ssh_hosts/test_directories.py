"""Directories and training state make a round trip through jobs, on a node and on an SSH host."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.storage import directory_archive
from executors.storage.store import BlobStore
from statemachine.commands.work import RunCommand
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.work import WorkStatus
from statemachine.settings.templates import OutputRule, Template
from statemachine.types import Input, Output
from tests.executors.agents import run_agent_node
from tests.executors.hosts import run_ssh_gateway
from tests.support.sshd import Sshd
from tests.support.waiting import wait_until_async

#: Appends to the state, and writes a directory with the state and with the files of the input `net`, if there is one.
SCRIPT = 'echo step >> "$1/steps"; mkdir -p out/net/empty; cp "$1/steps" out/net; cp inputs/net/steps out/net/before; :'
TEMPLATE = Template(
    ("sh", "-c", SCRIPT, "sh", "{state}"), state=True, outputs=(OutputRule("n*", "weights", directory=True),)
)


def as_inputs(outputs: tuple[Output, ...]) -> tuple[Input, ...]:
    return tuple(Input(output.path, output.digest) for output in outputs)


def check_second_job(outputs: tuple[Output, ...], blobs: BlobStore, place: Path) -> None:
    assert [(output.path, output.kind) for output in outputs] == [("net", "weights"), ("state", TRAINING_STATE)]
    for output in outputs:
        directory_archive.unpack(blobs.path_for_digest(output.digest), place / output.path)
    contents = {str(path.relative_to(place)): path.is_file() and path.read_text() for path in place.glob("*/*")}
    assert contents == {
        "net/before": "step\n",
        "net/empty": False,
        "net/steps": "step\n" * 2,
        "state/steps": "step\n" * 2,
    }


@pytest.mark.system
async def test_on_a_node(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as local:
        cluster = local.cluster
        first = local.assign_job(TEMPLATE)
        await wait_until_async(lambda: cluster.work("w").status is WorkStatus.COMPLETED)
        cluster.add_work("w2", "t", inputs=as_inputs(cluster.state.jobs[first.job].outputs))
        second = cluster.place_work("w2", "n1")
        await wait_until_async(lambda: cluster.work("w2").status is WorkStatus.COMPLETED)
        check_second_job(
            cluster.state.jobs[second.job].outputs, BlobStore(tmp_path / "artifacts"), tmp_path / "unpacked"
        )


@pytest.mark.system
async def test_on_an_ssh_host(server: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(server, tmp_path) as remote:
        first = remote.assign_job("w1", TEMPLATE)
        await remote.wait_for_work_status("w1")
        second = remote.assign_job("w2", TEMPLATE, inputs=as_inputs(remote.cluster.state.jobs[first.job].outputs))
        await remote.wait_for_work_status("w2")
        check_second_job(remote.cluster.state.jobs[second.job].outputs, remote.blobs, tmp_path / "unpacked")


@pytest.mark.system
async def test_a_failed_command_on_an_ssh_host_keeps_its_results(server: Sshd, tmp_path: Path) -> None:
    script = 'mkdir d; echo a > d/a; echo b > "$RINGRIFT_OUT/b"; echo printed; exit 3'
    async with run_ssh_gateway(server, tmp_path) as remote:
        remote.cluster.apply_commands(RunCommand("w", ("sh", "-c", script), 3_600_000))
        job = remote.cluster.place_work("w", "h1")
        await remote.wait_for_work_status("w", WorkStatus.FAILED)
        (archive,) = remote.cluster.state.jobs[job.job].outputs
        directory_archive.unpack(remote.blobs.path_for_digest(archive.digest), tmp_path / "unpacked")
    contents = [(tmp_path / "unpacked/w" / name).read_text() for name in ("d/a", "b", "stdout.log")]
    assert contents == ["a\n", "b\n", "printed\n"]
