"""The board and the moves of OpenSpiel's backgammon.

One of OpenSpiel's actions plays two dice, so a double takes two actions. Many actions lead to the same position.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from executors.workloads.games import backgammon_notation as notation
from executors.workloads.games.backgammon_notation import BAR, OFF, Path
from executors.workloads.games.text_boards import TextBoard

SYMBOLS = "XO"
#: OpenSpiel's index of the bar. Its points have the indices 0 to 23, in the direction in which X moves.
_BAR_INDEX = 100
#: The indices of the points in each half of the drawing, from left to right.
_TOP, _BOTTOM = range(11, -1, -1), range(12, 24)
#: A higher stack shows the number of its checkers.
_STACK_HEIGHT = 5


class BackgammonBoard(TextBoard):
    """A board that never turns, with the points numbered for the player to move, as in GNU Backgammon."""

    def draw(self, state: Any, outcomes: Sequence[str]) -> list[str]:
        mover = state.current_player()
        seat = mover if mover >= 0 else max(int(_read_field(state, "Previous player")), 0)
        border = f"+{'-' * 18}+-+{'-' * 18}+"
        lines = [
            _join_halves([str(_number_point(seat, index)) for index in _TOP], " "),
            border,
            *(_draw_row(state, _TOP, level) for level in range(_STACK_HEIGHT)),
            _join_halves([""] * 12, "|"),
            *(_draw_row(state, _BOTTOM, level) for level in reversed(range(_STACK_HEIGHT))),
            border,
            _join_halves([str(_number_point(seat, index)) for index in _BOTTOM], " "),
            "",
            *(_describe_side(state, side) for side in range(2)),
            f"{SYMBOLS[seat]} moves from 24 to 1, home {('bottom', 'top')[seat]} right",
            f"{SYMBOLS[1 - seat]} counts in reverse: its 24 is {SYMBOLS[seat]}'s 1",
        ]
        if mover < 0:  # A constant height keeps the controls of a replay in place.
            return [*lines, "The game is over" if state.is_terminal() else "The dice are rolled next"]
        remark = ", second half" if _is_mid_double(state) else ""
        return [*lines, f"{SYMBOLS[seat]} (player {seat + 1}) to play {_format_dice(state)}{remark}"]

    def name_outcome(self, state: Any, outcome: int) -> str:
        return f"dice {_format_dice(state.child(outcome))}"

    def name_move(self, state: Any, actions: Sequence[int]) -> str:
        """Name one action, or both actions of a double."""
        return notation.name_move(_list_steps(state, actions), _find_blots(state))

    def list_moves(self, state: Any) -> dict[str, tuple[int, ...]]:
        """Return the actions of one move for each position that the player can reach with the whole roll."""
        blots = _find_blots(state)
        moves: dict[tuple[Path, ...], tuple[int, ...]] = {}
        for first in {_list_steps(state, [action]): action for action in state.legal_actions()}.values():
            child = state.child(first)
            endings = [(second,) for second in child.legal_actions()] if _is_mid_double(child) else [()]
            moves |= {_list_steps(state, (first, *ending)): (first, *ending) for ending in endings}
        return {notation.name_move(steps, blots): moves[steps] for steps in sorted(moves, reverse=True)}

    def find_move(self, state: Any, text: str) -> tuple[int, ...]:
        """Return the actions of a move in any common spelling. Raises BadMove."""
        moves = self.list_moves(state)
        return moves[text if text in moves else notation.find_move(text, moves, _find_blots(state))]


def _number_point(seat: int, index: int) -> int:
    return BAR if index == _BAR_INDEX else index + 1 if seat else 24 - index


def _list_steps(state: Any, actions: Sequence[int]) -> tuple[Path, ...]:
    seat = state.current_player()
    checker_moves = (move for action in actions for move in state.spiel_move_to_checker_moves(seat, action))
    # An unplayable die has a negative position.
    starts = ((_number_point(seat, move.pos), move.num) for move in checker_moves if move.pos >= 0)
    return tuple(sorted(((origin, max(origin - die, OFF)) for origin, die in starts), reverse=True))


def _find_blots(state: Any) -> set[int]:
    seat = state.current_player()
    return {_number_point(seat, index) for index in range(24) if state.board(1 - seat, index) == 1}


def _read_field(state: Any, name: str) -> str:
    """Read a number from OpenSpiel's text, because its Python interface has no method for it."""
    return str(re.findall(rf"{name}: (-?\d+)", str(state))[0])


def _is_mid_double(state: Any) -> bool:
    return not state.is_terminal() and _read_field(state, "Extra turn") == "1"


def _format_dice(state: Any) -> str:
    return "-".join(sorted(_read_field(state, "Dice"), reverse=True))


def _describe_side(state: Any, seat: int) -> str:
    pips = sum(_number_point(seat, index) * state.board(seat, index) for index in (*range(24), _BAR_INDEX))
    on_bar, borne_off = state.board(seat, _BAR_INDEX), _read_field(state, SYMBOLS[seat])
    return f"{SYMBOLS[seat]} (player {seat + 1})  bar {on_bar}  off {borne_off:<2} pips {pips}"


def _draw_row(state: Any, indices: range, level: int) -> str:
    """Draw one level of twelve stacks. The bar holds a side's checkers in the half in which they enter."""
    cells = []
    for index in indices:
        count, symbol = max((state.board(seat, index), symbol) for seat, symbol in enumerate(SYMBOLS))
        if level >= count:
            cells.append("" if level else ".")
        else:
            cells.append(str(count) if count > _STACK_HEIGHT == level + 1 else symbol)
    entering_seat = int(indices == _BOTTOM)
    is_on_bar = _STACK_HEIGHT - level <= state.board(entering_seat, _BAR_INDEX)
    return _join_halves(cells, "|", SYMBOLS[entering_seat] if is_on_bar else " ")


def _join_halves(cells: Sequence[str], edge: str, bar: str = " ") -> str:
    left, right = ("".join(f"{cell:>2} " for cell in half) for half in (cells[:6], cells[6:]))
    return f"{edge}{left}{edge}{bar}{edge}{right}{edge}"
