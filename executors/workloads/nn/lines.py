"""What a net is told of the lines through each free cell: how far they have come, and whether they can go on at once.

A net that sees discs alone spends its first layers, and most of its first games, on finding the lines.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from executors.workloads.games.base import AnyGame, Array
from executors.workloads.nn.modelfile import DISCS, LANDING, STEM, NetSpec

#: lines count that lack at most so many discs
LACKING = 3
#: the kinds of a seat's lines: how many discs are lacking, and how many of them could be played at once
KINDS = tuple((lacking, playable) for lacking in range(1, LACKING + 1) for playable in range(lacking + 1))


@dataclass(frozen=True, slots=True)
class LineTables:
    """The constants, all float32, that make a plane for each seat and kind of line out of the planes of the codes.

    ``cells`` [lines, cells] is 1 where a line passes. What the codes in a line are ``worth`` [seats, codes] adds up to
    one of the ``sums`` [kinds], which tells its kind for a seat; a disc of another seat takes it beyond all of them.
    A free cell gets the ``weights`` [seats * kinds] of all lines through it. Lines that have come far are rare, and
    weigh more.
    """

    cells: Array
    worth: Array
    sums: Array
    weights: Array

    @classmethod
    def of(cls, game: AnyGame) -> LineTables:
        count, length = game.winning_lines.shape
        cells = np.zeros((count, game.height * game.width), np.float32)
        np.put_along_axis(cells, game.winning_lines, 1, 1)
        worth = np.zeros((game.players, game.codes), np.float32)
        worth[:, LANDING] = length + 1
        worth[:, DISCS:] = np.where(np.eye(game.players), 1, (length + 1) ** 2)
        lacking, playable = np.array(KINDS, np.float32).T
        weights = (LACKING + 1 - lacking) ** 2 / 4
        return cls(cells, worth, length - lacking + (length + 1) * playable, np.tile(weights, game.players))


def stem_shape(game: AnyGame, spec: NetSpec) -> tuple[int, int]:
    """The planes that the first convolution of a net reads, and its cells on a side."""
    return (game.codes + game.players * len(KINDS), 1) if spec.lines else (game.codes, STEM)
