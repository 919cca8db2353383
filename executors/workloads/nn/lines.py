"""Input features that describe the lines through each empty cell: how many discs are missing and playable now.

Without these features, a network spends its first layers and most of its early training on learning to detect lines.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from executors.workloads.games.base import Array, LineGame
from executors.workloads.nn.modelfile import DISCS, LANDING, STEM, NetSpec

#: Only lines with at most this many missing discs are counted.
LACKING = 3
#: Line kinds, as pairs of (number of missing discs, number of those that can be played immediately).
KINDS = tuple((lacking, playable) for lacking in range(1, LACKING + 1) for playable in range(lacking + 1))


@dataclass(frozen=True, slots=True)
class LineTables:
    """Constant float32 tables that convert the cell-code planes into one plane per seat and line kind.

    ``cells`` [lines, cells] is 1 where a line contains a cell. ``worth`` [seats, codes] assigns a value to each cell
    code. The total value of a line equals one entry of ``sums`` [kinds], which identifies the line's kind for that
    seat. An opponent's disc raises the total above every entry. Each empty cell receives the ``weights`` [seats *
    kinds] of all lines through it. Nearly complete lines are rare, so they have larger weights.
    """

    cells: Array
    worth: Array
    sums: Array
    weights: Array

    @classmethod
    def of(cls, game: LineGame) -> LineTables:
        count, length = game.winning_lines.shape
        cells = np.zeros((count, game.height * game.width), np.float32)
        np.put_along_axis(cells, game.winning_lines, 1, 1)
        worth = np.zeros((game.players, game.codes), np.float32)
        worth[:, LANDING] = length + 1
        worth[:, DISCS:] = np.where(np.eye(game.players), 1, (length + 1) ** 2)
        lacking, playable = np.array(KINDS, np.float32).T
        weights = (LACKING + 1 - lacking) ** 2 / 4
        return cls(cells, worth, length - lacking + (length + 1) * playable, np.tile(weights, game.players))


def stem_shape(game: LineGame, spec: NetSpec) -> tuple[int, int]:
    """Return the number of input planes and the kernel size of the network's first convolution."""
    return (game.codes + game.players * len(KINDS), 1) if spec.lines else (game.codes, STEM)
