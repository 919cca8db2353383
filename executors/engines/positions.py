"""The positions of a game as people look at them: what programs that read games print, one JSON object a line.

    {"board": ["...", ".1.", "2.."], "player": 1, "move": [[0, 0]], "policy": [[0, 0, 0.9], [0, 2, 0.1]],
     "value": [0.7, 0.3]}

Nothing here knows the rules of any game.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Literal

import msgspec
from msgspec import Meta, Struct

from statemachine.errors import UNDECODABLE

#: of one game
MAX_POSITIONS, MAX_BYTES = 5_000, 8 * 1024 * 1024
EMPTY, OUTSIDE = ".", " "

Share = Annotated[float, Meta(ge=0, le=1)]
Row = Annotated[int, Meta(ge=0, le=255)]
Column = Annotated[int, Meta(ge=0, le=255)]
Words = Annotated[str, Meta(max_length=500)]


class Position(Struct, frozen=True, omit_defaults=True):
    """A position before its move; the last one of a game has no move, and its value is the result.

    Cells are named by row and column, counted from 0 at the top left of `board`.
    """

    #: lines from the top, a character a cell: a space where there is none, a dot if it is empty, 1 to 9 a piece of that
    #: player, a to i a small mark of player 1 to 9, A to I ground that is theirs
    board: Annotated[tuple[Annotated[str, Meta(max_length=256)], ...], Meta(min_length=1, max_length=256)]
    #: in `hex` each column stands half a cell lower than the one on its left; `text` shows the lines as they are
    grid: Literal["square", "hex", "text"] = "square"
    #: what is written on a cell, such as the height of a stack
    labels: tuple[tuple[Row, Column, Annotated[str, Meta(max_length=4)]], ...] = ()
    #: whose turn it is, from 1
    player: Annotated[int, Meta(ge=0, le=9)] = 0
    #: the cells of the move that was played here, the last one where it ends
    move: tuple[tuple[Row, Column], ...] = ()
    #: what to say of the move
    text: Words = ""
    #: how much the program believed in moves, by the cells where they end
    policy: tuple[tuple[Row, Column, Share], ...] = ()
    #: what each player was expected to score, from 0 to 1
    value: Annotated[tuple[Share, ...], Meta(max_length=9)] = ()


class NoPositions(Exception):  # noqa: N818 - an answer
    """Why what a program printed is no game, in a sentence."""


_decode = msgspec.json.Decoder(Position).decode


def read(printed: bytes) -> tuple[Position, ...]:
    """The positions of one game. Raises NoPositions."""
    lines = [line for line in printed.splitlines() if line.strip()]
    if not lines:
        raise NoPositions("its program printed no positions")
    if len(lines) > MAX_POSITIONS:
        raise NoPositions(f"its program printed {len(lines)} positions; at most {MAX_POSITIONS} are shown")
    found = []
    for number, line in enumerate(lines, 1):
        try:
            found.append(_decode(line))
        except UNDECODABLE as error:
            begin = line[:80].decode("utf-8", "replace")
            raise NoPositions(f"line {number} of what its program printed is no position: {error}: {begin}") from None
    return tuple(found)


def result(last: Position) -> str:
    """How a game ended, by the value of its last position; empty when nothing says it."""
    if last.move or not last.value:
        return ""
    best = max(last.value)
    winners = [str(player) for player, score in enumerate(last.value, 1) if score == best]
    if len(winners) == 1:
        return f"player {winners[0]} won"
    return "a draw" if len(winners) == len(last.value) else f"players {' and '.join(winners)} drew"


def as_text(position: Position) -> list[str]:
    """The board in lines, with the move in brackets. A column of hexagons is half a line lower than the one before."""
    if position.grid == "text":
        return list(position.board)
    written = {(row, column): text for row, column, text in position.labels}
    wide = 1 + max(map(len, written.values()), default=0)
    move = set(position.move)
    step = 2 if position.grid == "hex" else 1
    columns = max(map(len, position.board))
    lines = [[" " * (wide + 2)] * columns for _ in range(step * len(position.board) + (columns if step == 2 else 0))]
    for row, cells in enumerate(position.board):
        for column, cell in enumerate(cells):
            if cell != OUTSIDE:
                shown = f"{cell}{written.get((row, column), '')}".center(wide)
                line = step * row + (column if step == 2 else 0)
                lines[line][column] = f"[{shown}]" if (row, column) in move else f" {shown} "
    return _trimmed(["".join(line).rstrip() for line in lines])


def _trimmed(lines: Sequence[str]) -> list[str]:
    """Without empty lines at both ends, and without the margin that all have."""
    full = [at for at, line in enumerate(lines) if line]
    kept = lines[full[0] : full[-1] + 1] if full else []
    margin = min((len(line) - len(line.lstrip()) for line in kept if line), default=0)
    return [line[max(margin - 1, 0) :] for line in kept]
