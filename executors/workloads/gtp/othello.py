"""Othello over GTP. `a1` is the top left cell, and a controller may send or omit a forced pass."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from executors.workloads.gtp.board import PASS, Board, Move, Search, format_margin
from executors.workloads.gtp.protocol import BLACK, COLOR_NAMES, ILLEGAL_MOVE, WHITE, CommandError
from executors.workloads.trained_model import wrap_position


class OthelloBoard(Board):
    name = "Othello"

    def play(self, move: Move) -> None:
        self._replay([*self.moves, move])
        self.moves.append(move)

    def choose_vertex(self, color: int, search: Search) -> str:
        position = self._replay(self.moves)
        if position.is_terminal():
            return PASS
        self._give_turn_to(position, color)
        if position.legal_actions() == [self.game.cells]:
            return PASS
        return self.name_cell(search(wrap_position(self.game, position, position.legal_actions())))

    def read_stones(self) -> dict[int, int]:
        _, *discs = np.reshape(self._replay(self.moves).observation_tensor(BLACK), (3, -1))
        return {int(cell): color for color in (BLACK, WHITE) for cell in np.flatnonzero(discs[color])}

    def format_score(self) -> str:
        """Return the difference in discs. As in tournaments, the empty cells count for the winner."""
        if not self._replay(self.moves).is_terminal():
            raise CommandError("cannot score", "the game is not over")
        colors = list(self.read_stones().values())
        black_lead = colors.count(BLACK) - colors.count(WHITE)
        return format_margin(black_lead + np.sign(black_lead) * (self.game.cells - len(colors)))

    def _replay(self, moves: Sequence[Move]) -> Any:
        """Return OpenSpiel's position after the moves. Raises CommandError."""
        position = self.game.start(1).states[0]
        for color, vertex in moves:
            if position.is_terminal():
                if vertex == PASS:  # Some controllers end every game with two passes.
                    continue
                raise CommandError(ILLEGAL_MOVE, "the game is over")
            self._give_turn_to(position, color)
            action = self.game.cells if vertex == PASS else self.find_cell(vertex)
            if action not in position.legal_actions():
                raise CommandError(ILLEGAL_MOVE, "a move must flip a disc, and only a player without a move may pass")
            position.apply_action(action)
        return position

    def _give_turn_to(self, position: Any, color: int) -> None:
        """Play the opponent's forced pass if the controller omitted it. Raises CommandError."""
        if position.current_player() == color:
            return
        if position.legal_actions() != [self.game.cells]:
            raise CommandError(ILLEGAL_MOVE, f"it is {COLOR_NAMES[1 - color]}'s turn")
        position.apply_action(self.game.cells)
