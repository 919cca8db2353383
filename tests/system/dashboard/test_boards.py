"""Real OpenSpiel games in the browser: what the boards show, playing on them, and the cost of recent games."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterator
from functools import cache
from typing import Any

import numpy as np
import pyspiel
import pytest
from msgspec.structs import asdict, replace
from selenium import webdriver
from selenium.webdriver.common.by import By

from executors.agent.interactive.show import GameDisplayError
from executors.engines.positions import Position
from executors.engines.protocol import Turn
from executors.workloads.games.grid import shares
from executors.workloads.games.openspiel import OpenSpielGame
from executors.workloads.games.openspiel_view import OpenSpielView
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.commands.artifacts import RegisterArtifact
from tests.ringrift_cluster.api.conftest import CONFIG
from tests.support.http_server import serve_app
from tests.support.memory_replica import MemoryReplica
from tests.support.random_games import show_random_game
from tests.system.dashboard.page import Page
from tests.system.dashboard.test_all_views import TOO_WIDE, phone  # noqa: F401 - a fixture
from tests.system.dashboard.test_operations import AXE, FIND_VIOLATIONS

pytestmark = [pytest.mark.long("test-dashboard"), pytest.mark.usefixtures("works_here")]

FILE = "ab" * 32
#: The games of the file, each with the color of the piece that the first move places or moves.
GAMES = {
    "hex(num_rows=4,num_cols=6)": "red",
    "go(board_size=10)": "black",
    "gomoku(size=7,connect=4)": "black",
    "othello": "black",
    "connect_four": "red",
    "chess": "white",
    "checkers": "white",
    "mnk(m=4,n=3,k=3)": "c0",
}
#: Reads the coordinates of the last move from the picture, by following the row and the column to their names.
READ_LAST_MOVE = """
const center = (element) => {
  const { x, y, width, height } = element.getBoundingClientRect()
  return { x: x + width / 2, y: y + height / 2 }
}
const board = document.querySelector('#replay .board')
const findName = (axis, measure) => [...board.querySelectorAll(`text.${axis}`)].map((text) => [text, center(text)])
  .sort((a, b) => Math.abs(measure(a[1])) - Math.abs(measure(b[1])))[0]?.[0].textContent ?? ''
const firstRow = board.querySelector('text.row')
return [...board.querySelectorAll('.last')].map(center).map(({ x, y }) => {
  const slant = board.matches('.rhombus') ? (y - center(firstRow).y) * Math.tan(Math.PI / 6) : 0
  return findName('column', (name) => name.x - x + slant) + findName('row', (name) => name.y - y)
})
"""
#: Lists the sides of the board at which the goal edges of a color are drawn.
READ_GOALS = """
const cells = document.querySelector('#replay .cells').getBoundingClientRect()
return [...document.querySelectorAll(`#replay .goal.${arguments[0]}`)].map((goal) => goal.getBoundingClientRect())
  .map((box) => (box.height > cells.height ? 'left-right' : 'top-bottom'))
