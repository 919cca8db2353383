"""Which credentials allow uploading and downloading a file."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import msgspec
import pytest

from executors.storage.fetch import ArtifactDownloader
from executors.storage.store import BlobStore
from executors.storage.upload import Uploader, UploadFailed, UploadOutcome
from executors.types import TARGET_HEADER
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.artifacts.replication import PlannedCopy
from statemachine.commands.artifacts import RegisterArtifact
from tests.ringrift_cluster.api.guarded import add_node_with_key, bearer
from tests.support.memory_replica import MemoryReplica

CONTENT = b"weights"
DIGEST = hashlib.sha256(CONTENT).hexdigest()
PATH = f"/artifacts/{DIGEST}"


@pytest.fixture
async def sender(guarded: Services, replica: MemoryReplica) -> AsyncIterator[httpx.AsyncClient]:
    """The HTTP client of a node for which the receiver is not a voter."""
    for receiver in ("a", "loopback-node"):
        await add_node_with_key(replica, receiver)
    transport, auth = httpx.ASGITransport(create_app(guarded)), await add_node_with_key(replica, "n")
    async with httpx.AsyncClient(transport=transport, auth=auth, base_url="http://storage") as http:
        yield http


@pytest.mark.parametrize("staged", [False, True], ids=["a copy", "an unreported output"])
async def test_a_node_uploads_to_a_follower_without_revealing_its_token(
    sender: httpx.AsyncClient, guarded: Services, replica: MemoryReplica, tmp_path: Path, staged: bool
) -> None:
    schemes = set()

    async def record_scheme(request: httpx.Request) -> None:
        schemes.add(request.headers["authorization"].split()[0])

    sender.event_hooks["request"].append(record_scheme)
    if not staged:
        replica.commit_commands(RegisterArtifact(DIGEST, len(CONTENT), "file", "", "gpu-1"))
    source = tmp_path / "source"
    source.write_bytes(CONTENT)
    uploader = Uploader(ArtifactDownloader(blobs=BlobStore(tmp_path / "sender"), http=sender, peer="n"))
    copy = PlannedCopy(DIGEST, len(CONTENT), "file", replica.status().node_id, "http://storage", sources=())

    assert await uploader.send(source, copy, staged=staged) is UploadOutcome.SENT
    assert guarded.files.blobs.path(DIGEST) is not None
    assert (DIGEST in replica.machine.state.artifacts) is not staged
    assert schemes == {"Signature"}


@pytest.mark.parametrize("is_stored", [False, True])
async def test_an_upload_fails_if_the_address_of_its_target_leads_to_another_node(
    sender: httpx.AsyncClient, guarded: Services, tmp_path: Path, is_stored: bool
) -> None:
    if is_stored:
        guarded.files.blobs.add(CONTENT)
    source = tmp_path / "source"
    source.write_bytes(CONTENT)
    uploader = Uploader(ArtifactDownloader(blobs=BlobStore(tmp_path / "sender"), http=sender, peer="n"))
    copy = PlannedCopy(DIGEST, len(CONTENT), "file", "loopback-node", "http://storage", sources=())

    with pytest.raises(UploadFailed, match="409"):
        await uploader.send(source, copy, staged=True)
    assert (guarded.files.blobs.path(DIGEST) is not None) is is_stored


@pytest.mark.parametrize("is_stored", [False, True])
@pytest.mark.parametrize(
    ("query", "status"), [("", 404), ("?kind=model", 401), ("?kind=games&config=hex&games=5", 401)]
)
async def test_a_signed_upload_registers_no_artifact(
    sender: httpx.AsyncClient, guarded: Services, replica: MemoryReplica, query: str, status: int, is_stored: bool
) -> None:
    if is_stored:
        guarded.files.blobs.add(CONTENT)
    assert (await sender.put(PATH + query, content=CONTENT, headers={TARGET_HEADER: "a"})).status_code == status
    assert DIGEST not in replica.machine.state.artifacts


@pytest.mark.parametrize("token", ["read", "submit", "node", "admin"])
@pytest.mark.parametrize("kind", ["file", "project", None], ids=["listed", "project code", "unlisted"])
async def test_only_nodes_and_administrators_download_a_file_that_may_be_project_code(
    auth_client: httpx.AsyncClient, guarded: Services, replica: MemoryReplica, token: str, kind: str | None
) -> None:
    guarded.files.blobs.add(CONTENT)
    if kind:
        replica.commit_commands(RegisterArtifact(DIGEST, len(CONTENT), kind, "", "gpu-1"))
    is_allowed = kind == "file" or token in ("node", "admin")
    refusal = 403 if kind else 404

    for method in ("GET", "HEAD"):
        response = await auth_client.request(method, PATH, headers=bearer(token))
        assert response.status_code == (200 if is_allowed else refusal)
    batch = await auth_client.post("/artifacts/batch", json={"digests": [DIGEST]}, headers=bearer(token))
    files = msgspec.msgpack.decode(batch.content) if batch.is_success else {}
    assert files == ({DIGEST: CONTENT} if is_allowed else {})
