"""Tests how a follower replaces a token that is newer than the backup from which its cluster was restored."""

from __future__ import annotations

import asyncio
from pathlib import Path

import httpx
import pytest

from ringrift_cluster.config.derived_config import load_node_config
from ringrift_cluster.node import credentials, rejoin
from ringrift_cluster.replication.follower_replica import FollowerReplica
from ringrift_cluster.replication.options import FollowerConfig
from ringrift_cluster.security.secret_text import hash_secret
from statemachine.commands.tokens import CreateToken, RevokeToken
from statemachine.types import Scope
from tests.support.fake_voters import FakeVoterGroup

pytestmark = pytest.mark.anyio

JOIN_TOKEN, NEWER_TOKEN = "join-token-in-the-backup", "token-issued-after-the-backup"


async def test_a_follower_with_an_unknown_token_joins_again_or_logs_the_remedy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(rejoin, "CHECK_INTERVAL_S", 0.001)
    cluster = FakeVoterGroup(tmp_path, token="root-token-of-this-cluster")
    urls = {"a": cluster.urls["a"]}
    (tmp_path / "node-token").write_text(NEWER_TOKEN)
    config = load_node_config({"node_id": "n", "cluster": "a=a:8770", "data_dir": tmp_path, "join_token": JOIN_TOKEN})
    auth = credentials.NodeAuth("n", None, NEWER_TOKEN, urls.values())
    async with httpx.AsyncClient(transport=cluster.net, auth=auth) as http:
        assert await rejoin.find_voters_rejecting_token(http, urls) == urls
        assert not await rejoin.replace_token(config, auth, http, urls)
        assert "fleet install n" in caplog.text
        assert credentials.read_own_token(tmp_path) == NEWER_TOKEN

        cluster.leader.commit_commands(CreateToken("workers", Scope.JOIN, hash_secret(JOIN_TOKEN)))
        options = FollowerConfig(node_id="n", voters=urls, data_dir=tmp_path, backoff_s=0.001, backoff_cap_s=0.01)
        replica = await FollowerReplica.start(options, http)
        watcher = asyncio.create_task(rejoin.rejoin_when_token_is_unknown(config, auth, replica, http))
        try:
            assert await replica.applier.wait_until(lambda: replica.status().ready, 30)
        finally:
            watcher.cancel()
            await replica.stop()
        assert credentials.read_own_token(tmp_path) != NEWER_TOKEN

        # Neither a revoked token nor an unreachable voter makes a node join again.
        cluster.leader.commit_commands(RevokeToken("node:n"))
        assert not await rejoin.find_voters_rejecting_token(http, urls)
        cluster.net.take_down("a")
        assert not await rejoin.find_voters_rejecting_token(http, urls)
