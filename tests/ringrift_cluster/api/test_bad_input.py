"""Malformed or malicious bodies, paths, IDs and queries get a clear 4xx response and change nothing."""

from __future__ import annotations

import hashlib
import json
from pathlib import Path

import httpx
import msgspec
import pytest

from ringrift_cluster.api.context import Services
from tests.support.memory_replica import MemoryReplica

DEEP = 100_000
JSON = {"content-type": "application/json"}
PACKED = {"content-type": "application/msgpack"}


@pytest.mark.parametrize(
    ("headers", "body"),
    [
        (JSON, b"[" * DEEP),
        (JSON, b'{"x":' + b"[" * DEEP + b"]" * DEEP + b"}"),
        (JSON, b'{"params":{"x":' + b"[" * DEEP + b"]" * DEEP + b"}}"),
        (JSON, b'{"work_type":"\xff"}'),
        (JSON, b'{"work_type":"\\ud800"}'),
        (JSON, b'{"work_type":"a","priority":NaN}'),
        (JSON, b'{"work_type":"a","timeout_seconds":Infinity}'),
        (JSON, b'{"work_type":"a","timeout_seconds":1e999}'),
        (JSON, b'{"work_type":"a","priority":' + b"9" * 5000 + b"}"),
        (JSON, b'{"work_type":"a","config":{"board_type":"hex8","num_players":"' + b"9" * 5000 + b'"}}'),
        (JSON, b'{"work_type":"a","work_id":"a\\u0000b"}'),
        (JSON, b'{"work_type":"a","work_id":"a\\nb"}'),
        (JSON, b'{"work_type":"a","work_id":"../../etc"}'),
        (JSON, b'{"work_type":"a\\u001b[2J"}'),
        (JSON, '{"work_type":"a"}'.encode("utf-16")[:-1]),
        (JSON, b"\x00"),
    ],
    ids=[
        *("deep", "deep unknown", "deep parameter", "no utf-8", "lone surrogate", "nan", "infinity", "1e999"),
        *(
            "5000 digits",
            "5000 digits of players",
            "nul in an id",
            "newline in an id",
            "dots in an id",
            "escape",
            "truncated utf-16",
            "nul",
        ),
    ],
)
async def test_malformed_body_is_rejected(
    headers: dict[str, str], body: bytes, client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    before = replica.machine.index
    answer = await client.post("/work/add", content=body, headers=headers)
    assert (answer.status_code, answer.json()["code"]) == (400, "invalid")
    assert replica.machine.index == before


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
async def test_a_body_as_windows_saves_it_is_decoded(
    encoding: str, client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    body = '{"work_type": "export",\r\n"work_id": "a", "params": {"note": "größe"}}\r\n'.encode(encoding)
    answer = await client.post("/work/add", content=body, headers=JSON)
    assert answer.is_success, answer.text
    assert replica.machine.state.work["a"].spec.params == {"note": "größe"}


@pytest.mark.parametrize("path", ["/propose", "/heartbeat"])
@pytest.mark.parametrize(
    "body",
    [
        b"\x91" * DEEP,
        b"\x81\xa1x" + b"\x91" * DEEP + b"\xc0",
        b"\xdd\xff\xff\xff\xff",
        b"\xa2\xff\xfe",
        b"\xc1",
        msgspec.msgpack.encode([b"\x82\xa1x" + b"\x91" * DEEP + b"\xc0"]),
        msgspec.msgpack.encode({"peer": "gpu-1", "incarnation": float("nan")}),
    ],
    ids=["deep", "deep unknown", "4 G items", "no utf-8", "reserved", "deep command", "nan"],
)
async def test_packed_bodies_are_refused_alike(
    path: str, body: bytes, client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    before = replica.machine.index
    answer = await client.post(path, content=body, headers=PACKED)
    assert (answer.status_code, answer.json()["code"]) == (400, "invalid")
    assert replica.machine.index == before


@pytest.mark.parametrize(
    "query",
    [
        *("wait=nan", "wait=inf", "wait=-1", "wait=1e9", "wait=%00", "index=-1", "index=" + "9" * 5000, "index=1_0"),
        *(
            "limit=0",
            "limit=99999999",
            "limit=1&limit=2",
            "nobody=1",
            "consistency=%FF",
            "&".join("a=1" for _ in "x" * 99),
        ),
    ],
)
async def test_malformed_query_is_rejected(query: str, client: httpx.AsyncClient) -> None:
    answer = await client.get(f"/work?{query}")
    assert (answer.status_code, answer.json()["code"]) == (400, "invalid")


async def test_of_two_keys_of_one_name_in_a_body_the_last_one_counts(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    answer = await client.post("/work/add", content=b'{"work_type":"a","work_id":"x","work_id":"y"}')
    assert answer.status_code == 200
    assert "y" in replica.machine.state.work
    assert "x" not in replica.machine.state.work


@pytest.mark.parametrize(
    "path",
    [
        "/artifacts/../../etc/passwd",
        "/artifacts/%2e%2e%2f%2e%2e%2fetc%2fpasswd",
        "/artifacts/" + "a" * 64 + "%0A",
        "/artifacts/" + "A" * 64,
        "/artifacts/%00",
        "/jobs/..%2f..%2fnode/log",
        "/jobs/%00/log",
        "/jobs/sp-0.1/log?stream=../../../etc/passwd",
        "/settings/../secret",
        "/work/%ff%fe",
    ],
)
async def test_path_traversal_is_rejected(path: str, client: httpx.AsyncClient, tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("nobody reads this")
    answer = await client.get(path)
    assert answer.status_code in (400, 404)
    assert answer.headers["content-type"] == "application/problem+json"
    assert "nobody reads this" not in answer.text


class TestRanges:
    DATA = bytes(range(100))
    DIGEST = hashlib.sha256(DATA).hexdigest()

    @pytest.fixture(autouse=True)
    def stored(self, services: Services) -> None:
        writer = services.files.blobs.writer(1000)
        writer.write(self.DATA)
        writer.commit(self.DIGEST)

    @pytest.mark.parametrize(
        ("asked", "status", "length"),
        [
            ("bytes=0-9", 206, 10),
            ("bytes=90-", 206, 10),
            ("bytes=-5", 206, 5),
            ("bytes=0-" + "9" * 18, 206, 100),
            ("bytes=" + ",".join(f"{n}-{n}" for n in range(0, 100, 2)), 200, 100),
            ("bytes=0-" + "9" * 40, 206, 100),
            ("bytes=9-1", 400, None),
            ("bytes=", 400, None),
            ("lines=1-2", 400, None),
            ("bytes=100-", 416, None),
            ("bytes=-0", 416, None),
        ],
    )
    async def test_one_plain_range_is_honoured_and_nothing_else(
        self, asked: str, status: int, length: int | None, client: httpx.AsyncClient
    ) -> None:
        answer = await client.get(f"/artifacts/{self.DIGEST}", headers={"range": asked})
        assert answer.status_code == status
        if status == 400:
            assert answer.json()["code"] == "invalid"
        elif length is None:
            assert answer.json()["code"] == "range_not_satisfiable"
            assert answer.headers["content-range"] == "bytes */100"
        else:
            assert len(answer.content) == length


async def test_an_answer_shows_what_was_asked_for_as_text_only(client: httpx.AsyncClient) -> None:
    answer = await client.get("/<script>alert(1)</script>\u2028")
    assert answer.status_code == 404
    assert json.loads(answer.content)["code"] == "not_found"
    assert answer.headers["content-type"] == "application/problem+json"
