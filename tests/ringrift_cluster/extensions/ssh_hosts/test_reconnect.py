"""Jobs on SSH hosts when the connection drops or the SSH server or gateway is killed."""

from __future__ import annotations

import asyncio
import hashlib
import os
from pathlib import Path

import pytest

from executors.jobs.logs import JobLogReader
from executors.process import boot_clock, shim_files
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.types import Input
from tests.executors.agents import GAMES, STUBBORN, build_python_template
from tests.executors.hosts import build_progress_template, run_ssh_gateway
from tests.support.sshd import Sshd
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system


async def test_dropped_connection_is_restored_without_affecting_the_job(server: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(server, tmp_path) as one:
        job = one.assign_job("w1", build_progress_template(tmp_path / "go"))
        await one.wait_for_output(job.job, "beat")
        process = next(iter(one.gateway.hosts["h1"].driver._jobs.values())).process
        one.proxy.closed = True
        one.proxy.cut()
        driver = one.gateway.hosts["h1"].driver
        await wait_until_async(lambda: not driver.is_reachable())
        beats = len(one.cluster.beats)
        await wait_until_async(lambda: one.proxy.refused)
        assert [b.peer for b in one.cluster.beats[beats + 1 :]] == []
        one.proxy.closed = False
        await wait_until_async(driver.is_reachable)
        assert [job.process for job in driver._jobs.values()] == [process]
        (tmp_path / "go").touch()
        await one.wait_for_work_status("w1")
        text = one.folder(job.job).joinpath("stdout.log").read_text()
        assert [int(line.split()[1]) for line in text.splitlines()] == list(range(1, text.count("\n") + 1))
        assert one.cluster.state.work["w1"].attempts == 1


async def test_interrupted_upload_resumes_on_the_next_connection(server: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(server, tmp_path) as one:
        data = os.urandom(6_000_000)
        digest = one.blobs.add(data)
        one.cluster.apply_commands(RegisterArtifact(digest, len(data), "data", "", "gate"))
        one.proxy.cut_after_up = 4_000_000
        code = "import hashlib; print(hashlib.sha256(open('inputs/model','rb').read()).hexdigest())\n" + GAMES
        job = one.assign_job("w1", build_python_template(code), inputs=(Input("model", digest),))
        await one.wait_for_work_status("w1")
        assert digest in JobLogReader(one.data_dir).find_log(job.job).tail()
        assert one.proxy.cuts == 1


async def test_interrupted_fetch_resumes_and_matches_the_remote_file(server: Sshd, tmp_path: Path) -> None:
    code = """
import hashlib, json, os
data = os.urandom(6_000_000)
open("out/big", "wb").write(data)
print(hashlib.sha256(data).hexdigest())
open("result.json", "w").write(json.dumps({"counts": {"games": 1}, "outputs": [{"path": "big", "kind": "games"}]}))
"""

    async with run_ssh_gateway(server, tmp_path) as one:
        one.proxy.cut_after_down = 4_000_000
        job = one.assign_job("w1", build_python_template(code))
        await one.wait_for_work_status("w1")
        (output,) = one.cluster.state.jobs[job.job].outputs
        assert output.digest in JobLogReader(one.data_dir).find_log(job.job).tail()
        assert hashlib.sha256(one.blobs.path(output.digest).read_bytes()).hexdigest() == output.digest
        assert one.proxy.cuts == 1


async def test_a_gateway_that_is_killed_adopts_the_job_by_its_identity(server: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(server, tmp_path) as one:
        job = one.assign_job("w1", build_progress_template(tmp_path / "go"))
        await one.wait_for_output(job.job, "beat")
        (before,) = one.runners
        await one.crash()
        one.start_gateway()
        await one.register_host()
        await wait_until_async(lambda: one.runners)
        (after,) = one.runners
        assert after.process == before.process
        (tmp_path / "go").touch()
        await one.wait_for_work_status("w1")
        assert one.cluster.state.work["w1"].attempts == 1


async def test_an_ssh_server_that_is_killed_and_started_again_finds_the_job_running(
    server: Sshd, tmp_path: Path
) -> None:
    async with run_ssh_gateway(server, tmp_path) as one:
        job = one.assign_job("w1", build_progress_template(tmp_path / "go"))
        await one.wait_for_output(job.job, "beat")
        await asyncio.to_thread(server.kill)
        driver = one.gateway.hosts["h1"].driver
        await wait_until_async(lambda: not driver.is_reachable())
        await asyncio.to_thread(server.start)
        await wait_until_async(driver.is_reachable)
        (tmp_path / "go").touch()
        await one.wait_for_work_status("w1")
        assert one.cluster.state.work["w1"].attempts == 1


async def test_a_lease_that_lapses_ends_the_job_though_gateway_and_connection_are_gone(
    server: Sshd, tmp_path: Path
) -> None:
    async with run_ssh_gateway(server, tmp_path) as one:
        job = one.assign_job("w1", build_python_template(STUBBORN), unique="w1")
        await one.wait_for_output(job.job, "up")
        assert one.list_remote_job_pids()
        await one.crash()
        one.proxy.closed = True
        one.proxy.cut()
        (folder,) = map(str, one.list_remote_job_dirs())
        assert 0 < shim_files.read_lease(folder, 0.0) <= boot_clock.seconds_since_boot() + job.lease_ms / 1000

        def has_ended_by_lease() -> bool:
            # Written at each poll, because a renewal that was in transit may still arrive.
            shim_files.write_lease(folder, boot_clock.seconds_since_boot())
            return not one.list_remote_job_pids()

        await wait_until_async(has_ended_by_lease)
