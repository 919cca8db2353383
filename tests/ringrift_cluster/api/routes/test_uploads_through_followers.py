"""Uploads through a follower that has its own token, which may register copies but may not add models."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import httpx
import pytest

from executors.jobs.logs import JobLogReader
from executors.storage.store import BlobStore
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import NodeFileServices
from statemachine.commands import encode_command
from statemachine.commands.tokens import CreateToken
from statemachine.types import Scope
from tests.ringrift_cluster.api.guarded import ROOT, bearer, hash_secret
from tests.support.fake_voters import FakeVoterGroup, build_services
from tests.support.follower_replica import run_follower, wait_until_caught_up

BODY = b"weights"
DIGEST = hashlib.sha256(BODY).hexdigest()


@pytest.fixture
def voters(tmp_path: Path) -> FakeVoterGroup:
    group = FakeVoterGroup(tmp_path, token=ROOT)
    commands = (
        CreateToken("admin", Scope.ADMIN, hash_secret("admin-secret")),
        CreateToken("f1", Scope.NODE, hash_secret("f1-secret"), "f1"),
        CreateToken("f2", Scope.NODE, hash_secret("f2-secret"), "f2"),
    )
    group.leader.commit([encode_command(command) for command in commands])
    return group


@pytest.fixture
async def follower(voters: FakeVoterGroup, tmp_path: Path) -> AsyncIterator[httpx.AsyncClient]:
    async with run_follower(voters, tmp_path / "f1", token="f1-secret") as replica:
        await wait_until_caught_up(replica, voters)
        files = NodeFileServices(BlobStore(tmp_path / "blobs"), JobLogReader(tmp_path))
        services = replace(build_services(voters.leader, voters.urls, token=ROOT), replica=replica, files=files)
        async with httpx.AsyncClient(transport=httpx.ASGITransport(create_app(services)), base_url="http://f1") as http:
            yield http


@pytest.mark.parametrize("options", ["", "&name=model.pt", "&initial=true"])
async def test_an_administrator_adds_a_model(voters: FakeVoterGroup, follower: httpx.AsyncClient, options: str) -> None:
    url, state = f"/artifacts/{DIGEST}?kind=model&config=hex8_2p{options}", voters.leader.machine.state
    response = await follower.put(url, content=BODY, headers=bearer("admin"))
    assert response.status_code == 201, response.text
    assert DIGEST in state.models
    assert state.artifacts[DIGEST].holders == ("f1",)


@pytest.mark.parametrize(("options", "status"), [("", 201), ("&name=model.pt", 403), ("&initial=true", 403)])
async def test_a_model_that_needs_an_administrator_is_refused_before_it_is_stored(
    follower: httpx.AsyncClient, tmp_path: Path, options: str, status: int
) -> None:
    url = f"/artifacts/{DIGEST}?kind=model&config=hex8_2p{options}"
    response = await follower.put(url, content=BODY, headers=bearer("f2"))
    assert response.status_code == status, response.text
    assert (BlobStore(tmp_path / "blobs").path(DIGEST) is not None) == (status == 201)


async def test_the_follower_registers_the_upload_of_another_node_with_its_own_token(
    voters: FakeVoterGroup, follower: httpx.AsyncClient
) -> None:
    response = await follower.put(f"/artifacts/{DIGEST}?kind=file", content=BODY, headers=bearer("f2"))
    assert response.status_code == 201, response.text
    assert voters.leader.machine.state.artifacts[DIGEST].holders == ("f1",)
