"""The drawn boards agree with what OpenSpiel itself says about its cells, colors and goals in random games."""

from __future__ import annotations

import re
from itertools import pairwise
from typing import Any

import msgspec
import numpy as np
import pyspiel
import pytest
from msgspec.structs import replace

from executors.engines.appearance import Appearance
from executors.engines.positions import Position, parse_game_positions
from executors.workloads.games.openspiel import OpenSpielGame
from executors.workloads.games.openspiel_view import OpenSpielView
from executors.workloads.games.winning_cells import find_chain, find_stones
from tests.support.random_games import play_random_game, show_random_game

LONG = pytest.mark.long("test-openspiel")
#: White can castle on both sides, capture en passant, and promote with and without a capture.
SPECIAL_MOVES = "1r2k3/P7/8/3pP3/8/8/8/R3K2R w KQ d6 0 2"
QUICK_GAMES = ["hex(board_size=3,swap=true)", "connect_four(rows=4,columns=5)", "breakthrough(rows=5,columns=3)"]
OTHER_GAMES = [
    *("go(board_size=5)", "go(board_size=9)", "go(board_size=13)", "go(handicap=4,max_game_length=60)"),
    *("gomoku", "gomoku(size=6,connect=4)", "gomoku(size=5,connect=3,anti=true)", "gomoku(size=6,connect=4,wrap=true)"),
    *("hex", "hex(num_rows=3,num_cols=7)", "hex(num_rows=8,num_cols=2)", "hex(board_size=5,swap=true)"),
    *("hex(board_size=4,plain_obs_tensor=true)", "hex(board_size=4,string_rep=explicit)"),
    *("othello", "tic_tac_toe", "mnk(m=6,n=3,k=3)", "mnk(m=3,n=5,k=3)"),
    *("connect_four", "connect_four(rows=9,columns=12,x_in_row=5)", "connect_four(egocentric_obs_tensor=true)"),
    *("chess", "antichess", "breakthrough", "breakthrough(rows=11,columns=4)", "lines_of_action"),
    *("checkers", "checkers(rows=10,columns=10)", "checkers(rows=8,columns=5)", "checkers(egocentric=true)"),
    *("clobber", "clobber(rows=3,columns=7)", "clobber(rows=12,columns=3)"),
]


def find_named_cells(rules: str, state: Any, action: int) -> list[str] | None:
    """Return the cells that OpenSpiel's own name of a move mentions, or None if it does not use coordinates."""
    name = state.action_to_string(action)
    if rules == "chess":
        name = pyspiel.chess.action_to_move(action, state.board()).to_lan()
    elif rules == "antichess":
        return None
    elif indexes := re.search(r"(\d+),(\d+)", name):
        return [f"{chr(ord('a') + int(indexes[2]))}{int(indexes[1]) + 1}"]
    elif rules.startswith("connect_four"):
        return [str(int(name[1:]) + 1)]
    # Some games continue the row numbers after 9 with the characters that follow it.
    name = re.sub("[:;<]", lambda match: str(ord(match[0]) - ord("0")), name)
    return re.findall(r"[a-z]\d+", name.lower())


def find_color_of_mover(rules: str, state: Any, action: int) -> str | None:
    """Return the color of the player to move according to OpenSpiel's text, or None if the text does not say."""
    text = str(state)
    if "chess" in rules:
        return {"w": "white", "b": "black"}[text.split()[1]]
    if rules.startswith(("go", "othello")):
        initial = state.action_to_string(action)[0] if "go(" in rules else text[0]
        return {"W": "white", "B": "black"}[initial]
    if rules.startswith("breakthrough"):
        child = str(state.child(action)).splitlines()[:-1]
        symbols = zip("".join(text.splitlines()[:-1]), "".join(child), strict=True)
        return next({"w": "white", "b": "black"}[after] for before, after in symbols if after not in (before, "."))
    return None


def name_cell(appearance: Appearance, row: int, column: int) -> str:
    return (appearance.name_cell(row, column) or appearance.columns[column]).lower()


def check_winning_cells(rules: str, appearance: Appearance, final: Position, winner: int) -> None:
    assert set(final.highlight) <= find_stones(final.board, winner)
    if rules.startswith("hex"):
        goal = appearance.goals[winner - 1]
        axis = ("top-bottom", "left-right").index(goal)
        size = (len(final.board), len(final.board[0]))[axis]
        assert (final.highlight[0][axis], final.highlight[-1][axis]) == (0, size - 1)
        for (row, column), (next_row, next_column) in pairwise(final.highlight):
            down, right = next_row - row, next_column - column
            assert max(abs(down), abs(right), abs(down + right)) == 1
        assert not find_chain(final.board, 3 - winner, appearance.goals[2 - winner])
    elif rules.startswith(("gomoku", "mnk", "tic", "connect")) and "anti" not in rules and "wrap" not in rules:
        assert len(final.highlight) >= 3


