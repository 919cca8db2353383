"""Pairs of games with the same dice. Luck splits most pairs 1:1, and the players decide only the others."""

from __future__ import annotations

import numpy as np

from statemachine.evaluation.elo import expected_score
from statemachine.types import Tally


def draw_pairs(rng: np.random.Generator, elo: float, decisive_share: float, pairs: int) -> tuple[int, ...]:
    """Return a histogram of half points. Independent games between equal players have a `decisive_share` of 0.5.

    The share rises as far as the difference in strength requires.
    """
    margin = 2 * expected_score(elo) - 1
    share = max(decisive_share, abs(margin))
    lost, split, won = rng.multinomial(pairs, [(share - margin) / 2, 1 - share, (share + margin) / 2]).tolist()
    return lost, 0, split, 0, won


def tally_pairs(histogram: tuple[int, ...]) -> tuple[Tally, ...]:
    lost, _, split, _, won = histogram
    return (Tally(1, 1, 2 * won + split, 2 * lost + split, 0),)