"""


@cache
def show_game(number: int) -> tuple[Position, ...]:
    return show_random_game([*GAMES][number - 1], seed=number, max_moves=40)


@pytest.fixture
def url(services: Services, replica: MemoryReplica) -> Iterator[str]:
    async def read_game(digest: str, number: int, within_s: float) -> tuple[Position, ...]:
        return show_game(number)

    services.files.read_game = read_game
    replica.commit_commands(RegisterArtifact(FILE, 9, "games", CONFIG, "gpu-1", counts={"games": len(GAMES)}))
    with serve_app(create_app(services)) as url:
        yield url


def open_game(page: Page, url: str, number: int) -> None:
    page.open(f"{url}/#games/{CONFIG}/{FILE}/{number}")
    page.wait_for_condition(lambda: page.numbers(".game-number")[:1] == [number], f"game {number}")


def find_violations(page: Page) -> list[str]:
    page.run_script(AXE.read_text())
    violations = []
    for theme in ("light", "dark"):
        page.run_script("document.documentElement.dataset.theme = arguments[0]", theme)
        violations += page.browser.execute_async_script(FIND_VIOLATIONS)
    return [*violations, *page.run_script(TOO_WIDE)]


def test_each_move_appears_at_its_coordinates_in_the_color_of_its_player(page: Page, url: str) -> None:
    for number, (rules, color) in enumerate(GAMES.items(), 1):
        open_game(page, url, number)
        page.press("HOME")
        for index, position in enumerate(show_game(number)[:-1][:8]):
            page.press("ARROW_RIGHT")
            drawn = page.run_script(READ_LAST_MOVE)
            named = re.findall(r"[a-z]\d+|^\d+$|^[A-Z]\d+$", position.text)
            assert drawn[-len(named) :] == named, rules
            assert len(drawn) == len(position.move), rules
            assert page.count(f"#replay .arrived .piece.{color}") == (index % 2 == 0), rules
    assert page.console_messages() == []


def test_the_winner_of_hex_connects_the_edges_of_its_color(page: Page, url: str, phone: None) -> None:  # noqa: F811
    open_game(page, url, 1)
    final = show_game(1)[-1]
    color = page.text(".game-players li:has(.badge) strong").lower()
    assert page.count(f"#replay .{color} > .highlight") == len(final.highlight) > 0
    connects_rows = {row for row, _ in final.highlight} == set(range(len(final.board))) and final.value[0] == 1
    assert page.run_script(READ_GOALS, color) == ["top-bottom" if connects_rows else "left-right"] * 2
    page.wait_for_condition(lambda: page.count(".game-tile .board") == 6, "the thumbnails")
    assert find_violations(page) == []


@pytest.mark.parametrize("motion", ["no-preference", "reduce"])
def test_autoplay_runs_to_the_end_and_stops_when_the_user_takes_over(
    page: Page, url: str, browser: webdriver.Chrome, motion: str
) -> None:
    features = [{"name": "prefers-reduced-motion", "value": motion}]
    browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": features})
    try:
        open_game(page, url, len(GAMES))
        move_count = len(show_game(len(GAMES))) - 1
        # The test runs the timers of autoplay itself.
        page.run_script("""
            const realTimeout = setTimeout
            window.timers = []
            window.setTimeout = (run, ...rest) =>
              (run.name === 'playNextMove' ? -timers.push(run) : realTimeout(run, ...rest))
            const realClear = clearTimeout
            window.clearTimeout = (id) => (id < 0 ? timers.splice(0) : realClear(id))
        """)
        page.press("SPACE")
        assert page.numbers(".progress") == [1, move_count]
        animation = page.run_script(
            "return getComputedStyle(document.querySelector('#replay .arrived .piece')).animationName"
        )
        assert (animation == "none") == (motion == "reduce")
        page.click(".moves li:nth-child(3) button")
        assert (page.numbers(".progress"), page.run_script("return timers.length")) == ([3, move_count], 0)
        page.click("button[name=autoplay]")
        page.run_script("while (timers.length) timers[0]()")
        assert page.numbers(".progress") == [move_count, move_count]
    finally:
        browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": []})


@pytest.fixture
def start_game(page: Page, url: str, services: Services) -> Callable[[str, Any], None]:
    """Provide a function that starts a game at an OpenSpiel state, against a model that plays its first legal move."""

    def start(rules: str, initial: Any) -> None:
        game = OpenSpielGame("game", rules)
        view = OpenSpielView(game)

        async def play(digest: str, moves: tuple[str, ...], player: int, within_s: float) -> tuple[Turn, ...]:
            state = game.wrap_position(initial)
            for move in moves:
                state = game.step(state, np.array([view.find_action(state, move)]))
            turns: list[Turn] = []
            while True:
                names = view.move_names(state)
                turn = replace(Turn(**asdict(view.position(state))), appearance=view.appearance)
                if not names:
                    return *turns, replace(turn, value=shares(game.scores(state)[0]))
                cells = {name: view.locate_move(state, action) for action, name in names.items()}
                turns.append(replace(turn, moves=cells, choice=names[min(names)]))
                if turn.player == player:
                    return tuple(turns)
                state = game.step(state, np.array([min(names)]))

        services.files.play = play
        page.open(f"{url}/#play/{CONFIG}")
        page.wait_for("#play .board")

    return start


def tap(page: Page, selector: str) -> None:
    element = page.browser.find_element(By.CSS_SELECTOR, selector)
    script = "arguments[0].scrollIntoView({block: 'center'}); return arguments[0].getBoundingClientRect().toJSON()"
    box = page.run_script(script, element)
    point = {"x": box["x"] + box["width"] / 2, "y": box["y"] + box["height"] / 2}
    for kind, points in (("touchStart", [point]), ("touchEnd", [])):
        page.browser.execute_cdp_cmd("Input.dispatchTouchEvent", {"type": kind, "touchPoints": points})


def wait_for_moves(page: Page, count: int) -> list[str]:
    page.wait_for_condition(lambda: page.count(".moves li") == count, f"{count} moves")
    return page.texts(".moves .name")


def test_a_pawn_is_promoted_by_touch_and_by_keyboard(
    page: Page,
    start_game: Callable[[str, Any], None],
    phone: None,  # noqa: F811
) -> None:
    start_game("chess", pyspiel.load_game("chess").new_initial_state("8/P6p/6k1/8/8/8/8/4K2R w K - 0 1"))
    assert page.count(".moves li") == 0, "the user has White, which is player 2"
    for square, next_choice in (("h1", "[aria-label=Rh2]"), ("a7", "[aria-label=a8]"), ("a8", "button[value='a8=N']")):
        tap(page, f".hit[aria-label={square}]")
        page.wait_for(next_choice)
    assert page.count(".move-choices button") == 4
    assert find_violations(page) == []
    tap(page, "button[value='a8=N']")
    assert wait_for_moves(page, 2)[0] == "a8=N"

    for key in ("BACKSPACE", "ARROW_UP", "ENTER", "ESCAPE"):
        page.press(key)
    assert not page.count(".dot"), "the pawn was put back"
    for key in ("ENTER", "ENTER", "ENTER"):
        page.press(key)
    assert wait_for_moves(page, 2)[0] == "a8=Q"

    page.click("button[name=new][value='1']")
    wait_for_moves(page, 1)
    heights = page.run_script("return [...document.querySelectorAll('text.row')].map((row) => +row.getAttribute('y'))")
    assert page.texts("text.row")[heights.index(min(heights))] == "1", "Black sees the board from its own side"


def test_a_player_can_pass(page: Page, start_game: Callable[[str, Any], None]) -> None:
    start_game("go(board_size=3)", pyspiel.load_game("go(board_size=3)").new_initial_state())
    page.click(".hit[aria-label=B2]")
    wait_for_moves(page, 2)
    page.click("button[value=pass]")
    assert wait_for_moves(page, 4)[::2] == ["B2", "pass"]
    assert find_violations(page) == []


def test_every_column_of_connect_four_is_reached_by_keyboard(
    page: Page, start_game: Callable[[str, Any], None]
) -> None:
    state = pyspiel.load_game("connect_four").new_initial_state()
    for column in (4, 4, 1, 4):
        state.apply_action(column)
    start_game("connect_four", state)
    columns = []
    for key in ("ARROW_RIGHT",) * 3 + ("ARROW_LEFT",) * 6:
        page.press(key)
        columns += page.numbers(".turn")
    assert columns == [5, 6, 7, 6, 5, 4, 3, 2, 1]


#: Draws the recent games of the given configs one below the other, as a page would.
SHOW_RECENT_GAMES = """
const [configs, done] = arguments
const modules = ['recent_game', 'dom', 'polling'].map((name) => import(`./dashboard/${name}.js`))
Promise.all(modules).then(async ([{ recentGame }, { render }, { store }]) => {
  store.status = await (await fetch('status')).json()
  const list = document.body.insertBefore(document.createElement('div'), document.body.firstChild)
  list.style.width = `${innerHeight / 2}px`
  const draw = () => {
    for (const config of configs) store.status.totals[config] = { games: 1 }
    render(list, configs.map(recentGame))
  }
  addEventListener('draw', draw)
  setInterval(draw, 20)
  done()
})
"""


def test_recent_games_are_read_once_one_at_a_time_and_only_on_screen(
    page: Page, url: str, services: Services, replica: MemoryReplica
) -> None:
    configs = {f"{number:02}" * 32: f"game{number}" for number in range(30)}
    replica.commit_commands(*(RegisterArtifact(file, 9, "games", config, "gpu-1") for file, config in configs.items()))
    applied = replica.status().applied
    read_configs: list[str] = []
    reading = asyncio.Lock()

    async def read_game(digest: str, number: int, within_s: float) -> tuple[Position, ...]:
        assert not reading.locked()
        async with reading:
            read_configs.append(configs[digest])
            game = await asyncio.to_thread(show_game, 1)
        if configs[digest] == "game0":
            raise GameDisplayError("broken-viewer")
        return game

    services.files.read_game = read_game
    for query in ("first", "second"):
        page.open(f"{url}/?{query}#cluster")
        page.wait_until_loaded()
        page.browser.execute_async_script(SHOW_RECENT_GAMES, [*configs.values()])
        page.wait_for("[data-config=game1] .board")
        assert page.count("[data-config=game0] .empty-board") == 1
    page.run_script("document.querySelector('[data-config=game20]').scrollIntoView()")
    page.wait_for("[data-config=game21] .board")
    assert read_configs == ["game0", "game1", "game20", "game21"]
    assert replica.status().applied == applied
