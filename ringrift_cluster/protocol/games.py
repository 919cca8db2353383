"""API types for viewing recorded games and for playing interactive games against models."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from executors.engines.positions import MAX_POSITIONS, Position
from executors.engines.protocol import MAX_MOVES, Move, Turn
from ringrift_cluster.protocol.base import Cursor, View
from ringrift_cluster.protocol.writes import Post, Write
from statemachine.errors import Code
from statemachine.types import Scope, Short


class GamesFilter(Cursor, frozen=True, kw_only=True):
    config: Annotated[str, Meta(min_length=1, max_length=64, description="The name of the config.")]
    kind: Annotated[
        Literal["games", "records"] | None,
        Meta(
            description="List only training data (`games`) or only `records`. Default: both, or only the records if "
            "self-play writes them."
        ),
    ] = None


class GamesFile(Struct, frozen=True):
    """A stored games file. `model` identifies the model that played the games, and is empty if that is unknown."""

    #: The digest of the file.
    file: str
    config: str
    #: Number of games in the file.
    games: int
    created_at_ms: int
    model: str = ""
    #: The name under which the file was registered.
    name: str = ""
    #: `games` for training data, or `records` for files that are never trained on.
    kind: str = "games"
    #: The number of games in later outputs that were identical to this file, and are not stored again.
    duplicate_games: int = 0
    #: The part of `duplicate_games` that the config's total does not include.
    deducted_games: int = 0
    #: The node that played the games. Empty for an import, and for a file from before nodes were recorded.
    node_id: str = ""
    #: Whether training omits the file, because its node was excluded from self-play.
    excluded: bool = False
    size_bytes: int = 0


class GamesFiles(Struct, frozen=True):
    """A page of the stored files of games."""

    files: list[GamesFile]
    next: str
    #: The number of games that the config has played or imported in files of the listed kinds, stored or not.
    total_games: int = 0
    #: The number of self-play games and imported games that only files of the other kind contain.
    other_kind_games: int = 0


class GameQuery(View, frozen=True, kw_only=True):
    number: Annotated[int, Meta(ge=1, le=10**9, description="The number of the game in the file, starting at 1.")] = 1
    last: Annotated[
        int, Meta(ge=0, le=MAX_POSITIONS, description="Return only this many positions from the end. 0 returns all.")
    ] = 0


class ShownGame(Struct, frozen=True):
    """One recorded game as a sequence of positions. `result` describes the outcome in words."""

    #: The digest of the games file.
    file: str
    #: The number of the game within the file.
    number: int
    result: str
    positions: tuple[Position, ...]


class Played(Struct, frozen=True):
    """The position after the submitted moves, followed by the position after each of the model's replies.

    The `moves` of the last position are the legal moves. The top-level `moves` is the history of the whole game.
    `result` is set when the game is over.
    """

    model: str
    config: str
    #: The short display name of the model.
    name: str
    moves: list[str]
    result: str
    positions: tuple[Turn, ...]


class Playing(Write[Played], frozen=True):
    """Get a model's reply to a human player's moves.

    The model runs on a schedulable node and bypasses the work queue. If the move takes more than a few seconds, the
    response is 503 `saturated`; retry the request to get the move.

    The model plays for every other player. Nodes store no game state, so the returned `moves` include the outcomes of
    chance events. To undo a move, omit it and all later moves from the next request.
    """

    route = Post(
        "/games/play",
        Scope.SUBMIT,
        "games",
        example={"config": "connect-four", "moves": ["5", "5"]},
        errors=("unreachable", "saturated", "busy", "not_played", "bad_move", Code.INELIGIBLE),
    )

    #: `champion`, a generation such as `g12`, or a prefix of the model's sha256.
    model: Short = "champion"
    config: Short = ""
    #: The names of all moves so far, in order.
    moves: Annotated[tuple[Move, ...], Meta(max_length=MAX_MOVES)] = ()
    #: The human's player number, starting at 1.
    player: Annotated[int, Meta(ge=1, le=9)] = 1
