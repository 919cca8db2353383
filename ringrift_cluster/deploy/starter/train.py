"""Train a model to predict the winners of recorded games, by logistic regression."""

import argparse
import json
import math
import random
from pathlib import Path

import model

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("files", type=Path, nargs="+", help="the game files")
parser.add_argument("--init", type=Path, required=True, help="the model to continue from")
parser.add_argument("--epochs", type=int, default=3)
parser.add_argument("--learning-rate", type=float, default=0.0003)
parser.add_argument("--seed", type=int, default=0)
parser.add_argument("--out", type=Path, required=True)
args = parser.parse_args()

# Each example is a position and the result for the player who has just moved: 1 for a win and 0 for a loss.
examples = []
for path in args.files:
    for record in map(json.loads, path.read_text().splitlines()):
        for length in range(1, len(record["moves"]) + 1):
            player = 2 - length % 2
            result = float(record["winner"] == player) if record["winner"] else 0.5
            examples.append((model.encode_line_patterns(record["moves"][:length]), result))

weights, rng = model.load_weights(args.init), random.Random(args.seed)
for epoch in range(1, args.epochs + 1):
    rng.shuffle(examples)
    loss = 0.0
    for patterns, result in examples:
        prediction = min(max(model.win_probability(weights, patterns), 1e-9), 1 - 1e-9)
        loss -= result * math.log(prediction) + (1 - result) * math.log(1 - prediction)
        step = args.learning_rate * (result - prediction)
        for pattern in patterns:
            weights[pattern] += step
    # The cluster reads the loss from this line and plots it.
    print(f"epoch {epoch} loss {loss / len(examples):.4f}")
model.save_weights(weights, args.out)
