"""`ringrift-node games play` with the program of the manual, over a real server."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from executors.agent.interactive.engine_process import EngineProcess
from executors.engines.protocol import Turn
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from ringrift_cluster.cli.app import app
from ringrift_cluster.client import Client
from statemachine.settings.templates import Template
from tests.executors import sticks
from tests.ringrift_cluster.api.conftest import CONFIG, orders, replica, services, works_here  # noqa: F401 - fixtures
from tests.support.http_server import serve_app
from tests.support.messages import mentions

#: Each turn is a roll and then two moves by one player. The rolls count up, so that a test can tell them apart.
DICE_PROGRAM = """
import itertools, json, sys
rolls = itertools.count(101)
for line in sys.stdin:
    moves = json.loads(line)["moves"]
    response = {"board": [f"after {len(moves)} moves"], "grid": "text"}
    if "jump" in moves:
        response = {"error": "no jumping"}
    elif len(moves) % 3:
        response |= {"player": len(moves) // 3 % 2 + 1, "moves": {"a b": [], "c": []}, "choice": "c", "notation": "a b"}
    else:
        roll = str(next(rolls))
        response |= {"chance": True, "moves": {roll: []}, "choice": roll, "text": f"die {roll}"}
    print(json.dumps(response), flush=True)
"""


@pytest.fixture
def template(tmp_path: Path, request: pytest.FixtureRequest) -> Template:
    if not hasattr(request, "param"):
        return sticks.program(tmp_path)
    (tmp_path / "program.py").write_text(request.param)
    return Template(argv=("{python}", str(tmp_path / "program.py")))


@pytest.fixture
def url(tmp_path: Path, template: Template, services: Services, works_here: None) -> Iterator[str]:  # noqa: F811
    model = tmp_path / "model"
    model.touch()
    program = EngineProcess(tmp_path / "played", template, model, CONFIG, {})

    async def play(digest: str, moves: tuple[str, ...], player: int, within_s: float) -> tuple[Turn, ...]:
        return await asyncio.to_thread(program.play_model_moves, moves, player)

    services.files.play = play
    with serve_app(create_app(services)) as url:
        yield url
    program.close()
    program.wait_for_exit()


def play(url: str, words: str, *options: str) -> Any:
    done = CliRunner().invoke(
        app, ["games", "play", CONFIG, *options], env={"RINGRIFT_API": url}, input="\n".join(words.split())
    )
    assert done.exit_code == 0, done.output
    return done


def test_a_game_is_played_to_its_end_with_moves_taken_back(url: str) -> None:
    said = play(url, "4 hint 2 back 1 3 3 3 3 3 3").output
    assert any(mentions(line, "4 1 2 3") for line in said.splitlines()), "an illegal move lists the legal ones"
    game = json.loads(play(url, "4 hint 2 back 1 3 3 3 3 3 3", "--json").stdout)
    assert game["moves"][0] == "1"
    assert game["result"] in said


@pytest.mark.parametrize("template", [DICE_PROGRAM], indirect=True, ids=["dice"])
def test_all_rolls_are_shown_and_a_move_is_taken_back_without_a_new_roll(url: str) -> None:
    done = play(url, "back jump b,a c back c", "--json")
    game = json.loads(done.stdout)
    assert game["moves"] == ["101", "b,a", "c", "104", "c", "c", "105"]
    assert len(game["positions"]) == len(game["moves"]) + 1
    assert "no jumping" in done.stderr
    assert re.search(r"die 104\n(.*\b2\b.* c\n){2}.*die 105\n", done.stderr)


def test_a_program_gets_the_whole_game(url: str) -> None:
    game = json.loads(play(url, "3 3 3 3 3 3", "--player", "2", "--json").stdout)
    assert mentions(game["result"], 1)
    assert len(game["positions"]) == len(game["moves"]) + 1
    assert all(position["move"] for position in game["positions"][:-1])


def test_the_opponent_of_the_first_move_plays_the_whole_game(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    requested_models, request_move = [], Client.play

    def record_request(client: Client, *arguments: Any, model: str, player: int) -> Any:
        requested_models.append(model)
        return request_move(client, *arguments, model=model, player=player)

    monkeypatch.setattr(Client, "play", record_request)
    game = json.loads(play(url, "1 back 1", "--json").stdout)
    assert requested_models[1:] == [game["model"]] * 3
