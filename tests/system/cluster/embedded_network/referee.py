"""Play pairs of games between two executables: referee.py ENGINE_A ENGINE_B PAIRS SEED."""

import random
import subprocess
import sys

*programs, pairs, seed = sys.argv[1:]
engines = [subprocess.Popen([path], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) for path in programs]
for side, engine in zip("ab", engines, strict=True):
    print("engine", side, engine.stdout.readline().strip())
rng = random.Random(seed)
wins = [0, 0]
for _ in range(int(pairs)):
    opening = rng.randrange(8, 32)
    for first_mover in (0, 1):
        sticks, mover = opening, 1 - first_mover
        while sticks > 0:
            mover = 1 - mover
            print(sticks, file=engines[mover].stdin, flush=True)
            sticks -= int(engines[mover].stdout.readline())
        wins[mover] += 1
print(f"{wins[0]} won, {wins[1]} lost, 0 drawn")
