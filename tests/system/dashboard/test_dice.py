"""Games with dice are played and replayed in the dashboard, also on a phone."""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest

from ringrift_cluster.api.context import Services
from tests.ringrift_cluster.api.conftest import CONFIG
from tests.support.openspiel_players import InProcessEngine
from tests.system.dashboard.page import Page, numbers
from tests.system.dashboard.test_all_views import TOO_WIDE, phone  # noqa: F401 - a fixture
from tests.system.dashboard.test_boards import url, wait_for_moves  # noqa: F401 - a fixture

FITS_WITHOUT_SCROLLING = (
    "const board = document.querySelector('pre.lines'); return board.scrollWidth <= board.clientWidth"
)


@pytest.fixture
def start_game(page: Page, url: str, services: Services, works_here: None) -> Callable[[str, int], None]:  # noqa: F811
    def start(rules: str, seed: int) -> None:
        services.files.play = InProcessEngine(rules, seed).play
        page.open(f"{url}/#play/{CONFIG}")
        page.wait_for(".move-choices button")

    return start


def test_backgammon_moves_are_typed_or_selected_and_undo_keeps_the_roll(
    page: Page,
    start_game: Callable[[str, int], None],
    phone: None,  # noqa: F811
) -> None:
    start_game("backgammon", 0)
    first_moves, board, legal_moves = (
        wait_for_moves(page, 3),
        page.text("pre.lines"),
        page.texts(".move-choices button"),
    )
    assert all(name.lower() in page.text(".turn").lower() for name in first_moves), "the model has won the first roll"
    assert page.run_script(FITS_WITHOUT_SCROLLING)
    assert page.run_script(TOO_WIDE) == []

    page.type("input[name=move]", "24/")
    assert page.texts(".move-choices button") == [move for move in legal_moves if "24/" in move]
    page.type("input[name=move]", "1\n")
    page.wait_for_text("24/1", ".turn .bad")
    move = next(move for move in legal_moves if " " in move)
    page.type("input[name=move]", "\b" * 4 + ", ".join(reversed(move.split())) + "\n")
    all_moves, rolls = wait_for_moves(page, 7), page.texts(".moves .name.dim")
    assert all_moves[:3] == first_moves
    assert page.run_script("return [document.activeElement.name, document.activeElement.value]") == ["move", ""]

    page.click("button[name=undo]")
    assert (wait_for_moves(page, 3), page.text("pre.lines")) == (first_moves, board)
    page.click(f".move-choices button[value='{move}']")
    assert wait_for_moves(page, 7)[3] == move
    assert page.texts(".moves .name.dim") == rolls

    page.click("button[name=undo]")
    other_move = next(name for name in legal_moves if name != move)
    page.click(f".move-choices button[value='{other_move}']")
    assert wait_for_moves(page, 7)[3] == other_move
    assert page.texts(".moves .name.dim") == rolls
    assert "-".join(re.findall(r"\d", rolls[-1])) in page.text("pre.lines").splitlines()[-1]


def test_every_roll_of_the_models_turn_in_pig_is_announced(page: Page, start_game: Callable[[str, int], None]) -> None:
    start_game("pig", 0)
    page.click("button[value=stop]")
    page.wait_for_condition(lambda: page.count(".moves li") > 1, "the model's turn")
    dice = [float(name.split()[-1]) for name in page.texts(".moves .name.dim")]
    assert len(dice) > 1
    assert page.numbers(".turn") == [2, *dice]
    assert page.console_messages() == []


def test_the_length_of_a_game_counts_its_chance_events(page: Page, url: str) -> None:  # noqa: F811
    page.open(url)
    script = """
    const [positions, done] = arguments
    import("./dashboard/game_facts.js").then((facts) => done(facts.describeLength(positions)))
    """
    positions = [{"player": 1}, {"chance": True}, {"player": 1}, {}]
    assert numbers(page.browser.execute_async_script(script, positions)) == [3]
