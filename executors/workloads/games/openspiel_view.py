"""Display of OpenSpiel positions: a drawn board for the games that have one, and otherwise OpenSpiel's text."""

from __future__ import annotations

from collections import Counter, defaultdict
from string import ascii_lowercase
from typing import Any

from msgspec.structs import replace

from executors.engines.positions import Position
from executors.workloads.games.base import Array
from executors.workloads.games.grid import LEAST_SHARE
from executors.workloads.games.openspiel import OpenSpielGame, OpenSpielState
from executors.workloads.games.openspiel_boards import StoneBoard, choose_board

MAX_TEXT_SIZE, MAX_NAME_LENGTH = 256, 80
LISTED_MOVES = 3

Cells = tuple[tuple[int, int], ...]


class OpenSpielView:
    """Draws single positions and names their moves. On a drawn board, the names use the game's own coordinates."""

    def __init__(self, game: OpenSpielGame) -> None:
        self._game = game
        self._board = choose_board(game)
        self.appearance = self._board.appearance if self._board else None

    def position(self, state: OpenSpielState) -> Position:
        """Return the board and the player to move."""
        position, player = state.states[0], 0 if state.done[0] else int(state.mover[0]) + 1
        if self._board:
            return replace(self._board.draw(position), player=player)
        # For variants of chess, str() gives only the FEN.
        text = position.debug_string() if hasattr(position, "debug_string") else str(position)
        lines = [line.expandtabs().rstrip()[:MAX_TEXT_SIZE] for line in text.strip("\n").splitlines()]
        return Position(tuple(lines[:MAX_TEXT_SIZE]) or ("",), "text", player=player)

    def move_names(self, state: OpenSpielState) -> dict[int, str]:
        """Return a distinct name without spaces for each legal action."""
        format_name = self._board.name_move if self._board else self._format_former_name
        return _make_names_distinct({action: format_name(state.states[0], action) for action in state.choices[0]})

    def find_action(self, state: OpenSpielState, name: str) -> int | None:
        """Return the legal action that has a name, or that had the name in release 0.4.0."""
        actions = {name: action for action, name in self.move_names(state).items()}
        if name not in actions:
            former_names = {action: self._format_former_name(state.states[0], action) for action in state.choices[0]}
            actions = {name: action for action, name in _make_names_distinct(former_names).items()}
        return actions.get(name)

    def cells(self, action: int) -> Cells:
        """Return the cell of an action in a game in which stones are placed, and otherwise nothing."""
        return self._board.locate_action(action) if isinstance(self._board, StoneBoard) else ()

    def locate_move(self, state: OpenSpielState, action: int) -> Cells:
        """Return the cells that select a move, or nothing for a pass or a board that is shown as text."""
        return self._board.locate_move(state.states[0], action) if self._board else ()

    def with_move(self, state: OpenSpielState, action: int, policy: Array) -> Position:
        """Return a position with a move and a policy [actions]. Without a grid, the text lists the likeliest moves."""
        names = self.move_names(state)
        likely = sorted((option for option in names if policy[option] >= LEAST_SHARE), key=lambda a: -policy[a])
        listed = ", ".join(f"{policy[option]:.0%} {names[option]}" for option in likely[:LISTED_MOVES])
        shares_by_destination = defaultdict[tuple[int, int], float](float)
        for option in likely:
            if cells := self.locate_move(state, option):
                shares_by_destination[cells[-1]] += float(policy[option])
        return replace(
            self.position(state),
            move=self.locate_move(state, action),
            text=names[action] if self._board else f"{names[action]} (policy: {listed})",
            policy=tuple((*cell, round(min(share, 1.0), 3)) for cell, share in shares_by_destination.items()),
        )

    def _format_former_name(self, position: Any, action: int) -> str:
        """Return the name that release 0.4.0 gave a move. A board that is shown as text still uses these names."""
        if self.cells(action):
            row, column = divmod(action, self._game.board.columns)
            return f"{ascii_lowercase[column]}{row + 1}"
        return "_".join(position.action_to_string(action).split())[:MAX_NAME_LENGTH]


def _make_names_distinct(names: dict[int, str]) -> dict[int, str]:
    uses = Counter(names.values())
    return {action: name if name and uses[name] == 1 else f"{name}#{action}" for action, name in names.items()}
