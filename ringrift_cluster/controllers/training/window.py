"""The size of the training window (replay buffer), which grows with the number of games played."""

from __future__ import annotations

from statemachine.settings.game_configs import Training

#: The growth exponent of the training window (KataGo's `taper-window-exponent`).
WINDOW_EXPONENT = 0.65


def compute_window_size_in_games(rules: Training, games: int) -> int:
    """Return how many of the most recent games a training job reads after `games` games have been played.

    With c = `window_games`, the size is c (1 + b ((n / c)^a - 1) / a); see Wu, "Accelerating self-play learning in Go"
    (2019), appendix C. Older games come from weaker models, but a small window has too few game outcomes to learn from.
    """
    initial_size = rules.window_games
    if games <= initial_size:
        return initial_size
    growth = ((games / initial_size) ** WINDOW_EXPONENT - 1) / WINDOW_EXPONENT
    return int(initial_size * (1 + rules.window_growth_percent / 100 * growth))
