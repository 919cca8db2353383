"""Play games of a model against itself, and write one line of JSON per game."""

import argparse
import json
import random
from pathlib import Path

import game
import model

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--model", type=Path, required=True)
parser.add_argument("--games", type=int, default=100)
parser.add_argument("--exploration", type=float, default=0.15, help="the share of random moves")
parser.add_argument("--seed", type=int, default=0)
parser.add_argument("--out", type=Path, required=True)
args = parser.parse_args()

weights, rng = model.load_weights(args.model), random.Random(args.seed)
with args.out.open("w") as file:
    for _ in range(args.games):
        moves: list[int] = []
        while legal := game.legal_moves(moves):
            # Random moves make the games differ, and show the model positions that it would avoid.
            explores = len(moves) < 4 or rng.random() < args.exploration
            moves.append(rng.choice(legal) if explores else model.choose_best_move(weights, moves))
        file.write(json.dumps({"moves": moves, "winner": game.find_winner(moves)}) + "\n")
