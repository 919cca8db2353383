"""A follower learns why its token has ended, from a voter of this release or of release 0.8.0."""

from __future__ import annotations

import hashlib
from pathlib import Path

import pytest
from msgspec import structs

from ringrift_cluster.protocol.token_ends import TokenEnd
from statemachine.cluster import tokens
from statemachine.commands import encode_command
from statemachine.commands.tokens import CreateToken, RevokeToken
from statemachine.types import Scope
from tests.support.fake_voters import FakeVoterGroup
from tests.support.follower_replica import run_follower, wait_within_deadline

CAUSES = [
    (tokens.NODE_EXPIRED, TokenEnd.NODE_EXPIRED),
    (tokens.NODE_LEFT, TokenEnd.NODE_LEFT),
    (tokens.NODE_NOT_REGISTERED, TokenEnd.NODE_NOT_REGISTERED),
    # An operator's reason must not let a revoked node join again.
    (f"revoked: {tokens.NODE_EXPIRED}", TokenEnd.OTHER),
    (f"revoked: it is no longer valid: {tokens.NODE_NOT_REGISTERED}", TokenEnd.OTHER),
]


@pytest.mark.parametrize(("ended", "code"), CAUSES)
async def test_a_voter_sends_the_cause_as_a_code(tmp_path: Path, ended: str, code: TokenEnd) -> None:
    cluster = FakeVoterGroup(tmp_path, token="root")
    commands = [CreateToken("node:f", Scope.NODE, hashlib.sha256(b"own").hexdigest(), "f"), RevokeToken("node:f", "")]
    await cluster.leader.propose([encode_command(command) for command in commands])
    for voter in cluster.voters.values():
        index = voter.machine.state.index.tokens
        index.update({digest: structs.replace(token, ended=ended) for digest, token in index.items()})
    async with run_follower(cluster, tmp_path / "f", token="own") as replica:
        await wait_within_deadline(lambda: replica.status().halted is not None)
        assert replica.halt_code == code
