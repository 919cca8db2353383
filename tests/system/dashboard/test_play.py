"""Tests of playing against a model in the dashboard, by mouse and by keyboard, including errors."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from executors.agent.interactive.engine_process import EngineProcess
from executors.engines.protocol import Turn
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.settings.templates import Template
from tests.ringrift_cluster.api.conftest import CONFIG, works_here  # noqa: F401 - a fixture
from tests.support.http_server import serve_app
from tests.support.memory_replica import MemoryReplica
from tests.support.waiting import wait_until
from tests.system.dashboard.page import Page
from tests.system.dashboard.test_page import promote

#: A two-player game. A move places a piece or moves one to a free cell, and the player who fills the last cell wins.
PROGRAM = """
import json, sys
for line in sys.stdin:
    moves, cells = json.loads(line)["moves"], ["."] * 6
    for at, move in enumerate(moves):
        *source, target = map(int, move.split("-"))
        for cell in source:
            cells[cell] = "."
        cells[target] = str(at % 2 + 1)
    player = str(len(moves) % 2 + 1)
    free = [at for at, sign in enumerate(cells) if sign == "."]
    response = {"board": ["".join(cells[:3]), "".join(cells[3:])], "player": int(player)}
    place = lambda at: [at // 3, at % 3]
    if free:
        possible = {str(at): [place(at)] for at in free}
        own = [at for at, sign in enumerate(cells) if sign == player]
        if len(free) > 2:
            possible |= {f"{a}-{b}": [place(a), place(b)] for a in own for b in free}
        response |= {"moves": possible, "choice": str(free[0]), "value": [0.6, 0.4], "policy": [[*place(free[0]), 1]]}
    else:
        response["value"] = [float(player == "2"), float(player == "1")]
    print(json.dumps(response), flush=True)
"""


@pytest.fixture
def opponents() -> list[str]:
    """The digest of the model that was asked for each reply."""
    return []


@pytest.fixture
def url(tmp_path: Path, services: Services, works_here: None, opponents: list[str]) -> Iterator[str]:  # noqa: F811
    path = tmp_path / "program.py"
    path.write_text(PROGRAM)
    program = EngineProcess(tmp_path / "played", Template(argv=("{python}", str(path))), path, CONFIG, {})

    async def play(digest: str, moves: tuple[str, ...], player: int, within_s: float) -> tuple[Turn, ...]:
        opponents.append(digest)
        return await asyncio.to_thread(program.play_model_moves, moves, player)

    services.files.play = play
    with serve_app(create_app(services)) as url:
        yield url
    program.close()
    program.wait_for_exit()


def count_pieces(page: Page) -> int:
    return int(page.run_script("return document.querySelectorAll('.board .pieces .piece').length"))


def wait_for_turn(page: Page, piece_count: int) -> list[float]:
    """Wait for the user's turn on a board with `piece_count` pieces, and return the status line's numbers."""
    page.wait_for_condition(
        lambda: count_pieces(page) == piece_count and page.count(".hit"), f"a turn with {piece_count} pieces"
    )
    return page.numbers(".turn")


def test_game_can_be_played_with_only_the_keyboard(page: Page, url: str) -> None:
    page.open(f"{url}/#play/{CONFIG}")
    wait_for_turn(page, 0)
    page.press("ARROW_RIGHT")
    page.press("ARROW_UP")
    assert page.numbers(".turn") == [1], "the move under the cursor"
    page.press("ENTER")
    assert wait_for_turn(page, 2)[:2] == [2, 0], "the opponent and its move"
    page.press("BACKSPACE")
    # The cursor stays on the user's piece, so the first Enter picks it up and the second moves it.
    for piece_count, presses in ((0, 1), (2, 2), (3, 2), (4, 1)):
        wait_for_turn(page, piece_count)
        for _ in range(presses):
            page.press("ENTER")
    wait_until(lambda: count_pieces(page) == 6, "the end of the game")
    assert "g1" in page.text("h1"), "the winner"
    assert page.console_messages() == []


def test_two_click_moves_hints_and_undo_work_as_the_second_player(page: Page, url: str) -> None:
    page.open(f"{url}/#games/{CONFIG}")
    page.open(f"{url}/#play/{CONFIG}/g1")
    wait_for_turn(page, 0)
    page.click("button[name=new][value='2']")
    assert wait_for_turn(page, 1)[:2] == [1, 0]
    page.click(".hit")
    assert wait_for_turn(page, 3)[:2] == [1, 2]
    page.click("button[name=hints]")
    page.wait_for_text("100%", ".game")
    # The first click picks the user's own piece, and the second its destination.
    page.click(".hit[data-cell='0 1']")
    page.click(".hit[data-cell='1 0']")
    assert wait_for_turn(page, 4)[:2] == [1, 1]
    page.click("button[name=undo]")
    wait_for_turn(page, 3)


@pytest.mark.long("test-dashboard")
def test_a_promotion_does_not_change_the_opponent_of_a_running_game(
    page: Page, url: str, replica: MemoryReplica, opponents: list[str]
) -> None:
    first_champion = replica.live_state().index.champions[CONFIG]
    page.open(f"{url}/#play/{CONFIG}")
    wait_for_turn(page, 0)
    promote(replica, 2, "a2" * 32)
    page.click(".hit")
    wait_for_turn(page, 2)
    assert set(opponents) == {first_champion}
    page.click("button[name=new][value='2']")
    wait_for_turn(page, 1)
    assert opponents[-1] == "a2" * 32


@pytest.mark.long("test-dashboard")
def test_a_move_is_sent_again_when_the_connection_returns(page: Page, url: str) -> None:
    page.open(f"{url}/#play/{CONFIG}")
    wait_for_turn(page, 0)
    with page.disconnected():
        page.click(".hit")
        page.wait_for(".turn .bad")
    wait_for_turn(page, 2)


def test_a_visitor_returns_only_to_an_unfinished_game_against_the_champion(
    page: Page, url: str, replica: MemoryReplica, opponents: list[str]
) -> None:
    def leave_and_return(champion: str) -> None:
        page.run_script("location.hash = '#strength'")
        page.refresh_until(champion, "#strength")
        page.run_script(f"location.hash = '#play/{CONFIG}'")

    page.open(f"{url}/#play/{CONFIG}")
    for piece_count in (0, 2, 4):
        wait_for_turn(page, piece_count)
        leave_and_return("g1")
        wait_for_turn(page, piece_count)
        page.click(f".hit[data-cell='{('0 0', '0 2', '1 1')[piece_count // 2]}']")
    wait_until(lambda: count_pieces(page) == 6, "the end of the game")
    leave_and_return("g1")
    wait_for_turn(page, 0)
    page.click(".hit")
    wait_for_turn(page, 2)
    promote(replica, 2, "a2" * 32)

    def is_new_champion_playing() -> bool:
        leave_and_return("g2")
        return opponents[-1] == "a2" * 32

    # The ratings can name the champion before the page has read the cluster's status again.
    wait_until(is_new_champion_playing, "a game against the new champion", 60.0)
    wait_for_turn(page, 0)


def test_unknown_model_shows_an_error(page: Page, url: str) -> None:
    page.open(f"{url}/#play/{CONFIG}/g77")
    page.wait_for_text("g77", "main .bad")
