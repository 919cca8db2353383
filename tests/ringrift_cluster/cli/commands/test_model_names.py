"""The training overview, and the names under which commands print and accept models."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
from msgspec.structs import replace

from ringrift_cluster.api.routes import overview
from ringrift_cluster.client import Client, NotFound, Problem
from statemachine.commands.artifacts import AddHolder, DropHolder
from statemachine.commands.matches import RecordMatch
from tests.ringrift_cluster.cli.commands.test_player_tests import train_model
from tests.ringrift_cluster.cli.commands.test_reviews import CONFIG
from tests.support.fake_voters import FakeVoter
from tests.support.state_machine import build_pair_result, digest_of

OLD, NEW = digest_of("old"), digest_of("new")


@pytest.fixture
def client(cli: Any, voter: FakeVoter, url: str) -> Iterator[Client]:
    """A config whose champion g2 has replaced g1. Both have played against `random`."""
    cli("settings", "seed", "demo")
    with Client(url) as client:
        for name, wins in (("old", 6), ("new", 9)):
            digest = train_model(voter, name)
            result = build_pair_result(f"{digest}@policy-only", "random", wins, 10 - wins)
            voter.commit_commands(RecordMatch(name, CONFIG, result))
            client.promote(CONFIG, digest, "test")
        yield client


def test_only_wide_output_has_digests_and_the_printed_names_are_accepted(cli: Any, client: Client) -> None:
    for command in ("status", "elo", "elo --history", "models", "matches", "events --kinds Model"):
        text = cli(*command.split())
        assert "g2" in text.split()
        assert NEW[:6] not in text
    for command in ("status", "elo", "models", "events"):
        assert NEW in cli(command, "-o", "wide")
    assert "g1 vs random  12-0-8" in cli("matches", "--player", "g1")
    assert client.player_names([OLD, f"{NEW}@gumbel-mcts:8"]) == {
        OLD: f"{CONFIG}/g1",
        f"{NEW}@gumbel-mcts:8": f"{CONFIG}/g2@gumbel-mcts:8",
    }
    assert cli("models", "rollback", CONFIG).split()[0] == "g1"
    assert "previous=g2" in cli("events", "--key", f"{CONFIG}/g1")
    assert "g2" in cli("models", "promote", CONFIG, "g2", code=1).replace(":", " ").split()


def test_a_branch_names_and_accepts_the_models_of_its_parent(cli: Any, client: Client) -> None:
    cli("branch", "start", CONFIG, "slow", "training.stage.params.steps=7")
    branch = f"{CONFIG}.slow"
    name = client.player_names([OLD], branch)[OLD]
    assert OLD in cli("models", "show", branch, name)
    assert OLD in cli("models", "show", name)
    assert [row.config for row in client.overview().configs][:2] == [CONFIG, branch]


def test_the_overview_agrees_with_the_ratings(cli: Any, client: Client) -> None:
    (row,) = client.overview(CONFIG).configs
    ratings = {ranking.model: ranking.elo for ranking in client.elo(CONFIG).configs[CONFIG]}
    assert (row.champion, row.elo, row.is_anchored) == ("g2", ratings[NEW], True)
    assert row.day_change == pytest.approx(ratings[NEW] - ratings[OLD], abs=0.1)
    cli("pause", CONFIG, "--reason", "new cables")
    (row,) = client.overview(CONFIG).configs
    assert (row.state, row.detail, row.stages) == ("paused", "new cables", [])
    (row,) = client.overview(CONFIG, stages=True).configs
    assert [stage.stage for stage in row.stages] == ["selfplay", "training", "gating"]
    with pytest.raises(NotFound):
        client.overview("connect5")


def test_status_works_without_ratings_or_an_overview(cli: Any, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    async def never_finish(*arguments: object) -> None:
        await asyncio.Event().wait()

    def lack_route(client: Client) -> None:
        raise NotFound(Problem("not_found"))

    monkeypatch.setattr(overview, "RATING_WAIT_S", 0)
    monkeypatch.setattr(overview, "_rate_champion", never_finish)
    (row,) = client.overview(CONFIG).configs
    assert (row.champion, row.elo, row.is_rating_pending) == ("g2", None, True)
    monkeypatch.setattr(Client, "overview", lack_route)
    assert [CONFIG, "g2", "?"] in [line.split()[:3] for line in cli("status").splitlines()]


def test_status_counts_the_files_without_any_copy(cli: Any, voter: FakeVoter, client: Client) -> None:
    holders = voter.machine.state.artifacts[OLD].holders
    assert (client.overview().lost_files, "artifacts status" in cli("status")) == (0, False)
    voter.commit_commands(*(DropHolder(OLD, holder) for holder in holders))
    assert (client.overview().lost_files, "artifacts status" in cli("status")) == (1, True)
    voter.commit_commands(AddHolder(OLD, holders[0]))
    assert client.overview().lost_files == 0


def test_a_quarantined_node_is_shown_without_failing_the_check(cli: Any, voter: FakeVoter) -> None:
    peers = voter.machine.state.peers
    peers["gpu-1"] = replace(peers["gpu-1"], held_until_ms=10**9, held_reason="5 jobs failed")
    assert "5 jobs failed" in cli("status", "--check")
