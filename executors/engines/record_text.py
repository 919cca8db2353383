"""Extracts the text of one game from a PGN, SGF or line-based file, for projects without a `[show]` command."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from pathlib import Path

from executors.engines.positions import InvalidGameRecordError, Position
from executors.text import files as text_files

#: The width and the maximum number of the rows that are shown.
COLUMNS, MAX_ROWS = 100, 256
_HEAD_BYTES = 4096
_PGN_TAG = re.compile(r'\s*\[\w+\s+"')
_SGF_START = re.compile(r"\s*\(\s*;")
_SGF_PART = re.compile(r"\\.|[][()]|[^][()\\]+|\\", re.DOTALL)
_CONTROL_CHARACTER = re.compile(r"[\x00-\x1f\x7f-\x9f]")


def read_game_as_text(path: Path, number: int) -> Position | None:
    """Return game `number`, counted from 1, as a text position, or None if the file is binary.

    Raises InvalidGameRecordError and OSError.
    """
    with path.open("rb") as binary:
        head = binary.read(_HEAD_BYTES)
    if text_files.is_binary(head):
        return None
    start = text_files.decode_text(head, "replace").lstrip("\ufeff")
    split: Callable[[Iterable[str]], Iterator[str]] = iter  # Other formats have one game per line.
    if _PGN_TAG.match(start):
        split = _split_pgn_games
    elif _SGF_START.match(start):
        split = _split_sgf_games
    games = filter(str.strip, split(text_files.read_lines(path)))
    try:
        text = next(islice(games, number - 1, None), None)
    except text_files.InvalidTextError as error:
        raise InvalidGameRecordError(str(error)) from None
    if text is None:
        raise InvalidGameRecordError(f"the file has fewer than {number} games")
    lines = (_CONTROL_CHARACTER.sub(" ", line) for line in text_files.replace_invalid_bytes(text).strip().splitlines())
    wrapped = (line[column : column + COLUMNS] for line in lines for column in range(0, len(line) or 1, COLUMNS))
    rows = tuple(islice(wrapped, MAX_ROWS + 1))
    note = "the record is truncated; download the file to see all of it" if len(rows) > MAX_ROWS else ""
    return Position(rows[:MAX_ROWS], grid="text", text=note)


def _split_pgn_games(lines: Iterable[str]) -> Iterator[str]:
    """Yield the games of a PGN file. A game starts at the first tag after the moves of the previous game."""
    game: list[str] = []
    has_moves = False
    for line in lines:
        is_tag = _PGN_TAG.match(line) is not None
        if is_tag and has_moves:
            yield "".join(game)
            game, has_moves = [], False
        has_moves = has_moves or (not is_tag and bool(line.strip()))
        game.append(line)
    yield "".join(game)


def _split_sgf_games(lines: Iterable[str]) -> Iterator[str]:
    """Yield the top-level game trees of an SGF file. Parentheses inside property values do not count."""
    game: list[str] = []
    depth, in_value = 0, False
    for part in (part for line in lines for part in _SGF_PART.findall(line)):
        game.append(part)
        if part in "[]":
            in_value = part == "["
        elif part in "()" and not in_value:
            depth += 1 if part == "(" else -1
            if depth == 0:
                yield "".join(game)
                game = []
    yield "".join(game)
