"""Warns about a gate that can never accept a candidate."""

from __future__ import annotations

from bisect import bisect_left

from ringrift_cluster.controllers.config_advice import describe_config_change
from ringrift_cluster.controllers.evaluation.pairings import games_per_group
from statemachine.evaluation.mature_gates import MAX_CAP_GAMES
from statemachine.evaluation.samples import build_sample
from statemachine.evaluation.sprt import Sprt
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.types import Tally


def build_low_gating_game_limit_warning(state: State, key: str, config: GameConfig) -> str:
    """Return a warning if `gate.cap_games` games cannot accept even a candidate that wins them all, or ""."""
    gate, group_games = config.gate, games_per_group(config)
    is_gated = config.enabled and not config.evaluation_only and gate.promote == "test"
    if not is_gated:
        return ""
    test = Sprt(gate.elo0, gate.elo1, gate.alpha_milli / 1000, gate.beta_milli / 1000, exact=True)

    def accepts_after(groups: int) -> bool:
        wins = Tally(1, config.players - 1, groups * group_games, 0, 0)
        return test.llr(build_sample([wins], [0] * 2 * group_games + [groups])) >= test.bounds[1]

    # A match plays whole groups, so the last group may exceed the limit.
    if accepts_after(-(-gate.cap_games // group_games)):
        return ""
    needed = group_games * bisect_left(range(MAX_CAP_GAMES // group_games + 1), True, lo=1, key=accepts_after)
    advice = describe_config_change(state, key, "gate.cap_games", "N")
    return (
        f"gate.cap_games ({gate.cap_games}) is too small to accept a candidate, because one that wins every game needs "
        f"at least {needed} games; to set it well above that, {advice}"
    )
