"""The lifetime of job caches on a node."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from executors.agent.node_facts import SWEEP_EVERY_S
from executors.drivers.local import LocalDriver
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.host import DiskSpace
from executors.process import job_cache
from executors.storage.store import BlobStore
from statemachine.schema.work import WorkStatus
from statemachine.settings.templates import Template
from tests.executors.agents import OPTIONS, run_agent_node
from tests.executors.process.test_job_cache import fill_cache, list_names
from tests.support.memory_cluster import PATIENT
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

#: A time of last use at which a cache does not expire.
FUTURE_S = 4e9
SCRIPT = """
head -c 1000 /dev/zero > kernel; echo up; cd {job_dir}
until test -e go; do sleep 0.02; done
echo '{{"counts": {{"games": 1}}}}' > result.json
"""
#: Writes 1,000 bytes to its cache, and completes when the file `go` appears in its job directory.
FILL_AND_WAIT = Template(argv=("/bin/sh", "-c", SCRIPT), cwd="{cache}")


async def test_the_cache_of_an_adopted_job_counts_but_is_evicted_only_after_the_job(tmp_path: Path) -> None:
    caches_dir, blobs = tmp_path / job_cache.CACHES_DIR, BlobStore(tmp_path / "artifacts")
    async with run_agent_node(tmp_path, blobs=blobs) as node:
        job = node.assign_job(FILL_AND_WAIT)
        await node.wait_for_output(job.job, "up")
        await node.crash()
        (used_name,) = list_names(caches_dir)
        fill_cache(caches_dir / "unused", used_s=FUTURE_S)
        blobs.quota_bytes = 500
        await node.restart_agent()
        await wait_until_async(lambda: list_names(caches_dir) == [used_name])
        await node.agent.storage.evictor.evict()
        assert node.agent.resources.store.caches.size_bytes == 1000
        (node.folder(job.job) / "go").touch()
        await wait_until_async(lambda: node.cluster.work("w").status is WorkStatus.COMPLETED)
        await node.agent.storage.evictor.evict()
        await wait_until_async(lambda: not list_names(caches_dir))


async def test_a_long_unused_cache_expires(tmp_path: Path) -> None:
    caches_dir = tmp_path / job_cache.CACHES_DIR
    fill_cache(caches_dir / "expired", used_s=0)
    fill_cache(caches_dir / "recent", used_s=FUTURE_S)
    async with run_agent_node(tmp_path, PATIENT) as node:
        node.cluster.advance_clock(SWEEP_EVERY_S)
        await wait_until_async(lambda: not (caches_dir / "expired").exists())
    assert list_names(caches_dir) == ["recent"]


async def test_a_low_disk_deletes_only_as_many_caches_as_needed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    caches_dir = tmp_path / job_cache.CACHES_DIR
    older_cache = fill_cache(caches_dir / "older", used_s=FUTURE_S)
    fill_cache(caches_dir / "newer", used_s=FUTURE_S + 1)

    def measure_disk_space(_: LocalDriver) -> tuple[DiskSpace, ...]:
        return (DiskSpace(1 if older_cache.exists() else 100, 100),)

    monkeypatch.setattr(LocalDriver, "measure_disk_space", measure_disk_space)
    async with run_agent_node(tmp_path, PATIENT, options=replace(OPTIONS, disk_floor=FreeSpaceThreshold())) as node:
        node.cluster.advance_clock(SWEEP_EVERY_S)
        await wait_until_async(lambda: not older_cache.exists())
    assert list_names(caches_dir) == ["newer"]


async def test_a_job_that_names_an_unusable_cache_fails_because_of_its_node(tmp_path: Path) -> None:
    (tmp_path / job_cache.CACHES_DIR).touch()
    async with run_agent_node(tmp_path) as node:
        job = node.assign_job(FILL_AND_WAIT)
        await wait_until_async(lambda: node.cluster.state.jobs[job.job].error_class)
        assert node.cluster.state.jobs[job.job].error_class == "infrastructure"
