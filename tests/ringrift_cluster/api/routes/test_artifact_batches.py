"""`POST /artifacts/batch` validates its request and protects project code."""

from __future__ import annotations

import httpx
import msgspec
import pytest

from ringrift_cluster.api.context import Services
from statemachine.commands.artifacts import RegisterArtifact
from tests.ringrift_cluster.api.guarded import bearer
from tests.support.memory_replica import MemoryReplica


async def test_project_code_needs_the_node_scope(
    auth_client: httpx.AsyncClient, guarded: Services, replica: MemoryReplica
) -> None:
    games, code = guarded.files.blobs.add(b"games"), guarded.files.blobs.add(b"code")
    replica.commit_commands(RegisterArtifact(code, 4, "project", "", "gpu-1"))

    async def request(token: str, *digests: str) -> httpx.Response:
        return await auth_client.post("/artifacts/batch", json={"digests": digests}, headers=bearer(token))

    assert msgspec.msgpack.decode((await request("read", games)).content) == {games: b"games"}
    assert (await request("read", games, code)).status_code == 403
    assert msgspec.msgpack.decode((await request("node", games, code)).content) == {games: b"games", code: b"code"}


@pytest.mark.parametrize("digests", [[], ["ab"], ["ab" * 32 + "\n"], ["ab" * 32] * 129])
async def test_invalid_digests_are_refused(client: httpx.AsyncClient, digests: list[str]) -> None:
    assert (await client.post("/artifacts/batch", json={"digests": digests})).status_code == 400
