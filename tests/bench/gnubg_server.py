"""Runs in the Python interpreter of GNU Backgammon, and answers each line `[board, dice]` with the best move."""

import json
import sys

import gnubg

# In a match to one point, a gammon is worth no more than a win.
ONE_POINT_MATCH = gnubg.cubeinfo(1, -1, 1, 1, (0, 0), 0, 0)
# Cubeless, 0 plies, deterministic, no pruning networks, no noise.
EVALUATION = gnubg.evalcontext(0, 0, 1, 0, 0.0)

for line in sys.stdin:
    board, dice = json.loads(line)
    print("move", *gnubg.findbestmove(board, ONE_POINT_MATCH, EVALUATION, dice), flush=True)