@pytest.mark.parametrize("rules", [*QUICK_GAMES, *(pytest.param(rules, marks=LONG) for rules in OTHER_GAMES)])
def test_each_move_is_drawn_on_the_cells_that_openspiel_names(rules: str) -> None:
    game = OpenSpielGame("game", rules)
    view = OpenSpielView(game)
    appearance = view.appearance
    assert appearance is not None
    for seed in range(3 if game.cells > 50 else 8):
        states, actions = play_random_game(game, seed, max_moves=230)
        positions = [view.position(state) for state in states]
        for state, action, (before, after) in zip(states, actions, pairwise(positions), strict=False):
            cells = view.locate_move(state, action)
            names = [name_cell(appearance, *cell) for cell in cells]
            assert find_named_cells(rules, state.states[0], action) in (None, names)
            assert find_color_of_mover(rules, state.states[0], action) in (
                None,
                *appearance.colors[before.player - 1 : before.player],
            )
            move_name = view.move_names(state)[action]
            assert view.find_action(state, move_name) == action
            if not cells:
                assert move_name in ("pass", "swap")
                continue
            assert names[-1] in move_name.lower() or move_name.startswith("O-O")
            assert cells[-1] in find_stones(after.board, before.player) - find_stones(before.board, before.player)
            assert set(cells[:-1]) <= find_stones(before.board, before.player) - find_stones(after.board, before.player)
        returns = states[-1].states[0].returns()
        if returns[0] != returns[1]:
            check_winning_cells(rules, appearance, positions[-1], returns.index(max(returns)) + 1)
        shown = replace(positions[-1], appearance=appearance)
        assert parse_game_positions(msgspec.json.encode(shown)) == (shown,)


def test_the_swap_gives_the_mirrored_stone_to_the_second_player() -> None:
    game = OpenSpielGame("game", "hex(board_size=3,swap=true)")
    view = OpenSpielView(game)
    state = game.start(1)
    for name in ("c1", "swap"):
        state = game.step(state, np.array([view.find_action(state, name)]))
    position = view.position(state)
    assert (position.board, position.player) == (("...", "...", "2.."), 1)


def test_castling_en_passant_and_promotion_can_be_selected() -> None:
    game = OpenSpielGame("game", "chess")
    view = OpenSpielView(game)
    assert view.appearance is not None
    position = pyspiel.load_game("chess").new_initial_state(SPECIAL_MOVES)
    state = game.wrap_position(position)
    cells = {
        name: "".join(view.appearance.name_cell(*cell) for cell in view.locate_move(state, action))
        for action, name in view.move_names(state).items()
    }
    expected = {"O-O": "e1g1", "O-O-O": "e1c1", "exd6": "e5d6", "a8=N": "a7a8", "a8=Q": "a7a8", "axb8=B": "a7b8"}
    assert {name: cells[name] for name in expected} == expected
    assert (7, 4, "K") in view.position(state).labels


@pytest.mark.parametrize(
    ("rules", "former_name", "name"),
    [
        ("connect_four", "x0", "1"),
        *(pytest.param("go(board_size=10)", *names, marks=LONG) for names in (("i2", "J2"), ("j2", "K2"))),
    ],
)
def test_the_move_names_of_the_last_release_keep_their_meaning(rules: str, former_name: str, name: str) -> None:
    game = OpenSpielGame("game", rules)
    view = OpenSpielView(game)
    action = view.find_action(game.start(1), former_name)
    assert action is not None
    assert view.move_names(game.start(1))[action] == name


@LONG
@pytest.mark.parametrize(
    ("size", "stars"),
    [(4, ""), (9, "C3 C7 E5 G3 G7"), (13, "D10 D4 G7 K10 K4"), (19, "D10 D16 D4 K10 K16 K4 Q10 Q16 Q4")],
)
def test_go_has_its_customary_star_points(size: int, stars: str) -> None:
    appearance = OpenSpielView(OpenSpielGame("game", f"go(board_size={size})")).appearance
    assert appearance is not None
    assert sorted(appearance.name_cell(*star) for star in appearance.stars) == stars.split()


@LONG
@pytest.mark.parametrize("rules", ["crazyhouse", "amazons", "mancala", "misere(game=hex(board_size=3))"])
def test_other_games_stay_text(rules: str) -> None:
    first = show_random_game(rules, max_moves=3)[0]
    assert (first.grid, first.appearance, first.move) == ("text", None, ())
