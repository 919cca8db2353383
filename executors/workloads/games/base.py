"""What a game is to the rest of the workloads: a batch of positions held in arrays, and nothing else."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Protocol, Self, TypeVar

import numpy as np
from numpy.typing import NDArray

Array = NDArray[Any]


@dataclass(frozen=True, slots=True)
class State:
    """A batch of positions; every field of a subclass is an array whose first axis is the batch."""

    def take(self, index: Array) -> Self:
        """Copy the positions that ``index`` names: int64 positions, or a bool mask of the batch."""
        rows = np.flatnonzero(index) if index.dtype == np.bool_ else index
        return type(self)(*(getattr(self, name).take(rows, 0) for name in self.__dataclass_fields__))

    def put(self, index: Array, other: Self) -> None:
        """Overwrite the positions at ``index`` (int64, no duplicates) by those of ``other``, in place."""
        for name in self.__dataclass_fields__:
            getattr(self, name)[index] = getattr(other, name)

    @classmethod
    def join(cls, parts: Sequence[Self]) -> Self:
        """Concatenate batches in order."""
        return cls(*(np.concatenate([getattr(part, name) for part in parts]) for name in cls.__dataclass_fields__))


@dataclass(frozen=True, slots=True)
class Symmetry:
    """One way of looking at the same game: ``new[i] = old[cells[i]]`` and ``new[a] = old[actions[a]]``.

    ``cells`` is int64 [height * width] over the flattened observation, ``actions`` is int64 [actions].
    """

    cells: Array
    actions: Array


S = TypeVar("S", bound=State)


class Game(Protocol[S]):
    """The rules of one game for a whole batch of positions.

    An observation is int8 [batch, height, width] of codes: -1 for a place that does not exist, otherwise
    0 <= code < ``codes``. Its last axis is as long as the list of actions: action ``a`` belongs to column
    ``a``.
    Seats are numbered from 0 in the order of play.
    """

    @property
    def key(self) -> str:
        """The config key, such as ``connect4_2p``."""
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
    def codes(self) -> int: ...

    @property
    def longest(self) -> int:
        """No game has more plies than this."""
        ...

    @property
    def preference(self) -> Array:
        """Float [actions]: how attractive an action is before anybody looks at the position."""
        ...

    @property
    def symmetries(self) -> tuple[Symmetry, ...]:
        """The symmetries besides the identity."""
        ...

    @property
    def winning_lines(self) -> Array:
        """Int64 [lines, cells of a line]: where a seat can win, as places in the flattened observation."""
        ...

    def start(self, count: int) -> S:
        """Return ``count`` games before their first ply."""
        ...

    def legal(self, state: S) -> Array:
        """Bool [batch, actions]; all false where the game is over."""
        ...

    def winning(self, state: S) -> Array:
        """Bool [batch, actions]: the legal actions that win the game for the mover at once."""
        ...

    def lines(self, state: S) -> tuple[Array, Array]:
        """Float [batch, actions] each: how far the mover's lines through the place of an action have come, and those of
        the others. Lines that cannot be completed any more do not count.
        """
        ...

    def step(self, state: S, action: Array) -> S:
        """Play int64 [batch] actions, legal where the game goes on; a finished game stays as it is."""
        ...

    def observe(self, state: S) -> Array:
        """Int8 [batch, height, width] from the side of the mover."""
        ...

    def identity(self, state: S) -> Array:
        """Uint64 [batch]: equal for equal positions, different for others but for one chance in 2**64."""
        ...

    def mover(self, state: S) -> Array:
        """Int64 [batch]: the seat whose turn it is."""
        ...

    def done(self, state: S) -> Array:
        """Bool [batch]."""
        ...

    def scores(self, state: S) -> Array:
        """Float32 [batch, players] by seat, each row summing to one; meaningful where the game is over."""
        ...


AnyGame = Game[Any]
