"""Checks the outcomes of a chance node in a user's game."""

from __future__ import annotations

import reprlib
from collections import Counter
from typing import Any

import numpy as np

PROBABILITY_TOLERANCE = 1e-6


class ChanceOutcomesError(Exception):
    """The message states the value that `chance_outcomes` returned, and `advice` states the expected one."""

    def __init__(self, problem: str, advice: str) -> None:
        super().__init__(problem)
        self.advice = advice


def read_chance_outcomes(state: Any, limit: int) -> tuple[tuple[int, ...], bytes]:
    """Return the outcomes that can occur, and their probabilities as float64. Raises ChanceOutcomesError."""
    outcomes, probabilities = _split_pairs(state.chance_outcomes())
    if outcomes.min() < 0 or outcomes.max() >= limit:
        raise ChanceOutcomesError(
            f"the outcome {outcomes.min() if outcomes.min() < 0 else outcomes.max()}",
            f"expected at least 0 and less than the GameInfo's max_chance_outcomes={limit}",
        )
    if len(np.unique(outcomes)) < len(outcomes):
        ((outcome, count),) = Counter(outcomes.tolist()).most_common(1)
        raise ChanceOutcomesError(
            f"the outcome {outcome} in {count} pairs", "list each outcome once, with the sum of its probabilities"
        )
    if not probabilities.min() >= 0:
        raise ChanceOutcomesError(f"the probability {probabilities.min():g}", "expected 0 to 1")
    if abs(probabilities.sum() - 1) > PROBABILITY_TOLERANCE:
        raise ChanceOutcomesError(
            f"probabilities with the sum {probabilities.sum():.7g}", "expected a sum of 1, so divide them by their sum"
        )
    is_possible = probabilities > 0
    return tuple(outcomes[is_possible].tolist()), probabilities[is_possible].tobytes()


def _split_pairs(pairs: Any) -> tuple[np.ndarray, np.ndarray]:
    if isinstance(pairs, list | tuple):
        if not pairs:
            raise ChanceOutcomesError(
                "no outcome", "`current_player` must return `pyspiel.PlayerId.CHANCE` only if an event is due"
            )
        try:
            outcomes, probabilities = map(np.array, zip(*pairs, strict=True))
            if outcomes.ndim == probabilities.ndim == 1 and outcomes.dtype.kind in "iu":
                return outcomes, probabilities.astype(np.float64)
        except TypeError, ValueError:
            pass
    raise ChanceOutcomesError(
        reprlib.repr(pairs), "expected a list of pairs (outcome, probability) with integer outcomes"
    )
