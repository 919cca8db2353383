"""The reader of all downloads, against a node that is simulated with a clock."""

from __future__ import annotations

import hashlib
import io
import json
import random
from collections.abc import Sequence
from typing import Any

import httpx
import msgspec
import pytest

from executors.types import FETCHED_BYTES_HEADER, MAX_BATCH_FILES
from ringrift_cluster.client import AsyncClient, Client, ClientError, artifact_reader
from ringrift_cluster.client.artifact_reader import REQUESTS_AHEAD, ArtifactReader, WantedFile
from ringrift_cluster.client.session import Finish, Flow, HttpReply, RequestFailure, Send, Session, Start, Wait
from ringrift_cluster.protocol.artifacts import ArtifactView
from statemachine.schema.artifacts import Artifact

SMALL_BYTES, PIECE_BYTES = 10, 16


@pytest.fixture(autouse=True)
def shrink_sizes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(artifact_reader, "SMALL_FILE_BYTES", SMALL_BYTES)
    monkeypatch.setattr(artifact_reader, "PIECE_BYTES", PIECE_BYTES)


def describe_file(content: bytes) -> WantedFile:
    return WantedFile(hashlib.sha256(content).hexdigest(), len(content))


def refuse(status: int, code: str, headers: dict[str, str] | None = None) -> HttpReply:
    return HttpReply(status, headers or {}, json.dumps({"status": status, "code": code, "detail": code}).encode())


class Node:
    """Answers each request after one second of its own clock. The host `off` accepts no connections."""

    def __init__(self, contents: Sequence[bytes], addresses: str = "node:1") -> None:
        self.stored = {describe_file(content).digest: content for content in contents}
        self.accepts_batches = True
        self.now_s = self.paused_s = self.arrival_s = 0.0
        self.hosts: list[str] = []
        self.session = Session(addresses, clock=lambda: self.now_s)

    def respond(self, request: Send) -> HttpReply | RequestFailure:
        _, _, host, _, digest, *rest = request.url.split("/")
        self.hosts.append(host)
        if host.startswith("off"):
            return RequestFailure("refused", sent=False)
        if digest == "batch":
            digests = json.loads(request.body or b"")["digests"]
            found = {name: self.stored[name] for name in digests if name in self.stored}
            small = {name: content for name, content in found.items() if len(content) <= SMALL_BYTES}
            return HttpReply(200, {}, msgspec.msgpack.encode(small)) if self.accepts_batches else refuse(503, "busy")
        if (content := self.stored.get(digest)) is None:
            return refuse(404, "not_found")
        if rest:
            return HttpReply(
                200, {}, msgspec.json.encode(ArtifactView(Artifact(digest, len(content), "file", "", 1, 1), ()))
            )
        if self.now_s < self.arrival_s:
            return refuse(503, "saturated", {"retry-after": "1", FETCHED_BYTES_HEADER: str(int(self.now_s) + 1)})
        first, last = map(int, request.headers["range"].removeprefix("bytes=").split("-"))
        return HttpReply(206, {}, content[first : last + 1])

    def run[T](self, flow: Flow[T]) -> T:
        reply: Any = None
        while True:
            try:
                step = flow.send(reply)
            except StopIteration as done:
                return done.value  # type: ignore[no-any-return]
            match step:
                case Send():
                    reply = self.respond(step)
                    self.now_s += 1
                case Start(request):
                    reply = (self.respond(request), self.now_s + 1)
                case Finish((reply, ready_s)):
                    self.now_s = max(self.now_s, ready_s)
                case Wait(seconds):
                    self.paused_s += seconds
                    self.now_s += seconds

    def read_files(self, files: Sequence[WantedFile]) -> list[bytes | str]:
        """Return the contents or the error code of each file."""
        reader = ArtifactReader(self.session, files)
        results: list[bytes | str] = []
        for _ in files:
            try:
                self.run(reader.copy_rest_of_file(output := io.BytesIO()))
                results.append(output.getvalue())
            except ClientError as error:
                results.append(error.code)
        return results


