"""Reads and writes one game per line: the names of its moves, and optionally its result."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import TextIO

from executors.workloads._records.record import (
    MAX_GAME_CHARACTERS,
    PlayedGame,
    Reason,
    Record,
    SkippedGameError,
    check_game_size,
    format_result,
    parse_result,
    quote,
)

#: Starts a comment at the start of a word. Within a word, it can mark a mate or distinguish two moves.
_COMMENT = re.compile(r"(?:^|\s)#.*", re.DOTALL)
_MOVE_NUMBER = re.compile(r"(?<!\S)[0-9]+\.+(?![0-9])")
_SEPARATORS = ' \t,;"'
#: PGN's mark for a game without a result.
_UNFINISHED = "*"


def read_lines(stream: TextIO) -> Iterator[str]:
    """Yield the lines of a file. Raises GameImportError instead of reading an overlong line into memory."""
    while line := stream.readline(MAX_GAME_CHARACTERS + 1):
        check_game_size(len(line))
        yield line.lstrip("\ufeff")  # Joining files can leave a byte order mark at the start of any line.


def split_games(stream: TextIO) -> Iterator[tuple[str, str]]:
    """Yield the place and the text of each game."""
    for number, line in enumerate(read_lines(stream), 1):
        if text := _COMMENT.sub("", line).strip():
            yield f"line {number}", text


def parse_game(text: str) -> Record:
    """Raises SkippedGameError and GameImportError."""
    first_number = _MOVE_NUMBER.search(text)
    if first_number and first_number[0].rstrip(".") != "1":
        raise SkippedGameError(Reason.INCOMPLETE, f"the first move number is {quote(first_number[0])}")
    words = remove_move_numbers(text).split()
    check_game_size(len(text), tokens=len(words))
    return Record(words)


def remove_move_numbers(text: str) -> str:
    return _MOVE_NUMBER.sub(" ", text)


def remove_ending(text: str) -> str:
    """Return a line without its result, or unchanged if it states none."""
    content = text.rstrip(_SEPARATORS)
    word_start = max(map(content.rfind, _SEPARATORS)) + 1
    last_word = content[word_start:]
    return content[:word_start] if last_word == _UNFINISHED or parse_result(last_word) else text


def starts_with_first_move_number(text: str) -> bool:
    number = _MOVE_NUMBER.match(text)
    return number is not None and number[0].rstrip(".") == "1"


def find_text_before_first_move(text: str) -> str:
    """Return the text that precedes the move number 1."""
    number = _MOVE_NUMBER.search(text)
    return text[: number.start()].strip(_SEPARATORS) if number and number[0] == "1." else ""


def format_game(game: PlayedGame, player: str) -> str:
    comment = f" # {player}" if player else ""
    return f"{' '.join(game.moves)} {format_result(game.scores)}{comment}\n"
