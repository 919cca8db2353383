"""The game interface used by the workloads, which operates on batches of positions stored in arrays."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Protocol, Self, runtime_checkable

import numpy as np
from numpy.typing import NDArray

Array = NDArray[Any]


@dataclass(frozen=True, slots=True)
class State:
    """A batch of positions; every field of a subclass is an array whose first axis is the batch."""

    def take(self, index: Array) -> Self:
        """Copy the positions selected by ``index``, which holds int64 indices or a boolean mask over the batch."""
        rows = np.flatnonzero(index) if index.dtype == np.bool_ else index
        return type(self)(*(getattr(self, name).take(rows, 0) for name in self.__dataclass_fields__))

    def put(self, index: Array, other: Self) -> None:
        """Overwrite the positions at ``index`` (int64, no duplicates) in place with the positions of ``other``."""
        for name in self.__dataclass_fields__:
            getattr(self, name)[index] = getattr(other, name)

    @classmethod
    def join(cls, parts: Sequence[Self]) -> Self:
        """Concatenate batches in order."""
        return cls(*(np.concatenate([getattr(part, name) for part in parts]) for name in cls.__dataclass_fields__))


@dataclass(frozen=True, slots=True)
class Symmetry:
    """A board symmetry, as permutations: ``new[i] = old[cells[i]]`` and ``new[a] = old[actions[a]]``.

    ``cells`` is int64 [height * width] and indexes the flattened board. ``actions`` is int64 [actions].
    """

    cells: Array
    actions: Array


class Game[S: State](Protocol):
    """The rules of a game, applied to a batch of positions at a time.

    Seats are numbered from 0. A player may move several times in a row.
    """

    @property
    def key(self) -> str:
        """The config key, such as ``connect4_2p``."""
        ...

    @property
    def openspiel(self) -> str:
        """OpenSpiel's game string, such as ``hex(board_size=7)``. Empty for a built-in game."""
        ...

    @property
    def has_chance(self) -> bool:
        """Whether the game has chance events. See `games.chance`."""
        ...

    @property
    def has_luck(self) -> bool:
        """Whether the game declares chance events. Chess960 has a random start, but no luck."""
        ...

    @property
    def players(self) -> int: ...

    @property
    def actions(self) -> int: ...

    @property
    def height(self) -> int: ...

    @property
    def width(self) -> int: ...

    @property
    def longest(self) -> int:
        """The maximum number of plies in a game. Some OpenSpiel games declare too few."""
        ...

    @property
    def preference(self) -> Array:
        """The prior preference for each action, float [actions], which does not depend on the position."""
        ...

    @property
    def symmetries(self) -> tuple[Symmetry, ...]:
        """The board's symmetries, excluding the identity."""
        ...

    def start(self, count: int) -> S:
        """Return a batch of ``count`` initial positions."""
        ...

    def legal(self, state: S) -> Array:
        """Return the mask of legal actions, bool [batch, actions]. A finished game has no legal actions."""
        ...

    def winning(self, state: S) -> Array:
        """Return the mask of legal actions that win immediately for the player to move, bool [batch, actions]."""
        ...

    def step(self, state: S, action: Array) -> S:
        """Apply one legal action per game, int64 [batch]. Finished games ignore their action."""
        ...

    def observe(self, state: S) -> Array:
        """Return the network inputs [batch, ..., height, width] for the player to move."""
        ...

    def identity(self, state: S) -> Array:
        """Return a hash of each position, uint64 [batch]. Equal hashes imply equal observations."""
        ...

    def mover(self, state: S) -> Array:
        """Return the seat of the player to move, int64 [batch]."""
        ...

    def done(self, state: S) -> Array:
        """Return whether each game is over, bool [batch]."""
        ...

    def scores(self, state: S) -> Array:
        """Return the scores by seat, float32 [batch, players]. Rows sum to 1 and are valid only for finished games."""
        ...


@runtime_checkable
class LineGame(Game[Any], Protocol):
    """A game that is won by completing a line, which allows a specialized network and a tunable heuristic.

    An observation is an int8 array [batch, height, width] of cell codes. The code is -1 for a cell outside the board,
    and otherwise 0 <= code < ``codes``. The width equals the number of actions, and action ``a`` corresponds to column
    ``a``. The seats move in strict rotation.
    """

    @property
    def codes(self) -> int: ...

    @property
    def winning_lines(self) -> Array:
        """The lines that win the game, as int64 [lines, cells per line] indices into the flattened observation."""
        ...

    def lines(self, state: Any) -> tuple[Array, Array]:
        """Measure how complete the lines through each action's target cell are.

        Returns two float arrays [batch, actions]: one for the player to move and one for the opponents. Lines that can
        no longer be completed are ignored.
        """
        ...


@runtime_checkable
class HashedObservationGame(Protocol):
    """A game that computes `Game.identity` from the observations, so that a search should build them only once."""

    def observe_and_identify(self, state: Any, legal: Array) -> tuple[Array, Array]:
        """Return the results of `Game.observe` and `Game.identity`. ``legal`` is the result of `Game.legal`."""
        ...


AnyGame = Game[Any]
