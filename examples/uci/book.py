"""Opens an opening book, and draws the openings of one job from it."""

from __future__ import annotations

import bz2
import gzip
import hashlib
import io
import itertools
import lzma
import string
import tempfile
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import TextIO

import chess
from book_formats import Entry, convert_position_to_fen, split_pgn_book, split_position_book

DECOMPRESSORS = {b"\x1f\x8b": gzip.open, b"BZh": bz2.open, b"\xfd7zXZ": lzma.open}
#: The zipfile module raises RuntimeError for an encrypted member or an unknown compression method.
READ_ERRORS = (OSError, EOFError, RuntimeError, zipfile.BadZipFile, lzma.LZMAError, zlib.error)
#: Concatenated files have byte order marks in the middle, and DOS files end with Ctrl-Z.
BLANK_CHARACTERS = string.whitespace + "\xa0\ufeff\x1a"
PERMUTATION_ROUNDS = 8


@dataclass(frozen=True)
class Selection:
    openings: list[chess.Board]
    #: The number of distinct openings in the whole book.
    book_size: int


def select_openings(path: Path, seed: int, first: int, count: int) -> Selection:
    """Return `count` openings of the shuffled book from index `first` on, wrapping around. Raises ValueError."""
    try:
        # A temporary file holds the entries, so that a large book is decompressed once and stays out of memory.
        with tempfile.TemporaryFile("w+", encoding="utf-8") as entry_file:
            book_size = write_distinct_entries(path, entry_file)
            indexes = [permute_index(index % book_size, book_size, seed) for index in range(first, first + count)]
            wanted_indexes = set(indexes)
            entry_file.seek(0)
            records = {index: record for index, record in enumerate(entry_file) if index in wanted_indexes}
        return Selection([parse_opening(records[index]) for index in indexes], book_size)
    except READ_ERRORS as error:
        raise ValueError(f"cannot read the book {path}: {error}; check that the file exists and is complete") from error
    except ValueError as error:
        raise ValueError(f"invalid book {path}: {error}") from error


def permute_index(index: int, size: int, seed: int) -> int:
    """Return element `index` of the permutation of range(size) that `seed` selects.

    All nodes of a test must agree on the order, and `random.shuffle` may change between Python versions. This Feistel
    network depends only on SHA-256. It permutes a range of 4^n numbers, and is repeated until the result is in range.
    """
    half_bits = (size.bit_length() + 1) // 2
    half_size = 1 << half_bits
    while True:
        left, right = divmod(index, half_size)
        for round_number in range(PERMUTATION_ROUNDS):
            digest = hashlib.sha256(f"{seed} {round_number} {right}".encode()).digest()
            left, right = right, (left + int.from_bytes(digest[:8], "big")) % half_size
        index = left * half_size + right
        if index < size:
            return index


def write_distinct_entries(path: Path, entry_file: TextIO) -> int:
    """Write one record for each distinct opening, and return their number. Raises ValueError."""
    # Hashes need less memory than keys. With 64 bits, a collision in 2 million entries has a probability of 1e-7.
    key_hashes: set[int] = set()
    for line_number, key, position, moves in read_entries(path):
        key_hash = hash(key)
        if key_hash not in key_hashes:
            key_hashes.add(key_hash)
            entry_file.write(f"{line_number}\t{moves}\t{position}\n")
    if not key_hashes:
        raise ValueError("the file contains no openings; expected EPD, FEN or PGN")
    return len(key_hashes)


def read_entries(path: Path) -> Iterator[Entry]:
    """Yield the entries of a book. The content determines the compression and the format. Raises ValueError."""
    with ExitStack() as open_files:
        text = open_book_text(path, open_files)
        lines = enumerate((line.strip(BLANK_CHARACTERS) for line in text), 1)
        for line_number, line in lines:
            if line and not line.startswith("#"):
                has_position_suffix = path.suffix.lower() in (".epd", ".fen")
                is_position = line[0].isalnum() and line.split()[0].count("/") > 2
                split_book = split_position_book if has_position_suffix or is_position else split_pgn_book
                yield from split_book(itertools.chain([(line_number, line)], lines))


def open_book_text(path: Path, open_files: ExitStack) -> TextIO:
    """Return the decompressed and decoded content of a book. Raises ValueError."""
    stream = open_files.enter_context(path.open("rb"))
    if stream.peek(2).startswith(b"PK"):
        archive = open_files.enter_context(zipfile.ZipFile(stream))
        stream = open_files.enter_context(archive.open(find_book_in_archive(archive)))
    for signature, open_compressed in DECOMPRESSORS.items():
        if stream.peek(len(signature)).startswith(signature):
            stream = open_files.enter_context(open_compressed(stream))
    first_bytes = stream.peek(512)[:512]
    if first_bytes.startswith((b"\xff\xfe", b"\xfe\xff")):
        return io.TextIOWrapper(stream, "utf-16", "replace")
    if b"\0" in first_bytes:
        raise ValueError(
            "the file is binary; expected EPD, FEN or PGN text, which may be compressed with zip, gzip, bzip2 or xz; "
            "unpack other archives, and convert Polyglot books"
        )
    # Older PGN files are in Latin-1, which differs from UTF-8 only in tags and comments.
    return io.TextIOWrapper(stream, "utf-8", "replace")


def find_book_in_archive(archive: zipfile.ZipFile) -> str:
    """Return the name of the only book in a ZIP file. Raises ValueError."""
    # macOS adds a hidden file with the same suffix for each member.
    names = [name for name in archive.namelist() if not name.endswith("/") and PurePosixPath(name).name[0] != "."]
    book_names = [name for name in names if name.lower().endswith((".epd", ".fen", ".pgn"))] or names
    if len(book_names) != 1:
        raise ValueError(f"expected one book in the archive, found {book_names[:10]}; unpack the book that you want")
    return book_names[0]


def parse_opening(record: str) -> chess.Board:
    """Return the board of a record from `write_distinct_entries`. Raises ValueError."""
    line_number, moves, position = record.rstrip("\n").split("\t", 2)
    try:
        board = chess.Board(convert_position_to_fen(position) if position else chess.STARTING_FEN)
        # The rules of Chess960 differ only in castling, so every other position is played as standard chess.
        board.chess960 = board.has_chess960_castling_rights()
        if not board.is_valid():
            faults = [flag.name.lower().replace("_", " ") for flag in chess.Status if flag & board.status()]
            raise ValueError(f"the position {board.fen()} is illegal ({', '.join(faults)})")
        for move in moves.split():
            board.push_san(move)
        if board.is_game_over() or board.is_repetition() or board.is_fifty_moves():
            raise ValueError(f"the game is already over in {board.fen()}")
    except ValueError as error:
        raise ValueError(f"line {line_number}: {error}; correct or remove this opening") from error
    return board
