"""Tests of searching and downloading a job's whole log."""

from __future__ import annotations

from pathlib import Path

import httpx
import pytest

from executors.jobs.job_dir import JobDir
from executors.jobs.log_search import LIMIT_NOTE
from executors.jobs.logs import MAX_TAIL_BYTES
from tests.support.memory_replica import MemoryReplica

LOG = "/jobs/sp-0.1/log?stream=stderr"
ROTATED = b"Error: first \xff\n" + b"filler line\n" * 100_000
CURRENT = "ÉRROR: accents\nerror: a.*b\nerror: unfinished".encode()


@pytest.fixture(autouse=True)
def log_files(client: httpx.AsyncClient, replica: MemoryReplica, tmp_path: Path) -> None:
    folder = JobDir(tmp_path, "sp-0.1", replica.machine.state.jobs["sp-0.1"].fence).path
    folder.mkdir(parents=True)
    (folder / "stderr.log.1").write_bytes(ROTATED)
    (folder / "stderr.log").write_bytes(CURRENT)


async def test_a_search_covers_the_whole_log_and_is_literal(client: httpx.AsyncClient) -> None:
    async def matches(query: str) -> list[str]:
        return (await client.get(f"{LOG}&{query}")).text.splitlines()

    assert await matches("search=ERROR") == ["Error: first \ufffd", "error: a.*b", "error: unfinished"]
    assert await matches("search=error&tail=1") == ["error: unfinished"]
    assert await matches("search=érror") == ["ÉRROR: accents"]
    assert await matches("search=.*") == ["error: a.*b"]
    note, *many_matches = await matches("search=filler&tail=100000")
    assert note == LIMIT_NOTE.rstrip()
    assert set(many_matches) == {"filler line"}
    assert len(many_matches) == MAX_TAIL_BYTES // len("filler line\n")


async def test_a_download_has_every_byte(client: httpx.AsyncClient) -> None:
    assert (await client.get(f"{LOG}&whole=true")).content == ROTATED + CURRENT
    assert (await client.get("/jobs/sp-0.1/log?whole=true")).content == b""


@pytest.mark.parametrize(
    "query",
    [
        "follow=true&search=x",
        "whole=true&search=x",
        "follow=true&whole=true",
        "follow=true&tail=5",
        "whole=true&tail=5",
        "offset=5",
        "follow=true&plain=true",
    ],
)
async def test_modes_cannot_be_combined(client: httpx.AsyncClient, query: str) -> None:
    assert (await client.get(f"{LOG}&{query}")).json()["code"] == "invalid"
