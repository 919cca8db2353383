"""Go over GTP, with area scoring, positional superko and no suicide. `a1` is the bottom left cell, and no column is I.

OpenSpiel's players alternate, and its game ends after two passes, a repetition or a move limit. In GTP, only the
controller ends a game. The position is therefore replayed without the limit, with a pass between two stones of one
color, and without the passes that do not change whose turn it is.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np

from executors.game_rules import openspiel_rules
from executors.workloads.games.openspiel import OpenSpielGame
from executors.workloads.gtp.board import PASS, Board, Move, Search, format_margin
from executors.workloads.gtp.protocol import (
    BLACK,
    ILLEGAL_MOVE,
    SYNTAX_ERROR,
    WHITE,
    Command,
    CommandError,
    parse_integer,
    print_warning,
)
from executors.workloads.trained_model import wrap_position

_NO_MOVE_LIMIT = 1_000_000
#: The network receives the move number, and has learned that the stones are counted at the move limit. It is shown at
#: most this share of the limit.
_MAX_PROGRESS = 2 / 3


class GoBoard(Board):
    name = "Go"
    letters = "abcdefghjklmnopqrstuvwxyz"

    def __init__(self, game: OpenSpielGame) -> None:
        super().__init__(game)
        self._pass_action = game.cells
        self._trained_komi: float = game.start(1).states[0].get_game().get_parameters()["komi"]
        self._handicap_cells: list[int] = []
        self.set_komi(self._trained_komi)

    def list_commands(self, search: Search) -> Mapping[str, Command]:
        return {
            "fixed_handicap": self._place_fixed_handicap,
            "place_free_handicap": partial(self._place_free_handicap, search),
            "set_free_handicap": self._set_free_handicap,
            "final_status_list": self._list_stones_with_status,
        }

    def set_komi(self, komi: float) -> None:
        """Use the komi for scoring and in the search. The specification does not allow an engine to refuse a komi."""
        if komi != self._trained_komi:
            print_warning(
                f"the model was trained with komi {self._trained_komi:g}; finished games are scored with komi "
                f"{komi:g}, but the model misjudges close positions"
            )
        self._komi = komi
        # A larger komi decides every game in the same way, and need not fit into a game string.
        bounded_komi = float(np.clip(komi, -self.game.cells - 1, self.game.cells + 1))
        rules = f"go(board_size={self.rows},komi={bounded_komi:f},max_game_length={_NO_MOVE_LIMIT})"
        self._rules = openspiel_rules.load(rules)

    def clear(self) -> None:
        super().clear()
        self._handicap_cells = []

    def play(self, move: Move) -> None:
        if move.vertex != PASS:
            position, cell = self._replay(move.color), self.find_cell(move.vertex)
            if cell not in position.legal_actions():
                raise CommandError(ILLEGAL_MOVE, f"{move.vertex} is occupied, a suicide or a ko")
            if position.child(cell).is_terminal():
                raise CommandError(ILLEGAL_MOVE, f"{move.vertex} repeats an earlier position")
        self.moves.append(move)

    def choose_vertex(self, color: int, search: Search) -> str:
        position = self._replay(color)
        pass_ends_search = position.history()[-1:] == [self._pass_action]
        last_move_was_pass = bool(self.moves) and self.moves[-1].vertex == PASS
        if pass_ends_search and not last_move_was_pass:
            # The color moves twice in a row. The search would take a pass for the end of the game, however early.
            return self._search_position(position, search, may_pass=False)
        if self.moves[-1:] == [Move(1 - color, PASS)] and not pass_ends_search and self._is_ahead(color):
            # Both players have passed, and the controller has resumed the game. Another pass ends it again.
            return PASS
        return self._search_position(position, search, may_pass=True)

    def read_stones(self) -> dict[int, int]:
        planes = np.reshape(self._replay(BLACK).observation_tensor(BLACK), (-1, self.game.cells))
        return {int(cell): color for color in (BLACK, WHITE) for cell in np.flatnonzero(planes[color])}

    def format_score(self) -> str:
        return format_margin(self._count_black_lead())

    def arrange_rows(self, rows: list[str]) -> list[str]:
        return rows[::-1]

    def _is_ahead(self, color: int) -> bool:
        black_lead = self._count_black_lead()
        return black_lead > 0 if color == BLACK else black_lead < 0

    def _count_black_lead(self) -> float:
        """Count by the Tromp-Taylor rules: all stones are alive. An empty cell that both colors reach cancels out."""
        stones = self.read_stones()
        empty_cells = set(range(self.game.cells)) - set(stones)
        black_area, white_area = (
            len(self.find_reachable_cells({cell for cell in stones if stones[cell] == color}, empty_cells))
            for color in (BLACK, WHITE)
        )
        return black_area - white_area - self._komi

    def _list_stones_with_status(self, status: str) -> str:
        if status not in ("alive", "dead", "seki"):
            raise CommandError(SYNTAX_ERROR, f"{status!r} is not a status; expected alive, dead or seki")
        stones = self.read_stones() if status == "alive" else {}
        unlisted_cells, lines = set(stones), []
        while unlisted_cells:
            first_cell = min(unlisted_cells)
            same_color = {cell for cell in stones if stones[cell] == stones[first_cell]}
            chain = self.find_reachable_cells({first_cell}, same_color)
            lines.append(" ".join(map(self.name_cell, sorted(chain))))
            unlisted_cells -= chain
        return "\n".join(lines)

    def _replay(self, mover: int) -> Any:
        """Return OpenSpiel's position with the current stones and ``mover`` to move."""
        placements = [(BLACK, cell) for cell in self._handicap_cells]
        placements += [(color, self.find_cell(vertex)) for color, vertex in self.moves if vertex != PASS]
        position = self._rules.new_initial_state()
        for color, cell in placements:
            self._give_turn_to(position, color)
            position.apply_action(cell)
        self._give_turn_to(position, mover)
        return position

    def _give_turn_to(self, position: Any, color: int) -> None:
        if position.current_player() != color:
            position.apply_action(self._pass_action)

    def _search_position(self, position: Any, search: Search, *, may_pass: bool) -> str:
        """Choose among the legal moves. These exclude a repetition, which OpenSpiel allows and scores as a draw."""
        cells = [action for action in position.legal_actions() if action != self._pass_action]
        cells = [cell for cell in cells if not position.child(cell).is_terminal()]
        if not cells:
            return PASS
        state = wrap_position(self.game, position, [*cells, self._pass_action] if may_pass else cells)
        ply = np.minimum(state.ply, int(_MAX_PROGRESS * self.game.longest))
        action = search(replace(state, passed=state.passed & may_pass, ply=ply))
        return PASS if action == self._pass_action else self.name_cell(action)

    def _place_fixed_handicap(self, count_word: str) -> str:
        count = parse_integer(count_word)
        has_center = self.rows % 2 == 1 and self.rows >= 9
        self._check_handicap(count, 9 if has_center else 4 if self.rows >= 7 else 0)
        low = 3 if self.rows >= 12 else 2
        middle, high = self.rows // 2, self.rows - 1 - low
        corners = [(low, low), (high, high), (high, low), (low, high)]
        sides = [(middle, low), (middle, high), (low, middle), (high, middle)]
        points = [*corners, *sides][:count]
        if count >= 5 and count % 2:
            points[count - 1 :] = [(middle, middle)]
        return self._set_handicap([row * self.columns + column for row, column in points])

    def _place_free_handicap(self, search: Search, count_word: str) -> str:
        count = parse_integer(count_word)
        self._check_handicap(count, self.game.cells - 1)
        for _ in range(count):
            vertex = self._search_position(self._replay(BLACK), search, may_pass=False)
            self._handicap_cells.append(self.find_cell(vertex))
        return self._set_handicap(self._handicap_cells)

    def _set_free_handicap(self, *vertices: str) -> None:
        try:
            cells = [self.find_cell(vertex.lower()) for vertex in vertices]
        except CommandError as error:
            raise CommandError("bad vertex list", str(error)) from None
        if len(set(cells)) < len(cells) or not 2 <= len(cells) < self.game.cells:
            raise CommandError("bad vertex list", f"expected 2 to {self.game.cells - 1} different cells")
        self._check_handicap(len(cells), len(cells))
        self._set_handicap(cells)

    def _check_handicap(self, count: int, max_count: int) -> None:
        if self.read_stones():
            raise CommandError("board not empty")
        if not 2 <= count <= max_count:
            raise CommandError("invalid number of stones", f"the minimum is 2, and this board takes {max_count}")

    def _set_handicap(self, cells: list[int]) -> str:
        print_warning("a model that was trained on even games plays handicap games poorly")
        self.moves, self._handicap_cells = [], cells
        return " ".join(map(self.name_cell, cells))
