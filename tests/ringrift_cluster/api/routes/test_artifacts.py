"""Tests of the file and log routes: range requests, verified uploads, and logs of jobs on other nodes."""

from __future__ import annotations

import errno
import hashlib
import os
import time
from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import msgspec
import pytest

from executors.jobs.job_dir import id_to_file_name
from executors.storage.limits import RateLimiter
from executors.storage.store import BlobStore
from executors.storage.upload import ABANDONED_S, UploadBusy, UploadReceiver
from executors.storage.writers import BlobWriter
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from ringrift_cluster.api.forward import ForwardBody
from ringrift_cluster.api.limits import ApiLimits
from ringrift_cluster.relay.protocol import KEEPALIVE_FRAME, ResponseHead, encode_frame, encode_message
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import PeerFacts
from tests.support.memory_replica import MemoryReplica

BODY = bytes(range(256)) * 20_000
DIGEST = hashlib.sha256(BODY).hexdigest()


async def test_an_upload_is_verified_registered_and_served(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica
) -> None:
    stored = await client.put(f"/artifacts/{DIGEST}?kind=model&config=hex8_2p", content=BODY)
    assert stored.status_code == 201
    assert stored.json() == {
        "digest": DIGEST,
        "size_bytes": len(BODY),
        "new": True,
        "index": replica.machine.index,
    }
    row = replica.machine.state.artifacts[DIGEST]
    assert (row.kind, row.config, row.holders, row.size_bytes) == ("model", "hex8_2p", ("a",), len(BODY))
    assert (await client.get(f"/artifacts/{DIGEST}")).content == BODY
    again = await client.put(f"/artifacts/{DIGEST}?kind=model", content=BODY)
    assert again.json()["new"] is False


async def test_an_initial_model_is_generation_0_and_needs_a_config(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica
) -> None:
    async def upload(query: str) -> int:
        return (await client.put(f"/artifacts/{DIGEST}?initial=true&{query}", content=BODY)).status_code

    assert [await upload("kind=model"), await upload("kind=file&config=hex8_2p")] == [400, 400]
    assert services.files.blobs.path(DIGEST) is None
    assert await upload("kind=model&config=untrained") == 201
    assert replica.machine.state.models[DIGEST].generation == 0


async def test_a_file_is_served_in_ranges_and_described_by_head(client: httpx.AsyncClient, services: Services) -> None:
    services.files.blobs.add(BODY)
    part = await client.get(f"/artifacts/{DIGEST}", headers={"range": "bytes=1000-1999"})
    assert part.status_code == 206
    assert part.content == BODY[1000:2000]
    assert part.headers["content-range"] == f"bytes 1000-1999/{len(BODY)}"
    tail = await client.get(f"/artifacts/{DIGEST}", headers={"range": "bytes=-10", "if-range": f'"{DIGEST}"'})
    assert (tail.status_code, tail.content) == (206, BODY[-10:])
    beyond = await client.get(f"/artifacts/{DIGEST}", headers={"range": f"bytes={len(BODY)}-"})
    assert beyond.status_code == 416
    head = await client.head(f"/artifacts/{DIGEST}")
    assert (head.status_code, head.headers["content-length"], head.content) == (200, str(len(BODY)), b"")
    assert head.headers["etag"] == f'"{DIGEST}"'
    assert head.headers["cache-control"].startswith("private"), (
        "a shared cache would give it to callers without a token"
    )


async def test_downloads_respect_the_rate_limit(client: httpx.AsyncClient, services: Services) -> None:
    taken: list[int] = []

    class Counted(RateLimiter):
        async def wait_for_bandwidth(self, size_bytes: int) -> None:
            taken.append(size_bytes)

    services.files.gate.limiter = Counted()
    services.files.blobs.add(BODY)
    assert (await client.get(f"/artifacts/{DIGEST}")).content == BODY
    assert sum(taken) == len(BODY)


async def test_upload_with_digest_mismatch_is_rejected_and_discarded(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica, tmp_path: Path
) -> None:
    before = replica.machine.index
    answer = await client.put(f"/artifacts/{DIGEST}", content=BODY[:-1])
    assert (answer.status_code, answer.json()["code"]) == (422, "digest_mismatch")
    assert services.files.blobs.path(DIGEST) is None
    assert replica.machine.index == before
    assert not list((tmp_path / "blobs" / "partial").iterdir())


async def test_an_upload_over_the_quota_is_refused(
    client: httpx.AsyncClient, services: Services, tmp_path: Path
) -> None:
    services.limits = ApiLimits(upload_bytes=1_000_000)

    async def unannounced():  # type: ignore[no-untyped-def]
        for at in range(0, len(BODY), 65_536):
            yield BODY[at : at + 65_536]

    for content in (BODY, unannounced()):
        answer = await client.put(f"/artifacts/{DIGEST}", content=content)
        assert (answer.status_code, answer.json()["code"]) == (413, "too_large")
    assert not list((tmp_path / "blobs" / "partial").iterdir())


