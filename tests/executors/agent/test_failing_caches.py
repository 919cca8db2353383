"""A cache on which jobs keep failing is discarded, but never under a running job."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from executors.agent.failing_caches import FailingCaches
from executors.process import job_cache
from statemachine.schema.work import WorkStatus
from statemachine.settings.templates import Template
from tests.executors.agents import run_agent_node
from tests.support.memory_cluster import PATIENT
from tests.support.waiting import wait_until_async


def add_entry(cache: Path) -> Path:
    job_cache.create_cache(cache)
    entry = job_cache.get_files_dir(cache) / "kernel"
    entry.touch()
    return entry


def test_a_program_that_keeps_failing_discards_the_cache_less_and_less_often(tmp_path: Path) -> None:
    caches, discarding_failures = FailingCaches(tmp_path, tmp_path), []
    caches.record_failure("c", "train")
    caches.record_success("c", "train")
    for number in range(1, 10):
        entry = add_entry(tmp_path / "c")
        caches.record_success("c", "play")
        caches.record_failure("c", "train")
        if not entry.exists():
            discarding_failures.append(number)
    assert discarding_failures == [2, 4, 8]


@pytest.mark.parametrize("is_ssh_host", [False, True])
def test_a_running_job_keeps_its_cache_while_new_jobs_get_another(tmp_path: Path, is_ssh_host: bool) -> None:
    caches, entry = FailingCaches(tmp_path, None if is_ssh_host else tmp_path), add_entry(tmp_path / "c")
    with job_cache.hold_cache_of_order({"cache": str(tmp_path / "c")}):
        for _ in range(3):
            caches.record_failure("c", "play")
        assert entry.exists()
    after_restart = FailingCaches(tmp_path, None)
    assert after_restart.get_directory_name("c") == caches.get_directory_name("c") != "c"
    caches.record_success("c", "train")
    assert entry.exists() == is_ssh_host


@pytest.mark.system
async def test_the_last_attempt_of_an_item_does_not_get_the_torn_entry(tmp_path: Path) -> None:
    script = f"mkdir {tmp_path}/first && touch torn; test ! -e torn && echo games 1"
    template = Template(argv=("/bin/sh", "-c", script), cwd="{cache}", summary="games (?P<games>1)")
    async with run_agent_node(tmp_path, replace(PATIENT, backoff_ms=1)) as node:
        node.assign_job(template)
        for _ in range(2):
            await wait_until_async(lambda: node.cluster.work("w").status is WorkStatus.PENDING)
            node.cluster.advance_clock(1)
            node.cluster.place_work("w", "n1")
        await wait_until_async(lambda: node.cluster.work("w").status is WorkStatus.COMPLETED)
