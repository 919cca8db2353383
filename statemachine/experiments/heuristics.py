"""Weights of a heuristic, and how they come into use.

A file of kind `heuristic` has weights for one config. It plays under the name "SHA256@heuristic", and once against the
present weights, in a plan that is named after it. The newest file that won is what selfplay plays with.
"""

from __future__ import annotations

from statemachine.schema.artifacts import HEURISTIC
from statemachine.state import State
from statemachine.work import availability

#: the feature level from which such a file is a player
LEVEL = 3


def player(digest: str) -> str:
    """The name under which weights play; that of the baseline when there are none."""
    return f"{digest}@{HEURISTIC}" if digest else HEURISTIC


def plan_of(digest: str) -> str:
    """The name of the test in which weights meet those before them."""
    return f"{HEURISTIC}-{digest[:16]}"


def weights(state: State, config: str) -> str:
    """The weights that the heuristic of a config plays with in selfplay; empty for its own."""
    for _, digest in reversed(state.index.artifacts.get((HEURISTIC, config), ())):
        test = state.plans.get(plan_of(digest))
        if test is not None and test.winner == player(digest) and not availability.unserved(state, digest):
            return digest
    return ""
