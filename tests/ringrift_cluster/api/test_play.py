"""Tests of playing against a model: which node computes the move, and what the user receives."""

from __future__ import annotations

import re

import httpx
import msgspec
import pytest

from executors.agent.interactive.play import TooManyPlayRequests
from executors.engines.protocol import BadMove, EngineResponseError, Turn
from ringrift_cluster.api.context import Services
from ringrift_cluster.protocol.games import Played
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG

pytestmark = pytest.mark.usefixtures("works_here")

FIRST = Turn(board=("..",), player=1, moves={"a": ((0, 0),), "b": ((0, 1),)}, choice="b")
SECOND = Turn(board=(".1",), player=2, moves={"a": ((0, 0),)}, choice="a")
END = Turn(board=("21",), value=(0.0, 1.0))


async def test_a_model_is_named_as_people_name_it_and_answers_with_the_whole_game(
    client: httpx.AsyncClient, services: Services
) -> None:
    asked = []

    async def play(model: str, moves: tuple[str, ...], player: int, within_s: float) -> tuple[Turn, ...]:
        asked.append((model, moves, player))
        return (FIRST, SECOND) if not moves else (END,)

    services.files.play = play
    answer = await client.post("/games/play", json={"config": CONFIG, "player": 2})
    assert answer.status_code == 200, answer.text
    found = msgspec.json.decode(answer.content, type=Played)
    assert (found.moves, found.result, found.positions) == (["b"], "", (FIRST, SECOND))
    answer = await client.post("/games/play", json={"model": CHAMPION[:8], "moves": ["b", "a"], "player": 2})
    assert (re.findall(r"\d", answer.json()["result"]), answer.json()["moves"]) == (["2"], ["b", "a"])
    assert asked == [(CHAMPION, (), 2), (CHAMPION, ("b", "a"), 2)]


@pytest.mark.parametrize(
    ("raised", "status", "code", "said"),
    [
        (BadMove("column 4 is full"), 422, "bad_move", "column 4 is full"),
        (EngineResponseError("ValueError: no such layer"), 422, "not_played", "ValueError: no such layer"),
        (TooManyPlayRequests("2-models"), 429, "busy", "2-models"),
        (TimeoutError(), 503, "saturated", ""),
    ],
)
async def test_a_model_that_does_not_answer_says_why(
    client: httpx.AsyncClient, services: Services, raised: Exception, status: int, code: str, said: str
) -> None:
    async def play(model: str, moves: tuple[str, ...], player: int, within_s: float) -> tuple[Turn, ...]:
        raise raised

    services.files.play = play
    answer = await client.post("/games/play", json={"config": CONFIG})
    assert (answer.status_code, answer.json()["code"]) == (status, code)
    assert said in answer.json()["detail"]


@pytest.mark.parametrize(
    ("body", "status", "said"),
    [
        ({"config": CONFIG, "model": "g77"}, 404, "g77"),
        ({"config": CONFIG, "player": 3}, 400, "2"),
        ({"config": CONFIG, "moves": [""]}, 400, "moves"),
        ({"config": CONFIG, "moves": ["a"] * 5001}, 400, "5000"),
    ],
)
async def test_unserviceable_move_request_is_rejected(
    client: httpx.AsyncClient, body: dict[str, object], status: int, said: str
) -> None:
    answer = await client.post("/games/play", json=body)
    assert answer.status_code == status
    assert said in answer.json()["detail"]
