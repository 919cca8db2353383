"""Play a match between two players, and print the result of the first. A player is a model file or `random`."""

import argparse
import random
from pathlib import Path

import game
import model

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("a")
parser.add_argument("b")
parser.add_argument("--games", type=int, default=100)
parser.add_argument("--seed", type=int, default=0)
args = parser.parse_args()

a, b = (None if name == "random" else model.load_weights(Path(name)) for name in (args.a, args.b))
rng = random.Random(args.seed)
wins = losses = draws = 0
for number in range(args.games):
    a_starts = number % 2 == 0
    # Models always choose the same move in a position, so each game starts with a random opening.
    moves = [rng.randrange(game.COLUMNS) for _ in range(4)]
    while legal := game.legal_moves(moves):
        weights = a if a_starts == (len(moves) % 2 == 0) else b
        moves.append(model.choose_best_move(weights, moves) if weights else rng.choice(legal))
    if not (winner := game.find_winner(moves)):
        draws += 1
    elif a_starts == (winner == 1):
        wins += 1
    else:
        losses += 1
print(f"{wins} won, {losses} lost, {draws} drawn")
