"""Write a random network, and train it on the games in the given files: train.py OUT SEED [GAMES...]."""

import random
import struct
import sys
from itertools import pairwise
from pathlib import Path

POSITIONS, EPOCHS = 32, 32

out, seed, *files = sys.argv[1:]
rng = random.Random(seed)
weights = [rng.randint(-20, 20) for _ in range(POSITIONS)]
successors: dict[int, set[int]] = {}
for file in files:
    for game in Path(file).read_text().splitlines():
        for before, after in pairwise(map(int, game.split())):
            successors.setdefault(before, set()).add(after)
if files:
    weights[0] = -100  # The player who finds no stick has lost.
for _ in range(EPOCHS):
    for position, followers in successors.items():
        weights[position] = -min(weights[follower] for follower in followers)
Path(out).write_bytes(struct.pack(f"{POSITIONS}b", *weights))
