"""Tests of listing game files, and of the errors for games that cannot be displayed."""

from __future__ import annotations

import httpx
import pytest

from executors.agent.interactive.show import GameDisplayError, TooManyGameViewRequestsError
from executors.engines.positions import Position
from ringrift_cluster.api.context import Services
from statemachine.commands.artifacts import AddModel, RegisterArtifact
from tests.support.memory_replica import MemoryReplica


def digest(number: int) -> str:
    return f"{number:064x}"


@pytest.fixture
def files(replica: MemoryReplica) -> None:
    for number in range(5):
        replica.commit_commands(RegisterArtifact(digest(number), 9, "games", "hex8_2p", "gpu-1"))
        replica.commit_commands(RegisterArtifact(digest(number + 100), 9, "games", "square8_2p", "gpu-1"))


async def test_files_of_a_config_come_newest_first_page_by_page(client: httpx.AsyncClient, files: None) -> None:
    found, after = [], ""
    while len(found) < 5:
        page = (await client.get("/games", params={"config": "hex8_2p", "limit": 2, "after": after})).json()
        found += [file["file"] for file in page["files"]]
        after = page["next"]
    assert found == [digest(number) for number in (4, 3, 2, 1, 0)]
    assert after == ""


@pytest.mark.parametrize(
    ("raised", "status", "code", "said"),
    [
        (GameDisplayError("reader-crashed"), 422, "not_shown", "reader-crashed"),
        (TooManyGameViewRequestsError("16-readers"), 429, "busy", "16-readers"),
        (TimeoutError(), 503, "saturated", ""),
    ],
)
async def test_a_game_that_is_not_shown_says_why(
    client: httpx.AsyncClient, services: Services, files: None, raised: Exception, status: int, code: str, said: str
) -> None:
    async def read_game(digest: str, number: int, within_s: float) -> tuple[Position, ...]:
        raise raised

    services.files.read_game = read_game
    answer = await client.get(f"/games/{digest(1)}?number=2")
    assert (answer.status_code, answer.json()["code"]) == (status, code)
    assert said in answer.json()["detail"]


async def test_players_of_the_cluster_get_their_display_names_and_other_names_stay(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica, files: None
) -> None:
    model = digest(50)
    replica.commit_commands(AddModel(model, 9, "hex8_2p", "gpu-1", "model.pt"))
    others = ["me@example.org", "Stockfish 15", "build:0123456789ab/options:0123456789ab"]

    async def read_game(digest: str, number: int, within_s: float) -> tuple[Position, ...]:
        return (Position(board=("..",), players=(f"{model}@mcts", *others)),)

    services.files.read_game = read_game
    (position,) = (await client.get(f"/games/{digest(1)}")).json()["positions"]
    generation = replica.live_state().models[model].generation
    assert position["players"] == [f"g{generation}@mcts", *others]


async def test_non_game_file_is_not_read(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    replica.commit_commands(RegisterArtifact(digest(7), 9, "model", "hex8_2p", "gpu-1"))
    for name, status in ((digest(7), 404), (digest(8), 404), ("x", 400)):
        assert (await client.get(f"/games/{name}")).status_code == status
