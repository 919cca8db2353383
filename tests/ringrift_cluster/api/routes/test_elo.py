"""Tests of the routes for match results and rating history."""

from __future__ import annotations

import asyncio

import httpx
import pytest

from ringrift_cluster.api.examples import DIGEST
from ringrift_cluster.controllers import rating_cache
from ringrift_cluster.controllers.evaluation.rating_fit import RatingFit
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import PromoteModel
from statemachine.types import Evidence
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG, train_model
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import build_pair_result


@pytest.mark.parametrize(
    ("query", "found"),
    [
        ("", ["m-2", "m-1", "m-0"]),
        ("?player=random", ["m-1", "m-0"]),
        (f"?player={DIGEST[:8]}", ["m-2", "m-0"]),
        (f"?player={CHAMPION}@policy-only", ["m-2", "m-1"]),
        (f"?player={CHAMPION[:8]}@policy-only", ["m-2", "m-1"]),
        (f"?player={CHAMPION[:8]}@gumbel-mcts:8", []),
        (f"?config={CONFIG}&player=champion", ["m-2", "m-1"]),
        (f"?config={CONFIG}&player=g2", ["m-2", "m-0"]),
        ("?player=nobody", []),
        ("?config=hex8_3p", []),
        ("?limit=1", ["m-2"]),
    ],
)
async def test_matches_are_listed_by_config_and_player(
    client: httpx.AsyncClient, replica: MemoryReplica, query: str, found: list[str]
) -> None:
    champion, candidate = f"{CHAMPION}@policy-only", f"{DIGEST}@policy-only"
    replica.commit_commands(RecordMatch("m-1", CONFIG, build_pair_result(champion, "random", wins=9)))
    replica.commit_commands(RecordMatch("m-2", CONFIG, build_pair_result(candidate, champion, wins=9, losses=3)))
    answer = (await client.get(f"/matches{query}")).json()
    assert [row["match"] for row in answer["matches"]] == found


async def test_a_void_match_is_listed_with_the_reason(client: httpx.AsyncClient) -> None:
    await client.post("/elo/void", json={"match_id": "m-0", "reason": "its engine was broken"})
    (row,) = (await client.get("/matches")).json()["matches"]
    assert row["voided"] == "its engine was broken"


async def test_the_history_has_each_rated_model_by_generation(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    replica.commit_commands(
        RecordMatch("m-1", CONFIG, build_pair_result(f"{CHAMPION}@policy-only", "random", wins=9, losses=8))
    )
    replica.commit_commands(RecordMatch("m-2", CONFIG, build_pair_result(f"{CHAMPION}@search", "heuristic", wins=9)))
    rows = (await client.get(f"/elo/history?config={CONFIG}")).json()["configs"][CONFIG]
    assert [(row["generation"], row["model"], row["status"]) for row in rows] == [
        (1, CHAMPION, "champion"),
        (2, DIGEST, "candidate"),
    ]
    assert rows[0]["elo"] < rows[1]["elo"]
    assert all(row["stderr"] > 0 for row in rows)
    assert (await client.get("/elo/history?config=nothing")).status_code == 404


async def test_the_history_of_champions_stays_short_and_keeps_the_first_and_the_newest(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    made = [f"{number:064x}" for number in range(1, 41)]
    evidence = Evidence(kind="operator", note="tried")
    for number, digest in enumerate(made, 2):
        replica.advance_time(1_000)
        train_model(replica, number, digest)
        champion = replica.live_state().index.champions[CONFIG]
        replica.commit_commands(PromoteModel(config=CONFIG, model=digest, previous=champion, evidence=evidence))
        replica.commit_commands(
            RecordMatch(f"m-{number}", CONFIG, build_pair_result(f"{digest}@search", "random", wins=9))
        )

    async def asked(query: str) -> list[str]:
        rows = (await client.get(f"/elo/history?config={CONFIG}&{query}")).json()["configs"][CONFIG]
        return [row["model"] for row in rows]

    champions = await asked("champions=true")
    assert (champions[-40:], DIGEST in champions) == (made, False)
    for most in (1, 2, 3, 10, 39, 100):
        found = await asked(f"champions=true&most={most}")
        assert len(found) <= most
        newest = max(most // 2, 1)
        assert found[-newest:] == champions[-newest:]
        assert most == 1 or found[0] == champions[0]


async def test_concurrent_requests_fit_ratings_once(client: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch) -> None:
    fits = []
    monkeypatch.setattr(rating_cache, "RatingFit", lambda *given: fits.append(given) or RatingFit(*given))
    paths = ("/elo/history", "/elo/history?champions=true", "/elo/rankings", "/elo/history?most=1")
    answers = await asyncio.gather(*(client.get(f"{path}") for path in paths))
    assert ([one.status_code for one in answers], len(fits)) == ([200] * 4, 1)


async def test_a_gauntlet_is_shown_with_the_interval_of_its_result(client: httpx.AsyncClient) -> None:
    (reading,) = (await client.get("/gauntlet/results")).json()["readings"].values()
    assert reading["elo_low"] < reading["elo"] == 0 < reading["elo_high"], "nothing was played"
