"""Tests of the quorum report of a follower whose voters are simulated by an HTTP transport."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import httpx
import msgspec
import pytest

from ringrift_cluster.api.context import Services
from ringrift_cluster.protocol.voters import VoterList, VoterRow
from statemachine.commands.cluster import RecordAuditEvent
from statemachine.queries import ELECTED
from tests.support.memory_replica import MemoryReplica

VOTERS = ("a", "b", "c")


@pytest.mark.parametrize(
    ("reports", "cut_off", "leader", "margin", "lags"),
    [
        ({"a": ("leader", 5), "b": ("voter", 5), "c": ("voter", 5)}, "", "a", 1, [0, 0, 0]),
        ({"a": ("leader", 5), "b": ("voter", 5)}, "c", "a", 0, [0, 0, 7]),
        # Only this node cannot reach c, or only the leader cannot.
        ({"a": ("leader", 5), "b": ("voter", 5)}, "", "a", 1, [0, 0, 0]),
        ({"a": ("leader", 5), "b": ("voter", 5), "c": ("candidate", 5)}, "c", "a", 0, [0, 0, 7]),
        # A deposed leader does not know its successor yet.
        ({"a": ("leader", 5), "b": ("leader", 6), "c": ("voter", 6)}, "a", "b", 0, [7, 0, 0]),
        # The connections to frozen voters are still open.
        ({"b": ("candidate", 5)}, "", None, -1, [None, 2, None]),
        ({}, "", None, -2, [None, None, None]),
    ],
)
async def test_the_margin_counts_only_voters_that_replicate(
    client: httpx.AsyncClient,
    services: Services,
    replica: MemoryReplica,
    reports: dict[str, tuple[str, int]],
    cut_off: str,
    leader: str | None,
    margin: int,
    lags: list[int | None],
) -> None:
    replica.commit_commands(
        *(RecordAuditEvent(by=name, act=ELECTED, target=term) for name, term in (("b", "4"), ("a", "5")))
    )
    replica.reported_status = replace(
        replica.reported_status, node_id="f", role="follower", voters=VOTERS, voters_heard=VOTERS
    )
    services.voters = {name: f"http://127.0.0.1/{name}" for name in VOTERS}

    def respond(request: httpx.Request) -> httpx.Response:
        _, name, _, route = request.url.path.split("/")
        if name not in reports:
            raise httpx.ReadTimeout("frozen")
        role, term = reports[name]
        rows = [
            VoterRow(voter, "", "", "", "", "silent" if voter == cut_off else "voter", 100, 7 * (voter == cut_off), 0)
            for voter in VOTERS
        ]
        status = replace(replica.status(), node_id=name, role=role, term=term, commit=100, applied=98)
        body: Any = status if route == "state" else VoterList(rows, 0, name)
        return httpx.Response(200, content=msgspec.json.encode(body))

    async with httpx.AsyncClient(transport=httpx.MockTransport(respond)) as services.links.http:
        quorum = (await client.get("/raft/quorum")).json()
    assert (quorum["leader_id"], quorum["majority"], quorum["tolerated_failures"]) == (leader, 2, margin)
    assert [voter["lag"] for voter in quorum["voters"]] == lags
    assert all(voter["healthy"] != bool(voter["problem"]) for voter in quorum["voters"])
    assert [(change["leader_id"], change["term"]) for change in quorum["leader_changes"]] == [("a", 5), ("b", 4)]
