"""The routes for batches validate their requests, accept the credentials of nodes and protect project code."""

from __future__ import annotations

from pathlib import Path

import httpx
import msgspec
import pytest

from executors.storage.batch_uploads import upload_small_files
from executors.storage.batches import BATCH_HEADER, fetch_small_files, hash_batch_request
from executors.storage.fetch import ArtifactDownloader
from executors.storage.store import BlobStore
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from ringrift_cluster.node.credentials import NodeAuth
from statemachine.artifacts.replication import PlannedCopy
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.cluster import ConfigureVoters
from statemachine.queries import ResolvedInput
from statemachine.types import VoterInfo
from tests.ringrift_cluster.api.guarded import add_node_with_key, bearer, sign_request
from tests.support.memory_replica import MemoryReplica


async def test_project_code_needs_the_node_scope(
    auth_client: httpx.AsyncClient, guarded: Services, replica: MemoryReplica
) -> None:
    games, code = guarded.files.blobs.add(b"games"), guarded.files.blobs.add(b"code")
    replica.commit_commands(
        RegisterArtifact(games, 5, "file", "", "gpu-1"), RegisterArtifact(code, 4, "project", "", "gpu-1")
    )

    async def request(token: str, *digests: str) -> httpx.Response:
        return await auth_client.post("/artifacts/batch", json={"digests": digests}, headers=bearer(token))

    assert msgspec.msgpack.decode((await request("read", games)).content) == {games: b"games"}
    assert (await request("read", games, code)).status_code == 403
    assert msgspec.msgpack.decode((await request("node", games, code)).content) == {games: b"games", code: b"code"}


@pytest.fixture(params=["voter", "follower"])
async def auth(request: pytest.FixtureRequest, guarded: Services, replica: MemoryReplica) -> NodeAuth:
    """The credentials of the node `n`, for which the receiver `a` is a voter or a follower."""
    voter = "a" if request.param == "voter" else "b"
    replica.commit_commands(ConfigureVoters((VoterInfo(voter, f"{voter}:8771", f"http://{voter}"),), ""))
    await add_node_with_key(replica, "a")
    return await add_node_with_key(replica, "n")


async def test_a_node_fetches_a_batch_with_its_own_credentials(
    guarded: Services, replica: MemoryReplica, tmp_path: Path, auth: NodeAuth
) -> None:
    games, code = guarded.files.blobs.add(b"games"), guarded.files.blobs.add(b"code")
    replica.commit_commands(RegisterArtifact(code, 4, "project", "", "gpu-1"))
    files = [ResolvedInput("", digest, 5, (("a", "http://a"),)) for digest in (games, code)]
    async with httpx.AsyncClient(transport=httpx.ASGITransport(create_app(guarded)), auth=auth) as http:
        transfers = ArtifactDownloader(blobs=BlobStore(tmp_path / "fetched"), http=http, peer="n")
        assert await fetch_small_files(transfers, files) == {games, code}


async def test_a_node_uploads_a_batch_with_its_own_credentials(
    guarded: Services, replica: MemoryReplica, tmp_path: Path, auth: NodeAuth
) -> None:
    blobs = BlobStore(tmp_path / "sender")
    digest = blobs.add(b"games")
    replica.commit_commands(RegisterArtifact(digest, 5, "games", "", "gpu-1"))
    async with httpx.AsyncClient(transport=httpx.ASGITransport(create_app(guarded)), auth=auth) as http:
        copy = PlannedCopy(digest, 5, "games", "a", "http://a", sources=())
        assert await upload_small_files(ArtifactDownloader(blobs, http, "n"), [copy]) == {digest}


async def test_a_signature_opens_only_the_files_of_its_batch(
    auth_client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    await add_node_with_key(replica, "a")
    auth = await add_node_with_key(replica, "n")
    requested, other = ["ab" * 32], ["ab" * 32, "cd" * 32]

    async def request(digests: list[str], header: str, signed: str) -> int:
        headers = {**sign_request(auth, "POST", "/artifacts/batch", **{BATCH_HEADER: signed}), BATCH_HEADER: header}
        return (await auth_client.post("/artifacts/batch", json={"digests": digests}, headers=headers)).status_code

    batch = hash_batch_request(requested)
    assert await request(requested, batch, batch) == 200
    assert await request(other, batch, batch) == 401
    assert await request(other, hash_batch_request(other), batch) == 401
    assert await request(other, "", batch) == 401
    assert await request(other, "", "") == 401


@pytest.mark.parametrize("digests", [[], ["ab"], ["ab" * 32 + "\n"], ["ab" * 32] * 129])
async def test_invalid_digests_are_refused(client: httpx.AsyncClient, digests: list[str]) -> None:
    assert (await client.post("/artifacts/batch", json={"digests": digests})).status_code == 400
