"""The model: a weight for each pattern that a line of four cells can have.

The sum of the weights of all lines is the log-odds that the player who has just moved wins. Replace this file with a
neural network and a search to get a real engine. Run as a program, it creates an untrained model.
"""

import argparse
import json
import math
import random
from pathlib import Path

import game

#: A cell is empty, holds the player's disc, holds the opponent's disc, or can be played next.
EMPTY, OWN, OPPONENT, PLAYABLE = range(4)
PATTERNS = 4**4


def encode_line_patterns(moves: list[int]) -> list[int]:
    """Return the pattern of each line, as seen by the player who has just moved."""
    states = (EMPTY, OWN, OPPONENT) if len(moves) % 2 else (EMPTY, OPPONENT, OWN)
    cells = [states[player] for player in game.build_board(moves)]
    for column in range(game.COLUMNS):
        if (height := moves.count(column)) < game.ROWS:
            cells[height * game.COLUMNS + column] = PLAYABLE
    return [64 * cells[a] + 16 * cells[b] + 4 * cells[c] + cells[d] for a, b, c, d in game.LINES]


def win_probability(weights: list[float], line_patterns: list[int]) -> float:
    """Return the probability that the player who has just moved wins."""
    return 0.5 + 0.5 * math.tanh(sum(weights[pattern] for pattern in line_patterns) / 2)


def choose_best_move(weights: list[float], moves: list[int]) -> int:
    """Return the move that leads to the position with the highest win probability."""
    return max(
        game.legal_moves(moves), key=lambda column: win_probability(weights, encode_line_patterns([*moves, column]))
    )


def load_weights(path: Path) -> list[float]:
    return list(json.loads(path.read_text()))


def save_weights(weights: list[float], path: Path) -> None:
    path.write_text(json.dumps(weights))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Create a model with small random weights.")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--out", type=Path, required=True)
    args = parser.parse_args()
    rng = random.Random(args.seed)
    save_weights([rng.gauss(0, 0.01) for _ in range(PATTERNS)], args.out)
