"""A game against a model on the page: with the mouse, with the keyboard alone, and what is said where it cannot be."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from executors.agent.interactive.engine_process import GameProgram
from executors.engines.protocol import Turn
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.settings.templates import Template
from tests.dashboard.page import Page
from tests.ringrift_cluster.api.conftest import CONFIG, works_here  # noqa: F401 - a fixture
from tests.support.cluster import eventually
from tests.support.served import served

#: two players take cells in turn; whoever takes the last one wins, and a piece may also move on by one
PROGRAM = """
import json, sys
for line in sys.stdin:
    moves, cells = json.loads(line)["moves"], ["."] * 6
    for at, move in enumerate(moves):
        *source, target = map(int, move.split("-"))
        for one in source:
            cells[one] = "."
        cells[target] = str(at % 2 + 1)
    player = str(len(moves) % 2 + 1)
    free = [at for at, sign in enumerate(cells) if sign == "."]
    answer = {"board": ["".join(cells[:3]), "".join(cells[3:])], "player": int(player)}
    place = lambda at: [at // 3, at % 3]
    if free:
        possible = {str(at): [place(at)] for at in free}
        own = [at for at, sign in enumerate(cells) if sign == player]
        if len(free) > 2:
            possible |= {f"{a}-{b}": [place(a), place(b)] for a in own for b in free}
        answer |= {"moves": possible, "choice": str(free[0]), "value": [0.6, 0.4], "policy": [[*place(free[0]), 1]]}
    else:
        answer["value"] = [float(player == "2"), float(player == "1")]
    print(json.dumps(answer), flush=True)
"""


@pytest.fixture
def url(tmp_path: Path, services: Services, works_here: None) -> Iterator[str]:  # noqa: F811
    path = tmp_path / "program.py"
    path.write_text(PROGRAM)
    program = GameProgram(tmp_path / "played", Template(argv=("{python}", str(path))), path, CONFIG, {})

    async def play(digest: str, moves: tuple[str, ...], player: int, within_s: float) -> tuple[Turn, ...]:
        return await asyncio.to_thread(program.play, moves, player)

    services.files.play = play
    with served(create_app(services)) as url:
        yield url
    program.close()
    program.wait()


def pieces(page: Page) -> int:
    return int(page.run("return document.querySelectorAll('.board .mark').length"))


def test_a_game_is_played_with_the_keyboard_alone(page: Page, url: str) -> None:
    page.open(f"{url}/#play/{CONFIG}")
    page.wait("Your move", "h1")
    page.press("ARROW_RIGHT")
    page.press("ARROW_UP")
    page.wait("Enter plays 1", ".turn")
    page.press("ENTER")
    page.wait("player 2 played 0", ".turn")
    assert pieces(page) == 2
    page.press("BACKSPACE")
    page.wait("Your move", "h1")
    assert pieces(page) == 0
    for played in (2, 4, 6):
        page.press("ENTER")
        eventually(lambda played=played: pieces(page) == played, f"{played} pieces")  # type: ignore[misc]
    assert page.text("h1") == "g1 won"
    assert page.complaints() == []


def test_a_piece_moves_from_cell_to_cell_and_another_player_may_begin(page: Page, url: str) -> None:
    page.open(f"{url}/#games/{CONFIG}")
    page.open(f"{url}/#play/{CONFIG}/g1")
    page.wait("Your move", "h1")
    page.click("New game as player 2")
    page.wait("player 1 played 0", ".turn")
    page.browser.find_elements("css selector", ".hit")[0].click()
    page.wait("player 1 played 2", ".turn")
    assert pieces(page) == 3
    page.click("Show what it would play")
    page.wait("100%", ".game")
    # Its own piece is picked first, then where it goes.
    page.browser.find_elements("css selector", ".hit")[0].click()
    page.browser.find_elements("css selector", ".hit")[0].click()
    page.wait("player 1 played 1", ".turn")
    assert pieces(page) == 4
    page.click("Take back")
    page.wait("Your move", "h1")
    assert pieces(page) == 3


def test_a_model_that_is_not_there_is_named(page: Page, url: str) -> None:
    page.open(f"{url}/#play/{CONFIG}/g77")
    page.wait("no model", "main")
