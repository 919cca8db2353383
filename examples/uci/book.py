"""Reads opening books, and generates one: ``python book.py ENGINE COUNT > book.epd``."""

from __future__ import annotations

import io
import random
import sys
from collections.abc import Iterator
from pathlib import Path

import chess
import chess.engine
import chess.pgn

#: A generated opening has this many plies, each at most `MAX_LOSS` centipawns worse than the best move.
PLIES, MAX_LOSS = 8, 50
#: The largest advantage after a generated opening, in centipawns.
MAX_ADVANTAGE = 120


def read_openings(path: Path, first: int, count: int) -> list[chess.Board]:
    """Return `count` openings of a PGN, EPD or FEN file from index `first` on, wrapping around. Raises ValueError."""
    content = path.read_bytes()
    text = content.decode("utf-16" if content[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig", "replace")
    is_pgn = path.suffix.lower() == ".pgn"
    entries = list(_iter_pgn_game_texts(text) if is_pgn else _iter_fen_or_epd_lines(text))
    if not entries:
        raise ValueError(f"the book {path} contains no openings")
    boards = []
    # Books can have millions of entries, so only those that are played are parsed.
    for index in range(first, first + count):
        place, entry = entries[index % len(entries)]
        try:
            board = _parse_pgn_opening(entry) if is_pgn else _parse_fen_or_epd(entry)
            if not board.is_valid() or board.is_game_over():
                raise ValueError("the position is illegal or the game is over")
        except ValueError as error:
            raise ValueError(f"invalid opening in {place} of {path}: {error}") from error
        boards.append(board)
    return boards


def _iter_fen_or_epd_lines(text: str) -> Iterator[tuple[str, str]]:
    for number, line in enumerate(text.splitlines(), 1):
        if line.strip() and not line.lstrip().startswith("#"):
            yield f"line {number}", line


def _iter_pgn_game_texts(text: str) -> Iterator[tuple[str, str]]:
    text = "\n".join(text.splitlines())
    stream, start, number = io.StringIO(text), 0, 1
    while chess.pgn.skip_game(stream):
        yield f"game {number}", text[start : stream.tell()]
        start, number = stream.tell(), number + 1


def _parse_fen_or_epd(line: str) -> chess.Board:
    """Parse a FEN, or the position of an EPD line without its operations."""
    fields = line.partition(";")[0].split()
    if len(fields) < 4:
        raise ValueError(f"expected a FEN or EPD position, got {line[:80]!r}")
    has_move_counters = len(fields) >= 6 and (fields[4] + fields[5]).isdecimal()
    return chess.Board(" ".join(fields[: 6 if has_move_counters else 4]))


def _parse_pgn_opening(text: str) -> chess.Board:
    game = chess.pgn.read_game(io.StringIO(text))
    if game is None or game.errors or not (game.variations or "FEN" in game.headers):
        raise ValueError(game.errors[0] if game and game.errors else "it has neither moves nor a position")
    return game.end().board()


def generate_balanced_openings(engine: chess.engine.SimpleEngine, count: int) -> Iterator[str]:
    """Yield distinct, roughly balanced positions that arise from random good moves."""
    generator, positions = random.Random(0), set[str]()
    good_moves: dict[str, list[tuple[chess.Move, int]]] = {}
    while len(positions) < count:
        board, score = chess.Board(), 0
        while board.ply() < PLIES and not board.is_game_over():
            if board.epd() not in good_moves:
                lines = engine.analyse(board, chess.engine.Limit(depth=5), multipv=5)
                scored = [(line["pv"][0], line["score"].relative.score(mate_score=10_000)) for line in lines]
                good_moves[board.epd()] = [entry for entry in scored if entry[1] >= scored[0][1] - MAX_LOSS]
            move, score = generator.choice(good_moves[board.epd()])
            board.push(move)
        if abs(score) <= MAX_ADVANTAGE and board.epd() not in positions:
            positions.add(board.epd())
            yield board.fen()


if __name__ == "__main__":
    if len(sys.argv) != 3 or not sys.argv[2].isdecimal():
        sys.exit("usage: python book.py ENGINE COUNT > book.epd")
    with chess.engine.SimpleEngine.popen_uci(sys.argv[1]) as generating_engine:
        print(*generate_balanced_openings(generating_engine, int(sys.argv[2])), sep="\n")
