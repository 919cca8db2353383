"""The caches of jobs that run on an SSH host, over a real SSH server."""

from __future__ import annotations

import io
from pathlib import Path

import pytest

from executors.process import job_cache
from ringrift_cluster.extensions.ssh_hosts.remote.server import HostServer
from tests.executors.agent.test_job_caches import FILL_AND_WAIT
from tests.executors.hosts import run_ssh_gateway
from tests.executors.process.test_job_cache import fill_cache, list_names
from tests.support.sshd import Sshd

pytestmark = pytest.mark.system


async def test_a_host_deletes_a_cache_only_after_its_job(server: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(server, tmp_path) as gateway:
        job = gateway.assign_job("w", FILL_AND_WAIT)
        await gateway.wait_for_output(job.job, "up")
        host_server = HostServer(str(gateway.root / "c1/h1"), io.BytesIO())
        caches_dir = host_server.root.path / job_cache.CACHES_DIR
        (used_name,) = list_names(caches_dir)
        fill_cache(caches_dir / "expired", size_bytes=0)
        host_server.delete_old_files(files_bytes=0, checkpoints_s=3600)
        assert list_names(caches_dir) == [used_name]
        (gateway.list_remote_job_dirs()[0] / "go").touch()
        await gateway.wait_for_work_status("w")
        host_server.delete_old_files(files_bytes=1000, checkpoints_s=3600)
        assert job_cache.measure_cache_sizes(caches_dir) == {caches_dir / used_name: 1000}
        host_server.delete_old_files(files_bytes=999, checkpoints_s=3600)
        assert not list_names(caches_dir)