async def test_a_file_comes_in_pieces_that_must_fit(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica, tmp_path: Path
) -> None:
    url, size, half = f"/artifacts/{DIGEST}", len(BODY), len(BODY) // 2

    async def put(part: str, content: bytes, **query: str) -> tuple[int, dict[str, object]]:
        answer = await client.put(url, content=content, params=query, headers={"content-range": f"bytes {part}/{size}"})
        return answer.status_code, answer.json()

    status, answer = await put(f"0-{half - 1}", BODY[:half])
    assert (status, answer["code"]) == (404, "not_found"), "what it is must be known, or said"
    assert await put(f"0-{half - 1}", BODY[:half], kind="games") == (202, {"received_bytes": half, "stored": False})
    status, answer = await put(f"{half + 1}-{size - 1}", BODY[half + 1 :], kind="games")
    assert (status, answer["code"]) == (409, "out_of_step")
    assert (await client.get(f"{url}/upload")).json() == {"received_bytes": half, "stored": False}
    for wrong in ("5-4", "0-10", f"{half}-{size}", "x"):
        status, answer = await put(wrong, BODY[half:], kind="games")
        assert (status, answer["code"]) == (400, "invalid"), wrong
    assert services.files.blobs.path(DIGEST) is None
    (unfinished,) = (tmp_path / "blobs" / "partial").glob("push-*")
    unfinished.write_bytes(BODY)  # as after a stop between the last byte and its verification
    status, answer = await put("*", b"", kind="games")
    assert (status, answer["new"]) == (201, True)
    assert replica.machine.state.artifacts[DIGEST].holders == ("a",)
    assert (await client.get(f"{url}/upload")).json() == {"received_bytes": 0, "stored": True}


async def test_invalid_chunks_are_discarded_without_affecting_other_uploads(
    client: httpx.AsyncClient, services: Services, tmp_path: Path
) -> None:
    headers = {"content-range": f"bytes 0-{len(BODY) - 1}/{len(BODY)}"}
    answer = await client.put(f"/artifacts/{DIGEST}?kind=games", content=bytes(len(BODY)), headers=headers)
    assert (answer.status_code, answer.json()["code"]) == (422, "digest_mismatch")
    assert not list((tmp_path / "blobs" / "partial").iterdir())

    async def piece() -> AsyncIterator[bytes]:
        yield BODY[:10]

    assert await services.files.uploads.receive_chunk(DIGEST, "one", 0, len(BODY), piece()) == (10, False)
    assert services.files.uploads.count_received_bytes(DIGEST, "another") == 0


async def test_abandoned_uploads_do_not_block_new_uploads(tmp_path: Path) -> None:
    uploads = UploadReceiver(BlobStore(tmp_path), max_uploads=2)

    async def piece() -> AsyncIterator[bytes]:
        yield BODY[:10]

    for sender in ("one", "two"):
        await uploads.receive_chunk(DIGEST, sender, 0, len(BODY), piece())
    with pytest.raises(UploadBusy):
        await uploads.receive_chunk(DIGEST, "three", 0, len(BODY), piece())
    assert await uploads.receive_chunk(DIGEST, "two", 10, len(BODY), piece()) == (20, False)
    for path in (tmp_path / "partial").glob("push-*"):
        os.utime(path, (0, time.time() - ABANDONED_S))
    assert await uploads.receive_chunk(DIGEST, "three", 0, len(BODY), piece()) == (10, False)
    assert await uploads.receive_chunk(DIGEST, "one", 10, len(BODY), piece()) == (20, False)


async def test_pieces_over_the_limit_or_the_quota_are_refused_at_the_first_byte(
    client: httpx.AsyncClient, services: Services
) -> None:
    services.limits = ApiLimits(upload_bytes=1_000_000)
    headers = {"content-range": "bytes 0-9/1000001"}
    answer = await client.put(f"/artifacts/{DIGEST}?kind=games", content=bytes(10), headers=headers)
    assert (answer.status_code, answer.json()["code"]) == (413, "too_large")
    services.files.blobs.quota_bytes = 1_000
    headers = {"content-range": "bytes 0-9/2000"}
    answer = await client.put(f"/artifacts/{DIGEST}?kind=games", content=bytes(10), headers=headers)
    assert (answer.status_code, answer.json()["code"]) == (507, "no_room")


