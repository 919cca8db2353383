"""Display of OpenSpiel positions: a clickable grid for games in which stones are placed, and otherwise plain text."""

from __future__ import annotations

from collections import Counter
from string import ascii_lowercase
from typing import Any, Literal

import numpy as np
from msgspec.structs import replace

from executors.engines.openspiel_strings import parse_game_string
from executors.engines.positions import EMPTY, Position
from executors.workloads.games.base import Array
from executors.workloads.games.grid import LEAST_SHARE
from executors.workloads.games.openspiel import OpenSpielGame, OpenSpielState

#: The games whose actions are the cells of a grid. OpenSpiel does not describe the geometry of a board.
GRIDS: dict[str, Literal["square", "hex"]] = {
    **dict.fromkeys(("go", "gomoku", "mnk", "othello", "tic_tac_toe"), "square"),
    "hex": "hex",
}
MAX_TEXT_SIZE, MAX_NAME_LENGTH = 256, 80
LISTED_MOVES = 3

Cells = tuple[tuple[int, int], ...]


class OpenSpielView:
    """Draws single positions and names their moves. On a grid, a move is named after its cell; `a1` is top left."""

    def __init__(self, game: OpenSpielGame) -> None:
        self._game = game
        self._grid = _choose_grid(game)
        self._owners = self._map_observation_planes_to_players() if self._grid else np.zeros(0)

    def position(self, state: OpenSpielState) -> Position:
        """Return the board and the player to move."""
        position, player = state.states[0], 0 if state.done[0] else int(state.mover[0]) + 1
        if self._grid is None:
            # For chess and its variants, str() gives only the FEN.
            text = position.debug_string() if hasattr(position, "debug_string") else str(position)
            lines = [line.expandtabs().rstrip()[:MAX_TEXT_SIZE] for line in text.strip("\n").splitlines()]
            return Position(tuple(lines[:MAX_TEXT_SIZE]) or ("",), "text", player=player)
        owners = (
            (self._read_observation_planes(position) * self._owners[:, None])
            .max(0)
            .reshape(self._game.board.rows, self._game.board.columns)
        )
        return Position(
            tuple("".join(str(owner) if owner else EMPTY for owner in row) for row in owners), self._grid, player=player
        )

    def move_names(self, state: OpenSpielState) -> dict[int, str]:
        """Return a distinct name without spaces for each legal action."""
        names = {action: self._format_move_name(state.states[0], action) for action in state.choices[0]}
        uses = Counter(names.values())
        return {action: name if name and uses[name] == 1 else f"{name}#{action}" for action, name in names.items()}

    def cells(self, action: int) -> Cells:
        """Return the cell of an action, or nothing for a pass or a board that is shown as text."""
        return (divmod(action, self._game.board.columns),) if self._grid and action < self._game.cells else ()

    def with_move(self, state: OpenSpielState, action: int, policy: Array) -> Position:
        """Return a position with a move and a policy [actions]. Without a grid, the text lists the likeliest moves."""
        names = self.move_names(state)
        likely = sorted((option for option in names if policy[option] >= LEAST_SHARE), key=lambda a: -policy[a])
        listed = ", ".join(f"{policy[option]:.0%} {names[option]}" for option in likely[:LISTED_MOVES])
        return replace(
            self.position(state),
            move=self.cells(action),
            text=names[action] if self._grid else f"{names[action]} (policy: {listed})",
            policy=tuple(
                (*cell, round(min(float(policy[option]), 1.0), 3)) for option in likely for cell in self.cells(option)
            ),
        )

    def _format_move_name(self, position: Any, action: int) -> str:
        for row, column in self.cells(action):
            return f"{ascii_lowercase[column]}{row + 1}"
        words: list[str] = position.action_to_string(action).split()
        return words[-1].lower() if self._grid else "_".join(words)[:MAX_NAME_LENGTH]

    def _read_observation_planes(self, position: Any) -> Array:
        """Return the observation tensor of the first seat, bool [planes, cells]."""
        return np.array(position.observation_tensor(0)).reshape(-1, self._game.cells) > 0

    def _map_observation_planes_to_players(self) -> Array:
        """Return the player (from 1) whose stones each plane shows, or 0, by watching random games."""
        game, generator = self._game, np.random.default_rng(0)
        owners = np.zeros(game.tensor_planes, np.int64)
        for _ in range(max(2, 1000 // game.cells)):
            position = game.start(1).states[0]
            while not position.is_terminal() and position.move_number() < game.cells:
                action, mover = int(generator.choice(position.legal_actions())), position.current_player()
                child = position.child(action)
                if action < game.cells:
                    # A plane that changes everywhere shows whose turn it is.
                    before, after = self._read_observation_planes(position), self._read_observation_planes(child)
                    owners[after[:, action] & ~before[:, action] & ~after.all(1)] = mover + 1
                position = child
        return owners


def _choose_grid(game: OpenSpielGame) -> Literal["square", "hex"] | None:
    grid = GRIDS.get(game.openspiel.partition("(")[0])
    if grid is None or game.actions_per_cell != 1 or game.board.columns > len(ascii_lowercase):
        return None
    # Gomoku can have another number of dimensions.
    return grid if parse_game_string(game.openspiel).get_integer("dims", 2) == 2 else None
