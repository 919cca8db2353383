"""The size of the training window (replay buffer), which grows with the number of games played."""

from __future__ import annotations

from statemachine.settings.game_configs import Training

#: of the window's growth: KataGo's `taper-window-exponent`
WINDOW_EXPONENT = 0.65


def window_games(rules: Training, games: int) -> int:
    """How many of the newest games a training reads when so many were played.

    With c = `window_games` it is c (1 + b ((n / c)^a - 1) / a): Wu, "Accelerating self-play learning in Go" (2019),
    appendix C. Old games are those of weaker players, but few games say little about who wins.
    """
    first = rules.window_games
    if games <= first:
        return first
    grown = ((games / first) ** WINDOW_EXPONENT - 1) / WINDOW_EXPONENT
    return int(first * (1 + rules.window_growth_percent / 100 * grown))
