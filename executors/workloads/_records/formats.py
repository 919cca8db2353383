"""Chooses the reader and the writer of a record format for a game, and opens record files as text."""

from __future__ import annotations

import codecs
import io
import json
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import BinaryIO, TextIO, cast

from executors.game_records import formats as file_formats
from executors.game_records.conversion import MOVE_LINES, PGN, SGF
from executors.game_records.formats import GameFileFormat, GameImportError
from executors.game_rules import openspiel_rules
from executors.storage.compression import detect_compression
from executors.workloads._records import lines, pgn, sgf
from executors.workloads._records.record import PlayedGame, Record
from executors.workloads.games.base import AnyGame

_HEAD_BYTES = 1 << 16
_CHARSET = re.compile(rb"CA\[\s*([\w-]{1,40})\s*\]")
#: In these encodings, the second byte of a character can look like SGF's `]` or `\\`. Each maps to a superset.
_MULTIBYTE_ENCODINGS = {
    **dict.fromkeys(("shift_jis", "cp932"), "cp932"),
    **dict.fromkeys(("gb2312", "gbk", "gb18030"), "gb18030"),
    **dict.fromkeys(("big5", "cp950"), "cp950"),
}
_SGF_PROPERTY = re.compile(r"\(\s*+;\s*+[A-Za-z]++\s*+\[")
#: The formats of backgammon matches, which have a doubling cube and a match score that OpenSpiel's game lacks.
_BACKGAMMON_FORMATS = {
    "a Jellyfish match file (.mat)": re.compile(r"^\W*\d+ point match\s*$", re.MULTILINE),
    "GNU Backgammon's SGF": re.compile(r"\(\s*;(?:\s*[A-Z]+\[[^\]]*\])*?\s*GM\[6\]"),
    "a text export of GNU Backgammon": re.compile(r"^The score \(after \d+ games?\) is:", re.MULTILINE),
}


@dataclass(frozen=True, slots=True)
class RecordFormat:
    split_games: Callable[[TextIO], Iterator[tuple[str, str]]]
    parse_game: Callable[[str], Record]
    #: Takes a game and the name of its player.
    format_game: Callable[[PlayedGame, str], str]


def list_formats(game: AnyGame, event: str = "") -> dict[str, RecordFormat]:
    """Return the formats that can hold a game's records, by extension. `event` names the games that they write."""
    formats = {MOVE_LINES: RecordFormat(lines.split_games, lines.parse_game, lines.format_game)}
    name = game.openspiel.partition("(")[0]
    if name in pgn.GAMES:
        parse_pgn = partial(pgn.parse_game, game_name=name)
        formats[PGN] = RecordFormat(pgn.split_games, parse_pgn, partial(pgn.format_game, game_name=name, event=event))
    if name in sgf.GAME_NUMBERS and (rules := _read_sgf_rules(game, name)):
        parse_sgf = partial(sgf.parse_game, rules=rules)
        formats[SGF] = RecordFormat(sgf.split_games, parse_sgf, partial(sgf.format_game, rules=rules, event=event))
    return formats


def _read_sgf_rules(game: AnyGame, name: str) -> sgf.Rules | None:
    parameters = openspiel_rules.load(game.openspiel).get_parameters()
    if name == "hex":
        return sgf.Rules(name, parameters["num_cols"], parameters["num_rows"], has_swap=parameters["swap"])
    size = parameters["board_size"]
    return None if parameters["handicap"] > 1 else sgf.Rules(name, size, size, parameters["komi"])


def describe_missing_format(game: AnyGame, suffix: str) -> str:
    usable_names = " or ".join(f"*{usable}" for usable in reversed(list_formats(game)))
    return f"{suffix[1:].upper()} cannot hold the games of {game.openspiel or game.key}; use {usable_names}"


def open_text(file: BinaryIO, name: str) -> tuple[TextIO, str]:
    """Return the decompressed text of a file, and the extension of its format. Raises GameImportError and OSError."""
    compression = detect_compression(file.read(file_formats.HEAD_BYTES))
    file.seek(0)
    if compression is not None:
        if compression.opener is None:
            raise GameImportError(f"the file is compressed with {compression.name}; run `{compression.command}` first")
        file = cast(BinaryIO, compression.opener(file))
    head = file.read(_HEAD_BYTES)
    file.seek(0)
    if problem := file_formats.describe_unusable_content(head[: file_formats.HEAD_BYTES]):
        raise GameImportError(problem)
    encoding = _choose_encoding(head)
    suffix = _detect_suffix(head, encoding, name)
    return io.TextIOWrapper(file, encoding, "replace"), suffix


def _choose_encoding(head: bytes) -> str:
    """Only the ASCII characters of a record matter, and decoding as UTF-8 preserves those in most encodings."""
    encoding, charset = json.detect_encoding(head), _CHARSET.search(head)
    if encoding != "utf-8" or charset is None:
        return encoding
    try:
        declared_encoding = codecs.lookup(charset[1].decode()).name
    except LookupError:
        return encoding
    # A file that was converted to UTF-8 often keeps its old declaration.
    is_converted = not head.isascii() and "\ufffd" not in head.decode(errors="replace")[:-1]
    return encoding if is_converted else _MULTIBYTE_ENCODINGS.get(declared_encoding, encoding)


def _detect_suffix(head: bytes, encoding: str, name: str) -> str:
    text = head.decode(encoding, "replace")
    file_format = file_formats.detect_format(head)
    if head[257:262] == b"ustar":
        raise GameImportError("the file is a tar archive; unpack it, and add the directory")
    for format_name, pattern in _BACKGAMMON_FORMATS.items():
        if pattern.search(text[: file_formats.HEAD_BYTES]):
            raise GameImportError(
                f"the file is {format_name}, and backgammon matches cannot be imported; "
                "write one game per line, as `games get --out games.txt` does"
            )
    text_before_sgf = _SGF_PROPERTY.split(text, 1)[0]
    if any(pgn.TAG.match(line) for line in text_before_sgf.splitlines()):
        return PGN
    if file_format is not GameFileFormat.TEXT:
        raise GameImportError(f"the file is {file_format}; expected SGF, PGN, one line of moves per game, or NPZ")
    if _SGF_PROPERTY.search(text):
        return SGF
    return next((suffix for suffix in (SGF, PGN) if suffix in name.lower()), MOVE_LINES)
