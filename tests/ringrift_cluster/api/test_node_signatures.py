"""A node's signature opens one request on one node, and nothing in the cluster state can replace it."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import pytest
from starlette.types import Message, Receive, Scope, Send

from executors.storage.fetch import ArtifactDownloader, FetchTimeouts
from executors.storage.store import BlobStore
from executors.storage.upload import Uploader, UploadFailed
from executors.types import TARGET_HEADER
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from ringrift_cluster.compat.proofs import build_proof_header
from ringrift_cluster.connections.probe import is_node_reachable
from ringrift_cluster.node.credentials import NodeAuth
from ringrift_cluster.security.signatures import NodeKey, SignedRequest
from statemachine.artifacts.replication import PlannedCopy
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.peers import JoinEphemeralPeer, JoinPeer, LeavePeer, RemovePeer
from statemachine.commands.tokens import RevokeToken
from statemachine.feature_levels import NODE_KEYS, SUPPORTED_FEATURE_LEVEL
from statemachine.queries import ResolvedInput
from tests.ringrift_cluster.api.conftest import WORKER_FACTS
from tests.ringrift_cluster.api.guarded import add_node_with_key, bearer, sign_request
from tests.support.memory_replica import MemoryReplica

CONTENT = bytes(1 << 20)
DIGEST = hashlib.sha256(CONTENT).hexdigest()
PATH = f"/artifacts/{DIGEST}"


@pytest.fixture
async def sender(guarded: Services, replica: MemoryReplica) -> NodeAuth:
    """The credentials of the node `n`. The receiver is the follower `a`, which stores the file."""
    replica.override_status(role="follower")
    guarded.files.blobs.add(CONTENT)
    await add_node_with_key(replica, "a")
    return await add_node_with_key(replica, "n")


@pytest.fixture
async def transfers(sender: NodeAuth, guarded: Services, tmp_path: Path) -> AsyncIterator[ArtifactDownloader]:
    async with httpx.AsyncClient(transport=httpx.ASGITransport(create_app(guarded)), auth=sender) as http:
        yield ArtifactDownloader(BlobStore(tmp_path / "n"), http, "n", timeouts=FetchTimeouts(pause_s=0.0))


async def test_a_signature_opens_only_the_signed_request(sender: NodeAuth, auth_client: httpx.AsyncClient) -> None:
    headers = sign_request(sender, "GET", PATH)
    assert (await auth_client.get(PATH, headers=headers)).content == CONTENT
    for method, path in (("PUT", PATH), ("GET", f"{PATH}?bring=true"), ("GET", f"/artifacts/{'cd' * 32}")):
        assert (await auth_client.request(method, path, headers=headers)).status_code == 401, (method, path)


async def test_a_malformed_signature_is_refused(sender: NodeAuth, auth_client: httpx.AsyncClient) -> None:
    header = sign_request(sender, "GET", PATH)["authorization"].encode()
    other_sender = header.replace(b" n ", b" a ")
    for wrong in (b"Signature", b"Signature n", b"Signature n \xff", header[:-1], header[:-2], other_sender):
        assert (await auth_client.get(PATH, headers={b"authorization": wrong})).status_code == 401, wrong


async def test_the_receiver_cannot_replay_a_signature_to_another_node(
    sender: NodeAuth, auth_client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    await add_node_with_key(replica, "worker")
    headers = sign_request(sender, "GET", PATH, receiver="worker")
    for target, status in (("worker", 409), ("a", 401), ("", 401)):
        assert (await auth_client.get(PATH, headers={**headers, TARGET_HEADER: target})).status_code == status


async def test_the_receiver_cannot_replay_a_signature_to_its_successor(
    sender: NodeAuth, auth_client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    headers = sign_request(sender, "GET", PATH)
    replica.commit_commands(RevokeToken("node:a"))
    await add_node_with_key(replica, "a", "the secret of another machine")
    assert (await auth_client.get(PATH, headers=headers)).status_code == 401
    assert (await auth_client.get(PATH, headers=sign_request(sender, "GET", PATH))).status_code == 200


@pytest.mark.usefixtures("sender")
async def test_no_value_of_a_token_record_authenticates(auth_client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    tokens = replica.machine.state.tokens
    for value in (tokens["node:n"].sha256, str(tokens["node:n"].public_key)):
        forged_signature = sign_request_as_n(NodeKey(value), tokens["node:a"].sha256)
        for header in (f"Bearer {value}", build_proof_header("n", value, "GET", PATH, ""), forged_signature):
            assert (await auth_client.get(PATH, headers={"authorization": header})).status_code == 401, header
    real_signature = sign_request_as_n(NodeKey("node:n-secret"), tokens["node:a"].sha256)
    assert (await auth_client.get(PATH, headers={"authorization": real_signature})).status_code == 200


def sign_request_as_n(key: NodeKey, receiver_token_sha256: str) -> str:
    fields = {"sender": "n", "receiver": "a", "method": "GET", "path": PATH, "query": "", "batch": ""}
    return key.sign_request(SignedRequest(receiver_token_sha256=receiver_token_sha256, **fields))


@pytest.mark.parametrize("ending", ["revoked", "retired", "ephemeral node left", "ephemeral node expired"])
async def test_a_signature_ends_with_its_token(
    sender: NodeAuth, auth_client: httpx.AsyncClient, replica: MemoryReplica, ending: str
) -> None:
    join = JoinEphemeralPeer if ending.startswith("ephemeral") else JoinPeer
    replica.commit_commands(join("n", 1, "boot", "follower", "http://n", WORKER_FACTS))
    headers = sign_request(sender, "GET", PATH)
    if ending == "revoked":
        replica.commit_commands(RevokeToken("node:n"))
    elif ending == "retired":
        replica.commit_commands(LeavePeer("n", 1), RemovePeer("n"))
    elif ending == "ephemeral node left":
        replica.commit_commands(LeavePeer("n", 1))
    else:
        replica.advance_time(replica.machine.state.retention.dead_peer_ms + 3_600_000)
    assert (await auth_client.get(PATH, headers=headers)).json()["code"] == "token_over"


async def test_a_revoked_node_receives_no_file_and_no_probe(
    transfers: ArtifactDownloader, guarded: Services, replica: MemoryReplica, tmp_path: Path
) -> None:
    source = tmp_path / "model"
    source.write_bytes(b"weights")
    digest = hashlib.sha256(b"weights").hexdigest()
    assert await is_node_reachable(transfers.http, "a", "http://a")
    replica.commit_commands(RevokeToken("node:a"))
    guarded.load.meters.clear()

    with pytest.raises(UploadFailed):
        await Uploader(transfers).send(source, PlannedCopy(digest, 7, "model", "a", "http://a", ()), staged=True)
    assert not await is_node_reachable(transfers.http, "a", "http://a")
    assert not guarded.load.meters


@pytest.mark.usefixtures("sender")
async def test_a_download_ends_when_its_token_does(
    guarded: Services, replica: MemoryReplica, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringrift_cluster.api.routing.TOKEN_CHECK_INTERVAL_S", 0.0)
    app, received = create_app(guarded), bytearray()

    async def serve_and_revoke(scope: Scope, receive: Receive, send: Send) -> None:
        async def record_piece(message: Message) -> None:
            received.extend(message.get("body", b""))
            if received:
                replica.commit_commands(RevokeToken("node:n"))

        await app(scope, receive, record_piece)
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body"})

    async with httpx.AsyncClient(transport=httpx.ASGITransport(serve_and_revoke)) as http:
        await http.get(f"http://a{PATH}", headers=bearer("node:n"))
    assert 0 < len(received) < len(CONTENT)


@pytest.mark.parametrize("level", [NODE_KEYS - 1])
async def test_only_a_follower_below_the_level_accepts_the_proof_of_the_previous_release(
    sender: NodeAuth, auth_client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    headers = sign_request(sender, "GET", PATH)
    assert headers["authorization"].startswith("Proof ")
    for role, status in (("leader", 401), ("voter", 401), ("follower", 200)):
        replica.override_status(role=role)
        assert (await auth_client.get(PATH, headers=headers)).status_code == status, role
    assert (await auth_client.put(PATH, headers=headers)).status_code == 401
    replica.commit_commands(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    assert (await auth_client.get(PATH, headers=headers)).status_code == 401


@pytest.mark.parametrize("level", [NODE_KEYS - 1])
async def test_a_fetch_waits_for_the_key_after_the_level_is_raised(
    sender: NodeAuth, transfers: ArtifactDownloader, replica: MemoryReplica
) -> None:
    replica.commit_commands(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    file = ResolvedInput("", DIGEST, len(CONTENT), (("a", "http://a"),))
    round_count = 0

    async def register_key_late() -> ResolvedInput:
        nonlocal round_count
        round_count += 1
        transfers.backoff.clear()
        if round_count == 10:
            await sender.register_credentials(replica)
        return file

    assert (await transfers.fetch(file, register_key_late)).read_bytes() == CONTENT
    assert round_count == 10
