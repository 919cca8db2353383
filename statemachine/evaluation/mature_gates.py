"""Adapts the gating tests of the pipeline to the small gains of a mature config."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.settings.game_configs import Gate
from statemachine.state import State

#: The largest valid value of `gate.cap_games`.
MAX_CAP_GAMES = 10**6


def adapt_gate_to_age(state: State, key: str, gate: Gate) -> Gate:
    """Return the settings of a new gating test. Half the difference in strength needs four times as many games."""
    totals = state.totals.get(key)
    if totals is None or not 0 < gate.mature_games <= totals.games:
        return gate
    return replace(gate, elo1=(gate.elo0 + gate.elo1 + 1) // 2, cap_games=min(4 * gate.cap_games, MAX_CAP_GAMES))