async def test_a_full_disk_is_named_and_keeps_nothing_of_the_upload(
    client: httpx.AsyncClient, services: Services, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(self: BlobWriter, data: bytes) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(BlobWriter, "write", full)
    answer = await client.put(f"/artifacts/{DIGEST}?kind=games", content=BODY)
    assert (answer.status_code, answer.json()["code"]) == (507, "no_room")
    assert not list((tmp_path / "blobs" / "partial").iterdir())


async def test_a_file_that_is_elsewhere_names_its_holders(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    digest = next(iter(replica.machine.state.artifacts))
    nobody = await client.get(f"/artifacts/{digest}")
    assert (nobody.status_code, nobody.json()["code"]) == (404, "not_found")
    assert digest in nobody.json()["detail"]
    assert "http://" not in nobody.json()["detail"]
    facts = PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL)
    replica.commit_commands(
        JoinPeer(peer="worker", incarnation=1, boot_id="b", role="follower", address="http://w:1", facts=facts)
    )
    held = await client.get(f"/artifacts/{digest}")
    assert "http://w:1" in held.json()["detail"]
    assert (await client.get(f"/artifacts/{digest}/info")).json()["holders"] == [["worker", "http://w:1"]]


@pytest.mark.parametrize("name", ["short", "Z" * 64, DIGEST.upper()])
async def test_invalid_digest_is_rejected(name: str, client: httpx.AsyncClient) -> None:
    for answer in (await client.get(f"/artifacts/{name}"), await client.put(f"/artifacts/{name}", content=b"x")):
        assert (answer.status_code, answer.json()["code"]) == (400, "invalid")


def log_of(data_dir: Path, job: str, text: str, fence: int = 1) -> None:
    folder = data_dir / "jobs" / f"{id_to_file_name(job)}-{fence}"
    folder.mkdir(parents=True)
    (folder / "stdout.log").write_text(text)
    (folder / "exit.json").write_text("{}")


async def test_a_log_is_tailed_where_it_is(client: httpx.AsyncClient, replica: MemoryReplica, tmp_path: Path) -> None:
    log_of(tmp_path, "sp-0.1", "".join(f"line {n}\n" for n in range(500)), replica.machine.state.jobs["sp-0.1"].fence)
    tail = await client.get("/jobs/sp-0.1/log?tail=2")
    assert tail.headers["content-type"].startswith("text/plain")
    assert tail.text == "line 498\nline 499\n"
    followed = await client.get("/jobs/sp-0.1/log?follow=true")
    assert followed.text.count("\n") == 500


async def test_a_log_on_another_node_is_fetched_from_there(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica, tmp_path: Path
) -> None:
    replica.commit_commands(
        JoinPeer(
            peer="w-9",
            incarnation=1,
            boot_id="b",
            role="follower",
            address="http://w-9",
            facts=PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL),
        ),
        AddWork(work="far", work_type="export"),
        ClaimWork(claim="c-9", peer="w-9", work_types=("export",)),
    )
    asked: list[httpx.Request] = []

    def other_voter(request: httpx.Request) -> httpx.Response:
        asked.append(request)
        if request.url.host != "10.0.0.2":
            raise httpx.ConnectError("not this one")

        async def answer() -> AsyncIterator[bytes]:
            yield (
                encode_message(ResponseHead(200, "text/plain"))
                + KEEPALIVE_FRAME
                + encode_frame(b"from ")
                + encode_frame(b"afar\n")
            )

        return httpx.Response(200, content=answer())

    async with httpx.AsyncClient(transport=httpx.MockTransport(other_voter)) as http:
        services.links.http = http
        answer = await client.get("/jobs/far.1/log?tail=7", headers={"authorization": "Bearer t"})
        assert answer.text == "from afar\n"
    (one,) = asked
    assert str(one.url) == "http://10.0.0.2:8770/relay/forward", "the caller's token is for voters alone"
    assert one.headers["authorization"] == "Bearer t"
    body = msgspec.json.decode(one.content, type=ForwardBody)
    assert (body.node_id, body.method, body.path, body.framed) == ("w-9", "GET", "/jobs/far.1/log", True)
    assert body.query == "stream=stdout&tail=7&follow=false&offset=0"


async def test_a_node_that_does_not_answer_for_its_log_is_named(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringrift_cluster.api.forward.RETRY_S", 0.0)
    replica.commit_commands(
        JoinPeer(
            peer="worker",
            incarnation=1,
            boot_id="b",
            role="follower",
            address="http://w",
            facts=PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL),
        )
    )

    def silent(request: httpx.Request) -> httpx.Response:
        raise httpx.ConnectTimeout("nobody there")

    async with httpx.AsyncClient(transport=httpx.MockTransport(silent)) as http:
        services.links.http = http
        answer = await client.get("/jobs/sp-0.1/log")
    assert (answer.status_code, answer.json()["code"]) == (502, "unreachable")
    assert "worker" in answer.json()["detail"]
    unknown = await client.get("/jobs/none.1/log")
    assert (unknown.status_code, unknown.json()["code"]) == (404, "not_found")


async def test_each_app_without_a_store_serves_its_own_files(client: httpx.AsyncClient, services: Services) -> None:
    services.files.blobs.add(BODY)
    transport = httpx.ASGITransport(app=create_app(services))
    async with httpx.AsyncClient(transport=transport, base_url="http://other") as other:
        assert (await other.get(f"/artifacts/{DIGEST}")).content == (await client.get(f"/artifacts/{DIGEST}")).content
