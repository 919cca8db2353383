"""Tests of pagination through all running jobs."""

from __future__ import annotations

import httpx
import pytest

from statemachine.commands.work import AddWork, ClaimWork
from tests.support.memory_replica import MemoryReplica

pytestmark = pytest.mark.anyio


async def test_pagination_lists_each_job_once_while_new_jobs_start(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    def begin(number: int) -> None:
        replica.commit_commands(
            AddWork(f"more-{number}", "export"), ClaimWork(f"c-more-{number}", "worker", ("export",))
        )

    for number in range(5):
        begin(number)
    before = set(replica.live_state().index.live_jobs["worker"])
    found: list[str] = []
    after = ""
    for number in range(10, 20):
        page = (await client.get("/jobs", params={"limit": 2, "after": after})).json()
        found += [job["job"] for job in page["active_jobs"]]
        after = page["next"]
        if not after:
            break
        begin(number)
    assert not after
    assert len(found) == len(set(found))
    assert before <= set(found)
