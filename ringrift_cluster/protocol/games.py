"""Games that were played: the files that have them, and the positions of one. Games that people play against models."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from executors.engines.positions import Position
from executors.engines.protocol import MAX_MOVES, Move, Turn
from ringrift_cluster.protocol.base import Cursor, View
from statemachine.types import Short


class GamesFilter(Cursor, frozen=True, kw_only=True):
    config: Annotated[str, Meta(min_length=1, max_length=64, description="The game config.")]


class GamesFile(Struct, frozen=True):
    """A kept file of games. `model` played them, as people call it; empty where nobody knows."""

    file: str
    config: str
    games: int
    created_at_ms: int
    model: str = ""
    name: str = ""


class GamesFiles(Struct, frozen=True):
    files: list[GamesFile]
    next: str


class GameQuery(View, frozen=True, kw_only=True):
    number: Annotated[int, Meta(ge=1, le=10**9, description="Which game of the file, from 1.")] = 1


class ShownGame(Struct, frozen=True):
    """One game, position by position; `result` is how it ended, in words."""

    file: str
    number: int
    result: str
    positions: tuple[Position, ...]


class Playing(Struct, frozen=True, forbid_unknown_fields=True):
    """A game against a model as far as it has come; all other players are the model.

    Nodes keep nothing of it: a move is taken back by leaving it out.
    """

    #: champion, g12, or the first digits of its sha256
    model: Short = "champion"
    config: Short = ""
    moves: Annotated[tuple[Move, ...], Meta(max_length=MAX_MOVES)] = ()
    #: which player the person is, from 1
    player: Annotated[int, Meta(ge=1, le=9)] = 1


class Played(Struct, frozen=True):
    """The position after the given moves, and those after each move of the model.

    The last one has the `moves` to choose from. Those beside `result` are all of the game, which is over when that says
    how.
    """

    model: str
    config: str
    #: what people call the model
    name: str
    moves: list[str]
    result: str
    positions: tuple[Turn, ...]
