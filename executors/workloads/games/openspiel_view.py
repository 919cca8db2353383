"""Display of OpenSpiel positions: a drawn board for the games that have one, and otherwise text."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from itertools import dropwhile, pairwise, takewhile
from string import ascii_lowercase
from typing import Any

from msgspec.structs import replace

from executors.engines.positions import Position
from executors.engines.protocol import BadMove
from executors.workloads.games.backgammon_board import BackgammonBoard
from executors.workloads.games.backgammon_notation import EXAMPLE
from executors.workloads.games.base import Array
from executors.workloads.games.grid import LEAST_SHARE
from executors.workloads.games.openspiel import OpenSpielGame, OpenSpielState
from executors.workloads.games.openspiel_boards import StoneBoard, choose_board
from executors.workloads.games.text_boards import MAX_NAME_LENGTH, PigBoard, TextBoard

MAX_TEXT_SIZE = 256
LISTED_MOVES = 3
_TEXT_BOARDS: dict[str, type[TextBoard]] = {"backgammon": BackgammonBoard, "pig": PigBoard}

Cells = tuple[tuple[int, int], ...]


class OpenSpielView:
    """Draws single positions and names their moves. On a drawn board, the names use the game's own coordinates.

    A move is what a person enters at once: one action, or both actions of a double in backgammon. `earlier` holds the
    game's states before `state`, from which a text board shows the latest outcomes of chance.
    """

    def __init__(self, game: OpenSpielGame) -> None:
        self._game = game
        self._board = choose_board(game)
        self._text_board = _TEXT_BOARDS.get(game.openspiel.partition("(")[0], TextBoard)()
        self._backgammon = self._text_board if isinstance(self._text_board, BackgammonBoard) else None
        self.appearance = self._board.appearance if self._board else None
        self.notation = EXAMPLE if self._backgammon else ""

    def position(self, state: OpenSpielState, earlier: Sequence[OpenSpielState] = ()) -> Position:
        """Return the board and the player to move."""
        if self._board:
            position = self._board.draw(state.states[0])
        else:
            lines = self._text_board.draw(state.states[0], self._name_latest_outcomes([*earlier, state]))
            board = tuple(line.expandtabs().rstrip()[:MAX_TEXT_SIZE] for line in lines[:MAX_TEXT_SIZE])
            position = Position(board or ("",), "text")
        player = int(state.mover[0]) + 1 if state.choices[0] else 0
        return replace(position, player=player, chance=bool(state.chance[0]))

    def list_moves(self, state: OpenSpielState) -> dict[str, tuple[int, ...]]:
        """Return the actions of each legal move by its name."""
        if self._backgammon:
            return self._backgammon.list_moves(state.states[0])
        return {name: (action,) for action, name in self.move_names(state).items()}

    def find_move(self, state: OpenSpielState, text: str) -> tuple[int, ...]:
        """Return the actions of a legal move. Raises BadMove."""
        if self._backgammon:
            return self._backgammon.find_move(state.states[0], text)
        if (action := self.find_action(state, text)) is None:
            raise BadMove(f"cannot play the move {text!r}: it is not a legal move")
        return (action,)

    def is_within_move(self, state: OpenSpielState) -> bool:
        """Return whether the previous action was only the first part of a move."""
        return bool(self._backgammon and state.continued[0])

    def name_move(self, state: OpenSpielState, actions: Sequence[int]) -> str:
        """Name a move, its first action, or the outcome of a chance event."""
        if state.chance[0]:
            return self._text_board.name_outcome(state.states[0], actions[0])
        if self._backgammon:
            return self._backgammon.name_move(state.states[0], actions)
        return self.move_names(state)[actions[0]]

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
        """Return the cells that select a move, or nothing for a pass, a chance event or a text board."""
        return self._board.locate_move(state.states[0], action) if self._board and not state.chance[0] else ()

    def with_move(
        self, state: OpenSpielState, action: int, policy: Array, earlier: Sequence[OpenSpielState] = ()
    ) -> Position:
        """Return a position with a move and a policy [actions]. Without a grid, the text lists the likeliest moves."""
        name = self.name_move(state, [action])
        shares_by_destination = defaultdict[tuple[int, int], float](float)
        for option in sorted((a for a in state.choices[0] if policy[a] >= LEAST_SHARE), key=lambda a: -policy[a]):
            if cells := self.locate_move(state, option):
                shares_by_destination[cells[-1]] += float(policy[option])
        return replace(
            self.position(state, earlier),
            move=self.locate_move(state, action),
            text=name if self._board or state.chance[0] else f"{name} (policy: {self._format_policy(state, policy)})",
            policy=tuple((*cell, round(min(share, 1.0), 3)) for cell, share in shares_by_destination.items()),
        )

    def _format_policy(self, state: OpenSpielState, policy: Array) -> str:
        """List the likeliest moves. In backgammon, several actions have the same name."""
        names = (
            {a: self.name_move(state, [a]) for a in state.choices[0]} if self._backgammon else self.move_names(state)
        )
        shares = defaultdict[str, float](float)
        for action, name in names.items():
            shares[name] += float(policy[action])
        likely = sorted((name for name in shares if shares[name] >= LEAST_SHARE), key=lambda name: -shares[name])
        return ", ".join(f"{shares[name]:.0%} {name}" for name in likely[:LISTED_MOVES])

    def _name_latest_outcomes(self, states: Sequence[OpenSpielState]) -> list[str]:
        """Name the outcomes of the last series of consecutive chance events."""
        if not self._game.has_chance:
            return []
        plies = dropwhile(lambda ply: not ply[1].chance[0], pairwise(reversed(states)))
        events = list(takewhile(lambda ply: ply[1].chance[0], plies))
        return [self.name_move(before, after.states[0].history()[-1:]) for after, before in reversed(events)]

    def _format_former_name(self, position: Any, action: int) -> str:
        """Return the name that release 0.4.0 gave a move. A board that is shown as text still uses these names."""
        if self.cells(action):
            row, column = divmod(action, self._game.board.columns)
            return f"{ascii_lowercase[column]}{row + 1}"
        return "_".join(position.action_to_string(action).split())[:MAX_NAME_LENGTH]


def _make_names_distinct(names: dict[int, str]) -> dict[int, str]:
    uses = Counter(names.values())
    return {action: name if name and uses[name] == 1 else f"{name}#{action}" for action, name in names.items()}
