"""The protocol of a `[play]` command, which lets a user play against a model. Each message is one line of JSON.

    request   {"moves": ["b2", "a1"]}                  all moves of the game so far
    response  {"board": ["2..", ".1.", "..."], "player": 1, "moves": {"c1": [[0, 2]], "c3": [[2, 2]]}, "choice": "c1",
               "policy": [[0, 2, 0.9], [2, 2, 0.1]], "value": [0.7, 0.3]}
    or        {"error": "b2 is taken"}                 if a move is illegal

A response is a position in the format of a `[show]` command, plus its legal moves. If there are no legal moves, the
game is over and `value` is the result.

A chance event is a move without a player. The program draws an outcome, and responds with `"chance": true` and that
outcome as its only move and its `choice`. Later requests contain the outcome, so the program needs no memory of it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from executors.engines.appearance import Column, Row
from executors.engines.positions import Position
from executors.text import decoder_errors
from statemachine.errors import UNDECODABLE

#: Maximum number of moves in a game, and maximum size of a response.
MAX_MOVES, MAX_BYTES = 5_000, 1024 * 1024
MAX_MOVE_LENGTH = 100

Move = Annotated[str, Meta(min_length=1, max_length=MAX_MOVE_LENGTH)]


class Turn(Position, frozen=True, omit_defaults=True):
    """A position with its legal moves, or the final position of a game."""

    #: Legal moves by name. Each value lists the cells that the user selects, in order, to make the move.
    moves: dict[Move, tuple[tuple[Row, Column], ...]] = {}
    #: The move that the model would play, or the outcome of a chance event.
    choice: str = ""
    #: An example of a typed move. If it is set, the program also reads spellings that `moves` does not list.
    notation: Annotated[str, Meta(max_length=MAX_MOVE_LENGTH)] = ""


class _ErrorResponse(Struct):
    """The field that distinguishes an error response from a position."""

    error: Annotated[str, Meta(max_length=2_000)] = ""


class BadMove(Exception):  # noqa: N818
    """A move is illegal. The message gives the reason."""


class EngineResponseError(Exception):
    """The `[play]` command gave no valid response. The message gives the reason."""


_decode_error = msgspec.json.Decoder(_ErrorResponse).decode
_decode_turn = msgspec.json.Decoder(Turn).decode


def encode_request(moves: Sequence[str]) -> bytes:
    """Encode the request for the position after `moves`."""
    return msgspec.json.encode({"moves": moves}) + b"\n"


def parse_response(line: bytes) -> Turn:
    """Parse a response line. Raises BadMove and EngineResponseError."""
    try:
        if move_error := _decode_error(line).error:
            raise BadMove(move_error)
        turn = _decode_turn(line)
    except UNDECODABLE as error:
        excerpt = line[:80].decode("utf-8", "replace").strip()
        raise EngineResponseError(
            f"the program's response is not a valid position: {decoder_errors.explain(error)}: {excerpt}"
        ) from None
    if turn.moves and not turn.player and not turn.chance:
        raise EngineResponseError(
            "the program's response does not specify the player to move; set `player`, starting from 1"
        )
    if turn.moves and turn.choice not in turn.moves:
        raise EngineResponseError(f"the program chose the move {turn.choice!r}, which is not listed in its `moves`")
    return turn
