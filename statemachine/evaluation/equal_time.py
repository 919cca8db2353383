"""Identifies the games in which a larger network plays its parent config's champion at equal thinking time.

The number of simulations in these games depends on the machine that plays them. They therefore decide only their own
test, and are left out of the ratings and of the comparisons of nodes across tests.
"""

from __future__ import annotations

from statemachine.commands.origins import Purpose
from statemachine.origins import get_test_origin
from statemachine.schema.gauntlets import Gauntlet
from statemachine.state import State

#: The harness of a player that searches for as long as its opponent. The built-in evaluation program implements it.
EQUAL_TIME = "equal-time"


def is_equal_time_test(state: State, test: Gauntlet) -> bool:
    return test.spec.config in state.index.growth_parents and get_test_origin(test).purpose is Purpose.EQUAL_TIME


def is_equal_time_pairing(state: State, config: str, *players: str) -> bool:
    """Return whether the games of these players belong to a growth attempt of the config."""
    has_harness = any(player.endswith(f"@{EQUAL_TIME}") for player in players)
    # The program of a project may have its own harness of this name.
    return has_harness and config in state.index.growth_parents.values()
