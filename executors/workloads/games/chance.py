"""Chance events, such as rolls of dice. Only OpenSpiel games have them.

A state holds no random numbers, so a search cannot learn the outcomes that the real game will get.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from typing import Any, NamedTuple

import numpy as np

from executors.workloads.games.base import Array, Game, State
from executors.workloads.games.openspiel import OpenSpielState


class Distributions(NamedTuple):
    """The outcomes of several chance events in turn, and their probabilities. `counts` divides these lists."""

    counts: Array
    outcomes: Array
    probabilities: Array


def find_chance(state: State) -> Array:
    """Return whether a chance event is due in each position, bool [batch]."""
    if isinstance(state, OpenSpielState):
        return state.chance
    return np.zeros(len(getattr(state, next(iter(state.__dataclass_fields__)))), np.bool_)


def read_distributions(positions: Iterable[Any]) -> Distributions:
    """Return the outcomes of OpenSpiel's chance nodes. Raises ValueError if a node has no probability distribution."""
    lists = [position.chance_outcomes() for position in positions]
    counts = np.fromiter(map(len, lists), np.int64, len(lists))
    pairs = np.fromiter(chain.from_iterable(chain.from_iterable(lists)), np.float64).reshape(-1, 2)
    totals = np.bincount(np.arange(len(counts)).repeat(counts), pairs[:, 1], len(counts))
    if not (np.abs(totals - 1) < 1e-3).all():
        total = totals[np.abs(totals - 1).argmax()]
        raise ValueError(f"The probabilities of a chance event sum to {total:g}; expected 1. Check `chance_outcomes`.")
    return Distributions(counts, pairs[:, 0].astype(np.int64), pairs[:, 1] / totals.repeat(counts))


def pick_outcomes(state: State, quantiles: Array) -> Array:
    """Return an outcome for each position of a batch of chance nodes, given a number in [0, 1) for each."""
    assert isinstance(state, OpenSpielState)
    counts, outcomes, probabilities = read_distributions(state.states)
    ends = counts.cumsum()
    # Each distribution adds 1 to the running sum. Rounding must not select the outcome of a neighbor.
    indices = probabilities.cumsum().searchsorted(np.arange(len(counts)) + quantiles, "right")
    picked: Array = outcomes[indices.clip(ends - counts, ends - 1)]
    return picked


def resolve_chance[S: State](game: Game[S], state: S, generator: np.random.Generator) -> S:
    """Return the positions after random outcomes of all chance events that are due."""
    while len(rows := np.flatnonzero(find_chance(state))):
        due = state.take(rows)
        state = type(state).join([state])  # The caller's batch must not change.
        state.put(rows, game.step(due, pick_outcomes(due, generator.random(len(rows)))))
    return state
