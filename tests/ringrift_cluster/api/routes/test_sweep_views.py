"""Lists and counts show a sweep by its lines, and never the item of a shared job."""

from __future__ import annotations

import httpx
import pytest

from ringrift_cluster.api.routes import sweeps
from statemachine.commands.work import CancelWork
from statemachine.feature_levels import SHARED_JOB_NAMES, SUPPORTED_FEATURE_LEVEL
from tests.support.finished_sweeps import run_sweep, start_shared_job
from tests.support.memory_replica import MemoryReplica


@pytest.mark.parametrize("level", [SHARED_JOB_NAMES - 1, SUPPORTED_FEATURE_LEVEL])
@pytest.mark.parametrize(
    "path", ["/search/work", "/search/jobs", "/work", "/jobs?ended=true", "/jobs?status=failed", "/status", "/metrics"]
)
async def test_no_list_has_an_ended_shared_job(client: httpx.AsyncClient, replica: MemoryReplica, path: str) -> None:
    jobs = run_sweep(replica, "rates", (0, 1, 1)), run_sweep(replica, "seeds", (1, 0))
    text = (await client.get(path)).raise_for_status().text
    # The row of a line's job names the shared job, whose directory has the line's log.
    assert not any(f'"{job.work}"' in text for job in jobs)


async def test_the_counts_of_a_sweep_are_those_of_its_lines(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    run_sweep(replica, "rates", (0, 1, 1))
    job = start_shared_job(replica, "live", 4)
    for path in ("/search/work", "/search/jobs"):
        table = (await client.get(path, params={"work_type": "rates", "status": "failed"})).json()
        assert table["total"] == 2
        assert {"live", "rates"} <= set(table["work_types"])
    assert (await client.get("/work/status")).json()["by_type"]["live"] == {"claimed": 4}
    assert [row["job"] for row in (await client.get("/search/jobs?work_type=live")).json()["rows"]] == [job.job]
    assert job.job.startswith("live")


async def test_unfinished_sweeps_precede_the_latest_one(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    replica.advance_time(1_000)
    run_sweep(replica, "early", (0, 0))
    replica.advance_time(1_000)
    run_sweep(replica, "late", (1, 0))
    start_shared_job(replica, "live", 2)
    rows = (await client.get("/sweeps")).json()["sweeps"]
    assert [(row["work_type"], row["by_status"], bool(row["finished_at_ms"])) for row in rows] == [
        ("live", {"claimed": 2}, False),
        ("late", {"completed": 1, "failed": 1}, True),
        ("early", {"completed": 2}, True),
    ]


async def test_a_retry_queues_only_the_failed_lines_of_its_sweep(
    client: httpx.AsyncClient, replica: MemoryReplica, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sweeps, "LINES_PER_PROPOSAL", 2)
    run_sweep(replica, "other", (1, 0))
    run_sweep(replica, "rates", (1, 0, 1, 0, 1))
    reply = (await client.post("/sweeps/retry", json={"work_type": "rates"})).json()
    assert (reply["retried"], reply["skipped"]) == (3, 0)
    replica.commit_commands(CancelWork("rates-1"))
    assert (await client.post("/sweeps/retry", json={"work_type": "rates"})).json()["retried"] == 0
    assert {row["work_type"]: row["by_status"] for row in (await client.get("/sweeps")).json()["sweeps"]} == {
        "rates": {"pending": 2, "completed": 2, "cancelled": 1},
        "other": {"completed": 1, "failed": 1},
    }


@pytest.mark.parametrize("work_type", ["unknown", "selfplay"])
async def test_only_a_sweep_can_be_retried(client: httpx.AsyncClient, work_type: str) -> None:
    assert (await client.post("/sweeps/retry", json={"work_type": work_type})).status_code == 404
