"""Tests of the game replay view: board types, keyboard navigation, sorting and errors."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from executors.agent.interactive.show import GameDisplayError
from executors.engines.positions import Position
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.commands.artifacts import RegisterArtifact
from tests.ringrift_cluster.api.conftest import CONFIG
from tests.support.http_server import serve_app
from tests.support.memory_replica import MemoryReplica
from tests.system.dashboard.page import Page, numbers

SQUARES = (
    Position(board=("..", "1."), player=2, move=((0, 1),), text="b2", policy=((0, 1, 0.9),), value=(0.25, 0.75)),
    Position(board=(".2", "1."), player=1, move=((0, 0),), labels=((1, 0, "K"),)),
    Position(board=("12", "1."), value=(1.0, 0.0)),
)
HEXAGONS = (Position(board=(" a.", ".A3", "4. "), grid="hex", player=4, move=((1, 0), (0, 2))), Position(board=("4",)))
TEXT = (Position(board=("<b>two</b> pairs",), grid="text"),)
FILE = f"#games/{CONFIG}/{'ab' * 32}"
GAMES = {1: TEXT, 2: HEXAGONS, 3: SQUARES}


@pytest.fixture
def url(services: Services, replica: MemoryReplica) -> Iterator[str]:
    async def read_game(digest: str, number: int, within_s: float) -> tuple[Position, ...]:
        if number not in GAMES:
            raise GameDisplayError("broken-viewer")
        return GAMES[number]

    services.files.read_game = read_game
    replica.commit_commands(RegisterArtifact("ab" * 32, 9, "games", CONFIG, "gpu-1"))
    with serve_app(create_app(services)) as url:
        yield url


def test_names_of_moves_and_players_stay_text(page: Page, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    first = Position(board=("..",), player=1, text="<b>move</b>", players=("<b>one</b>", "<b>two</b>"))
    monkeypatch.setitem(GAMES, 1, (first, Position(board=("1.",), value=(1.0, 0.0), text="<b>end</b>")))
    page.open(f"{url}/{FILE}/1")
    text = page.wait_for("#replay")
    assert [name for name in ("move", "one", "two", "end") if f"<b>{name}</b>" not in text] == []
    assert page.count("main b") == 0


def test_a_game_opens_at_its_end_and_is_stepped_through_with_the_keyboard(page: Page, url: str) -> None:
    address = f"{url}/{FILE}"
    page.open(f"{address}/3")
    page.wait_for("#replay")
    assert page.numbers("h1") == [1, 2], "the winner and the number of moves"
    assert page.count("#replay .board .piece") == 3
    page.press("HOME")
    page.click("button[name=policy]")
    assert "90%" in page.text("#replay")
    assert page.numbers(".game-players [data-player='2'] .expected") == [75]
    page.press("ARROW_RIGHT")
    assert page.numbers(".progress") == [1, 2]
    assert "b2" in page.text(".turn")
    assert "b2" in page.text(".moves [aria-current]")
    assert page.texts("#replay .on-piece") == ["K"]
    page.press("END")
    page.press("ARROW_RIGHT")
    page.press("ARROW_LEFT")
    assert page.numbers(".progress") == [1, 2]
    page.follow_link(f"{FILE}/2")
    page.wait_for_text("4", ".turn")
    page.press("HOME")
    assert (page.count("#replay .board .piece"), page.count("#replay .marker")) == (2, 2)
    page.follow_link(f"{FILE}/1")
    page.wait_for_text("<b>two</b> pairs", "pre.lines")
    page.open(f"{address}/4")
    page.wait_for_text("broken-viewer", "#games .bad")
    assert page.numbers("#games .bad") == [4]


def test_games_can_be_sorted_by_length_and_by_comeback(page: Page, url: str) -> None:
    page.open(f"{url}/{FILE}/2")
    page.click("#gallery button[name=longest]")
    page.wait_for_condition(lambda: page.count("#gallery li") == 3, "all games to be read")
    assert [numbers(text) for text in page.texts("#gallery small")] == [[3, 2], [2, 1], [1, 0]], "numbers and lengths"
    page.click("#gallery button[name=comeback]")
    page.wait_for_condition(lambda: page.numbers("#gallery small") == [3, 25], "the winner's lowest expected score")
    page.click("#gallery a")
    page.wait_for_text("b2", ".moves")


def test_config_without_stored_games_shows_a_message(page: Page, url: str) -> None:
    page.open(f"{url}/#games/square8_2p")
    page.wait_for_text("square8_2p", "#games > p:not(.dim)")
    assert not page.count(".game")
