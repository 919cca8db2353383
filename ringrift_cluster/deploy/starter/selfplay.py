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
total_moves, games_by_winner = 0, [0, 0, 0]
with args.out.open("w") as file:
    for _ in range(args.games):
        moves: list[int] = []
        while legal := game.legal_moves(moves):
            # Random moves make the games differ, and show the model positions that it would avoid.
            explores = len(moves) < 4 or rng.random() < args.exploration
            moves.append(rng.choice(legal) if explores else model.choose_best_move(weights, moves))
        winner = game.find_winner(moves)
        file.write(json.dumps({"moves": moves, "winner": winner}) + "\n")
        total_moves += len(moves)
        games_by_winner[winner] += 1

draws, first_wins, second_wins = games_by_winner
print(f"{total_moves} moves, {draws} drawn, wins by seat {first_wins}:{second_wins}")
