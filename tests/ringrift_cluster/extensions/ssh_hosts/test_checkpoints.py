"""Checkpoints of jobs that run on an SSH host, over a real SSH server."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from statemachine.commands.artifacts import DropHolder
from statemachine.commands.jobs import FailJob
from statemachine.commands.work import AddWork
from tests.executors.agent.runner.steps import test_checkpoint_fallback as fallback
from tests.executors.agent.runner.steps.test_checkpoint_replication import RESUMES, enable, events, kept, save
from tests.executors.agents import build_python_template
from tests.executors.hosts import run_ssh_gateway
from tests.support.sshd import Sshd
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system


async def test_checkpoints_leave_the_host_while_the_job_runs_and_the_older_one_is_the_fallback(
    server: Sshd, tmp_path: Path
) -> None:
    async with run_ssh_gateway(server, tmp_path) as gateway:
        cluster, directory = gateway.cluster, gateway.root / "c1/h1/checkpoints/w"
        enable(cluster)
        job = gateway.assign_job("w", build_python_template(RESUMES))
        await gateway.wait_for_output(job.job, "up")
        await save(cluster, directory, "1")
        await gateway.crash()
        gateway.start_gateway()
        digests = [await save(cluster, directory, step) for step in "23"]
        await wait_until_async(
            lambda: {cluster.state.artifacts[digest].holders for digest in kept(cluster)} == {("gate",)}
        )
        assert kept(cluster) == digests[::-1]
        cluster.apply_commands(FailJob(job.job, job.fence, "lost", "a test"))
        await wait_until_async(lambda: not gateway.runners)
        shutil.rmtree(directory)  # as on another host
        gateway.blobs.path_for_digest(digests[1]).unlink()
        cluster.apply_commands(DropHolder(digests[1], "gate"))
        cluster.place_work("w", "h1")
        await gateway.wait_for_work_status("w")
        assert cluster.work("w").metrics == {"step": "2"}
        assert len(events(cluster, "CheckpointLost")) == 1
        # An interrupted download of a snapshot is deleted only after the result is committed.
        await wait_until_async(lambda: not gateway.runners)
        assert not list(gateway.data_dir.glob("hosts/h1/jobs/*/*.tar*"))


async def test_an_executable_bit_leaves_the_host_and_is_restored(server: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(server, tmp_path) as gateway:
        cluster, directory = gateway.cluster, gateway.root / "c1/h1/checkpoints/w"
        enable(cluster)
        code = RESUMES.replace('open("checkpoint/step").read()', 'str(os.access("checkpoint/step", os.X_OK))')
        job = gateway.assign_job("w", build_python_template(code))
        await gateway.wait_for_output(job.job, "up")
        digest = await save(cluster, directory, "1")
        (directory / "step").chmod(0o700)
        await cluster.advance_until(lambda: kept(cluster)[0] != digest)
        cluster.apply_commands(FailJob(job.job, job.fence, "lost", "a test"))
        await wait_until_async(lambda: not gateway.runners)
        shutil.rmtree(directory)  # as on another host
        cluster.place_work("w", "h1")
        await gateway.wait_for_work_status("w")
        assert cluster.work("w").metrics == {"step": "True"}


async def test_a_host_falls_back_although_its_torn_directory_is_based_on_the_previous_checkpoint(
    server: Sshd, tmp_path: Path
) -> None:
    async with run_ssh_gateway(server, tmp_path) as gateway:
        cluster = gateway.cluster
        # The third job restores the marker that the host would have if that job had run on another host.
        at_start = f"""
import shutil
marker = os.path.realpath("checkpoint") + "%saved"
if job in ("w.2", "w.3"):
    shutil.copy(*(marker, {str(tmp_path / "marker")!r})[:: 1 if job == "w.2" else -1])
"""
        code = fallback.TORN_SAVE.format(saves=fallback.GOOD_THEN_TORN, at_start=at_start)
        cluster.change_setting("template/t", build_python_template(code))
        cluster.apply_commands(AddWork("w", "task", "", template="t", max_attempts=1))
        await fallback.run_until_finished(cluster, "h1")
        assert (cluster.work("w").grants, cluster.work("w").metrics) == (4, {"state": "good", "found": "state.bin"})
