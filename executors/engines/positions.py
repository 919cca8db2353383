"""The display format for game positions. A `[show]` command prints one JSON object per position, one per line.

    {"board": ["...", ".1.", "2.."], "player": 1, "move": [[0, 0]], "policy": [[0, 0, 0.9], [0, 2, 0.1]],
     "value": [0.7, 0.3]}

This module is independent of the rules of any game.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Literal

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from executors.engines.appearance import Appearance, Column, Row, check_appearance
from executors.text import decoder_errors
from statemachine.errors import UNDECODABLE

#: Limits for one game.
MAX_POSITIONS, MAX_BYTES = 5_000, 8 * 1024 * 1024
MAX_PLAYER_NAME_LENGTH = 100
EMPTY, OUTSIDE = ".", " "

Share = Annotated[float, Meta(ge=0, le=1)]
Words = Annotated[str, Meta(max_length=500)]


class Position(Struct, frozen=True, omit_defaults=True):
    """A position and the move played from it. The final position has no move, and its value is the game result.

    Cells are addressed by row and column, starting from 0 at the top left of `board`.
    """

    #: Board rows from top to bottom, with one character per cell. A space is outside the board and a dot is an empty
    #: cell. For players 1 to 9, the digits 1-9 are pieces, a-i are markers, and A-I are territory.
    board: Annotated[tuple[Annotated[str, Meta(max_length=256)], ...], Meta(min_length=1, max_length=256)]
    #: With `hex`, each column is drawn half a cell lower than the column to its left. With `text`, the rows are shown
    #: verbatim.
    grid: Literal["square", "hex", "text"] = "square"
    #: Text to draw on cells, such as the height of a stack.
    labels: tuple[tuple[Row, Column, Annotated[str, Meta(max_length=4)]], ...] = ()
    #: The player to move, starting from 1.
    player: Annotated[int, Meta(ge=0, le=9)] = 0
    #: Whether chance moves instead of a player, as in a roll of dice. `text` then describes the outcome.
    chance: bool = False
    #: The cells of the move that was played from this position. The last cell is the destination.
    move: tuple[tuple[Row, Column], ...] = ()
    #: A description of the move.
    text: Words = ""
    #: Move probabilities, by destination cell.
    policy: tuple[tuple[Row, Column, Share], ...] = ()
    #: Each player's expected score, from 0 to 1.
    value: Annotated[tuple[Share, ...], Meta(max_length=9)] = ()
    #: Cells to emphasize, such as the winning line.
    highlight: tuple[tuple[Row, Column], ...] = ()
    #: In the first position: the number of earlier moves that the game record omits, such as a random opening.
    ply: Annotated[int, Meta(ge=0, le=1_000_000)] = 0
    #: In the first position: how the board is drawn.
    appearance: Appearance | None = None
    #: In the first position: the name of each player, such as an engine and its version.
    players: Annotated[tuple[Annotated[str, Meta(max_length=MAX_PLAYER_NAME_LENGTH)], ...], Meta(max_length=9)] = ()

    def __post_init__(self) -> None:
        if self.chance and self.player:
            raise ValueError(f"a position with `chance` has no player to move, but `player` is {self.player}; omit it")
        if self.appearance is not None:
            check_appearance(self.appearance, self.board, self.grid)


class InvalidGameRecordError(Exception):
    """The output of a `[show]` command is not a valid game. The message gives the reason."""


_decode = msgspec.json.Decoder(Position).decode


def parse_game_positions(output: bytes) -> tuple[Position, ...]:
    """Parse the positions of one game. Raises InvalidGameRecordError."""
    lines = [line for line in output.splitlines() if line.strip()]
    if not lines:
        raise InvalidGameRecordError("the program printed no positions")
    if len(lines) > MAX_POSITIONS:
        raise InvalidGameRecordError(f"the program printed {len(lines)} positions, but the limit is {MAX_POSITIONS}")
    positions = []
    for number, line in enumerate(lines, 1):
        try:
            positions.append(_decode(line))
        except UNDECODABLE as error:
            excerpt = line[:80].decode("utf-8", "replace")
            problem = decoder_errors.explain(error)
            raise InvalidGameRecordError(
                f"line {number} of the program's output is not a position: {problem}: {excerpt}"
            ) from None
    return tuple(positions)


def describe_game_result(last: Position) -> str:
    """Describe the game result based on the value of the final position. Return "" if the result is unknown."""
    if last.move or not last.value:
        return ""
    best = max(last.value)
    winners = [str(player) for player, score in enumerate(last.value, 1) if score == best]
    if len(winners) == 1:
        return f"player {winners[0]} won"
    return "a draw" if len(winners) == len(last.value) else f"players {' and '.join(winners)} drew"


def describe_move(position: Position, verb: str = "played") -> str:
    """Describe the move that was played from a position, such as "player 2 played e2" or "chance: dice 6-2"."""
    if position.chance:
        return f"chance: {position.text or 'in [ ]'}"
    mover = f"player {position.player}" if position.player else "an unknown player"
    return f"{mover} {verb} {position.text or 'in [ ]'}"


def keep_last_positions(positions: tuple[Position, ...], count: int) -> tuple[Position, ...]:
    """Return the last `count` positions as a game of their own, whose opening consists of the omitted moves."""
    first = positions[0]
    kept = positions[-count:]
    ply = first.ply + len(positions) - len(kept)
    appearance = first.appearance
    if appearance is not None:
        try:
            check_appearance(appearance, kept[0].board, kept[0].grid)
        except ValueError:  # The board has changed its size during the game.
            appearance = None
    return replace(kept[0], ply=ply, appearance=appearance, players=first.players), *kept[1:]


def render_board_text(position: Position, appearance: Appearance | None = None) -> list[str]:
    """Render the board as text lines, with the move in brackets. Hexagonal columns are offset by half a cell.

    `appearance` is that of the game's first position.
    """
    if position.grid == "text":
        return list(position.board)
    if appearance is not None and _has_coordinates_for_text(position, appearance):
        return _render_board_with_coordinates(position, appearance)
    labels = {(row, column): text for row, column, text in position.labels}
    width = 1 + max(map(len, labels.values()), default=0)
    move = set(position.move)
    step = 2 if position.grid == "hex" else 1
    columns = max(map(len, position.board))
    line_count = step * len(position.board)
    if position.grid == "hex":
        line_count += columns  # Each column starts one line lower than the column to its left.
    lines = [[" " * (width + 2)] * columns for _ in range(line_count)]
    for row, cells in enumerate(position.board):
        for column, cell in enumerate(cells):
            if cell != OUTSIDE:
                content = f"{cell}{labels.get((row, column), '')}".center(width)
                line = step * row + (column if step == 2 else 0)
                lines[line][column] = f"[{content}]" if (row, column) in move else f" {content} "
    return _trim_and_dedent(["".join(line).rstrip() for line in lines])


def _has_coordinates_for_text(position: Position, appearance: Appearance) -> bool:
    has_straight_rows = position.grid == "square" or appearance.surface == "rhombus"
    has_all_names = len(appearance.columns) == max(map(len, position.board))
    return has_straight_rows and has_all_names and len(appearance.rows) in (0, len(position.board))


def _render_board_with_coordinates(position: Position, appearance: Appearance) -> list[str]:
    """Render a board below its column names. Each row of a rhombus is shifted by half a cell."""
    symbols = [list(row) for row in position.board]
    for row, column, label in position.labels:
        if row >= len(symbols) or column >= len(symbols[row]) or label == appearance.name_cell(row, column):
            continue
        symbol = symbols[row][column]
        colors = dict(zip("123456789", appearance.colors, strict=False))
        if appearance.pieces == "chess" and colors.get(symbol) in ("white", "black"):
            symbols[row][column] = label.upper() if colors[symbol] == "white" else label.lower()
        else:
            symbols[row][column] = symbol + label
    is_rhombus = appearance.surface == "rhombus"
    width = max(len(text) for row in (*symbols, appearance.columns) for text in row)
    gap = " " * (width % 2 if is_rhombus else 0)  # Half a cell must be a whole number of characters.
    name_width = max(map(len, appearance.rows), default=0)
    lines = [" " * name_width + gap.join(f" {name:^{width}} " for name in appearance.columns)]
    for row, texts in enumerate(symbols):
        indent = " " * (row * (width + 2 + len(gap)) // 2 if is_rhombus else 0)
        name = appearance.rows[row] if appearance.rows else ""
        cells = (
            f"[{text:^{width}}]" if (row, column) in position.move else f" {text:^{width}} "
            for column, text in enumerate(texts)
        )
        lines.append(f"{indent}{name:>{name_width}}{gap.join(cells)}")
    return [line.rstrip() for line in lines]


def _trim_and_dedent(lines: Sequence[str]) -> list[str]:
    """Remove leading and trailing blank lines, and the common indentation."""
    non_blank = [index for index, line in enumerate(lines) if line]
    content_lines = lines[non_blank[0] : non_blank[-1] + 1] if non_blank else []
    margin = min((len(line) - len(line.lstrip()) for line in content_lines if line), default=0)
    return [line[max(margin - 1, 0) :] for line in content_lines]
