"""Generates an opening book: ``python generate_book.py ENGINE COUNT > book.epd``."""

from __future__ import annotations

import random
import sys
from collections.abc import Iterator

import chess
import chess.engine

#: A generated opening has this many plies, each at most `MAX_LOSS` centipawns worse than the best move.
PLIES, MAX_LOSS = 8, 50
#: The largest advantage after a generated opening, in centipawns.
MAX_ADVANTAGE = 120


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
        sys.exit("usage: python generate_book.py ENGINE COUNT > book.epd")
    with chess.engine.SimpleEngine.popen_uci(sys.argv[1]) as generating_engine:
        print(*generate_balanced_openings(generating_engine, int(sys.argv[2])), sep="\n")