@pytest.mark.parametrize("seed", range(6))
def test_each_file_arrives_in_order_or_fails_alone(seed: int) -> None:
    rng = random.Random(seed)
    sizes = [0, 2, 3, SMALL_BYTES, SMALL_BYTES + 1, PIECE_BYTES, PIECE_BYTES + 1, 20 * PIECE_BYTES]
    distinct_contents = [rng.randbytes(rng.choice(sizes)) for _ in range(60)]
    node = Node(distinct_contents)
    node.accepts_batches = seed % 2 == 0
    errors = {}
    for content in filter(None, distinct_contents[:15]):
        digest = describe_file(content).digest
        errors[content] = rng.choice(["not_found", "digest_mismatch"])
        node.stored[digest] = rng.choice([content[:-1], bytes(len(content))])
        if errors[content] == "not_found":
            del node.stored[digest]
    contents = rng.choices(distinct_contents, k=200)
    files = [file if rng.random() < 0.8 else WantedFile(file.digest) for file in map(describe_file, contents)]
    assert node.read_files(files) == [errors.get(content, content) for content in contents]


@pytest.mark.parametrize(
    ("file_count", "size_bytes", "accepts_batches", "round_trips"),
    [
        (2 * REQUESTS_AHEAD * MAX_BATCH_FILES, SMALL_BYTES, True, 2),
        (2 * REQUESTS_AHEAD, SMALL_BYTES, False, 3),
        (2 * REQUESTS_AHEAD, PIECE_BYTES, True, 2),
        (1, 2 * REQUESTS_AHEAD * PIECE_BYTES, True, 2),
    ],
)
def test_requests_share_round_trips(file_count: int, size_bytes: int, accepts_batches: bool, round_trips: int) -> None:
    contents = [number.to_bytes(size_bytes) for number in range(file_count)]
    node = Node(contents)
    node.accepts_batches = accepts_batches
    assert node.read_files([*map(describe_file, contents)]) == contents
    assert node.now_s == round_trips


def test_only_a_few_requests_run_ahead() -> None:
    node = Node([content := bytes(100 * PIECE_BYTES)])
    node.run(ArtifactReader(node.session, [describe_file(content)]).read_piece())
    assert len(node.hosts) == REQUESTS_AHEAD


def test_a_node_that_is_receiving_the_file_is_asked_again_without_a_pause() -> None:
    node = Node([content := bytes(4 * PIECE_BYTES)], "node:1,other:1")
    node.arrival_s = 3.0
    assert node.read_files([describe_file(content)]) == [content]
    assert (node.paused_s, set(node.hosts)) == (0.0, {"node:1"})


def test_a_holder_that_does_not_respond_is_no_longer_asked() -> None:
    node = Node([content := bytes(100 * PIECE_BYTES)], "node:1,off:1")
    assert node.read_files([describe_file(content)._replace(node_url="http://off:1")]) == [content]
    assert node.hosts.count("off:1") == REQUESTS_AHEAD


async def test_both_clients_run_requests_in_the_background() -> None:
    def respond(request: httpx.Request) -> httpx.Response:
        reply = node.respond(Send(request.method, str(request.url.copy_with(query=None)), headers=request.headers))
        assert isinstance(reply, HttpReply)
        return httpx.Response(reply.status, content=reply.body)

    node = Node([content := random.Random(1).randbytes(30 * PIECE_BYTES)])
    files, transport = [describe_file(content)], httpx.MockTransport(respond)
    with Client("node:1", transport=transport) as client:
        client.run(ArtifactReader(client.session, files).copy_rest_of_file(output := io.BytesIO()))
    async with AsyncClient("node:1", transport=transport) as async_client:
        await async_client.run(ArtifactReader(async_client.session, files).copy_rest_of_file(output))
    assert output.getvalue() == 2 * content
