"""Voters compare state digests, and a voter that differs from the majority reports its divergence."""

from __future__ import annotations

import asyncio
from pathlib import Path

import httpx
import pytest

from ringrift_cluster.node.divergence_check import StateDivergenceDetector, does_majority_disagree
from ringrift_cluster.replication.server import ReplicationApp
from statemachine.commands import encode_command
from statemachine.commands.cluster import PauseCluster
from statemachine.entries import encode_entry
from tests.support.fake_voters import FakeNetwork, FakeVoter
from tests.support.messages import mentions

PAUSE = encode_command(PauseCluster(paused=True))
RESUME = encode_command(PauseCluster(paused=False))


@pytest.mark.parametrize(
    ("refused", "voters", "alone"),
    [(0, 3, False), (1, 3, False), (2, 3, True), (2, 5, False), (3, 5, True), (1, 2, False), (0, 1, False)],
)
def test_voter_diverges_only_if_a_majority_rejects_its_digest(refused: int, voters: int, alone: bool) -> None:
    assert does_majority_disagree(refused, voters) is alone


def compared(tmp_path: Path, *, strays: int = 0, behind: bool = False, down: tuple[str, ...] = ()) -> list[list[str]]:
    """Return each of three voters' reports after a comparison round in which `strays` voters have diverged."""

    async def story() -> list[list[str]]:
        voters = {name: FakeVoter(name, tmp_path) for name in "abc"}
        leader = voters["a"]
        if not behind:
            leader.followers = [voters["b"], voters["c"]]
        leader.commit([PAUSE])
        for n, voter in enumerate(voters.values()):
            if not behind:
                voter.take(voter.machine.index + 1, encode_entry(1, 50, [PAUSE if n < strays else RESUME]))
        network = FakeNetwork()
        network.down.update(down)
        for name, voter in voters.items():
            network.add(name, ReplicationApp(voter))
        said: list[list[str]] = []
        async with httpx.AsyncClient(transport=network) as http:
            for name, voter in voters.items():
                own: list[str] = []
                others = {other: f"http://{other}" for other in voters if other != name}
                await StateDivergenceDetector(voter, lambda others=others: others, http, own.append).compare_digests()
                said.append(own)
        return said

    return asyncio.run(story())


def test_identical_voters_report_no_divergence(tmp_path: Path) -> None:
    assert compared(tmp_path) == [[], [], []]


def test_the_one_voter_with_another_state_stops_and_the_others_go_on(tmp_path: Path) -> None:
    first, second, third = compared(tmp_path, strays=1)
    assert len(first) == 1
    assert mentions(first[0], 3, "b", "c", "voters remove")
    assert second == third == []


def test_voter_that_is_ahead_is_not_reported_as_diverged(tmp_path: Path) -> None:
    assert compared(tmp_path, behind=True) == [[], [], []]


def test_unreachable_voters_do_not_count_toward_divergence(tmp_path: Path) -> None:
    assert compared(tmp_path, strays=1, down=("c",)) == [[], [], []]
