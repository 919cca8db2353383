"""The statistics of self-play, and the number of games before each model."""

from __future__ import annotations

from collections.abc import AsyncIterator

import httpx
import pytest

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.commands.branches import TakeOverBranch
from tests.support.game_statistics import SelfplayCluster, build_run_with_branch
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import CONFIG, digest_of
from tests.support.training_lines import BRANCH


@pytest.fixture
def cluster() -> SelfplayCluster:
    return build_run_with_branch()


@pytest.fixture
async def api(services: Services, replica: MemoryReplica, cluster: SelfplayCluster) -> AsyncIterator[httpx.AsyncClient]:
    replica.machine = cluster.machine
    transport = httpx.ASGITransport(app=create_app(services))
    async with httpx.AsyncClient(transport=transport, base_url="http://n") as client:
        yield client


async def read_config(api: httpx.AsyncClient, path: str, config: str = CONFIG):
    return (await api.get(path, params={"config": config})).json()["configs"][config]


async def test_scores_leave_out_the_games_that_were_cut_off(api: httpx.AsyncClient) -> None:
    first, second = await read_config(api, "/metrics/selfplay")
    assert (first["mean_moves"], first["draw_share"], first["seat_scores"]) == (9, 0.1, [0.65, 0.35])
    assert (second["draw_share"], second["cut_off_share"], second["seat_scores"]) == (0.2, 0.2, [0.875, 0.125])


async def test_a_branch_has_only_its_own_statistics_after_the_inherited_games(api: httpx.AsyncClient) -> None:
    spans = await read_config(api, "/metrics/selfplay", BRANCH)
    assert spans == [{"start_games": 100, "end_games": 150, "games": 50, "mean_moves": 7}]


async def test_a_few_new_games_are_no_point_of_their_own(api: httpx.AsyncClient, cluster: SelfplayCluster) -> None:
    cluster.play({"games": 2, "moves": 312})
    _, latest = await read_config(api, "/metrics/selfplay")
    assert (latest["end_games"], latest["mean_moves"], latest["draw_share"]) == (402, 6, 0.2)


async def test_the_games_before_a_model_include_those_that_its_branch_inherited(
    api: httpx.AsyncClient, cluster: SelfplayCluster
) -> None:
    periods = (await read_config(api, "/elo/champions", BRANCH))["periods"]
    assert [period["games_seen"] for period in periods] == [100, 150]
    cluster.apply_steps(TakeOverBranch(BRANCH, "stronger"))
    games_seen = {row["model"]: row["games_seen"] for row in await read_config(api, "/elo/history")}
    assert games_seen == {digest_of("g0"): 0, digest_of("g1"): 100, digest_of("g2"): 400, digest_of("b2"): 150}


async def test_opponents_of_the_same_generation_have_different_names(api: httpx.AsyncClient) -> None:
    names = (await api.get(f"/models/{digest_of('g1')}")).json()["names"]
    assert (names[digest_of("g2")], names[digest_of("b2")]) == ("g2", f"{BRANCH}/g2")
