"""Tests that ages and `--since` include the time in which the cluster was stopped."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import httpx
import pytest

from ringrift_cluster.api.context import Services
from ringrift_cluster.cli.render.format import format_duration
from statemachine.commands.cluster import PauseCluster, RecordWallTime
from tests.support.fake_voters import FakeVoter

START_MS = 1_800_000_000_000
NIGHT_MS = 8 * 3_600_000


@pytest.fixture
def stopped_voter(voter: FakeVoter, server: tuple[Services, str], monkeypatch: pytest.MonkeyPatch) -> FakeVoter:
    """A voter that was paused and stopped in the evening, and has not recorded the night yet."""
    voter.commit_commands(PauseCluster(paused=True), RecordWallTime(START_MS, 0))
    monkeypatch.setattr(server[0], "wall_ms", lambda: START_MS + NIGHT_MS)
    return voter


def test_ages_and_since_include_a_recorded_night(stopped_voter: FakeVoter, cli: Any) -> None:
    stopped_at_ms = stopped_voter.machine.state.now_ms
    stopped_voter.commit_commands(RecordWallTime(START_MS + NIGHT_MS, stopped_at_ms), PauseCluster(paused=False))

    def list_kinds(since: str) -> list[str]:
        lines = cli("events", "--kinds", "Cluster", "--since", since, "--json").splitlines()
        return [json.loads(line)["kind"] for line in lines]

    assert list_kinds("5m") == ["ClusterResumed"]
    assert list_kinds("9h") == ["ClusterPaused", "ClusterResumed"]
    assert format_duration(NIGHT_MS) in cli("events", "--kinds", "ClusterPaused")
    assert format_duration(NIGHT_MS) not in cli("events", "--kinds", "ClusterResumed")
    assert format_duration(NIGHT_MS) in cli("nodes", "show", "gpu-1")
    assert format_duration(NIGHT_MS) in cli("nodes", "list", "-o", "wide")
    cli("jobs", "list", "--since", "inf")


@pytest.mark.parametrize("path", ["/status", "/raft/state"])
@pytest.mark.parametrize(
    ("role", "leader", "durations_ms"),
    [("leader", "a", [NIGHT_MS]), ("candidate", None, [NIGHT_MS]), ("voter", "b", [])],
)
def test_a_node_trusts_its_own_wall_clock_unless_it_follows_a_leader(
    stopped_voter: FakeVoter, url: str, path: str, role: str, leader: str | None, durations_ms: list[int]
) -> None:
    stopped_voter.reported_status = replace(stopped_voter.reported_status, role=role, leader_id=leader)
    gaps = httpx.get(url + path).json()["clock_gaps"]
    assert [gap["duration_ms"] for gap in gaps] == durations_ms
