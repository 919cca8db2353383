"""What a program is asked and answers while people play against a model, a JSON object a line.

    asked    {"moves": ["b2", "a1"]}                  all moves of the game so far
    answers  {"board": ["2..", ".1.", "..."], "player": 1, "moves": {"c1": [[0, 2]], "c3": [[2, 2]]}, "choice": "c1",
              "policy": [[0, 2, 0.9], [2, 2, 0.1]], "value": [0.7, 0.3]}
    or       {"error": "b2 is taken"}                 where a move is not possible

An answer is a position as programs print them that show games, with the moves that are possible in it. Without any the
game is over, and its value is the result.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from executors.engines.positions import Column, Position, Row
from statemachine.errors import UNDECODABLE

#: of one game, and of one answer
MAX_MOVES, MAX_BYTES = 5_000, 1024 * 1024

Move = Annotated[str, Meta(min_length=1, max_length=100)]


class Turn(Position, frozen=True, omit_defaults=True):
    """A position in which somebody is to move, or the end of a game."""

    #: what is possible, by name: the cells that a person picks for it, one after the other
    moves: dict[Move, tuple[tuple[Row, Column], ...]] = {}
    #: what the model would play
    choice: str = ""


class _Answer(Struct):
    """What tells a refusal from a position."""

    error: Annotated[str, Meta(max_length=2_000)] = ""


class BadMove(Exception):  # noqa: N818 - an answer
    """Why a move is not possible, in a sentence."""


class NoTurn(Exception):  # noqa: N818 - an answer
    """Why a program gives no answer, in a sentence."""


_refusal = msgspec.json.Decoder(_Answer).decode
_turn = msgspec.json.Decoder(Turn).decode


def question(moves: Sequence[str]) -> bytes:
    """The line that asks for the position after these moves."""
    return msgspec.json.encode({"moves": moves}) + b"\n"


def read(line: bytes) -> Turn:
    """The answer in a line. Raises BadMove and NoTurn."""
    try:
        if refused := _refusal(line).error:
            raise BadMove(refused)
        turn = _turn(line)
    except UNDECODABLE as error:
        begin = line[:80].decode("utf-8", "replace").strip()
        raise NoTurn(f"its program printed no answer to a position: {error}: {begin}") from None
    if turn.moves and not turn.player:
        raise NoTurn("its program does not say whose turn it is; `player` counts from 1")
    if turn.moves and turn.choice not in turn.moves:
        raise NoTurn(f"its program would play {turn.choice!r}, which is not among its `moves`")
    return turn
